//! Lets a standby take over at full speed: it keeps the leader's working set in its cache, and knows the tables that
//! wait for autovacuum (docs/src/concepts/failover.md#warm-standbys).
//!
//! The leader describes both when a standby asks (`leader`). The standby reads the blocks (`standby`), and processes
//! the tables after its promotion (`vacuum`).

mod leader;
mod standby;
mod vacuum;

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::CommandReply;
use matriarch_api::command::warm::{DueTable, WARM_UP, WarmUp};
use matriarch_dcs::Moment;
use tokio::sync::{Mutex, watch};

use crate::background::Background;

/// How long `POST /warm` waits for the end of the warm-up.
const ANSWER_DELAY: Duration = Duration::from_secs(2);
/// A warm-up that has ended within this time is not repeated. `matriarchctl` and then the leader ask for one.
const WARM_UP_LIFETIME: Duration = Duration::from_secs(3);

/// The warm-up before a switchover.
#[derive(Debug, Clone, Copy, Default)]
struct WarmUpState {
    is_wanted: bool,
    ended_at: Moment,
}

/// The tables that wait for autovacuum.
#[derive(Debug, Clone, Default)]
struct DueTables {
    /// Those of the present leader, as last seen.
    seen: Vec<DueTable>,
    /// Those of an earlier server, which this primary has still to process.
    inherited: Vec<DueTable>,
}

/// The state of this work. Clones share it.
#[derive(Clone)]
pub struct Warmer {
    background: Background,
    reading: Arc<Mutex<leader::Reading>>,
    warm_up: watch::Sender<WarmUpState>,
    due: watch::Sender<DueTables>,
}

impl Warmer {
    /// Starts without any knowledge.
    pub fn new(background: Background) -> Self {
        Self { background, reading: Arc::default(), warm_up: Default::default(), due: Default::default() }
    }

    /// Runs as long as the daemon.
    pub async fn run(self) {
        tokio::join!(self.follow_working_set(), self.process_inherited_tables());
    }

    /// Answers `POST /warm`.
    pub async fn warm_up(self) -> CommandReply {
        self.warm_up
            .send_modify(|state| state.is_wanted |= Moment::now().since(state.ended_at) > WARM_UP_LIFETIME);
        let mut state = self.warm_up.subscribe();
        let is_done =
            tokio::time::timeout(ANSWER_DELAY, state.wait_for(|state| !state.is_wanted)).await.is_ok();
        WARM_UP.reply(200, &WarmUp { is_done, warmth: self.background.status().postgres.warmth })
    }
}
