//! Rules for changes of the cluster's settings: which ones the role `operate` may make, and which values are
//! refused.

use serde_json::{Map, Value};

use crate::change::difference::{ChangedSetting, changes};
use crate::public_settings::{HIDDEN, has_placeholder};
use crate::{pgbackrest_options, postgres_parameters};

/// The settings that the role `operate` may change where a user has the role `approve`. None of them names a program,
/// a file or a host, gives access, or lets old data go earlier. `*` stands for any text.
pub const OPERATE_SETTINGS: &[&str] = &[
    "ttl",
    "loop_wait",
    "retry_timeout",
    "maximum_lag_on_*",
    "max_timelines_history",
    "primary_*",
    "master_*",
    "failure_timeout",
    "synchronous_*",
    "failsafe_mode",
    "check_timeline",
    "pause",
    "preferred_site",
    "member_slots_ttl",
    "slots.*",
    "ignore_slots",
    "standby_cluster.primary_slot_name",
    "standby_cluster.application_name",
    "standby_cluster.recovery_min_apply_delay",
    "partner_cluster.primary_slot_name",
    "maintenance.*",
    "drill.enabled",
    "drill.schedule",
    "drill.max_*",
    "drill.amcheck",
    "drill.database",
    "drill.row_counts",
    "drill.checksums",
    "postgresql.use_slots",
    "postgresql.use_pg_rewind",
    "postgresql.pg_ctl_timeout",
    "postgresql.remove_data_directory_on_*",
    "matriarch.rewind",
    "matriarch.catch_up",
    "matriarch.verify_interval",
    "matriarch.warm_rate",
    "matriarch.single",
    "matriarch.per_member",
    "matriarch.min_free_space",
    "matriarch.deletion_protection",
    "matriarch.smoke_test.timeout",
];

/// The parameters of Postgres that it may change. `*` matches only those whose value is a number, a switch or a word
/// of a list.
pub const OPERATE_PARAMETERS: &[&str] = &[
    "autovacuum*",
    "vacuum_*",
    "bgwriter_*",
    "checkpoint_*",
    "commit_*",
    "enable_*",
    "geqo*",
    "hot_standby*",
    "huge_page*",
    "io_*",
    "jit*",
    "max_*",
    "min_*",
    "tcp_*",
    "track_*",
    "wal_*",
    "log_*_duration*",
    "log_checkpoints",
    "log_connections",
    "log_disconnections",
    "log_lock_waits",
    "log_temp_files",
    "*_after",
    "*_buffers",
    "*_concurrency",
    "*_cost",
    "*_delay",
    "*_limit",
    "*_mem",
    "*_size",
    "*_timeout",
    "default_statistics_target",
    "hash_mem_multiplier",
    "plan_cache_mode",
    "synchronous_commit",
    "synchronous_standby_names",
    "datestyle",
    "timezone",
    "log_timezone",
    "pg_stat_statements.max",
    "pg_stat_statements.track",
    "auto_explain.log_min_duration",
];

/// The settings that are commands.
const COMMANDS: &[&str] = &["*command", "*.commands.*", "*.callbacks.*", "*.pre_promote", "*.before_stop"];

/// The other settings whose values may have several lines and tabs. Each format that gets them can hold these.
const SEVERAL_LINES: &[&str] = &["*.pg_hba*", "*.pg_ident*", "*.log_line_prefix", "*.sql", "drill.queries.*"];

/// The sorted paths of all settings that differ, for example `postgresql.parameters.work_mem`.
#[must_use]
pub fn differences(before: &Value, after: &Value) -> Vec<String> {
    changes(before, after).iter().map(|change| change.path.escape_debug().to_string()).collect()
}

/// Returns the path and the text of each setting that is a command.
#[must_use]
pub fn commands(document: &Value) -> Vec<(String, String)> {
    let mut all = changes(&Value::Null, document);
    all.retain(|setting| matches_any(COMMANDS, &setting.path.to_lowercase()));
    all.into_iter().map(|setting| (setting.path, setting.after.to_string())).collect()
}

/// Returns the first changed setting that the role `operate` may not change.
#[must_use]
pub fn privileged_change(before: &Value, after: &Value) -> Option<String> {
    // Without a source, the cluster follows no other server and runs no command for it.
    let is_promoted = after.get("standby_cluster").is_none_or(Value::is_null);
    let is_empty = |value: &Value| value.is_null() || value.as_object().is_some_and(Map::is_empty);
    // An empty section below these declares a role or a database.
    let declares = |path: &str| matches_any(&["roles.*", "databases.*"], path);
    let is_harmless = |change: &ChangedSetting<'_>| {
        may_operate(change)
            || (is_promoted && change.path.starts_with("standby_cluster."))
            || (is_empty(change.before) && is_empty(change.after) && !declares(&change.path))
    };
    changes(before, after).into_iter().find(|change| !is_harmless(change)).map(|change| change.path)
}

fn may_operate(change: &ChangedSetting<'_>) -> bool {
    let path = change.path.to_lowercase();
    // Postgres runs the code of an output plugin, so it must be one that is installed with it.
    if path.ends_with(".plugin") && change.after.as_str().is_some_and(|plugin| plugin.contains('/')) {
        return false;
    }
    let sections = [
        "parameters",
        "parameters_primary",
        "parameters_replica",
        "parameters_standby_leader",
        "recovery_conf",
    ];
    let parameter = sections.iter().find_map(|section| path.strip_prefix(&format!("postgresql.{section}.")));
    match parameter {
        Some(name) if postgres_parameters::has_fixed_values(name) => matches_any(OPERATE_PARAMETERS, name),
        Some(name) => OPERATE_PARAMETERS.contains(&name) && !name.contains('*'),
        None => matches_any(OPERATE_SETTINGS, &path),
    }
}

/// Returns why a changed setting must not be written. This holds for each role.
pub(crate) fn refusal(before: &Value, after: &Value) -> Option<String> {
    changes(before, after).into_iter().filter(|change| !change.after.is_null()).find_map(|change| {
        let (path, lower) = (change.path.escape_debug(), change.path.to_lowercase());
        let may_have_lines = matches_any(COMMANDS, &lower) || matches_any(SEVERAL_LINES, &lower);
        let is_forbidden =
            |letter: char| letter.is_control() && !(may_have_lines && "\t\n\r".contains(letter));
        if lower.contains(char::is_control) || has_letter(change.after, &is_forbidden) {
            return Some(format!("{path} has a control character, such as a line break or a tab: remove it"));
        }
        if has_placeholder(change.after) {
            return Some(format!(
                "{path} has {HIDDEN}, as shown to callers without a login: log in to read the settings"
            ));
        }
        let is_key = lower.strip_prefix("backup.options.").is_some_and(pgbackrest_options::is_secret);
        is_key.then(|| {
            format!("{path} is a secret: write it into backup.credentials_file on each host instead")
        })
    })
}

fn has_letter(value: &Value, is_match: &dyn Fn(char) -> bool) -> bool {
    match value {
        Value::String(text) => text.contains(is_match),
        Value::Array(items) => items.iter().any(|item| has_letter(item, is_match)),
        Value::Object(fields) => {
            fields.iter().any(|(key, item)| key.contains(is_match) || has_letter(item, is_match))
        }
        _ => false,
    }
}

fn matches_any(patterns: &[&str], text: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, text))
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(start) else { return false };
    (0..=text.len()).filter_map(|at| text.get(at..)).any(|end| matches(rest, end))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_of_the_type_is_a_change() {
        let with = |command: Value| json!({"postgresql": {"own": {"command": command}}});
        let (text, section) = (with(json!("false")), with(json!({"x": {}})));
        for (before, after) in [(&text, &section), (&section, &text)] {
            assert_eq!(privileged_change(before, after).as_deref(), Some("postgresql.own.command"));
        }
    }

    /// Returns a document with one setting. Names of parameters keep their dots.
    fn with(path: &str, value: Value) -> Value {
        path.splitn(3, '.').collect::<Vec<_>>().iter().rev().fold(value, |below, key| json!({ *key: below }))
    }

    #[test]
    fn differences_name_each_setting() {
        let before = json!({"ttl": 30, "a": {"b": 1, "c": [1]}, "gone": {"x": 1}});
        let after = json!({"ttl": 20, "a": {"b": 1, "c": [2]}, "new": {"y": {"z": 1}}});
        assert_eq!(differences(&before, &after), ["a.c", "gone.x", "new.y.z", "ttl"]);
        assert_eq!(differences(&before, &before), Vec::<String>::new());
        assert_eq!(differences(&json!({}), &json!({"a": {}})), ["a"]);
        assert_eq!(differences(&json!({"a": 1}), &json!({"a": {"b": 1}})), ["a", "a.b"]);
        assert_eq!(differences(&json!({"a": {"b": 1}}), &json!({"a": ""})), ["a", "a.b"]);
    }

    #[test]
    fn operate_may_change_only_what_is_listed() {
        let may = |path: &str| privileged_change(&json!({}), &with(path, json!("1"))).is_none();
        let parameters = "archive_command Restore_Command shared_preload_libraries dynamic_library_path log_directory \
            log_line_prefix plperl.on_plperlu_init unix_socket_directories promote_trigger_file include extension_destdir \
            basic_archive.archive_directory stats_temp_directory ssl ssl_cert_file jit_provider archive_mode fsync \
            allow_system_table_mods unix_socket_permissions log_file_mode wal_new_directory x.max_size max_*";
        for name in parameters.split_whitespace() {
            for section in ["parameters", "parameters_primary", "recovery_conf"] {
                assert!(!may(&format!("postgresql.{section}.{name}")), "{section}.{name}");
            }
        }
        let settings = "postgresql postgresql.callbacks.on_start postgresql.pre_promote postgresql.pg_hba \
            postgresql.wal_g.command postgresql.basebackup standby_cluster.create_replica_methods matriarch.event_webhook \
            matriarch.smoke_test.sql matriarch.quarantine_retention drill.queries.a backup.nice dump.directory unknown";
        for path in settings.split_whitespace() {
            assert!(!may(path), "{path}");
        }
        for path in ["ttl", "pause", "postgresql.parameters.Work_Mem", "postgresql.use_slots", "slots.x.type"]
        {
            assert!(may(path), "{path}");
        }
    }

    #[test]
    fn the_page_lists_what_operate_may_change() {
        let page = include_str!("../../docs/src/operate/security.md");
        for name in OPERATE_SETTINGS.iter().chain(OPERATE_PARAMETERS) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn a_declaration_needs_the_role_approve() {
        for section in ["roles", "databases"] {
            let found = privileged_change(&json!({}), &json!({section: {"shop": {}}}));
            assert_eq!(found, Some(format!("{section}.shop")));
        }
    }

    /// A section can replace a text that was written before.
    #[test]
    fn a_command_is_found_in_two_steps() {
        for (section, command) in
            [("parameters_primary", "archive_command"), ("recovery_conf", "restore_command")]
        {
            let before = json!({"postgresql": {section: ""}});
            let after = json!({"postgresql": {section: {command: "true"}}});
            let found = privileged_change(&before, &after);
            assert_eq!(found, Some(format!("postgresql.{section}")));
            assert!(differences(&before, &after).contains(&format!("postgresql.{section}.{command}")));
        }
    }

    /// Operators may create logical slots, but not name the file of the plugin.
    #[test]
    fn a_plugin_may_not_be_a_file() {
        let slot = |plugin: &str| json!({"slots": {"c.d/c": {"database": "app", "plugin": plugin}}});
        assert_eq!(privileged_change(&json!({}), &slot("pgoutput")), None);
        let found = privileged_change(&slot("pgoutput"), &slot("/tmp/x"));
        assert_eq!(found, Some("slots.c.d/c.plugin".to_owned()));
    }

    /// Operators may promote a standby cluster, but not make it follow another server.
    #[test]
    fn a_standby_cluster_may_be_promoted() {
        let standby = json!({"standby_cluster": {"host": "a", "restore_command": "b"}});
        let none = json!({"ttl": 30});
        assert_eq!(privileged_change(&standby, &none), None);
        assert_eq!(privileged_change(&none, &standby), Some("standby_cluster.host".to_owned()));
    }

    #[test]
    fn control_characters_are_refused_for_everybody() {
        let is_refused = |path: &str, value: Value| refusal(&json!({}), &with(path, value)).is_some();
        assert!(is_refused("postgresql.parameters.unix_socket_directories", json!("/a\nb")));
        assert!(is_refused("standby_cluster.application_name", json!("a\tb")));
        assert!(is_refused("postgresql.parameters.archive_command", json!("a\0b")));
        assert!(is_refused("ignore_slots", json!([{"name": "a\x1b"}])));
        assert!(is_refused("slots.a\nb.type", json!("physical")));
        assert!(!is_refused("postgresql.parameters.archive_command", json!("a &&\n\tb\n")));
        assert!(!is_refused("postgresql.pg_hba", json!(["host\tall all all md5"])));
    }

    #[test]
    fn a_key_of_pgbackrest_is_not_written() {
        let options = |name: &str| refusal(&json!({}), &json!({"backup": {"options": {name: "a"}}}));
        assert!(options("repo1-cipher-pass").unwrap().contains("credentials_file"));
        assert_eq!(options("repo1-s3-key-type"), None);
    }
}
