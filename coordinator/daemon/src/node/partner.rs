//! Asks the servers of the partner cluster for their role, and makes this cluster follow it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_core::{PartnerAnswer, PartnerState};
use matriarch_dcs::{Moment, SystemId, Timeline};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, replication};
use tokio::task::JoinSet;

use crate::node::Node;

/// Time limit for all queries to one server.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The highest timeline that a standby has seen. Its last restart point may be on an earlier one.
const STANDBY_TIMELINE: &str = "SELECT greatest(c.timeline_id, r.min_recovery_end_timeline, \
     (SELECT received_tli FROM pg_stat_wal_receiver)) FROM pg_control_checkpoint() AS c, pg_control_recovery() AS r";

/// The questions to the partner cluster.
#[derive(Debug, Default)]
pub struct Partner {
    asking: JoinSet<PartnerReply>,
    last: Option<PartnerReply>,
}

#[derive(Debug)]
struct PartnerReply {
    answer: PartnerAnswer,
    /// Host and port of the server that takes writes.
    primary: Option<(String, u16)>,
}

impl Partner {
    /// Waits for the next answer.
    pub async fn next(&mut self) {
        match self.asking.join_next().await {
            Some(reply) => self.last = reply.ok(),
            None => std::future::pending().await,
        }
    }

    /// Host and port of the primary in the last answer.
    pub fn primary(&self) -> Option<(String, u16)> {
        self.last.as_ref()?.primary.clone()
    }
}

impl Node {
    /// Returns the last answer. A partner that does not answer is reported, because it would keep this cluster from
    /// starting after a power failure.
    pub(super) fn partner_answer(&mut self) -> Option<PartnerAnswer> {
        let is_set = self.config.settings.cluster.partner_cluster.is_some();
        let last = &mut self.members.partner.last;
        last.take_if(|reply| !is_set || Moment::now().since(reply.answer.asked) > TIMEOUT * 10);
        let answer = last.as_ref().map(|reply| reply.answer.clone());
        let cause = match answer.as_ref().map(|answer| &answer.state) {
            Some(PartnerState::Unknown(why)) => Some(why.clone()),
            _ => None,
        };
        let way_out = "start its servers, let these members log in there, or correct partner_cluster";
        self.retries.state("reach the partner cluster", cause, way_out);
        answer
    }

    /// Begins a question to all servers of the partner, unless one is open.
    pub(super) fn ask_partner(&mut self) {
        let settings = &self.config.settings;
        let Some(partner) =
            settings.cluster.partner_cluster.as_ref().filter(|_| self.members.partner.asking.is_empty())
        else {
            return;
        };
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let own: Vec<_> = view.members.values().filter_map(|it| it.postgres_address()).collect();
        let hosts = partner.host.iter().flat_map(|hosts| hosts.split(',')).map(str::trim);
        let servers = hosts
            .filter(|host| !host.is_empty() && !own.contains(&((*host).to_owned(), partner.port)))
            .map(|host| settings.remote(host, partner.port));
        self.members.partner.asking.spawn(ask(servers.collect(), view.initialize.system_id()));
    }

    /// Copies `partner_cluster` to `standby_cluster` in the settings of the cluster.
    pub(super) async fn follow_partner(&self) -> anyhow::Result<()> {
        let config = self.store.watched.borrow().view.as_ref().and_then(|view| view.config.clone());
        let mut config = config.context("the store has no settings")?;
        let document = config.value.as_object_mut().context("the settings cannot be read")?;
        let Some(partner) = document.get("partner_cluster").cloned() else { return Ok(()) };
        // If an operator has changed the settings meanwhile, the write fails and the next cycle decides again.
        if document.insert("standby_cluster".to_owned(), partner.clone()) != Some(partner)
            && self.store.dcs.write_config(&config.value, Some(config.revision)).await?
        {
            tracing::warn!("the partner cluster has taken over, so this cluster is now its standby cluster");
        }
        Ok(())
    }
}

/// Returns the first primary that answers. Without one, most servers must answer: a single standby may have missed the
/// promotion.
async fn ask(servers: Vec<ConnectTarget>, cluster: Option<SystemId>) -> PartnerReply {
    let (asked, count) = (Moment::now(), servers.len());
    let mut questions: JoinSet<_> = servers
        .into_iter()
        .map(|server| async move {
            let state = tokio::time::timeout(TIMEOUT, ask_server(&server, cluster)).await;
            ((server.host, server.port), state.context("it does not answer").flatten())
        })
        .collect();
    let (mut standbys, mut failures) = (Vec::new(), Vec::new());
    while let Some(Ok((address, state))) = questions.join_next().await {
        match state {
            Ok(PartnerState::Standby(timeline)) => standbys.push(timeline),
            Ok(state) => {
                return PartnerReply { answer: PartnerAnswer { asked, state }, primary: Some(address) };
            }
            Err(error) => failures.push(format!("{}: {error:#}", address.0)),
        }
    }
    failures.sort();
    let state = match standbys.iter().max().filter(|_| standbys.len() * 2 > count) {
        Some(timeline) => PartnerState::Standby(*timeline),
        None if count == 0 => {
            PartnerState::Unknown("partner_cluster names only members of this cluster".to_owned())
        }
        None => PartnerState::Unknown(failures.join("; ")),
    };
    PartnerReply { answer: PartnerAnswer { asked, state }, primary: None }
}

async fn ask_server(server: &ConnectTarget, cluster: Option<SystemId>) -> anyhow::Result<PartnerState> {
    let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
    ensure!(cluster.is_none_or(|id| id == session.system_id()), "it has the data of another cluster");
    if session.is_in_recovery().await? {
        let rows = session.query(STANDBY_TIMELINE, &[]).await?;
        let timeline: i32 = rows.first().context("it reports no timeline")?.try_get(0)?;
        return Ok(PartnerState::Standby(Timeline(timeline.cast_unsigned())));
    }
    let history = replication::timeline_history(&session).await?;
    let switches = history.switches.iter().map(|switch| (switch.timeline, switch.at)).collect();
    Ok(PartnerState::Primary { timeline: history.timeline, switches, settled: history.settled })
}
