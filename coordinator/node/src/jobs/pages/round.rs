//! One round of the verification: compares the files, continues the scan, and judges what it has found.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::backups::BackupCatalog;
use matriarch_api::problem::Kind;
use matriarch_api::wall_clock::unix_time;
use matriarch_data_dir::kept_pages;
use matriarch_dcs::Moment;
use matriarch_member::relation::relation_of;
use matriarch_page::PageState;
use matriarch_postgres::contradictions::CrossCheck;
use matriarch_postgres::data_files::FileFormat;
use matriarch_postgres::page_scan::{
    Findings, Scanner, {self},
};
use matriarch_postgres::query::QueryError;
use matriarch_postgres::{Paths, PostgresSession, controldata, fitness, run_blocking};

use super::compare::{
    Comparison, {self},
};
use super::copies::{
    OwnFiles, PageCopy, {self},
};
use super::{MAX_DAMAGED, PageId, PageRecord, Scan, ScanReason, confirm, shared_damage, update};
use crate::jobs::JobContext;

/// How long a round scans.
const ROUND_TIME: Duration = Duration::from_secs(10);
/// The lowest speed of a scheduled scan, in bytes per second.
const SLOW_RATE: u64 = 8 << 20;
/// The first and the longest pause before pages are read again that no other member could judge.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(10));
/// Pause between two searches for copies. Each can cost a checkpoint.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// How many files the sentence about the damage names.
const NAMED_FILES: usize = 3;
const LAST_PAGES_WAY_OUT: &str = "compare their tables with a backup; then run matriarchctl quarantine purge";

pub(super) async fn run(mut context: JobContext, backups: &BackupCatalog) {
    // The session of the main loop would keep a smart shutdown waiting.
    let session = context.session.take();
    let done = verify(&context, session, backups);
    let error = done.await.err().map(|error| format!("{error:#}"));
    match &error {
        Some(error) => {
            context.problems.note(
                Kind::VerifyPages,
                Some(error),
                "fix this error; it is tried again automatically",
            );
        }
        None => context.problems.clear(Kind::VerifyPages),
    }
    update(&context, |record| record.error = error);
    let obstacle = context.pages.borrow().obstacle.clone();
    context.problems.note(Kind::FindRepair, obstacle, "see the page \"Damaged pages and unfit members\"");
    let shared = context.pages.borrow().shared_damage.clone();
    context.problems.note(Kind::LostRows, shared, shared_damage::WAY_OUT);
    let quarantine = context.settings.node.matriarch.quarantine_dir.clone();
    if let Ok(entry) = run_blocking(move || Ok(kept_pages::last_copy(&quarantine))).await {
        let cause = entry.map(|entry| format!("only the entry {entry} of its quarantine has their rows"));
        context.problems.note(Kind::LastPages, cause, LAST_PAGES_WAY_OUT);
    }
    context.pages.send_if_modified(|record| {
        let is_clean = record.scan.is_none() && record.damaged.is_empty();
        record.rechecked.take_if(|_| is_clean).is_some()
    });
    super::save(&context.settings.paths, &context.pages).await;
}

async fn verify(
    context: &JobContext,
    session: Option<Arc<PostgresSession>>,
    backups: &BackupCatalog,
) -> anyhow::Result<()> {
    let (mut format, mut refusal) = (None, None);
    if let Some(session) = session {
        if context.pages.borrow().scan.is_none() {
            shared_damage::judge(context).await;
        }
        let read = async {
            let has_work = begin_scan_if_due(context, &session).await?;
            Ok::<_, QueryError>(if has_work { Some(FileFormat::read(&session).await?) } else { None })
        };
        match read.await {
            Ok(None) => {
                update(context, |record| {
                    (record.obstacle, record.has_copy) = (obstacle_to_catch_up(context, record), false);
                });
                return Ok(());
            }
            Ok(own) => format = own,
            // Damaged catalogs can admit a session and refuse its queries. Another member has the same format.
            Err(error) if error.server_error().is_some() => refusal = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    let schedule = context.pages.borrow().comparison.clone();
    let mut comparison = match schedule.is_due() || !schedule.has_failed() {
        true => Comparison::open(context).await,
        false => None,
    };
    if schedule.is_due() {
        compare::run(context, comparison.as_mut()).await;
    }
    let of_peer = comparison.as_ref().and_then(|it| it.peers.first()).map(|peer| peer.format);
    let Some(FileFormat { has_checksums, is_known, .. }) = format.or(of_peer) else {
        update(context, |record| record.comparison.postpone());
        return refusal.map_or(Ok(()), |error| Err(error.into()));
    };
    let limit = match (is_known, has_checksums) {
        (false, _) => Some("its pages are encrypted or have an unusual size, so they are not verified"),
        (true, false) => Some("it has no data checksums, so only broken headers and empty pages are found"),
        (true, true) if context.pages.borrow().comparison.has_failed() && context.view.members.len() > 1 => {
            Some("its files were not compared, because no other member answers or has come as far")
        }
        (true, true) => None,
    };
    update(context, |record| record.limit = limit);
    if !is_known {
        context.pages.send_if_modified(PageRecord::finish_scan);
        return Ok(());
    }
    forget_healed(context, has_checksums).await?;
    // The main loop waits for the next try of the comparison.
    if !context.pages.borrow().comparison.is_due() {
        continue_scan(context, has_checksums, comparison).await?;
    }
    look_for_copies(context, has_checksums, backups).await
}

/// Says why files that differ stay as they are.
fn obstacle_to_catch_up(context: &JobContext, record: &PageRecord) -> Option<String> {
    if record.lost.as_ref()?.is_proven {
        return obstacle_to_repair(context, record);
    }
    let text = "no majority says whose files are right, so both versions are kept: start the members that are down, \
        or run matriarchctl reinit for the member whose disk has failed";
    Some(text.to_owned())
}

fn obstacle_to_repair(context: &JobContext, record: &PageRecord) -> Option<String> {
    match record.failing_disk() {
        Some(why) => {
            Some(format!("{why}, so it is not repaired: replace its disk, and run matriarchctl reinit"))
        }
        None if !context.settings.postgres.matriarch.catch_up => {
            Some("matriarch.catch_up is off: switch it on, or run matriarchctl reinit".to_owned())
        }
        None => None,
    }
}

/// Returns true if there is work: a comparison, a scan, or damaged pages.
async fn begin_scan_if_due(context: &JobContext, session: &PostgresSession) -> Result<bool, QueryError> {
    let since = context.pages.borrow().explained_until;
    let failure = fitness::checksum_failure(session, since).await?;
    let interval = context.settings.postgres.matriarch.verify_interval.as_secs();
    context.pages.send_if_modified(|record| {
        let is_new = failure != record.suspicion;
        let is_urgent = record.scan.as_ref().is_some_and(|scan| scan.reason >= ScanReason::ChecksumFailure);
        let is_due =
            interval > 0 && record.verified.is_none_or(|(at, _)| at.abs_diff(unix_time()) >= interval);
        let is_suspect = failure.is_some() || record.has_met_bad_page;
        if is_suspect && record.damaged.is_empty() && !is_urgent && Moment::now() >= record.rescan_at {
            record.begin_scan(ScanReason::ChecksumFailure);
        } else if is_due && record.scan.is_none() {
            record.begin_scan(ScanReason::Schedule);
        }
        record.suspicion = failure;
        record.disturbed_since.take_if(|_| interval == 0);
        let is_waived = interval == 0 && record.is_unverified;
        if is_waived {
            (record.is_unverified, record.is_scan_awaited) = (false, false);
            record.scan.take_if(|scan| scan.reason == ScanReason::Start);
        }
        is_new || is_waived
    });
    let record = context.pages.borrow();
    Ok(record.comparison.is_due() || record.scan.is_some() || !record.damaged.is_empty())
}

/// Returns those of these pages that are invalid or empty on the disk now, each with its state.
///
/// # Errors
/// If a file cannot be read.
pub(super) async fn damaged_now(
    paths: &Paths,
    pages: Vec<PageId>,
    has_checksums: bool,
) -> std::io::Result<Vec<(PageId, PageState)>> {
    let data_dir = paths.data_dir.clone();
    run_blocking(move || {
        let mut damaged = Vec::new();
        for page in pages {
            match page.state(&data_dir, has_checksums)? {
                Some(PageState::Invalid) => damaged.push((page, PageState::Invalid)),
                Some(PageState::Empty) if !page.is_of_map() => damaged.push((page, PageState::Empty)),
                _ => {}
            }
        }
        Ok(damaged)
    })
    .await
}

/// Takes pages off the list that Postgres has written again, or whose table is gone.
async fn forget_healed(context: &JobContext, has_checksums: bool) -> anyhow::Result<()> {
    let known = context.pages.borrow().damaged.clone();
    if known.is_empty() {
        return Ok(());
    }
    let left = damaged_now(&context.settings.paths, known.clone(), has_checksums).await?;
    if left.len() < known.len() {
        tracing::info!("{} damaged pages are gone, or were written again", known.len() - left.len());
        context.pages.send_modify(|record| record.damaged = left.into_iter().map(|(page, _)| page).collect());
    }
    Ok(())
}

async fn continue_scan(
    context: &JobContext,
    has_checksums: bool,
    mut comparison: Option<Comparison>,
) -> anyhow::Result<()> {
    let Some(mut scan) = context.pages.borrow().scan.clone() else { return Ok(()) };
    // After a reboot, a page that no other member has judged is not verified.
    let needs_others = scan.reason == ScanReason::Start
        || (context.pages.borrow().is_unverified && scan.reason != ScanReason::Operator);
    if needs_others && comparison.is_none() {
        return try_again_later(context).await;
    }
    let data_dir = &context.settings.paths.data_dir;
    if scan.total.is_none() {
        if scan.reason == ScanReason::Operator {
            settle(context).await;
            if let Some(comparison) = &mut comparison {
                comparison.refresh(context).await?;
            }
        }
        let (data_dir, since) = (data_dir.clone(), scan.changed_since);
        scan.total = Some(run_blocking(move || page_scan::total_size(&data_dir, since)).await?);
    }
    let cross_check = match &comparison {
        Some(comparison) => CrossCheck::new(&comparison.own.control),
        None => CrossCheck::new(&controldata::read_for_comparison(&context.settings.paths).await?),
    };
    let mut scanner = Scanner::new(scan.next.clone(), scan.changed_since, cross_check);
    let (began, mut all) = (Moment::now(), Findings::default());
    while scanner.next.is_some()
        && Moment::now().since(began) < ROUND_TIME
        && all.invalid.is_empty()
        && all.empty.len() < MAX_DAMAGED
    {
        let data_dir = data_dir.clone();
        let found;
        (found, scanner) =
            run_blocking(move || Ok((scanner.advance(&data_dir, has_checksums)?, scanner))).await?;
        all.size += found.size;
        all.invalid.extend(found.invalid);
        all.empty.extend(found.empty);
        shared_damage::note(context, found.contradictions);
        // A new copy has just been compared with its source.
        if let Some(comparison) = comparison.as_mut().filter(|_| scan.reason != ScanReason::NewCopy) {
            comparison.pages(context, found.runs, scan.reason == ScanReason::Schedule).await;
        }
        if let Some(rate) = rate(context, &scan) {
            tokio::time::sleep(Moment::now().until(began + Duration::from_millis(all.size * 1000 / rate)))
                .await;
        }
    }
    scan.done += all.size;
    let mut is_compared = true;
    if let Some(mut comparison) = comparison
        && let Err(error) = comparison.judge_pages(context).await
    {
        tracing::info!("some pages were not compared with those of the other members: {error:#}");
        is_compared = false;
    }
    let confirm::Verdict { damaged, is_incomplete } = confirm::run(context, all, has_checksums).await?;
    if needs_others && damaged.is_empty() && (is_incomplete || !is_compared) {
        return try_again_later(context).await;
    }
    if !damaged.is_empty() {
        if scan.reason == ScanReason::Start {
            update(context, PageRecord::hold_statements);
        }
        // One fault often hits several pages, and one restart should repair all of them.
        scan.reason = scan.reason.max(ScanReason::ChecksumFailure);
    }
    add_damaged(context, damaged).await;
    let is_hopeless = context.pages.borrow().damaged.len() >= MAX_DAMAGED;
    // `matriarchctl verify` waits for the end of the scan. Statements may wait for that of another one.
    if scanner.next.is_none() && scan.reason == ScanReason::Operator {
        shared_damage::judge(context).await;
    }
    update(context, |record| {
        (record.retries, record.progress_at) = (0, Moment::now());
        record.scan = Some(Scan { next: scanner.next.clone().unwrap_or_default(), ..scan });
    });
    if scanner.next.is_none() || is_hopeless {
        context.pages.send_if_modified(PageRecord::finish_scan);
    }
    Ok(())
}

/// Waits, and leaves the scan where it was before this round.
async fn try_again_later(context: &JobContext) -> anyhow::Result<()> {
    let retries = context.pages.borrow().retries;
    update(context, |record| record.retries += 1);
    tokio::time::sleep((RETRY_DELAYS.0 * (1 << retries.min(8))).min(RETRY_DELAYS.1)).await;
    Ok(())
}

/// Returns the speed of a scheduled scan, in bytes per second. It ends within half of its interval.
fn rate(context: &JobContext, scan: &Scan) -> Option<u64> {
    let seconds = context.settings.postgres.matriarch.verify_interval.as_secs().max(2) / 2;
    (scan.reason == ScanReason::Schedule).then(|| SLOW_RATE.max(scan.total.unwrap_or_default() / seconds))
}

pub(super) async fn settle(context: &JobContext) {
    if let Err(error) = copies::settle(context).await {
        tracing::info!("the pages are verified without a new checkpoint: {error:#}");
    }
}

pub(super) async fn own_files(context: &JobContext, has_checksums: bool) -> anyhow::Result<OwnFiles> {
    let data_dir = context.settings.paths.data_dir.clone();
    let head = run_blocking(move || Ok(controldata::head(&data_dir))).await?;
    let head = head.context("the control file cannot be read")?;
    Ok(OwnFiles { system_id: head.system_id, has_checksums, redo: head.redo, timeline: head.timeline })
}

async fn add_damaged(context: &JobContext, mut pages: Vec<PageId>) {
    if pages.is_empty() {
        return;
    }
    pages.extend(context.pages.borrow().damaged.iter().cloned());
    pages.sort();
    pages.truncate(MAX_DAMAGED);
    let mut places = Vec::new();
    let files: Vec<&[PageId]> = pages.chunk_by(|one, next| one.file == next.file).collect();
    for first in files.iter().take(NAMED_FILES).filter_map(|pages| pages.first()) {
        let relation = relation_of(&context.settings.local(), &first.file).await;
        places.push(relation.map_or_else(|_| first.to_string(), |relation| format!("{relation} ({first})")));
    }
    places.extend((files.len() > NAMED_FILES).then(|| format!("{} more files", files.len() - NAMED_FILES)));
    let count =
        if pages.len() == 1 { "a damaged page".to_owned() } else { format!("{} damaged pages", pages.len()) };
    let found = format!("it has {count} in {}", places.join(", "));
    context.pages.send_modify(|record| {
        (record.damaged, record.found) = (pages, Some(found));
        record.forget_copies();
    });
}

/// Finds out if the damaged pages can be repaired, or says why not. That waits for the end of an urgent scan, so that
/// one restart repairs all of them.
async fn look_for_copies(
    context: &JobContext,
    has_checksums: bool,
    backups: &BackupCatalog,
) -> anyhow::Result<()> {
    let record = context.pages.borrow().clone();
    if record.damaged.is_empty() {
        update(context, |record| {
            (record.obstacle, record.has_copy) = (obstacle_to_catch_up(context, record), false);
        });
        return Ok(());
    }
    let is_scanning = record.scan.as_ref().is_some_and(|scan| scan.reason > ScanReason::Schedule);
    if is_scanning || Moment::now() < record.search_at {
        return Ok(());
    }
    let best = async || {
        let own = own_files(context, has_checksums).await?;
        anyhow::Ok(copies::find(context, own, &record.damaged, true).await.into_iter().max())
    };
    let mut found = best().await?;
    if matches!(found, Some(PageCopy::TooNew | PageCopy::Unsettled)) {
        settle(context).await;
        found = best().await?;
    }
    let obstacle = match found {
        Some(PageCopy::Missing | PageCopy::Unknown) if record.failing_disk().is_none() => {
            Some(without_copy(backups))
        }
        _ => obstacle_to_repair(context, &record),
    };
    context.pages.send_modify(|record| {
        record.has_copy = matches!(found, Some(PageCopy::Good(_)));
        (record.obstacle, record.search_at) = (obstacle, Moment::now() + SEARCH_INTERVAL);
    });
    Ok(())
}

fn without_copy(backups: &BackupCatalog) -> String {
    let way_out = match backups.backups.iter().rfind(|backup| !backup.has_errors) {
        Some(good) => {
            format!("restore the table from {}, the newest backup without damaged pages", good.label)
        }
        None => "restore the table from a backup".to_owned(),
    };
    format!(
        "no running member has a good copy of its damaged pages: rebuild an index with REINDEX, or {way_out}"
    )
}
