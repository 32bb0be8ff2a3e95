//! Reads the leader's working set into the kernel's cache of a standby.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::command::warm::{CachedFile, WORKING_SET, WorkingSetPiece, WorkingSetRequest};
use matriarch_api::status::Warmth;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{Epoch, Moment, PostgresRole, PostgresState};
use matriarch_postgres::working_set::{
    Run, {self},
};
use matriarch_postgres::{run_blocking, upgrade};
use rustix::time::{ClockId, clock_gettime};

use super::{WarmUpState, Warmer};

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(20);
/// The same while this server is not a standby that may lead. It begins soon after it has become one.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for one piece. The leader may have to make a new reading first.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The runs that the disk gets at once.
const BATCH: usize = 16;
/// A smaller read counts as this many bytes, because disks also limit the number of reads.
const MIN_COST: u64 = 32 << 10;
/// While a client of this standby waits for the disk, the rate is this many times lower.
const SLOWDOWN: u32 = 8;
/// How often the standby is asked about its clients.
const READERS_INTERVAL: Duration = Duration::from_millis(250);
/// A round makes at most this many surveys.
const MAX_SURVEYS: usize = 256;

/// A survey that takes less CPU time is simply repeated.
const CHEAP_SURVEY: Duration = Duration::from_millis(100);
/// After a round that has left nothing to read, the pause is at least this many times the CPU time of a survey.
const COST_FACTOR: u32 = 100;
/// While the leader reads nothing new, a costly survey is repeated only this often.
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(600);
/// A switchover does not wait for a costly survey if the last one has left nothing to read, and is this recent.
const WARM_TIME: Duration = Duration::from_secs(120);

/// A round that has left nothing to read.
#[derive(Debug, Clone, Copy)]
struct CompleteRound {
    ended_at: Moment,
    /// The CPU time of its last survey.
    cost: Duration,
    warmth: Warmth,
    /// The leader of that time, and its turnover.
    epoch: Epoch,
    turnover: Option<u64>,
}

/// The working set of the leader.
struct WorkingSet {
    files: Vec<CachedFile>,
    turnover: Option<u64>,
}

/// What the clients of a standby do.
#[derive(Debug, Clone, Copy, Default)]
struct Readers {
    /// One has run a statement lately.
    exist: bool,
    /// One waits for the disk now.
    wait: bool,
}

/// Returns the CPU time of this thread.
fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Warmer {
    /// Runs one round after the other, as long as the daemon.
    pub(super) async fn follow_working_set(&self) {
        let (mut warm_up, mut pause) = (self.warm_up.subscribe(), IDLE_INTERVAL);
        let mut last: Option<CompleteRound> = None;
        loop {
            drop(tokio::time::timeout(pause, warm_up.wait_for(|state| state.is_wanted)).await);
            let is_urgent = warm_up.borrow().is_wanted;
            if self.background.status().lease.is_none() {
                self.forget_reading();
            }
            pause = IDLE_INTERVAL;
            if self.may_take_over() {
                last = self.round(is_urgent, last).await.unwrap_or_else(|error| {
                    tracing::debug!("the leader's working set was not read: {error:#}");
                    self.publish(None);
                    None
                });
                let rest = last.map(|it| Moment::now().until(it.ended_at + it.cost * COST_FACTOR));
                pause = rest.unwrap_or_default().clamp(INTERVAL, UNCHANGED_INTERVAL);
            }
            if !self.may_take_over() {
                self.publish(None);
            }
            if is_urgent {
                self.warm_up.send_replace(WarmUpState { is_wanted: false, ended_at: Moment::now() });
            }
        }
    }

    /// True for a running standby that may lead.
    fn may_take_over(&self) -> bool {
        let status = self.background.status();
        status.lease.is_none()
            && (status.postgres.role, status.postgres.state)
                == (PostgresRole::Replica, PostgresState::Running)
            && status.settings.tags.may_lead()
    }

    fn publish(&self, warmth: Option<Warmth>) {
        self.background.status.send_if_modified(|status| {
            if status.postgres.warmth != warmth {
                Arc::make_mut(status).postgres.warmth = warmth;
            }
            // Nothing waits for this value.
            false
        });
    }

    /// Fetches the working set, and reads its missing blocks until that brings no gain.
    async fn round(
        &self,
        is_urgent: bool,
        last: Option<CompleteRound>,
    ) -> anyhow::Result<Option<CompleteRound>> {
        let epoch = self.background.view().epoch();
        // The kernel's cache outlasts a restart of Postgres.
        let known = last
            .filter(|it| it.cost >= CHEAP_SURVEY && Moment::now().since(it.ended_at) < UNCHANGED_INTERVAL)
            .inspect(|it| self.publish(Some(it.warmth)));
        if is_urgent && known.is_some_and(|it| Moment::now().since(it.ended_at) < WARM_TIME) {
            return Ok(last);
        }
        let turnover = known.filter(|it| it.epoch == epoch).and_then(|it| it.turnover);
        let Some(WorkingSet { files, turnover }) = self.fetch(is_urgent, turnover).await? else {
            return Ok(last);
        };
        let files = Arc::new(files);
        let (mut before, data_dir) = (None, self.background.settings().paths.data_dir.clone());
        for _ in 0..MAX_SURVEYS {
            let spares_active_cache = !is_urgent && self.readers().await.exist;
            let own = self.background.status().postgres.warmth.map_or(0, |warmth| warmth.cached);
            let (files, data_dir) = (Arc::clone(&files), data_dir.clone());
            let survey = run_blocking(move || {
                let memory = matriarch_os::memory::read()?;
                // The active cache is the working set itself, and what the standby's own clients use.
                let in_use = if spares_active_cache { memory.active_cache.saturating_sub(own) } else { 0 };
                let (room, began) = (memory.for_cache.saturating_sub(in_use) / 10 * 8, thread_time());
                Ok((working_set::survey(&data_dir, &files, room), thread_time().saturating_sub(began)))
            });
            let ((warmth, missing), cost) = survey.await?;
            self.publish(Some(warmth));
            if missing.is_empty() {
                return Ok(Some(CompleteRound { ended_at: Moment::now(), cost, warmth, epoch, turnover }));
            }
            // The kernel drops as much as it reads if the room was overestimated.
            let is_futile =
                before.is_some_and(|(cached, read): (u64, u64)| warmth.cached < cached + read / 2);
            if is_futile || !self.load(warmth, &missing).await? {
                break;
            }
            before = Some((warmth.cached, missing.iter().map(Run::bytes).sum()));
        }
        Ok(None)
    }

    /// Fetches all pieces from the leader, and notes its due tables. `None` if nothing has changed since that turnover.
    async fn fetch(
        &self,
        is_urgent: bool,
        known_turnover: Option<u64>,
    ) -> anyhow::Result<Option<WorkingSet>> {
        let view = self.background.view();
        let leader = view.leader_member().context("there is no leader")?;
        ensure!(!leader.runs_patroni(), "the leader runs Patroni");
        let url = leader.api_url.as_deref().context("the leader has no address")?;
        let (url, mut files) =
            (call_url(url, WORKING_SET.route.path.trim_start_matches('/')), Vec::<CachedFile>::new());
        loop {
            let after = files.last().map(|file| file.path.clone()).unwrap_or_default();
            let request =
                serde_json::to_value(WorkingSetRequest { after: after.clone(), is_urgent, known_turnover })?;
            let mut watched = self.background.watched.clone();
            let answer = tokio::select! {
                answer = self.background.client.ask("POST", &url, Some(&request), FETCH_TIMEOUT) => answer?,
                _ = watched.wait_for(|seen| seen.view.as_ref().is_some_and(|now| now.epoch() != view.epoch())) => {
                    anyhow::bail!("the leader has changed")
                }
            };
            ensure!(answer.code == 200, "the leader answers {}: {}", answer.code, answer.text());
            let piece: WorkingSetPiece = serde_json::from_slice(&answer.body)?;
            files.extend(piece.files);
            if piece.is_last {
                self.due
                    .send_modify(|due| *due = super::DueTables { seen: piece.due, inherited: Vec::new() });
                return Ok((!piece.is_unchanged).then_some(WorkingSet { files, turnover: piece.turnover }));
            }
            ensure!(files.last().is_some_and(|file| file.path > after), "the leader repeats its answer");
        }
    }

    /// Reads these blocks within the rate limit. Returns false if it has given up.
    async fn load(&self, mut warmth: Warmth, missing: &[Run]) -> anyhow::Result<bool> {
        let (mut readers, mut asked_at) = (Readers::default(), Moment::default());
        for batch in missing.chunks(BATCH) {
            let (settings, began) = (self.background.settings(), Moment::now());
            let rate = settings.postgres.matriarch.warm_rate;
            if rate == 0 || !self.may_take_over() {
                return Ok(false);
            }
            if began.since(asked_at) >= READERS_INTERVAL {
                (readers, asked_at) = (self.readers().await, began);
            }
            let runs = batch.to_vec();
            run_blocking(move || {
                working_set::load(&settings.paths.data_dir, &runs);
                Ok(())
            })
            .await?;
            warmth.cached += batch.iter().map(Run::bytes).sum::<u64>();
            self.publish(Some(warmth));
            let cost: u64 = batch.iter().map(|run| run.bytes().max(MIN_COST)).sum();
            let time =
                Duration::from_secs_f64(cost as f64 / rate as f64) * if readers.wait { SLOWDOWN } else { 1 };
            // A warm-up before a switchover has no limit.
            let (left, mut warm_up) =
                (Moment::now().until(began + time.min(INTERVAL)), self.warm_up.subscribe());
            drop(tokio::time::timeout(left, warm_up.wait_for(|state| state.is_wanted)).await);
        }
        Ok(true)
    }

    /// Asks the local server about its clients. If it does not answer, it may be busy with them.
    async fn readers(&self) -> Readers {
        const READERS: &str = "SELECT count(*) > 0, bool_or(wait_event_type = 'IO') FROM pg_stat_get_activity(NULL) \
             WHERE backend_type IN ('client backend', 'parallel worker') AND application_name <> 'matriarch' \
             AND (state = 'active' OR state_change > now() - interval '5 min')";
        let found = match self.background.session().await {
            Some(session) => upgrade::rows(&session, READERS).await.unwrap_or_default().pop(),
            None => None,
        };
        found.map_or(Readers { exist: true, wait: true }, |[exist, wait]| Readers {
            exist: exist == "t",
            wait: wait == "t",
        })
    }
}
