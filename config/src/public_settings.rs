//! What a caller without a login reads of the cluster's settings. Only listed values are shown, because any text may
//! hold a key. Each other value leaves a placeholder of its type, so a document that is written back loses nothing.

use serde_json::{Value, json};

use crate::postgres_parameters;

/// The placeholder.
pub const HIDDEN: &str = "(secret)";

/// The harmless settings, by section. `*` stands for any one name.
const HARMLESS: &[(&[&str], &str)] = &[
    (
        &[],
        "ttl loop_wait retry_timeout maximum_lag_on_failover maximum_lag_on_syncnode max_timelines_history \
         primary_start_timeout master_start_timeout primary_stop_timeout master_stop_timeout primary_race_backoff \
         failure_timeout synchronous_mode synchronous_mode_strict synchronous_node_count synchronous_cross_site \
         failsafe_mode check_timeline pause preferred_site member_slots_ttl database_members",
    ),
    (&["slots", "*"], SLOT),
    (&["permanent_slots", "*"], SLOT),
    (&["permanent_replication_slots", "*"], SLOT),
    (&["ignore_slots"], SLOT),
    (
        &["postgresql"],
        "use_slots use_pg_rewind pg_ctl_timeout create_replica_methods remove_data_directory_on_rewind_failure \
         remove_data_directory_on_diverged_timelines",
    ),
    (
        &["standby_cluster"],
        "host port primary_slot_name application_name create_replica_methods recovery_min_apply_delay",
    ),
    (&["partner_cluster"], "host port primary_slot_name"),
    (&["maintenance"], "schedule duration"),
    (
        &["matriarch"],
        "rewind catch_up verify_interval single min_copies max_backup_age quarantine_retention min_free_space \
         deletion_protection warm_rate per_member",
    ),
    (&["pgbouncer"], "port default_pool_size max_client_conn max_lag"),
    (
        &["backup"],
        "schedule incremental_schedule verify_schedule from_replica nice retention second_retention",
    ),
    (&["drill"], "schedule max_size max_duration max_loss amcheck"),
    (&["dump"], "schedule retention"),
    (&["databases", "*"], "extensions pool"),
];
const SLOT: &str = "name type database plugin cluster_type";

/// The harmless parameters of Postgres, besides its numbers, switches and words of a list.
const HARMLESS_PARAMETERS: &str = "shared_preload_libraries listen_addresses cluster_name synchronous_standby_names \
    datestyle timezone log_timezone lc_messages lc_monetary lc_numeric lc_time default_text_search_config \
    log_connections log_destination log_directory log_filename log_line_prefix unix_socket_directories \
    recovery_target_timeline pg_stat_statements.max pg_stat_statements.track pg_stat_statements.track_utility \
    auto_explain.log_min_duration server_version";

fn is_among(names: &str, name: &str) -> bool {
    names.split_whitespace().any(|known| known.eq_ignore_ascii_case(name))
}

/// Returns true if anyone may read the value of this parameter of Postgres.
#[must_use]
pub fn is_harmless_parameter(name: &str) -> bool {
    postgres_parameters::has_fixed_values(&name.to_lowercase()) || is_among(HARMLESS_PARAMETERS, name)
}

/// Returns true if `name` is `setting`, or its variant for one role.
fn is_for_any_role(name: &str, setting: &str) -> bool {
    name.strip_prefix(setting)
        .is_some_and(|role| ["", "_primary", "_replica", "_standby_leader"].contains(&role))
}

pub(crate) fn has_parameters(section: &[&str]) -> bool {
    matches!(section, ["postgresql", name] if *name == "recovery_conf" || is_for_any_role(name, "parameters"))
}

fn begins_with(listed: &[&str], path: &[&str]) -> bool {
    path.len() <= listed.len()
        && listed.iter().zip(path).all(|(listed, name)| *listed == "*" || listed == name)
}

fn is_harmless(path: &[&str], value: &Value) -> bool {
    match path {
        // The options of a rule hold the passwords of LDAP and RADIUS.
        ["postgresql", name] if is_for_any_role(name, "pg_hba") => {
            value.as_str().is_some_and(|rule| !rule.contains(['=', '#']))
        }
        [section @ .., name] if has_parameters(section) => is_harmless_parameter(name),
        [section @ .., name] => HARMLESS.iter().any(|(listed, names)| {
            listed.len() == section.len() && begins_with(listed, section) && is_among(names, name)
        }),
        [] => false,
    }
}

/// Returns the settings with a placeholder for each value that is not listed as harmless.
#[must_use]
pub fn public(settings: &Value) -> Value {
    reduce(&[], settings)
}

/// Like [`public`], for the value at a path.
pub(crate) fn reduce(path: &[&str], value: &Value) -> Value {
    let is_open = || has_parameters(path) || HARMLESS.iter().any(|(listed, _)| begins_with(listed, path));
    match value {
        Value::Object(fields) if fields.is_empty() || is_open() => {
            let field =
                |(key, value): (&String, _)| (key.clone(), reduce(&[path, &[key.as_str()]].concat(), value));
            Value::Object(fields.iter().map(field).collect())
        }
        // Even its names may be secret: those of `drill.queries` are SQL.
        Value::Object(_) => json!({HIDDEN: HIDDEN}),
        Value::Array(items) => items.iter().map(|item| reduce(path, item)).collect(),
        _ if value.is_null() || is_harmless(path, value) => value.clone(),
        _ => HIDDEN.into(),
    }
}

/// Puts the present values back wherever `sent` has just what [`public`] shows of them.
pub fn restore(present: &Value, sent: &mut Value) {
    put_back(present, &public(present), sent);
}

fn put_back(present: &Value, shown: &Value, sent: &mut Value) {
    if sent == shown {
        sent.clone_from(present);
    } else if let Value::Object(fields) = sent {
        for (key, field) in fields {
            if let Some((present, shown)) = present.get(key).zip(shown.get(key)) {
                put_back(present, shown, field);
            }
        }
    }
}

/// Returns true if a placeholder is left in this value.
pub(crate) fn has_placeholder(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_placeholder),
        Value::Object(fields) => fields.values().any(has_placeholder),
        _ => *value == HIDDEN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_settings::refusal;

    fn with_keys() -> Value {
        json!({
            "ttl": 30,
            "unknown": {"KEY": ["KEY"]},
            "primary_conninfo": "password=KEY",
            "slots": {"a": {"type": "logical", "note": "KEY"}},
            "backup": {"repository": "s3://KEY@a", "options": {"repo1-cipher-pass": "KEY"}, "commands": {"list": "KEY"}},
            "drill": {"queries": {"select 'KEY'": "KEY"}, "schedule": {"KEY": 1}},
            "matriarch": {"event_webhook": "https://a/KEY", "event_command": "KEY", "smoke_test": {"sql": "KEY"}},
            "standby_cluster": {"host": "a", "restore_command": "KEY"},
            "postgresql": {
                "pg_hba": ["host all all all ldap ldapbindpasswd=KEY", "host all all all md5 # KEY"],
                "basebackup": [{"dbname": "KEY"}],
                "callbacks": {"on_start": "KEY"},
                "recovery_conf": {"restore_command": "KEY"},
                "parameters_primary": {"archive_command": "KEY", "app.jwt": "KEY", "work_mem": "4MB"},
            },
        })
    }

    #[test]
    fn only_listed_values_are_shown() {
        let shown = public(&with_keys());
        assert!(!shown.to_string().contains("KEY"), "{shown}");
        assert_eq!(
            public(&json!({"postgresql": {"parameters": {"app.pin": 1234}}})).to_string().find("1234"),
            None
        );
        let of_patroni = json!({
            "ttl": 30, "loop_wait": 10, "retry_timeout": 10, "maximum_lag_on_failover": 1, "synchronous_mode": true,
            "slots": {"a": {"type": "logical", "database": "b", "plugin": "pgoutput"}, "c": null},
            "ignore_slots": [{"name": "d"}],
            "postgresql": {
                "use_pg_rewind": true,
                "pg_hba": ["host all all 10.0.0.0/8 md5"],
                "parameters": {"max_connections": 100, "wal_level": "logical", "TimeZone": "UTC"},
            },
        });
        assert_eq!(public(&of_patroni), of_patroni);
    }

    #[test]
    fn a_document_that_is_written_back_keeps_its_hidden_values() {
        let (present, mut wanted) = (with_keys(), with_keys());
        let mut sent = public(&present);
        for document in [&mut sent, &mut wanted] {
            document["ttl"] = json!(20);
            document["postgresql"]["parameters_primary"]["work_mem"] = json!("8MB");
        }
        assert!(refusal(&present, &sent).unwrap().contains("without a login"));
        restore(&present, &mut sent);
        assert_eq!(sent, wanted);
    }

    #[test]
    fn a_placeholder_is_never_written() {
        let present = with_keys();
        for change in [
            json!({"postgresql": {"pg_hba": [HIDDEN, HIDDEN, "host all all all md5"]}}),
            json!({"drill": {"queries": {HIDDEN: HIDDEN, "select 1": "1"}}}),
            json!({"postgresql": {"pre_promote": HIDDEN}}),
        ] {
            let mut sent = public(&present);
            crate::patch::merge(&mut sent, &change);
            restore(&present, &mut sent);
            assert!(refusal(&present, &sent).unwrap().contains("without a login"), "{change}");
        }
    }
}
