//! The part of the two leaders in `switchover --to-cluster`. Each step starts from the settings and from what the
//! servers answer, so the next leader of either cluster can make it (docs/src/decisions/0160-partner-cluster.md).
//!
//! ```text
//! matriarchctl      demotes the cluster, and records the switchover in the same write
//! demoted leader    finds the end of its WAL; offers it when the partner has that WAL, or else takes writes again
//! partner's leader  promotes its cluster when each member that may lead has that WAL
//! ```

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::problem::Kind;
use matriarch_config::{ClusterSwitchover, patch};
use matriarch_core::PartnerState;
use matriarch_dcs::{ClusterView, Lsn, Moment, PeerAnswer};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::partner::question;
use crate::jobs::JobContext;
use crate::node::Node;

/// How long the partner may take to receive the last WAL.
const WAL_TIMEOUT: Duration = Duration::from_secs(20);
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
    running: JoinSet<anyhow::Result<()>>,
    /// Since when this leader has had a step to make.
    since: Option<Moment>,
    /// Why the last try did not make it.
    obstacle: Option<String>,
}

impl SwitchoverWorker {
    /// Waits for the end of a try. Pends while none runs.
    pub async fn next(&mut self) {
        let Some(done) = self.running.join_next().await else { return std::future::pending().await };
        self.obstacle = done.ok().and_then(Result::err).map(|error| format!("{error:#}"));
    }
}

impl Node {
    /// Begins the next try, if this node leads and its cluster has a step to make.
    pub(super) fn continue_cluster_switchover(&mut self) {
        let (cluster, now) = (self.config.settings.cluster.clone(), Moment::now());
        let own = cluster.switchover().filter(|own| own.wal_end.is_none());
        let is_offered = cluster.standby_cluster.is_some() && self.members.partner.has_offer();
        let leads = self.lease.state.borrow().leading().is_some();
        let worker = &mut self.members.partner.switchover;
        if !leads || (cluster.switchover().is_none() && !is_offered) {
            *worker = SwitchoverWorker::default();
            return self.problems.clear(Kind::FinishClusterSwitchover);
        }
        let waited = now.since(*worker.since.get_or_insert(now));
        let has_step = own.is_some() || is_offered;
        let (obstacle, way_out) = match has_step {
            true => (worker.obstacle.clone(), START_MEMBER),
            false => {
                (Some("the partner cluster has not taken over".to_owned()), "run matriarchctl why there")
            }
        };
        let obstacle = obstacle
            .filter(|_| waited >= REPORT_DELAY)
            .map(|why| format!("neither cluster takes writes, because {why}"));
        self.problems.note(Kind::FinishClusterSwitchover, obstacle, way_out);
        if !has_step || !worker.running.is_empty() {
            return;
        }
        let pause = if waited.is_zero() { waited } else { (waited / 20).clamp(PAUSES.0, PAUSES.1) };
        let context = self.context();
        self.members.partner.switchover.running.spawn(async move {
            tokio::time::sleep(pause).await;
            // The write is guarded by the revision of these settings, so a step never rests on older ones.
            let stored = context.view.config.as_ref().map(|config| &config.value);
            ensure!(stored == Some(&cluster.document), "the settings have just changed");
            ensure!(!cluster.pause, "this cluster is paused");
            match own {
                Some(own) => hand_over(&context, own).await,
                None => take_over(&context).await,
            }
        });
    }
}

/// Offers the partner to promote itself, once it has the last WAL. Until then this cluster can still take writes again.
async fn hand_over(context: &JobContext, mut switchover: ClusterSwitchover) -> anyhow::Result<()> {
    let me = context.settings.node.name.as_str();
    let own = standby_wal_end(context, me).await?;
    // If the primary was lost, any standby may be the only one with a commit.
    let mut end = own;
    for name in switchover.standbys.iter().filter(|_| switchover.primary != me) {
        end = end.max(standby_wal_end(context, name).await?);
    }
    let (mut document, deadline) = (context.settings.cluster.document.clone(), Moment::now() + WAL_TIMEOUT);
    loop {
        let reply = question(&context.settings, &context.view).await;
        ensure!(
            !matches!(reply.answer.state, PartnerState::Primary(_)),
            "the partner cluster was promoted by hand"
        );
        if reply.wal_end >= end {
            switchover.wal_end = Some(end.0);
            ClusterSwitchover::write(Some(&switchover), &mut document);
            write(context, &document).await?;
            tracing::info!("the partner cluster has all WAL, up to {end}, and may take over");
            return Ok(());
        }
        if Moment::now() >= deadline {
            break;
        }
        tokio::time::sleep(PAUSES.0).await;
    }
    ensure!(own >= end, "neither the partner cluster nor {me} has the WAL up to {end}");
    promote(context, &context.view, document).await?;
    tracing::warn!("the partner cluster did not get the WAL up to {end}, so this cluster takes writes again");
    Ok(())
}

/// Promotes this cluster if the partner has offered that. A standby cluster has no sync record, so a failover may
/// choose any member that may lead: each must have the WAL.
async fn take_over(context: &JobContext) -> anyhow::Result<()> {
    let offer = question(&context.settings, &context.view)
        .await
        .offer
        .context("the partner cluster has withdrawn")?;
    let end = Lsn(offer.wal_end.context("the partner cluster is still looking for the end of its WAL")?);
    for (name, member) in &context.view.members {
        if member.tags.may_lead() || *name == context.settings.node.name {
            let answer = ask_member(context, name.as_str()).await;
            ensure!(answer.is_some_and(|it| it.wal_at_least() >= end), "{name} lacks the WAL up to {end}");
        }
    }
    // The new generation must follow all those of the partner, even if this cluster has not copied the last one yet.
    let mut view = ClusterView::clone(&context.view);
    let config = view.config.as_mut().context("the store has no settings")?;
    offer.generations.write(&mut config.value);
    let document = config.value.clone();
    promote(context, &view, document).await?;
    tracing::warn!("the partner cluster has handed over at {end}, so this cluster is promoted");
    Ok(())
}

async fn promote(context: &JobContext, view: &ClusterView, mut document: Value) -> anyhow::Result<()> {
    patch::merge(&mut document, &json!({"standby_cluster": null}));
    matriarch_api::record_promotion(view, &mut document);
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

/// Returns the end of a member's WAL, if it runs as a standby and can tell it.
async fn standby_wal_end(context: &JobContext, name: &str) -> anyhow::Result<Lsn> {
    let answer =
        ask_member(context, name).await.filter(|answer| !answer.primary && answer.replayed > Some(Lsn(0)));
    answer
        .and_then(|answer| answer.wal_end?.known())
        .with_context(|| format!("{name} does not report where its WAL ends"))
}
