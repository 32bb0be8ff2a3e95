//! The Postgres parameters that matriarch manages: they are the same on every member and have
//! minimum values (as in Patroni).

use crate::problem::{Problem, ValueOrigin};
use crate::quantity;

/// The accepted values of a managed parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AcceptedValues {
    AtLeast(i64),
    Mebibytes(u64),
    Boolean,
    /// Only `on`.
    On,
    WalLevel,
    /// No value: matriarch sets the parameter itself.
    Nothing,
}

/// A managed parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ManagedParameter {
    pub(crate) name: &'static str,
    pub(crate) default: &'static str,
    pub(crate) accepts: AcceptedValues,
}

const fn managed(name: &'static str, default: &'static str, accepts: AcceptedValues) -> ManagedParameter {
    ManagedParameter { name, default, accepts }
}

/// The parameters that only the dynamic configuration can set, with Patroni's defaults and minimum
/// values.
pub(crate) const MANAGED: &[ManagedParameter] = &[
    managed("listen_addresses", "", AcceptedValues::Nothing),
    managed("port", "", AcceptedValues::Nothing),
    managed("cluster_name", "", AcceptedValues::Nothing),
    managed("wal_level", "replica", AcceptedValues::WalLevel),
    managed("hot_standby", "on", AcceptedValues::On),
    managed("max_connections", "100", AcceptedValues::AtLeast(25)),
    managed("max_wal_senders", "10", AcceptedValues::AtLeast(3)),
    managed("wal_keep_segments", "8", AcceptedValues::AtLeast(1)),
    managed("wal_keep_size", "128MB", AcceptedValues::Mebibytes(16)),
    managed("max_prepared_transactions", "0", AcceptedValues::AtLeast(0)),
    managed("max_locks_per_transaction", "64", AcceptedValues::AtLeast(32)),
    managed("track_commit_timestamp", "off", AcceptedValues::Boolean),
    managed("max_replication_slots", "10", AcceptedValues::AtLeast(4)),
    managed("max_worker_processes", "8", AcceptedValues::AtLeast(2)),
    managed("wal_log_hints", "on", AcceptedValues::Boolean),
];

/// Recovery parameters that operators can set for replicas.
pub(crate) const RECOVERY: &[&str] =
    &["restore_command", "archive_cleanup_command", "recovery_end_command", "recovery_min_apply_delay"];

/// Recovery parameters that only matriarch sets, or that would promote a standby without the lease.
pub(crate) const UPSTREAM: &[&str] = &[
    "primary_conninfo",
    "primary_slot_name",
    "standby_mode",
    "promote_trigger_file",
    "trigger_file",
    "recovery_target",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
    "recovery_target_lsn",
    "recovery_target_inclusive",
    "recovery_target_timeline",
    "recovery_target_action",
];

/// The managed parameter with this name.
pub(crate) fn find(name: &str) -> Option<&'static ManagedParameter> {
    MANAGED.iter().find(|managed| managed.name == name)
}

/// Returns true if only the dynamic configuration can set this parameter.
pub(crate) fn is_managed(name: &str) -> bool {
    find(name).is_some()
}

impl ManagedParameter {
    /// The warning for a value that is not accepted.
    pub(crate) fn refusal(&self, place: &ValueOrigin, path: &str, value: &str) -> Problem {
        let found = match self.accepts {
            AcceptedValues::Nothing => "is ignored, because matriarch sets it itself".to_owned(),
            _ => format!("is {value:?}, which is not allowed; {} is used", self.default),
        };
        let advice = match self.accepts {
            AcceptedValues::Nothing => "remove it".to_owned(),
            accepts => format!("write {}", accepts.wanted()),
        };
        Problem::warning(place, path, found, advice)
    }
}

impl AcceptedValues {
    pub(crate) fn accepts(self, text: &str) -> bool {
        match self {
            Self::AtLeast(low) => quantity::integer(text).is_some_and(|n| n >= low),
            Self::Mebibytes(low) => quantity::mebibytes(text).is_some_and(|n| n >= low),
            Self::Boolean => quantity::boolean(text).is_some(),
            Self::On => quantity::boolean(text) == Some(true),
            Self::WalLevel => matches!(text, "hot_standby" | "replica" | "logical"),
            Self::Nothing => false,
        }
    }

    /// Converts an accepted value to a form that all versions of Postgres can read: whole numbers
    /// in decimal digits.
    pub(crate) fn normalize(self, text: String) -> String {
        match self {
            Self::AtLeast(_) => quantity::integer(&text).map_or(text, |number| number.to_string()),
            _ => text,
        }
    }

    pub(crate) fn wanted(self) -> String {
        match self {
            Self::AtLeast(low) => format!("a whole number of at least {low}"),
            Self::Mebibytes(low) => format!("a size of at least {low}MB"),
            Self::Boolean => "on or off".to_owned(),
            Self::On => "on".to_owned(),
            Self::WalLevel => "replica or logical".to_owned(),
            Self::Nothing => "nothing".to_owned(),
        }
    }
}
