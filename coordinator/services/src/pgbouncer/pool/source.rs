//! Reads the catalog for the pool from the leader, which also proves that its server is a primary in reach.

use matriarch_config::{Address, NodeName};
use matriarch_dcs::{Epoch, PostgresState};
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};

use super::catalog::Catalog;
use super::patience::Doubt;
use crate::background::Background;

/// Why the catalog was not read, and the error if it was tried.
pub type Failure = (Doubt, Option<anyhow::Error>);

/// An open session.
struct Source {
    session: PostgresSession,
    /// The epoch of the leader for which it was opened.
    epoch: Option<Epoch>,
    /// False if the leader has refused the login, and the local server answers.
    is_leaders: bool,
}

/// The catalog, and the session in which it is read.
#[derive(Default)]
pub struct CatalogReader {
    source: Option<Source>,
    /// The last one that was read.
    pub catalog: Option<Catalog>,
}

impl CatalogReader {
    /// Reads the catalog of the last leader while it admits clients, because a standby may lag.
    pub async fn read(
        &mut self,
        background: &Background,
        leader: Option<(&NodeName, &Address)>,
    ) -> Result<(), Failure> {
        let (view, settings, known) = (background.view(), background.settings(), self.source.take());
        let (modes, epoch) = (view.modes(), view.leader.as_ref().map(|key| key.epoch));
        let member = leader.and_then(|(name, _)| view.members.get(name));
        let serves = member.is_some_and(|it| it.is_running() && (it.takes_writes() || modes.standby_cluster));
        let unreached = || match epoch {
            _ if !background.watched.borrow().reachable => Doubt::CutOff,
            Some(epoch) if serves && !view.holds_writes() => Doubt::Unreached(epoch),
            _ => Doubt::Unserved,
        };
        // In a paused cluster, the primary needs neither a lease nor a daemon.
        let may_serve = (epoch.is_some() || modes.pause)
            && member.is_none_or(|it| it.is_running() || it.state == PostgresState::Unknown)
            && !view.holds_writes();
        let Some((name, server)) = leader.filter(|_| may_serve) else { return Err((unreached(), None)) };
        let failed = |error: QueryError| (unreached(), Some(error.into()));
        let source = match known.filter(|source| source.epoch == epoch) {
            Some(source) => source,
            None => open(&settings, name, server, epoch).await.map_err(failed)?,
        };
        let is_proven = match source.is_leaders {
            true => !source.session.is_in_recovery().await.map_err(failed)? || modes.standby_cluster,
            false => matches!(unreached(), Doubt::Unreached(_)),
        };
        if !is_proven {
            return Err((unreached(), None));
        }
        let read = Catalog::read(&source.session, self.catalog.as_ref()).await;
        if let Some(catalog) = read.map_err(|error| (Doubt::Unserved, Some(error)))? {
            self.catalog = Some(catalog);
        }
        // A smart shutdown would wait for the session, and only a leader's record announces one.
        self.source = epoch.is_some().then_some(source);
        Ok(())
    }
}

async fn open(
    settings: &Settings,
    leader: &NodeName,
    server: &Address,
    epoch: Option<Epoch>,
) -> Result<Source, QueryError> {
    let open = async |target, is_leaders| {
        let session = PostgresSession::open(&target, SessionTimeouts::default()).await?;
        Ok::<_, QueryError>(Source { session, epoch, is_leaders })
    };
    if *leader == settings.node.name {
        return open(settings.local(), true).await;
    }
    match open(settings.remote_superuser(&server.host, server.port), true).await {
        Err(error) if error.refused_login().is_some() => open(settings.local(), false).await,
        opened => opened,
    }
}
