//! `restore`: restores the whole cluster to an earlier time. The members do the work, and this command
//! watches it.

use std::time::Duration;

use anyhow::{Context, bail};
use jiff::{SignedDuration, Timestamp};
use matriarch_api::backups::RestoredCopy;
use matriarch_api::command::operation::OperationRequest;
use matriarch_api::user_time::{self, utc};
use matriarch_config::quoting::shell_word;
use matriarch_dcs::{Moment, Restore, RestoreSource, Work};
use serde_json::json;

use crate::cli::RestoreArgs;
use crate::cluster::{ClusterAccess, members, select};
use crate::commands::backup::{self, POLL_INTERVAL, PercentReport, WORK_TIMEOUT};
use crate::commands::operation;
use crate::output::prompt::{confirm, note, say};
use crate::output::report;

/// Loads a dump. Without the transaction, `pg_restore` goes on after an error, and appends to a table that exists.
const LOAD: &str = "pg_restore --single-transaction -d DATABASE";
const IF_IT_EXISTS: &str =
    "If the table exists, loading changes nothing: first drop it, or move it to another schema.";

/// `restore`.
///
/// # Errors
/// If there is no leader, or the restore is refused or fails.
pub async fn restore(access: &ClusterAccess, args: &RestoreArgs) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let leader = select::one(&seen.member_list, access.cluster(), None, None)?;
    if !args.accept && !args.undo {
        return make_copy(access, leader, args).await;
    }
    let since = if args.accept {
        let copy = readable_copy(access, leader).await?;
        if let Some(why) = copy.why_not_acceptable() {
            anyhow::bail!(why);
        }
        copy.goes_back.iter().try_for_each(say)?;
        say("Unlogged tables become empty, as in a failover. --undo does not bring their rows back.")?;
        copy.reached.unwrap_or(copy.target)
    } else {
        let last = access.view().await?.last_restore;
        // The leader checks if it has the data of that restore.
        let known = last.map(|last| format!(" ({}, on {})", backup::at(last.at), last.member));
        format!("the last restore{}", known.unwrap_or_default())
    };
    let question = format!(
        "All changes since {since} will be removed from all members, and clients will be disconnected. {} keeps \
         them in its quarantine. Continue?",
        leader.name
    );
    if !args.force.force && !confirm(&question)? {
        bail!("nothing was changed");
    }
    let source = if args.accept { RestoreSource::Copy } else { RestoreSource::Undo };
    let begun = operation::begin(access, &seen, &OperationRequest::Restore { source }).await?;
    let Work::Restore(Restore { member, follower, .. }) = operation::watch(access, begun.id).await?.work
    else {
        bail!("the record of the restore cannot be read: see matriarchctl list");
    };
    say(format!("{member} has restored the cluster."))?;
    if let Some(name) = follower {
        say(format!("{name} follows it. For the other members, see matriarchctl list"))?;
    } else if seen.member_list.members.len() > 1 {
        say(
            "No standby has the restored data yet. Until then there is no automatic failover, and synchronous \
             commits may wait: see matriarchctl list",
        )?;
    }
    crate::commands::list_rows::note_result(access).await;
    say(format!(
        "The data that were in use until now are in the quarantine of {member}. To bring them back: matriarchctl restore --undo"
    ))
}

/// Returns the copy of the leader.
async fn readable_copy(
    access: &ClusterAccess,
    leader: &members::ListedMember,
) -> anyhow::Result<RestoredCopy> {
    let copy = backup::read(access, leader).await?.copy.filter(|copy| copy.socket.is_some());
    if let Some(copy) = copy {
        return Ok(copy);
    }
    let seen = access.read_state().await?;
    let copies = backup::copies(access, &seen.member_list).await;
    match copies.iter().find(|(_, copy)| copy.socket.is_some()) {
        Some((member, _)) => bail!(
            "the copy is on {0}, which is no longer the leader: run matriarchctl backup discard, and restore again",
            member.name
        ),
        None => {
            bail!("{} has no copy that can be read: run matriarchctl restore --to TIME first", leader.name)
        }
    }
}

/// Restores a copy or moves it, waits until it can be read, and prints how to use it.
async fn make_copy(
    access: &ClusterAccess,
    leader: &members::ListedMember,
    args: &RestoreArgs,
) -> anyhow::Result<()> {
    let step = args.back.as_ref().or(args.forward.as_ref());
    let to = match (step, &args.to) {
        (Some(step), _) => Some(moved(&readable_copy(access, leader).await?, step, args.back.is_some())?),
        (None, Some(to)) => {
            let (target, understood) = user_time::restore_target(to, &user_time::now())?;
            understood.into_iter().for_each(note);
            Some(target)
        }
        (None, None) => None,
    };
    let request = matriarch_api::backups::RestoreRequest {
        to,
        backup: args.backup.clone(),
        into: args.into.clone(),
        table: args.table.clone(),
        database: args.database.clone(),
        reuse: step.is_some(),
    };
    backup::begin(access, leader, "restore", request).await?;
    let ready = async {
        let (mut report, mut is_announced) = (CopyReport::default(), false);
        loop {
            let state = backup::read(access, leader).await?;
            if let Some(file) = state.table_dump.filter(|_| args.table.is_some() && state.copy.is_none()) {
                return Ok(Err(file));
            }
            let copy = state.copy.context("the copy was removed")?;
            if !copy.problem.is_empty() {
                bail!("{}", copy.problem);
            }
            if !std::mem::replace(&mut is_announced, true) {
                let RestoredCopy { target, backup, .. } = &copy;
                note(format!(
                    "restoring {target} from the backup {backup} on {}; the cluster is not changed",
                    leader.name
                ));
            }
            if copy.socket.is_some() {
                return Ok(Ok(copy));
            }
            report.print(&copy);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let copy = match tokio::time::timeout(WORK_TIMEOUT, ready)
        .await
        .context("the restore has been running for more than a day")??
    {
        Ok(copy) => copy,
        Err(file) => {
            say("Views and other tables' foreign keys are not dumped. A restore without --table has them.")?;
            say(IF_IT_EXISTS)?;
            say(format!(
                "The table is in {file} on {}, and the copy is removed. Load it as the system user of Postgres:",
                leader.name
            ))?;
            return report::result(|| json!({"file": file}), format!("  {LOAD} {}", shell_word(&file)));
        }
    };
    report::note_result(|| json!(copy));
    let (refusal, socket) = (copy.why_not_acceptable(), copy.socket.unwrap_or_default());
    say(format!("Restored the backup {} along timeline {}.", copy.backup, copy.timeline))?;
    say(format!("The copy can be read on {}, as the system user of Postgres:", leader.name))?;
    let login = format!("-h {} -p 5432 -U {}", shell_word(&socket), shell_word(&copy.user));
    say(format!("  psql {login}"))?;
    say("To fetch one table with its partitions:")?;
    say(format!("  {}", fetch_command(&login)))?;
    say(IF_IT_EXISTS)?;
    if let Some(reached) = copy.reached {
        say(format!(
            "Its last commit is from {reached}. To change that: matriarchctl restore --back 1min, or --forward"
        ))?;
    }
    say("It is removed after 12 hours, or by: matriarchctl backup discard")?;
    match refusal {
        Some(why) => say(format!("Note: {why}.")),
        None => say("To replace the cluster's data with it: matriarchctl restore --accept"),
    }
}

/// Returns the command that loads a table from the copy. `-t` takes no partitions or children, so a query names them.
fn fetch_command(login: &str) -> String {
    let query = "with recursive t(id) as (select :'t'::regclass::oid union select inhrelid from pg_inherits, t \
                 where inhparent = id) select pg_catalog.concat('-t', id::regclass) from t";
    let partitions = format!("$(echo \"{query}\" | psql -XAt {login} -v t=TABLE DATABASE)");
    format!("pg_dump -Fc {login} -t TABLE {partitions} DATABASE | {LOAD}")
}

/// Prints the progress of a restore: every 10 % of the files, then the WAL every 10 s, and why it stands.
#[derive(Default)]
struct CopyReport {
    files: PercentReport,
    printed_at: Option<Moment>,
}

impl CopyReport {
    fn print(&mut self, copy: &RestoredCopy) {
        if copy.replay.is_none() {
            return self.files.print(copy.percent, || backup::copy_progress(copy));
        }
        if self.printed_at.is_none_or(|at| Moment::now().since(at) >= Duration::from_secs(10)) {
            self.printed_at = Some(Moment::now());
            note(backup::copy_progress(copy));
        }
    }
}

/// Returns the time that is `step` before or after the target of the copy.
fn moved(copy: &RestoredCopy, step: &str, is_back: bool) -> anyhow::Result<String> {
    let step = step.parse::<SignedDuration>().ok().filter(SignedDuration::is_positive);
    let step = step.context("write the step as a duration, such as 30s, 5min or 2h")?;
    let time = copy.target.parse::<Timestamp>().ok().or_else(|| copy.reached.as_ref()?.parse().ok());
    let time = time
        .context("the time of the copy is not known: run matriarchctl backup discard, and restore again")?;
    Ok(utc(time.checked_add(if is_back { -step } else { step })?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_moves_from_its_target_or_its_last_commit() {
        let reached = Some("2024-12-24 17:00:00.5+00".to_owned());
        let copy = |target: &str| RestoredCopy {
            target: target.to_owned(),
            reached: reached.clone(),
            ..RestoredCopy::default()
        };
        assert_eq!(moved(&copy("2024-12-24 17:45:00+00"), "5min", true).unwrap(), "2024-12-24 17:40:00+00");
        assert_eq!(moved(&copy("latest"), "30s", false).unwrap(), "2024-12-24 17:00:30.5+00");
        moved(&copy("latest"), "soon", false).unwrap_err();
    }
}
