//! Opens the status page in a real browser while the cluster fails over.

use std::process::Stdio;
use std::time::Duration;

use chaos::cluster::packages::{self, RequiredProgram};
use chaos::cluster::setup::python_with;
use chaos::{Cluster, Spec};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use crate::approvals::{ALICE, users};

const PATIENCE: Duration = Duration::from_secs(240);

#[tokio::test]
async fn the_page_follows_a_failover_and_switches_over() {
    let chromium = packages::get("chromium", RequiredProgram::Chromium).unwrap();
    let python = python_with("playwright", "1.66.1").await.unwrap();
    let cluster = Cluster::healthy(Spec::tested(3).local(&users())).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/status_page.py");
    let mut browser = Command::new(python)
        .arg(script)
        .arg(chromium)
        .arg(format!("http://{}/", replicas[0].rest))
        .args([&leader.name, ALICE.0, ALICE.1])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(browser.stdout.take().unwrap()).lines();
    let mut errors = browser.stderr.take().unwrap();
    let played = async {
        if lines.next_line().await.unwrap().as_deref() == Some("open") {
            leader.kill();
            // The old leader comes back as a replica, so that there is one to switch over to.
            cluster.wait_leader(&[&leader.name], PATIENCE).await.unwrap();
            leader.start().unwrap();
        }
        let mut text = String::new();
        errors.read_to_string(&mut text).await.unwrap();
        (browser.wait().await.unwrap(), text)
    };
    let (status, text) = tokio::time::timeout(PATIENCE, played).await.unwrap();
    assert!(status.success(), "{text}\n{}", cluster.report());
}
