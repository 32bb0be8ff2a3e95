//! Reads and writes the JSON of a member record, in Patroni's format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use matriarch_config::{Address, MemberMemory, Tags};
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use crate::json::{field, text, unwrapped, whole};
use crate::member::{AppliedSettings, Member, MemberDataDir, MemberRestart, MemberWal};
use crate::{Lsn, MemberKeyring, Reported, Timeline, Unfit};

/// Patroni's fields in Patroni's order. Empty fields are left out.
#[derive(Serialize)]
struct MemberJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    conn_url: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_url: Option<&'a str>,
    state: &'a str,
    role: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    matriarch_operations: &'a [Cow<'static, str>],
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_custom_bootstrap: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_shutdown: Option<bool>,
    #[serde(skip_serializing_if = "MemberKeyring::is_absent")]
    matriarch_keyring: &'a MemberKeyring,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_unfit: Option<&'a Unfit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_pool: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_pgbouncer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_memory: Option<&'a MemberMemory>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_settings: Option<&'a AppliedSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy_url: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checkpoint_after_promote: Option<bool>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: &'a BTreeMap<String, Value>,
    /// The fields of a pending restart.
    #[serde(flatten)]
    restart: PendingRestartJson<'a>,
    /// The fields of the WAL position.
    #[serde(flatten)]
    wal: WalJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduled_restart: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pause: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    old_data: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    special_file: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    matriarch_usable_data: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_port_closed: Option<i64>,
}

/// The fields of a pending restart.
#[derive(Serialize)]
struct PendingRestartJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_restart: Option<bool>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pending_restart_reason: BTreeMap<&'a str, PendingChangeJson<'a>>,
}

/// The fields of the WAL position.
#[derive(Serialize)]
struct WalJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    xlog_location: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replay_lsn: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    receive_lsn: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_state: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline: Option<Timeline>,
}

#[derive(Serialize)]
struct PendingChangeJson<'a> {
    old_value: &'a str,
    new_value: &'a str,
}

/// Returns the JSON of a member record, without the lease.
pub(crate) fn member_text(member: &Member) -> String {
    let pending = member.restart.pending || !member.restart.parameters.is_empty();
    let record = MemberJson {
        conn_url: member.conn_url.as_deref(),
        api_url: member.api_url.as_deref(),
        state: member.state.text(),
        role: member.role.text(),
        version: member.version.as_deref(),
        site: member.site.as_deref(),
        matriarch: member.matriarch.as_deref(),
        matriarch_operations: &member.operations,
        matriarch_custom_bootstrap: member.custom_bootstrap.then_some(true),
        matriarch_shutdown: member.shutdown.then_some(true),
        matriarch_keyring: &member.keyring,
        matriarch_unfit: member.unfit.as_ref(),
        matriarch_pool: member.pool.as_ref().map(ToString::to_string),
        matriarch_pgbouncer: member.pgbouncer.as_ref().map(ToString::to_string),
        matriarch_memory: member.memory.as_ref(),
        matriarch_settings: member.settings.as_ref(),
        proxy_url: member.proxy_url.as_deref(),
        checkpoint_after_promote: member.checkpoint_pending.then_some(false),
        tags: &member.tags.published,
        restart: PendingRestartJson {
            pending_restart: pending.then_some(true),
            pending_restart_reason: member
                .restart
                .parameters
                .iter()
                .map(|(name, (old, new))| {
                    (name.as_str(), PendingChangeJson { old_value: old, new_value: new })
                })
                .collect(),
        },
        wal: WalJson {
            xlog_location: member.wal.xlog_location,
            replay_lsn: member.wal.replay_lsn,
            receive_lsn: member.wal.receive_lsn,
            replication_state: member.wal.replication_state.as_ref().map(Reported::text),
            timeline: member.wal.timeline,
        },
        scheduled_restart: member.restart.scheduled.as_ref(),
        pause: member.pause.then_some(true),
        old_data: Some(member.data_dir.old_data).filter(|bytes| *bytes > 0),
        special_file: member.data_dir.special_file.as_deref(),
        matriarch_usable_data: member.data_dir.is_usable,
        leader_port_closed: member.wal.leader_port_closed.map(|epoch| epoch.0),
    };
    super::write::compact(&record)
}

/// Reads a member record. Fields that cannot be read get their default.
pub(super) fn member(value: &str, lease: i64) -> Member {
    if value.starts_with("postgres") {
        return from_url(value, lease);
    }
    let record: Value = serde_json::from_str(value).unwrap_or(Value::Null);
    let lsn = |name| field(&record, name).and_then(whole).map(Lsn);
    let flag = |name| field(&record, name).is_some_and(is_true);
    let word = |name| field(&record, name).and_then(Value::as_str).filter(|word| !word.is_empty());
    Member {
        conn_url: field(&record, "conn_url")
            .and_then(text)
            .or_else(|| from_parts(field(&record, "conn_kwargs")?)),
        api_url: field(&record, "api_url").and_then(text),
        site: field(&record, "site").and_then(text),
        proxy_url: field(&record, "proxy_url").and_then(text),
        state: word("state").unwrap_or_default().into(),
        role: word("role").unwrap_or_default().into(),
        version: field(&record, "version").and_then(text),
        matriarch: field(&record, "matriarch").and_then(text),
        operations: match field(&record, "matriarch_operations") {
            Some(Value::Array(kinds)) => kinds.iter().filter_map(text).map(Cow::Owned).collect(),
            _ => Vec::new(),
        },
        custom_bootstrap: field(&record, "matriarch_custom_bootstrap").is_some_and(is_true),
        shutdown: flag("matriarch_shutdown"),
        keyring: field(&record, "matriarch_keyring")
            .and_then(|value| MemberKeyring::deserialize(value).ok())
            .unwrap_or_default(),
        unfit: field(&record, "matriarch_unfit").and_then(|value| Unfit::deserialize(value).ok()),
        pool: word("matriarch_pool").and_then(Address::parse),
        pgbouncer: word("matriarch_pgbouncer").and_then(matriarch_config::PgBouncerVersion::parse),
        memory: field(&record, "matriarch_memory").and_then(|value| MemberMemory::deserialize(value).ok()),
        settings: field(&record, "matriarch_settings")
            .and_then(|value| AppliedSettings::deserialize(value).ok()),
        checkpoint_pending: field(&record, "checkpoint_after_promote").is_some_and(|value| !is_true(value)),
        tags: Tags::of(&record),
        wal: MemberWal {
            leader_port_closed: field(&record, "leader_port_closed")
                .and_then(Value::as_i64)
                .map(crate::Epoch),
            xlog_location: lsn("xlog_location"),
            receive_lsn: lsn("receive_lsn"),
            replay_lsn: lsn("replay_lsn"),
            replication_state: word("replication_state").map(Reported::from),
            timeline: field(&record, "timeline")
                .and_then(whole)
                .and_then(|number| u32::try_from(number).ok())
                .map(Timeline),
        },
        restart: MemberRestart {
            parameters: field(&record, "pending_restart_reason").map(changes).unwrap_or_default(),
            pending: flag("pending_restart"),
            scheduled: field(&record, "scheduled_restart").cloned(),
        },
        pause: flag("pause"),
        data_dir: MemberDataDir {
            old_data: field(&record, "old_data").and_then(whole).unwrap_or_default(),
            special_file: field(&record, "special_file").and_then(text),
            is_usable: field(&record, "matriarch_usable_data").map(is_true),
        },
        lease,
    }
}

/// Patroni compares booleans as text, so `"True"` means `true`.
fn is_true(value: &Value) -> bool {
    match value {
        Value::Bool(flag) => *flag,
        Value::String(text) => text.eq_ignore_ascii_case("true"),
        _ => false,
    }
}

fn changes(reason: &Value) -> BTreeMap<String, (String, String)> {
    let Value::Object(parameters) = unwrapped(reason) else { return BTreeMap::new() };
    let shown = |value: Option<&Value>| match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    parameters
        .into_iter()
        .map(|(name, change)| (name, (shown(change.get("old_value")), shown(change.get("new_value")))))
        .collect()
}

/// Reads `conn_kwargs`, which Patroni 1.x wrote.
fn from_parts(parts: &Value) -> Option<String> {
    let host = field(parts, "host").and_then(text)?;
    let port = field(parts, "port").and_then(whole).unwrap_or(5432);
    Some(if host.contains(':') {
        format!("postgresql://[{host}]:{port}")
    } else {
        format!("postgresql://{host}:{port}")
    })
}

/// Reads the oldest format: `conn_url?application_name=<api_url>`.
fn from_url(value: &str, lease: i64) -> Member {
    let (conn_url, query) = value.split_once('?').unwrap_or((value, ""));
    let api_url = query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .find(|(name, _)| *name == "application_name")
        .map(|(_, value)| percent_decoded(value));
    Member { conn_url: Some(conn_url.to_owned()), api_url, lease, ..Member::default() }
}

fn percent_decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let code = tail.get(..2).and_then(|two| std::str::from_utf8(two).ok());
        match code.and_then(|two| u8::from_str_radix(two, 16).ok()) {
            Some(byte) if first == b'%' => {
                bytes.push(byte);
                rest = tail.get(2..).unwrap_or_default();
            }
            _ => {
                bytes.push(if first == b'+' { b' ' } else { first });
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_streaming_replica_is_written_as_patroni_writes_it() {
        // P010, P017: captured from Patroni 4.1.
        let captured = r#"{"conn_url":"postgres://127.0.0.1:30542/postgres","api_url":"http://127.0.0.1:30082/patroni","state":"running","role":"replica","version":"4.1.5","tags":{"datacenter":"dc1"},"xlog_location":50331648,"replay_lsn":50331648,"receive_lsn":50331648,"replication_state":"streaming","timeline":1}"#;
        let read = member(captured, 7);
        assert_eq!(read.wal.receive_lsn, Some(Lsn(50_331_648)));
        assert_eq!(read.lease, 7);
        assert_eq!(member_text(&read), captured);
    }

    #[test]
    fn pending_changes_are_published() {
        // P012–P016
        let captured = r#"{"conn_url":"c","api_url":"a","state":"running","role":"promoted","version":"4.1.5","proxy_url":"p","checkpoint_after_promote":false,"pending_restart":true,"pending_restart_reason":{"max_connections":{"old_value":"50","new_value":"60"}},"timeline":2,"scheduled_restart":{"schedule":"2026-11-20T09:04:00+00:00"},"pause":true}"#;
        let read = member(captured, 0);
        assert!(read.checkpoint_pending && read.pause && read.restart.pending);
        assert_eq!(read.restart.parameters.get("max_connections"), Some(&("50".to_owned(), "60".to_owned())));
        assert_eq!(member_text(&read), captured);
    }

    #[test]
    fn old_forms_are_read() {
        let old = member(
            "postgres://u:p@10.0.0.1:5432/postgres?application_name=http%3A%2F%2F10.0.0.1:8008/patroni",
            1,
        );
        assert_eq!(old.conn_url.as_deref(), Some("postgres://u:p@10.0.0.1:5432/postgres"));
        assert_eq!(old.api_url.as_deref(), Some("http://10.0.0.1:8008/patroni"));
        assert_eq!(member(r#"{"role":"master"}"#, 0).role, crate::PostgresRole::Primary);
        let kwargs = member(r#"{"conn_kwargs":{"host":"::1","port":5433}}"#, 0);
        assert_eq!(kwargs.conn_url.as_deref(), Some("postgresql://[::1]:5433"));
        assert!(member(r#"{"pause":"True"}"#, 0).pause);
    }

    #[test]
    fn an_invalid_record_reads_as_unknown() {
        for text in ["", "{", "[]", "3", "null", "\"x\"", r#"{"conn_url":5,"tags":[],"timeline":-1}"#] {
            assert_eq!(member(text, 0), Member::default(), "{text}");
        }
    }

    #[test]
    fn unknown_words_and_tags_are_kept_as_they_came() {
        let text = r#"{"state":"warming","role":"arbiter","tags":{"nosync":[1],"x":{}},"replication_state":"relaying"}"#;
        let read = member(text, 0);
        assert!(!read.is_running() && !read.is_streaming() && !read.takes_writes(), "{read:?}");
        assert_eq!(member_text(&read), text);
    }
}
