//! Daemons that the embedded store refuses as members. They log one clear message, the cluster is
//! not disturbed, and after the correction they are members again. Also tests members with
//! certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::cluster::embedded::store_members;
use matriarch_chaos::cluster::spec::{STORE_PASSWORD, store_address};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A stopped replica is started with one mistake after the other, while the leader runs on under writes. Without them
/// it is a member and a replica again.
#[tokio::test]
async fn daemons_with_a_mistake_stay_outside_the_store() {
    let cluster = THREE.lend().await.unwrap();
    let stranger = Cluster::in_slot(Spec::generated(1).own("it tests a first start")).await.unwrap();
    an_open_store_listens_on_loopback_only(&stranger).await;
    let foreign = cluster.dir().join("foreign-store");
    stranger.nodes[0].stop(TIMEOUT).await.unwrap();
    copy(&stranger.nodes[0].dir.join("raft"), &foreign);

    a_second_daemon_of_a_member_is_refused(&cluster).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    // matriarchctl uses the file of n1, which is never the last replica.
    let (other, node, postmaster) = (replicas[0], replicas[1], leader.postmaster());
    // A copy of changing files would be damaged, which is a different fault.
    other.hand_over(TIMEOUT).await.unwrap();
    let copied = cluster.dir().join("copied-store");
    copy(&other.dir.join("raft"), &copied);
    other.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let workload = under_writes(&cluster, CommitSafety::Wait).await.unwrap();
    node.stop(TIMEOUT).await.unwrap();
    a_wrong_password_is_told(&cluster, node).await;
    a_missing_password_is_told(&cluster, node).await;
    the_identity_of_another_member_is_refused(&cluster, node, &copied).await;
    a_member_of_another_store_is_refused(&cluster, node, &foreign).await;
    node.start().unwrap();
    nothing_is_lost(&cluster, workload).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster, "the leader was disturbed");
    wait_outside(&cluster, 0).await;
}

/// The log lines after `before`.
fn said_since(node: &ClusterNode, before: &str) -> String {
    node.log().strip_prefix(before).unwrap_or_default().to_owned()
}

/// Fails if a log has the same line again and again. A refused member tries to connect many times a
/// second.
pub fn assert_no_flood(log: &str) {
    let texts: Vec<&str> = log.lines().filter_map(|line| line.splitn(3, ' ').nth(2)).collect();
    for text in &texts {
        assert!(texts.iter().filter(|other| *other == text).count() < 10, "{text} is repeated:\n{log}");
    }
}

/// Waits until `outside` of the three members are unreachable. This takes a moment after a member
/// has stopped.
async fn wait_outside(cluster: &Cluster, outside: usize) {
    let what = format!("{outside} of 3 members of the store outside");
    let seen = until(TIMEOUT, &what, async || {
        let seen = store_members(cluster).await?;
        let silent = seen.iter().filter(|member| member["State"] != "reachable").count();
        Ok(((seen.len(), silent) == (3, outside)).then_some(()))
    });
    cluster.explain(seen.await).unwrap();
}

/// Starts a stopped replica, which must log all `words` in one line, and stops it.
async fn stays_outside(cluster: &Cluster, node: &ClusterNode, words: &[&str]) {
    let before = node.log();
    node.start().unwrap();
    let what = format!("{} to say {words:?}", node.name);
    let said = until(TIMEOUT, &what, async || {
        let said = said_since(node, &before);
        Ok(said.lines().any(|line| words.iter().all(|word| line.contains(word))).then_some(said))
    });
    let said = cluster.explain(said.await).unwrap();
    assert!(
        !said.contains("panicked") && !said.contains(STORE_PASSWORD) && !said.contains("guess"),
        "{said}"
    );
    wait_outside(cluster, 1).await;
    assert_ne!(node.code("/primary").await, 200);
    node.stop(TIMEOUT).await.unwrap();
    assert_no_flood(&said_since(node, &before));
}

/// The same with these changes in the section `raft`. Then the node gets its own file back.
async fn stays_outside_with_settings(cluster: &Cluster, node: &ClusterNode, raft: &Value, words: &str) {
    let right = std::fs::read(node.file()).unwrap();
    node.edit(&json!({"raft": raft})).unwrap();
    stays_outside(cluster, node, &[words]).await;
    std::fs::write(node.file(), right).unwrap();
}

/// The same with this directory for the store. Then the node gets its own back.
async fn stays_outside_with_directory(cluster: &Cluster, node: &ClusterNode, wrong: &Path, words: &[&str]) {
    let (place, own) = (node.dir.join("raft"), node.dir.join("own-store"));
    rename(&place, &own);
    rename(wrong, &place);
    stays_outside(cluster, node, words).await;
    rename(&place, wrong);
    rename(&own, &place);
}

#[allow(clippy::disallowed_methods, reason = "directories of the wrong disk: the test plays the operator")]
fn rename(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap();
}

/// Copies a directory and keeps its owner.
fn copy(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// With a wrong password the daemon logs which setting to correct.
async fn a_wrong_password_is_told(cluster: &Cluster, node: &ClusterNode) {
    let wrong = json!({"password": "guess", "password_file": null});
    let words = "does not know the password of the embedded store (raft.password)";
    stays_outside_with_settings(cluster, node, &wrong, words).await;
}

/// The daemon has no password, but the other members have one.
async fn a_missing_password_is_told(cluster: &Cluster, node: &ClusterNode) {
    let wrong = json!({"password": null, "password_file": null, "witnesses": null});
    let words = "it has a password of the embedded store (raft.password) and this program has none";
    stays_outside_with_settings(cluster, node, &wrong, words).await;
}

/// The directory is a copy of another member's directory.
async fn the_identity_of_another_member_is_refused(cluster: &Cluster, node: &ClusterNode, copied: &Path) {
    stays_outside_with_directory(cluster, node, copied, &["its data_dir is a copy", "empty"]).await;
}

/// The directory belongs to a member of another store (F93).
async fn a_member_of_another_store_is_refused(cluster: &Cluster, node: &ClusterNode, foreign: &Path) {
    let words = ["belongs to a different embedded store", "cannot be merged"];
    stays_outside_with_directory(cluster, node, foreign, &words).await;
}

/// Without password and certificates the store may listen only on loopback addresses.
async fn an_open_store_listens_on_loopback_only(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let port = store_address(0, cluster.net()).rsplit_once(':').unwrap().1.to_owned();
    node.edit(
        &json!({"raft": {"password": null, "password_file": null, "witnesses": null, "bind_addr": format!("0.0.0.0:{port}")}}),
    )
    .unwrap();
    node.start().unwrap();
    let status = node.wait_end(TIMEOUT).await.unwrap();
    let log = node.log();
    assert_eq!(status, Some(1), "{log}");
    assert!(
        log.contains("without authentication: write raft.password, or raft.cacert, cert and key"),
        "{log}"
    );
    assert!(!node.data().exists() && !log.contains("panicked"), "{log}");
    node.edit(&json!({"raft": {"bind_addr": null}})).unwrap();
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Prepares a daemon with the file of `like`, but with another name, and its own addresses and data for Postgres and
/// REST.
pub fn second_daemon(cluster: &Cluster, like: &ClusterNode, name: &str) -> ClusterNode {
    let mut tree: Value = serde_saphyr::from_str(&std::fs::read_to_string(like.file()).unwrap()).unwrap();
    let at = |port: u16| format!("{}:{port}", cluster.net().address(99));
    let dir = cluster.dir().join(name);
    let elsewhere = json!({
        "name": name,
        "restapi": {"listen": at(8008), "connect_address": at(8008)},
        "postgresql": {"listen": at(5432), "connect_address": at(5432), "data_dir": dir.join("data")},
    });
    matriarch_chaos::cluster::spec::merge(&mut tree, &elsewhere);
    let exe = cluster.binary("matriarch");
    ClusterNode::prepare(&tree, like.program, exe, dir, &RunAs::choose().unwrap()).unwrap()
}

/// A second daemon with the same directory or address of the store exits and names the conflict.
async fn a_second_daemon_of_a_member_is_refused(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let postmaster = leader.postmaster();
    let second = second_daemon(cluster, leader, "second");
    second.start().unwrap();
    assert_eq!(second.wait_end(TIMEOUT).await.unwrap(), Some(1), "{}", second.log());
    assert!(second.log().contains("cannot listen at"), "{}", second.log());

    second.edit(&json!({"raft": {"self_addr": format!("{}:2222", second.rest.ip())}})).unwrap();
    second.start().unwrap();
    assert_eq!(second.wait_end(TIMEOUT).await.unwrap(), Some(1), "{}", second.log());
    let log = second.log();
    assert!(
        log.contains(&leader.dir.join("raft").display().to_string()) && !log.contains("panicked"),
        "{log}"
    );
    assert_eq!(leader.postmaster(), postmaster);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// The certificate and key of a certificate authority.
struct MemberCa {
    cert: rcgen::Certificate,
    key: rcgen::KeyPair,
}

impl MemberCa {
    fn params() -> rcgen::CertificateParams {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
    }

    fn new() -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        Self { cert: Self::params().self_signed(&key).unwrap(), key }
    }

    /// Issues a certificate for a member at `host`. Returns the files of the certificate and the
    /// key.
    fn issue(&self, node: &ClusterNode, host: &str) -> [PathBuf; 2] {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        let cert = params.signed_by(&key, &rcgen::Issuer::new(Self::params(), &self.key)).unwrap();
        let name = matriarch_dcs::Moment::now().0;
        [("crt", cert.pem()), ("key", key.serialize_pem())]
            .map(|(kind, text)| place(node, &format!("{name}.{kind}"), &text))
    }
}

fn place(node: &ClusterNode, name: &str, text: &str) -> PathBuf {
    let file = node.dir.join(name);
    std::fs::write(&file, text).unwrap();
    RunAs::choose().unwrap().own(&file).unwrap();
    file
}

/// Members with certificates instead of a password can fail over and answer matriarchctl. A member
/// with a certificate of another authority is refused and logs the reason.
#[tokio::test]
async fn members_verify_each_others_certificates() {
    let cluster = Cluster::in_slot(Spec::generated(3).own("it tests a first start")).await.unwrap();
    let authority = MemberCa::new();
    for (index, node) in (0u8..).zip(&cluster.nodes) {
        let address = store_address(index, cluster.net());
        let [cert, key] = authority.issue(node, address.rsplit_once(':').unwrap().0);
        let cacert = place(node, "ca.crt", &authority.cert.pem());
        node.edit(&json!({"raft": {"password": null, "password_file": null, "witnesses": null, "cacert": cacert, "cert": cert, "key": key}})).unwrap();
        node.start().unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(store_members(&cluster).await.unwrap().len(), 3);
    let workload = under_writes(&cluster, CommitSafety::Wait).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();

    // The old leader returns with a certificate of another authority.
    let index = (0u8..).zip(&cluster.nodes).find(|(_, node)| node.name == leader.name).unwrap().0;
    let host = cluster.net().address(11 + index).to_string();
    let before = leader.log();
    let own: Value = serde_saphyr::from_str(&std::fs::read_to_string(leader.file()).unwrap()).unwrap();
    let [cert, key] = MemberCa::new().issue(leader, &host);
    leader.edit(&json!({"raft": {"cert": cert, "key": key}})).unwrap();
    leader.start().unwrap();
    let told = until(TIMEOUT, "a word about the certificate", async || {
        let said = said_since(leader, &before);
        Ok(said.contains("the certificates do not match").then_some(said))
    });
    let said = cluster.explain(told.await).unwrap();
    assert!(!said.contains("panicked"), "{said}");
    assert_eq!(cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap().name, next.name);
    leader.stop(TIMEOUT).await.unwrap();
    leader.edit(&json!({"raft": {"cert": own["raft"]["cert"], "key": own["raft"]["key"]}})).unwrap();
    leader.start().unwrap();
    cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();
    nothing_is_lost(&cluster, workload).await.unwrap();
}
