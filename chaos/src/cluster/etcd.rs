//! An etcd cluster with one or three members. Tests read and change its keys through the HTTP
//! gateway.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::http;
use crate::cluster::net::{ETCD, Subnet};
use crate::cluster::process::{self, Launch};
use crate::cluster::store::StoredKey;
use crate::cluster::user::RunAs;

/// The members of one etcd cluster.
#[derive(Debug)]
pub struct EtcdCluster {
    program: PathBuf,
    members: Vec<EtcdProcess>,
    user: RunAs,
}

#[derive(Debug)]
struct EtcdProcess {
    client: SocketAddr,
    dir: PathBuf,
    args: Vec<String>,
    child: Mutex<Option<Child>>,
}

impl EtcdCluster {
    /// Starts members `e1`, `e2` and so on, with directories under `dir`.
    ///
    /// # Errors
    /// If a member cannot be started.
    pub fn start(
        program: PathBuf,
        count: u8,
        net: &Subnet,
        dir: &std::path::Path,
        user: &RunAs,
    ) -> anyhow::Result<Self> {
        let listen = |n: u8| format!("http://{}:{}", net.address(n), ETCD + 1);
        let peer = |n: u8| format!("http://{}:{}", net.front(n), ETCD + 1);
        let all: Vec<String> = (1..=count).map(|n| format!("e{n}={}", peer(n))).collect();
        let mut members = Vec::new();
        for n in 1..=count {
            let client = SocketAddr::from((net.address(n), ETCD));
            let own = dir.join(format!("e{n}"));
            std::fs::create_dir_all(&own)?;
            user.own(&own)?;
            let url = format!("http://{client}");
            let flags = [
                ("--name", format!("e{n}")),
                ("--data-dir", own.join("data").display().to_string()),
                ("--listen-client-urls", url.clone()),
                ("--advertise-client-urls", format!("http://{}:{ETCD}", net.front(n))),
                ("--listen-peer-urls", listen(n)),
                ("--initial-advertise-peer-urls", peer(n)),
                ("--initial-cluster", all.join(",")),
                ("--initial-cluster-state", "new".to_owned()),
                ("--logger", "zap".to_owned()),
            ];
            let args = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
            members.push(EtcdProcess { client, dir: own, args, child: Mutex::new(None) });
        }
        let etcd = Self { program, members, user: user.clone() };
        (0..etcd.members.len()).try_for_each(|index| etcd.start_member(index))?;
        Ok(etcd)
    }

    /// Starts a member that is not running.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start_member(&self, index: usize) -> anyhow::Result<()> {
        let member = self.members.get(index).context("no such etcd member")?;
        let log = member.dir.join("log");
        let start = Launch {
            program: &self.program,
            args: &member.args,
            env: &[],
            dir: &member.dir,
            log: &log,
            user: &self.user,
        };
        let child = process::spawn(&start)?;
        *lock(&member.child) = Some(child);
        Ok(())
    }

    /// Sends a signal to every member. STOP freezes the store, CONT continues it, KILL ends it.
    pub fn signal(&self, signal: Signal) {
        for index in 0..self.members.len() {
            self.signal_member(index, signal);
        }
    }

    /// Sends a signal to one member. After KILL it can be started again.
    pub fn signal_member(&self, index: usize, signal: Signal) {
        let Some(member) = self.members.get(index) else { return };
        let mut child = lock(&member.child);
        if let Some(running) = child.as_mut() {
            process::signal(i32::try_from(running.id()).unwrap_or_default(), signal);
            if signal == Signal::KILL {
                let _ended = running.wait();
                *child = None;
            }
        }
    }

    /// The number of members.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// The pid of a member, while it runs.
    #[must_use]
    pub fn pid(&self, index: usize) -> Option<i32> {
        let mut child = lock(&self.members.get(index)?.child);
        let running = child.as_mut()?;
        if running.try_wait().ok()?.is_some() {
            return None;
        }
        i32::try_from(running.id()).ok()
    }

    /// The index of the member that is the etcd leader.
    ///
    /// # Errors
    /// If there is no leader.
    pub async fn leading(&self) -> anyhow::Result<usize> {
        for (index, member) in self.members.iter().enumerate() {
            let asked = http::request(
                member.client,
                "POST",
                "/v3/maintenance/status",
                Some("{}"),
                Duration::from_secs(1),
            );
            let Ok(answer) = asked.await else { continue };
            let status = answer.json();
            let (own, leader) = (status.pointer("/header/member_id"), status.get("leader"));
            if own.is_some() && own == leader {
                return Ok(index);
            }
        }
        bail!("no member of etcd says that it leads")
    }

    /// Moves the data of all members aside. After a restart they are a new, empty cluster.
    /// No member may be running.
    ///
    /// # Errors
    /// If it cannot be moved.
    pub async fn forget(&self) -> anyhow::Result<()> {
        self.each("mv", &["data", "forgotten"]).await
    }

    /// Makes a backup of all members' data. No member may be running.
    ///
    /// # Errors
    /// If a copy fails.
    pub async fn save(&self) -> anyhow::Result<()> {
        self.each("cp", &["-a", "data", "saved"]).await
    }

    /// Restores the backup. No member may be running.
    ///
    /// # Errors
    /// If there is no backup.
    pub async fn put_back(&self) -> anyhow::Result<()> {
        self.each("mv", &["data", "newer"]).await?;
        self.each("mv", &["saved", "data"]).await
    }

    /// Runs a program in the directory of each member.
    async fn each(&self, program: &str, args: &[&str]) -> anyhow::Result<()> {
        for member in &self.members {
            let mut command = Command::new(program);
            command.args(args).current_dir(&member.dir);
            process::run(command, Duration::from_secs(30)).await?;
        }
        Ok(())
    }

    /// Waits until the store answers a linearizable read.
    ///
    /// # Errors
    /// If it does not within `limit`. The message contains the last lines of its log.
    pub async fn wait_ready(&self, limit: Duration) -> anyhow::Result<()> {
        let deadline = Moment::now() + limit;
        loop {
            match self.revision().await {
                Ok(_) => return Ok(()),
                Err(err) if Moment::now() > deadline => {
                    let log = self.members.first().map(|member| member.dir.join("log"));
                    let tail = log.map(|log| crate::cluster::node::tail(&log, 10)).unwrap_or_default();
                    return Err(
                        err.context(format!("etcd is not ready after {limit:?}; its log ends with\n{tail}"))
                    );
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// The store's revision. Each write increases it by one.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revision(&self) -> anyhow::Result<u64> {
        let answer = self.call("kv/range", &json!({"key": BASE64.encode("/"), "count_only": true})).await?;
        number(answer.pointer("/header/revision"))
    }

    /// Every key with this prefix, in order.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn keys(&self, prefix: &str) -> anyhow::Result<Vec<StoredKey>> {
        let mut end = prefix.as_bytes().to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        let range = json!({"key": BASE64.encode(prefix), "range_end": BASE64.encode(end)});
        let answer = self.call("kv/range", &range).await?;
        let none = Vec::new();
        answer.get("kvs").and_then(Value::as_array).unwrap_or(&none).iter().map(key).collect()
    }

    /// The values of a key after revision `from`, oldest first. `None` means that it did not exist.
    ///
    /// # Errors
    /// If the store does not answer or has compacted these revisions.
    pub async fn values_since(&self, name: &str, from: u64) -> anyhow::Result<Vec<Option<StoredKey>>> {
        let mut values = Vec::new();
        for revision in from + 1..=self.revision().await? {
            let range = json!({"key": BASE64.encode(name), "revision": revision.to_string()});
            let answer = self.call("kv/range", &range).await?;
            let found = answer.pointer("/kvs/0").map(key).transpose()?;
            if values.last() != Some(&found) {
                values.push(found);
            }
        }
        Ok(values)
    }

    /// The `ttl` with which a lease was granted. `None` if it has expired.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn granted(&self, lease: i64) -> anyhow::Result<Option<Duration>> {
        let answer = self.call("lease/timetolive", &json!({"ID": lease.to_string()})).await?;
        let granted = answer.get("grantedTTL").map(|granted| number(Some(granted)));
        Ok(granted.transpose()?.map(Duration::from_secs))
    }

    /// Writes a key, as an operator or another program would.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn put(&self, name: &str, value: &str) -> anyhow::Result<()> {
        let pair = json!({"key": BASE64.encode(name), "value": BASE64.encode(value)});
        self.call("kv/put", &pair).await.map(|_| ())
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.call("kv/deleterange", &json!({"key": BASE64.encode(name)})).await.map(|_| ())
    }

    /// Revokes a lease. This deletes every key attached to it.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revoke(&self, lease: i64) -> anyhow::Result<()> {
        self.call("lease/revoke", &json!({"ID": lease.to_string()})).await.map(|_| ())
    }

    /// Raises or clears the NOSPACE alarm on the first member. While it is raised, etcd refuses
    /// writes but renews leases, as when its quota is exceeded.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn alarm_no_space(&self, raise: bool) -> anyhow::Result<()> {
        let status = self.call("maintenance/status", &json!({})).await?;
        let member = status.pointer("/header/member_id").context("etcd does not name its member")?;
        let action = if raise { "ACTIVATE" } else { "DEACTIVATE" };
        let alarm = json!({"action": action, "memberID": member, "alarm": "NOSPACE"});
        self.call("maintenance/alarm", &alarm).await.map(|_| ())
    }

    /// Enables authentication. Afterwards only the user root has access, and the functions here
    /// fail.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn ask_for_password(&self, password: &str) -> anyhow::Result<()> {
        self.call("auth/user/add", &json!({"name": "root", "password": password})).await?;
        self.call("auth/user/grant", &json!({"user": "root", "role": "root"})).await?;
        self.call("auth/enable", &json!({})).await.map(|_| ())
    }

    /// Bytes sent and received by clients so far, from the members' metrics. Lease renewals count
    /// too.
    ///
    /// # Errors
    /// If a member does not answer.
    pub async fn client_traffic(&self) -> anyhow::Result<u64> {
        self.sum_of(&[
            "etcd_network_client_grpc_received_bytes_total ",
            "etcd_network_client_grpc_sent_bytes_total ",
        ])
        .await
    }

    /// The requests of clients so far, and the messages with which they check their watches.
    ///
    /// # Errors
    /// If a member does not answer.
    pub async fn client_requests(&self) -> anyhow::Result<(u64, u64)> {
        let probes = self.sum_of(&["grpc_server_msg_received_total{grpc_method=\"Watch\""]).await?;
        Ok((self.sum_of(&["grpc_server_msg_received_total{"]).await?.saturating_sub(probes), probes))
    }

    /// Sums up the metrics of all members whose lines begin like this.
    async fn sum_of(&self, names: &[&str]) -> anyhow::Result<u64> {
        let mut sum = 0.0;
        for member in &self.members {
            let metrics = http::get(member.client, "/metrics").await?.body;
            let lines = metrics.lines().filter(|line| names.iter().any(|name| line.starts_with(name)));
            sum += lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
        }
        Ok(sum as u64)
    }

    async fn call(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let mut last = anyhow::anyhow!("etcd has no members");
        let (path, body) = (format!("/v3/{path}"), body.to_string());
        // With several members, try the next one soon. A single member may need more time.
        let limit = Duration::from_secs(if self.members.len() > 1 { 2 } else { 10 });
        for member in &self.members {
            let asked = http::request(member.client, "POST", &path, Some(&body), limit);
            match asked.await {
                Ok(answer) if answer.status == 200 => return Ok(answer.json()),
                Ok(answer) => last = anyhow::anyhow!("etcd answered {}: {}", answer.status, answer.body),
                Err(err) => last = err,
            }
        }
        Err(last)
    }
}

/// Locks the value, even if another test has panicked while holding the lock.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn key(value: &Value) -> anyhow::Result<StoredKey> {
    let text = |field: &str| -> anyhow::Result<String> {
        let encoded = value.get(field).and_then(Value::as_str).unwrap_or_default();
        Ok(String::from_utf8_lossy(&BASE64.decode(encoded)?).into_owned())
    };
    Ok(StoredKey {
        key: text("key")?,
        value: text("value")?,
        modified: number(value.get("mod_revision"))?,
        created: number(value.get("create_revision"))?,
        lease: value.get("lease").and_then(Value::as_str).and_then(|id| id.parse().ok()).unwrap_or_default(),
    })
}

/// Parses a 64-bit number, which the gateway writes as text.
fn number(value: Option<&Value>) -> anyhow::Result<u64> {
    match value.and_then(Value::as_str) {
        Some(text) => text.parse().with_context(|| format!("read the number {text:?} of etcd")),
        None => bail!("etcd left a number out"),
    }
}
