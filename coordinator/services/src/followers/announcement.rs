//! A standby cluster tells its source where its servers are. It keeps a session there whose last statement has them,
//! so it needs no more than the login for `pg_rewind`, and a plain Postgres is not changed.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_config::{Follower, FollowerState};
use matriarch_dcs::Moment;
use matriarch_member::other_cluster::is_host;
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use crate::background::Background;
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause of a member that is not in a standby cluster, unless that changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a refused login, which the source logs.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);
/// The statement goes on with the name, the port and the hosts, separated by spaces.
const START: &str = "SELECT 1 -- matriarch follower: ";

#[derive(Default)]
pub struct Announcer {
    /// The session, and the host of the source that it is on.
    session: Option<(PostgresSession, String)>,
    /// The hosts of all members that this daemon has seen. One that is down may come back and lead.
    hosts: BTreeSet<String>,
    retry_at: Moment,
}

impl Service for Announcer {
    const NAME: ServiceName = ServiceName::Announcement;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let (settings, view) = (background.settings(), background.view());
        let (cluster, port) = (&settings.cluster, settings.node.postgresql.connect_address.port);
        let Some(source) = &cluster.standby_cluster else {
            *self = Self::default();
            return Ok(IDLE_INTERVAL);
        };
        let addresses = view.members.values().filter_map(|member| member.postgres_address());
        self.hosts.extend(addresses.filter(|(_, other)| *other == port).map(|(host, _)| host));
        self.hosts.insert(settings.node.postgresql.connect_address.host.clone());
        self.hosts.retain(|host| is_host(host) && view.removed_hosts().values().all(|gone| gone != host));
        let is_paired = cluster.partner_cluster.as_ref().is_some_and(|partner| partner.overlaps(source));
        // Before the first clone there is no leader, and the source must know this cluster before it has any data.
        let speaks = background.status().lease.is_some() || view.leader.is_none();
        if !speaks || is_paired || self.hosts.is_empty() {
            self.session = None;
            return Ok(INTERVAL);
        }
        self.session.take_if(|(_, host)| source.hosts().all(|it| it != host));
        if self.session.is_none() && Moment::now() >= self.retry_at {
            self.session = self.open(&settings, source.hosts(), source.port).await;
        }
        let hosts = Vec::from_iter(self.hosts.iter().map(String::as_str)).join(",");
        let sql = format!("{START}{} {port} {hosts}", name_of(&settings.node.scope));
        if let Some((session, _)) = &self.session
            && session.simple(&sql).await.is_err()
        {
            self.session = None;
        }
        Ok(INTERVAL)
    }

    async fn wake(background: &Background) {
        if background.settings().cluster.standby_cluster.is_some() {
            return std::future::pending().await;
        }
        let mut snapshots = background.snapshot.subscribe();
        drop(snapshots.wait_for(|it| it.settings.cluster.standby_cluster.is_some()).await);
    }
}

impl Announcer {
    /// Returns a session on the server that takes writes.
    async fn open(
        &mut self,
        settings: &Settings,
        hosts: impl Iterator<Item = &str>,
        port: u16,
    ) -> Option<(PostgresSession, String)> {
        for host in hosts {
            match PostgresSession::open(&settings.remote(host, port), SessionTimeouts::default()).await {
                Ok(session) if matches!(session.is_in_recovery().await, Ok(false)) => {
                    return Some((session, host.to_owned()));
                }
                Err(error) if error.refused_login().is_some() => {
                    self.retry_at = Moment::now() + REFUSAL_PAUSE;
                }
                _ => {}
            }
        }
        None
    }
}

/// Returns the name of a follower with this scope. It must be one part of a path in `edit-config`.
pub(super) fn name_of(scope: &str) -> String {
    scope.replace(|it: char| !it.is_ascii_alphanumeric() && it != '-', "_")
}

/// Returns the announcements on the local server. Only the roles of matriarch can make one.
pub(super) async fn read_all(session: &PostgresSession, settings: &Settings) -> Vec<(String, Follower)> {
    let roles = &settings.node.postgresql.roles;
    let users: Vec<&str> =
        roles.rewind.iter().chain([&roles.superuser]).map(|role| role.username.as_str()).collect();
    // The session of a lost host stays for a while. A statement that is as long as the limit may have been cut.
    let sql = "SELECT query FROM pg_stat_activity WHERE usename::text = ANY($1) AND starts_with(query, $2) \
        AND query_start > now() - interval '3 s' \
        AND octet_length(query) + 1 < pg_size_bytes(current_setting('track_activity_query_size'))";
    let rows = session.query(sql, &[&users, &START]).await.unwrap_or_default();
    rows.iter().filter_map(|row| read(row.try_get(0).ok()?)).collect()
}

fn read(statement: &str) -> Option<(String, Follower)> {
    let words: Vec<&str> = statement.strip_prefix(START)?.split(' ').collect();
    let [name, port, hosts] = words.as_slice() else { return None };
    let follower =
        Follower { host: (*hosts).to_owned(), port: port.parse().ok()?, state: FollowerState::Silent };
    hosts.split(',').all(is_host).then(|| (name_of(name), follower))
}
