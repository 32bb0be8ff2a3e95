//! `backup`: shows the backups of the cluster, and makes or verifies them. The leader does the work.

use std::time::Duration;

use anyhow::{Context, bail};
use api::backups::{BackupCatalog, BackupEntry, RestoredCopy};
use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use crate::cli::ClusterArg;
use crate::cluster::ClusterAccess;
use crate::cluster::members::{self, MemberList};
use crate::cluster::select;
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable, time};

/// Time limit for one answer of the leader.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time between two questions while the work runs.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit for the removal of a copy.
const REMOVAL: Duration = Duration::from_secs(120);
/// Time limit for the whole work. The leader uses the same.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// What to do with the backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Show the backups, and between which times one can restore
    List {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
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
    /// Make a copy of the cluster as it was at a time, beside it, and print how to connect. Use it to
    /// fetch a dropped table. The cluster is not changed
    Restore {
        #[command(flatten)]
        cluster: ClusterArg,
        /// The time, such as "2026-12-24 17:45" (local time), how long ago, such as 10min, or an LSN
        #[arg(long, value_name = "TIME")]
        to: String,
    },
    /// Remove that copy
    Discard {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Archive a WAL segment, and look if it arrives in the repository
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
        | Self::Restore { cluster, .. }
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
    let seen = access.look().await?;
    let leader = select::one(&seen.member_list, access.cluster(), None, None)?;
    match verb {
        BackupCommand::List { format, .. } => {
            list(access, &read(access, leader).await?, *format)?;
            if *format != OutputFormat::Pretty {
                return Ok(());
            }
            for (member, copy) in copies(access, &seen.member_list).await {
                say(format!("{} has a copy of {}: {}.", member.name, copy.target, use_of(&copy)))?;
            }
            Ok(())
        }
        BackupCommand::Run { incremental, .. } => {
            let work = if *incremental { "incr" } else { "full" };
            let done = run(access, leader, work).await?;
            let made = done.backups.last().context("the leader shows no backup")?;
            say(format!("{} is complete: {} in the repository", made.label, size(made.stored)))
        }
        BackupCommand::Verify { .. } => {
            run(access, leader, "verify").await?;
            say("all files of the repository are well")
        }
        BackupCommand::Restore { to, .. } => restore(access, leader, to).await,
        BackupCommand::Discard { .. } => {
            let copies = copies(access, &seen.member_list).await;
            if copies.is_empty() {
                bail!("no member that answers has a copy: see matriarchctl backup list");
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
    leader: &members::ListedMember,
) -> anyhow::Result<BackupCatalog> {
    let answer = access.rest().ask(select::api_url(leader)?, Method::GET, "backups", None, PATIENCE).await?;
    if answer.code != 200 {
        bail!("{} answered {answer}", leader.name);
    }
    serde_json::from_str(&answer.body)
        .context("the leader answered no list of backups: it runs Patroni, or an older version")
}

async fn begin(access: &ClusterAccess, leader: &members::ListedMember, body: &Value) -> anyhow::Result<()> {
    let answer =
        access.rest().ask(select::api_url(leader)?, Method::POST, "backups", Some(body), PATIENCE).await?;
    if answer.code != 202 {
        bail!("{} answered {answer}", leader.name);
    }
    Ok(())
}

/// Returns the members that have a copy of an earlier state. It stays where it was made, also after a
/// failover.
async fn copies<'a>(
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

/// Says how to read the copy, or why that is not possible.
fn use_of(copy: &RestoredCopy) -> String {
    match &copy.socket {
        _ if !copy.problem.is_empty() => copy.problem.clone(),
        Some(socket) => format!("psql -h {socket} -U {}", copy.user),
        None => "it is being restored".to_owned(),
    }
}

/// Removes the copy of a member, and waits until it is gone.
async fn discard(access: &ClusterAccess, member: &members::ListedMember) -> anyhow::Result<()> {
    begin(access, member, &json!({"work": "discard"})).await?;
    let gone = async {
        loop {
            match read(access, member).await?.copy {
                Some(copy) if copy.is_left => bail!("{}: {}", member.name, copy.problem),
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => return Ok(()),
            }
        }
    };
    tokio::time::timeout(REMOVAL, gone)
        .await
        .with_context(|| format!("{} still removes the copy: see matriarchctl backup list", member.name))??;
    say(format!("the copy on {} is removed", member.name))
}

/// Reads the target: a position in the WAL stays, a time gets the format of pgBackRest.
///
/// # Errors
/// If it is neither, or a time at which there was no backup yet, or in the future.
fn target(to: &str, state: &BackupCatalog) -> anyhow::Result<String> {
    let is_hex =
        |part: &str| (1..=8).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    if to.split_once('/').is_some_and(|(high, low)| is_hex(high) && is_hex(low)) {
        return Ok(to.to_owned());
    }
    let time = time::since(to)?;
    if time > api::wall_clock::now() {
        bail!("{to} is in the future: the latest time that works is now");
    }
    let seconds = u64::try_from(time.as_second()).unwrap_or_default();
    match state.backups.first() {
        None => bail!("there is no backup yet: run matriarchctl backup run"),
        Some(first) if seconds < first.stop => {
            bail!(
                "{to} is before the end of the first backup: the earliest time that works is {}",
                at(first.stop)
            )
        }
        Some(_) => Ok(time.strftime("%Y-%m-%d %H:%M:%S+00").to_string()),
    }
}

/// Restores a copy, waits until it can be read, and prints how to use it.
pub(super) async fn restore(
    access: &ClusterAccess,
    leader: &members::ListedMember,
    to: &str,
) -> anyhow::Result<()> {
    let state = read(access, leader).await?;
    let target = target(to, &state)?;
    begin(access, leader, &json!({"work": "restore", "to": target})).await?;
    note(format!("restoring the state of {target} on {}; the cluster is not changed", leader.name));
    let ready = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            let copy = read(access, leader).await?.copy.context("the copy was removed")?;
            if !copy.problem.is_empty() {
                bail!("{}", copy.problem);
            }
            if copy.socket.is_some() {
                return Ok(copy);
            }
        }
    };
    let copy = tokio::time::timeout(LONGEST, ready).await.context("the restore takes more than a day")??;
    let socket = copy.socket.unwrap_or_default();
    say(format!("The copy can be read on {}, as the system user of Postgres:", leader.name))?;
    say(format!("  psql -h {socket} -U {}", copy.user))?;
    say("To fetch one table:")?;
    say(format!("  pg_dump -h {socket} -U {} -t TABLE DATABASE | psql DATABASE", copy.user))?;
    if let Some(reached) = copy.reached {
        say(format!("Its last commit is from {reached}."))?;
    }
    say("It is removed after 12 hours, or by: matriarchctl backup discard")
}

/// Begins the work, and waits for its end. The work goes on if this program ends.
async fn run(
    access: &ClusterAccess,
    leader: &members::ListedMember,
    work: &str,
) -> anyhow::Result<BackupCatalog> {
    begin(access, leader, &json!({"work": work})).await?;
    let mut told = 0.0;
    let ended = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            let state = read(access, leader).await?;
            match &state.running {
                Some(running) => {
                    let percent = running.percent.unwrap_or_default();
                    if percent >= told + 10.0 {
                        told = percent;
                        note(format!("{percent:.0} %"));
                    }
                }
                None if state.error.is_empty() && state.read_at.is_none() => {
                    bail!("{} is not the leader any more: the work was ended", leader.name)
                }
                None if state.error.is_empty() => return Ok(state),
                None => bail!("{}", state.error),
            }
        }
    };
    tokio::time::timeout(LONGEST, ended)
        .await
        .context("it runs for more than a day: see matriarchctl backup list")?
}

fn list(access: &ClusterAccess, state: &BackupCatalog, format: OutputFormat) -> anyhow::Result<()> {
    let columns = ["Backup", "Kind", "Began", "Took", "Database", "Stored", "Problem"];
    let rows = state.backups.iter().map(|entry| row(entry, format)).collect();
    let title = format!(" Cluster: {} ", access.cluster());
    say(OutputTable { title, columns: columns.map(str::to_owned).to_vec(), rows, sparse: false }
        .write(format, "\t"))?;
    if format != OutputFormat::Pretty {
        return Ok(());
    }
    match (state.backups.first(), state.archived_at) {
        (Some(first), Some(last)) => {
            say(format!("One can restore to each time from {} to {}.", at(first.stop), at(last)))?;
        }
        (Some(_), None) => say("No WAL is archived since the last start of the leader.")?,
        (None, _) => say("There is no backup yet. Run: matriarchctl backup run")?,
    }
    if let Some(running) = &state.running {
        let percent = running.percent.map(|percent| format!(", {percent:.0} % are done")).unwrap_or_default();
        say(format!("Now runs since {}: {}{percent}.", at(running.since), running.what))?;
    }
    if let Some(verified) = &state.verified {
        let found = match verified.problems.as_slice() {
            [] => "all files are well".to_owned(),
            problems => problems.join("; "),
        };
        say(format!("Verified at {}: {found}.", at(verified.at)))?;
    }
    if !state.error.is_empty() {
        say(format!("The last work failed: {}", state.error))?;
    }
    Ok(())
}

fn row(entry: &BackupEntry, format: OutputFormat) -> Vec<Cell> {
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
        Cell::text(if entry.has_errors { "pages with a wrong checksum" } else { "" }),
    ]
}

fn at(seconds: u64) -> String {
    let time = jiff::Timestamp::from_second(i64::try_from(seconds).unwrap_or(i64::MAX));
    time.map(|time| time::local(&time.to_string())).unwrap_or_default()
}

fn size(bytes: u64) -> String {
    let units = ["bytes", "kB", "MB", "GB", "TB"];
    let unit = units.iter().enumerate().rev().find(|(power, _)| bytes >> (10 * power) > 0);
    let (power, unit) = unit.unwrap_or((0, &"bytes"));
    format!("{} {unit}", bytes >> (10 * power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_position_or_a_time_that_has_a_backup() {
        let entry = BackupEntry {
            label: String::new(),
            kind: "full".to_owned(),
            start: 1_700_000_000,
            stop: 1_700_000_060,
            size: 1,
            stored: 1,
            has_errors: false,
        };
        let state = BackupCatalog { backups: vec![entry], ..BackupCatalog::default() };
        let read = |to: &str| target(to, &state).map_err(|error| error.to_string());
        assert_eq!(read("0/3000060").unwrap(), "0/3000060");
        assert_eq!(read("2024/12/24 17:45Z").unwrap(), "2024-12-24 17:45:00+00");
        assert!(read("24/12/2024 17:45").unwrap_err().contains("write for example"));
        assert!(read("2023-01-01").unwrap_err().contains("the earliest time that works is 2023-11-14"));
        assert!(read("2999-01-01").unwrap_err().contains("in the future"));
        assert!(target("10min", &BackupCatalog::default()).is_err());
    }
}
