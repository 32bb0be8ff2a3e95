//! Writes the cluster's records as compact JSON, with Patroni's fields in Patroni's order.

use std::collections::{BTreeMap, BTreeSet};

use matriarch_config::NodeName;
use serde::Serialize;
use serde_json::{Value, json};

use crate::Lsn;
use crate::records::{ConsumerSlot, Failover, FlushedWal, HistoryRow, StatusRecord, SyncState};

/// Returns compact JSON. Our records can always be converted; `{}` is only a safe fallback.
pub(super) fn compact(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| "{}".to_owned())
}

/// Returns the JSON of `status`. Unknown and empty fields are left out.
pub(crate) fn status_text(status: &StatusRecord) -> String {
    #[derive(Serialize)]
    struct StatusJson<'a> {
        #[serde(skip_serializing_if = "Option::is_none")]
        optime: Option<Lsn>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        slots: &'a BTreeMap<String, Lsn>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        retain_slots: Vec<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        current_site: Option<&'a str>,
        // Our own fields: Patroni ignores them and writes the record without them.
        #[serde(skip_serializing_if = "Option::is_none")]
        matriarch_confirmed: Option<Lsn>,
        #[serde(skip_serializing_if = "Option::is_none")]
        matriarch_flushed: Option<&'a FlushedWal>,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        matriarch_failover_slots: &'a BTreeSet<String>,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        matriarch_lost_slots: &'a BTreeSet<String>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        matriarch_consumer_slots: &'a BTreeMap<String, ConsumerSlot>,
        #[serde(skip_serializing_if = "core::ops::Not::not")]
        matriarch_has_backup: bool,
    }
    compact(&StatusJson {
        optime: status.optime,
        slots: &status.slots,
        retain_slots: status.retain_slots.iter().map(String::as_str).collect(),
        current_site: status.current_site.as_deref(),
        matriarch_confirmed: status.confirmed,
        matriarch_flushed: status.flushed.as_ref(),
        matriarch_failover_slots: &status.failover_slots,
        matriarch_lost_slots: &status.lost_slots,
        matriarch_consumer_slots: &status.consumer_slots,
        matriarch_has_backup: status.has_backup,
    })
}

/// Returns the JSON of `history`: one array per promotion, without unknown fields at the end.
pub(crate) fn history_text(rows: &[HistoryRow]) -> String {
    let row = |row: &HistoryRow| {
        let mut cells = vec![json!(row.timeline), json!(row.lsn), json!(row.reason)];
        if row.timestamp.is_some() || row.leader.is_some() {
            cells.push(json!(row.timestamp));
        }
        if let Some(leader) = &row.leader {
            cells.push(json!(leader));
        }
        Value::Array(cells)
    };
    compact(&rows.iter().map(row).collect::<Vec<_>>())
}

/// Returns the JSON of `failover`; `{}` if nothing is requested.
pub(crate) fn failover_text(failover: Option<&Failover>) -> String {
    #[derive(Serialize)]
    struct FailoverJson<'a> {
        #[serde(skip_serializing_if = "Option::is_none")]
        leader: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        member: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        site: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        scheduled_at: Option<&'a str>,
        // Our own field: Patroni ignores it.
        #[serde(skip_serializing_if = "Option::is_none")]
        matriarch_reason: Option<&'a str>,
    }
    compact(&FailoverJson {
        leader: failover.and_then(|request| request.leader.as_deref()),
        member: failover.and_then(|request| request.candidate.as_deref()),
        site: failover.and_then(|request| request.site.as_deref()),
        scheduled_at: failover.and_then(|request| request.scheduled_at.as_deref()),
        matriarch_reason: failover.and_then(|request| request.reason.as_deref()),
    })
}

/// Returns the JSON of `sync`: standbys as a sorted list with commas, or null.
pub(crate) fn sync_text(sync: &SyncState) -> String {
    #[derive(Serialize)]
    struct SyncJson<'a> {
        leader: Option<&'a str>,
        quorum: u32,
        sync_standby: Option<String>,
        // Our own field: Patroni ignores it and writes the record without it.
        #[serde(skip_serializing_if = "Option::is_none")]
        matriarch_whole: Option<u32>,
    }
    let standbys = sync.standbys.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    compact(&SyncJson {
        leader: sync.leader.as_deref(),
        quorum: sync.quorum,
        sync_standby: (!standbys.is_empty()).then_some(standbys),
        matriarch_whole: sync.whole.map(|timeline| timeline.0),
    })
}

/// Returns the JSON of `matriarch/voters`.
pub(crate) fn voters_text(voters: &BTreeSet<NodeName>) -> String {
    compact(&voters.iter().map(NodeName::as_str).collect::<Vec<_>>())
}

/// Returns the JSON of `failsafe`.
pub(crate) fn failsafe_text(members: &BTreeMap<NodeName, String>) -> String {
    compact(&members.iter().map(|(name, url)| (name.as_str(), url.as_str())).collect::<BTreeMap<_, _>>())
}
