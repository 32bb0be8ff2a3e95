//! Executes decisions about synchronous replication: the record in the store, the parameter of the
//! server, and foreign connections.
//!
//! It remembers writes with an unknown result, because they may still succeed.

use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_api::change::{ChangeError, database_members};
use matriarch_core::SyncWrites;
use matriarch_core::sync::detach::{
    WalReceiverState, WalSource, {self},
};
use matriarch_dcs::{ClusterView, Epoch, GuardedWrite, Moment, Revision, StoreError, SyncState};
use matriarch_postgres::conf::{
    STANDBY_NAMES, {self},
};
use matriarch_postgres::start_stop;
use matriarch_postgres::status_query::{ServerStatus, WalReceiverRow};

use crate::node::Node;

/// How long the server may need to apply a new list.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the new value is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Writes a small WAL record, so that the standbys reply. Postgres releases waiting commits only after a reply, and
/// an idle standby sends one every 10 s (chaos/findings/postgres-new-standby-commit-waits.sh). The row lock changes
/// nothing. It makes the commit flush its WAL, which an empty transaction leaves to the WAL writer. The session does
/// not wait for a standby.
const REQUEST_REPLIES: &str = "SELECT FROM pg_catalog.pg_am WHERE amname = 'btree' FOR KEY SHARE";

fn receiver_state(receiver: &WalReceiverRow) -> WalReceiverState<'_> {
    let port = receiver.sender_port.and_then(|port| u16::try_from(port).ok());
    let sender = receiver.sender_host.as_deref().zip(port);
    sender.map_or(WalReceiverState::Connecting, |(host, port)| WalReceiverState::Connected(host, port))
}

impl Node {
    /// Writes `database_members`. If the settings have changed since the decision, the next cycle reads them.
    pub(super) async fn write_database_members(
        &mut self,
        names: &std::collections::BTreeSet<String>,
        guard: Revision,
    ) -> anyhow::Result<()> {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let in_force = &self.config.settings.cluster.document;
        if !view.config.as_ref().is_some_and(|config| config.revision == guard && config.value == *in_force) {
            return Ok(());
        }
        match database_members::write(&self.store.dcs, &view, names).await {
            Err(ChangeError::Conflict) => Ok(()),
            written => Ok(written?),
        }
    }

    /// Epoch of the only leader that this standby replicates from. 0 if it may still replicate from
    /// an older leader.
    pub(crate) fn replicates_from_epoch(
        &mut self,
        view: &ClusterView,
        server_status: Option<&(Moment, ServerStatus)>,
    ) -> Epoch {
        let standby = server_status.filter(|(_, server_status)| server_status.in_recovery);
        let upstream = standby.and_then(|_| self.known_upstream());
        let source = standby.map(|(at, server_status)| WalSource {
            at: *at,
            receiver: server_status
                .standby
                .receiver
                .as_ref()
                .map_or(WalReceiverState::Absent, receiver_state),
            upstream: upstream.as_ref().map(Option::as_ref),
        });
        let source = source.or(self.postgres.killed_standby().map(|_| WalSource::KILLED));
        let (request, ttl) = (self.members.peers.detach_request.as_ref(), self.config.settings.cluster.ttl);
        detach::replicates_from_epoch(source, request, view, ttl, Moment::now())
    }

    /// Writes or deletes the record of synchronous standbys that may become leader.
    pub(crate) async fn write_sync(
        &mut self,
        sync: Option<&SyncState>,
        guard: Option<Revision>,
    ) -> anyhow::Result<()> {
        let before = self.store.sync_writes;
        // If this call is cancelled, the result is unknown.
        (self.store.sync_writes.uncertain, self.store.sync_writes.replaces) =
            (true, guard.unwrap_or_default());
        let done = match (sync, guard) {
            (Some(sync), guard) => self.store.dcs.write_sync(sync, guard).await,
            (None, guard) => self.store.dcs.delete_sync(guard.unwrap_or_default()).await,
        };
        match done {
            Ok(GuardedWrite::Written(revision)) => {
                self.store.sync_writes = SyncWrites { written: Some(revision), ..SyncWrites::default() };
                if let Some(sync) = sync {
                    let names: Vec<&str> = sync.standbys.iter().map(String::as_str).collect();
                    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                    tracing::info!("synchronous standbys that may lead: {names} (quorum {})", sync.quorum);
                }
                Ok(())
            }
            // The store refused this write, so any earlier write is also decided: it failed, or it
            // changed the record.
            Ok(GuardedWrite::Refused(at)) => {
                (self.store.sync_writes.uncertain, self.store.sync_writes.refused) = (false, Some(at));
                bail!("another node has changed the record meanwhile")
            }
            Err(error @ StoreError::Unknown(_)) => Err(error.into()),
            Err(error) => {
                self.store.sync_writes = before;
                Err(error.into())
            }
        }
    }

    /// Sets `synchronous_standby_names` and waits until the server uses it.
    pub(crate) async fn set_standby_names(&mut self, names: &str) -> anyhow::Result<()> {
        let postmaster = self.postgres.instance.postmaster().context("no postmaster is running")?;
        let session = self.postgres.instance.session().context("Postgres does not answer")?;
        let mut conf = self.config.settings.primary_conf();
        conf.kept.remove(STANDBY_NAMES);
        conf.parameters.insert(STANDBY_NAMES.to_owned(), names.to_owned());
        conf::write_async(&self.config.settings.paths, &conf).await?;
        start_stop::reload(&postmaster)?;
        tracing::info!("synchronous_standby_names is now '{names}'");
        self.wakeup.at = Moment::now();
        let applied = async {
            let mut ticks = tokio::time::interval(POLL_INTERVAL);
            loop {
                ticks.tick().await;
                let rows = session.simple("SHOW synchronous_standby_names").await?;
                if rows
                    .first()
                    .and_then(|row| row.first())
                    .is_some_and(|shown| shown.as_deref() == Some(names))
                {
                    return anyhow::Ok(());
                }
            }
        };
        match tokio::time::timeout(APPLY_TIMEOUT, applied).await {
            Ok(done) => done?,
            Err(_) => bail!(
                "the server has not applied it; ALTER SYSTEM RESET synchronous_standby_names if that was used to set it"
            ),
        }
        if let Err(error) = session.simple(REQUEST_REPLIES).await {
            tracing::info!("waiting commits return only after the next reply of a standby: {error:#}");
        }
        Ok(())
    }

    /// Terminates WAL senders of connections that use a member's name but not its slot.
    pub(crate) async fn terminate_walsenders(&mut self, pids: &[i32]) -> anyhow::Result<()> {
        let session = self.postgres.instance.session().context("Postgres does not answer")?;
        for pid in pids {
            let foreign = self.postgres.instance.last_status().and_then(|(_, server_status)| {
                server_status.senders.iter().find(|sender| sender.pid == *pid).cloned()
            });
            if let Some(sender) = foreign {
                let now = matriarch_api::wall_clock::now().as_millisecond();
                let lived = sender.since.map_or(0, |since| now.saturating_sub(since));
                let lived = Duration::from_millis(u64::try_from(lived).unwrap_or_default());
                self.postgres.foreign_senders.last = lived;
                self.postgres.foreign_senders.longest = self.postgres.foreign_senders.longest.max(lived);
                self.postgres.foreign_senders.ended += 1;
                tracing::warn!(
                    "ending the replication connection of process {pid}: it calls itself {} but does not use that member's slot \
                     (from {}, as {}, for {lived:?}); commits that it acknowledged meanwhile may be missing on the member",
                    sender.application_name,
                    sender.client_addr.as_deref().unwrap_or("a local socket"),
                    sender.usename.as_deref().unwrap_or("an unknown role"),
                );
            }
            session.simple(&format!("SELECT pg_terminate_backend({pid})")).await?;
        }
        Ok(())
    }
}
