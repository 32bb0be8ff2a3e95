//! Handles switchover and failover requests: checks if they are possible (as in Patroni), writes
//! the request to the store, and waits for the result.

use std::time::Duration;

use matriarch_api::command::{CommandReply, ReplyBody, SwitchoverRequest};
use matriarch_api::documents::{WhyDocument, is_sync_standby};
use matriarch_api::problem::Kind;
use matriarch_config::{ClusterConfig, NodeName, SynchronousMode};
use matriarch_core::slots::{left_behind_text, missing_on_member};
use matriarch_core::sync::candidate::may_lead_by_votes;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Failover, Member, PeerAnswer, Revision, StoreError};
use tokio::task::JoinSet;

use crate::rest::CommandRunner;

/// Timeout for the status of a member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the status of a candidate. A busy one must not make a switchover impossible, and the
/// answer of one of them is enough.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a switchover waits until a candidate has the logical slots of the leader.
const SLOT_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer the answer waits for a smoke test. `matriarchctl` waits for it by 10 s longer than
/// [`result_timeout`].
const SMOKE_TEST: Duration = Duration::from_secs(5);
/// Interval between two checks of the candidates.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A revision that no view reaches. With it, only a new epoch ends the wait for the result.
const NEVER: Revision = Revision(i64::MAX);

/// Words for the answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HandoverWords {
    noun: &'static str,
    title: &'static str,
    past: &'static str,
    past_title: &'static str,
}

const SWITCHOVER: HandoverWords =
    HandoverWords { noun: "switchover", title: "Switchover", past: "switched", past_title: "Switched" };
const FAILOVER: HandoverWords =
    HandoverWords { noun: "failover", title: "Failover", past: "failed", past_title: "Failed" };

/// Reason for refusing a candidate with too low settings. It would stop at its promotion.
const LOW_SETTINGS: &str = ": its settings, such as max_connections, are lower than the primary's, so restart it first (matriarchctl restart)";

const STILL_OPEN: &str = ": the request stands, and is carried out when the leader is ready; matriarchctl flush CLUSTER \
    switchover cancels it, and matriarchctl failover does not wait";

impl CommandRunner {
    /// Checks the request, writes it, and waits for the result.
    pub(super) async fn hand_over(&self, view: ClusterView, request: SwitchoverRequest) -> CommandReply {
        // A failover request that names the leader is a switchover, as in Patroni.
        let action = if request.leader.is_some() { SWITCHOVER } else { FAILOVER };
        let has_site =
            |site: &&String| view.members.values().any(|member| member.site.as_ref() == Some(*site));
        if let Some(site) = request.site.as_ref().filter(|site| !has_site(site)) {
            return CommandReply::text(
                412,
                format!("switchover is not possible: can not find members in site {site}"),
            );
        }
        if request.scheduled_at.is_none() {
            let possible = match candidates(&view, &request, action) {
                Ok(members) => self.check_candidates(&view, members, action).await.map_err(|why| {
                    format!("{} is not possible: no good candidates have been found{why}", action.noun)
                }),
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = possible {
                return CommandReply::text(412, refusal);
            }
            if action == SWITCHOVER
                && let Some(lacking) = self.slots_left_behind(&view, &request).await
            {
                return CommandReply::text(412, format!("switchover is not possible: {lacking}"));
            }
        }
        let record = Failover {
            leader: request.leader,
            candidate: request.candidate,
            site: request.site,
            scheduled_at: request.scheduled_at.map(|(_, text)| text),
            reason: None,
        };
        let has_test = action == SWITCHOVER && self.has_smoke_test(&view);
        if !self.write(&record, &view).await {
            return CommandReply::text(503, "failed to write failover key into DCS");
        }
        if record.scheduled_at.is_some() {
            return CommandReply::text(202, format!("{} scheduled", action.title));
        }
        let end = tokio::time::Instant::now() + result_timeout(&view) + SMOKE_TEST;
        let mut reply = self.wait_for_result(&view, &record, action).await;
        if let (503, ReplyBody::Text(text)) = (reply.code, &mut reply.body) {
            text.extend(self.refusal(&view).await.map(|cause| format!(": {cause}")));
        }
        if reply.code != 200 || !has_test {
            return reply;
        }
        let unknown = "Switchover status unknown: the smoke test of the new leader has not ended yet, and the old \
                       leader may lead again. Run matriarchctl why";
        let tested = tokio::time::timeout_at(end, self.wait_for_smoke_test(&view)).await;
        tested.unwrap_or_else(|_| CommandReply::text(503, unknown))
    }

    /// Asks the leader why it has deleted a request that was written after this view.
    async fn refusal(&self, before: &ClusterView) -> Option<String> {
        let url = call_url(before.leader_member()?.api_url.as_deref()?, "why");
        // The leader publishes its reason after the deletion.
        tokio::time::sleep(POLL_INTERVAL).await;
        let answer = self.client.ask("GET", &url, None, TIMEOUT).await.ok()?.json()?;
        let refusal = serde_json::from_value::<WhyDocument>(answer).ok()?.refusal?;
        (refusal.revision > before.revision.0).then_some(refusal.cause)
    }

    /// Adds a line to a successful answer for each PgBouncer that this node cannot control. Its clients
    /// may still go to the old primary.
    pub(super) fn with_pgbouncer_warnings(&self, mut reply: CommandReply) -> CommandReply {
        if let (200 | 202, ReplyBody::Text(text)) = (reply.code, &mut reply.body) {
            for problem in self.problems.of_kinds(&[Kind::RoutePgBouncer, Kind::PausePgBouncer]) {
                let (work, cause) = (problem.topic().work(), problem.cause);
                text.push_str(&format!(
                    "\nWarning: clients may get errors. This node cannot {work}: {cause}"
                ));
            }
        }
        reply
    }

    /// True if the settings of the cluster or the file of this node have a smoke test.
    fn has_smoke_test(&self, view: &ClusterView) -> bool {
        let shared = view.config.as_ref().map(|config| matriarch_config::Hooks::of_cluster(&config.value));
        let own = self.local.as_ref().and_then(|local| Some(local.source.load().ok()?.node.hooks));
        shared.into_iter().chain(own).any(|hooks| hooks.smoke_test.is_some())
    }

    /// Waits until the new leader has passed or failed its smoke test. After a failure, the old one may lead again
    /// within a fraction of a second, so each view is checked.
    async fn wait_for_smoke_test(&self, before: &ClusterView) -> CommandReply {
        let (mut seen, former) =
            (self.seen.clone(), before.leader.as_ref().map(|leader| leader.name.as_str()));
        let failure = |view: &ClusterView| {
            let request = view.failover.as_ref().map(|request| &request.value);
            let back = request.filter(|request| request.candidate.as_deref() == former);
            back.and_then(|request| request.reason.clone()).or_else(|| {
                let leader = view.leader.as_ref().filter(|leader| Some(leader.name.as_str()) == former)?;
                Some(format!("{} leads again: see matriarchctl history", leader.name))
            })
        };
        // The watched view may still show the time before the switchover.
        let _ =
            seen.wait_for(|seen| seen.view.as_ref().is_some_and(|view| view.epoch() > before.epoch())).await;
        let failed = async {
            let seen = seen.wait_for(|seen| seen.view.as_deref().and_then(failure).is_some()).await.ok()?;
            failure(seen.view.as_deref()?)
        };
        tokio::select! {
            biased;
            Some(why) = failed => CommandReply::text(503, format!("Switchover failed: {why}")),
            passed = self.wait_until_tested() => passed,
        }
    }

    /// Waits until the leader lets clients in.
    async fn wait_until_tested(&self) -> CommandReply {
        loop {
            let view = self.seen.borrow().view.clone().unwrap_or_default();
            let url = view.leader_member().and_then(|member| member.api_url.as_deref());
            let name = view.leader.as_ref().map(|leader| leader.name.to_string()).unwrap_or_default();
            let answer = match url {
                Some(url) => self.client.ask("GET", url, None, TIMEOUT).await.ok(),
                None => None,
            };
            if let Some(document) = answer.and_then(|answer| answer.json()) {
                // No test runs on the leader of a standby cluster.
                let role = document.get("role").and_then(serde_json::Value::as_str);
                if document.pointer("/patroni/untested").is_none()
                    && matches!(role, Some("primary" | "standby_leader"))
                {
                    return CommandReply::text(200, format!("Successfully switched over to \"{name}\""));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn write(&self, record: &Failover, view: &ClusterView) -> bool {
        let guard = view.failover.as_ref().map(|failover| failover.revision);
        match self.dcs.write_failover(record, guard).await {
            Ok(written) => written,
            // The write may have succeeded, so read the store.
            Err(StoreError::Unknown(_)) => match self.dcs.load().await {
                Ok(view) => view.failover.is_some_and(|failover| failover.value == *record),
                Err(_) => false,
            },
            Err(error) => {
                tracing::warn!("the request for a switchover could not be written: {error}");
                false
            }
        }
    }

    /// Succeeds if at least one of these members answers and may become leader. Otherwise returns a
    /// reason, if one is known.
    async fn check_candidates(
        &self,
        view: &ClusterView,
        members: Vec<Member>,
        action: HandoverWords,
    ) -> Result<(), String> {
        let mut why = String::new();
        let mut queries = JoinSet::new();
        for url in members.into_iter().filter_map(|member| member.api_url) {
            let client = self.client.clone();
            queries.spawn(async move {
                let answer = client.ask("GET", &url, None, CANDIDATE_TIMEOUT).await.ok()?;
                PeerAnswer::read(&answer.json()?)
            });
        }
        while let Some(answer) = queries.join_next().await {
            let Ok(Some(peer)) = answer else { continue };
            if peer.limits.low_settings && action == SWITCHOVER {
                LOW_SETTINGS.clone_into(&mut why);
            } else if let Some(unfit) =
                view.handicap(peer.limits.unfit.as_ref()).filter(|_| action == SWITCHOVER)
            {
                why = format!(": {}", matriarch_core::Obstacle::Unfit(unfit.clone()));
            } else if can_run(&peer) && may_lead(&peer) {
                return Ok(());
            }
        }
        Err(why)
    }

    /// The logical slots that no candidate has, after waiting for Postgres to synchronise them.
    async fn slots_left_behind(&self, view: &ClusterView, request: &SwitchoverRequest) -> Option<String> {
        let cluster = ClusterConfig::from_document(&view.config.as_ref()?.value).0;
        let end = tokio::time::Instant::now() + SLOT_SYNC_TIMEOUT;
        loop {
            let lacking = self.missing_slots_text(view, &cluster, request).await?;
            if tokio::time::Instant::now() >= end {
                return Some(lacking);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes the missing logical slots of the candidates. `None` if one candidate has all
    /// slots.
    async fn missing_slots_text(
        &self,
        view: &ClusterView,
        cluster: &ClusterConfig,
        request: &SwitchoverRequest,
    ) -> Option<String> {
        let leader = view.leader.as_ref().map(|leader| &leader.name)?;
        let leader_slots = self.answer(view.members.get(leader)?).await?.logical_slots?;
        // Slots may have been created after the view was read.
        let known = self.seen.borrow().view.clone();
        let view = known.as_deref().unwrap_or(view);
        let target = Failover {
            candidate: request.candidate.clone(),
            site: request.site.clone(),
            ..Failover::default()
        };
        let mut texts = Vec::new();
        for (name, member) in
            view.members.iter().filter(|(name, it)| *name != leader && target.allows(name, it))
        {
            let Some(answer) = self.answer(member).await.filter(may_lead) else { continue };
            let lacking =
                missing_on_member(cluster, view, Some(&leader_slots), answer.logical_slots.as_ref());
            if lacking.is_empty() {
                return None;
            }
            texts.push(left_behind_text(name.as_str(), &lacking));
        }
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    async fn answer(&self, member: &Member) -> Option<PeerAnswer> {
        let answer = self.client.ask("GET", member.api_url.as_deref()?, None, TIMEOUT).await.ok()?;
        PeerAnswer::read(&answer.json()?)
    }

    async fn wait_for_result(
        &self,
        before: &ClusterView,
        record: &Failover,
        action: HandoverWords,
    ) -> CommandReply {
        let time_limit = result_timeout(before);
        let unknown = || {
            let open =
                self.seen.borrow().view.as_ref().is_some_and(|view| {
                    view.failover.as_ref().is_some_and(|failover| failover.value == *record)
                });
            let note = if open { STILL_OPEN } else { "" };
            CommandReply::text(503, format!("{} status unknown{note}", action.title))
        };
        let outcome = tokio::time::timeout(time_limit, async {
            let mut watch = HandoverWatch::new(before, record.candidate.as_deref(), action);
            // The watched view may not show our write yet, so read the store.
            if let Ok(view) = self.dcs.load().await {
                watch.written = view.revision;
                if let Some(reply) = watch.result(&view) {
                    return Some(reply);
                }
                watch.written = view.failover.map_or(NEVER, |failover| failover.revision);
            }
            let mut seen = self.seen.clone();
            let decided =
                |seen: &matriarch_dcs::WatchedView| seen.view.as_ref().and_then(|view| watch.result(view));
            let last = seen.wait_for(|seen| decided(seen).is_some()).await.ok()?;
            decided(&last)
        });
        outcome.await.ok().flatten().unwrap_or_else(unknown)
    }
}

/// Patroni waits for twice the larger of 10 s and `loop_wait`.
fn result_timeout(view: &ClusterView) -> Duration {
    let loop_wait =
        view.config.as_ref().map(|config| ClusterConfig::from_document(&config.value).0.loop_wait);
    2 * loop_wait.unwrap_or_default().max(Duration::from_secs(10))
}

/// Returns the members to ask, or why there are none.
fn candidates(
    view: &ClusterView,
    request: &SwitchoverRequest,
    action: HandoverWords,
) -> Result<Vec<Member>, String> {
    let leader = view.leader.as_ref().map(|leader| &leader.name);
    if let Some(named) = &request.leader
        && leader.is_none_or(|leader| leader.as_str() != named)
    {
        return Err("leader name does not match".to_owned());
    }
    let synchronous = view.modes().synchronous == SynchronousMode::On;
    let settings =
        view.config.as_ref().map(|it| ClusterConfig::from_document(&it.value).0).unwrap_or_default();
    let is_listed = |name: &str| is_sync_standby(view, name) || may_lead_by_votes(&settings, view, name);
    if let Some(candidate) = &request.candidate {
        if action == SWITCHOVER && synchronous && !is_listed(candidate) {
            return Err("candidate name does not match with sync_standby".to_owned());
        }
        let member = view.members.iter().find(|(name, _)| name.as_str() == candidate);
        return member.map(|(_, member)| vec![member.clone()]).ok_or("candidate does not exists".to_owned());
    }
    let chosen = |wanted: &dyn Fn(&NodeName) -> bool| -> Vec<Member> {
        let others = view.members.iter().filter(|(name, _)| Some(*name) != leader && wanted(name));
        others
            .map(|(_, it)| it.clone())
            .filter(|it| request.site.is_none() || it.site == request.site)
            .collect()
    };
    let (members, problem) = if synchronous {
        (chosen(&|name| is_listed(name.as_str())), "can not find sync_standby")
    } else {
        (chosen(&|_| true), "cluster does not have members except leader")
    };
    if members.is_empty() {
        let place = request.site.as_ref().map(|site| format!(" in site {site}")).unwrap_or_default();
        return Err(format!("{} is not possible: {problem}{place}", action.noun));
    }
    Ok(members)
}

/// Returns true if the server runs, or will recover a restored backup when it becomes leader.
fn can_run(peer: &PeerAnswer) -> bool {
    peer.wal_end.is_some() || peer.limits.restored_backup
}

/// Returns true unless the member's tags, watchdog or settings keep it from becoming leader.
fn may_lead(peer: &PeerAnswer) -> bool {
    peer.tags.may_lead() && !peer.limits.watchdog_failed && peer.limits.withheld.is_none()
}

/// Finds the result of a request in a view.
struct HandoverWatch<'a> {
    /// The leader at the time of the request.
    before: Option<&'a NodeName>,
    /// An epoch that started after this revision is new.
    since: i64,
    candidate: Option<&'a str>,
    action: HandoverWords,
    /// Revision of the request. Older views do not contain it.
    written: Revision,
}

impl<'a> HandoverWatch<'a> {
    fn new(before: &'a ClusterView, candidate: Option<&'a str>, action: HandoverWords) -> Self {
        let since = before.leader.as_ref().map_or(before.revision.0, |leader| leader.epoch.0);
        let leader = before.leader.as_ref().map(|leader| &leader.name);
        Self { before: leader, since, candidate, action, written: NEVER }
    }

    /// Returns the result if another leader has a new epoch, or if the request was removed while
    /// the old leader continues. Without a leader, the result is open.
    fn result(&self, view: &ClusterView) -> Option<CommandReply> {
        let leader = view.leader.as_ref()?;
        let is_new = leader.epoch.0 > self.since;
        let name = &leader.name;
        if is_new && self.before != Some(name) {
            let (past, title) = (self.action.past, self.action.past_title);
            return Some(match self.candidate {
                Some(candidate) if candidate != name.as_str() => {
                    CommandReply::text(200, format!("{title} over to \"{name}\" instead of \"{candidate}\""))
                }
                _ => CommandReply::text(200, format!("Successfully {past} over to \"{name}\"")),
            });
        }
        let ended = view.failover.is_none() && (is_new || view.revision >= self.written);
        ended.then(|| CommandReply::text(503, format!("{} failed", self.action.title)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use matriarch_dcs::{Epoch, Leader, PeerLimits, SyncState, Versioned};
    use serde_json::{Value, json};

    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn view(leader: Option<(&str, i64)>, config: Value) -> ClusterView {
        let member = Member { api_url: Some("http://127.0.0.1:1/patroni".to_owned()), ..Member::default() };
        ClusterView {
            revision: Revision(50),
            leader: leader.map(|(who, epoch)| Leader {
                name: name(who),
                epoch: Epoch(epoch),
                revision: Revision(epoch),
                lease: 1,
            }),
            members: BTreeMap::from([(name("a"), member.clone()), (name("b"), member)]),
            config: Some(Versioned { value: config, revision: Revision(1) }),
            ..ClusterView::default()
        }
    }

    fn request(leader: Option<&str>, candidate: Option<&str>) -> SwitchoverRequest {
        SwitchoverRequest {
            leader: leader.map(str::to_owned),
            candidate: candidate.map(str::to_owned),
            site: None,
            scheduled_at: None,
        }
    }

    fn refusal(view: &ClusterView, leader: Option<&str>, candidate: Option<&str>) -> String {
        let action = if leader.is_some() { SWITCHOVER } else { FAILOVER };
        candidates(view, &request(leader, candidate), action).unwrap_err()
    }

    /// P088, P091, P092: the checks, in the order and with the texts of Patroni.
    #[test]
    fn impossible_requests_are_refused_in_patronis_words() {
        let plain = view(Some(("a", 7)), json!({}));
        assert_eq!(refusal(&plain, Some("b"), Some("nobody")), "leader name does not match");
        assert_eq!(refusal(&plain, Some("a"), Some("nobody")), "candidate does not exists");
        assert_eq!(refusal(&plain, None, Some("nobody")), "candidate does not exists");
        assert_eq!(refusal(&view(None, json!({})), Some("a"), None), "leader name does not match");
        let mut alone = plain.clone();
        alone.members.remove(&name("b"));
        assert_eq!(
            refusal(&alone, Some("a"), None),
            "switchover is not possible: cluster does not have members except leader"
        );
        let mut sync = view(Some(("a", 7)), json!({"synchronous_mode": true}));
        let no_sync = "candidate name does not match with sync_standby";
        assert_eq!(refusal(&sync, Some("a"), Some("b")), no_sync);
        assert_eq!(refusal(&sync, Some("a"), None), "switchover is not possible: can not find sync_standby");
        assert!(candidates(&sync, &request(None, Some("b")), FAILOVER).is_ok(), "a failover may lose writes");
        let standbys = ["B".to_owned()].into();
        let state = SyncState { leader: Some("a".to_owned()), quorum: 0, standbys, whole: None };
        sync.sync = Some(Versioned { value: state, revision: Revision(2) });
        assert_eq!(candidates(&sync, &request(Some("a"), Some("b")), SWITCHOVER).unwrap().len(), 1);
        assert_eq!(candidates(&sync, &request(Some("a"), None), SWITCHOVER).unwrap().len(), 1);
    }

    #[test]
    fn tags_and_watchdog_keep_a_member_from_leading() {
        let peer = |tags: Value, watchdog_failed: bool| PeerAnswer {
            tags: serde_json::from_value(tags).unwrap(),
            limits: PeerLimits { watchdog_failed, ..PeerLimits::default() },
            ..PeerAnswer::default()
        };
        assert!(may_lead(&peer(json!({"failover_priority": 1}), false)));
        assert!(!may_lead(&peer(json!({"failover_priority": 0}), false)));
        assert!(!may_lead(&peer(json!({"failover_priority": "0"}), false)));
        assert!(may_lead(&peer(json!({"nofailover": false, "failover_priority": 0}), false)));
        assert!(!may_lead(&peer(json!({"nofailover": true}), false)));
        assert!(!may_lead(&peer(json!({}), true)));
        let withheld = Some("matriarch-fencer is missing".to_owned());
        assert!(!may_lead(&PeerAnswer {
            limits: PeerLimits { withheld, ..PeerLimits::default() },
            ..PeerAnswer::default()
        }));
    }

    fn result(before: &ClusterView, after: &ClusterView, candidate: Option<&str>) -> Option<String> {
        let mut watch = HandoverWatch::new(before, candidate, SWITCHOVER);
        watch.written = Revision(60);
        watch.result(after).map(|reply| match reply.body {
            matriarch_api::command::ReplyBody::Text(text) => format!("{} {text}", reply.code),
            matriarch_api::command::ReplyBody::Json(_) => unreachable!("outcomes are text"),
        })
    }

    /// P086, P094, P113.
    #[test]
    fn the_outcome_is_told_from_epochs_and_never_from_old_views() {
        let before = view(Some(("a", 7)), json!({}));
        let at = |leader: Option<(&str, i64)>, revision: i64, pending: bool| {
            let failover = Failover::default();
            let failover = pending.then_some(Versioned { value: failover, revision: Revision(60) });
            ClusterView { revision: Revision(revision), failover, ..view(leader, json!({})) }
        };
        let says = |view: &ClusterView, candidate| result(&before, view, candidate);
        let won = Some("200 Successfully switched over to \"b\"".to_owned());
        assert_eq!(says(&at(Some(("b", 70)), 70, true), None), won);
        assert_eq!(says(&at(Some(("b", 70)), 70, false), Some("b")), won);
        let other = Some("200 Switched over to \"b\" instead of \"c\"".to_owned());
        assert_eq!(says(&at(Some(("b", 70)), 70, true), Some("c")), other);
        let failed = Some("503 Switchover failed".to_owned());
        assert_eq!(says(&at(Some(("a", 7)), 61, false), None), failed);
        assert_eq!(says(&at(Some(("a", 70)), 70, false), None), failed);
        assert_eq!(says(&at(Some(("a", 7)), 61, true), None), None, "still pending");
        assert_eq!(says(&at(None, 61, false), None), None, "there is no leader yet");
        assert_eq!(says(&at(Some(("a", 7)), 55, false), None), None, "older than the request");
        assert_eq!(says(&at(Some(("b", 3)), 40, false), None), None, "an epoch before this one");
        let vacant = view(None, json!({}));
        assert_eq!(result(&vacant, &at(Some(("a", 40)), 45, false), None), None, "ended before the request");
        assert_eq!(
            result(&vacant, &at(Some(("a", 55)), 61, false), None).unwrap(),
            "200 Successfully switched over to \"a\""
        );
    }
}
