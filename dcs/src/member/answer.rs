//! Reads the answer of another member to `GET /patroni`, as far as elections need it. Supports
//! Patroni and matriarch.

use std::collections::BTreeSet;

use matriarch_config::{NodeName, Tags};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Epoch, Lsn, PostgresRole, PostgresState, ReplicationState, Reported, SystemId, Timeline, Unfit, WalEnd,
};

/// The answer of a member to `GET <api_url>`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PeerAnswer {
    /// The role, in Patroni's words.
    pub role: Reported<PostgresRole>,
    /// The state, in Patroni's words.
    pub state: Reported<PostgresState>,
    /// True if it answers as a primary (`xlog.location`, or the role of a primary).
    pub primary: bool,
    /// The end of its WAL. `None` if its server does not answer.
    pub wal_end: Option<WalEnd>,
    /// The replayed position of a standby. It must replay the rest before it can accept writes.
    #[serde(default)]
    pub replayed: Option<Lsn>,
    /// How the standby replays WAL.
    #[serde(flatten)]
    pub replay: PeerReplay,
    /// The timeline.
    pub timeline: Option<Timeline>,
    /// True if the standby streams from its source.
    #[serde(default)]
    pub streaming: bool,
    /// The tags.
    pub tags: Tags,
    /// The system identifier of its data. A stopped server has one only with matriarch.
    #[serde(default)]
    pub system_id: Option<SystemId>,
    /// What may keep the member from becoming leader.
    #[serde(flatten)]
    pub limits: PeerLimits,
    /// True if it runs matriarch.
    pub matriarch: bool,
    /// The highest timeline that it knows from the store. Only with matriarch.
    #[serde(default)]
    pub known: Option<Timeline>,
    /// The member's relation to leaders, by their epochs.
    #[serde(flatten)]
    pub epochs: PeerEpochs,
    /// Logical slots whose clients could continue if it became leader. `None` if not known. Only
    /// with matriarch.
    #[serde(default)]
    pub logical_slots: Option<BTreeSet<String>>,
}

/// How a standby replays WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PeerReplay {
    /// True if its replay is paused, or delayed by `recovery_min_apply_delay`.
    #[serde(default)]
    pub delayed: bool,
    /// True if it has confirmed WAL that it cannot replay. Only with matriarch.
    #[serde(default)]
    pub wal_damaged: bool,
}

/// What may keep the member from becoming leader.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PeerLimits {
    /// True if it cannot become leader because its watchdog failed.
    pub watchdog_failed: bool,
    /// True if the disk of its PostgreSQL is full. Only with matriarch.
    #[serde(rename = "no_room", default)]
    pub disk_full: bool,
    /// True if that disk does not answer. Only with matriarch.
    #[serde(default)]
    pub disk_hangs: bool,
    /// True if its settings are lower than the primary's. PostgreSQL would stop when promoted. Only
    /// with matriarch.
    #[serde(default)]
    pub low_settings: bool,
    /// True if a backup tool restored its data directory and recovery is not finished. Only with
    /// matriarch.
    #[serde(default)]
    pub restored_backup: bool,
    /// Why it cannot become leader, for example because its fencer is missing. Only with matriarch.
    #[serde(default)]
    pub withheld: Option<String>,
    /// Its worst defect. Only with matriarch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<Unfit>,
    /// True if it does not know its fitness yet. Only with matriarch.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_measuring: bool,
    /// For how many seconds it gives no vote in failsafe mode. Only with matriarch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abstains_for: Option<u64>,
}

/// The member's relation to leaders, by their epochs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PeerEpochs {
    /// The epoch of the only leader that it replicates from and acknowledges commits for. 0 if it
    /// may still replicate from an older leader. Only with matriarch.
    #[serde(rename = "replicates_from_epoch", default)]
    pub replicates_from: Option<Epoch>,
    /// The epoch of the leader whose host does not answer to this member. 0 if it hears the leader.
    /// Only with matriarch.
    #[serde(rename = "silent_leader_epoch", default)]
    pub silent_leader: Option<Epoch>,
}

impl PeerAnswer {
    /// Returns true if the answer is from this member, because another member may now use its address.
    /// Old versions of Patroni do not send their name.
    #[must_use]
    pub fn is_from(body: &Value, scope: &str, name: &NodeName) -> bool {
        let field = |key: &str| body.get("patroni").and_then(|patroni| patroni.get(key)?.as_str());
        field("scope").is_none_or(|value| value == scope)
            && field("name").is_none_or(|value| value == name.as_str())
    }

    /// True if its server answers queries.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == PostgresState::Running
    }

    /// A position up to which the member certainly has WAL; 0 if its server does not answer.
    #[must_use]
    pub fn wal_at_least(&self) -> Lsn {
        self.wal_end.map(WalEnd::at_least).unwrap_or_default()
    }

    /// True if its server answers, but cannot tell the end of its WAL yet.
    #[must_use]
    pub fn may_have_more_wal(&self) -> bool {
        self.wal_end.is_some_and(|end| end.known().is_none())
    }

    /// Reads the body of `GET /patroni`. A Patroni answer without `xlog` or `wal` has no position,
    /// so it counts as no answer (as in Patroni). The same applies to a member that has started and
    /// waits for the store, because it has not looked at its data yet.
    #[must_use]
    pub fn read(body: &Value) -> Option<Self> {
        let text = |name: &str| body.get(name).and_then(Value::as_str).unwrap_or_default();
        let role: Reported<PostgresRole> = text("role").into();
        let ours = body.get("patroni").filter(|patroni| patroni.get("matriarch").is_some());
        let xlog = body.get("xlog").or_else(|| body.get("wal"));
        let waits = ours.is_some_and(|ours| ours.get("waits_for_store").is_some());
        if waits || (xlog.is_none() && ours.is_none()) {
            return None;
        }
        let timeline = |value: &Value| value.as_u64().and_then(|n| u32::try_from(n).ok()).map(Timeline);
        let lsn = |name: &str| xlog.and_then(|xlog| xlog.get(name)).and_then(Value::as_u64).map(Lsn);
        let location = lsn("location");
        let epoch = |name: &str| ours.and_then(|ours| ours.get(name)).and_then(Value::as_i64).map(Epoch);
        let flag =
            |name: &str| ours.and_then(|ours| ours.get(name)).and_then(Value::as_bool).unwrap_or(false);
        let (received, replayed) = (lsn("received_location"), lsn("replayed_location"));
        let standby_end = received
            .or(replayed)
            .map(|received| WalEnd::of_standby(received, replayed.unwrap_or_default(), flag("has_more_wal")));
        Some(Self {
            primary: location.is_some() || (xlog.is_some() && role == PostgresRole::Primary),
            role,
            state: text("state").into(),
            wal_end: location.map(WalEnd::of_primary).or(standby_end),
            replayed,
            replay: PeerReplay {
                delayed: flag("delayed")
                    || xlog.and_then(|xlog| xlog.get("paused")) == Some(&Value::Bool(true)),

                wal_damaged: flag("wal_damaged"),
            },
            timeline: body.get("timeline").and_then(timeline),
            streaming: text("replication_state") == ReplicationState::Streaming.text(),
            tags: Tags::of(body),
            system_id: body
                .get("database_system_identifier")
                .and_then(Value::as_str)
                .and_then(|id| id.parse().ok())
                .map(SystemId),
            limits: PeerLimits {
                watchdog_failed: body.get("watchdog_failed").and_then(Value::as_bool).unwrap_or(false),
                disk_full: flag("no_room"),
                disk_hangs: flag("disk_hangs"),
                low_settings: flag("low_settings"),
                restored_backup: flag("restored_backup"),
                unfit: ours.and_then(|ours| Unfit::deserialize(ours.get("unfit")?).ok()),
                is_measuring: flag("is_measuring"),
                abstains_for: ours.and_then(|ours| ours.get("abstains_for")?.as_u64()),
                withheld: ours
                    .and_then(|ours| ours.get("withheld"))
                    .and_then(Value::as_str)
                    .map(str::to_owned),
            },
            matriarch: ours.is_some(),
            known: ours.and_then(|ours| ours.get("known_timeline")).and_then(timeline),
            epochs: PeerEpochs {
                replicates_from: epoch("replicates_from_epoch"),
                silent_leader: epoch("silent_leader_epoch"),
            },
            logical_slots: ours
                .and_then(|ours| ours.get("logical_slots"))
                .and_then(Value::as_array)
                .map(|names| names.iter().filter_map(Value::as_str).map(str::to_owned).collect()),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stopped_server_is_an_answer_if_its_daemon_says_what_it_is() {
        let patroni = json!({"role": "primary", "state": "stopped", "patroni": {"version": "4.1.5"}});
        assert_eq!(PeerAnswer::read(&patroni), None);
        let ours = json!({"role": "primary", "state": "stopped", "database_system_identifier": "77",
            "patroni": {"version": "4.1.5", "matriarch": "0.1.0", "known_timeline": 7, "replicates_from_epoch": 12}});
        let answer = PeerAnswer::read(&ours).unwrap();
        assert_eq!((answer.known, answer.wal_end), (Some(Timeline(7)), None));
        assert_eq!((answer.epochs.replicates_from, answer.system_id), (Some(Epoch(12)), Some(SystemId(77))));
        assert!(!answer.primary, "it takes no writes, whatever its role is called");
        assert_eq!(answer.limits.withheld, None);
        let alone = json!({"patroni": {"matriarch": "0.1.0", "withheld": "matriarch-fencer is missing"}});
        assert_eq!(PeerAnswer::read(&alone).unwrap().limits.withheld.unwrap(), "matriarch-fencer is missing");
        let waits = json!({"state": "stopped", "patroni": {"matriarch": "0.1.0", "waits_for_store": true}});
        assert_eq!(PeerAnswer::read(&waits), None, "it must not count as a member without data");
    }
}
