//! The state that was reported, and the events that were not sent yet. Both are in one file, so they
//! always fit together.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::Duration;

use matriarch_api::problem::{Kind, Topic};
use matriarch_api::wall_clock;
use matriarch_config::{Hooks, NodeName};
use matriarch_core::data_dir::approval::ApprovalRequest;
use matriarch_dcs::{ClusterView, Moment, Timeline};
use matriarch_member::last_leader::Outage;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::events::{LocalState, WriteState};

/// How long a member is missing before it counts as lost. A restart of its daemon is shorter.
const MEMBER_LOST_DELAY: Duration = Duration::from_secs(30);
/// After this time the leader has reported a lost member, and the others forget it.
const MEMBER_FORGET_DELAY: Duration = Duration::from_secs(120);
/// How often an event is sent at most. With the pauses this takes about an hour.
const MAX_TRIES: u32 = 12;
/// The pause after the first try. It doubles with each try.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// How many events wait at most for each receiver. If there are more, the oldest is dropped.
const MAX_WAITING: usize = 100;

/// A receiver of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum EventReceiver {
    /// `matriarch.event_command`.
    Command,
    /// `matriarch.event_webhook`.
    Webhook,
}

impl EventReceiver {
    const ALL: [Self; 2] = [Self::Command, Self::Webhook];

    fn is_set(self, hooks: &Hooks) -> bool {
        match self {
            Self::Command => hooks.event_command.is_some(),
            Self::Webhook => hooks.event_webhook.is_some(),
        }
    }

    /// The name of this work in the list of problems.
    pub fn topic(self) -> Topic {
        Kind::SendEvents.of(match self {
            Self::Command => "matriarch.event_command",
            Self::Webhook => "matriarch.event_webhook",
        })
    }
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ClusterEvent {
    /// The same in each try.
    pub id: String,
    /// The kind, such as `failover`.
    pub event: String,
    /// The cluster.
    pub cluster: String,
    /// The member that reports it.
    pub member: String,
    /// When it was noticed, in ISO 8601.
    pub time: String,
    /// A description in one or two sentences.
    pub text: String,
    /// The fields of this kind.
    #[serde(flatten)]
    pub details: BTreeMap<String, Value>,
}

/// An event that was not sent yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct UnsentEvent {
    event: ClusterEvent,
    tries: u32,
    /// When it is sent. After a restart: at once.
    #[serde(skip)]
    due: Moment,
    #[serde(skip)]
    is_sending: bool,
}

/// The state that events have reported already.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
struct ReportedState {
    leader: Option<NodeName>,
    timeline: Timeline,
    members: BTreeSet<NodeName>,
    /// The sync record has named a standby since the last event about that.
    #[serde(default)]
    had_standby: bool,
    backup_failed: bool,
    /// The end of the last failed drill, in seconds since 1970.
    #[serde(default)]
    failed_drill: u64,
    problems: BTreeSet<String>,
    approvals: BTreeSet<String>,
    /// Since when there are no writes, in seconds since 1970, and why.
    #[serde(default)]
    no_writes: Option<(u64, String)>,
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct EventQueue {
    /// The cluster. The file of another one is ignored.
    scope: String,
    told: ReportedState,
    waiting: BTreeMap<EventReceiver, VecDeque<UnsentEvent>>,
    /// Members without a record, and since when.
    #[serde(skip)]
    missing: BTreeMap<NodeName, Moment>,
    /// The epoch in which this node led at the last check.
    #[serde(skip)]
    led_in: Option<matriarch_dcs::Epoch>,
}

impl EventQueue {
    /// Reads the file of an earlier run. Returns an empty queue if there is no usable file.
    pub fn load(file: &Path, scope: &str) -> Self {
        let read = std::fs::read(file).and_then(|text| Ok(serde_json::from_slice::<Self>(&text)?));
        match read {
            Ok(events) if events.scope == scope => return events,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!("{} cannot be read ({error}): events in it are not sent", file.display());
            }
        }
        Self { scope: scope.to_owned(), ..Self::default() }
    }

    /// Compares the state of the cluster with the reported one, and adds an event for each difference.
    pub fn add_changes(
        &mut self,
        local: &LocalState,
        view: Option<&ClusterView>,
        waiting: &[ApprovalRequest],
        outage: Option<&Outage>,
        now: Moment,
    ) {
        let Some(me) = &local.name else { return };
        let mut new_events = Vec::from_iter(self.writes_event(me, &local.writes));
        if let Some(view) = view {
            new_events.extend(self.leader_event(local, me, view, outage, now));
            new_events.extend(self.member_events(local, me, view, now));
            new_events.extend(self.standby_event(local, me, view));
        }
        new_events.extend(self.approval_events(me, waiting));
        new_events.extend(self.backup_event(&local.backup_error));
        new_events.extend(local.failed_drill.as_ref().and_then(|(ended, why)| self.drill_event(*ended, why)));
        new_events.extend(self.problem_events(me, &local.problems));
        for NewEvent { kind, key, text, details } in new_events {
            let event = ClusterEvent {
                id: [&self.scope, kind, &key].map(|part| part.replace(' ', "_")).join("/"),
                event: kind.to_owned(),
                cluster: self.scope.clone(),
                member: me.to_string(),
                time: wall_clock::iso(wall_clock::now()),
                text,
                details,
            };
            tracing::info!("event {}: {}", event.event, event.text);
            // Do not send a receiver the event about its own failure.
            let about = event.details.get("what").and_then(Value::as_str);
            for destination in EventReceiver::ALL
                .into_iter()
                .filter(|destination| about != Some(&destination.topic().work()))
            {
                self.add(destination, &event);
            }
        }
        // Without its setting, a receiver gets nothing more.
        self.waiting.retain(|destination, queue| destination.is_set(&local.hooks) && !queue.is_empty());
    }

    fn add(&mut self, destination: EventReceiver, event: &ClusterEvent) {
        let queue = self.waiting.entry(destination).or_default();
        if queue.len() >= MAX_WAITING
            && let Some(dropped) = queue.pop_front()
        {
            tracing::error!(
                "{MAX_WAITING} events are queued, so this one is not sent: {}",
                dropped.event.text
            );
        }
        let due = Moment::default();
        queue.push_back(UnsentEvent { event: event.clone(), tries: 0, due, is_sending: false });
    }

    /// The member that has reported the start of an outage reports its end.
    fn writes_event(&mut self, me: &NodeName, writes: &WriteState) -> Option<NewEvent> {
        let (scope, now) = (&self.scope, wall_clock::unix_time());
        let (kind, since, cause, text) = match writes {
            WriteState::Stopped { cause, duration } if self.told.no_writes.is_none() => {
                let (since, cause) = self
                    .told
                    .no_writes
                    .insert((now.saturating_sub(duration.as_secs()), cause.clone()))
                    .clone();
                let text = format!("{scope} takes no writes: {cause}.");
                ("no_writes", since, cause, text)
            }
            WriteState::Working => {
                let (since, cause) = self.told.no_writes.take()?;
                let text = format!(
                    "{scope} takes writes again, after {} s. The cause was: {cause}.",
                    now.saturating_sub(since)
                );
                ("writes_again", since, cause, text)
            }
            _ => return None,
        };
        Some(NewEvent::new(
            kind,
            format!("{me}/{since}"),
            text,
            json!({"reason": cause, "seconds": now.saturating_sub(since)}),
        ))
    }

    /// A new leader reports itself. The others only note it.
    fn leader_event(
        &mut self,
        local: &LocalState,
        me: &NodeName,
        view: &ClusterView,
        outage: Option<&Outage>,
        now: Moment,
    ) -> Option<NewEvent> {
        if !local.leads {
            let leader = view.leader.as_ref().filter(|leader| leader.name != *me)?;
            let timeline = view.members.get(&leader.name)?.wal.timeline?;
            (self.told.leader, self.told.timeline) = (Some(leader.name.clone()), timeline);
            return None;
        }
        let before = (self.told.leader.replace(me.clone()), self.told.timeline);
        self.told.timeline = local.timeline;
        let is_same_epoch = self.led_in.replace(view.epoch()) == Some(view.epoch());
        // The first leader of a cluster is not an event.
        let former = before.0.filter(|former| former != me || before.1 != local.timeline)?;
        if former == *me && view.last_restore.as_ref().is_some_and(|restore| restore.replaced == before.1) {
            let text = format!("The data of {} were restored to another time on {me}.", self.scope);
            let details = json!({"timeline": local.timeline});
            return Some(NewEvent::new("restore", format!("{me}/{}", local.timeline), text, details));
        }
        // A standby leader gets a new timeline from its source, or when its cluster is promoted.
        if former == *me && is_same_epoch {
            return None;
        }
        let from = outage.map_or(&former, |outage| &outage.from);
        let seconds = outage.map(|outage| outage.duration(now).as_secs_f64());
        let reason = outage.map(Outage::reason);
        let is_planned = outage.is_some_and(|outage| outage.planned);
        let change = match from == me {
            true => format!("{me} is the leader of {} again", self.scope),
            false => format!("{me} is now the leader of {}, replacing {from}", self.scope),
        };
        let text = match (&reason, seconds) {
            (Some(reason), Some(seconds)) => format!("{change}: {reason}. It took {seconds:.1} s."),
            _ => format!("{change}."),
        };
        let kind = if is_planned { "switchover" } else { "failover" };
        let details = json!({
            "from": from, "to": me, "reason": reason, "timeline": local.timeline,
            "seconds": seconds.map(|seconds| (seconds * 10.0).round() / 10.0),
        });
        Some(NewEvent::new(kind, format!("{me}/{}", local.timeline), text, details))
    }

    /// The leader reports which members are gone or new.
    fn member_events(
        &mut self,
        local: &LocalState,
        me: &NodeName,
        view: &ClusterView,
        now: Moment,
    ) -> Vec<NewEvent> {
        let known = &mut self.told.members;
        known.retain(|name| view.members.contains_key(name) || view.is_missing(name));
        self.missing.retain(|name, _| view.is_missing(name));
        for name in known.iter().filter(|name| !view.members.contains_key(*name)) {
            self.missing.entry(name.clone()).or_insert(now);
        }
        let is_first = known.is_empty();
        let new: Vec<NodeName> = view.members.keys().filter(|name| !known.contains(*name)).cloned().collect();
        known.extend(new.iter().cloned());
        // While there is no leader, a new one reports later what happened meanwhile.
        let other_leads = view.leader.as_ref().is_some_and(|leader| leader.name != *me);
        let time_limit = if local.leads { MEMBER_LOST_DELAY } else { MEMBER_FORGET_DELAY };
        if !local.leads && !other_leads {
            return Vec::new();
        }
        let is_over = |since: &Moment| now.since(*since) >= time_limit;
        let gone: Vec<NodeName> =
            self.missing.iter().filter(|(_, since)| is_over(since)).map(|(name, _)| name.clone()).collect();
        for name in &gone {
            known.remove(name);
            self.missing.remove(name);
        }
        if !local.leads || is_first {
            return Vec::new();
        }
        let scope = &self.scope;
        let at = wall_clock::now().as_second();
        let gone = gone.iter().map(|name| {
            let text = format!(
                "{name} is lost: it has not contacted the store of {scope} for {} s. Check its host and \
                 its daemon.",
                MEMBER_LOST_DELAY.as_secs()
            );
            NewEvent::new("member_lost", format!("{name}/{at}"), text, json!({"about": name}))
        });
        let new = new.iter().filter(|name| *name != me).map(|name| {
            let text = format!("{name} is now a member of {scope}.");
            NewEvent::new("member_joined", format!("{name}/{at}"), text, json!({"about": name}))
        });
        gone.chain(new).collect()
    }

    /// The leader reports that it has lost its last synchronous standby.
    fn standby_event(&mut self, local: &LocalState, me: &NodeName, view: &ClusterView) -> Option<NewEvent> {
        let has_standby = view.sync.as_ref().map(|sync| !sync.value.standbys.is_empty());
        self.told.had_standby = has_standby.is_some_and(|has_standby| has_standby || self.told.had_standby);
        let is_alone = local.leads && local.commits_alone && has_standby == Some(false);
        (is_alone && std::mem::take(&mut self.told.had_standby)).then(|| {
            let text = format!(
                "{me} has no synchronous standby, and confirms commits alone. Until a standby is back, {} has no \
                 automatic failover.",
                self.scope
            );
            NewEvent::new("no_synchronous_standby", format!("{me}/{}", wall_clock::now().as_second()), text, json!({}))
        })
    }

    fn approval_events(&mut self, me: &NodeName, waiting: &[ApprovalRequest]) -> Vec<NewEvent> {
        let ticket = |request: &ApprovalRequest| format!("{:032x}", request.ticket);
        let before = std::mem::replace(&mut self.told.approvals, waiting.iter().map(ticket).collect());
        let new = waiting.iter().filter(|request| !before.contains(&ticket(request)));
        new.map(|request| {
            let requester = request.requester.name.as_deref().unwrap_or("a program");
            let (action, object) = (request.subject.action.command_name(), &request.subject.object);
            let short: String = ticket(request).chars().take(8).collect();
            let text = format!(
                "{requester} asks to {action} {object}, and a second person must agree within {} minutes. Reason: {}. To agree: \
                 matriarchctl approvals agree {} {me} {short}",
                request.lasts.as_secs() / 60,
                request.reason,
                self.scope
            );
            let details = json!({"ticket": ticket(request), "act": action, "object": object, "by": requester, "reason": request.reason});
            NewEvent::new("approval_waits", ticket(request), text, details)
        })
        .collect()
    }

    fn backup_event(&mut self, error: &str) -> Option<NewEvent> {
        let failed_before = std::mem::replace(&mut self.told.backup_failed, !error.is_empty());
        (!failed_before && !error.is_empty()).then(|| {
            let text = format!("The backup of {} failed: {error}", self.scope);
            NewEvent::new(
                "backup_failed",
                wall_clock::now().as_second().to_string(),
                text,
                json!({"reason": error}),
            )
        })
    }

    fn drill_event(&mut self, ended: u64, why: &str) -> Option<NewEvent> {
        (std::mem::replace(&mut self.told.failed_drill, ended) != ended).then(|| {
            let text = format!("The restore drill of {} failed: {why}", self.scope);
            NewEvent::new("drill_failed", ended.to_string(), text, json!({"reason": why}))
        })
    }

    fn problem_events(
        &mut self,
        me: &NodeName,
        problems: &BTreeMap<String, (String, String)>,
    ) -> Vec<NewEvent> {
        let before = std::mem::replace(&mut self.told.problems, problems.keys().cloned().collect());
        let new = problems.iter().filter(|(what, _)| !before.contains(*what));
        new.map(|(what, (cause, way_out))| {
            let text = format!("{me} cannot {what}: {cause}. What you can do: {way_out}.");
            let key = format!("{me}/{what}/{}", wall_clock::now().as_second());
            NewEvent::new("problem", key, text, json!({"what": what, "reason": cause, "way_out": way_out}))
        })
        .collect()
    }

    /// Returns the oldest event for each receiver, if it is due, and marks it as being sent.
    pub fn due(&mut self, now: Moment) -> Vec<(EventReceiver, ClusterEvent)> {
        let first = |(destination, queue): (&EventReceiver, &mut VecDeque<UnsentEvent>)| {
            let first = queue.front_mut().filter(|first| !first.is_sending && first.due <= now)?;
            first.is_sending = true;
            Some((*destination, first.event.clone()))
        };
        self.waiting.iter_mut().filter_map(first).collect()
    }

    /// When an event must be sent again. After [`LONGEST_PAUSE`] if there is none.
    pub fn next_try(&self) -> Moment {
        let waiting = self.waiting.values().filter_map(VecDeque::front).filter(|first| !first.is_sending);
        waiting.map(|first| first.due).min().unwrap_or(Moment::now() + LONGEST_PAUSE)
    }

    /// Notes the result of a try. After the last one the event is given up.
    pub fn note_attempt(
        &mut self,
        destination: EventReceiver,
        id: &str,
        result: Result<(), String>,
        now: Moment,
    ) {
        let Some(queue) = self.waiting.get_mut(&destination) else { return };
        let Some(first) = queue.front_mut().filter(|first| first.event.id == id) else { return };
        first.is_sending = false;
        first.tries += 1;
        match result {
            Err(error) if first.tries < MAX_TRIES => {
                let pause = FIRST_PAUSE.saturating_mul(1 << (first.tries - 1)).min(LONGEST_PAUSE);
                first.due = now + pause;
                tracing::warn!("an event was not sent, and is tried again in {pause:?}: {error}");
            }
            Err(error) => {
                tracing::error!("an event was not sent in {MAX_TRIES} tries: {}: {error}", first.event.text);
                queue.pop_front();
            }
            Ok(()) => drop(queue.pop_front()),
        }
    }
}

/// A new event, without the fields that all have.
struct NewEvent {
    kind: &'static str,
    /// What makes it different from others of this kind.
    key: String,
    text: String,
    details: BTreeMap<String, Value>,
}

impl NewEvent {
    fn new(kind: &'static str, key: String, text: String, details: Value) -> Self {
        let details = match details {
            Value::Object(fields) => fields.into_iter().collect(),
            _ => BTreeMap::new(),
        };
        Self { kind, key, text, details }
    }
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::{Epoch, Leader, Member, MemberWal, Revision};

    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(1000 + seconds)
    }

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn local(leads: bool, timeline: u32) -> LocalState {
        let hooks = Hooks { event_command: Some("true".to_owned()), ..Hooks::default() };
        let (scope, name) = ("demo".to_owned(), Some(name("n2")));
        LocalState { hooks, scope, name, leads, timeline: Timeline(timeline), ..LocalState::default() }
    }

    fn view(leader: &str, timeline: u32, members: &[&str]) -> ClusterView {
        let member = Member {
            wal: MemberWal { timeline: Some(Timeline(timeline)), ..MemberWal::default() },
            ..Member::default()
        };
        ClusterView {
            leader: Some(Leader { name: name(leader), epoch: Epoch(1), revision: Revision(1), lease: 1 }),
            members: members.iter().map(|who| (name(who), member.clone())).collect(),
            ..ClusterView::default()
        }
    }

    /// The kinds of all events that wait, oldest first.
    fn kinds(book: &EventQueue) -> Vec<String> {
        book.waiting.values().flatten().map(|one| one.event.event.clone()).collect()
    }

    fn again(book: &EventQueue) -> EventQueue {
        serde_json::from_slice(&serde_json::to_vec(book).unwrap()).unwrap()
    }

    #[test]
    fn a_new_timeline_after_a_restore_is_no_failover() {
        let events = |replaced: u32, epoch: i64| {
            let mut book = EventQueue { scope: "demo".to_owned(), ..EventQueue::default() };
            book.add_changes(&local(true, 1), Some(&view("n2", 1, &["n2"])), &[], None, at(0));
            let last_restore = Some(matriarch_dcs::LastRestore {
                member: "n2".to_owned(),
                at: 0,
                replaced: Timeline(replaced),
                claimed: Timeline(replaced),
            });
            let mut after = ClusterView { last_restore, ..view("n2", 2, &["n2"]) };
            after.leader.as_mut().unwrap().epoch = Epoch(epoch);
            book.add_changes(&local(true, 2), Some(&after), &[], None, at(1));
            kinds(&book)
        };
        assert_eq!([events(1, 1), events(7, 2)], [["restore"], ["failover"]]);
        assert!(events(7, 1).is_empty(), "a standby leader follows its source");
    }

    #[test]
    fn a_daemon_that_ends_before_it_has_noted_a_failover_tells_it_later() {
        let mut book = EventQueue { scope: "demo".to_owned(), ..EventQueue::default() };
        book.add_changes(&local(false, 1), Some(&view("n1", 1, &["n1", "n2"])), &[], None, at(0));
        assert_eq!(kinds(&book), Vec::<String>::new());
        let saved = again(&book);
        let after = view("n2", 2, &["n2"]);
        book.add_changes(&local(true, 2), Some(&after), &[], None, at(20));
        assert_eq!(kinds(&book), ["failover"]);
        // The file has the state from before.
        let mut later = saved;
        later.add_changes(&local(true, 2), Some(&after), &[], None, at(0));
        assert_eq!(kinds(&later), ["failover"]);
        let event = &later.waiting[&EventReceiver::Command][0].event;
        assert_eq!((&event.details["from"], &event.details["to"]), (&json!("n1"), &json!("n2")));
        assert_eq!(event.id, "demo/failover/n2/2");
        later.add_changes(&local(true, 2), Some(&after), &[], None, at(MEMBER_LOST_DELAY.as_secs()));
        assert_eq!(kinds(&again(&later)), ["failover", "member_lost"], "each is told once");
        later.add_changes(&local(true, 2), Some(&view("n2", 2, &["n1", "n2"])), &[], None, at(500));
        assert_eq!(kinds(&later).last().unwrap(), "member_joined");
    }

    #[test]
    fn a_member_that_was_lost_with_the_leader_is_told_by_the_next_leader() {
        let mut book = EventQueue { scope: "demo".to_owned(), ..EventQueue::default() };
        let all = ["n1", "n2", "n3", "n4"];
        book.add_changes(&local(false, 1), Some(&view("n1", 1, &all)), &[], None, at(0));
        book.add_changes(&local(false, 1), Some(&view("n1", 1, &all[..3])), &[], None, at(1));
        book.add_changes(
            &local(false, 1),
            Some(&view("n1", 1, &all[..3])),
            &[],
            None,
            at(1 + MEMBER_FORGET_DELAY.as_secs()),
        );
        // n1 has told that n4 is lost. n3 is lost shortly before n1 is.
        book.add_changes(&local(false, 1), Some(&view("n1", 1, &all[..2])), &[], None, at(200));
        let without_leader = ClusterView { leader: None, ..view("n1", 1, &["n2"]) };
        book.add_changes(&local(false, 1), Some(&without_leader), &[], None, at(210));
        book.add_changes(&local(true, 2), Some(&view("n2", 2, &["n2"])), &[], None, at(250));
        let lost: Vec<&Value> = book.waiting[&EventReceiver::Command]
            .iter()
            .filter_map(|one| one.event.details.get("about"))
            .collect();
        assert_eq!(lost, [&json!("n1"), &json!("n3")]);
    }

    #[test]
    fn an_event_is_tried_a_bounded_number_of_times() {
        let mut book = EventQueue { scope: "demo".to_owned(), ..EventQueue::default() };
        let failing = LocalState { backup_error: "the disk is full".to_owned(), ..local(true, 1) };
        book.add_changes(&failing, None, &[], None, at(0));
        book.add_changes(&failing, None, &[], None, at(1));
        assert_eq!(kinds(&book), ["backup_failed"]);
        let (mut now, mut tries) = (at(2), 0);
        while let Some((way, event)) = book.due(now).pop() {
            assert_eq!(book.due(now), [], "it is on its way");
            // A restart of the daemon does not reset the count.
            book = again(&book);
            book.due(now);
            book.note_attempt(way, &event.id, Err("refused".to_owned()), now);
            (now, tries) = (now + LONGEST_PAUSE, tries + 1);
        }
        assert_eq!((tries, kinds(&book).len()), (MAX_TRIES, 0));
        book.add_changes(&local(true, 1), None, &[], None, now);
        book.add_changes(&failing, None, &[], None, now);
        let (way, event) = book.due(now).pop().unwrap();
        book.note_attempt(way, &event.id, Ok(()), now);
        assert_eq!(kinds(&book).len(), 0);
    }

    #[test]
    fn a_receiver_that_fails_is_not_told_about_itself() {
        let mut book = EventQueue { scope: "demo".to_owned(), ..EventQueue::default() };
        let problem = || ("refused".to_owned(), "correct it".to_owned());
        let mut both = local(false, 1);
        both.hooks.event_webhook = Some("http://127.0.0.1:1".to_owned());
        both.problems.insert(EventReceiver::Webhook.topic().work(), problem());
        book.add_changes(&both, None, &[], None, at(0));
        assert_eq!(book.waiting.keys().copied().collect::<Vec<_>>(), [EventReceiver::Command]);
        for number in 0..MAX_WAITING {
            both.problems.insert(format!("write file {number}"), problem());
        }
        book.add_changes(&both, None, &[], None, at(1));
        assert!(book.waiting.values().all(|queue| queue.len() == MAX_WAITING));
    }
}
