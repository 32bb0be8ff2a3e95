//! The settings that belong to one cluster, so that a copy of its data must not get them
//! (docs/src/design.md#backups).

use std::collections::BTreeSet;

use matriarch_config::Repository;
use serde_json::{Value, json};

/// The setting of a copy that names the backups of the original.
const COPY_OF: &str = "copy_of";

/// The settings with which a cluster reaches beyond its own hosts, or is reached by others. A copy gets none of them.
const OWNED: [&str; 10] = [
    "backup",
    "drill",
    "dump",
    "pgbouncer",
    "roles",
    "partner_cluster",
    "followers",
    "cluster_switchover",
    "matriarch.event_command",
    "matriarch.event_webhook",
];
/// More of them, which Patroni has too.
const OWNED_IN_PATRONI: [&str; 7] = [
    "slots",
    "postgresql.callbacks",
    "postgresql.pre_promote",
    "postgresql.before_stop",
    "postgresql.create_replica_methods",
    "postgresql.create_replica_method",
    "postgresql.recovery_conf",
];
/// The sections with parameters of Postgres.
const PARAMETERS: [&str; 4] =
    ["parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader"];

/// Removes the settings that belong to the original cluster, and returns their names.
pub fn make_copy(dcs: &mut Value) -> Vec<String> {
    let parameters = PARAMETERS.iter().flat_map(|section| {
        ["archive_command", "archive_library", "archive_mode", "restore_command"]
            .map(|name| format!("postgresql.{section}.{name}"))
    });
    let mut removed = Vec::new();
    for path in OWNED.into_iter().chain(OWNED_IN_PATRONI).map(str::to_owned).chain(parameters) {
        if take(dcs, &path).is_some() {
            removed.push(path);
        }
    }
    // The restored `postgresql.base.conf` may have an `archive_command` too.
    matriarch_config::patch::merge(dcs, &json!({"postgresql": {"parameters": {"archive_mode": "off"}}}));
    let libraries = dcs.pointer("/postgresql/parameters/shared_preload_libraries").map(Value::to_string);
    // The jobs of pg_cron are turned off in the data: see `scheduled_jobs`.
    if libraries.is_some_and(|libraries| libraries.contains("timescaledb")) {
        let parameters = json!({"timescaledb.max_background_workers": 0});
        matriarch_config::patch::merge(dcs, &json!({"postgresql": {"parameters": parameters}}));
        removed.push("the jobs of timescaledb".to_owned());
    }
    removed
}

/// Returns true for the settings of a copy.
pub fn is_copy(dcs: &Value) -> bool {
    dcs.get(COPY_OF).is_some_and(Value::is_array)
}

/// Notes in the settings of a copy where the original keeps its backups: in `source`, and where its settings say.
pub fn note_original(dcs: &mut Value, source: &Repository, stanza: &str) {
    let mut places = backup_places(dcs, stanza);
    places.insert(place(source, stanza));
    matriarch_config::patch::merge(dcs, &json!({COPY_OF: places}));
}

/// Returns why a copy must not have these settings. Its timeline would become the newest one of the original's archive,
/// and a restore of the original would then get the data of the copy.
pub(crate) fn original_overwritten(dcs: &Value, scope: &str) -> Option<String> {
    let original = dcs.get(COPY_OF)?.as_array()?;
    let place = backup_places(dcs, scope).into_iter().find(|place| original.iter().any(|it| it == place))?;
    let (repository, _) = place.rsplit_once(' ')?;
    Some(format!(
        "this cluster is a copy, and would overwrite the backups of the original in {repository}: choose another \
         repository or backup.stanza, or if the original is lost, run matriarchctl edit-config -s {COPY_OF}="
    ))
}

fn place(repository: &Repository, stanza: &str) -> String {
    format!("{} {stanza}", repository.to_string().trim_end_matches('/'))
}

/// Returns each repository of these settings, with its stanza.
fn backup_places(dcs: &Value, default_stanza: &str) -> BTreeSet<String> {
    let text = |key: &str| dcs.get("backup")?.get(key)?.as_str();
    let repositories =
        ["repository", "second_repository"].into_iter().filter_map(|key| Repository::read(text(key)?));
    repositories.map(|repository| place(&repository, text("stanza").unwrap_or(default_stanza))).collect()
}

/// Moves the settings that belong to this cluster into a document of their own, except those that Patroni needs.
pub(super) fn take_owned(dcs: &mut Value) -> Value {
    let mut owned = json!({});
    for path in OWNED {
        if let Some(value) = take(dcs, path) {
            let nested = path.rsplit('.').fold(value, |inner, key| json!({key: inner}));
            matriarch_config::patch::merge(&mut owned, &nested);
        }
    }
    owned
}

/// Removes the setting at a path such as `matriarch.event_command`, and returns it.
fn take(dcs: &mut Value, path: &str) -> Option<Value> {
    let pointer = format!("/{}", path.replace('.', "/"));
    let (section, key) = pointer.rsplit_once('/')?;
    dcs.pointer_mut(section)?.as_object_mut()?.remove(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_cannot_archive_where_the_original_does() {
        let mut dcs = json!({"backup": {"repository": "/first", "second_repository": "s3://far/away"}});
        note_original(&mut dcs, &Repository::read("/mounted/first/").unwrap(), "main");
        let is_refused = |backup: Value, scope: &str| {
            original_overwritten(&json!({COPY_OF: dcs[COPY_OF], "backup": backup}), scope).is_some()
        };
        for repository in ["/first/", "s3://far/away", "/mounted/first"] {
            assert!(is_refused(json!({"repository": repository}), "main"), "{repository}");
        }
        assert!(is_refused(
            json!({"repository": "/own", "second_repository": "/first", "stanza": "main"}),
            "test"
        ));
        assert!(!is_refused(json!({"repository": "/first"}), "staging"));
        assert!(!is_refused(json!({"repository": "/own"}), "main"));
    }

    #[test]
    fn a_copy_keeps_only_settings_that_concern_itself() {
        let mut dcs = json!({
            "ttl": 10,
            "backup": {"repository": "/srv/backups"},
            "pgbouncer": {"consoles": ["pool:6432"]},
            "matriarch": {"event_webhook": "https://alerts", "min_copies": 2},
            "postgresql": {
                "callbacks": {"on_start": "move-address"},
                "parameters": {"shared_preload_libraries": "timescaledb"},
                "parameters_primary": {"archive_command": "push %p"},
            },
        });
        assert_eq!(make_copy(&mut dcs).len(), 6);
        let parameters = json!({"shared_preload_libraries": "timescaledb", "archive_mode": "off", "timescaledb.max_background_workers": 0});
        let postgresql = json!({"parameters": parameters, "parameters_primary": {}});
        assert_eq!(dcs, json!({"ttl": 10, "matriarch": {"min_copies": 2}, "postgresql": postgresql}));
    }
}
