//! `reload`, `reinit`, `flush` and `handover`: sends a request to one member after the other, and
//! prints and counts failures.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use http::Method;
use matriarch_api::call::NoBody;
use matriarch_api::command::daemon::{HANDOVER, RELOAD};
use matriarch_api::command::reinitialize::{REINITIALIZE, ReinitializeBody};
use matriarch_api::command::restart::CANCEL_RESTART;
use matriarch_api::command::switchover::CANCEL_SWITCHOVER;
use matriarch_dcs::Moment;
use serde_json::Value;

use crate::cli::{ForceArg, MembersArgs, RoleArg};
use crate::cluster::members::{ListedMember, leader_first};
use crate::cluster::rest::MemberResponse;
use crate::cluster::{ClusterAccess, ClusterSnapshot, progress, select};
use crate::commands::{list_rows, operation};
use crate::output::prompt::{note, say};
use crate::output::{OutputFormat, prompt, time};

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval for checking the progress of a copy.
const CLONE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member may fail to answer while it copies.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// Counts the members on which a request failed.
pub struct FailureCount {
    what: &'static str,
    asked: usize,
    failed: usize,
}

impl FailureCount {
    /// Starts a new count.
    #[must_use]
    pub fn new(what: &'static str) -> Self {
        Self { what, asked: 0, failed: 0 }
    }

    /// Adds a member.
    pub fn count(&mut self, done: bool) {
        self.asked += 1;
        self.failed += usize::from(!done);
    }

    /// Counts a member as failed that was counted as successful before.
    pub fn fail(&mut self) {
        self.failed += 1;
    }

    /// Ends the count.
    ///
    /// # Errors
    /// If a request failed on a member.
    pub fn end(&self) -> anyhow::Result<()> {
        if self.failed == 0 {
            return Ok(());
        }
        bail!("{} failed on {} of {} members, see above", self.what, self.failed, self.asked)
    }
}

/// Prints the result of a request. Returns true if it was accepted.
///
/// # Errors
/// If standard output is closed.
pub fn report(
    action: &str,
    member: &ListedMember,
    answer: &anyhow::Result<MemberResponse>,
    quiet: bool,
) -> anyhow::Result<bool> {
    match answer {
        Ok(answer @ MemberResponse { code, body }) if *code >= 400 => {
            let (name, advice) = (&member.name, answer.advice());
            say(format!("Failed: {action} for member {name}, status code={code}, ({body}){advice}"))?;
            Ok(false)
        }
        Ok(_) if quiet => Ok(true),
        Ok(_) => say(format!("Success: {action} for member {}", member.name)).map(|()| true),
        Err(error) => say(format!("Failed: {action} for member {}, {error:#}", member.name)).map(|()| false),
    }
}

/// Sends a request to a member.
///
/// # Errors
/// If there is no answer.
pub async fn ask_member(
    access: &ClusterAccess,
    member: &ListedMember,
    method: Method,
    endpoint: &str,
    body: Option<&Value>,
    timeout: Duration,
) -> anyhow::Result<MemberResponse> {
    let url = select::api_url(member)?;
    Ok(access.rest().ask(url, method, endpoint, body, timeout).await?)
}

/// Prints the cluster and returns the selected members.
///
/// # Errors
/// If no member has this name or role.
pub fn choose<'a>(
    access: &ClusterAccess,
    seen: &'a ClusterSnapshot,
    names: &[String],
    role: RoleArg,
) -> anyhow::Result<Vec<&'a ListedMember>> {
    list_rows::show(&seen.member_list, access.cluster(), OutputFormat::Pretty)?;
    select::named(&seen.member_list, access.cluster(), names, role)
}

/// `reload`.
///
/// # Errors
/// If a member did not accept the request.
pub async fn reload(
    access: &ClusterAccess,
    members: &MembersArgs,
    role: RoleArg,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let chosen = choose(access, &seen, &members.members, role)?;
    select::confirm(&chosen, force.force, "reload")?;
    let mut tally = FailureCount::new("reload");
    for member in chosen {
        let answer = access.send(member, &RELOAD, &NoBody, REQUEST_TIMEOUT).await;
        let name = &member.name;
        let done = match &answer {
            Ok(MemberResponse { code: 200, .. }) => {
                say(format!("No changes to apply on member {name}")).map(|()| true)
            }
            Ok(MemberResponse { code: 202, .. }) => {
                let within = seen.loop_wait.as_secs();
                say(format!(
                    "Reload request received for member {name} and will be processed within {within} seconds"
                ))
                .map(|()| true)
            }
            other => report("reload", member, other, false),
        };
        tally.count(done?);
    }
    tally.end()
}

/// `reinit`.
///
/// # Errors
/// If a member did not start the copy, or the copy failed.
pub async fn reinit(
    access: &ClusterAccess,
    members: &MembersArgs,
    from_leader: bool,
    wait: bool,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let mut names = members.members.clone();
    if names.is_empty() {
        let replicas = choose(access, &seen, &[], RoleArg::Replica)?;
        if force.force {
            bail!("name the members to reinitialize: --force never means all of them");
        }
        let known: Vec<&str> = replicas.iter().map(|member| member.name.as_str()).collect();
        let question = format!("Which member do you want to reinitialize [{}]?", known.join(", "));
        let advice = "name the members and add --force: matriarchctl reinit CLUSTER MEMBER --force";
        names.push(prompt::prompt(&question, None, advice)?);
    }
    let chosen = if members.members.is_empty() {
        select::named(&seen.member_list, access.cluster(), &names, RoleArg::Replica)?
    } else {
        // The leader of a standby cluster can get a copy from the partner cluster.
        choose(
            access,
            &seen,
            &names,
            if seen.modes.standby_cluster { RoleArg::Any } else { RoleArg::Replica },
        )?
    };
    select::confirm(&chosen, force.force, "reinitialize")?;
    let mut tally = FailureCount::new("reinitialize");
    let mut started = Vec::new();
    for member in chosen {
        let accepted = start_clone(access, member, from_leader, force.force).await?;
        tally.count(accepted);
        if accepted {
            started.push(member);
        }
    }
    if wait {
        await_clones(access, started, &mut tally).await?;
    }
    tally.end()
}

async fn start_clone(
    access: &ClusterAccess,
    member: &ListedMember,
    from_leader: bool,
    mut force: bool,
) -> anyhow::Result<bool> {
    loop {
        let body = ReinitializeBody {
            force: Some(force).into(),
            from_leader: Some(from_leader).into(),
            ..ReinitializeBody::default()
        };
        let answer = access.send(member, &REINITIALIZE, &body, REQUEST_TIMEOUT).await;
        let accepted = report("reinitialize", member, &answer, false)?;
        let busy = matches!(&answer, Ok(answer) if answer.body.trim_end().ends_with(" already in progress"));
        let can_force = !accepted && busy && !force;
        if !can_force || !prompt::confirm_further("Do you want to cancel it and reinitialize anyway?")? {
            return Ok(accepted);
        }
        force = true;
    }
}

/// Waits for the copies and prints their progress. Counts failures.
async fn await_clones(
    access: &ClusterAccess,
    mut pending: Vec<&ListedMember>,
    tally: &mut FailureCount,
) -> anyhow::Result<()> {
    let mut shown_count = 0;
    let mut progress: BTreeMap<&str, (Moment, String)> = BTreeMap::new();
    while !pending.is_empty() {
        if shown_count != pending.len() {
            shown_count = pending.len();
            let names: Vec<&str> = pending.iter().map(|member| member.name.as_str()).collect();
            say(format!("Waiting for reinitialize to complete on: {}", names.join(", ")))?;
        }
        tokio::time::sleep(CLONE_POLL_INTERVAL).await;
        let mut still_pending = Vec::new();
        for member in pending {
            let answer = ask_member(access, member, Method::GET, "patroni", None, REQUEST_TIMEOUT).await;
            let body = answer.ok().and_then(|answer| serde_json::from_str::<Value>(&answer.body).ok());
            let text_at = |path: &str| body.as_ref()?.pointer(path)?.as_str();
            let (last_answer, last_progress) =
                progress.entry(&member.name).or_insert_with(|| (Moment::now(), String::new()));
            if body.is_some() {
                *last_answer = Moment::now();
            }
            let has_copied = body.as_ref().and_then(|body| body.pointer("/patroni/has_copied")?.as_bool());
            match (text_at("/state"), text_at("/patroni/copy_failed")) {
                // The member may be restarting, so keep waiting.
                (None, _) if Moment::now().since(*last_answer) > SILENCE_TIMEOUT => {
                    say(format!(
                        "{} has not answered for {} minutes: look at its log",
                        member.name,
                        SILENCE_TIMEOUT.as_secs() / 60
                    ))?;
                    tally.fail();
                }
                (None | Some("creating replica"), _) => {
                    let copying = text_at("/patroni/copying").unwrap_or_default();
                    if !copying.is_empty() && copying != last_progress {
                        note(format!("{} {}: {copying}", time::stamp(false), member.name));
                        copying.clone_into(last_progress);
                    }
                    still_pending.push(member);
                }
                (Some(_), Some(why)) => {
                    say(format!("Reinitialize failed on: {} ({why}); its old data are kept", member.name))?;
                    tally.fail();
                }
                // A daemon that was restarted has forgotten the request.
                (Some(_), None) if has_copied == Some(false) => {
                    say(format!(
                        "Reinitialize was interrupted on: {}; it may still have its old data, so run this again",
                        member.name
                    ))?;
                    tally.fail();
                }
                (Some(_), None) => say(format!("Reinitialize is completed on: {}", member.name))?,
            }
        }
        pending = still_pending;
    }
    Ok(())
}

/// `flush CLUSTER [MEMBER]... restart`.
///
/// # Errors
/// If a member did not accept the request.
pub async fn flush_restart(
    access: &ClusterAccess,
    names: &[String],
    role: RoleArg,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let chosen = choose(access, &seen, names, role)?;
    select::confirm(&chosen, force.force, "flush")?;
    let mut tally = FailureCount::new("flush");
    let is_rolling = seen.has_scheduled_restart();
    if is_rolling && names.is_empty() {
        operation::request_cancel(access, &seen).await?;
        say("Success: flush scheduled rolling restart")?;
    } else if is_rolling {
        note("the rolling restart is still scheduled: to cancel it, do not name any member");
    }
    for member in chosen {
        if member.restart.scheduled.is_none() && is_rolling {
            continue;
        }
        if member.restart.scheduled.is_none() {
            say(format!("No scheduled restart for member {}", member.name))?;
            continue;
        }
        let answer = access.send(member, &CANCEL_RESTART, &NoBody, REQUEST_TIMEOUT).await;
        tally.count(report("flush scheduled restart", member, &answer, false)?);
    }
    tally.end()
}

/// `flush CLUSTER switchover`.
///
/// # Errors
/// If the switchover could not be cancelled.
pub async fn flush_switchover(access: &ClusterAccess) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let Some(revision) = seen.failover_revision()? else { return say("No pending scheduled switchover") };
    for member in leader_first(&seen) {
        match access.send(member, &CANCEL_SWITCHOVER, &NoBody, REQUEST_TIMEOUT).await {
            Ok(MemberResponse { code: 200, body }) => return say(format!("Success: {body}")),
            Ok(MemberResponse { code: 404, body }) => bail!("{body}"),
            Ok(answer) => {
                let (name, code, advice) = (&member.name, answer.code, answer.advice());
                say(format!("Failed: member={name}, status_code={code}, ({}){advice}", answer.body))?;
            }
            Err(error) => note(format!("Member {} is not accessible: {error:#}", member.name)),
        }
    }
    let (stamp, cluster) = (time::stamp(true), access.cluster());
    say(format!("{stamp} Could not find any accessible member of cluster {cluster}, falling back to DCS"))?;
    access.clear_failover(revision).await?;
    say("Success: scheduled switchover deleted")
}

/// `handover`.
///
/// # Errors
/// If a member did not accept the request.
pub async fn handover(access: &ClusterAccess, members: &MembersArgs, force: &ForceArg) -> anyhow::Result<()> {
    if members.members.is_empty() {
        bail!("name the members whose daemon should stop: matriarchctl handover CLUSTER MEMBER");
    }
    let seen = access.read_state().await?;
    let chosen = choose(access, &seen, &members.members, RoleArg::Any)?;
    select::confirm(&chosen, force.force, "stop the daemon of")?;
    let mut tally = FailureCount::new("handover");
    for member in chosen {
        let work = access.send(member, &HANDOVER, &NoBody, REQUEST_TIMEOUT);
        let answer = progress::with_progress(access, work).await;
        let done = match &answer {
            Ok(MemberResponse { code: 501 | 404, .. }) => {
                say(format!("Failed: member {} does not run matriarch", member.name)).map(|()| false)
            }
            other => report("handover", member, other, false),
        };
        tally.count(done?);
    }
    tally.end()
}
