//! Asks the servers of both clusters, and makes the writes that `matriarch_core::cluster_switchover` decides.

use futures::future::join_all;
use matriarch_api::change::promotion::record_promotion;
use matriarch_core::cluster_switchover::{Answers, Duty, SwitchoverStep};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::problem::Kind;
use matriarch_config::{ClusterSwitchover, patch};
use matriarch_core::PartnerState;
use matriarch_dcs::{ClusterView, Moment, PeerAnswer};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::partner::question;
use crate::jobs::JobContext;
use crate::node::Node;

/// Time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest and the longest pause between two tries. It grows with the wait.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// After this wait, an operator is told.
const REPORT_DELAY: Duration = Duration::from_secs(10);
/// What an operator does if a member holds up the switchover.
const START_MEMBER: &str =
    "start or repair that member; matriarchctl promote-cluster takes writes without it, and may lose commits";

/// The work on a switchover between the clusters.
#[derive(Debug, Default)]
pub struct SwitchoverWorker {
    running: JoinSet<(anyhow::Result<()>, Option<Moment>)>,
    /// Since when the partner has lacked the last WAL.
    lacks_since: Option<Moment>,
    /// Since when this leader has had a step to make.
    since: Option<Moment>,
    /// Why the last try did not make it.
    obstacle: Option<String>,
}

impl SwitchoverWorker {
    /// Waits for the end of a try. Pends while none runs.
    pub async fn next(&mut self) {
        let Some(done) = self.running.join_next().await else { return std::future::pending().await };
        if let Ok((done, lacks_since)) = done {
            (self.obstacle, self.lacks_since) = (done.err().map(|error| format!("{error:#}")), lacks_since);
        }
    }
}

impl Node {
    /// Begins the next try, if this node leads and its cluster has a step to make.
    pub(super) fn continue_cluster_switchover(&mut self) {
        let (cluster, now) = (self.config.settings.cluster.clone(), Moment::now());
        let duty = Duty::of(&cluster, self.members.partner.has_offer());
        let leads = self.lease.state.borrow().leading().is_some();
        let worker = &mut self.members.partner.switchover;
        if !leads || (cluster.switchover().is_none() && duty.is_none()) {
            *worker = SwitchoverWorker::default();
            return self.problems.clear(Kind::FinishClusterSwitchover);
        }
        let waited = now.since(*worker.since.get_or_insert(now));
        let (obstacle, way_out) = match duty.is_some() {
            true => (worker.obstacle.clone(), START_MEMBER),
            false => {
                (Some("the partner cluster has not taken over".to_owned()), "run matriarchctl why there")
            }
        };
        let obstacle = obstacle
            .filter(|_| waited >= REPORT_DELAY)
            .map(|why| format!("neither cluster takes writes, because {why}"));
        self.problems.note(Kind::FinishClusterSwitchover, obstacle, way_out);
        let Some(duty) = duty.filter(|_| worker.running.is_empty()) else { return };
        let mut lacks_since = worker.lacks_since;
        let pause = if waited.is_zero() { waited } else { (waited / 20).clamp(PAUSES.0, PAUSES.1) };
        let context = self.context();
        self.members.partner.switchover.running.spawn(async move {
            tokio::time::sleep(pause).await;
            (try_step(&context, &duty, &mut lacks_since).await, lacks_since)
        });
    }
}

async fn try_step(context: &JobContext, duty: &Duty, lacks_since: &mut Option<Moment>) -> anyhow::Result<()> {
    let (me, cluster) = (&context.settings.node.name, &context.settings.cluster);
    // The write is guarded by the revision of these settings, so a step never rests on older ones.
    let (mut view, mut document) = (ClusterView::clone(&context.view), cluster.document.clone());
    ensure!(
        view.config.as_ref().is_some_and(|config| config.value == document),
        "the settings have just changed"
    );
    let ask = async |name: String| Some((name.clone(), ask_member(context, &name).await?));
    let members = join_all(duty.members_to_ask(me, &view).into_iter().map(ask)).await;
    let reply = question(&context.settings, &view).await;
    let answers = Answers {
        now: Moment::now(),
        members: members.into_iter().flatten().collect(),
        has_partner_primary: matches!(reply.answer.state, PartnerState::Primary(_)),
        partner_wal_end: reply.wal_end,
        offer: reply.offer,
    };
    match duty.next_step((me, &view, cluster), &answers, lacks_since).map_err(anyhow::Error::msg)? {
        SwitchoverStep::Offer(end, offered) => {
            ClusterSwitchover::write(Some(&offered), &mut document);
            write(context, &document).await?;
            tracing::info!("the partner cluster has all WAL, up to {end}, and may take over");
        }
        SwitchoverStep::Withdraw(end) => {
            promote(context, &view, document).await?;
            tracing::warn!(
                "the partner cluster did not get the WAL up to {end}, so this cluster takes writes again"
            );
        }
        SwitchoverStep::TakeOver(end, generations) => {
            generations.write(&mut document);
            view.config.iter_mut().for_each(|config| config.value.clone_from(&document));
            promote(context, &view, document).await?;
            tracing::warn!("the partner cluster has handed over at {end}, so this cluster is promoted");
        }
    }
    Ok(())
}

async fn promote(context: &JobContext, view: &ClusterView, mut document: Value) -> anyhow::Result<()> {
    patch::merge(&mut document, &json!({"standby_cluster": null}));
    record_promotion(view, &mut document);
    write(context, &document).await
}

async fn write(context: &JobContext, document: &Value) -> anyhow::Result<()> {
    let revision = context.view.config.as_ref().context("the store has no settings")?.revision;
    ensure!(context.dcs.write_config(document, Some(revision)).await?, "the settings have just changed");
    Ok(())
}

async fn ask_member(context: &JobContext, name: &str) -> Option<PeerAnswer> {
    let (name, member) = context.view.members.iter().find(|(member, _)| member.as_str() == name)?;
    let url = matriarch_dcs::url::call_url(member.api_url.as_deref()?, "patroni?fresh");
    let document = context.client.ask("GET", &url, None, ANSWER_TIMEOUT).await.ok()?.json()?;
    if !PeerAnswer::is_from(&document, &context.settings.node.scope, name) {
        return None;
    }
    PeerAnswer::read(&document)
}
