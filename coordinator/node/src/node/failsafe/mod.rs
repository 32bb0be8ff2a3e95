//! Failsafe mode in the daemon: the promises and votes of this node, its questions to the members,
//! and the record of members. The rules are in `matriarch_core::failsafe`.

pub mod promise;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::PROMISE;
use matriarch_api::client::{CallError, RestClient, RestResponse};
use matriarch_config::NodeName;
use matriarch_core::voter::{LocalState, PromiseRefusal, PromiseRequest, PromiseTerms, vote_span};
use matriarch_core::{
    FailsafeAnswer, FailsafeReply, FailsafeState, FailsafeVoters, HeldLease, MemberPromise, wanted_voters,
};
use matriarch_dcs::{ClusterView, Epoch, FailsafeRecords, Lsn, Moment, Revision, StoreError, authority};
use matriarch_member::lease_state::LeaseState;
use matriarch_member::log::RateLimit;
pub use promise::{Promises, last_server_state, read_request};
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;

use crate::lease::error_chain;
use crate::node::Node;

/// Allowed clock error of a member, the same as for etcd. NTP adjusts both.
const MEMBER_CLOCK: u64 = matriarch_dcs::ETCD_CLOCK;

/// The state of failsafe mode on this node.
pub struct Failsafe {
    promises: Arc<Promises>,
    /// Writes the end of a promise or a vote.
    saving: JoinSet<()>,
    answers_to_leader: FailsafeCalls,
    /// The answers to this candidate.
    votes: FailsafeCalls,
    record: FailsafeRecord,
    /// The epoch in which this leader continues without the store, and the end of that permission.
    active: Option<(Epoch, Moment)>,
}

impl Failsafe {
    /// Starts with no answers. Promises may come from an earlier run of the daemon.
    pub fn new(promises: Arc<Promises>, client: RestClient) -> Self {
        let (answers_to_leader, votes) = (FailsafeCalls::new(client.clone()), FailsafeCalls::new(client));
        Self {
            promises,
            saving: JoinSet::new(),
            answers_to_leader,
            votes,
            record: FailsafeRecord::default(),
            active: None,
        }
    }

    /// Returns the known promises. Read the lease first: a node that promises checks its lease
    /// before it saves the promise, so at least one of the two is always visible.
    pub fn observation(&self) -> FailsafeState {
        FailsafeState {
            unconfirmed: self.record.unconfirmed.clone(),
            answers: self.answers_to_leader.known.clone(),
            votes: self.votes.known.clone(),
            abstains_for: self.abstains_for(),
            promise: self.promises.valid_promise(),
            slots: self.promises.slots(),
        }
    }

    /// For how many seconds this node gives no vote.
    pub fn abstains_for(&self) -> Option<u64> {
        self.promises.abstains_for()
    }

    /// Saves that a promise or a vote of this node has ended. The main loop does not wait, because the disk may hang.
    pub fn save_ended_promises(&mut self) {
        if let Some(save) = self.promises.mark_ended() {
            self.saving.spawn(save);
        }
    }

    /// Why the record of members was not written, if the last write failed.
    pub fn write_error(&self) -> Option<String> {
        self.record.failed.clone()
    }

    /// The end of failsafe mode on this node, for REST (`failsafe_mode_is_active`).
    pub fn until(&self, epoch: Option<Epoch>) -> Option<Moment> {
        match epoch {
            Some(epoch) => self.active.filter(|(of, _)| *of == epoch).map(|(_, until)| until),
            None => self.promises.valid_promise().map(|promise| promise.until),
        }
    }

    /// Returns after the next answer or write of the record. Pends while there is none.
    pub async fn next(&mut self) {
        tokio::select! {
            () = self.answers_to_leader.next() => {}
            () = self.votes.next() => {}
            () = self.record.written() => {}
            Some(_) = self.saving.join_next() => {}
        }
    }
}

impl Node {
    /// Asks these members for permission to continue as leader in the current epoch.
    pub(crate) fn request_promises(&mut self, names: &BTreeSet<matriarch_config::NodeName>) {
        let Some(held) = self.lease.state.borrow().leading() else { return };
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let question = FailsafeQuestion { held, span: self.config.settings.cluster.ttl, votes: false };
        let sender = self.request_body();
        for name in names {
            self.failsafe.answers_to_leader.ask(name, address(&view, name), &question, &sender);
        }
    }

    /// Asks these members, and this node, to vote against the leader of `epoch`.
    pub(crate) fn request_votes(&mut self, names: &BTreeSet<NodeName>, epoch: Epoch) {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let (me, ttl) = (self.config.settings.node.name.clone(), self.config.settings.cluster.ttl);
        let now = Moment::now();
        let held = HeldLease { epoch, revision: Revision(0), soft: now, hard: now };
        let question = FailsafeQuestion { held, span: vote_span(ttl), votes: true };
        let sender = Map::from_iter([("name".to_owned(), Value::from(me.as_str()))]);
        for name in names.iter().filter(|name| **name != me) {
            self.failsafe.votes.ask(name, address(&view, name), &question, &sender);
        }
        if names.contains(&me) {
            let (promises, lease) = (Arc::clone(&self.failsafe.promises), self.lease.state.clone());
            let terms =
                PromiseTerms { epoch, number: (held.revision, now), span: question.span, is_vote: true };
            let request = PromiseRequest { from: me.clone(), terms: Some(terms), timeline: None };
            let server = last_server_state(&self.publisher.status.borrow());
            let failsafe_mode = self.config.settings.cluster.failsafe_mode;
            let vote = async move {
                let (me, view) = (&request.from, &*view);
                let local =
                    || LocalState { me, view, ttl, failsafe_mode, lease: lease.borrow().held, server };
                promises.give(&request, local).await
            };
            self.failsafe.votes.ask_myself(&me, &question, vote);
        }
    }

    /// The data that a leader sends about itself, as in Patroni.
    fn request_body(&self) -> Map<String, Value> {
        let node = &self.config.settings.node;
        let slots: Map<String, Value> =
            self.postgres.instance.last_status().map_or_else(Map::new, |(_, server_status)| {
                let own = matriarch_core::slot_name(node.name.as_str()).into_owned();
                let slots = server_status.slots.iter();
                slots
                    .filter_map(|slot| Some((slot.name.clone(), slot.confirmed.or(slot.restart)?.into())))
                    .chain([(own, server_status.write.0.into())])
                    .collect()
            });
        let (address, database) = (&self.config.settings.server.address, &node.postgresql.database);
        let mut sender = Map::new();
        sender.insert("name".into(), node.name.as_str().into());
        sender.insert("conn_url".into(), format!("postgres://{address}/{database}").into());
        sender.insert("api_url".into(), node.restapi.api_url().into());
        sender.insert("slots".into(), slots.into());
        if let Some((_, server_status)) = self.postgres.instance.last_status() {
            sender.insert("timeline".into(), server_status.timeline.0.into());
        }
        sender
    }

    /// Extends the deadlines of the lease, because enough members have promised.
    pub(crate) fn extend_lease(
        &mut self,
        epoch: Epoch,
        sent: Moment,
        span: std::time::Duration,
        until: Moment,
    ) {
        let mut granted = authority(span, sent, MEMBER_CLOCK);
        granted.soft = granted.soft.min(until);
        if self.lease.extend_in_failsafe_mode(epoch, sent, granted) {
            if self.failsafe.active.is_none_or(|(of, _)| of != epoch) {
                tracing::warn!(
                    "the store does not answer: continuing as leader, because enough members agree (failsafe_mode)"
                );
            }
            self.failsafe.active = Some((epoch, sent + span));
        }
    }

    /// Ends failsafe mode when the store answers again.
    pub(crate) fn end_failsafe(&mut self, answers: bool) {
        if answers && self.failsafe.active.take().is_some() {
            tracing::info!("the store answers again: failsafe mode has ended");
        }
    }

    /// Releases the promises of the members after this node released its lease and Postgres has
    /// ended. A member that cannot be reached waits until its promise expires.
    pub(crate) fn give_promises_back(&mut self, held: HeldLease) {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let sender = self.request_body();
        let calls = &mut self.failsafe.answers_to_leader;
        for name in matriarch_core::may_have_promised(&view, &self.config.settings.node.name, &calls.known) {
            if let Some(url) = address(&view, &name).or_else(|| calls.asked_urls.get(&name).cloned()) {
                calls.release_promise(&name, url, held, &sender);
            }
        }
    }
}

/// The URL for a question to this member, if its address is known.
fn address(view: &ClusterView, name: &NodeName) -> Option<String> {
    let published = view.members.get(name).and_then(|member| member.api_url.as_ref());
    let listed = view.failsafe.members.as_ref().and_then(|record| record.get(name));
    published.or(listed).map(|url| failsafe_url(url))
}

/// The URL for the question, from the member's `api_url`.
fn failsafe_url(api_url: &str) -> String {
    matriarch_dcs::url::call_url(api_url, "failsafe")
}

/// The part of the question that only matriarch understands. A span of zero releases the promise.
/// In an epoch, the leader key's revision and then `nonce` always grow, even after a reboot that
/// resets the clock.
fn lease_fields(epoch: Epoch, revision: Revision, sent: Moment, span: Duration, vote: bool) -> Value {
    let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    json!({"epoch": epoch.0, "revision": revision.0, "nonce": sent.0, "millis": millis, "vote": vote})
}

/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The last write of the record, and writes in progress.
#[derive(Debug, Default)]
pub struct FailsafeRecord {
    /// What an unfinished write, or one with an unknown result, may have written.
    pub unconfirmed: Vec<FailsafeVoters>,
    /// Epoch of the last write and the revision that it replaces. `None` if the store refused the
    /// write.
    last: Option<(Epoch, Revision)>,
    writing: JoinSet<Result<bool, StoreError>>,
    retry_at: Moment,
    log_limit: RateLimit,
    /// Why the last write failed.
    failed: Option<String>,
}

impl FailsafeRecord {
    /// Returns when a write has ended. Pends while there is none.
    pub async fn written(&mut self) {
        let failure = match self.writing.join_next().await {
            Some(Ok(Ok(true))) => return self.failed = None,
            Some(Ok(Ok(false))) => {
                self.last = None;
                "it was written meanwhile, or this node is no longer the leader".to_owned()
            }
            Some(Ok(Err(error))) => error_chain(&error),
            Some(Err(error)) => error.to_string(),
            None => return std::future::pending().await,
        };
        let now = Moment::now();
        self.retry_at = now + RETRY_DELAY;
        if self.log_limit.allows("failsafe", &failure, now) {
            tracing::warn!("the record of members for failsafe mode was not written: {failure}");
        }
        self.failed = Some(failure);
    }
}

/// The members that the record should list.
fn wanted(on: bool, me: &NodeName, url: &str, view: &ClusterView) -> BTreeMap<NodeName, String> {
    let members = view.members.iter().filter(|_| on);
    let mut wanted: BTreeMap<NodeName, String> =
        members.filter_map(|(name, member)| Some((name.clone(), member.api_url.clone()?))).collect();
    if on {
        wanted.entry(me.clone()).or_insert_with(|| url.to_owned());
    }
    wanted
}

impl Node {
    /// Updates the record if this node is a writable leader. A standby that holds the lease may
    /// release it soon, and members missing from its record could then not become leader.
    pub(crate) fn write_record(&mut self, lease: &LeaseState) {
        let serves = self.lease.flags.is_armed()
            && self
                .postgres
                .instance
                .last_status()
                .is_some_and(|(_, server_status)| !server_status.in_recovery);
        let Some(held) = lease.leading().filter(|_| serves) else { return };
        let seen = self.store.watched.borrow().clone();
        let now = Moment::now();
        // Wait until the view shows the store in this epoch.
        let Some(view) = seen.view.filter(|view| view.revision >= held.revision) else { return };
        let ours = view.leader.as_ref().is_some_and(|leader| leader.epoch == held.epoch);
        let record = &mut self.failsafe.record;
        if !seen.reachable || !ours || lease.silent || !record.writing.is_empty() {
            return;
        }
        let node = &self.config.settings.node;
        let on = self.config.settings.cluster.failsafe_mode;
        let wanted = wanted(on, &node.name, &node.restapi.api_url(), &view);
        let voters = match on {
            true => wanted_voters(&view, &node.name).into_iter().cloned().collect(),
            false => BTreeSet::new(),
        };
        // A write with an unknown result may still succeed until the epoch ends or the record
        // changes.
        if record.last.is_none_or(|(epoch, over)| epoch != held.epoch || view.failsafe.revision > over) {
            record.unconfirmed.clear();
        }
        let same = view.failsafe.members.as_ref() == Some(&wanted) && view.failsafe.voters == voters;
        let done = same || (!on && view.failsafe.revision.0 == 0);
        if done {
            record.failed = None;
        }
        if done || now < record.retry_at {
            return;
        }
        let written = ClusterView {
            failsafe: FailsafeRecords { members: Some(wanted), voters, ..FailsafeRecords::default() },
            ..ClusterView::default()
        };
        record
            .unconfirmed
            .extend(FailsafeVoters::of(&written).filter(|voters| !record.unconfirmed.contains(voters)));
        let dcs = self.store.dcs.clone();
        let (epoch, guard) = (held.epoch, view.failsafe.revision);
        record.last = Some((epoch, guard));
        record.writing.spawn(async move {
            let members = written.failsafe.members.unwrap_or_default();
            dcs.write_failsafe(&members, &written.failsafe.voters, epoch, guard).await
        });
    }
}

/// The longest time for an answer. The member first writes its promise to disk.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The result of one question.
struct FailsafeResult {
    reply: FailsafeReply,
    /// The member runs Patroni, which does not save its promise.
    forgetful: bool,
    /// WAL position of the member.
    at: Option<Lsn>,
}

/// What a leader or a candidate asks for.
pub struct FailsafeQuestion {
    /// The lease of the leader. For a candidate, the epoch of the last one.
    held: HeldLease,
    /// How long the promise or the vote is to last.
    span: Duration,
    /// True for a vote.
    votes: bool,
}

/// Open questions and received answers.
pub struct FailsafeCalls {
    client: RestClient,
    /// The last answer of each member.
    pub known: BTreeMap<NodeName, FailsafeAnswer>,
    asked_urls: BTreeMap<NodeName, String>,
    open: JoinSet<(NodeName, Option<MemberPromise>, FailsafeResult)>,
}

impl FailsafeCalls {
    /// Starts with no answers.
    pub fn new(client: RestClient) -> Self {
        Self { client, known: BTreeMap::new(), asked_urls: BTreeMap::new(), open: JoinSet::new() }
    }

    /// Asks a member, unless a question to it is open.
    pub fn ask(
        &mut self,
        name: &NodeName,
        url: Option<String>,
        question: &FailsafeQuestion,
        sender: &Map<String, Value>,
    ) {
        let FailsafeQuestion { held, span, votes } = *question;
        let (epoch, sent) = (held.epoch, Moment::now());
        let before = self.known.get(name);
        if before.is_some_and(|answer| answer.open) {
            return;
        }
        let (given, at) = before.map_or((None, None), |answer| (answer.given, answer.at));
        let reply = before.map_or(FailsafeReply::Nothing, |answer| answer.reply.clone());
        let Some(url) = url else {
            let reply = FailsafeReply::Refused("it has published no api_url".to_owned());
            self.known.insert(name.clone(), FailsafeAnswer { asked: sent, open: false, reply, given, at });
            return;
        };
        self.known.insert(name.clone(), FailsafeAnswer { asked: sent, open: true, reply, given, at });
        self.asked_urls.insert(name.clone(), url.clone());
        let asked = MemberPromise { epoch, sent, span, forgetful: false };
        let question = body_of(sender, name, lease_fields(epoch, held.revision, sent, span, votes));
        let wanted = promise_text(epoch, sent.0, span);
        // A new connection and the question take two round trips. A short `ttl` must leave time for them.
        let (client, name, time_limit) = (self.client.clone(), name.clone(), TIMEOUT.min(span / 3));
        self.open.spawn(async move {
            let result = parse_answer(client.ask("POST", &url, Some(&question), time_limit).await, &wanted);
            (name, Some(MemberPromise { forgetful: result.forgetful, ..asked }), result)
        });
    }

    /// Asks this node for its own vote, which it must remember like that of another member.
    fn ask_myself(
        &mut self,
        me: &NodeName,
        question: &FailsafeQuestion,
        vote: impl Future<Output = Result<Option<String>, PromiseRefusal>> + Send + 'static,
    ) {
        let (epoch, span, sent) = (question.held.epoch, question.span, Moment::now());
        let before = self.known.get(me);
        if before.is_some_and(|answer| answer.open) {
            return;
        }
        let given = before.and_then(|answer| answer.given);
        let reply = before.map_or(FailsafeReply::Nothing, |answer| answer.reply.clone());
        self.known.insert(me.clone(), FailsafeAnswer { asked: sent, open: true, reply, given, at: None });
        let me = me.clone();
        self.open.spawn(async move {
            let reply = match vote.await {
                Ok(_) => FailsafeReply::Promised,
                Err(refusal) => FailsafeReply::Refused(refusal.to_string()),
            };
            let asked = MemberPromise { epoch, sent, span, forgetful: false };
            (me, Some(asked), FailsafeResult { reply, forgetful: false, at: None })
        });
    }

    /// Releases a promise. The answer does not matter.
    pub fn release_promise(
        &mut self,
        name: &NodeName,
        url: String,
        held: HeldLease,
        sender: &Map<String, Value>,
    ) {
        self.known.remove(name);
        let body = body_of(
            sender,
            name,
            lease_fields(held.epoch, held.revision, Moment::now(), Duration::ZERO, false),
        );
        let (client, name) = (self.client.clone(), name.clone());
        self.open.spawn(async move {
            let _ = client.ask("POST", &url, Some(&body), TIMEOUT).await;
            (name, None, FailsafeResult::nothing())
        });
    }

    /// Processes the next answer. Pends while no question is open.
    pub async fn next(&mut self) {
        match self.open.join_next().await {
            Some(Ok((name, Some(asked), result))) => {
                if let Some(answer) = self.known.get_mut(&name) {
                    if result.reply == FailsafeReply::Promised {
                        answer.given = Some(asked);
                    }
                    answer.at = result.at.or(answer.at);
                    (answer.reply, answer.open) = (result.reply, false);
                }
            }
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                tracing::error!(%error, "a request to a member panicked");
                // It is not known which member this was, so ask all open ones again.
                self.known.retain(|_, answer| !answer.open);
            }
            None => std::future::pending().await,
        }
    }
}

/// Names the member that is asked. Its address may have passed to another member, whose answer would count twice.
fn body_of(sender: &Map<String, Value>, to: &NodeName, fields: Value) -> Value {
    let mut body = sender.clone();
    body.insert("to".to_owned(), to.as_str().into());
    body.insert("matriarch".to_owned(), fields);
    Value::Object(body)
}

/// The header of a promise. It contains the question, so that an old answer cannot be mistaken for
/// this one.
pub fn promise_text(epoch: Epoch, nonce: u64, span: Duration) -> String {
    format!("{} {nonce} {}", epoch.0, span.as_millis())
}

impl FailsafeResult {
    fn nothing() -> Self {
        Self { reply: FailsafeReply::Nothing, forgetful: false, at: None }
    }
}

fn parse_answer(answer: Result<RestResponse, CallError>, wanted: &str) -> FailsafeResult {
    let Ok(answer) = answer else { return FailsafeResult::nothing() };
    let text = answer.text();
    let header = |name: &str| answer.headers.get(name).and_then(|value| value.to_str().ok());
    let at = header("lsn").and_then(|at| at.parse().ok()).map(Lsn);
    let refused = |why: String| FailsafeResult { reply: FailsafeReply::Refused(why), forgetful: false, at };
    if answer.code != 200 || text != "Accepted" {
        let excerpt: String = text.chars().take(200).collect();
        return refused(format!("it answers {} {excerpt}", answer.code).trim_end().to_owned());
    }
    match answer.headers.contains_key(PROMISE) {
        true if header(PROMISE) == Some(wanted) => {
            FailsafeResult { reply: FailsafeReply::Promised, forgetful: false, at }
        }
        true => refused("it promises something else".to_owned()),
        false => FailsafeResult { reply: FailsafeReply::Promised, forgetful: true, at },
    }
}
