//! A leader whose host does not answer to this standby, or whose daemon does not act.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Moment, Revision};
use serde::{Deserialize, Serialize};

/// What a standby hears from the host of the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHost {
    /// Set while the host does not answer.
    pub silence: Option<LeaderSilence>,
    /// Set while its fencer answers that the daemon does not act.
    pub fencer: Option<FencerAnswer>,
}

/// The signed answer of a leader's fencer: its daemon has been stopped or gone for too long.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencerAnswer {
    /// The leader, or the last one if there is none now.
    pub leader: NodeName,
    /// The epoch of this leader.
    pub epoch: Epoch,
    /// Set if no process of Postgres is left. None will take writes while the leader key has this
    /// revision.
    pub fenced: Option<Revision>,
}

/// A leader whose host accepts no new connection from this standby, neither to its REST API nor to
/// its Postgres. A slow answer ends the silence, because a slow leader is not a dead one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderSilence {
    /// The leader, or the last one if there is none now.
    pub leader: NodeName,
    /// When the first attempt began that got no connection.
    pub since: Moment,
}

impl LeaderSilence {
    /// True if the silence has lasted for this time.
    #[must_use]
    pub fn has_lasted(&self, now: Moment, span: Duration) -> bool {
        !span.is_zero() && now.since(self.since) >= span
    }

    /// Returns the epoch of the silent leader, for the answer to other members. 0 if this node hears
    /// the leader. Half of `failure_timeout` is enough here, because another member asks only after
    /// it has heard nothing for the full time.
    #[must_use]
    pub fn epoch(
        silence: Option<&Self>,
        view: &ClusterView,
        now: Moment,
        failure_timeout: Duration,
    ) -> Epoch {
        let silent = silence.filter(|silence| silence.has_lasted(now, failure_timeout / 2));
        let key = view.leader.as_ref().filter(|key| silent.is_some_and(|silent| silent.leader == key.name));
        key.map_or(Epoch(0), |key| key.epoch)
    }
}
