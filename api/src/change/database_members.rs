//! Writes the setting `database_members`, and gives it to a cluster that was generated before it existed.
//!
//! The generator then wrote `synchronous_mode_strict` itself. The list of changes shows if that value is still its own.

use std::collections::BTreeSet;

use matriarch_config::{ClusterConfig, DATABASE_MEMBERS, NodeName, STRICT_MEMBERS, patch};
use matriarch_dcs::{ClusterView, Dcs, PostgresState};
use serde_json::{Value, json};

use super::ChangeError;
use super::check::settings_of;
use super::log::{self, Author, ChangeLog};

const STRICT: &str = "synchronous_mode_strict";
/// The generator adds this access rule for a server that it takes over.
const TAKEOVER_RULE: &str = "hostssl replication replicator all md5";

/// Replaces the list in the settings of the view.
///
/// # Errors
/// [`ChangeError::Conflict`] if the settings have changed since.
pub async fn write(dcs: &Dcs, view: &ClusterView, names: &BTreeSet<String>) -> Result<(), ChangeError> {
    let listed = ClusterConfig::from_document(settings_of(view)).0.synchronous.database_members;
    let ends_strict = shrinks(listed.map_or(0, |listed| listed.len()), names.len())
        && settings_of(view).get(STRICT) == Some(&Value::Bool(true))
        && as_generated(dcs, view).await?.is_some();
    store(dcs, view, names, ends_strict).await
}

/// Adds the list if the cluster was generated without one, and no operator has changed strict mode.
///
/// # Errors
/// [`ChangeError::Conflict`] if the settings have changed since the view.
pub async fn add_if_generated(dcs: &Dcs, view: &ClusterView) -> Result<(), ChangeError> {
    if settings_of(view).get(DATABASE_MEMBERS).is_some() {
        return Ok(());
    }
    let Some(first) = as_generated(dcs, view).await? else { return Ok(()) };
    // A dead member has left only its key.
    let counts = |name: &&NodeName| {
        let can_confirm =
            |it: &matriarch_dcs::Member| it.state != PostgresState::CreatingReplica && it.tags.may_confirm();
        !view.removed.contains_key(*name) && view.members.get(*name).is_none_or(can_confirm)
    };
    let known = view.protection.keys.keys().chain(view.members.keys());
    let names: BTreeSet<String> = known.filter(counts).map(ToString::to_string).collect();
    let rules = first.pointer("/postgresql/pg_hba").and_then(Value::as_array);
    let unsets_strict = match first.get(STRICT) {
        Some(Value::Bool(false)) => rules.is_some_and(|rules| rules.iter().any(|rule| rule == TAKEOVER_RULE)),
        // It stays while it is right, because older daemons read only that setting.
        Some(Value::Bool(true)) => shrinks(names.len() + view.removed.len(), names.len()),
        _ => false,
    };
    store(dcs, view, &names, unsets_strict).await
}

fn shrinks(before: usize, after: usize) -> bool {
    before >= STRICT_MEMBERS && after < STRICT_MEMBERS
}

/// Returns the first settings of the cluster, if they were generated without the list, strict mode is still as it was,
/// and no operator has removed the list.
async fn as_generated(dcs: &Dcs, view: &ClusterView) -> Result<Option<Value>, ChangeError> {
    let text = dcs.read_record(&matriarch_dcs::RecordKey::Changes).await?;
    let log = text.map_or_else(|| Some(ChangeLog::default()), |text| serde_json::from_str(&text).ok());
    let present = settings_of(view);
    let Some(history) = log.and_then(|log| log.history(present)) else { return Ok(None) };
    let has_list = |settings: &Value| settings.get(DATABASE_MEMBERS).is_some();
    let is_untouched = history.iter().all(|settings| settings.get(STRICT) == present.get(STRICT))
        && (has_list(present) || !history.iter().any(has_list));
    let is_generated = |first: &Value| {
        let has = |path: &str, value: Value| first.pointer(path) == Some(&value);
        !has_list(first)
            && has("/synchronous_mode", json!("quorum"))
            && has("/matriarch/catch_up", json!(true))
            && first.pointer("/postgresql/parameters/password_encryption").is_some()
    };
    Ok(history.into_iter().next_back().filter(|first| is_untouched && is_generated(first)))
}

async fn store(
    dcs: &Dcs,
    view: &ClusterView,
    names: &BTreeSet<String>,
    unsets_strict: bool,
) -> Result<(), ChangeError> {
    let mut after = settings_of(view).clone();
    patch::merge(&mut after, &json!({DATABASE_MEMBERS: names}));
    if unsets_strict {
        patch::merge(&mut after, &json!({STRICT: null}));
    }
    let by = Author { user: "matriarch".to_owned(), command: "count the database members".to_owned() };
    log::write(dcs, view, (&by, &after), Vec::new()).await?;
    let is_strict = ClusterConfig::from_document(&after).0.synchronous.strict;
    let names: Vec<String> = names.iter().cloned().collect();
    let mode = if is_strict { "on" } else { "off" };
    tracing::info!("the database members are now {}, and strict mode is {mode}", super::listed(&names));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use matriarch_dcs::{ClusterKeys, FaultQueue, MemoryStore};

    use super::*;

    /// A cluster as it was generated without the list, with these changes of the file and then of an operator. Its
    /// members are dead.
    async fn cluster(members: usize, file: Value, edits: &[Value]) -> Dcs {
        let mut settings = json!({
            "synchronous_mode": "quorum", "matriarch": {"catch_up": true},
            "postgresql": {"parameters": {"password_encryption": "scram-sha-256"}},
        });
        patch::merge(&mut settings, &file);
        let (memory, keys) = (MemoryStore::new(), ClusterKeys::new("service", "main"));
        memory.put("/service/main/config", &settings.to_string());
        for number in 1..=members {
            memory.put(&format!("/service/main/matriarch/keys/n{number}"), r#"{"key":"","api_url":""}"#);
        }
        let dcs = Dcs::in_faulty_memory(memory, keys, Duration::from_secs(5), FaultQueue::default());
        for edit in edits {
            patch::merge(&mut settings, edit);
            let view = dcs.load().await.unwrap();
            log::write(&dcs, &view, (&Author::default(), &settings), Vec::new()).await.unwrap();
        }
        add_if_generated(&dcs, &dcs.load().await.unwrap()).await.unwrap();
        dcs
    }

    async fn is_strict(dcs: &Dcs) -> bool {
        ClusterConfig::from_document(settings_of(&dcs.load().await.unwrap())).0.synchronous.strict
    }

    #[tokio::test]
    async fn a_cluster_that_was_generated_without_the_list_gets_it() {
        let takeover = json!({STRICT: false, "postgresql": {"pg_hba": [TAKEOVER_RULE]}});
        let without_catch_up = json!({"matriarch": {"catch_up": null}});
        let cases = [
            ("grown", 3, json!({}), vec![without_catch_up.clone()], true),
            ("two members", 2, json!({}), vec![], false),
            ("taken over", 3, takeover.clone(), vec![], true),
            ("off in the file", 3, json!({STRICT: false}), vec![], false),
            ("on in the file", 2, json!({STRICT: true}), vec![], true),
            ("turned off", 3, takeover, vec![json!({STRICT: true}), json!({STRICT: false})], false),
            ("deleted", 3, json!({STRICT: true}), vec![json!({STRICT: null})], false),
            (
                "list deleted",
                3,
                json!({}),
                vec![json!({DATABASE_MEMBERS: []}), json!({DATABASE_MEMBERS: null})],
                false,
            ),
            ("from Patroni", 3, without_catch_up, vec![json!({"matriarch": {"catch_up": true}})], false),
        ];
        for (what, members, file, edits, wanted) in cases {
            assert_eq!(is_strict(&cluster(members, file, &edits).await).await, wanted, "{what}");
        }
    }

    #[tokio::test]
    async fn only_the_strict_mode_of_the_generator_ends_with_the_third_member() {
        let listed = json!({STRICT: true, DATABASE_MEMBERS: ["n1", "n2", "n3"]});
        let cases = [
            (json!({STRICT: true}), vec![], false),
            (json!({}), vec![json!({STRICT: true})], true),
            (listed, vec![], true),
        ];
        for (file, edits, stays) in cases {
            let dcs = cluster(3, file.clone(), &edits).await;
            let view = dcs.load().await.unwrap();
            assert_eq!(settings_of(&view)[STRICT], true, "an older daemon reads only this");
            write(&dcs, &view, &["n1".to_owned(), "n2".to_owned()].into()).await.unwrap();
            assert_eq!(is_strict(&dcs).await, stays, "{file}");
        }
    }
}
