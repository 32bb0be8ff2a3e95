//! `switchover` and `failover`: sends the request to the leader. If the leader is unreachable,
//! writes the request into the store, where the members read it.

use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::join_all;
use http::Method;
use matriarch_api::call::NoBody;
use matriarch_api::command::switchover::{CHECK_SWITCHOVER, Objection, SwitchoverBody, SwitchoverCheck};
use matriarch_api::command::warm::{WARM_UP, WarmUp};
use matriarch_api::problem::Finding;
use matriarch_dcs::Moment;
use serde_json::json;

use crate::cli::{ForceArg, SwitchoverArgs};
use crate::cluster::members::ListedMember;
use crate::cluster::rest::MemberResponse;
use crate::cluster::{ClusterAccess, ClusterSnapshot, from_members, progress, select};
use crate::commands::list_rows;
use crate::output::prompt::{note, say};
use crate::output::{OutputFormat, prompt, report, time};

/// How long a switchover waits for a candidate that replays WAL, or lacks votes. The leader serves meanwhile.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(300);
/// Pause between two checks meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a check. The leader reads each database.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one call for a warm-up, which is answered within 2 s.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a switchover waits for a warm-up that does not get on.
const WARM_UP_STALL: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandoverKind {
    Switchover,
    Failover,
}

impl HandoverKind {
    fn text(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }

    fn titled(self) -> &'static str {
        match self {
            Self::Switchover => "Switchover",
            Self::Failover => "Failover",
        }
    }
}

/// The requested switchover or failover.
struct HandoverPlan {
    kind: HandoverKind,
    leader: Option<String>,
    candidate: Option<String>,
    site: Option<String>,
    at: Option<String>,
}

impl HandoverPlan {
    fn body(&self) -> SwitchoverBody {
        let mut body =
            SwitchoverBody { candidate: Some(self.candidate.clone()).into(), ..SwitchoverBody::default() };
        if self.kind == HandoverKind::Switchover {
            body.leader = self.leader.clone().into();
            body.site = self.site.clone().map(Some).into();
            body.scheduled_at = self.at.clone().map(Some).into();
        }
        body
    }
}

/// `switchover`.
///
/// # Errors
/// If it was refused or failed, or if the result is unknown.
pub async fn switchover(access: &ClusterAccess, args: &SwitchoverArgs) -> anyhow::Result<()> {
    if args.check {
        let seen = access.read_state().await?;
        return print_check(access, &seen, args.candidate.as_deref(), args.site.as_deref()).await;
    }
    let seen = show(access).await?;
    warn_about_proxies(access, &seen).await;
    let Some(leader) = seen.member_list.leader() else {
        bail!("This cluster has no leader: use matriarchctl failover --candidate MEMBER");
    };
    let checked = warn_about_losses(access, &seen).await;
    let force = args.force.force;
    let given = match &args.leader {
        Some(given) => given.clone(),
        None if force => leader.name.clone(),
        None => {
            let standby = seen.modes.standby_cluster;
            prompt::prompt(
                if standby { "Standby Leader" } else { "Primary" },
                Some(&leader.name),
                prompt::FORCE,
            )?
        }
    };
    if given != leader.name {
        bail!("Member {given} is not the leader of cluster {}; {} is", access.cluster(), leader.name);
    }
    let site = args.site.clone();
    site.iter().try_for_each(|site| seen.member_list.require_site(access.cluster(), site))?;
    let candidate =
        candidate(access, &seen, HandoverKind::Switchover, args.candidate.clone(), force || site.is_some())?;
    let scheduled = match &args.scheduled {
        None if !force => {
            let question = format!("When should the switchover take place (e.g. {} ) ", time::in_an_hour());
            Some(prompt::prompt(&question, Some("now"), prompt::FORCE)?)
        }
        given => given.clone(),
    };
    let at = time::scheduled(scheduled.as_deref())?;
    if at.is_some() && seen.modes.pause {
        bail!("Can't schedule switchover in the paused state: run matriarchctl resume first");
    }
    let handover_plan =
        HandoverPlan { kind: HandoverKind::Switchover, leader: Some(given), candidate, site, at };
    confirm(access, &seen, &handover_plan, force)?;
    if handover_plan.at.is_none() {
        wait_for_candidate(access, &seen, &handover_plan, checked).await;
        let may_take_over = |member: &&ListedMember| {
            member.is_streaming()
                && member.tags.may_lead()
                && handover_plan.candidate.as_ref().is_none_or(|name| *name == member.name)
                && (handover_plan.site.is_none() || handover_plan.site == member.site)
        };
        join_all(seen.member_list.members.iter().filter(may_take_over).map(|it| warm_up(access, it))).await;
    }
    execute(access, &seen, &handover_plan).await
}

/// Prints the proxies that know only some members. Their clients are cut off if another one leads.
async fn warn_about_proxies(access: &ClusterAccess, seen: &ClusterSnapshot) {
    let mut asked = seen.member_list.clone();
    from_members::complete(access.rest(), &mut asked).await;
    asked.problems.into_iter().for_each(|problem| note(format!("Warning: {}", Finding::from(problem))));
}

/// Asks the leader for the answers to its questions before a switchover.
async fn read_check(access: &ClusterAccess, seen: &ClusterSnapshot) -> anyhow::Result<SwitchoverCheck> {
    let leader = seen.member_list.leader().context("the cluster has no leader: see matriarchctl why")?;
    let checked = access.call(leader, &CHECK_SWITCHOVER, &NoBody, CHECK_TIMEOUT).await;
    checked.with_context(|| format!("{} cannot check a switchover", leader.name))
}

/// Prints what a switchover would lose, and returns the whole check. It is empty if the leader does not tell that.
pub async fn warn_about_losses(access: &ClusterAccess, seen: &ClusterSnapshot) -> SwitchoverCheck {
    let began = Moment::now();
    let checked = read_check(access, seen).await.unwrap_or_else(|_| {
        if Moment::now().since(began) >= CHECK_TIMEOUT {
            note("Warning: the leader's check has timed out, so it is not known whether unlogged tables will be emptied");
        }
        SwitchoverCheck::default()
    });
    checked.losses.iter().for_each(|loss| note(format!("Warning: {loss}")));
    checked
}

/// Returns the members that a request for this candidate or site allows, each with what speaks against it.
fn objections<'a>(
    seen: &ClusterSnapshot,
    checked: &'a SwitchoverCheck,
    candidate: Option<&str>,
    site: Option<&str>,
) -> Vec<(&'a String, Option<&'a Objection>)> {
    let is_allowed = |name: &str| {
        let own_site = seen.member_list.member(name).and_then(|member| member.site.as_deref());
        candidate.is_none_or(|wanted| wanted == name) && (site.is_none() || site == own_site)
    };
    let all = checked.candidates.iter().filter(|(name, _)| is_allowed(name));
    all.map(|(name, objection)| (name, objection.as_ref())).collect()
}

/// `switchover --check` and `restart --check`.
///
/// # Errors
/// If the leader does not answer, or no candidate could take over at once.
pub async fn print_check(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    candidate: Option<&str>,
    site: Option<&str>,
) -> anyhow::Result<()> {
    warn_about_proxies(access, seen).await;
    let checked = read_check(access, seen).await?;
    report::note_result(|| json!(checked));
    let candidates = objections(seen, &checked, candidate, site);
    for (name, objection) in &candidates {
        say(match objection {
            Some(objection) => format!("{name} cannot take over now: {}", objection.cause),
            None => format!("{name} can take writes at once"),
        })?;
    }
    checked.losses.iter().try_for_each(|loss| say(format!("Warning: {loss}")))?;
    if candidates.is_empty() {
        bail!("there is no such standby: see matriarchctl list");
    }
    if candidates.iter().all(|(_, objection)| objection.is_some()) {
        bail!("a switchover is not possible now. Nothing was changed");
    }
    say("Success: a switchover is possible. Nothing was changed")
}

/// Waits while no candidate can take writes at once, but one will. The leader decides afterwards.
async fn wait_for_candidate(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    plan: &HandoverPlan,
    mut checked: SwitchoverCheck,
) {
    let end = Moment::now() + CANDIDATE_TIMEOUT;
    while Moment::now() < end {
        let candidates = objections(seen, &checked, plan.candidate.as_deref(), plan.site.as_deref());
        let passing = candidates.iter().find_map(|(name, it)| Some((name, it.filter(|it| it.is_passing)?)));
        let Some((name, objection)) = passing else { return };
        if candidates.iter().any(|(_, objection)| objection.is_none()) {
            return;
        }
        note(format!(
            "{} the leader keeps running and waits for {name}: {}",
            time::stamp(false),
            objection.cause
        ));
        tokio::time::sleep(CHECK_INTERVAL).await;
        checked = read_check(access, seen).await.unwrap_or_default();
    }
}

/// Waits while a candidate reads the rest of the leader's working set. The leader waits for that too, but only briefly,
/// because it cannot show the progress. A member that does not answer is not waited for.
async fn warm_up(access: &ClusterAccess, member: &ListedMember) {
    let (mut most, mut moved_at) = (0, Moment::now());
    while let Ok(WarmUp { is_done: false, warmth }) =
        access.call(member, &WARM_UP, &NoBody, WARM_UP_TIMEOUT).await
    {
        if let Some(warmth) = warmth {
            let (now, name) = (time::stamp(false), &member.name);
            note(format!(
                "{now} the leader keeps running while {name} fills its cache: {}",
                warmth.percent()
            ));
            if warmth.cached > most {
                (most, moved_at) = (warmth.cached, Moment::now());
            }
        }
        if Moment::now().since(moved_at) > WARM_UP_STALL {
            return;
        }
    }
}

/// Makes `candidate` the leader now, without questions. Returns the answer of the leader.
///
/// # Errors
/// If it was refused or failed, or if the leader does not answer.
pub async fn without_questions(
    access: &ClusterAccess,
    leader: &str,
    candidate: &str,
) -> anyhow::Result<String> {
    let seen = access.read_state().await?;
    let url = select::api_url(select::one(&seen.member_list, access.cluster(), None, Some(leader))?)?;
    let (leader, candidate) = (Some(leader.to_owned()), Some(candidate.to_owned()));
    let handover_plan =
        HandoverPlan { kind: HandoverKind::Switchover, leader, candidate, site: None, at: None };
    accepted_text(handover_plan.kind, &request(access, &seen, &handover_plan, url).await?)
}

/// `failover`.
///
/// # Errors
/// If it was refused or failed, or if the result is unknown.
pub async fn failover(
    access: &ClusterAccess,
    requested: Option<String>,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let force = force.force;
    let seen = show(access).await?;
    let candidate = candidate(access, &seen, HandoverKind::Failover, requested, force)?;
    let Some(candidate) = candidate else {
        bail!("Failover could be performed only to a specific candidate: name it with --candidate");
    };
    if let Some(loss) = seen.member_list.member(&candidate).and_then(|entry| loss(&seen, entry)) {
        note(loss);
    }
    if let Some(restore) = seen.restore_lacking_on(&candidate) {
        note(format!(
            "{candidate} still has the data from before the restore on {}. Those data will come back, and all \
             commits since the restore will be lost.",
            restore.member
        ));
    }
    if !force && seen.modes.is_synchronous() && !seen.is_synchronous(&candidate) {
        let question = format!("Are you sure you want to failover to the asynchronous node {candidate}?");
        if !prompt::confirm(&question)? {
            bail!("Aborting failover: nothing was done");
        }
    }
    let handover_plan = HandoverPlan {
        kind: HandoverKind::Failover,
        leader: None,
        candidate: Some(candidate),
        site: None,
        at: None,
    };
    confirm(access, &seen, &handover_plan, force)?;
    execute(access, &seen, &handover_plan).await
}

/// Describes how much data a failover to this member could lose, according to the published
/// positions. `None` if no loss is expected.
fn loss(seen: &ClusterSnapshot, candidate: &ListedMember) -> Option<String> {
    let name = &candidate.name;
    let known = candidate.wal.position.as_ref().and_then(|position| position.0.as_ref());
    let asynchronous = seen.modes.is_synchronous() && !seen.is_synchronous(name);
    match known {
        None => Some(format!("The lag of {name} is unknown: it has not published its WAL position.")),
        Some((lsn, lag)) if *lag > 0 => Some(format!(
            "{name} lacks at least {lag} bytes of the WAL that the leader has published ({name} is at {lsn}). \
             Unless the leader can still send them, they are lost."
        )),
        Some((lsn, _)) if asynchronous => Some(format!(
            "{name} is at {lsn}, as far as the leader has published. It is not a synchronous standby: what was committed since may be lost."
        )),
        Some(_) => None,
    }
}

/// Prints the cluster before it is changed.
///
/// # Errors
/// If the cluster cannot be read.
pub async fn show(access: &ClusterAccess) -> anyhow::Result<ClusterSnapshot> {
    let seen = access.read_state().await?;
    if !report::is_on() {
        say("Current cluster topology")?;
    }
    table(access, &seen)?;
    Ok(seen)
}

/// Prints the members.
///
/// # Errors
/// If standard output is closed.
pub fn table(access: &ClusterAccess, seen: &ClusterSnapshot) -> anyhow::Result<()> {
    list_rows::show(&seen.member_list, access.cluster(), OutputFormat::Pretty)
}

fn candidate(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    kind: HandoverKind,
    given: Option<String>,
    force: bool,
) -> anyhow::Result<Option<String>> {
    let names: Vec<&str> = seen
        .member_list
        .members
        .iter()
        .filter(|member| !member.is_leader() && member.tags.may_lead())
        .map(|member| member.name.as_str())
        .collect();
    if names.is_empty() {
        bail!(
            "No candidates found to {} to: every other member is missing or tagged nofailover. \
             Start one, or remove the tag in its configuration file and run matriarchctl reload",
            kind.text()
        );
    }
    let given = match given {
        None if !force => {
            let shown: Vec<String> = names.iter().map(|name| format!("'{name}'")).collect();
            let advice = match kind {
                HandoverKind::Switchover => prompt::FORCE,
                HandoverKind::Failover => {
                    "name the new leader, and skip the questions: --candidate MEMBER --force"
                }
            };
            Some(prompt::prompt(&format!("Candidate [{}]", shown.join(", ")), Some(""), advice)?)
        }
        given => given,
    };
    let Some(name) = given.filter(|name| !name.is_empty()) else { return Ok(None) };
    if names.contains(&name.as_str()) {
        return Ok(Some(name));
    }
    match seen.member_list.member(&name) {
        Some(member) if member.is_leader() => {
            bail!("Member {name} is already the leader of cluster {}", access.cluster())
        }
        Some(_) => bail!("Member {name} is tagged as nofailover: choose one of {}", names.join(", ")),
        None => bail!("{}", select::unknown(&seen.member_list, access.cluster(), &name)),
    }
}

fn confirm(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    handover_plan: &HandoverPlan,
    force: bool,
) -> anyhow::Result<()> {
    let leader = seen.member_list.leader();
    if !force {
        let demoting =
            leader.map(|leader| format!(", demoting current leader {}", leader.name)).unwrap_or_default();
        let (kind, cluster) = (handover_plan.kind.text(), access.cluster());
        let question = match &handover_plan.at {
            Some(at) => {
                format!("Are you sure you want to schedule {kind} of cluster {cluster} at {at}{demoting}?")
            }
            None => format!("Are you sure you want to {kind} cluster {cluster}{demoting}?"),
        };
        if !prompt::confirm(&question)? {
            bail!("Aborting {kind}: nothing was done");
        }
    }
    Ok(())
}

async fn execute(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    handover_plan: &HandoverPlan,
) -> anyhow::Result<()> {
    let target =
        seen.member_list.leader().or_else(|| seen.member_list.member(handover_plan.candidate.as_deref()?));
    let answered = match target.map(select::api_url) {
        Some(Ok(url)) => request(access, seen, handover_plan, url).await,
        Some(Err(error)) => Err(error),
        None => bail!("No member can be asked to {}", handover_plan.kind.text()),
    };
    match answered {
        Ok(answer) => say(format!("{} {}", time::stamp(true), accepted_text(handover_plan.kind, &answer)?))?,
        Err(error) => {
            note(format!("{error:#}"));
            let (stamp, kind) = (time::stamp(true), handover_plan.kind.text());
            say(format!("{stamp} Could not {kind} using Patroni api, falling back to DCS"))?;
            through_store(access, seen, handover_plan).await?;
        }
    }
    table(access, &access.read_state().await?)
}

async fn request(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    handover_plan: &HandoverPlan,
    url: &str,
) -> anyhow::Result<MemberResponse> {
    let body = json!(handover_plan.body());
    let time_limit = result_timeout(seen) + Duration::from_secs(10);
    let ask =
        |endpoint: &'static str| access.rest().ask(url, Method::POST, endpoint, Some(&body), time_limit);
    let answer = progress::with_progress(access, ask(handover_plan.kind.text())).await?;
    let unsupported = answer.code == 501 && answer.body.contains("Server does not support this operation");
    if unsupported && handover_plan.kind == HandoverKind::Switchover {
        return Ok(progress::with_progress(access, ask("failover")).await?);
    }
    Ok(answer)
}

/// The maximum time until the members decide.
fn result_timeout(seen: &ClusterSnapshot) -> Duration {
    2 * seen.loop_wait.max(Duration::from_secs(10))
}

/// Returns the text of the answer if the request was accepted.
fn accepted_text(kind: HandoverKind, answer: &MemberResponse) -> anyhow::Result<String> {
    let (code, text) = (answer.code, answer.body.trim());
    if matches!(code, 200 | 202) {
        return Ok(text.to_owned());
    }
    let advice = match code {
        412 => "; matriarchctl why says what keeps each member from leading",
        503 => "; matriarchctl list says who leads now, and matriarchctl why what the members wait for",
        _ => answer.advice(),
    };
    bail!("{} failed, details: {code}, {text}{advice}", kind.titled());
}

/// Writes the request into the store and waits until the members have processed it.
async fn through_store(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    handover_plan: &HandoverPlan,
) -> anyhow::Result<()> {
    let (leader, candidate) = (handover_plan.leader.clone(), handover_plan.candidate.clone());
    let (site, scheduled_at) = (handover_plan.site.clone(), handover_plan.at.clone());
    access
        .request_failover(&matriarch_dcs::Failover { leader, candidate, site, scheduled_at, reason: None })
        .await?;
    let title = handover_plan.kind.titled();
    if handover_plan.at.is_some() {
        return say(format!("{} {title} scheduled", time::stamp(true)));
    }
    let old_leader = seen.member_list.leader().map(|leader| leader.name.clone());
    let decided = access.wait_until(result_timeout(seen), |view| {
        let new_leader = view.leader.as_ref().map(|leader| leader.name.as_str());
        view.failover.is_none() && new_leader.is_some()
    });
    let final_view = progress::with_progress(access, decided).await?;
    let Some(view) = final_view else {
        bail!(
            "{title} was requested through the store but is not decided yet: look at matriarchctl list and the members' logs"
        );
    };
    match view.leader.as_ref().map(|leader| leader.name.to_string()) {
        Some(new_leader) if Some(&new_leader) != old_leader.as_ref() => {
            let done = if handover_plan.kind == HandoverKind::Switchover { "switched" } else { "failed" };
            say(format!("{} Successfully {done} over to \"{new_leader}\"", time::stamp(true)))
        }
        _ => bail!(
            "{title} failed: the members refused it; their logs and matriarchctl why say what was missing"
        ),
    }
}
