//! Looks for the files that differ from those of one other member. Most differences only show that one of the two is
//! ahead, so each is a suspect and no more.

use std::path::Path;

use matriarch_dcs::Lsn;
use matriarch_page::transaction_log::{Dispute, Entries, Log, SEGMENT_SIZE};
use matriarch_page::{Fork, HEADER_SIZE, PAGE_SIZE, PageState, RelationFile, Version, heap};
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::data_files::{
    DataFile, Piece, list_local, without_temporary, {self},
};
use matriarch_postgres::page_scan::{PageId, PageRun};
use matriarch_postgres::{PostgresSession, run_blocking, small_files, tablespaces};
use ring::digest::{SHA256, digest};

use super::peers::OwnServer;
use super::suspect::{Flaw, Suspect, read_whole};

/// How many files of a log are compared at once.
const FILES_PER_QUERY: usize = 32;

/// The result of a search.
#[derive(Debug, Default)]
pub(super) struct Differences {
    pub suspects: Vec<Suspect>,
    /// How many files the tables and indexes have, and their size in bytes.
    pub files: u64,
    pub size: u64,
}

/// Compares the list of files, their lengths, the commit log and the multixacts.
pub(super) async fn in_files(
    data_dir: &Path,
    server: &OwnServer,
    other: &PostgresSession,
) -> anyhow::Result<Differences> {
    let control = &server.control;
    let own_dir = data_dir.to_owned();
    let version = run_blocking(move || tablespaces::version_directory(&own_dir)).await?;
    let links = data_files::list(other, "pg_tblspc").await?.into_iter().filter(|link| link.size.is_none());
    let mut pending: Vec<String> = links.map(|link| format!("{}/{version}", link.path)).collect();
    pending.extend(["base", "global", "pg_twophase"].map(str::to_owned));
    let mut found = Differences::default();
    while let Some(directory) = pending.pop() {
        let (own_dir, name) = (data_dir.to_owned(), directory.clone());
        let (theirs, own) = tokio::join!(
            data_files::list(other, &directory),
            run_blocking(move || list_local(&own_dir, &name))
        );
        let own = own?;
        for file in without_temporary(theirs?) {
            let Some(size) = file.size else {
                pending.push(file.path);
                continue;
            };
            (found.files, found.size) = (found.files + 1, found.size + size);
            let index = own.binary_search_by(|it| it.path.cmp(&file.path)).ok();
            let flaws = flaws(&file, index.and_then(|index| own.get(index)?.size), control);
            found
                .suspects
                .extend(flaws.into_iter().flatten().map(|flaw| Suspect { file: file.path.clone(), flaw }));
        }
    }
    for log in Log::all(other.version() / 10_000) {
        found.suspects.extend(in_log(data_dir, server, other, log).await?);
    }
    Ok(found)
}

/// A map may be short or missing, because Postgres then only lacks a hint.
fn flaws(theirs: &DataFile, own_size: Option<u64>, control: &ControlFile) -> [Option<Flaw>; 2] {
    if small_files::is_known(&theirs.path) {
        return [Some(Flaw::Unsound), None];
    }
    if own_size >= theirs.size {
        return [None, None];
    }
    let missing = own_size.is_none().then_some(Flaw::Missing);
    if let Some(name) = theirs.path.strip_prefix("pg_twophase/") {
        // A checkpoint has not written the file of a transaction that began after it.
        let age = u64::from_str_radix(name, 16).map(|xid| (control.next_xid as u32).wrapping_sub(xid as u32));
        return [missing.filter(|_| age.is_ok_and(|age| age.cast_signed() > 0)), None];
    }
    let pages = |size: Option<u64>| (size.unwrap_or_default() / PAGE_SIZE as u64) as u32;
    match RelationFile::parse(&theirs.path) {
        Some(RelationFile { fork: Fork::Main, first_page, .. }) => [
            missing.filter(|_| first_page == 0),
            (pages(own_size) < pages(theirs.size)).then_some(Flaw::Short { pages: pages(theirs.size) }),
        ],
        _ => [None, None],
    }
}

/// Returns the entries that the local files must have. Blocking.
fn entries(data_dir: &Path, control: &ControlFile, log: Log, major: u32) -> std::io::Result<Entries> {
    Ok(match log {
        Log::Commits => Entries { oldest: control.oldest_xid, next: control.next_xid as u32 },
        Log::Offsets { .. } => Entries { oldest: control.oldest_multixact, next: control.next_multixact },
        Log::Members => {
            let [_, offsets, _] = Log::all(major);
            let ((file, index), next) =
                (offsets.locate(control.oldest_multixact), control.next_member as u32);
            let has_any = control.oldest_multixact != control.next_multixact;
            let oldest = offsets.value(&read_whole(data_dir, &file)?, index).filter(|_| has_any);
            Entries { oldest: oldest.map_or(next, |oldest| oldest as u32), next }
        }
    })
}

async fn in_log(
    data_dir: &Path,
    server: &OwnServer,
    other: &PostgresSession,
    log: Log,
) -> anyhow::Result<Vec<Suspect>> {
    let (own_dir, own_control, major) =
        (data_dir.to_owned(), server.control.clone(), other.version() / 10_000);
    let entries = run_blocking(move || entries(&own_dir, &own_control, log, major)).await?;
    let mut suspects = Vec::new();
    if entries.oldest == entries.next {
        return Ok(suspects);
    }
    for files in data_files::list(other, log.directory()).await?.chunks(FILES_PER_QUERY) {
        let (own_dir, files) = (data_dir.to_owned(), files.to_vec());
        let read = move |file: DataFile| {
            let content = read_whole(&own_dir, &file.path)?;
            Ok((file, digest(&SHA256, &content), content))
        };
        let own: Vec<_> = run_blocking(move || files.into_iter().map(read).collect()).await?;
        let whole = |path: &String| Piece { path: path.clone(), offset: 0, length: SEGMENT_SIZE as u64 };
        let pieces: Vec<Piece> = own.iter().map(|(file, ..)| whole(&file.path)).collect();
        let hashes: Vec<Option<&[u8]>> = own.iter().map(|(_, hash, _)| Some(hash.as_ref())).collect();
        let changed = data_files::read_changed(other, &pieces.iter().collect::<Vec<_>>(), &hashes).await?;
        let dispute = move |((file, _, own), theirs): ((DataFile, _, Vec<u8>), Option<Vec<u8>>)| {
            Some((log.disputes(file.name(), &own, &theirs?, entries), file.path))
        };
        let disputed =
            run_blocking(move || Ok(own.into_iter().zip(changed).filter_map(dispute).collect::<Vec<_>>()));
        for (disputes, file) in disputed.await? {
            let first = match log {
                Log::Commits => first_lost_commit(server, disputes).await?,
                Log::Offsets { .. } | Log::Members => disputes.first().copied(),
            };
            suspects.extend(
                first.map(|Dispute { index, .. }| Suspect { file, flaw: Flaw::WrongEntry { index } }),
            );
        }
    }
    Ok(suspects)
}

/// The file need not have the end of a transaction that began after the oldest one that was open at the checkpoint. So
/// the server is asked about those: it takes one whose commit it has lost for aborted.
async fn first_lost_commit(server: &OwnServer, disputes: Vec<Dispute>) -> anyhow::Result<Option<Dispute>> {
    let next = server.control.next_xid;
    let age = |xid: u32| (next as u32).wrapping_sub(xid);
    let open = server.control.ended_before().map_or(0, age);
    let old = disputes.iter().find(|it| age(it.number) > open).copied();
    let Some(session) = server.session.as_ref().filter(|_| old.is_none() && !disputes.is_empty()) else {
        return Ok(old);
    };
    let xids: Vec<i64> =
        disputes.iter().map(|it| next.saturating_sub(age(it.number).into()).cast_signed()).collect();
    let sql = "SELECT xid FROM unnest($1::int8[]) AS xid WHERE txid_status(xid) = 'aborted' LIMIT 1";
    let lost = session.query(sql, &[&xids]).await?.first().map(|row| row.get::<_, i64>(0) as u32);
    Ok(disputes.into_iter().find(|it| Some(it.number) == lost))
}

/// Returns the pages that are older than on the other member, although `redo` has passed the change.
pub(super) async fn old_pages(
    runs: &[PageRun],
    redo: Lsn,
    other: &PostgresSession,
) -> anyhow::Result<Vec<Suspect>> {
    let piece = |run: &PageRun| Piece { length: (run.states.len() * PAGE_SIZE) as u64, ..run.first.piece() };
    let pieces: Vec<Piece> = runs.iter().map(piece).collect();
    let headers = data_files::read_headers(other, &pieces.iter().collect::<Vec<_>>()).await?;
    let mut suspects = Vec::new();
    for (run, headers) in runs.iter().zip(headers) {
        let theirs = headers.iter().flat_map(|headers| headers.chunks(HEADER_SIZE)).map(Version::of);
        let is_old = |(_, (own, theirs)): &(u32, (&PageState, Version))| matches!(own, PageState::Valid(own) if own.lsn < theirs.lsn && theirs.lsn < redo.0);
        let old = (run.first.block..).zip(run.states.iter().zip(theirs)).filter(is_old);
        suspects.extend(
            old.map(|(block, _)| Suspect { file: run.first.file.clone(), flaw: Flaw::OldPage { block } }),
        );
    }
    Ok(suspects)
}

/// Returns a page of each run that the visibility map calls visible, although its own header does not. Blocking.
pub(super) fn wrong_maps(data_dir: &Path, runs: &[PageRun], redo: Lsn) -> Vec<Suspect> {
    let search = |run: &PageRun| {
        let first = RelationFile::parse(&run.first.file)?.first_page + run.first.block;
        let file = run.first.visibility_map(first).file;
        let mut map: Option<(u32, Vec<u8>)> = None;
        for (table_page, state) in (first..).zip(&run.states) {
            if !matches!(state, PageState::Valid(own) if !own.is_all_visible && own.lsn < redo.0) {
                continue;
            }
            let block = heap::map_page(table_page);
            if map.as_ref().is_none_or(|(read, _)| *read != block) {
                // The scan reports a map that cannot be read.
                map = Some((block, PageId { file: file.clone(), block }.read(data_dir).ok()??));
            }
            if map.as_ref().is_some_and(|(_, map)| heap::is_visible_in_map(map, table_page)) {
                return Some(Suspect { file, flaw: Flaw::WrongMap { table_page } });
            }
        }
        None
    };
    runs.iter().filter_map(search).collect()
}
