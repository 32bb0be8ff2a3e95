//! Asks the servers of the partner cluster, or of a follower, for their role, generations and members.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_config::{Generations, SwitchoverOffer};
use matriarch_core::{PartnerAnswer, PartnerPrimary, PartnerState};
use matriarch_dcs::{ClusterView, Lsn, Moment, SystemId};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, replication};
use tokio::task::JoinSet;

use crate::settings::{GENERATIONS, HAS_FOLLOWERS, HOSTS, KEYRING_REVISION, SWITCHOVER, Settings};

/// Time limit for all queries to one server.
pub const TIMEOUT: Duration = Duration::from_secs(3);

/// The answers of all servers.
#[derive(Debug)]
pub struct ClusterReply {
    /// What they said together.
    pub answer: PartnerAnswer,
    /// The end of the WAL of its most advanced standby.
    pub wal_end: Lsn,
    /// Its switchover to this cluster.
    pub offer: Option<SwitchoverOffer>,
    /// The revision of its keyring; 0 if it has told none.
    pub keyring_revision: u64,
    /// True if a server says that the takeover of a follower would stop its cluster.
    pub has_followers: bool,
    /// Host and port of the server that takes writes.
    pub primary: Option<(String, u16)>,
    /// The major version of a server, if it is not that of this node.
    pub other_version: Option<u32>,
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
    removed: Vec<String>,
    /// The end of its WAL, if it is a standby.
    wal_end: Lsn,
    offer: Option<SwitchoverOffer>,
    keyring_revision: u64,
    has_followers: bool,
}

/// Asks these servers.
pub fn question(
    settings: &Settings,
    view: &ClusterView,
    servers: Vec<ConnectTarget>,
) -> impl Future<Output = ClusterReply> + use<> {
    let recovery = &settings.postgres.recovery;
    let has_archive =
        [&recovery.standby, &recovery.standby_leader].iter().any(|it| it.contains_key("restore_command"));
    let own = OwnCluster {
        system_id: view.initialize.system_id(),
        major: settings.version / 10_000,
        generations: settings.cluster.generations.clone(),
        only_streams: settings.cluster.standby_cluster.is_some() && !has_archive,
    };
    ask(servers, own)
}

/// Returns the first primary that answers. Without one, most members must answer: a single standby may have missed the
/// promotion.
async fn ask(servers: Vec<ConnectTarget>, own: OwnCluster) -> ClusterReply {
    let (asked, configured) = (Moment::now(), servers.len());
    let mut questions = JoinSet::new();
    for server in servers {
        let own = own.clone();
        questions.spawn(async move {
            let answer = tokio::time::timeout(TIMEOUT, ask_server(&server, &own)).await;
            ((server.host().to_owned(), server.port()), answer.context("it does not answer").flatten())
        });
    }
    let answer = PartnerAnswer {
        asked,
        state: PartnerState::Standby,
        generations: Generations::default(),
        hosts: Vec::new(),
        removed: Vec::new(),
    };
    let mut reply = ClusterReply {
        answer,
        wal_end: Lsn(0),
        offer: None,
        keyring_revision: 0,
        has_followers: false,
        primary: None,
        other_version: None,
    };
    let (mut standbys, mut members, mut failures) = (0, None, Vec::new());
    while let Some(Ok((address, answer))) = questions.join_next().await {
        let server = match answer {
            Ok(server) => server,
            Err(error) => {
                failures.push(format!("{}: {error:#}", address.0));
                continue;
            }
        };
        reply.has_followers |= server.has_followers;
        if !server.hosts.is_empty() {
            members = members.max(Some(server.hosts.len()));
        }
        // If this server has another address in its own cluster, the listed ones may not work from here.
        if server.hosts.first() == Some(&address.0) && server.hosts.len() > reply.answer.hosts.len() {
            (reply.answer.hosts, reply.answer.removed) = (server.hosts, server.removed);
        }
        reply.wal_end = reply.wal_end.max(server.wal_end);
        reply.keyring_revision = reply.keyring_revision.max(server.keyring_revision);
        // A server may lag, and lack the end of the WAL.
        let is_current = |offer: &SwitchoverOffer| offer.is_current(&own.generations);
        let offers = reply.offer.take().into_iter().chain(server.offer).filter(is_current);
        reply.offer = offers.max_by_key(|offer| offer.wal_end);
        let is_replaced = reply.answer.generations.is_after(&own.generations);
        if !is_replaced && (server.primary.is_some() || !server.generations.is_empty()) {
            reply.answer.generations = server.generations;
        }
        reply.other_version = reply.other_version.or(server.other_version);
        match server.primary {
            Some(primary) => {
                (reply.answer.state, reply.primary) = (PartnerState::Primary(primary), Some(address));
                reply.offer = None;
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
                matriarch_postgres::data_files::oldest_wal(&session).await.unwrap_or_default()
            } else {
                Lsn(0)
            },
        });
    }
    let parameters = [GENERATIONS, HOSTS, SWITCHOVER, KEYRING_REVISION, HAS_FOLLOWERS];
    let sql = format!(
        "SELECT {}, CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) END",
        parameters.map(|name| format!("current_setting('{name}', true)")).join(", ")
    );
    let mut values = session.simple(&sql).await?.into_iter().flatten().map(Option::unwrap_or_default);
    let [generations, hosts, offer, keyring_revision, has_followers, wal_end] =
        [(); 6].map(|()| values.next().unwrap_or_default());
    let generations = match generations.as_str() {
        "" => Generations::default(),
        text => serde_json::from_str(text).with_context(|| format!("its {GENERATIONS} cannot be read"))?,
    };
    let listed = || hosts.split(',').filter(|host| is_host(host));
    Ok(ServerAnswer {
        primary,
        other_version,
        generations,
        hosts: listed().filter(|host| !host.starts_with('-')).map(str::to_owned).collect(),
        removed: listed().filter_map(|host| host.strip_prefix('-')).map(str::to_owned).collect(),
        wal_end: wal_end.parse().unwrap_or_default(),
        offer: serde_json::from_str(&offer).ok(),
        keyring_revision: keyring_revision.parse().unwrap_or_default(),
        has_followers: has_followers == "on",
    })
}

/// True if a text from another cluster can be a host in the settings.
pub fn is_host(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:".contains(it))
}
