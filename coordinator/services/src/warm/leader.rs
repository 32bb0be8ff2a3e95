//! Describes the leader's working set and its due tables. All standbys get the same reading.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::CommandReply;
use matriarch_api::command::warm::{CachedFile, DueTable, WORKING_SET, WorkingSetPiece, WorkingSetRequest};
use matriarch_dcs::Moment;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::working_set::{
    BufferedBlocks, {self},
};
use matriarch_postgres::{run_blocking, vacuum};

use super::Warmer;
use crate::background::Background;

/// The shortest life of a reading. It is below the interval of the standbys.
const LIFETIME: Duration = Duration::from_secs(15);
/// The same for a standby that is about to take over.
const URGENT_LIFETIME: Duration = Duration::from_secs(1);
/// A reading lives this many times as long as it took, so the readings use at most 1 % of a core.
const COST_FACTOR: u32 = 100;
/// Shared buffers are listed again after this many blocks have come into them. The list writes WAL, and an idle cluster
/// must write none.
const MIN_TURNOVER: u64 = 2048;
/// Time limit for that list.
const BUFFERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of one answer, in bytes.
const PIECE_SIZE: usize = 256 << 10;

/// When a part of the reading was made, and how long that took.
#[derive(Debug, Clone, Copy, Default)]
struct Pace {
    ended_at: Moment,
    cost: Duration,
}

impl Pace {
    fn since(began: Moment) -> Self {
        Self { ended_at: Moment::now(), cost: Moment::now().since(began) }
    }

    fn is_due(self, is_urgent: bool) -> bool {
        let lifetime = if is_urgent { URGENT_LIFETIME } else { LIFETIME.max(self.cost * COST_FACTOR) };
        Moment::now().since(self.ended_at) >= lifetime
    }
}

/// The last reading.
#[derive(Debug, Default)]
pub(super) struct Reading {
    buffered: Arc<BufferedBlocks>,
    /// [`working_set::buffer_turnover`] when the buffers were listed.
    turnover: u64,
    buffers_pace: Pace,
    files: Vec<CachedFile>,
    files_pace: Pace,
    /// The turnover when the files were listed.
    files_turnover: Option<u64>,
    /// The due tables of each database, and its value of [`vacuum::changes`].
    due: BTreeMap<String, (String, Vec<DueTable>)>,
    due_pace: Pace,
}

impl Reading {
    /// Renews the parts that are due. A part that cannot be read stays as it is. Returns false if the standby's list of
    /// files is still good.
    async fn renew(&mut self, background: &Background, request: &WorkingSetRequest) -> std::io::Result<bool> {
        let is_urgent = request.is_urgent;
        let began = Moment::now();
        if self.due_pace.is_due(is_urgent) && background.status().postgres.writable {
            if let Err(error) = self.read_due_tables(background).await {
                tracing::debug!("the tables that are due for autovacuum were not read: {error}");
            }
            self.due_pace = Pace::since(began);
        }
        let turnover = match background.session().await {
            Some(session) => working_set::buffer_turnover(&session).await.ok(),
            None => None,
        };
        if turnover.zip(request.known_turnover).is_some_and(|(now, known)| now.abs_diff(known) < MIN_TURNOVER)
        {
            return Ok(false);
        }
        let began = Moment::now();
        if let Some(turnover) =
            turnover.filter(|_| self.buffers_pace.is_due(is_urgent) && background.may_write())
        {
            if let Err(error) = self.read_buffers(background, turnover).await {
                tracing::debug!("shared buffers were not listed: {error}");
            }
            self.buffers_pace = Pace::since(began);
        }
        let began = Moment::now();
        if self.files_pace.is_due(is_urgent) {
            let (data_dir, buffered) =
                (background.settings().paths.data_dir.clone(), Arc::clone(&self.buffered));
            self.files = run_blocking(move || working_set::read(&data_dir, &buffered)).await?;
            (self.files_pace, self.files_turnover) = (Pace::since(began), turnover);
        }
        Ok(true)
    }

    async fn read_buffers(&mut self, background: &Background, turnover: u64) -> Result<(), QueryError> {
        if turnover.abs_diff(self.turnover) >= MIN_TURNOVER {
            self.turnover = turnover;
            let timeouts = SessionTimeouts { deadline: BUFFERS_TIMEOUT, statement_timeout: BUFFERS_TIMEOUT };
            let session = PostgresSession::open(&background.settings().local(), timeouts).await?;
            self.buffered = Arc::new(working_set::buffered_blocks(&session).await?);
        }
        Ok(())
    }

    /// Looks into the databases that have changed, or had due tables. Each needs a session.
    async fn read_due_tables(&mut self, background: &Background) -> Result<(), QueryError> {
        let Some(monitoring) = background.session().await else { return Ok(()) };
        let databases = vacuum::changes(&monitoring).await?;
        drop(monitoring);
        self.due.retain(|known, _| databases.iter().any(|[name, _]| name == known));
        let server = background.settings().local();
        for [name, changes] in databases {
            let known = self.due.entry(name.clone()).or_default();
            if known.0 != changes || !known.1.is_empty() {
                match vacuum::due_tables(&server.in_database(&name)).await {
                    Ok(tables) => *known = (changes, tables),
                    Err(error) => tracing::debug!("the tables of {name} were not read: {error}"),
                }
            }
        }
        Ok(())
    }
}

impl Warmer {
    /// Answers `POST /matriarch/working-set`.
    pub async fn working_set(self, request: WorkingSetRequest) -> CommandReply {
        if self.background.status().lease.is_none() {
            return CommandReply::text(409, "this member does not lead");
        }
        let mut reading = self.reading.lock().await;
        let mut has_news = true;
        if request.after.is_empty() {
            has_news = match reading.renew(&self.background, &request).await {
                Ok(has_news) => has_news,
                Err(error) => {
                    return CommandReply::text(503, format!("the data directory cannot be read: {error}"));
                }
            };
            // Until its promotion has ended, a new leader must keep the tables of the old one.
            if self.background.status().postgres.writable {
                self.due.send_modify(|due| {
                    due.seen = reading.due.values().flat_map(|(_, it)| it.clone()).collect();
                });
            }
        }
        let mut piece = WorkingSetPiece {
            is_last: true,
            turnover: reading.files_turnover,
            is_unchanged: !has_news,
            ..WorkingSetPiece::default()
        };
        let mut size = 0;
        for file in reading.files.iter().filter(|file| has_news && file.path > request.after) {
            if size >= PIECE_SIZE {
                piece.is_last = false;
                break;
            }
            size += file.path.len() + file.buffered.len() + file.cached.len();
            piece.files.push(file.clone());
        }
        if piece.is_last {
            let due = self.due.borrow();
            piece.due = due.seen.iter().chain(&due.inherited).cloned().collect();
        }
        WORKING_SET.reply(200, &piece)
    }

    /// Forgets the reading of a server that no longer leads.
    pub(super) fn forget_reading(&self) {
        if let Ok(mut reading) = self.reading.try_lock() {
            *reading = Reading::default();
        }
    }
}
