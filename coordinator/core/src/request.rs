//! Requests of operators and of the operating system to this node.

use alloc::string::String;
use core::time::Duration;

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

/// An operator's request to this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OperatorRequest {
    /// Its number, which the answer repeats.
    pub id: u64,
    /// When it arrived.
    pub asked: Moment,
    /// The requested action.
    pub action: RequestedAction,
}

/// The requested action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RequestedAction {
    /// Restart Postgres.
    Restart {
        /// Only in this role.
        role: Option<String>,
        /// Only if the server is older than this `server_version_num`.
        below_version: Option<u32>,
        /// Only if a restart is pending.
        if_pending: bool,
        /// Whether one is pending.
        pending: bool,
        /// How long the start may take before the request is answered without it.
        timeout: Option<Duration>,
    },
    /// Replace the local data directory by a new clone.
    Reinitialize {
        /// Cancel a running job first.
        force: bool,
        /// Clone from the leader only.
        from_leader: bool,
        /// Restore this entry of the quarantine instead of a clone.
        #[serde(default)]
        entry: Option<String>,
        /// Whether the local data directory may be replaced.
        consent: ReinitCheck,
    },
    /// End the daemon and stop Postgres.
    Stop,
    /// End the daemon and leave Postgres running.
    LeaveRunning,
}

/// Whether the local data directory may be replaced. This is checked before the request is
/// accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ReinitCheck {
    /// Not checked yet.
    #[default]
    Unasked,
    /// The check is running.
    Asked,
    /// It may be replaced, as far as this can be checked while Postgres runs.
    Given,
    /// It must not be replaced, for this reason.
    Refused(String),
}
