//! `restart`: restarts PostgreSQL on members, now or later, also with conditions.

use std::time::Duration;

use anyhow::bail;
use http::Method;
use serde_json::{Map, Value, json};

use crate::cli::RestartArgs;
use crate::cluster::members::{ListedMember, MemberList};
use crate::cluster::rest::MemberResponse;
use crate::cluster::{ClusterAccess, progress, select};
use crate::commands::maintenance::{FailureCount, ask_member, choose, report};
use crate::output::prompt::{note, say};
use crate::output::{prompt, time};

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a restart. The member answers after the restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout of a switchover, and of each wait for a member that was restarted.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(90);

/// Parameters that a replica must not have below the primary's value.
const LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// `restart`.
///
/// # Errors
/// If a member was not restarted.
pub async fn restart(access: &ClusterAccess, args: &RestartArgs) -> anyhow::Result<()> {
    let force = args.force.force;
    let seen = access.read_state().await?;
    let mut members = choose(access, &seen, &args.members.members, args.role)?;
    let scheduled = match &args.scheduled {
        None if !force => {
            let question = format!("When should the restart take place (e.g. {}) ", time::in_an_hour());
            Some(prompt::prompt(&question, Some("now"), prompt::FORCE)?)
        }
        given => given.clone(),
    };
    let at = time::scheduled(scheduled.as_deref())?;
    if args.pending && at.is_none() {
        members.retain(|member| member.restart.pending);
        if members.is_empty() {
            return say("No member waits for a restart");
        }
    }
    if args.any {
        let chosen = any_index(members.len());
        members = members.into_iter().skip(chosen).take(1).collect();
    }
    let leader_first = members.iter().any(|member| member.is_leader() && lowers_a_limit(member));
    // Otherwise the leader is last, because then the others are ready to take its place.
    members.sort_by_key(|member| member.is_leader() != leader_first);
    let mut body = Map::new();
    confirm_restart(&members, args, at.as_deref())?;
    let version = match &args.pg_version {
        None if !force => {
            let question = "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2) ";
            prompt::prompt(question, Some(""), prompt::FORCE)?
        }
        given => given.clone().unwrap_or_default(),
    };
    if !version.is_empty() {
        check_version(&version)?;
        body.insert("postgres_version".to_owned(), json!(version));
    }
    if args.pending {
        body.insert("restart_pending".to_owned(), json!(true));
    }
    if let Some(at) = &at {
        if seen.modes.pause {
            bail!("Can't schedule restart in the paused state: run matriarchctl resume first");
        }
        body.insert("schedule".to_owned(), json!(at));
    }
    if let Some(timeout) = &args.timeout {
        body.insert("timeout".to_owned(), json!(timeout));
    }
    let is_whole_cluster = members.len() > 1 && members.len() == seen.member_list.members.len();
    let can_switch = at.is_none() && version.is_empty() && !seen.modes.pause && !seen.modes.standby_cluster;
    let switch_over = is_whole_cluster && can_switch && !leader_first;
    let done = restart_each(access, &members, Value::Object(body), force && at.is_some(), switch_over).await;
    crate::commands::list_rows::note_result(access).await;
    done
}

/// Returns true if the restart lowers a limit that replicas may not have below the primary's. Then
/// the replicas can use the new value only after the primary.
fn lowers_a_limit(leader: &ListedMember) -> bool {
    let number = |text: &str| text.parse::<u64>().ok();
    leader.restart.reasons.iter().any(|(name, old, new)| {
        LIMITS.contains(&name.as_str()) && number(new).zip(number(old)).is_some_and(|(new, old)| new < old)
    })
}

fn is_streaming(member: &ListedMember) -> bool {
    member.state == "streaming"
}

/// True for a replica without the tag `nostream`.
fn should_stream(member: &ListedMember) -> bool {
    !member.is_leader() && member.tags.get("nostream").is_none_or(|tag| *tag != true)
}

/// Waits until `condition` is true for the members. Returns false after [`SWITCHOVER_TIMEOUT`].
async fn wait(access: &ClusterAccess, condition: impl Fn(&MemberList) -> bool) -> anyhow::Result<bool> {
    let found = access.wait_until(SWITCHOVER_TIMEOUT, |view| condition(&MemberList::from_view(view)));
    Ok(progress::with_progress(access, found).await?.is_some())
}

/// Lets another member lead, so that clients can write during the restart. This also restarts
/// Postgres on the old leader. Returns false if no member can take its place.
async fn hand_over(access: &ClusterAccess, leader: &ListedMember) -> anyhow::Result<bool> {
    let name = &leader.name;
    // The replicas have just been restarted. If none is ready in time, the switchover says why.
    let synchronous = access.read_state().await?.modes.synchronous;
    wait(access, |member_list| {
        let may_lead = |member: &ListedMember| !synchronous || member.role.ends_with("_standby");
        member_list.members.iter().any(|member| is_streaming(member) && may_lead(member))
            || !member_list.members.iter().any(should_stream)
    })
    .await?;
    let body = json!({ "leader": name });
    let work = ask_member(access, leader, Method::POST, "switchover", Some(&body), SWITCHOVER_TIMEOUT);
    let answer = progress::with_progress(access, work).await?;
    let text = answer.body.trim();
    if answer.code == 412 || text.ends_with("failed") {
        note(format!("{name} stays the leader during its restart: {text}"));
        return Ok(false);
    }
    if answer.code != 200 {
        let (code, advice) = (answer.code, answer.advice());
        bail!(
            "{name} was not restarted, because the switchover before it has no result: {code}, {text}{advice}"
        );
    }
    say(format!("{}, before {name} is restarted", answer.body.trim()))?;
    let follows = |member_list: &MemberList| {
        let runs = |member: &ListedMember| {
            !member.is_leader() && matches!(member.state.as_str(), "streaming" | "running")
        };
        member_list.leader().is_some() && member_list.member(name).is_some_and(runs)
    };
    if !wait(access, follows).await? {
        bail!("{name} does not run as a replica after {SWITCHOVER_TIMEOUT:?}: look at matriarchctl why");
    }
    Ok(true)
}

async fn restart_each(
    access: &ClusterAccess,
    members: &[&ListedMember],
    content: Value,
    replace_scheduled: bool,
    switch_over: bool,
) -> anyhow::Result<()> {
    let mut tally = FailureCount::new("restart");
    let mut remaining = members.iter();
    while let Some(member) = remaining.next() {
        if switch_over && member.is_leader() && hand_over(access, member).await? {
            say(format!("Success: restart on member {}", member.name))?;
            tally.count(true);
            continue;
        }
        if replace_scheduled && member.restart.scheduled.is_some() {
            let answer = ask_member(access, member, Method::DELETE, "restart", None, REQUEST_TIMEOUT).await;
            report("flush scheduled restart", member, &answer, true)?;
        }
        let work = ask_member(access, member, Method::POST, "restart", Some(&content), RESTART_TIMEOUT);
        let answer = progress::with_progress(access, work).await;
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
        // One replica at a time, so that the others can replace the leader.
        let must_stream = done && switch_over && should_stream(member);
        if must_stream
            && !wait(access, |member_list| member_list.member(name).is_none_or(is_streaming)).await?
        {
            bail!(
                "stopped at {name}, which does not stream after {SWITCHOVER_TIMEOUT:?}: look at matriarchctl why"
            );
        }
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
    bail!("{text:?} is no version of Postgres: write it as 16.1 or 9.6.24")
}
