//! `backup`: shows the backups of the cluster, and makes or verifies them. The leader does the work.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use matriarch_api::backups::{
    AFTER_DAMAGE, AFTER_DAMAGED_PAGES, BackupCatalog, BackupEntry, BackupVerification, DrillResult,
    DumpResult, EarlierBackups, RestoreRequest, RestoredCopy,
};
use matriarch_api::call::NoBody;
use matriarch_api::command::backups::{BEGIN_WORK, BackupBody};
use matriarch_api::get::BACKUPS;
use serde_json::json;

use crate::cli::ClusterArg;
use crate::cluster::ClusterAccess;
use crate::cluster::members::{self, MemberList};
use crate::cluster::select;
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable, report, time};

/// Time limit for one answer of the leader.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two status requests while the work runs.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a leader is asked that has not read the catalogue yet.
const TRIES: u32 = 120;
/// Time limit for the removal of a copy.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for the wait. The leader ends work that makes no progress.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// What to do with the backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Show the backups, and the time range that can be restored
    List {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
        /// Print only what the backup tool has said about the last failure
        #[arg(long)]
        details: bool,
    },
    /// Make a backup now, and wait until it is complete
    Run {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Only what has changed since the last backup
        #[arg(short, long)]
        incremental: bool,
    },
    /// Read all files of the repository, and name the damaged ones
    Verify {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Restore the newest backup as a test, check the copy, and remove it
    Drill {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Dump all databases and the roles now, and wait until that is complete
    Dump {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Remove the copy that matriarchctl restore has made
    Discard {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Archive a WAL segment, and check that it arrives in the repository
    Check {
        #[command(flatten)]
        cluster: ClusterArg,
    },
}

impl BackupCommand {
    /// The cluster that the command names.
    pub fn cluster(&self) -> Option<&str> {
        let (Self::List { cluster, .. }
        | Self::Run { cluster, .. }
        | Self::Drill { cluster }
        | Self::Dump { cluster }
        | Self::Discard { cluster }
        | Self::Verify { cluster }
        | Self::Check { cluster }) = self;
        cluster.cluster.as_deref()
    }
}

/// Runs `backup`.
///
/// # Errors
/// If there is no leader, no repository is configured, or the work fails.
pub async fn backup(access: &ClusterAccess, verb: &BackupCommand) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let leader = select::one(&seen.member_list, access.cluster(), None, None)?;
    match verb {
        BackupCommand::List { details: true, .. } => {
            let BackupCatalog { error, error_output, .. } = read(access, leader).await?;
            let text = [error_output, error].into_iter().find(|text| !text.is_empty());
            say(text
                .as_deref()
                .unwrap_or("The leader knows of no failed job. A restart of its daemon forgets them."))
        }
        BackupCommand::List { format, .. } => {
            let state = catalog(access, leader).await?;
            list(access, &state, *format)?;
            if *format != OutputFormat::Pretty {
                return Ok(());
            }
            if let Some(second) = &state.second {
                say("The second repository:")?;
                list(access, second, *format)?;
            }
            if let Some(dump) = &state.dump {
                say(format!("The dump of {} {}.", at(dump.began), dump_outcome(dump)))?;
            }
            for (member, copy) in copies(access, &seen.member_list).await {
                let (name, target) = (&member.name, &copy.target);
                match copy.problem.lines().next().filter(|_| !copy.is_left) {
                    Some(problem) => say(format!("The last restore on {name}, to {target}: {problem}."))?,
                    None => say(format!("{name} has a copy of {target}: {}.", usage_text(&copy)))?,
                }
            }
            Ok(())
        }
        BackupCommand::Run { incremental, .. } => {
            let work = if *incremental { "incr" } else { "full" };
            let done = run(access, leader, work).await?;
            let newest = done.backups.last().context("the leader shows no backup")?;
            let source = done.source.as_ref().map(|source| format!(", {source}")).unwrap_or_default();
            let text =
                format!("{} is complete: {} in the repository{source}", newest.label, size(newest.stored));
            report::result(|| json!(newest), text)
        }
        BackupCommand::Verify { .. } => {
            let verified = run(access, leader, "verify").await?.verified;
            verified.iter().try_for_each(print_gaps)?;
            let has_gaps = verified.as_ref().is_some_and(|verified| !verified.gaps.is_empty());
            let text = if has_gaps {
                "the existing files are intact"
            } else {
                "all files in the repository are intact"
            };
            report::result(|| json!(verified), text)
        }
        BackupCommand::Drill { .. } => {
            let state = run(access, leader, "drill").await?;
            let drill = state.drill.as_ref().context("the leader shows no drill")?;
            report::note_result(|| json!(drill));
            for (repository, place) in state.repositories() {
                let Some(drill) = &repository.drill else { continue };
                for check in &drill.passed {
                    say(format!("passed{place}: {check}"))?;
                }
                if !drill.problems.is_empty() {
                    bail!("the drill{place} failed: {}", drill.problems.join("; "));
                }
            }
            report::result(|| json!(drill), format!("the drill has {}", outcome(drill)))
        }
        BackupCommand::Dump { .. } => {
            let dump = run(access, leader, "dump").await?.dump.context("the leader shows no dump")?;
            report::result(|| json!(dump), format!("the dump {}", dump_outcome(&dump)))
        }
        BackupCommand::Discard { .. } => {
            let copies = copies(access, &seen.member_list).await;
            if copies.is_empty() {
                bail!("no reachable member has a copy: see matriarchctl backup list");
            }
            for (member, _) in copies {
                discard(access, member).await?;
            }
            Ok(())
        }
        BackupCommand::Check { .. } => {
            run(access, leader, "check").await?;
            say("the archive works: a new WAL segment has arrived in the repository")
        }
    }
}

/// Reads the backups as this member knows them.
pub(super) async fn read(
    access: &ClusterAccess,
    member: &members::ListedMember,
) -> anyhow::Result<BackupCatalog> {
    let answer = access.send(member, &BACKUPS, &NoBody, TIMEOUT).await?;
    if answer.code != 200 {
        bail!("{} answered {answer}", member.name);
    }
    serde_json::from_str(&answer.body)
        .context("the leader did not return a list of backups: it runs Patroni, or an older version")
}

/// Reads the backups. A new leader needs a moment to read the catalogue, and knows none until then.
async fn catalog(access: &ClusterAccess, leader: &members::ListedMember) -> anyhow::Result<BackupCatalog> {
    for _ in 0..TRIES {
        let state = read(access, leader).await?;
        let has_only_second =
            !state.error.is_empty() && state.repositories().any(|(one, _)| one.read_at.is_some());
        if state.read_at.is_some() || state.why_unread.is_some() || has_only_second {
            return Ok(state);
        }
        if !state.error.is_empty() {
            bail!("{} cannot read the backups: {}", leader.name, state.error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("{} has not read the backups yet: run matriarchctl backup check", leader.name)
}

/// Waits for the first backup on this timeline or a later one, and returns its label. `None` if no backups are set up.
///
/// # Errors
/// If the backup fails, or does not begin.
pub(super) async fn wait_for_timeline(
    access: &ClusterAccess,
    timeline: u32,
) -> anyhow::Result<Option<String>> {
    if access.settings_document().await?.is_none_or(|settings| settings.get("backup").is_none()) {
        return Ok(None);
    }
    let seen = access.read_state().await?;
    let (leader, mut report) =
        (select::one(&seen.member_list, access.cluster(), None, None)?, PercentReport::default());
    crate::output::prompt::note("waiting for a full backup; after Ctrl-C the backup continues on the leader");
    let mut idle = Duration::ZERO;
    loop {
        let state = read(access, leader).await?;
        match (state.backups.last().filter(|newest| newest.timeline >= timeline), &state.running) {
            (Some(newest), _) => return Ok(Some(newest.label.clone())),
            (None, Some(running)) => {
                report
                    .print(running.percent, || progress(running.since, running.percent.unwrap_or_default()));
            }
            (None, None) if idle < Duration::from_secs(90) => idle += POLL_INTERVAL,
            (None, None) => bail!("none has started. {}", state.why_unread.unwrap_or(state.error)),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints which times cannot be restored.
fn print_gaps(verified: &BackupVerification) -> anyhow::Result<()> {
    verified.gaps.iter().try_for_each(|gap| {
        say(format!("After the backup {}, {gap}. Later times need a later backup.", gap.after))
    })
}

/// Asks a member to begin some work. A new leader needs a moment to read the catalogue.
pub(super) async fn begin(
    access: &ClusterAccess,
    member: &members::ListedMember,
    work: &str,
    restore: RestoreRequest,
) -> anyhow::Result<()> {
    let body = BackupBody { work: Some(work.to_owned()), restore };
    let mut tries = 0;
    loop {
        let answer = access.send(member, &BEGIN_WORK, &body, TIMEOUT).await?;
        tries += 1;
        match answer.code {
            202 => return Ok(()),
            503 if tries < TRIES => tokio::time::sleep(POLL_INTERVAL).await,
            _ => bail!("{} answered {answer}", member.name),
        }
    }
}

/// Returns the members that have a copy of an earlier state. It stays where it was made, also after a
/// failover.
pub(super) async fn copies<'a>(
    access: &ClusterAccess,
    member_list: &'a MemberList,
) -> Vec<(&'a members::ListedMember, RestoredCopy)> {
    let mut copies = Vec::new();
    for member in &member_list.members {
        match read(access, member).await {
            Ok(state) => copies.extend(state.copy.map(|copy| (member, copy))),
            Err(error) => note(format!("{} may have a copy of an earlier state: {error:#}", member.name)),
        }
    }
    copies
}

/// Returns how to read the copy, or why that is not possible.
fn usage_text(copy: &RestoredCopy) -> String {
    match &copy.socket {
        _ if !copy.problem.is_empty() => copy.problem.clone(),
        Some(socket) => format!("psql -h {socket} -p 5432 -U {}", copy.user),
        None => copy_progress(copy),
    }
}

/// Removes the copy of a member, and waits until it is gone.
async fn discard(access: &ClusterAccess, member: &members::ListedMember) -> anyhow::Result<()> {
    begin(access, member, "discard", RestoreRequest::default()).await?;
    let gone = async {
        loop {
            match read(access, member).await?.copy {
                Some(copy) if copy.is_left => bail!("{}: {}", member.name, copy.problem),
                Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
                None => return Ok(()),
            }
        }
    };
    tokio::time::timeout(REMOVAL_TIMEOUT, gone).await.with_context(|| {
        format!("{} is still removing the copy: see matriarchctl backup list", member.name)
    })??;
    say(format!("the copy on {} is removed", member.name))
}

/// Prints the progress of long work in steps of 10 %, with the time that is left.
#[derive(Debug, Default)]
pub(super) struct PercentReport {
    last_percent: f64,
}

impl PercentReport {
    /// Prints the text if the work has advanced by a step.
    pub(super) fn print(&mut self, percent: Option<f64>, text: impl FnOnce() -> String) {
        if let Some(percent) = percent.filter(|percent| *percent >= self.last_percent + 10.0) {
            self.last_percent = percent;
            note(text());
        }
    }
}

/// Returns the end of a sentence with the time that is left. `since` is the beginning of the work, in seconds since
/// 1970.
fn time_left(since: u64, percent: f64) -> String {
    let took = matriarch_api::wall_clock::unix_time().saturating_sub(since);
    match Duration::try_from_secs_f64(Duration::from_secs(took).as_secs_f64() * (100.0 - percent) / percent) {
        Ok(left) if percent < 100.0 => format!(", about {} left", time::age(left.as_secs().cast_signed())),
        _ => String::new(),
    }
}

fn progress(since: u64, percent: f64) -> String {
    format!("{percent:.0} % done{}", time_left(since, percent))
}

/// Says how far the restore of a copy is, and why it stands.
#[allow(clippy::cast_precision_loss, reason = "a share needs no 53 bits")]
pub(super) fn copy_progress(copy: &RestoredCopy) -> String {
    let Some(replay) = copy.replay else {
        return format!(
            "restoring {}: {}",
            size(copy.size),
            progress(copy.since, copy.percent.unwrap_or_default())
        );
    };
    let (done, left) =
        (replay.position.saturating_sub(replay.start), replay.end.saturating_sub(replay.position));
    let rest = match &copy.waits_for {
        Some(why) => format!("; {why}"),
        None => time_left(replay.since, 100.0 * done as f64 / done.saturating_add(left).max(1) as f64),
    };
    format!("replaying the WAL at {}: at most {} more{rest}", matriarch_dcs::Lsn(replay.position), size(left))
}

/// Describes the result of a dump, as the end of "the dump …".
fn dump_outcome(dump: &DumpResult) -> String {
    match dump.problems.as_slice() {
        [] => {
            format!("is in {} on {}: the roles, {}", dump.directory, dump.member, dump.databases.join(", "))
        }
        problems => format!("has failed: {}", problems.join("; ")),
    }
}

/// Describes the result of a drill, as the end of "the drill has …".
fn outcome(drill: &DrillResult) -> String {
    if !drill.problems.is_empty() {
        return format!("failed: {}", drill.problems.join("; "));
    }
    format!(
        "passed: {} was restored in {:.1} s, and a write took {:.1} s to reach the archive",
        drill.backup,
        drill.restore_seconds.unwrap_or_default(),
        drill.missing_seconds.unwrap_or_default()
    )
}

/// Begins the work, and waits for its end. The work goes on if this program ends.
async fn run(
    access: &ClusterAccess,
    leader: &members::ListedMember,
    work: &str,
) -> anyhow::Result<BackupCatalog> {
    begin(access, leader, work, RestoreRequest::default()).await?;
    let mut report = PercentReport::default();
    let ended = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = read(access, leader).await?;
            match &state.running {
                Some(running) => {
                    report.print(running.percent, || {
                        progress(running.since, running.percent.unwrap_or_default())
                    });
                }
                None if state.error.is_empty() && state.read_at.is_none() => {
                    bail!(
                        "the job was aborted, because {} has stopped its primary or its backup service: try again",
                        leader.name
                    )
                }
                None if state.error.is_empty() => return Ok(state),
                None if state.damage().as_ref() == Some(&state.error) => {
                    report::note_result(|| json!(state.verified));
                    bail!("{}: {AFTER_DAMAGE}", state.error)
                }
                None if state.damaged_pages.as_ref() == Some(&state.error) => {
                    bail!("{}: {AFTER_DAMAGED_PAGES}", state.error)
                }
                None => bail!("{}", state.error),
            }
        }
    };
    tokio::time::timeout(WORK_TIMEOUT, ended)
        .await
        .context("it has been running for more than a day: see matriarchctl backup list")?
}

fn list(access: &ClusterAccess, state: &BackupCatalog, format: OutputFormat) -> anyhow::Result<()> {
    let columns = ["Backup", "Kind", "Began", "Took", "Database", "Stored", "Problem"];
    let mut columns = columns.map(str::to_owned).to_vec();
    let mut rows: Vec<Vec<Cell>> =
        state.backups.iter().map(|entry| row(entry, state.is_damaged(entry), format)).collect();
    if format != OutputFormat::Pretty {
        // A table has these times in sentences below it.
        columns.extend(["Restores from", "Restores to", "Verified"].map(str::to_owned));
        let good = state.verified.as_ref().filter(|verified| verified.problems.is_empty());
        for (row, entry) in rows.iter_mut().zip(&state.backups) {
            let verified = good.map(|verified| verified.at).filter(|at| *at >= entry.stop);
            let times = [entry.stop + 1, state.archived_at.unwrap_or_default(), verified.unwrap_or_default()];
            row.extend(times.map(|at| Cell::Number(at.cast_signed())));
        }
    }
    let title = format!(" Cluster: {} ", access.cluster());
    say(OutputTable { title, columns, rows, sparse: false }.write(format, "\t"))?;
    if format != OutputFormat::Pretty {
        return Ok(());
    }
    if let Some(why) = &state.why_unread {
        return say(format!("The leader says: {why}."));
    }
    match (state.backups.first(), state.archived_at) {
        (Some(first), Some(last)) => {
            let has_gaps = state.verified.as_ref().is_some_and(|verified| !verified.gaps.is_empty());
            let except = if has_gaps { ", except for the gaps below" } else { "" };
            say(format!(
                "You can restore to any time from {} to {}{except}.",
                at(first.stop + 1),
                at(last.max(first.stop + 1))
            ))?;
        }
        (Some(_), None) => say("No WAL has been archived since the last start of the leader.")?,
        (None, _) if state.read_at.is_none() => say("The leader has not read this repository.")?,
        (None, _) => say("There is no backup yet. Run: matriarchctl backup run")?,
    }
    for EarlierBackups { version, backups } in &state.earlier {
        let ends: Vec<String> =
            backups.iter().map(|entry| format!("{} ({})", entry.label, at(entry.stop))).collect();
        say(format!(
            "Backups of PostgreSQL {version}, for times until the version was changed: {}.",
            ends.join(", ")
        ))?;
    }
    if let Some(source) = &state.source {
        say(format!("The last backup was {source}."))?;
    }
    if let Some(running) = &state.running {
        let percent = running
            .percent
            .map(|percent| format!(", {}", progress(running.since, percent)))
            .unwrap_or_default();
        say(format!("Running since {}: {}{percent}.", at(running.since), running.what))?;
    }
    if let Some(verified) = &state.verified {
        let found = match verified.problems.as_slice() {
            [] => "all files are intact".to_owned(),
            problems => problems.join("; "),
        };
        say(format!("Verified at {}: {found}.", at(verified.at)))?;
        print_gaps(verified)?;
    }
    if let Some(drill) = &state.drill {
        say(format!("The drill of {} has {}.", at(drill.ended), outcome(drill)))?;
    }
    if let Some(pages) = &state.damaged_pages {
        say(format!("Alarm: {pages}. What to do: {AFTER_DAMAGED_PAGES}."))?;
    }
    if state.damage().is_some() {
        say(format!("What to do: {AFTER_DAMAGE}."))?;
    }
    if let Some(error) = state.other_error() {
        say(format!("The last job failed: {error}"))?;
    }
    Ok(())
}

fn row(entry: &BackupEntry, is_damaged: bool, format: OutputFormat) -> Vec<Cell> {
    let took = entry.stop.saturating_sub(entry.start);
    let number = |value: u64| Cell::Number(i64::try_from(value).unwrap_or(i64::MAX));
    let is_table = format == OutputFormat::Pretty;
    let bytes = |value: u64| if is_table { Cell::text(size(value)) } else { number(value) };
    vec![
        Cell::text(&*entry.label),
        Cell::text(&*entry.kind),
        if is_table { Cell::text(at(entry.start)) } else { number(entry.start) },
        if is_table { Cell::text(format!("{took} s")) } else { number(took) },
        bytes(entry.size),
        bytes(entry.stored),
        Cell::text(match (is_damaged, entry.has_errors) {
            (true, _) => "damaged",
            (false, true) => "pages with a wrong checksum",
            (false, false) => "",
        }),
    ]
}

/// Formats seconds since 1970 as a local time.
pub(super) fn at(seconds: u64) -> String {
    let time = jiff::Timestamp::from_second(i64::try_from(seconds).unwrap_or(i64::MAX));
    time.map(|time| time::local(&time.to_string())).unwrap_or_default()
}

fn size(bytes: u64) -> String {
    let units = ["bytes", "kB", "MB", "GB", "TB"];
    let unit = units.iter().enumerate().rev().find(|(power, _)| bytes >> (10 * power) > 0);
    let (power, unit) = unit.unwrap_or((0, &"bytes"));
    format!("{} {unit}", bytes >> (10 * power))
}
