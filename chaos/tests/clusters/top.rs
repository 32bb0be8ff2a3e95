//! Runs `matriarchctl top` in a terminal while the cluster fails over and the store stops.

use std::process::Stdio;
use std::time::Duration;

use matriarch_chaos::cluster::setup::python_with;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use crate::LIKE_PATRONI;

const TIMEOUT: Duration = Duration::from_secs(400);

#[tokio::test]
async fn top_follows_the_cluster_and_restores_the_terminal() {
    let python = python_with("pyte", "0.8.2").await.unwrap();
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/top.py");
    // The file of a member that is never killed, because the view asks it while the store is gone.
    let mut person = Command::new(python)
        .arg(script)
        .arg(cluster.binary("matriarchctl"))
        .arg("-c")
        .arg(leader.file())
        .args(["top", &leader.name])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(person.stdout.take().unwrap()).lines();
    let mut errors = person.stderr.take().unwrap();
    let played = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            match line.as_str() {
                "stop the store" => cluster.store.freeze().unwrap(),
                "start the store" => cluster.store.thaw(),
                kill => {
                    let name = kill.strip_prefix("kill ").unwrap();
                    cluster.nodes.iter().find(|node| node.name == name).unwrap().kill();
                }
            }
        }
        let mut text = String::new();
        errors.read_to_string(&mut text).await.unwrap();
        (person.wait().await.unwrap(), text)
    };
    let (status, text) = tokio::time::timeout(TIMEOUT, played).await.unwrap();
    assert!(status.success(), "{text}\n{}", cluster.report());
}
