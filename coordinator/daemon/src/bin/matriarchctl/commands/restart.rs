//! `restart`: restarts PostgreSQL, now or later, also with conditions. For the whole cluster it requests
//! a rolling restart and watches it. Single members are asked one after the other.

use std::time::Duration;

use anyhow::bail;
use matriarch_api::call::NoBody;
use matriarch_api::command::ReplyBody;
use matriarch_api::command::operation::{OperationRequest, RollingRestartRequest};
use matriarch_api::command::restart::{CANCEL_RESTART, RESTART, RestartBody};
use matriarch_api::lenient::NumberOrText;
use matriarch_dcs::{RollingRestart, Work};

use crate::cli::{RestartArgs, RoleArg};
use crate::cluster::members::ListedMember;
use crate::cluster::rest::MemberResponse;
use crate::cluster::{ClusterAccess, ClusterSnapshot, progress, select};
use crate::commands::maintenance::{FailureCount, choose, report};
use crate::commands::operation;
use crate::output::prompt::{note, say};
use crate::output::{prompt, time};

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a restart. The member answers after the restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);

/// `restart`.
///
/// # Errors
/// If a member was not restarted.
pub async fn restart(access: &ClusterAccess, args: &RestartArgs) -> anyhow::Result<()> {
    let force = args.force.force;
    let seen = access.read_state().await?;
    if args.check {
        return super::switchover::print_check(access, &seen, None, None).await;
    }
    let mut members = choose(access, &seen, &args.members.members, args.role)?;
    let scheduled = match &args.scheduled {
        None if !force => {
            let question = format!("When should the restart take place (e.g. {}) ", time::in_an_hour());
            Some(prompt::prompt(&question, Some("now"), prompt::FORCE)?)
        }
        given => given.clone(),
    };
    let at = time::scheduled(scheduled.as_deref())?;
    // A script may have changed the settings a moment ago. In a rolling restart, each member waits for them itself.
    if args.pending && at.is_none() && !(force && is_rolling(&seen, args)) {
        members.retain(|member| member.restart.pending);
        if members.is_empty() {
            return say("No member has a pending restart");
        }
    }
    if args.any {
        let chosen = any_index(members.len());
        members = members.into_iter().skip(chosen).take(1).collect();
    }
    members.sort_by_key(|member| member.is_leader());
    if is_rolling(&seen, args) && args.role == RoleArg::Any {
        super::switchover::warn_about_losses(access, &seen).await;
    }
    confirm_restart(&members, args, at.as_deref())?;
    let version = match &args.pg_version {
        None if !force => {
            let question = "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2) ";
            prompt::prompt(question, Some(""), prompt::FORCE)?
        }
        given => given.clone().unwrap_or_default(),
    };
    let version = Some(version).filter(|version| !version.is_empty());
    version.as_deref().map(check_version).transpose()?;
    if at.is_some() && seen.modes.pause {
        bail!("Can't schedule restart in the paused state: run matriarchctl resume first");
    }
    let replace_scheduled = force && at.is_some();
    let done = if is_rolling(&seen, args) {
        let request = RollingRestartRequest {
            schedule: at,
            replicas_only: args.role != RoleArg::Any,
            restart_pending: args.pending,
            postgres_version: version,
            timeout: args.timeout.clone(),
        };
        rolling_restart(access, &seen, request, replace_scheduled).await
    } else {
        if at.is_some() && members.len() > 1 {
            note("this is not a rolling restart: at that time, these members restart all at once");
        }
        let body = RestartBody {
            schedule: at.into(),
            restart_pending: args.pending.then_some(true).into(),
            postgres_version: version.into(),
            timeout: args.timeout.clone().map(NumberOrText::Text).into(),
            ..RestartBody::default()
        };
        restart_each(access, &members, &body, replace_scheduled).await
    };
    crate::commands::list_rows::note_result(access).await;
    done
}

/// True if all members or all replicas are meant, and the daemons can run a rolling restart. They
/// cannot in a pause, without a leader, or if one of them runs Patroni or an older version.
fn is_rolling(seen: &ClusterSnapshot, args: &RestartArgs) -> bool {
    let is_all = args.members.members.is_empty() && !args.any && seen.member_list.members.len() > 1;
    is_all
        && matches!(args.role, RoleArg::Any | RoleArg::Replica | RoleArg::Standby)
        && !seen.modes.pause
        && seen.member_list.leader().is_some()
        && seen.all_know(&Work::RollingRestart(RollingRestart::default()))
}

/// Requests a rolling restart, and watches it unless it is scheduled.
async fn rolling_restart(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    request: RollingRestartRequest,
    replace_scheduled: bool,
) -> anyhow::Result<()> {
    if replace_scheduled && seen.has_scheduled_restart() {
        // A request that would be refused must not cost the schedule.
        if let Err(refusal) = request.clone().check() {
            let ReplyBody::Text(why) = refusal.body else { bail!("the request is invalid") };
            bail!("{why}; the restart is still scheduled");
        }
        operation::request_cancel(access, seen).await?;
        note("this replaces the restart that was scheduled before");
    }
    let begun = operation::begin(access, seen, &OperationRequest::RollingRestart(request)).await?;
    if begun.scheduled_at.is_some() {
        return say(format!("Success: {}", begun.text));
    }
    note("this continues after Ctrl-C: use matriarchctl operation to watch or cancel it");
    operation::watch(access, begun.id).await.map(drop)
}

/// Asks one member after the other, and stops at the first one that fails.
async fn restart_each(
    access: &ClusterAccess,
    members: &[&ListedMember],
    body: &RestartBody,
    replace_scheduled: bool,
) -> anyhow::Result<()> {
    let mut tally = FailureCount::new("restart");
    let mut remaining = members.iter();
    while let Some(member) = remaining.next() {
        if replace_scheduled && member.restart.scheduled.is_some() {
            let answer = access.send(member, &CANCEL_RESTART, &NoBody, REQUEST_TIMEOUT).await;
            report("flush scheduled restart", member, &answer, true)?;
        }
        let answer =
            progress::with_progress(access, access.send(member, &RESTART, body, RESTART_TIMEOUT)).await;
        let name = &member.name;
        let done = match &answer {
            Ok(MemberResponse { code: 200, .. }) => {
                say(format!("Success: restart on member {name}")).map(|()| true)
            }
            Ok(MemberResponse { code: 202, .. }) => {
                say(format!("Success: restart scheduled on member {name}")).map(|()| true)
            }
            // The restart was not needed on this member.
            Ok(MemberResponse { body, .. }) if body == "restart conditions are not satisfied" => {
                say(format!("Skipped: member {name}, {body}")).map(|()| true)
            }
            Ok(MemberResponse { code: 409, .. }) => {
                say(format!("Failed: another restart is already scheduled on member {name}")).map(|()| false)
            }
            other => report("restart", member, other, false),
        };
        let done = done?;
        tally.count(done);
        let names: Vec<&str> = remaining.clone().map(|member| member.name.as_str()).collect();
        // If a restart is already scheduled there, continue with the next member.
        let harmless = matches!(&answer, Ok(MemberResponse { code: 409, .. }));
        if !done && !harmless && !names.is_empty() {
            // The member is healthy if it only denied access.
            let denied = answer.as_ref().map(MemberResponse::advice).ok().filter(|advice| !advice.is_empty());
            let next = denied
                .map_or_else(|| format!(". Look at {name} before you restart the others"), str::to_owned);
            bail!("stopped at {name}, which was not restarted; not tried: {}{next}", names.join(", "));
        }
    }
    tally.end()
}

fn confirm_restart(members: &[&ListedMember], args: &RestartArgs, at: Option<&str>) -> anyhow::Result<()> {
    let Some(at) = at else { return select::confirm(members, args.force.force, "restart") };
    let question = if args.pending {
        "The nodes needing a restart will be identified at the scheduled time, and might be different from the \
         ones showing pending restart right now. Is this fine?"
            .to_owned()
    } else {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        format!("Are you sure you want to schedule restart of members {} at {at}?", names.join(", "))
    };
    if args.force.force || prompt::confirm(&question)? {
        return Ok(());
    }
    bail!("Aborted scheduled restart: nothing was done")
}

/// Selects one of `count` members at random for `--any`.
fn any_index(count: usize) -> usize {
    let seed = usize::try_from(matriarch_dcs::Moment::now().0 / 1000).unwrap_or_default();
    seed.checked_rem(count).unwrap_or_default()
}

fn check_version(text: &str) -> anyhow::Result<()> {
    let parts: Vec<&str> = text.split('.').collect();
    let numbers = parts.iter().all(|part| part.parse::<u32>().is_ok());
    if numbers && (2..=3).contains(&parts.len()) {
        return Ok(());
    }
    bail!("{text:?} is not a version of Postgres: write it as 16.1 or 9.6.24")
}
