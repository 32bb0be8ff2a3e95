//! Every command of `matriarchctl` prints JSON in the documented shape, and ends with the documented
//! exit status.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_chaos::{Cluster, Spec, until};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Commands that print a table.
const TABLES: &[&str] = &[
    "list",
    "history",
    "query",
    "why",
    "store members",
    "backup list",
    "quarantine list",
    "audit",
    "approvals list",
];

/// Commands after which the cluster may need time to be healthy again.
const DISTURBING: &[&str] = &[
    "switchover",
    "failover",
    "restart",
    "reindex",
    "verify",
    "reload",
    "reinit",
    "resume",
    "store new-secret",
    "tls on",
    "tls new-authority",
    "tls new-names",
    "new-passwords",
    "upgrade",
];

/// Every command with arguments, and its exit status. Those with status 1 are refused here. CLUSTER and
/// REPLICA stand for names, and VACANT for an unused address in the cluster's network.
const COMMANDS: &[(&str, &str, i32)] = &[
    ("list", "", 0),
    ("topology", "", 0),
    // It needs a terminal.
    ("top", "", 1),
    ("history", "", 0),
    ("version", "CLUSTER", 0),
    ("dsn", "--role replica", 0),
    ("database add", "json_shop", 0),
    ("connection-string", "", 0),
    ("haproxy", "", 0),
    ("query", "--command values(1) --username postgres --dbname postgres", 0),
    ("show-config", "", 0),
    ("edit-config", "--set maximum_lag_on_failover=2097152 --force", 0),
    ("changes", "", 0),
    ("move-rules", "", 0),
    ("settings-file check", "/no/such/file", 1),
    ("settings-file wait", "/no/such/file", 1),
    ("settings-file forget", "", 0),
    ("why", "", 0),
    ("activity", "", 0),
    ("member add", "REPLICA VACANT", 1),
    ("member remove", "n9 --force", 1),
    ("switchover", "--candidate REPLICA --force", 0),
    ("switchover", "--candidate n9 --force", 1),
    ("failover", "--candidate REPLICA --force", 0),
    ("restart", "CLUSTER REPLICA --force", 0),
    ("reindex", "--force", 0),
    ("verify", "", 0),
    ("operation", "", 0),
    ("operation", "--cancel", 1),
    ("reload", "--force", 0),
    ("reinit", "CLUSTER REPLICA --wait --force", 0),
    ("pause", "--wait", 0),
    ("resume", "--wait", 0),
    // Nothing is on standard input, so the question has no answer.
    ("demote-cluster", "--host VACANT", 1),
    ("promote-cluster", "--force", 1),
    ("pair-cluster", "", 1),
    ("flush", "CLUSTER switchover --force", 0),
    ("handover", "CLUSTER REPLICA", 1),
    ("store members", "", 0),
    ("store add", "VACANT:9", 0),
    ("store remove", "VACANT:7 --force", 1),
    ("store dump", "", 0),
    ("store load", "/no/such/file --force", 1),
    ("store new-secret", "", 0),
    // The generated rules require TLS.
    ("tls off", "--force", 1),
    ("tls on", "--force", 0),
    ("tls new-authority", "--force", 0),
    ("tls new-names", "--force", 0),
    ("new-passwords", "--force", 0),
    // The last operation must fail, as in the samples of the last release.
    ("upgrade", "--to 99 --check", 1),
    ("backup list", "", 0),
    ("backup run", "", 1),
    ("backup verify", "", 1),
    ("backup drill", "", 1),
    ("backup dump", "", 1),
    ("backup discard", "", 1),
    ("backup check", "", 1),
    ("restore", "--accept", 1),
    ("quarantine list", "", 0),
    ("quarantine show", "CLUSTER REPLICA none", 1),
    ("quarantine restore", "CLUSTER REPLICA none --force", 1),
    ("quarantine purge", "CLUSTER REPLICA none", 1),
    ("audit", "", 0),
    ("audit verify", "", 0),
    ("approvals list", "", 0),
    ("approvals ask", "CLUSTER REPLICA unprotect --reason x", 1),
    ("approvals agree", "CLUSTER REPLICA 0 --force", 1),
    ("hash-password", "", 1),
    ("remove", "CLUSTER", 1),
];

/// The commands in the reference, which is generated from the program.
fn documented() -> BTreeSet<&'static str> {
    let page = include_str!("../../../docs/src/reference/cli.md");
    let titles = page.lines().filter_map(|line| line.strip_prefix("## "));
    titles.filter(|title| title.starts_with(|letter: char| letter.is_ascii_lowercase())).collect()
}

/// Returns each field with its type, such as `.members[].name: string`.
fn fields(path: &str, value: &Value) -> BTreeSet<String> {
    let kind = match value {
        Value::Object(all) => {
            return all.iter().flat_map(|(name, one)| fields(&format!("{path}.{name}"), one)).collect();
        }
        Value::Array(all) => return all.iter().flat_map(|one| fields(&format!("{path}[]"), one)).collect(),
        Value::Null => return BTreeSet::new(),
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    [format!("{path}: {kind}")].into()
}

/// Checks that REST and the commands still have the fields of version 0.1.0. Some appear only after a while.
async fn has_the_fields_of_the_last_release(cluster: &Cluster) {
    let samples: Value = serde_json::from_str(include_str!("../formats/0.1.0/answers.json")).unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    for (request, sample) in samples.as_object().unwrap() {
        let has_all = async || {
            let words: Vec<&str> = request.split(' ').chain(["--format", "json"]).collect();
            let answer = match request.starts_with('/') {
                true => leader.get(request).await?.json(),
                false => serde_json::from_str(&cluster.matriarchctl(&words).await?.out)?,
            };
            let missing = &fields("", sample) - &fields("", &answer);
            anyhow::ensure!(missing.is_empty(), "{missing:?} are not in {answer}");
            Ok(Some(()))
        };
        until(TIMEOUT, request, has_all).await.unwrap();
    }
}

#[tokio::test]
async fn every_command_prints_json() {
    assert_eq!(COMMANDS.iter().map(|(name, ..)| *name).collect::<BTreeSet<_>>(), documented());
    let cluster =
        Cluster::healthy(Spec::generated(3).own("its commands change the cluster for good")).await.unwrap();
    let scope = cluster.key("").split('/').nth(2).unwrap().to_owned();
    let vacant = cluster.net().address(99).to_string();
    for (name, arguments, status) in COMMANDS {
        let replica = cluster.roles().await.unwrap().1[0];
        let arguments =
            arguments.replace("CLUSTER", &scope).replace("REPLICA", &replica.name).replace("VACANT", &vacant);
        let mut words: Vec<&str> = name.split(' ').chain(arguments.split_whitespace()).collect();
        words.extend(["--format", "json"]);
        // A member may still have other work, for example after a switchover.
        let ended = until(TIMEOUT, name, async || {
            let ended = cluster.matriarchctl(&words).await?;
            let busy = ended.code != Some(0) && ended.out.contains("already in progress");
            Ok((!busy).then_some(ended))
        });
        let ended = ended.await.unwrap();
        let what = format!("{words:?}: {:?}\n{}\n{}", ended.code, ended.out, ended.err);
        assert_eq!(ended.code, Some(*status), "{what}");
        if DISTURBING.contains(name) {
            cluster.wait_healthy(TIMEOUT).await.unwrap();
        }
        let told: Value = serde_json::from_str(&ended.out).unwrap_or_else(|error| panic!("{error}: {what}"));
        if TABLES.contains(name) {
            assert!(told.as_array().is_some_and(|rows| rows.iter().all(Value::is_object)), "{what}");
            continue;
        }
        let keys: Vec<&String> = told.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["error", "messages", "ok", "result"], "{what}");
        assert!(
            *name != "version" || told["result"]["members"][&replica.name]["postgres"].is_u64(),
            "{what}"
        );
        assert_eq!(told["ok"], *status == 0, "{what}");
        assert_eq!(told["error"].is_null(), *status == 0, "{what}");
    }
    has_the_fields_of_the_last_release(&cluster).await;
    let settings = cluster.matriarchctl(&["show-config", "-f", "json"]).await.unwrap();
    let settings: Value = serde_json::from_str(&settings.out).unwrap();
    assert_eq!(settings["result"]["maximum_lag_on_failover"], 2_097_152);
    let silent = cluster.matriarchctl(&["list", "no-such-cluster", "-f", "json"]).await.unwrap();
    assert!(silent.code == Some(0) || silent.out.is_empty(), "{}", silent.out);
    let wrong = cluster.matriarchctl(&["switchover", "--no-such-option"]).await.unwrap();
    assert_eq!((wrong.code, wrong.out.as_str()), (Some(2), ""));
}
