//! `cargo demo`: three nodes with HAProxy and a writing client. `--once` runs one failover and
//! checks the rows.
//! Commits wait for one replica (`synchronous_mode: quorum`, as in a new cluster). So no acknowledged row
//! may be lost, whichever node is killed.

pub mod live;
pub mod recording;
pub mod shards;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use matriarch_dcs::Moment;
use serde_json::json;

use crate::cluster::Cluster;
use crate::cluster::node::ClusterNode;
use crate::cluster::setup;
use crate::cluster::spec::{HaProgram, SUPERUSER_PASSWORD, Spec, StoreSpec};
use crate::cluster::wait::until;
use crate::demo::recording::DemoRecorder;
use crate::workload::Workload;

/// Time limit of `--once`.
const ONCE_TIMEOUT: Duration = Duration::from_secs(180);
/// Pause of the client between two inserts.
const INSERT_INTERVAL: Duration = Duration::from_millis(2);

/// A cluster with HAProxy and a writing client.
#[derive(Debug)]
pub struct DemoCluster {
    /// The cluster.
    pub cluster: Cluster,
    /// The client that writes through HAProxy.
    pub workload: Workload,
}

impl DemoCluster {
    /// Starts everything and waits until the cluster is healthy and writes are acknowledged.
    ///
    /// # Errors
    /// If a program is missing or does not start, or if the cluster does not become healthy.
    pub async fn set(program: HaProgram, store: StoreSpec) -> anyhow::Result<Self> {
        println!("starting three nodes of {program} on {store}, and HAProxy ...");
        let cluster = Cluster::prepare(
            Spec::like_patroni(3)
                .fastest(store, program)
                .with_haproxy()
                .dcs(&json!({"synchronous_mode": "quorum"})),
        )
        .await?;
        let started = Moment::now();
        cluster.nodes.iter().try_for_each(ClusterNode::start)?;
        let leader = cluster.wait_healthy(Duration::from_secs(90)).await?;
        let took = Moment::now().since(started).as_secs_f64();
        println!("three healthy members after {took:.1} s; {} leads", leader.name);
        wait_for_quorum(&cluster, leader).await?;
        let front = cluster.haproxy.as_ref().context("the demo has no HAProxy")?.write;
        let workload = Workload::start(&[front], INSERT_INTERVAL).await?;
        workload.wait_acks_after(Moment::now(), Duration::from_secs(10)).await?;
        Ok(Self { cluster, workload })
    }

    /// Describes how to connect to the cluster.
    #[must_use]
    pub fn how_to_connect(&self) -> String {
        let url =
            |at: std::net::SocketAddr| format!("psql postgres://postgres:{SUPERUSER_PASSWORD}@{at}/postgres");
        let mut lines = Vec::new();
        if let Some(front) = &self.cluster.haproxy {
            lines.push(format!("write   {}", url(front.write)));
            lines.push(format!("read    {}", url(front.read)));
        }
        let file = self.cluster.dir().join("n1/node.yml");
        lines.push(format!(
            "ctl     {} -c {} top",
            self.cluster.binary("matriarchctl").display(),
            file.display()
        ));
        for node in &self.cluster.nodes {
            lines.push(format!("{}      http://{}/  log {}/log", node.name, node.rest, node.dir.display()));
        }
        lines.join("\n")
    }
}

/// Waits until each replica may take over.
async fn wait_for_quorum(cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<()> {
    until(Duration::from_secs(60), "two quorum standbys", async || {
        let codes =
            futures::future::join_all(cluster.others(leader).into_iter().map(|node| node.code("/quorum")))
                .await;
        Ok((codes == [200, 200]).then_some(()))
    })
    .await
}

/// Builds and installs the programs. The first time this takes minutes, so it has no time limit.
///
/// # Errors
/// If a program cannot be installed, or the workspace does not build.
pub async fn prepare(program: HaProgram, store: StoreSpec) -> anyhow::Result<()> {
    setup::tools().await?;
    if matches!(store, StoreSpec::Etcd) {
        setup::etcd()?;
    }
    if matches!(program, HaProgram::Patroni) {
        setup::patroni().await?;
    }
    Ok(())
}

/// Runs one failover under writes: kills the leader's node, waits for a new leader, starts the old
/// node again. With `record` the live view of these seconds is written to this file as a moving picture
/// (SVG).
///
/// # Errors
/// If the cluster does not recover within three minutes, or an acknowledged row is missing.
pub async fn once(program: HaProgram, store: StoreSpec, record: Option<&Path>) -> anyhow::Result<()> {
    prepare(program, store).await?;
    tokio::select! {
        played = tokio::time::timeout(ONCE_TIMEOUT, play(program, store, record)) => {
            played.with_context(|| format!("the demo did not finish within {ONCE_TIMEOUT:?}"))?
        }
        _ = tokio::signal::ctrl_c() => bail!("interrupted; everything that was started is being stopped"),
    }
}

async fn play(program: HaProgram, store: StoreSpec, record: Option<&Path>) -> anyhow::Result<()> {
    let stage = DemoCluster::set(program, store).await?;
    let recorder = DemoRecorder::default();
    let outage = match record {
        None => fail_over(&stage, &recorder).await?,
        Some(file) => {
            let outage = tokio::select! {
                outage = fail_over(&stage, &recorder) => outage?,
                failed = recorder.run(&stage) => match failed? {},
            };
            std::fs::write(file, recorder.svg()).with_context(|| format!("write {}", file.display()))?;
            outage
        }
    };
    let DemoCluster { cluster, workload } = stage;
    let last = cluster.wait_healthy(Duration::from_secs(60)).await?;
    let verdict = workload.verdict(last.postgres).await?;
    println!(
        "{} rows sent, {} acknowledged, {} with unknown fate: {} acknowledged rows lost, {} rows that were never written",
        verdict.sent,
        verdict.acked,
        verdict.unknown,
        verdict.lost.len(),
        verdict.phantom.len()
    );
    if !verdict.lost.is_empty() || !verdict.phantom.is_empty() {
        bail!("rows are wrong: lost {:?}, never written {:?}", verdict.lost, verdict.phantom);
    }
    println!("writes were out for {:.2} s", outage.as_secs_f64());
    Ok(())
}

/// Kills the leader's node and lets it return. Returns how long no write was acknowledged.
async fn fail_over(stage: &DemoCluster, recorder: &DemoRecorder) -> anyhow::Result<Duration> {
    let DemoCluster { cluster, workload } = stage;
    let say = |text: String| {
        println!("{text}");
        recorder.say(text);
    };
    let before = workload.acked();
    tokio::time::sleep(Duration::from_secs(2)).await;
    say(format!("one client writes through HAProxy: {} rows in 2 s", workload.acked() - before));

    let leader = cluster.leader().await.context("the leader went away by itself")?;
    let killed = Moment::now();
    leader.kill();
    say(format!("killed every process of {}", leader.name));
    let next = cluster.wait_leader(&[&leader.name], Duration::from_secs(60)).await?;
    say(format!("{} leads after {:.1} s", next.name, Moment::now().since(killed).as_secs_f64()));
    cluster.explain(workload.wait_acks_after(Moment::now(), Duration::from_secs(30)).await)?;
    let outage = workload.outage_since(killed);

    let returned = Moment::now();
    leader.start()?;
    cluster.wait_streaming(leader, next, Duration::from_secs(60)).await?;
    say(format!(
        "{} is back as a replica after {:.1} s",
        leader.name,
        Moment::now().since(returned).as_secs_f64()
    ));
    let last = cluster.wait_healthy(Duration::from_secs(60)).await?;
    say(format!("three healthy members; {} leads", last.name));
    Ok(outage)
}
