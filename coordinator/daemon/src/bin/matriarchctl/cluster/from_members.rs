//! Asks each member for its own status. Used while the store is unreachable, because the last known
//! state may be old, and for data that is not in the store. Members that do not answer are marked.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use matriarch_api::overview::MemberReport;
use matriarch_dcs::{Keyword, Lsn, MemberRole, PostgresRole, Reported};
use serde_json::Value;

use crate::cluster::members::{ListedMember, LsnAndLag, MemberList};
use crate::cluster::rest::MemberClient;

/// Timeout for the status of a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Replaces the last known state of each member by its own answer.
pub async fn update_from_members(rest: &MemberClient, member_list: &mut MemberList) {
    let answers = join_all(member_list.members.iter().map(|member| reported_status(rest, member))).await;
    let lsn_at = |status: &Value, key: &str| status.pointer(key).and_then(Value::as_u64).map(Lsn);
    let leader_lsn = answers.iter().flatten().filter_map(|status| lsn_at(status, "/xlog/location")).max();
    for (member, status) in member_list.members.iter_mut().zip(&answers) {
        let Some(status) = status else {
            mark_silent(member);
            continue;
        };
        let text = |key: &str| status.get(key).and_then(Value::as_str);
        let role = match text("role").and_then(PostgresRole::parse) {
            Some(PostgresRole::Primary) => MemberRole::Leader,
            Some(PostgresRole::StandbyLeader) => MemberRole::StandbyLeader,
            _ => MemberRole::Replica,
        };
        let leads = role != MemberRole::Replica;
        if leads != member.is_leader() {
            member.role = role.into();
        }
        let replication_state = text("replication_state").filter(|_| !leads);
        member.state = replication_state.or(text("state")).unwrap_or("unknown").into();
        let timeline = status.get("timeline").and_then(Value::as_u64);
        member.timeline = timeline.and_then(|timeline| u32::try_from(timeline).ok());
        let lsn_and_lag = |key: &str| {
            let known = lsn_at(status, key).filter(|lsn| *lsn != Lsn(0));
            (!leads).then(|| {
                LsnAndLag(known.map(|lsn| (lsn.to_string(), leader_lsn.unwrap_or(lsn).ahead_of(lsn))))
            })
        };
        (member.wal.receive, member.wal.replay) =
            (lsn_and_lag("/xlog/received_location"), lsn_and_lag("/xlog/replayed_location"));
        member.wal.position = None;
    }
}

/// Returns the member at this URL from its own status. `None` if no member answers there.
pub async fn single_member(rest: &MemberClient, url: &str) -> Option<ListedMember> {
    let unnamed =
        ListedMember { api_url: Some(url.to_owned()), role: "unknown".into(), ..ListedMember::default() };
    let answer = rest.ask(url, Method::GET, "patroni", None, MEMBER_TIMEOUT).await.ok()?;
    let document: Value = serde_json::from_str(&answer.body).ok()?;
    let text = |key: &str| document.pointer(key).and_then(Value::as_str).map(str::to_owned);
    Some(ListedMember {
        name: text("/patroni/name")?,
        state: text("/state").unwrap_or_default().as_str().into(),
        ..unnamed
    })
}

/// Adds what only the members know: their reports, and the progress of a copy.
pub async fn complete(rest: &MemberClient, member_list: &mut MemberList) {
    let requests = member_list.members.iter_mut().map(|member| async {
        let status = reported_status(rest, member).await.ok_or_else(|| member.name.clone())?;
        member.copying = status.pointer("/patroni/copying").and_then(Value::as_str).map(str::to_owned);
        member.warmth =
            status.pointer("/patroni/warmth").and_then(|it| serde_json::from_value(it.clone()).ok());
        member.is_second_primary = !member.is_leader()
            && status.get("role").is_some_and(|role| role == PostgresRole::Primary.text());
        let retrying = status.pointer("/patroni/retrying").cloned().unwrap_or_default();
        member.retrying = serde_json::from_value(retrying).unwrap_or_default();
        match status.pointer("/patroni/matriarch") {
            Some(_) => Ok(report(rest, member).await),
            None => Ok(None),
        }
    });
    let (mut reports, mut silent) = (Vec::new(), Vec::new());
    for answer in join_all(requests).await {
        match answer {
            Ok(report) => reports.extend(report),
            Err(name) => silent.push(name),
        }
    }
    member_list.add_answers(reports, silent);
}

async fn report(rest: &MemberClient, member: &ListedMember) -> Option<MemberReport> {
    let answer =
        rest.ask(member.api_url.as_deref()?, Method::GET, "report", None, MEMBER_TIMEOUT).await.ok()?;
    MemberReport::read(&answer.document().ok()?, &member.name)
}

/// Returns the status that a member reports.
async fn reported_status(rest: &MemberClient, member: &ListedMember) -> Option<Value> {
    let answer =
        rest.ask(member.api_url.as_deref()?, Method::GET, "patroni", None, MEMBER_TIMEOUT).await.ok()?;
    let document: Value = serde_json::from_str(&answer.body).ok()?;
    // Ignore the answer if another member now uses this URL.
    let name = document.pointer("/patroni/name").and_then(Value::as_str);
    name.is_none_or(|name| name == member.name).then_some(document)
}

/// Marks a member that does not answer. Its last known role may be wrong, so it no longer counts as
/// leader.
fn mark_silent(member: &mut ListedMember) {
    if member.is_leader() {
        member.role = Reported::Other(format!("{}?", member.role));
    }
    member.state = Reported::Other(format!("no answer (was {})", member.state));
    (member.wal.receive, member.wal.replay, member.wal.position) =
        (Some(LsnAndLag(None)), Some(LsnAndLag(None)), None);
}
