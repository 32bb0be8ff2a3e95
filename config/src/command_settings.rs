//! Finds settings that decide which commands run as the server's user: commands, libraries, access
//! rules and the names of files. If users with the role `approve` exist, only they may change
//! these settings over REST.

use serde_json::Value;

/// The sorted paths of all settings that differ, for example `postgresql.parameters.work_mem`.
#[must_use]
pub fn differences(before: &Value, after: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect(before, after, "", &mut found);
    found.sort();
    found.dedup();
    found
}

fn collect(before: &Value, after: &Value, path: &str, found: &mut Vec<String>) {
    if before == after {
        return;
    }
    let empty = serde_json::Map::new();
    let fields = |value: &'_ Value| value.as_object().cloned();
    let (old, new) = (fields(before), fields(after));
    // List the settings of a section also if it is new, was removed, or replaces another value.
    let is_section = old.is_some() || new.is_some();
    let (old, new) = (old.unwrap_or_else(|| empty.clone()), new.unwrap_or(empty));
    if !is_section || (old.is_empty() && new.is_empty()) {
        found.push(path.to_owned());
        return;
    }
    for key in old.keys().chain(new.keys()) {
        let below = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        let value = |fields: &serde_json::Map<String, Value>| fields.get(key).cloned().unwrap_or_default();
        collect(&value(&old), &value(&new), &below, found);
    }
}

/// Returns the first changed setting that decides which commands run as the server's user, or who
/// gets its passwords.
#[must_use]
pub fn privileged_change(before: &Value, after: &Value) -> Option<String> {
    // Without a source, the cluster follows no other server and runs no command for it.
    let is_standby_cluster = after.get("standby_cluster").is_some_and(Value::is_object);
    let is_removed = |path: &str| !is_standby_cluster && path.starts_with("standby_cluster.");
    let is_changed = |path: &String| (is_privileged(path) || loads_file(path, after)) && !is_removed(path);
    differences(before, after).into_iter().find(is_changed)
}

/// Returns true for the output plugin of a slot if it is a path. Postgres runs the code in that file.
fn loads_file(path: &str, settings: &Value) -> bool {
    let value = settings.pointer(&format!("/{}", path.replace('.', "/"))).and_then(Value::as_str);
    path.ends_with(".plugin") && value.is_some_and(|plugin| plugin.contains('/'))
}

/// Parameters that name a file that Postgres writes, or its content. A log file can become a list
/// of keys for SSH.
const WRITES_FILES: [&str; 5] =
    ["log_directory", "log_filename", "log_line_prefix", "log_file_mode", "external_pid_file"];

fn is_privileged(path: &str) -> bool {
    let path = path.to_lowercase();
    let mut words = path.split('.');
    let (section, key) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let last = path.rsplit('.').next().unwrap_or_default();
    let by_name = last.contains("command")
        || last.contains("librar")
        || last.ends_with("_path")
        // The members send what happens in the cluster to this address.
        || last.ends_with("_webhook")
        // A superuser runs it, and SQL can run programs.
        || last == "sql"
        // Code that a language runs first, such as plperl.on_init.
        || last.ends_with("_init")
        || last.ends_with("start_proc")
        || WRITES_FILES.contains(&last)
        || ["jit_provider", "hba_file", "ident_file", "config_file"].contains(&last);
    match section {
        // Its options name programs, and where the WAL and its keys go.
        "backup" => true,
        // All data go to its directory, and its retention removes dumps.
        "dump" => true,
        // A superuser runs its queries.
        "drill" => ["queries", "directory"].contains(&key),
        "postgresql" => {
            let harmless = ["parameters", "use_slots", "use_pg_rewind", "use_unix_socket", "pg_ctl_timeout"];
            let is_parameter = key.starts_with("parameters") || key == "recovery_conf";
            // The other keys are callbacks, replica methods and access rules.
            by_name
                || !(is_parameter
                    || harmless.contains(&key)
                    || key.starts_with("remove_data_directory")
                    || key == "maximum_lag_on_syncnode")
        }
        // The members send the replication password to this server.
        "standby_cluster" => by_name || ["host", "port", "create_replica_methods"].contains(&key),
        _ => by_name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn differences_name_each_setting() {
        let before = json!({"ttl": 30, "a": {"b": 1, "c": [1]}, "gone": {"x": 1}});
        let after = json!({"ttl": 20, "a": {"b": 1, "c": [2]}, "new": {"y": {"z": 1}}});
        assert_eq!(differences(&before, &after), ["a.c", "gone.x", "new.y.z", "ttl"]);
        assert_eq!(differences(&before, &before), Vec::<String>::new());
        assert_eq!(differences(&json!({}), &json!({"a": {}})), ["a"]);
        assert_eq!(differences(&json!({"a": 1}), &json!({"a": {"b": 1}})), ["a.b"]);
        assert_eq!(differences(&json!({"a": {"b": 1}}), &json!({"a": ""})), ["a.b"]);
    }

    #[test]
    fn settings_that_run_commands_are_known() {
        for path in [
            "postgresql.parameters.archive_command",
            "postgresql.parameters.Restore_Command",
            "postgresql.parameters.shared_preload_libraries",
            "postgresql.parameters.archive_library",
            "postgresql.parameters.dynamic_library_path",
            "postgresql.parameters.ssl_passphrase_command",
            "postgresql.parameters_primary.archive_command",
            "postgresql.recovery_conf.restore_command",
            "postgresql.callbacks.on_start",
            "postgresql.pre_promote",
            "postgresql.create_replica_methods",
            "postgresql.wal_g.command",
            "postgresql.pg_hba",
            "postgresql.parameters.log_directory",
            "postgresql.parameters.log_filename",
            "postgresql.parameters.log_line_prefix",
            "postgresql.parameters.plperl.on_plperlu_init",
            "postgresql.parameters.pltcl.start_proc",
            "standby_cluster.host",
            "standby_cluster.port",
            "standby_cluster.restore_command",
            "standby_cluster.create_replica_methods",
            "matriarch.event_command",
            "matriarch.event_webhook",
            "matriarch.smoke_test.command",
            "matriarch.smoke_test.sql",
            "postgresql",
        ] {
            assert!(is_privileged(path), "{path}");
        }
        for path in ["ttl", "pause", "postgresql.parameters.work_mem", "postgresql.use_slots", "slots.x.type"]
        {
            assert!(!is_privileged(path), "{path}");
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
            assert_eq!(found, Some(format!("postgresql.{section}.{command}")));
        }
    }

    /// Operators may create logical slots, but not name the file of the plugin.
    #[test]
    fn a_plugin_may_not_be_a_file() {
        let slot = |plugin: &str| json!({"slots": {"cdc": {"database": "app", "plugin": plugin}}});
        assert_eq!(privileged_change(&json!({}), &slot("pgoutput")), None);
        let found = privileged_change(&slot("pgoutput"), &slot("/tmp/x"));
        assert_eq!(found, Some("slots.cdc.plugin".to_owned()));
    }

    /// Operators may promote a standby cluster, but not make it follow another server.
    #[test]
    fn a_standby_cluster_may_be_promoted() {
        let standby = json!({"standby_cluster": {"host": "a", "restore_command": "b"}});
        let none = json!({"ttl": 30});
        assert_eq!(privileged_change(&standby, &none), None);
        assert_eq!(privileged_change(&none, &standby), Some("standby_cluster.host".to_owned()));
    }
}
