//! Finds out where a PgBouncer arrives that has one address for all primaries, such as a Service or a virtual IP
//! address. That address moves some time after the promotion, and PgBouncer keeps a connection to the old primary for
//! an hour.
//!
//! A paused PgBouncer makes no connection. So before the pause ends, the new primary tries the address itself.
//! PgBouncer's host may route it differently, so the primary also checks each connection that PgBouncer makes
//! afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use matriarch_config::{Address, PgBouncerConfig};
use matriarch_dcs::Moment;
use matriarch_member::pgbouncer::console::{Console, ConsoleError, is_ours};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::upgrade::rows;

use crate::background::Background;

/// Time limit for a login at another server.
const TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(2), statement_timeout: Duration::from_secs(2) };
/// How often a standby tests whether it can use the address at all.
const TEST_INTERVAL: Duration = Duration::from_secs(15);
/// How long one step waits for the address to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A connection of PgBouncer: the process ID and the role of its backend.
type Backend = [String; 2];

/// What this member knows about the way from one PgBouncer to the primary.
pub struct Arrival {
    background: Background,
    config: PgBouncerConfig,
    /// True if the address has led from this host to a server of the cluster. Otherwise a failure there says nothing.
    is_reachable: bool,
    tested_at: Option<Moment>,
    /// The connections that were checked, with their time of creation.
    checked: BTreeSet<(Backend, String)>,
}

impl Arrival {
    pub fn new(background: Background, config: PgBouncerConfig) -> Self {
        Self { background, config, is_reachable: false, tested_at: None, checked: BTreeSet::new() }
    }

    /// Returns the addresses that must lead to the primary. Without a list of databases, different ones may lead to
    /// replicas on purpose, and then there are none.
    async fn addresses(&self, console: &Console) -> Result<BTreeSet<Address>, ConsoleError> {
        let targets = console.targets(&self.config).await?.into_iter();
        let all: BTreeSet<_> = targets.map(|(_, (host, port))| Address { host, port }).collect();
        Ok(if self.config.databases.is_empty() && all.len() > 1 { BTreeSet::new() } else { all })
    }

    /// Logs in to the server of this cluster at this address, if one answers there.
    async fn log_in(&self, host: &str, port: u16) -> Option<PostgresSession> {
        let target = self.background.settings().remote_superuser(host, port);
        let session = PostgresSession::open(&target, TIMEOUTS).await.ok()?;
        (Some(session.system_id()) == self.background.status().postgres.system_id).then_some(session)
    }

    /// Tests the address from time to time while another member leads. `pool` is PgBouncer's own address.
    pub async fn test_address(&mut self, console: &Console, pool: &Address) -> Result<(), ConsoleError> {
        let has_primary =
            self.background.view().leader_member().is_some_and(|it| it.takes_writes() && it.is_running());
        let is_known = self.background.status().postgres.system_id.is_some();
        if !has_primary
            || !is_known
            || self.tested_at.is_some_and(|at| Moment::now().since(at) < TEST_INTERVAL)
        {
            return Ok(());
        }
        let mut is_reachable = true;
        for address in self.addresses(console).await? {
            // A local address of another host means a different server here.
            let is_local = address.is_loopback() || address.host.starts_with(['/', '@']);
            is_reachable = is_reachable
                && (!is_local || pool.is_loopback())
                && self.log_in(&address.host, address.port).await.is_some();
        }
        if is_reachable && !self.is_reachable {
            tracing::info!("this member can check the address to which PgBouncer at {pool} connects");
        }
        (self.is_reachable, self.tested_at) = (is_reachable, Some(Moment::now()));
        Ok(())
    }

    /// Waits until the address leads from this host to a primary, if this host can use it.
    ///
    /// # Errors
    /// After [`MOVE_TIMEOUT`].
    pub async fn wait_for_address(&self, console: &Console) -> anyhow::Result<()> {
        if !self.is_reachable {
            return Ok(());
        }
        let end = Moment::now() + MOVE_TIMEOUT;
        for address in self.addresses(console).await? {
            loop {
                if let Some(session) = self.log_in(&address.host, address.port).await
                    && session.is_in_recovery().await.is_ok_and(|is_standby| !is_standby)
                {
                    break;
                }
                if Moment::now() >= end {
                    bail!("its address {address} does not point to the primary yet");
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns a sentence about a connection of PgBouncer that another member has. One that no member has may lead
    /// through another pool, so it does not count.
    pub async fn stray_connection(&mut self, console: &Console) -> Result<Option<String>, ConsoleError> {
        let mut all = BTreeSet::new();
        for row in console.run("SHOW SERVERS").await? {
            let [database, pid, user, time] = ["database", "remote_pid", "user", "connect_time"]
                .map(|name| row.get(name).unwrap_or_default());
            if is_ours(database, &self.config) && pid.parse::<u32>().is_ok_and(|pid| pid > 0) {
                all.insert(([pid.to_owned(), user.to_owned()], time.to_owned()));
            }
        }
        let mut unknown: Vec<Backend> =
            all.difference(&self.checked).map(|(backend, _)| backend.clone()).collect();
        if !unknown.is_empty() && !self.addresses(console).await?.is_empty() {
            let Some(own) = backends(self.background.session().await.as_deref()).await else {
                return Ok(None);
            };
            unknown.retain(|backend| !own.contains(backend));
            let (view, me) = (self.background.view(), self.background.status().name.clone());
            for (name, member) in view.members.iter().filter(|(name, _)| **name != me) {
                let (Some((host, port)), false) = (member.postgres_address(), unknown.is_empty()) else {
                    continue;
                };
                let Some(theirs) = backends(self.log_in(&host, port).await.as_ref()).await else {
                    // This member may have it, so look again in the next step.
                    all.retain(|(backend, _)| !unknown.contains(backend));
                    continue;
                };
                if unknown.iter().any(|backend| theirs.contains(backend)) {
                    return Ok(Some(format!("its address points to {name}, which is not the primary")));
                }
            }
        }
        self.checked = all;
        Ok(None)
    }
}

/// Returns the clients' backends of a server. `None` if it does not answer.
async fn backends(session: Option<&PostgresSession>) -> Option<Vec<Backend>> {
    rows(session?, "SELECT pid, usename FROM pg_stat_activity WHERE backend_type = 'client backend'")
        .await
        .ok()
}
