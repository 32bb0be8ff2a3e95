//! Reads the files that version 0.1.0 wrote (docs/src/reference/systems.md).

use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_config::{Keyring, StoreConfig};
use matriarch_dcs::{ClusterKeys, Dcs, Dump, EmbeddedMember, Initialize};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos/tests/formats/0.1.0").join(name)
}

fn sample(name: &str) -> String {
    std::fs::read_to_string(path(name)).unwrap()
}

fn contains(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(fields) => fields.iter().all(|(name, old)| contains(&new[name], old)),
        Value::Array(items) => items.iter().enumerate().all(|(at, old)| contains(&new[at], old)),
        _ => new == old,
    }
}

/// A renamed field with a default would be read without an error, so the values must come out again.
fn keeps_all_values<T: Serialize + DeserializeOwned>(name: &str) {
    let written = serde_json::to_value(serde_json::from_str::<T>(&sample(name)).unwrap()).unwrap();
    assert!(contains(&written, &serde_json::from_str(&sample(name)).unwrap()), "{name}: {written}");
}

#[test]
fn the_files_of_the_last_release_are_read() {
    keeps_all_values::<Keyring>("keyring.json");
    keeps_all_values::<matriarch_node::node::decisions::MemoryFile>("known.json");
    keeps_all_values::<matriarch_node::node::failsafe::promise::PromiseFile>("promise.json");
    keeps_all_values::<matriarch_data_dir::quarantine::Ticket>("ticket.json");
    keeps_all_values::<matriarch_services::backup::saved_settings::SavedSettings>("backup-settings.json");
    let audit = matriarch_api::audit::verify(&sample("audit"), None);
    assert_eq!((audit.acts.len(), audit.breaks.len()), (2, 0));
}

#[test]
fn the_formats_since_then_are_read() {
    keeps_all_values::<matriarch_api::change::log::ChangeLog>("../0.2.0/changes.json");
    keeps_all_values::<matriarch_config::Followers>("../0.2.0/followers.json");
    keeps_all_values::<matriarch_config::Generations>("../0.2.0/generations.json");
    keeps_all_values::<matriarch_node::jobs::pages::PageRecord>("../0.2.0/pages.json");
}

#[test]
fn files_with_former_keys_are_read() {
    fn read<T: Serialize + DeserializeOwned>(text: &str) -> Value {
        serde_json::to_value(matriarch_postgres::migration::from_json::<T>(text.as_bytes()).unwrap()).unwrap()
    }
    let ticket = read::<matriarch_data_dir::quarantine::Ticket>(
        r#"{"at": "", "why": "\"floor\": 1", "evidence": "", "system_id": "7", "moves": [], "done": false,
            "renewal": {"incoming": "/new", "system": 1, "inode": 2, "floor": 500, "exchanging": true}}"#,
    );
    assert_eq!((&ticket["new_copy"]["minimum_lsn"], &ticket["why"]), (&500.into(), &"\"floor\": 1".into()));
    let mark = read::<matriarch_postgres::unfinished::UnfinishedMark>(r#"{"what":"rewind","floor":7}"#);
    assert_eq!(mark["minimum_lsn"], 7);
    let subject = r#"{"deed":"purge","place":"n1","object":"entry"}"#;
    assert_eq!(read::<matriarch_core::data_dir::approval::ApprovalSubject>(subject)["action"], "purge");
}

#[tokio::test]
async fn the_store_of_the_last_release_is_read() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["store.redb", "store.count"] {
        std::fs::copy(path("raft").join(name), dir.path().join(name)).unwrap();
    }
    let file = ("PATRONI_CONFIGURATION".to_owned(), sample("matriarch.yml").replace("#FIXME", "a password"));
    let node = matriarch_config::load(None, [file].into_iter()).unwrap().node;
    let Some(StoreConfig::Raft(mut raft)) = node.store else { panic!("{:?}", node.store) };
    let free = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap();
    raft.self_addr = matriarch_config::Address::parse(&free.to_string());
    (raft.data_dir, raft.partner_addrs) = (dir.path().to_owned(), Vec::new());
    let member = EmbeddedMember::start(&raft).unwrap();
    let dcs = Dcs::embedded(&member, ClusterKeys::new(&node.namespace, &node.scope), Duration::from_secs(60));

    let (view, dump) = (dcs.load().await.unwrap(), Dump::read(&sample("dump.json")).unwrap());
    assert_eq!(view.initialize, Initialize::Done(dump.system_id().unwrap()));
    assert_eq!(view.config.unwrap().value["maximum_lag_on_failover"], 12345);
    assert_eq!(view.sync.unwrap().value.leader.as_deref(), Some("n1"));
}
