//! Reads all that `top` shows: the members from the store, and what each of them says itself.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use matriarch_api::activity::Activity;
use matriarch_api::call::NoBody;
use matriarch_api::command::approvals::{ApprovalListing, ApprovalRow, LIST_APPROVALS, WAITS};
use matriarch_dcs::HistoryRow;
use serde_json::Value;

use crate::cluster::members::{ListedMember, MemberList};
use crate::cluster::{ClusterAccess, from_members};
use crate::commands::activity;
use crate::output::prompt;

/// Timeout of a member. A dead member must not hold up the view.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests for an approval are read each time after this number of updates.
const APPROVALS_EVERY: u32 = 15;
/// The number of decisions that each member is asked for.
const DECISIONS: usize = 50;

/// The state of the cluster at one time.
#[derive(Debug, Clone, Default)]
pub struct TopSnapshot {
    /// The members, with their reports.
    pub member_list: MemberList,
    /// The answer of each member to `GET /why`. Members that did not answer are missing.
    pub answers: BTreeMap<String, Value>,
    /// The sessions of the leader. `None` without a login.
    pub activity: Option<Activity>,
    /// The past promotions, oldest first. `None` if the store could not be read.
    pub history: Option<Vec<HistoryRow>>,
    /// Requests that wait for an approval, one sentence each.
    pub approvals: Vec<String>,
    /// What went wrong, such as a store that does not answer.
    pub notes: Vec<String>,
}

/// Reads the cluster again and again.
pub struct TopReader<'a> {
    access: &'a ClusterAccess,
    round: u32,
    has_activity: bool,
    approvals: Vec<String>,
    notes: Vec<String>,
}

impl<'a> TopReader<'a> {
    /// Creates it for one cluster.
    pub fn new(access: &'a ClusterAccess) -> Self {
        Self { access, round: 0, has_activity: false, approvals: Vec::new(), notes: Vec::new() }
    }

    /// Reads the cluster once.
    ///
    /// # Errors
    /// If neither the store nor a member answers.
    pub async fn read(&mut self) -> anyhow::Result<TopSnapshot> {
        let seen = self.access.read_state().await?;
        let notes = prompt::keep_notes(true);
        // A note is shown once, and is valid until the store answers again.
        if seen.history().is_some() {
            self.notes.clear();
        }
        self.notes.extend(notes);
        let members = &seen.member_list.members;
        let endpoint = format!("why?last={DECISIONS}");
        let replies = join_all(members.iter().map(|member| self.ask(member, &endpoint)));
        let mut member_list = seen.member_list.clone();
        let reports = from_members::complete(self.access.rest(), &mut member_list);
        let is_slow_round = self.round.is_multiple_of(APPROVALS_EVERY);
        // A refused login is not tried each second: the member would block this address.
        let leader = seen.member_list.leader().filter(|_| self.has_activity || is_slow_round);
        let activity = async { activity::read(self.access, leader?, true, MEMBER_TIMEOUT).await.ok() };
        let (replies, (), activity) = futures::join!(replies, reports, activity);
        self.has_activity |= activity.is_some();
        let answers =
            members.iter().zip(replies).filter_map(|(member, reply)| Some((member.name.clone(), reply?)));
        let answers = answers.collect();
        if is_slow_round {
            let bodies = join_all(
                members
                    .iter()
                    .map(|member| self.access.call(member, &LIST_APPROVALS, &NoBody, MEMBER_TIMEOUT)),
            )
            .await;
            let bodies =
                members.iter().zip(&bodies).filter_map(|(member, body)| Some((member, body.as_ref().ok()?)));
            self.approvals = bodies.flat_map(waiting).collect();
        }
        self.round = self.round.wrapping_add(1);
        Ok(TopSnapshot {
            answers,
            activity,
            history: seen.history().map(<[_]>::to_vec),
            approvals: self.approvals.clone(),
            notes: self.notes.clone(),
            member_list,
        })
    }

    async fn ask(&self, member: &ListedMember, endpoint: &str) -> Option<Value> {
        let url = member.api_url.as_deref()?;
        let answer = self.access.rest().ask(url, Method::GET, endpoint, None, MEMBER_TIMEOUT).await.ok()?;
        serde_json::from_str(&answer.body).ok()
    }
}

/// The requests of a member that wait for an approval.
fn waiting((member, body): (&ListedMember, &ApprovalListing)) -> Vec<String> {
    let requests = body.requests.iter().filter(|request| request.state == WAITS);
    let line = |ApprovalRow { by, act, object, reason, until, .. }: &ApprovalRow| {
        let name = &member.name;
        format!("{name}: {by} asks to {act} {object}. Reason: {reason}. It must be approved by {until}")
    };
    requests.map(line).collect()
}

/// A text in a JSON object; empty if it is missing.
#[must_use]
pub fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}
