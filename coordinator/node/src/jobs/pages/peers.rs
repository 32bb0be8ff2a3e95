//! The members with which this one can compare its files, and the state of its own.

use std::time::Duration;

use anyhow::ensure;
use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, Member, Moment, Timeline};
use matriarch_postgres::base_backup::applied_position;
use matriarch_postgres::controldata::{
    ControlFile, {self},
};
use matriarch_postgres::data_files::FileFormat;
use matriarch_postgres::query::QueryError;
use matriarch_postgres::{ConnectTarget, PostgresSession, replication};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::copies;
use crate::jobs::JobContext;

/// Time limit for a login. A member that has just started waits for it.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a standby gets to replay the WAL that this member has.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3);
const REPLAY_POLL: Duration = Duration::from_millis(20);

/// The local server.
#[derive(Debug)]
pub(super) struct OwnServer {
    /// `None` if it refuses logins or queries, which damage can cause.
    pub session: Option<PostgresSession>,
    /// The files have each change before its REDO location.
    pub control: ControlFile,
    /// The server had reached this position when the control file was read.
    pub position: Lsn,
}

impl OwnServer {
    pub(super) async fn open(context: &JobContext) -> anyhow::Result<Self> {
        let session = copies::open(context.settings.local()).await.ok();
        let control = controldata::read_for_comparison(&context.settings.paths).await?;
        match position(session.as_ref(), &control).await {
            Err(error) if error.downcast_ref().and_then(QueryError::server_error).is_some() => {
                Ok(Self { session: None, position: control.redo, control })
            }
            position => Ok(Self { session, control, position: position? }),
        }
    }

    /// Reads the state again. A standby raises its minimum recovery point before it shortens or removes a file.
    pub(super) async fn refresh(&mut self, context: &JobContext) -> anyhow::Result<()> {
        self.control = controldata::read_for_comparison(&context.settings.paths).await?;
        self.position = position(self.session.as_ref(), &self.control).await?;
        Ok(())
    }
}

async fn position(session: Option<&PostgresSession>, control: &ControlFile) -> anyhow::Result<Lsn> {
    match session {
        Some(session) => applied_position(session).await,
        None => Ok(control.redo),
    }
}

/// Another member, whose history contains that of this one.
#[derive(Debug)]
pub(super) struct Peer {
    pub name: NodeName,
    pub session: PostgresSession,
    pub format: FileFormat,
    server: ConnectTarget,
    /// How far it had replayed at the login.
    position: Lsn,
    /// The timeline of the local server.
    own_timeline: Timeline,
    /// True if it gets more WAL, so that a wait can help.
    follows: bool,
}

/// Returns the other members whose servers run.
pub fn running<'a>(
    view: &'a ClusterView,
    me: &'a NodeName,
) -> impl Iterator<Item = (&'a NodeName, &'a Member)> {
    view.members.iter().filter(move |(name, member)| *name != me && member.is_running())
}

/// Opens a session on each of them. The one that has come furthest is the first. The flag is true if another try would
/// not help, because each has another history or refuses the login.
pub(super) async fn open(context: &JobContext, own: &OwnServer) -> (Vec<Peer>, bool) {
    let (view, mut logins) = (&context.view, JoinSet::new());
    let timeline = context.unchecked_timeline.unwrap_or_default().max(own.control.minimum_replay_end().0);
    let position = own.position.max(own.control.min_recovery);
    let is_past = view.history.iter().flatten().any(|row| row.timeline == timeline && position <= row.lsn);
    let shares_history = |theirs: Timeline| theirs == timeline || (theirs > timeline && is_past);
    let mut may_answer_later = false;
    for (name, member) in running(view, &context.settings.node.name) {
        let Some((host, port)) = member.postgres_address() else { continue };
        if !member.wal.timeline.is_some_and(shares_history) {
            may_answer_later |= member.wal.timeline < Some(timeline);
            continue;
        }
        let (name, server) = (name.clone(), context.settings.remote_superuser(&host, port));
        let (follows, system_id) = (view.leader.is_some(), own.control.system_id);
        logins.spawn(async move {
            let peer = async {
                let session = copies::open(server.clone()).await?;
                ensure!(session.system_id() == system_id, "it belongs to another cluster");
                let (format, position) =
                    (FileFormat::read(&session).await?, applied_position(&session).await?);
                Ok(Peer {
                    name: name.clone(),
                    session,
                    format,
                    server,
                    position,
                    own_timeline: timeline,
                    follows,
                })
            };
            let peer = timeout(LOGIN_TIMEOUT, peer).await.map_err(anyhow::Error::from).flatten();
            peer.inspect_err(|error| tracing::debug!("the files of {name} cannot be read: {error:#}"))
        });
    }
    let mut peers = Vec::new();
    for login in logins.join_all().await {
        match login {
            Ok(peer) => peers.push(peer),
            Err(error) => may_answer_later |= can_pass(&error),
        }
    }
    peers.retain(|peer| peer.session.version() / 10_000 == context.settings.version / 10_000);
    let leader = view.leader.as_ref().map(|key| &key.name);
    peers.sort_by_key(|peer| std::cmp::Reverse((Some(&peer.name) == leader, peer.position)));
    let is_refused = peers.is_empty() && !may_answer_later;
    (peers, is_refused)
}

/// True if a login has failed because the server is busy, silent or starting.
fn can_pass(error: &anyhow::Error) -> bool {
    let is_passing = |error: &QueryError| match error.code() {
        Some(code) => code.starts_with("53") || code.starts_with("57"),
        None => error.refused_login().is_none() && error.server_error().is_none(),
    };
    error.is::<Elapsed>() || error.downcast_ref().is_some_and(is_passing)
}

impl Peer {
    /// Waits until it has replayed this position.
    ///
    /// # Errors
    /// If it lags or does not answer.
    pub(super) async fn reach(&self, position: Lsn) -> anyhow::Result<()> {
        let end = Moment::now() + REPLAY_TIMEOUT;
        while applied_position(&self.session).await? < position {
            ensure!(self.follows && Moment::now() < end, "{} has not replayed {position}", self.name);
            tokio::time::sleep(REPLAY_POLL).await;
        }
        Ok(())
    }

    /// Checks that it has the local WAL up to this position. The records of the store can be older than its promotion.
    ///
    /// # Errors
    /// If the histories have diverged, or it does not answer.
    pub(super) async fn check_history(&self, position: Lsn) -> anyhow::Result<()> {
        let history = replication::timeline_history(&self.session).await?;
        ensure!(!history.has_abandoned(self.own_timeline, position), "its history lacks {position}");
        Ok(())
    }

    /// Asks a standby whose files are older than the local ones for a restart point, and waits at most `patience` for
    /// its end. Older files only hide damage, so a failure is no error.
    pub(super) async fn settle(&mut self, own: &OwnServer, patience: Duration) {
        let flush = async |peer: &Self| {
            peer.reach(Lsn(own.control.checkpoint.0 + 1)).await?;
            anyhow::Ok(copies::open(peer.server.clone()).await?.checkpoint(patience).await?)
        };
        self.format = FileFormat::read(&self.session).await.unwrap_or(self.format);
        if self.format.redo < own.control.redo
            && let Err(error) = flush(self).await
        {
            tracing::debug!("{} has made no restart point: {error:#}", self.name);
        }
    }
}
