//! The kernel watchdog, simulated by a pipe as in Patroni's tests. Tests which node pings it, for
//! how long, and when it is disabled.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A pipe that records each byte written to it, with its time.
struct WatchdogDevice {
    path: PathBuf,
    noted: Arc<Mutex<Vec<(u8, Moment)>>>,
    end: File,
}

impl WatchdogDevice {
    /// Creates the watchdog device of a node and makes it required.
    fn of(node: &ClusterNode) -> Self {
        let path = node.dir.join("watchdog");
        assert!(Command::new("mkfifo").args(["-m", "666"]).arg(&path).status().unwrap().success());
        // Open it for reading and writing, so that the pipe stays open.
        let end = File::options().read(true).write(true).open(&path).unwrap();
        let noted: Arc<Mutex<Vec<(u8, Moment)>>> = Arc::default();
        let (mut reader, notes) = (end.try_clone().unwrap(), Arc::clone(&noted));
        std::thread::spawn(move || {
            let mut byte = [0];
            while reader.read_exact(&mut byte).is_ok() && byte != *b"X" {
                notes.lock().unwrap().push((byte[0], Moment::now()));
            }
        });
        require(node, &path);
        Self { path, noted, end }
    }

    fn notes(&self) -> Vec<(u8, Moment)> {
        self.noted.lock().unwrap().clone()
    }

    fn text(&self) -> String {
        self.notes().iter().map(|(byte, _)| char::from(*byte)).collect()
    }

    fn forget(&self) {
        self.noted.lock().unwrap().clear();
    }

    async fn wait(&self, cluster: &Cluster, what: &str, is: impl Fn(&str) -> bool) {
        let seen = until(TIMEOUT, what, async || Ok(is(&self.text()).then_some(())));
        cluster.explain(seen.await).unwrap_or_else(|error| panic!("{:?}: {error:#}", self.text()));
    }
}

impl Drop for WatchdogDevice {
    fn drop(&mut self) {
        let _ = std::io::Write::write_all(&mut self.end, b"X");
        let _ = std::fs::remove_file(&self.path);
    }
}

fn require(node: &ClusterNode, device: &std::path::Path) {
    node.edit(&json!({"watchdog": {"mode": "required", "driver": "testing", "device": device}})).unwrap();
}

async fn metric(node: &ClusterNode, name: &str) -> f64 {
    let page = node.get("/metrics").await.unwrap().body;
    let line =
        page.lines().find(|line| line.starts_with(&format!("{name}{{"))).unwrap_or_else(|| panic!("{page}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_required_watchdog_guards_each_leader() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(3) };
    let cluster = Cluster::in_slot(spec.own("its members have a watchdog from their start")).await.unwrap();
    let devices = a_node_without_the_watchdog_it_requires_does_not_lead(&cluster).await;
    only_a_leader_that_holds_its_lease_pings(&cluster, &devices).await;
}

/// A node without its required watchdog does not lead and reports the reason (P213). Starts the nodes, and
/// returns their devices when the node that has had none leads.
async fn a_node_without_the_watchdog_it_requires_does_not_lead(cluster: &Cluster) -> Vec<WatchdogDevice> {
    let [barred, rest @ ..] = &cluster.nodes[..] else { panic!("three nodes") };
    let missing = barred.dir.join("missing");
    require(barred, &missing);
    let mut devices: Vec<WatchdogDevice> = rest.iter().map(WatchdogDevice::of).collect();
    cluster.nodes.iter().try_for_each(ClusterNode::start).unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_ne!(leader.name, barred.name);
    let told = until(TIMEOUT, "the complaint", async || {
        Ok((barred.get("/patroni").await?.json()["watchdog_failed"] == true).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    let why = format!("watchdog.mode is required, and {} cannot be used: No such file", missing.display());
    cluster.wait_log(barred, &why, TIMEOUT).await.unwrap();
    let other = cluster.others(leader).into_iter().find(|node| node.name != barred.name).unwrap();
    // `why` names the real reason of each member, not the tag that it publishes because of it.
    let keeps = async |node: &ClusterNode, words: &str| {
        let shown = until(TIMEOUT, words, async || {
            let rows = cluster.matriarchctl(&["why", "-f", "tsv"]).await?.out;
            let row = rows.lines().find(|row| row.starts_with(&node.name)).unwrap_or_default();
            anyhow::ensure!(row.split('\t').nth(4).is_some_and(|cell| cell.contains(words)), "{rows}");
            Ok(Some(()))
        });
        cluster.explain(shown.await).unwrap();
    };
    keeps(barred, "watchdog.mode is required").await;
    for (priority, words) in [(0, "not allowed to promote"), (1, "nothing")] {
        other.edit(&json!({"tags": {"failover_priority": priority}})).unwrap();
        other.signal(Signal::HUP);
        keeps(other, words).await;
    }
    let of_other = devices.iter().find(|device| device.path.starts_with(&other.dir)).unwrap();
    assert_eq!(of_other.text(), "", "{} has never led", other.name);
    // A switchover to this node is refused.
    let asked = json!({"leader": leader.name, "candidate": barred.name});
    assert_eq!(leader.send("POST", "/switchover", &asked).await.unwrap().status, 412);
    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(next.name, other.name);

    // When its watchdog device exists, the node may lead.
    let device = WatchdogDevice::of(barred);
    barred.signal(Signal::HUP);
    let allowed = until(TIMEOUT, "the end of the complaint", async || {
        Ok(barred.get("/patroni").await?.json().get("watchdog_failed").is_none().then_some(()))
    });
    cluster.explain(allowed.await).unwrap();
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let asked = json!({"leader": next.name, "candidate": barred.name});
    cluster.switch_over(next, &asked).await.unwrap();
    device.wait(cluster, "pings of the new leader", |text| text.ends_with("111")).await;
    of_other.wait(cluster, "the end of the watch", |text| text.ends_with('V')).await;
    devices.push(device);
    devices
}

/// Only the leader opens its watchdog and pings it. It is disabled in pause and after a clean stop
/// (P214). If daemon and fencer are frozen, the pings stop, and the watchdog would reset the host
/// before another node leads (F37).
async fn only_a_leader_that_holds_its_lease_pings(cluster: &Cluster, devices: &[WatchdogDevice]) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let of = |node: &ClusterNode| devices.iter().find(|device| device.path.starts_with(&node.dir)).unwrap();
    let device = of(leader);
    for other in cluster.others(leader) {
        of(other).forget();
    }
    let pings = device.text().len();
    device.wait(cluster, "pings", |text| text.len() >= pings + 3 && text.ends_with("111")).await;
    let ttl = cluster.ttl().as_secs();
    assert!(device.text().contains(&format!("Ctimeout={}\n", ttl / 2)), "{}", device.text());
    let activated = format!("activated with {} second timeout, timing slack", ttl / 2);
    cluster.wait_log(leader, &activated, TIMEOUT).await.unwrap();
    let timeout = Duration::from_secs_f64(metric(leader, "matriarch_watchdog_timeout_seconds").await);
    assert_eq!(timeout, Duration::from_secs(ttl / 2));
    for other in cluster.others(leader) {
        assert_eq!(of(other).text(), "", "{} does not lead", other.name);
    }

    cluster.patch_config(&json!({"pause": true})).await.unwrap();
    device.wait(cluster, "the end of the watch in pause", |text| text.ends_with('V')).await;
    device.forget();
    cluster.patch_config(&json!({"pause": null})).await.unwrap();
    device.wait(cluster, "pings after pause", |text| text.ends_with("111")).await;

    // After a clean stop the fencer disables the watchdog, because it has seen the server end.
    assert_eq!(leader.stop(TIMEOUT).await.unwrap(), Some(0));
    device.wait(cluster, "the end of the watch", |text| text.ends_with('V')).await;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    leader.start().unwrap();
    cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();

    let device = of(next);
    device.wait(cluster, "pings of the next leader", |text| text.ends_with("111")).await;
    next.signal(Signal::STOP);
    let fencer = next.fencer().unwrap();
    matriarch_chaos::cluster::process::signal(fencer, Signal::STOP);
    let successor = until(TIMEOUT, "a successor", async || {
        for node in cluster.others(next) {
            if node.code("/primary").await == 200 {
                return Ok(Some(Moment::now()));
            }
        }
        Ok(None)
    });
    let led = cluster.explain(successor.await).unwrap();
    let notes = device.notes();
    let (last, at) = *notes.last().unwrap();
    assert_eq!(last, b'1', "not switched off: {}", device.text());
    println!("it would have fired {:?} before the next leader", led.since(at + timeout));
    assert!(at + timeout < led, "the host would have been reset {:?} too late", (at + timeout).since(led));
    matriarch_chaos::cluster::process::signal(fencer, Signal::CONT);
    next.signal(Signal::CONT);
    device.wait(cluster, "the end of the watch", |text| text.ends_with('V')).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}
