//! Deletion protection on real servers, and how two people switch it off with REST and
//! matriarchctl.

use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_config::Secret;
use serde_json::{Value, json};

use crate::common::sentences::DATA_REPLACED;

const TIMEOUT: Duration = Duration::from_secs(60);
const SCOPE: &str = "demo";

pub type ApproverLogin = (&'static str, &'static str);
pub const ALICE: ApproverLogin = ("alice", "alice's password");
pub const BOB: ApproverLogin = ("bob", "bob's password");
const ROBOT: ApproverLogin = ("robot", "the robot's password");
pub const EVE: ApproverLogin = ("eve", "eve's password");

/// The users' section of a node's configuration.
pub fn users() -> Value {
    let user = |login: ApproverLogin, role: &str, automation: bool| {
        let hash = matriarch_api::identity::hash(login.1).unwrap().to_string();
        json!({"password": hash, "role": role, "automation": automation})
    };
    json!({"matriarch": {"users": {
        "alice": user(ALICE, "operate", false),
        "bob": user(BOB, "approve", false),
        "robot": user(ROBOT, "operate", true),
        "eve": user(EVE, "read", false),
    }}})
}

/// Sends a request as one of the users.
pub async fn call(
    node: &ClusterNode,
    login: ApproverLogin,
    method: &str,
    path: &str,
    body: &Value,
) -> (u16, String) {
    let authentication = Some((login.0.to_owned(), Secret::new(login.1.to_owned())));
    let client = RestClient::new(&ClientSettings { authentication, ..ClientSettings::default() }).unwrap();
    let body = (method != "GET").then_some(body);
    let url = format!("http://{}{path}", node.rest);
    let answer = client.ask(method, &url, body, TIMEOUT).await.unwrap();
    (answer.code, answer.text())
}

async fn ask(node: &ClusterNode, login: ApproverLogin, act: &str, reason: &str) -> (u16, String) {
    call(node, login, "POST", "/approvals", &json!({"act": act, "reason": reason})).await
}

/// Creates a request and returns it in the form that an approval needs.
pub async fn waiting(node: &ClusterNode, login: ApproverLogin, act: &str) -> Value {
    let (code, text) = ask(node, login, act, "a test").await;
    assert_eq!(code, 202, "{text}");
    let told: Value = serde_json::from_str(&text).unwrap();
    json!({"ticket": told["ticket"], "act": told["act"], "place": told["place"], "object": told["object"]})
}

pub async fn agree(node: &ClusterNode, login: ApproverLogin, request: &Value) -> (u16, String) {
    call(node, login, "POST", "/approvals/agree", request).await
}

fn refused(found: &(u16, String), code: u16, words: &str) {
    assert!(found.0 == code && found.1.contains(words), "{found:?}, not {code} {words:?}");
}

/// Switches deletion protection on for the whole cluster.
async fn protect(cluster: &Cluster) {
    cluster.patch_config(&json!({"matriarch": {"deletion_protection": true}})).await.unwrap();
}

async fn reinitialize(node: &ClusterNode) -> (u16, String) {
    let answer = node.send("POST", "/reinitialize", &json!({})).await.unwrap();
    (answer.status, answer.body)
}

async fn wait_protected(cluster: &Cluster, node: &ClusterNode) {
    protect(cluster).await;
    let inode = || std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(node.data()).unwrap());
    let before = inode();
    let told = until(TIMEOUT, "a node that is protected", async || {
        Ok(node.get("/config").await?.json()["matriarch"]["deletion_protection"].as_bool())
    });
    cluster.explain(told.await).unwrap();
    assert_eq!(inode(), before);
}

/// Checks that a reinitialization is refused because of the protection. A busy node may first give
/// another reason.
async fn stays_protected(cluster: &Cluster, node: &ClusterNode) {
    let said = until(TIMEOUT, "a refusal", async || {
        let (code, text) = reinitialize(node).await;
        assert_ne!(code, 200, "{text}");
        Ok(text.contains("deletion protection is on").then_some(()))
    });
    cluster.explain(said.await).unwrap();
}

#[tokio::test]
async fn deletion_protection_needs_two_people() {
    let spec = Spec::generated(2).local(&users()).own("its approvals last for an hour");
    let cluster = Cluster::healthy(spec).await.unwrap();
    only_two_people_together_switch_protection_off(&cluster).await;
    the_clusters_records_are_protected_until_two_people_agree(&cluster).await;
    a_damaged_file_of_requests_is_survived_and_told_once(&cluster).await;
}

async fn only_two_people_together_switch_protection_off(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    wait_protected(cluster, node).await;
    stays_protected(cluster, node).await;

    // Users who may not ask.
    let unnamed = node.send("POST", "/approvals", &json!({"act": "unprotect", "reason": "x"})).await.unwrap();
    refused(&(unnamed.status, unnamed.body), 403, "does not identify a person");
    refused(&ask(node, EVE, "unprotect", "x").await, 403, "read-only access");
    refused(&ask(node, ALICE, "unprotect", "").await, 400, "a reason is missing");
    refused(&ask(node, ("alice", "wrong"), "unprotect", "x").await, 401, "not authenticated");
    refused(&ask(node, ALICE, "burn", "x").await, 400, "act should be");

    // Users who may not agree.
    let request = waiting(node, ROBOT, "unprotect").await;
    refused(&agree(node, ROBOT, &request).await, 403, "only a person may agree");
    refused(&agree(node, ALICE, &request).await, 403, "that needs the role approve");
    refused(&agree(node, EVE, &request).await, 403, "read-only access");
    let unnamed = node.send("POST", "/approvals/agree", &request).await.unwrap();
    refused(&(unnamed.status, unnamed.body), 403, "does not identify a person");
    let own = waiting(node, BOB, "unprotect").await;
    refused(&agree(node, BOB, &own).await, 403, "it takes a second person");

    // A forged request, and approvals for another act, directory or node.
    let mut forged = request.clone();
    forged["ticket"] = json!(format!("{:032x}", 7));
    refused(&agree(node, BOB, &forged).await, 404, "there is no such request here");
    let mut other = request.clone();
    other["act"] = json!("forget");
    refused(&agree(node, BOB, &other).await, 409, "given for another act");
    let mut elsewhere = request.clone();
    elsewhere["object"] = json!("/somewhere/else (1:2)");
    refused(&agree(node, BOB, &elsewhere).await, 409, "given for another act");
    refused(&agree(leader, BOB, &request).await, 409, "given for another act");
    stays_protected(cluster, node).await;

    // A valid approval works, but only once.
    refused(&agree(node, BOB, &request).await, 200, "deletion protection is off here for 60 minutes");
    refused(&agree(node, BOB, &request).await, 409, "already been used");
    node.reinitialize(&json!({})).await.unwrap();
    let log = until(TIMEOUT, "the exchange", async || Ok(node.log().contains(DATA_REPLACED).then_some(())));
    cluster.explain(log.await).unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    // The approval was for the old directory. The new one is protected.
    stays_protected(cluster, node).await;
    // The audit log contains all of this.
    let audit = cluster.matriarchctl_as(ALICE, &["audit", SCOPE, &node.name, "-f", "json"]).await.unwrap();
    let acts: Vec<Value> = serde_json::from_str(&audit.out).unwrap();
    let told = |act: &str, who: &str, outcome: &str| {
        acts.iter().any(|line| {
            line["Act"] == act && line["Who"] == who && line["Outcome"].as_str().unwrap().contains(outcome)
        })
    };
    assert!(told("ask unprotect", "robot", "waits"), "{}", audit.out);
    assert!(told("agree unprotect", "robot", "denied: a program may ask"), "{}", audit.out);
    assert!(told("agree unprotect", "bob", "denied: there is no such request"), "{}", audit.out);
    assert!(told("agree unprotect", "bob", "is off here"), "{}", audit.out);
    assert!(told("agree unprotect", "bob", "denied: this approval has already been used"), "{}", audit.out);
}

/// The cluster's keys in the store are protected too, and so is the setting itself.
async fn the_clusters_records_are_protected_until_two_people_agree(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    wait_protected(cluster, leader).await;
    let off = json!({"matriarch": {"deletion_protection": null}});
    let kept = leader.send("PATCH", "/config", &off).await.unwrap();
    refused(&(kept.status, kept.body), 403, "two people to switch it off");
    let mut without = leader.get("/config").await.unwrap().json();
    without.as_object_mut().unwrap().remove("matriarch");
    let put = leader.send("PUT", "/config", &without).await.unwrap();
    refused(&(put.status, put.body), 403, "two people to switch it off");
    let edited = cluster
        .matriarchctl(&["edit-config", SCOPE, "--force", "-s", "matriarch.deletion_protection=false"])
        .await
        .unwrap();
    assert!(edited.code == Some(1) && edited.err.contains("two people to switch it off"), "{}", edited.err);
    let removed = cluster.matriarchctl(&["remove", SCOPE]).await.unwrap();
    assert!(removed.code == Some(1) && removed.err.contains("nothing was removed"), "{}", removed.err);
    assert!(removed.err.contains("deletion_protection is on"), "{}", removed.err);

    let asked = ["approvals", "ask", SCOPE, &leader.name, "forget", "--reason", "moving away"];
    let asked = cluster.matriarchctl_as(ALICE, &asked).await.unwrap();
    assert_eq!(asked.code, Some(0), "{}", asked.err);
    assert!(asked.out.contains("is waiting for approval until"), "{}", asked.out);
    let ticket = asked.out.split_whitespace().last().unwrap();
    let agreed = ["approvals", "agree", SCOPE, &leader.name, ticket, "--force"];
    let own = cluster.matriarchctl_as(ALICE, &agreed).await.unwrap();
    assert_eq!(own.code, Some(1), "{}", own.out);
    let listed = cluster.matriarchctl_as(EVE, &["approvals", "list", SCOPE, "-f", "json"]).await.unwrap();
    assert_eq!(listed.code, Some(0), "{}", listed.err);
    let rows: Vec<Value> = serde_json::from_str(&listed.out).unwrap();
    let row = rows.iter().find(|row| row["Ticket"].as_str().unwrap().starts_with(ticket)).unwrap();
    assert_eq!(
        (&row["Act"], &row["By"], &row["State"]),
        (&json!("forget"), &json!("alice"), &json!("waits"))
    );
    let agreed = cluster.matriarchctl_as(BOB, &agreed).await.unwrap();
    assert!(agreed.out.contains("the cluster's records are not protected for 60 minutes"), "{}", agreed.err);
    cluster.patch_config_on(leader, &off).await.unwrap();
}

/// A damaged file of requests is ignored, moved aside and logged once. Checking passwords does not
/// leak memory.
async fn a_damaged_file_of_requests_is_survived_and_told_once(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let request = waiting(node, ALICE, "unprotect").await;
    let file = node.data().with_file_name(format!(
        "{}.approvals",
        node.data().file_name().and_then(|name| name.to_str()).unwrap()
    ));
    let whole = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, &whole[..whole.len() - 30]).unwrap();
    refused(&agree(node, BOB, &request).await, 404, "there is no such request here");
    for _ in 0..3 {
        let (code, text) = call(node, EVE, "GET", "/approvals", &Value::Null).await;
        assert_eq!(code, 200, "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["requests"], json!([]));
    }
    cluster.wait_log(node, "was put aside as", TIMEOUT).await.unwrap();
    assert_eq!(node.log().matches("was put aside as").count(), 1);
    let resident = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap().to_owned();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap()
    };
    let before = resident();
    for _ in 0..5 {
        refused(&ask(node, ("bob", "wrong"), "unprotect", "x").await, 401, "not authenticated");
    }
    let after = resident();
    assert!(after < before + 6 * 1024, "{before} KiB before, {after} KiB after checking five passwords");
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}
