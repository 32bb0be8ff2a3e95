//! `activity`: shows why an application hangs, and ends the session that is the cause.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use http::Method;
use matriarch_api::activity::{Activity, NOTABLE, Session};
use matriarch_api::command::activity::{END_SESSION, EndSession};
use serde_json::json;

use crate::cli::{ClusterArg, ForceArg, MemberChoice};
use crate::cluster::members::ListedMember;
use crate::cluster::{ClusterAccess, select};
use crate::output::prompt::{confirm, note, say};
use crate::output::{report, width};

/// Timeout of the member.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of entries in each list.
const LISTED: usize = 5;

/// The arguments of `activity`.
#[derive(Debug, clap::Args)]
pub struct ActivityArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    #[command(flatten)]
    member_choice: MemberChoice,
    /// Cancel the running statement of these sessions
    #[arg(long, value_name = "PID", value_delimiter = ',', conflicts_with = "terminate")]
    cancel: Vec<i32>,
    /// Terminate these sessions; their transactions are rolled back
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    terminate: Vec<i32>,
    #[command(flatten)]
    force: ForceArg,
}

impl ActivityArgs {
    /// True if no session is to be ended.
    pub fn only_prints(&self) -> bool {
        self.cancel.is_empty() && self.terminate.is_empty()
    }
}

/// Reads the activity of a member.
///
/// # Errors
/// If the member or its Postgres does not answer, or the login is refused.
pub async fn read(
    access: &ClusterAccess,
    member: &ListedMember,
    only_sessions: bool,
    timeout: Duration,
) -> anyhow::Result<Activity> {
    let endpoint = if only_sessions { "activity?only=sessions" } else { "activity" };
    let answer = access.rest().ask(select::api_url(member)?, Method::GET, endpoint, None, timeout).await?;
    answer.document().with_context(|| format!("the sessions of {} cannot be read", member.name))
}

/// Runs `activity`.
///
/// # Errors
/// If the activity cannot be read, or a session was not ended.
pub async fn activity(access: &ClusterAccess, args: &ActivityArgs) -> anyhow::Result<()> {
    let (seen, MemberChoice { role, member }) = (access.read_state().await?, &args.member_choice);
    let member = select::one(&seen.member_list, access.cluster(), *role, member.as_deref())?;
    let found = read(access, member, !args.only_prints(), TIMEOUT).await?;
    if args.only_prints() {
        let sections =
            sections(&found).into_iter().map(|(title, lines)| format!("{title}\n  {}", lines.join("\n  ")));
        let text =
            [format!("Activity on {}", member.name)].into_iter().chain(sections).chain(found.notes.clone());
        return report::result(|| json!(found), width::fit(&text.collect::<Vec<_>>().join("\n\n")));
    }
    let find = |pid: &i32| {
        found.session(*pid).with_context(|| {
            format!(
                "{} has no client session {pid}, so nothing was changed: it may have just ended",
                member.name
            )
        })
    };
    let targets = args.cancel.iter().chain(&args.terminate).map(find).collect::<Result<Vec<_>, _>>()?;
    let terminate = args.cancel.is_empty();
    if !args.force.force {
        targets.iter().for_each(|target| note(with_query(target)));
        if !confirm(&format!(
            "{} on {}?",
            if terminate { "Terminate" } else { "Cancel the statement" },
            member.name
        ))? {
            bail!("nothing was changed");
        }
    }
    for Session { pid, started, .. } in targets {
        let request = EndSession { pid: *pid, started: *started, terminate };
        let answer = access.send(member, &END_SESSION, &request, TIMEOUT).await?.unless_refused()?;
        ensure!(answer.code == 200, "{} answered {answer}", member.name);
        say(format!("Success: {}", answer.body.trim()))?;
    }
    Ok(())
}

fn with_query(session: &Session) -> String {
    format!("{session}: {}", session.query)
}

fn blocker(activity: &Activity, pid: i32) -> String {
    match activity.session(pid) {
        Some(session) => with_query(session),
        None if pid == 0 => "a prepared transaction: see pg_prepared_xacts".to_owned(),
        None => format!("process {pid} of the server"),
    }
}

/// Returns the session that has been in its state longest. Of equal ones it is always the same.
fn longest_unchanged<'a>(group: &[&'a Session]) -> Option<&'a Session> {
    group.iter().copied().max_by_key(|one| (one.state_seconds, Reverse(one.pid)))
}

/// Returns the sessions that a person should look at now, one line each.
pub fn suspects(activity: &Activity) -> Vec<String> {
    let mut blockers = activity.blockers();
    blockers.retain(|(_, queue)| queue.iter().any(|one| one.state_seconds >= NOTABLE));
    let mut lines: Vec<_> = blockers
        .iter()
        .take(LISTED)
        .map(|(pid, _)| format!("Holds a lock: {}", blocker(activity, *pid)))
        .collect();
    let groups = activity.connections();
    let used = groups.iter().map(Vec::len).sum::<usize>() as u64;
    if let Some(largest) = groups.first().filter(|_| used * 10 > activity.connections_max * 8) {
        let oldest = longest_unchanged(largest);
        lines.extend(oldest.map(|one| {
            format!(
                "{used} of {} connections are in use, {} of them like {one}",
                activity.connections_max,
                largest.len()
            )
        }));
    }
    let idle =
        activity.sessions.iter().filter(|one| one.is_idle_in_transaction() && one.state_seconds >= NOTABLE);
    lines.extend(
        idle.filter(|one| blockers.iter().all(|(pid, _)| *pid != one.pid)).take(LISTED).map(with_query),
    );
    lines
}

/// Returns each heading with its lines. Those without lines are left out.
pub fn sections(activity: &Activity) -> Vec<(String, Vec<String>)> {
    let mut locks = Vec::from_iter(activity.summary().waits);
    for (pid, queue) in activity.blockers().into_iter().take(LISTED) {
        locks.push(blocker(activity, pid));
        locks.extend(queue.iter().take(LISTED).map(|one| format!("  blocks {}", with_query(one))));
    }
    let sessions = activity.sessions.iter();
    let oldest = sessions
        .clone()
        .filter_map(|one| Some(format!("{} s old: {}", one.transaction_seconds?, with_query(one))));
    let groups = activity.connections();
    let connections = groups.iter().filter_map(|group| {
        let (Session { user, application, pid, .. }, idle) =
            (longest_unchanged(group)?, group.iter().filter(|one| one.state == "idle").count());
        Some(format!("{:>4} ({idle} idle)  {user}  {application}  such as session {pid}", group.len()))
    });
    let statements = activity
        .statements
        .iter()
        .map(|one| format!("{:.1} ms (calls: {}): {}", one.mean_ms, one.calls, one.query));
    let mut ages = Vec::from_iter(&activity.xid_ages);
    ages.sort_by_key(|(_, age)| Reverse(**age));
    let all = [
        ("LOCKS".to_owned(), locks),
        ("OLDEST TRANSACTIONS".to_owned(), oldest.take(LISTED).collect()),
        (
            "IDLE IN TRANSACTION".to_owned(),
            sessions.filter(|one| one.is_idle_in_transaction()).take(LISTED).map(with_query).collect(),
        ),
        (
            format!(
                "CONNECTIONS: {} OF {}",
                groups.iter().map(Vec::len).sum::<usize>(),
                activity.connections_max
            ),
            connections.take(LISTED * 2).collect(),
        ),
        ("SLOWEST STATEMENTS".to_owned(), statements.take(LISTED).collect()),
        (
            "DEAD ROWS".to_owned(),
            activity
                .tables
                .iter()
                .take(LISTED)
                .map(|one| format!("{}: {} dead, {} live", one.table, one.dead, one.live))
                .collect(),
        ),
        (
            "TRANSACTION ID AGE (WRAPAROUND AT 2 BILLION)".to_owned(),
            ages.iter().take(LISTED).map(|(name, age)| format!("{name}: {age}")).collect(),
        ),
    ];
    all.into_iter().filter(|(_, lines)| !lines.is_empty()).collect()
}
