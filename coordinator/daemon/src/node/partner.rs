//! Asks the servers of the partner cluster for their role, generations and members, and records what they say.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_config::{ClusterConfig, Generations, StandbyCluster};
use matriarch_core::{CHOOSE_CLUSTER, PartnerAnswer, PartnerPrimary, PartnerState};
use matriarch_dcs::{Lsn, Moment, SystemId};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, replication, waldump};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::node::Node;
use crate::settings::{GENERATIONS, HOSTS};

/// Time limit for all queries to one server.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The name of the oldest WAL segment, and the size of a segment. The rewind role may run this form of `pg_ls_dir`.
const OLDEST_SEGMENT: &str = "SELECT name, pg_size_bytes(current_setting('wal_segment_size')) \
    FROM pg_ls_dir('pg_wal', true, false) AS name WHERE name ~ '^[0-9A-F]{24}$' ORDER BY substr(name, 9) LIMIT 1";
/// Names in the list of retries.
const REACH: &str = "reach the partner cluster";
const AGREE: &str = "agree with the partner cluster on which one leads";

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
    /// The major version of a server, if it is not that of this node.
    other_version: Option<u32>,
}

/// What a question needs to know about this cluster.
#[derive(Debug, Clone)]
struct OwnCluster {
    system_id: Option<SystemId>,
    major: u32,
    generations: Generations,
    /// True if it follows the partner, and can get WAL only by streaming.
    only_streams: bool,
}

/// The answer of one server.
struct ServerAnswer {
    primary: Option<PartnerPrimary>,
    other_version: Option<u32>,
    generations: Generations,
    /// The hosts of its cluster, its own first. Empty if it does not tell them.
    hosts: Vec<String>,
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
    /// Returns the last answer, and reports a partner that needs a person. One that does not answer would keep this
    /// cluster from starting after a power failure.
    pub(super) fn partner_answer(&mut self) -> Option<PartnerAnswer> {
        let cluster = &self.config.settings.cluster;
        let last = &mut self.members.partner.last;
        last.take_if(|reply| {
            cluster.partner_cluster.is_none() || Moment::now().since(reply.answer.asked) > TIMEOUT * 10
        });
        let answer = last.as_ref().map(|reply| reply.answer.clone());
        let (cause, way_out) = match (&answer, last.as_ref().and_then(|reply| reply.other_version)) {
            (Some(PartnerAnswer { state: PartnerState::Unknown(why), .. }), _) => (
                Some(why.clone()),
                "start its servers, let these members log in there, or correct partner_cluster",
            ),
            (_, version) => (
                version
                    .map(|version| format!("it runs PostgreSQL {version}, so no WAL passes between the two")),
                "create the standby cluster again, with the version of the other one",
            ),
        };
        self.retries.state(REACH, cause, way_out);
        let is_rival = |answer: &&PartnerAnswer| {
            matches!(answer.state, PartnerState::Primary(_))
                && cluster.standby_cluster.is_none()
                && !answer.generations.is_after(&cluster.generations)
        };
        let rival = answer.as_ref().filter(is_rival);
        if rival.is_some_and(|rival| cluster.generations.is_after(&rival.generations)) {
            let cause = "it still takes writes, although this cluster has replaced it";
            self.retries.state(AGREE, Some(cause.to_owned()), "run matriarchctl demote-cluster there");
        } else {
            let cause = "both clusters take writes, and neither has replaced the other";
            if self.retries.alarm(AGREE, rival.map(|_| cause.to_owned()), CHOOSE_CLUSTER) {
                tracing::error!("{cause}: {CHOOSE_CLUSTER}");
            }
        }
        answer
    }

    /// Gives Postgres the hosts of this cluster, for the partner to read. While a member is missing, the list changes
    /// only if it lacks a host, because a reload must not delay a failover.
    pub(super) fn list_hosts_for_partner(&mut self) {
        let settings = &self.config.settings;
        let Some(view) = self.store.watched.borrow().view.clone() else { return };
        let mut hosts = Vec::new();
        if settings.cluster.partner_cluster.is_some() {
            let own = &settings.server.address;
            let others = view.members.values().filter_map(|member| member.postgres_address());
            hosts.push(own.host.clone());
            hosts.extend(
                others.filter(|(host, port)| *host != own.host && *port == own.port).map(|(host, _)| host),
            );
        }
        let is_listed =
            |slot: &String| view.members.keys().any(|name| matriarch_core::slot_name(name.as_str()) == *slot);
        let is_due = hosts.iter().any(|host| !settings.hosts.contains(host))
            || (hosts != settings.hosts && view.status.retain_slots.iter().all(is_listed));
        if is_due {
            Arc::make_mut(&mut self.config.settings).hosts = hosts;
            self.config.must_apply = true;
            self.wakeup.at = Moment::now();
        }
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
        let members: Vec<_> = view.members.values().filter_map(|it| it.postgres_address()).collect();
        let servers = partner
            .hosts()
            .filter(|host| !members.contains(&((*host).to_owned(), partner.port)))
            .map(|host| settings.remote(host, partner.port));
        let recovery = &settings.postgres.recovery;
        let has_archive =
            [&recovery.standby, &recovery.standby_leader].iter().any(|it| it.contains_key("restore_command"));
        let own = OwnCluster {
            system_id: view.initialize.system_id(),
            major: settings.version / 10_000,
            generations: settings.cluster.generations.clone(),
            only_streams: settings.cluster.standby_cluster.is_some() && !has_archive,
        };
        self.members.partner.asking.spawn(ask(servers.collect(), own));
    }

    /// Writes the last answer into the settings of the cluster. With `may_follow`, a partner that has taken over also
    /// becomes its source.
    pub(super) async fn record_partner(&self, may_follow: bool) -> anyhow::Result<()> {
        let config = self.store.watched.borrow().view.as_ref().and_then(|view| view.config.clone());
        let config = config.context("the store has no settings")?;
        let answer =
            &self.members.partner.last.as_ref().context("the partner cluster has not answered")?.answer;
        let document = with_answer(&config.value, answer, may_follow);
        // If an operator has changed the settings meanwhile, the write fails and the next cycle decides again.
        if document == config.value || !self.store.dcs.write_config(&document, Some(config.revision)).await? {
            return Ok(());
        }
        if may_follow {
            tracing::warn!("the partner cluster has taken over, so this cluster is now its standby cluster");
        } else {
            let changed = matriarch_config::command_settings::differences(&config.value, &document);
            tracing::info!("the partner cluster has reported a change of {}", changed.join(", "));
        }
        Ok(())
    }
}

/// Returns the settings with what the partner has said. It compares the generations again, because an operator may have
/// promoted this cluster since the decision.
fn with_answer(before: &Value, answer: &PartnerAnswer, may_follow: bool) -> Value {
    let (cluster, mut document) = (ClusterConfig::from_document(before).0, before.clone());
    let Some(partner) = &cluster.partner_cluster else { return document };
    let mut add_hosts = |name: &str, section: &StandbyCluster| {
        let new = answer
            .hosts
            .iter()
            .map(String::as_str)
            .filter(|host| section.hosts().all(|known| known != *host));
        let all: Vec<&str> = section.hosts().chain(new).collect();
        if all.len() > section.hosts().count() {
            matriarch_config::patch::merge(
                &mut document,
                &serde_json::json!({name: {"host": all.join(",")}}),
            );
        }
    };
    add_hosts("partner_cluster", partner);
    // A source with other hosts is not the partner, but for example a proxy in front of it.
    let is_partner =
        |source: &&StandbyCluster| source.hosts().any(|host| partner.hosts().any(|it| it == host));
    if let Some(source) = cluster.standby_cluster.as_ref().filter(is_partner) {
        add_hosts("standby_cluster", source);
    }
    let is_replaced = may_follow && answer.generations.is_after(&cluster.generations);
    if is_replaced {
        let source = document.get("partner_cluster").cloned();
        matriarch_config::patch::merge(&mut document, &serde_json::json!({"standby_cluster": source}));
    }
    if is_replaced || (cluster.standby_cluster.is_some() && matches!(answer.state, PartnerState::Primary(_)))
    {
        answer.generations.write(&mut document);
    }
    document
}

/// Returns the first primary that answers. Without one, most members must answer: a single standby may have missed the
/// promotion.
async fn ask(servers: Vec<ConnectTarget>, own: OwnCluster) -> PartnerReply {
    let (asked, configured) = (Moment::now(), servers.len());
    let mut questions = JoinSet::new();
    for server in servers {
        let own = own.clone();
        questions.spawn(async move {
            let answer = tokio::time::timeout(TIMEOUT, ask_server(&server, &own)).await;
            ((server.host, server.port), answer.context("it does not answer").flatten())
        });
    }
    let answer = PartnerAnswer {
        asked,
        state: PartnerState::Standby,
        generations: Generations::default(),
        hosts: Vec::new(),
    };
    let mut reply = PartnerReply { answer, primary: None, other_version: None };
    let (mut standbys, mut members, mut failures) = (0, None, Vec::new());
    while let Some(Ok((address, answer))) = questions.join_next().await {
        let server = match answer {
            Ok(server) => server,
            Err(error) => {
                failures.push(format!("{}: {error:#}", address.0));
                continue;
            }
        };
        if !server.hosts.is_empty() {
            members = members.max(Some(server.hosts.len()));
        }
        // If this server has another address in its own cluster, the listed ones may not work from here.
        if server.hosts.first() == Some(&address.0) && server.hosts.len() > reply.answer.hosts.len() {
            reply.answer.hosts = server.hosts;
        }
        let is_replaced = reply.answer.generations.is_after(&own.generations);
        if !is_replaced && (server.primary.is_some() || !server.generations.is_empty()) {
            reply.answer.generations = server.generations;
        }
        reply.other_version = reply.other_version.or(server.other_version);
        match server.primary {
            Some(primary) => {
                (reply.answer.state, reply.primary) = (PartnerState::Primary(primary), Some(address));
                return reply;
            }
            None => standbys += 1,
        }
    }
    failures.sort();
    if configured == 0 {
        failures.push("partner_cluster names only members of this cluster".to_owned());
    }
    // An operator may name fewer hosts than there are members, such as one proxy. A removed member no longer counts.
    if standbys * 2 <= members.unwrap_or(configured).min(configured) {
        reply.answer.state = PartnerState::Unknown(failures.join("; "));
    }
    reply
}

async fn ask_server(server: &ConnectTarget, own: &OwnCluster) -> anyhow::Result<ServerAnswer> {
    let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
    ensure!(own.system_id.is_none_or(|id| id == session.system_id()), "it has the data of another cluster");
    let major = session.version() / 10_000;
    let other_version = (major != own.major).then_some(major);
    let mut primary = None;
    if !session.is_in_recovery().await? {
        let history = replication::timeline_history(&session).await?;
        primary = Some(PartnerPrimary {
            timeline: history.timeline,
            switches: history.switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
            settled: history.settled,
            other_version,
            oldest_wal: if own.only_streams {
                oldest_wal(&session).await.unwrap_or_default()
            } else {
                Lsn(0)
            },
        });
    }
    let sql = format!("SELECT current_setting('{GENERATIONS}', true), current_setting('{HOSTS}', true)");
    let mut values = session.simple(&sql).await?.into_iter().flatten().map(Option::unwrap_or_default);
    let (generations, hosts) = (values.next().unwrap_or_default(), values.next().unwrap_or_default());
    let generations = match generations.as_str() {
        "" => Generations::default(),
        text => serde_json::from_str(text).with_context(|| format!("its {GENERATIONS} cannot be read"))?,
    };
    let is_host = |host: &&str| {
        !host.is_empty() && host.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:".contains(it))
    };
    let hosts = hosts.split(',').filter(is_host).map(str::to_owned).collect();
    Ok(ServerAnswer { primary, other_version, generations, hosts })
}

/// Returns the first position in `pg_wal` of this server. `None` if it does not tell it.
async fn oldest_wal(session: &PostgresSession) -> Option<Lsn> {
    let rows = session.simple(OLDEST_SEGMENT).await.ok()?;
    let [Some(name), Some(size)] = rows.first()?.as_slice() else { return None };
    let size = size.parse().ok()?;
    Some(Lsn(waldump::segment_number(name, size)? * size))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_that_was_promoted_after_the_answer_does_not_follow() {
        let (west, east) = (json!({"since": "west", "timeline": 5}), json!({"since": "east", "timeline": 9}));
        let answer = PartnerAnswer {
            asked: Moment::default(),
            state: PartnerState::Standby,
            generations: Generations::read(&json!({"generations": [west]})),
            hosts: vec!["b".to_owned(), "a".to_owned()],
        };
        let partner = json!({"host": "a,b"});
        let replaced = with_answer(&json!({"partner_cluster": {"host": "a"}}), &answer, true);
        assert_eq!(
            replaced,
            json!({"partner_cluster": partner, "standby_cluster": partner, "generations": [west]})
        );
        let promoted = json!({"partner_cluster": partner, "generations": [west, east]});
        assert_eq!(with_answer(&promoted, &answer, true), promoted);
    }
}
