//! Notices that the cluster takes no writes, for the events `no_writes` and `writes_again`. It asks `/primary`, as a
//! load balancer does, because the store still names a dead leader until its lease ends.

use std::time::Duration;

use matriarch_api::health;
use matriarch_api::status::NodeStatus;
use matriarch_config::NodeName;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Moment};
use matriarch_member::service::ServiceName;
use tokio::task::JoinSet;

use crate::background::Background;
use crate::events::{Events, WriteState};
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_millis(500);
/// The same while nobody receives events.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// A health check waits up to 0.5 s for a promotion.
const TIMEOUT: Duration = Duration::from_millis(900);
/// A shorter outage is an ordinary switchover or failover, which has its own event.
const MIN_OUTAGE: Duration = Duration::from_secs(3);

/// The status code of `/primary` on each member that answers.
type Answers = Vec<(NodeName, u16)>;

pub struct Outages {
    events: Events,
    /// Since when no member has answered as the primary.
    since: Option<Moment>,
}

impl Outages {
    pub const fn new(events: Events) -> Self {
        Self { events, since: None }
    }
}

impl Service for Outages {
    const NAME: ServiceName = ServiceName::Outages;
    const DELAY: Duration = INTERVAL;

    async fn pass(&mut self, background: &Background) -> Outcome {
        if !background.settings().postgres.hooks.has_receiver() {
            self.since = None;
            return Ok(IDLE_INTERVAL);
        }
        let (status, view, asked) = (background.status(), background.view(), Moment::now());
        // A failover may end before the question to a dead leader has timed out.
        self.events.note_no_primary(self.since.or(Some(asked)));
        let answers = background.ask_members(&status, &view).await;
        let sessions = &status.postgres.sessions;
        let is_expected = !status.settings.standby_cluster && view.initialize.system_id().is_some();
        if let Some(waits) = sessions.waits.as_ref().filter(|_| sessions.is_stalled) {
            let duration = Duration::from_secs(sessions.longest_wait).max(MIN_OUTAGE);
            self.events
                .note_writes(WriteState::Stopped { cause: format!("{waits} on {}", status.name), duration });
        } else if !is_expected || answers.iter().any(|(_, code)| *code == health::OK) {
            self.since = None;
            self.events.note_writes(WriteState::Working);
        } else {
            let duration = Moment::now().since(*self.since.get_or_insert(asked));
            // Of the members that reach each other, the first by name reports it.
            let runs_matriarch =
                |name| view.members.get(name).is_some_and(|member| member.matriarch.is_some());
            if duration >= MIN_OUTAGE
                && !answers.iter().any(|(name, _)| *name < status.name && runs_matriarch(name))
            {
                self.events
                    .note_writes(WriteState::Stopped { cause: cause(&status, &view, &answers), duration });
            }
        }
        self.events.note_no_primary(self.since);
        Ok(INTERVAL)
    }
}

impl Background {
    /// Asks all members at once, unless this one takes writes.
    async fn ask_members(&self, status: &NodeStatus, view: &ClusterView) -> Answers {
        let own = health::check("/primary", "", status, Moment::now());
        let mut calls = JoinSet::new();
        // In failsafe mode the leader may have no record.
        let listed = view.members.iter().filter_map(|(name, member)| Some((name, member.api_url.as_ref()?)));
        let all: std::collections::BTreeMap<_, _> =
            view.failsafe.members.iter().flatten().chain(listed).collect();
        for (name, url) in all.into_iter().filter(|(name, _)| own != health::OK && **name != status.name) {
            let (client, name, url) = (self.client.clone(), name.clone(), call_url(url, "primary"));
            calls.spawn(async move { Some((name, client.ask("GET", &url, None, TIMEOUT).await.ok()?.code)) });
        }
        calls.join_all().await.into_iter().flatten().chain([(status.name.clone(), own)]).collect()
    }
}

fn cause(status: &NodeStatus, view: &ClusterView, answers: &Answers) -> String {
    let me = &status.name;
    let Some(leader) = view.leader.as_ref().map(|leader| &leader.name) else {
        return format!("there is no leader ({me}: {})", status.why.because);
    };
    match view.leader_member() {
        _ if leader == me => format!("{me} does not accept writes ({})", status.why.because),
        _ if answers.len() == 1 && view.members.len() > 2 => {
            format!("{me} reaches no other member, so it may only be cut off itself")
        }
        Some(member) if answers.iter().any(|(name, _)| name == leader) => {
            format!("the leader {leader} does not accept writes (state: {})", member.state)
        }
        _ => format!("the leader {leader} does not answer {me}"),
    }
}
