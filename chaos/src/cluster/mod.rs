//! A test cluster: store, nodes and HAProxy, with its own directory and network.
//! Its functions read the cluster's state from outside. All its processes end when this process
//! ends.

pub mod canary;
mod cpu_time;
pub(crate) mod ctl_user;
pub mod disk;
pub mod embedded;
pub mod etcd;
mod generated;
pub mod haproxy;
pub mod hosts;
pub mod http;
pub mod machine_load;
pub mod net;
pub mod node;
pub mod packages;
pub mod passwords;
pub mod pgbouncer;
mod poll_sessions;
pub mod process;
pub mod relay;
pub mod setup;
pub mod shared_memory;
pub mod spec;
pub mod sql;
pub mod store;
pub mod test_slot;
pub(crate) mod test_times;
pub mod user;
pub mod wait;
pub mod workspace;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use matriarch_config::{ClusterConfig, SynchronousMode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::embedded::EmbeddedTestStore;
use crate::cluster::etcd::EtcdCluster;
use crate::cluster::haproxy::Haproxy;
use crate::cluster::hosts::{HostKind, Hosts};
use crate::cluster::net::Subnet;
use crate::cluster::node::{ClusterNode, tail};
use crate::cluster::process::CleanupDir;
use crate::cluster::setup::Tools;
use crate::cluster::spec::{HaProgram, SUPERUSER_PASSWORD, Spec};
use crate::cluster::store::ClusterStore;
use crate::cluster::test_slot::TestSlot;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;

/// Time limit of one `matriarchctl` or `patronictl`. A backup may take long on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    // Dropped first: its reaper records the shared memory of the servers before it kills them.
    dir: CleanupDir,
    /// The nodes, in the order of the spec.
    pub nodes: Vec<ClusterNode>,
    /// The witness of the embedded store, if the spec asks for it.
    pub witness: Option<ClusterNode>,
    /// The store.
    pub store: ClusterStore,
    /// HAProxy, if the spec asks for it.
    pub haproxy: Option<Haproxy>,
    /// The spec that it was made from.
    pub spec: Spec,
    /// The installed programs.
    pub tools: &'static Tools,
    /// The hosts.
    pub hosts: Hosts,
    net: Subnet,
    _slot: Option<TestSlot>,
}

impl Cluster {
    /// Starts the store, the proxy and all nodes. Does not wait until they are ready.
    ///
    /// # Errors
    /// If a program is missing or does not start.
    pub async fn start(spec: Spec) -> anyhow::Result<Self> {
        let cluster = Self::prepare(spec).await?;
        cluster.nodes.iter().try_for_each(ClusterNode::start)?;
        Ok(cluster)
    }

    /// For tests: waits for a free slot, starts everything, and waits until the cluster is healthy.
    ///
    /// # Errors
    /// If a program is missing or does not start, or if the cluster is not healthy after three minutes.
    pub async fn healthy(spec: Spec) -> anyhow::Result<Self> {
        let cluster = Self::in_slot(spec).await?;
        cluster.nodes.iter().try_for_each(ClusterNode::start)?;
        cluster.wait_healthy(Duration::from_secs(180)).await?;
        Ok(cluster)
    }

    /// For tests: waits for a free slot, then does the same as [`Cluster::for_tests`].
    ///
    /// # Errors
    /// As for [`Cluster::prepare`], and if the spec does not say why no standing cluster will do.
    pub async fn in_slot(spec: Spec) -> anyhow::Result<Self> {
        anyhow::ensure!(spec.why_own.is_some(), "borrow a standing cluster, or say why not with Spec::own");
        let slot = TestSlot::wait().await?;
        let mut cluster = Self::for_tests(spec).await?;
        cluster._slot = Some(slot);
        Ok(cluster)
    }

    /// For a test that has a slot: does the same as [`Cluster::prepare`], in memory and with the cached `initdb`.
    ///
    /// # Errors
    /// As for [`Cluster::prepare`].
    pub async fn for_tests(spec: Spec) -> anyhow::Result<Self> {
        let cluster = Self::prepare_in(&test_slot::home(), spec).await?;
        if cluster.spec.cached_initdb {
            let programs = cluster.spec.postgres.as_ref().unwrap_or(&cluster.tools.postgres);
            let script = setup::cached_initdb(&cluster.dir().join("initdb"), programs)?;
            let named = json!({"postgresql": {"bin_name": {"initdb": script}}});
            cluster.nodes.iter().try_for_each(|node| node.edit(&named))?;
        }
        Ok(cluster)
    }

    /// Starts the store and the proxy and writes the nodes' configuration files. The nodes are not
    /// started.
    ///
    /// # Errors
    /// If a program is missing or does not start.
    pub async fn prepare(spec: Spec) -> anyhow::Result<Self> {
        Self::prepare_in(&std::env::temp_dir(), spec).await
    }

    async fn prepare_in(home: &Path, spec: Spec) -> anyhow::Result<Self> {
        let tools = setup::tools().await?;
        let user = RunAs::choose()?;
        let net = Subnet::take_for(spec.hosts)?;
        let dir = CleanupDir::new(home, &tools.chaos, net.share_lock()?)?;
        let hosts = Hosts::make(&net, &spec.all_hosts(), dir.path()).await?;
        let bin = dir.path().join("bin");
        let firewall = spec.hosts == HostKind::Namespaces;
        match spec.canary {
            Some(canary) => workspace::copy_binaries(
                &workspace::canaries().await?,
                &bin,
                firewall && canary.keeps_fencing(),
            )?,
            None => workspace::copy_binaries(&tools.built, &bin, firewall)?,
        }
        let older = dir.path().join("older");
        if let Some(build) = &spec.older {
            workspace::copy_binaries(build, &older, firewall)?;
        }
        test_times::count_new(&spec, dir.path());
        passwords::register(&net, dir.path());
        let count = u8::try_from(spec.nodes.len()).context("more nodes than a network has room for")?;
        let mut nodes = Vec::new();
        for (index, program) in (0..count).zip(spec.nodes.iter().copied()) {
            let own = dir.path().join(format!("n{}", index + 1));
            if let Some(system) = spec.volumes {
                crate::cluster::disk::make(&own.join("disk"), system, spec.volume_size, &user).await?;
            }
            let postgres = spec.postgres.as_ref().unwrap_or(&tools.postgres);
            let tree = spec.node(index, &net, &own, postgres).await?;
            nodes.push(ClusterNode::prepare(&tree, program, exe(program, dir.path()).await?, own, &user)?);
        }
        if spec.older.is_some() {
            nodes.iter().for_each(|node| node.upgrade(older.join("matriarch")));
        }
        let own = dir.path().join(hosts::Host::Store(0).dir());
        let mut witness = None;
        if spec.witness {
            let tree = spec.witness_file(&net, &own).await?;
            witness =
                Some(ClusterNode::prepare(&tree, HaProgram::Matriarch, bin.join("matriarch"), own, &user)?);
        }
        witness.iter().try_for_each(ClusterNode::start)?;
        let store = start_store(&spec, &nodes, &net, dir.path(), &user).await?;
        let haproxy = match spec.haproxy {
            Some(times) => {
                let text = haproxy::configuration(times, count, &net);
                Some(Haproxy::start(&tools.haproxy, &text, &net, dir.path(), &user)?)
            }
            None => None,
        };
        if let ClusterStore::Etcd(etcd) = &store {
            etcd.wait_ready(Duration::from_secs(20)).await?;
        }
        Ok(Self { nodes, witness, store, haproxy, spec, tools, hosts, dir, net, _slot: None })
    }

    /// The cluster's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The cluster's network.
    #[must_use]
    pub fn net(&self) -> &Subnet {
        &self.net
    }

    /// The path of a program of the workspace. The nodes' user can run it.
    #[must_use]
    pub fn binary(&self, name: &str) -> PathBuf {
        self.dir.path().join("bin").join(name)
    }

    /// The path of the program file for nodes of this cluster.
    ///
    /// # Errors
    /// If Patroni is needed but cannot be installed.
    pub async fn exe(&self, program: HaProgram) -> anyhow::Result<PathBuf> {
        exe(program, self.dir.path()).await
    }

    /// The address of Postgres on each node, in order.
    #[must_use]
    pub fn servers(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.postgres).collect()
    }

    /// The initial `ttl` of the leader key.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        let usual = if self.spec.is_generated { 10 } else { 30 };
        Duration::from_secs(self.spec.dcs.get("ttl").and_then(Value::as_u64).unwrap_or(usual))
    }

    /// The full name of a key of this cluster.
    #[must_use]
    pub fn key(&self, name: &str) -> String {
        format!("/service/{}/{name}", self.spec.scope)
    }

    /// The node that answers 200 to `GET /primary`. `None` if there is no such node or more than
    /// one.
    pub async fn leader(&self) -> Option<&ClusterNode> {
        let codes = join_all(self.nodes.iter().map(|node| node.code("/primary"))).await;
        let mut leaders = self.nodes.iter().zip(codes).filter(|(_, code)| *code == 200);
        let first = leaders.next().map(|(node, _)| node);
        if leaders.next().is_some() { None } else { first }
    }

    /// The leader and the other nodes.
    ///
    /// # Errors
    /// If there is no leader for a minute.
    pub async fn roles(&self) -> anyhow::Result<(&ClusterNode, Vec<&ClusterNode>)> {
        // A healthy leader may answer once that it is not sure, if this machine was too slow.
        let leader = self.wait_leader(&[], Duration::from_secs(60)).await?;
        Ok((leader, self.others(leader)))
    }

    /// Changes the dynamic configuration through the leader. Retries if the store is busy.
    ///
    /// # Errors
    /// If there is no leader or it refuses.
    pub async fn patch_config(&self, patch: &Value) -> anyhow::Result<()> {
        self.patch_config_on(self.roles().await?.0, patch).await
    }

    /// The same through any node. There need not be a leader.
    ///
    /// # Errors
    /// If the node refuses.
    pub async fn patch_config_on(&self, node: &ClusterNode, patch: &Value) -> anyhow::Result<()> {
        let answered = until(Duration::from_secs(60), "the configuration to be changed", async || {
            let answer = node.send("PATCH", "/config", patch).await?;
            Ok(Some(answer).filter(|answer| !matches!(answer.status, 409 | 503)))
        });
        let answer = self.explain(answered.await)?;
        anyhow::ensure!(answer.status == 200, "{patch} was refused: {} {}", answer.status, answer.body);
        Ok(())
    }

    /// Requests a switchover from `leader`, and returns when another node leads. The request is sent
    /// again if the candidate was too busy to answer. For tests of the answer, use [`ClusterNode::send`].
    ///
    /// # Errors
    /// If the same node leads after two minutes. The message contains the last answer.
    pub async fn switch_over(&self, leader: &ClusterNode, request: &Value) -> anyhow::Result<()> {
        let moved = until(Duration::from_secs(120), "a switchover", async || {
            let answer = leader.send("POST", "/switchover", request).await?;
            // A slow checkpoint can take longer than the answer waits.
            let moved =
                answer.status == 200 || self.leader().await.is_some_and(|now| now.name != leader.name);
            anyhow::ensure!(moved, "{} {}", answer.status, answer.body);
            Ok(Some(()))
        });
        self.explain(moved.await)
    }

    /// Runs the original `patronictl` of Patroni on this cluster. The caller checks the exit
    /// status.
    ///
    /// # Errors
    /// If Patroni is missing or patronictl takes longer than a minute.
    pub async fn patronictl(&self, args: &[&str]) -> anyhow::Result<process::ProgramOutput> {
        let program = setup::patroni().await?.with_file_name("patronictl");
        self.control(&program, args).await
    }

    /// Runs `matriarchctl` on this cluster. The caller checks the exit status.
    ///
    /// # Errors
    /// If it takes longer than a minute.
    pub async fn matriarchctl(&self, args: &[&str]) -> anyhow::Result<process::ProgramOutput> {
        self.control(&self.binary("matriarchctl"), args).await
    }

    async fn control(&self, program: &Path, args: &[&str]) -> anyhow::Result<process::ProgramOutput> {
        process::end_of(self.controlling(program, args)?, COMMAND_TIMEOUT).await
    }

    /// Returns the command that runs `patronictl` or `matriarchctl` for this cluster.
    ///
    /// # Errors
    /// If the cluster has no nodes.
    pub fn controlling(&self, program: &Path, args: &[&str]) -> anyhow::Result<std::process::Command> {
        let node = self.nodes.first().context("the cluster has no nodes")?;
        let mut command = std::process::Command::new(program);
        command
            .arg("-c")
            .arg(node.file())
            .args(args)
            // Tests search for whole sentences, so no line may be wrapped.
            .env("COLUMNS", "10000")
            .env("LC_ALL", "C.UTF-8")
            .env(
                "PGPASSWORD",
                passwords::read(&node.dir, "superuser").as_deref().unwrap_or(SUPERUSER_PASSWORD),
            );
        Ok(command)
    }

    /// All nodes except this one.
    #[must_use]
    pub fn others(&self, than: &ClusterNode) -> Vec<&ClusterNode> {
        self.nodes.iter().filter(|node| node.name != than.name).collect()
    }

    /// Kills all nodes at once, as in a power failure. It freezes the daemons first: a leader that outlives its
    /// standbys by a moment removes them from the sync record, and then none of them may lead.
    pub fn kill_all(&self) {
        self.nodes.iter().for_each(|node| node.signal(Signal::STOP));
        self.nodes.iter().for_each(ClusterNode::kill);
    }

    /// Waits for a leader that is not in `except`.
    ///
    /// # Errors
    /// If there is none after `limit`. The message contains the last lines of the logs.
    pub async fn wait_leader(&self, except: &[&str], limit: Duration) -> anyhow::Result<&ClusterNode> {
        let leader = until(limit, "a new leader", async || {
            Ok(self.leader().await.filter(|leader| !except.contains(&leader.name.as_str())))
        });
        self.explain(leader.await)
    }

    /// Waits until one node leads and all others stream from it, according to REST and Postgres. In a generated
    /// cluster the sync record must name the standbys too: before that, none of them could replace the leader.
    ///
    /// # Errors
    /// If this takes longer than `limit`. The message contains the last lines of the logs.
    pub async fn wait_healthy(&self, limit: Duration) -> anyhow::Result<&ClusterNode> {
        let healthy = until(limit, "a leader with every other member streaming", async || {
            let Some(leader) = self.leader().await else { return Ok(None) };
            let ready = self.members_are_well(leader).await?
                && self.all_are_measured(leader).await?
                && self.all_stream_from(leader).await?;
            Ok(ready.then_some(leader))
        });
        let error = match healthy.await {
            Ok(leader) => {
                test_times::count_healthy(self.dir());
                return Ok(leader);
            }
            Err(error) => error,
        };
        let states = join_all(self.nodes.iter().map(async |node| match node.get("/patroni").await {
            Ok(answer) => {
                let status = answer.json();
                let fields = ["state", "role", "replication_state", "timeline", "xlog"];
                let values = fields.iter().filter_map(|field| status.get(field)).map(Value::to_string);
                format!("{}: {}", node.name, values.collect::<Vec<_>>().join(" "))
            }
            Err(_) => format!("{} does not answer", node.name),
        }));
        self.explain(Err(anyhow::anyhow!("{error:#} ({})", states.await.join("; "))))
    }

    async fn members_are_well(&self, leader: &ClusterNode) -> anyhow::Result<bool> {
        let answer = leader.get("/cluster").await?.json();
        let none = Vec::new();
        let members = answer.get("members").and_then(Value::as_array).unwrap_or(&none);
        let field = |member: &Value, name: &str| member.get(name).and_then(Value::as_str).map(str::to_owned);
        let timelines: Vec<_> = members.iter().map(|member| member.get("timeline").cloned()).collect();
        let same_timeline =
            timelines.iter().all(|timeline| timeline.is_some() && Some(timeline) == timelines.first());
        let well = members.iter().all(|member| {
            let wanted = match field(member, "role").as_deref() {
                Some("leader") => "running",
                _ => "streaming",
            };
            field(member, "state").as_deref() == Some(wanted)
        });
        let leaders =
            members.iter().filter(|member| field(member, "role").as_deref() == Some("leader")).count();
        let is_well = members.len() == self.nodes.len() && well && same_timeline && leaders == 1;
        if is_well && self.spec.is_generated {
            self.check_sync_record(leader, members).await?;
        }
        Ok(is_well)
    }

    /// Fails until the sync record and Postgres have the standbys that the settings ask for.
    async fn check_sync_record(&self, leader: &ClusterNode, members: &[Value]) -> anyhow::Result<()> {
        let (config, _) = ClusterConfig::from_document(&leader.get("/config").await?.json());
        if config.pause || config.synchronous.mode == SynchronousMode::Off {
            return Ok(());
        }
        let has_role = |member: &Value, role: &str| member.get("role").is_some_and(|own| own == role);
        let standbys = || members.iter().filter(|member| !has_role(member, "leader"));
        // These tags, and sites, may keep a standby out.
        let tags = ["nosync", "sync_priority", "nofailover", "failover_priority"];
        let is_plain =
            |member: &&Value| tags.iter().all(|tag| member.pointer(&format!("/tags/{tag}")).is_none());
        let plain = standbys().filter(is_plain).count();
        let takes_all = config.synchronous.mode == SynchronousMode::Quorum && self.spec.sites.is_empty();
        let wanted = if takes_all { plain } else { plain.min(1) };
        let recorded = standbys().filter(|member| !has_role(member, "replica")).count();
        anyhow::ensure!(recorded >= wanted, "the sync record has {recorded} of {wanted} standbys");
        let sql = "select count(*) from pg_stat_replication where sync_state <> 'async'";
        let awaited: usize = leader.cell(sql).await?.parse()?;
        anyhow::ensure!(awaited >= wanted, "Postgres asks {awaited} of {wanted} standbys to confirm commits");
        Ok(())
    }

    /// A standby that has just started does not lead before it has checked its files.
    async fn all_are_measured(&self, leader: &ClusterNode) -> anyhow::Result<bool> {
        for standby in self.others(leader) {
            if standby.get("/patroni").await?.json().pointer("/patroni/is_measuring").is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn all_stream_from(&self, leader: &ClusterNode) -> anyhow::Result<bool> {
        let sql = "select count(distinct application_name) from pg_stat_replication where state = 'streaming' \
            and not exists (select from pg_replication_slots where active_pid = pid and slot_type = 'logical')";
        let streaming: usize = leader.cell(sql).await?.parse()?;
        Ok(streaming + 1 == self.nodes.len())
    }

    /// Waits until the Postgres of `node` is a standby that streams from `leader`.
    ///
    /// # Errors
    /// If this takes longer than `limit`.
    pub async fn wait_streaming(
        &self,
        node: &ClusterNode,
        leader: &ClusterNode,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let sql =
            "select sender_host from pg_stat_wal_receiver where status = 'streaming' and pg_is_in_recovery()";
        let host = leader.postgres.ip().to_string();
        let what = format!("{} streaming from {}", node.name, leader.name);
        let streaming = until(limit, &what, async || {
            let rows = node.sql(sql).await?;
            Ok(rows.into_iter().flatten().any(|sender| sender == host).then_some(()))
        });
        self.explain(streaming.await)
    }

    /// Waits until a query returns `wanted` on a node. All cells are joined with commas.
    ///
    /// # Errors
    /// If it does not after `limit`.
    pub async fn wait_answer(
        &self,
        node: &ClusterNode,
        sql: &str,
        wanted: &str,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let what = format!("{} to answer {wanted} to {sql}", node.name);
        let answered = until(limit, &what, async || {
            Ok((node.sql(sql).await?.concat().join(",") == wanted).then_some(()))
        });
        self.explain(answered.await)
    }

    /// Waits until the node's log contains a text. Log lines may be written a little later than the
    /// event.
    ///
    /// # Errors
    /// If it does not after `limit`.
    pub async fn wait_log(&self, node: &ClusterNode, words: &str, limit: Duration) -> anyhow::Result<()> {
        let what = format!("{} to say: {words}", node.name);
        self.explain(until(limit, &what, async || Ok(node.log().contains(words).then_some(()))).await)
    }

    /// Adds the last lines of the logs to an error.
    ///
    /// # Errors
    /// The given error with the logs.
    pub fn explain<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        // The last line of each log comes first, for a reader who sees only the start of the error.
        let last =
            |node: &ClusterNode| format!("{}: {}\n", node.name, tail(&node.dir.join("log"), 1).trim_end());
        let summary = || self.nodes.iter().map(last).collect::<String>();
        result.map_err(|err| anyhow::anyhow!("{err:#}\n{}{}", summary(), self.report()))
    }

    /// The last lines of all logs.
    #[must_use]
    pub fn report(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let ClusterNode { name, program, .. } = node;
            let (pid, postmaster) = (node.pid(), node.postmaster());
            let (lines, server) = (tail(&node.dir.join("log"), 20), tail(&node.postgres_log(), 8));
            let _infallible = writeln!(
                text,
                "--- {name} ({program} {pid:?}, postmaster {postmaster:?}) ends with\n{lines}\n{server}"
            );
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        test_times::count_end(self.dir());
        if std::thread::panicking() {
            eprintln!("{}", self.report());
        }
    }
}

/// Starts the store, or the relay of an embedded store.
async fn start_store(
    spec: &Spec,
    nodes: &[ClusterNode],
    net: &Subnet,
    dir: &Path,
    user: &RunAs,
) -> anyhow::Result<ClusterStore> {
    if spec.etcd > 0 {
        return Ok(ClusterStore::Etcd(EtcdCluster::start(setup::etcd()?, spec.etcd, net, dir, user)?));
    }
    let embedded = EmbeddedTestStore::of(nodes.first().context("the cluster has no nodes")?.file());
    if !spec.relay {
        return Ok(ClusterStore::Embedded(embedded));
    }
    let (tools, count) = (setup::tools().await?, u8::try_from(nodes.len())?);
    Ok(ClusterStore::Embedded(embedded.behind_relay(&tools.chaos, count, net, dir)?))
}

async fn exe(program: HaProgram, dir: &Path) -> anyhow::Result<PathBuf> {
    match program {
        HaProgram::Matriarch => Ok(dir.join("bin/matriarch")),
        HaProgram::Patroni => setup::patroni().await.map(Path::to_path_buf),
    }
}
