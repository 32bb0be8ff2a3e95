//! Breaks one cluster in the ten ways of the page "Troubleshooting". Each fault must be on the
//! status page, and the commands of its part must repair it. Every command of the page is played.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::process::{self, end_after};
use matriarch_chaos::cluster::store::ClusterStore;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::cluster::{setup, sql::SqlSession};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::backup_drills::change_settings;
use crate::monitor::hold_lock;
use crate::requirements::require;
use crate::status_page::browser;

const PAGE: &str = include_str!("../../../docs/src/operate/symptoms.md");
const TIMEOUT: Duration = Duration::from_secs(120);
const LIST: &str = "matriarchctl list";
const ACTIVITY: &str = "matriarchctl activity";
const RESUME: &str = "matriarchctl resume --wait";

/// The commands of each part of the page, by its title.
fn commands() -> BTreeMap<&'static str, BTreeSet<String>> {
    let is_command = |text: &&str| {
        ["matriarchctl ", "sudo ", "systemctl ", "du ", "df "].iter().any(|program| text.starts_with(program))
    };
    let part = |part: &'static str| {
        let (title, text) = part.split_once('\n').unwrap();
        let text = text.replace("```sh\n", "```");
        let code = text.split('`').skip(1).step_by(2).flat_map(str::lines);
        (title, code.filter(is_command).map(str::to_owned).collect())
    };
    PAGE.split("\n## ").skip(1).map(part).collect()
}

/// A person with a browser, a shell and the page.
struct OnCall<'a> {
    cluster: &'a Cluster,
    browser: Child,
    shown: Lines<BufReader<ChildStdout>>,
    /// The title of the part that is read now.
    part: &'static str,
    unplayed: BTreeMap<&'static str, BTreeSet<String>>,
}

impl<'a> OnCall<'a> {
    /// Turns to a part of the page. Returns the leader and the replicas, when all are healthy.
    async fn reads(&mut self, title: &'static str) -> (&'a ClusterNode, &'a ClusterNode, &'a ClusterNode) {
        self.part = title;
        let leader = self.cluster.wait_healthy(TIMEOUT).await.unwrap();
        println!("{title}");
        let replicas = self.cluster.others(leader);
        (leader, replicas[0], replicas[1])
    }

    async fn sees(&mut self, node: &ClusterNode, text: &str) {
        let line = format!("http://{}/ {text}\n", node.rest);
        self.browser.stdin.as_mut().unwrap().write_all(line.as_bytes()).await.unwrap();
        let said = self.shown.next_line().await.unwrap();
        assert_eq!(said.as_deref(), Some("shown"), "{}: the status page lacks {text:?}", self.part);
    }

    /// Notes a command of this part as played. For `systemctl` the caller does what systemd would do.
    fn plays(&mut self, command: &str) {
        assert!(commands()[self.part].contains(command), "{} has no {command}", self.part);
        self.unplayed.get_mut(self.part).unwrap().remove(command);
    }

    /// Runs a command on the host of `node`, which is also NODE, until it prints `wanted`. It must
    /// succeed, unless `wanted` is an error.
    async fn types(&mut self, node: &ClusterNode, command: &str, answers: &str, wanted: &str) -> String {
        self.plays(command);
        let dir = self.cluster.dir();
        let [time, pid] =
            ["time", "pid"].map(|name| std::fs::read_to_string(dir.join(name)).unwrap_or_default());
        let line = command
            .replace("PID", &pid)
            .replace("CLUSTER", "demo")
            .replace("NODE", &node.name)
            .replace("SLOT", "forgotten");
        let line =
            line.replace("DATA_DIR", &node.data().to_string_lossy()).replace("2026-12-24 17:45", &time);
        let path = format!("{0}/bin:{1}:/usr/bin:/bin", dir.display(), self.cluster.tools.postgres.display());
        let what = format!("{wanted:?} from {line}");
        let printed = until(TIMEOUT, &what, async || {
            let mut shell = Command::new("sh");
            // The tests have no user postgres to become, so they log in as this user of the database.
            shell.args(["-c", line.trim_start_matches("sudo -u postgres ")]).env("PGUSER", "postgres");
            shell.env("PATH", &path).env("PGHOST", &node.dir).env("TZ", "UTC").env("COLUMNS", "10000");
            shell.env("MATRIARCHCTL_CONFIG_FILE", node.file());
            let ended = end_after(shell, TIMEOUT, async { Ok(answers.to_owned()) }).await?;
            let text = ended.out + &ended.err;
            anyhow::ensure!(
                ended.code == Some(wanted.starts_with("Error").into()) && text.contains(wanted),
                "{text}"
            );
            Ok(Some(text))
        });
        printed.await.unwrap()
    }

    async fn runs(&mut self, node: &ClusterNode, command: &str, wanted: &str) -> String {
        self.types(node, command, "y\n", wanted).await
    }

    /// Waits until a member other than `old` takes a write, and returns it.
    async fn writes_again(&self, old: &ClusterNode) -> &'a ClusterNode {
        let leader = self.cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
        leader.sql("insert into orders values (0)").await.unwrap();
        leader
    }
}

async fn no_writes_then_why(person: &mut OnCall<'_>) {
    let (old, replica, _) = person.reads("The application cannot write").await;
    person.cluster.matriarchctl(&["pause", "--wait"]).await.unwrap();
    old.kill();
    person.sees(replica, "There is no leader: the cluster takes no writes.").await;
    assert!(!person.runs(replica, LIST, "Maintenance mode: on").await.contains("Leader"));
    person.runs(replica, "matriarchctl why", "Keeps it from leading").await;
    person.runs(replica, RESUME, "").await;
    let leader = person.writes_again(old).await;

    person.part = "It failed over. Why?";
    person.sees(replica, &format!("failover from {}: the leader lease of", old.name)).await;
    person.runs(replica, "matriarchctl history", "ran out").await;
    person.runs(replica, "matriarchctl why --since 12h", "begin promote").await;

    person.part = "A standby is lagging or down";
    person.sees(replica, &format!("{} is gone", old.name)).await;
    person.runs(replica, LIST, "| gone ").await;
    person.plays("systemctl start matriarch");
    old.start().unwrap();
    person.cluster.wait_healthy(TIMEOUT).await.unwrap();
    old.sql("select pg_wal_replay_pause()").await.unwrap();
    leader.sql("insert into orders values (-1)").await.unwrap();
    person.sees(replica, &format!("The replay of WAL on {} is paused", old.name)).await;
    person.runs(old, "sudo -u postgres psql -c \"select pg_wal_replay_resume()\"", "").await;
    person.cluster.wait_answer(old, "select min(id) from orders", "-1", TIMEOUT).await.unwrap();
    // A lock stops the replay. It is not paused.
    old.sql("alter system set max_standby_streaming_delay = -1").await.unwrap();
    old.sql("select pg_reload_conf()").await.unwrap();
    let reader = SqlSession::open(old.postgres, TIMEOUT).await.unwrap();
    reader.rows("begin; select from orders", TIMEOUT).await.unwrap();
    leader.sql("begin; lock orders; insert into orders values (0); commit").await.unwrap();
    person.sees(replica, &format!("{} is more than 5 s or 100 MB behind", old.name)).await;
    drop(reader);
    person.runs(old, "matriarchctl reinit CLUSTER NODE --wait", "").await;
}

async fn two_primaries(person: &mut OnCall<'_>) {
    let (leader, second, third) = person.reads("Two primaries (split brain)").await;
    person.cluster.matriarchctl(&["pause", "--wait"]).await.unwrap();
    second.sql("select pg_promote()").await.unwrap();
    second.sql("insert into orders values (-2)").await.unwrap();
    person.sees(leader, &format!("{} takes writes, but {} is the leader", second.name, leader.name)).await;
    let list = person.runs(leader, LIST, &format!("{} takes writes, but", second.name)).await;
    assert!(list.contains("Maintenance mode: on"), "{list}");
    person.runs(leader, RESUME, "").await;
    assert_eq!(person.cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    person.runs(second, "matriarchctl quarantine list", &second.name).await;

    third.kill_coordinator();
    third.sql("select pg_promote()").await.unwrap();
    person.sees(leader, &format!("{} is gone", third.name)).await;
    person.plays("systemctl restart matriarch");
    third.start().unwrap();
}

async fn no_failover(person: &mut OnCall<'_>) {
    let (old, second, third) = person.reads("It did not fail over. Why not?").await;
    let forbid =
        |node: &ClusterNode, is_on: bool| node.edit(&json!({"tags": {"nofailover": is_on}})).unwrap();
    for node in [second, third] {
        forbid(node, true);
        node.signal(Signal::HUP);
    }
    // While `second` is one of two voters of failsafe mode, its own vote is enough to lead.
    let only_leader = until(TIMEOUT, "the leader as the only voter", async || {
        let voters = person.cluster.store.get("/service/demo/matriarch/voters").await?.map(|key| key.value);
        let names = |node: &ClusterNode| voters.as_ref().is_some_and(|text| text.contains(&node.name));
        Ok((names(old) && !names(second) && !names(third)).then_some(()))
    });
    only_leader.await.unwrap();
    // `second` also lacks the last commits.
    let receiver = second.cell("select pid from pg_stat_wal_receiver").await.unwrap().parse().unwrap();
    process::signal(receiver, Signal::STOP);
    old.sql("select pg_logical_emit_message(true, 'x', repeat('x', 20000000))").await.unwrap();
    let published = until(TIMEOUT, "the lag in the store", async || {
        let members = old.get("/cluster").await?.json()["members"].take();
        Ok(members.as_array().unwrap().iter().any(|one| one["lag"].as_u64() > Some(19_000_000)).then_some(()))
    });
    published.await.unwrap();
    old.kill();
    process::signal(receiver, Signal::CONT);
    person.sees(second, "There is no leader").await;
    person.sees(second, "nofailover").await;
    person.runs(second, "matriarchctl why", "nofailover").await;
    third.kill();
    forbid(second, false);
    person.runs(second, "matriarchctl reload CLUSTER NODE", "").await;
    person.sees(second, "maximum_lag_on_failover is").await;
    person.runs(second, "matriarchctl failover --candidate NODE", "Error: Failover failed").await;
    person.runs(second, "matriarchctl why", "leads only with").await;
    person.runs(second, "matriarchctl edit-config -s failsafe_mode=false", "").await;
    person.writes_again(old).await;
    forbid(third, false);
    [old, third].iter().for_each(|node| node.start().unwrap());
    person.runs(second, "matriarchctl edit-config -s failsafe_mode=true", "").await;
}

async fn store_gone(person: &mut OnCall<'_>) {
    let (leader, replica, _) = person.reads("The store is down").await;
    let ClusterStore::Etcd(etcd) = &person.cluster.store else { panic!("this cluster has etcd") };
    etcd.signal(Signal::KILL);
    person.sees(replica, &format!("store does not answer. {} keeps taking writes", leader.name)).await;
    person.runs(replica, LIST, "Leader").await;
    leader.sql("insert into orders values (0)").await.unwrap();
    person.plays("systemctl start etcd");
    etcd.start_member(0).unwrap();
    person.sees(replica, "is the primary and takes writes. 2 of 2 standbys").await;

    // Without the store and without a majority, the leader stops taking writes.
    etcd.signal(Signal::KILL);
    let others = person.cluster.others(leader);
    others.iter().for_each(|node| node.kill());
    person.sees(leader, "no member that answers takes writes").await;
    person.sees(leader, "former leader, takes no writes").await;
    etcd.start_member(0).unwrap();
    others.iter().for_each(|node| node.start().unwrap());
}

/// While the smoke test of a new primary runs, the page does not say that all is well.
async fn smoke_test_runs(person: &mut OnCall<'_>) {
    let (old, new, third) = person.reads("The application cannot write").await;
    let ready = person.cluster.dir().join("ready");
    let command = format!("sh -c 'until test -e {}; do sleep 0.1; done'", ready.display());
    let test = json!({"matriarch": {"smoke_test": {"command": command, "timeout": 120}}});
    change_settings(person.cluster, new, test).await;
    let (cluster, request) = (person.cluster, json!({"leader": old.name, "candidate": new.name}));
    let looks = async {
        person.sees(third, &format!("{} is the new primary, but clients must wait", new.name)).await;
        std::fs::write(&ready, "").unwrap();
    };
    tokio::join!(cluster.switch_over(old, &request), looks).0.unwrap();
}

async fn table_dropped(person: &mut OnCall<'_>) {
    let (leader, replica, _) = person.reads("A table was dropped").await;
    leader
        .sql("create table old_orders () inherits (orders); insert into old_orders values (-9)")
        .await
        .unwrap();
    person.sees(replica, "WAL is archived up to").await;
    let now =
        "select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS') from pg_sleep(1.1)";
    std::fs::write(person.cluster.dir().join("time"), leader.cell(now).await.unwrap()).unwrap();
    leader.sql("drop table orders cascade").await.unwrap();
    let printed = person.runs(replica, "matriarchctl restore --to '2026-12-24 17:45'", "pg_dump").await;
    let fetch = printed.lines().find_map(|line| line.find("pg_dump").and_then(|at| line.get(at..))).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", &fetch.replace("TABLE", "orders").replace("DATABASE", "postgres")]);
    shell.env("PATH", format!("{}:/usr/bin:/bin", person.cluster.tools.postgres.display()));
    shell.env("PGHOST", &leader.dir).env("PGUSER", "postgres").current_dir(&leader.dir);
    RunAs::choose().unwrap().apply(&mut shell);
    process::run(shell, TIMEOUT).await.unwrap();
    assert_eq!(leader.cell("select max(id) from orders").await.unwrap(), "42");
    assert_eq!(leader.cell("table old_orders").await.unwrap(), "-9");
    leader.sql("drop table old_orders").await.unwrap();
    person.runs(replica, "matriarchctl backup discard", "").await;
    let drill = json!({"drill": {"max_size": "1MB"}});
    change_settings(person.cluster, leader, drill).await;
    person.cluster.matriarchctl(&["backup", "drill"]).await.unwrap();
    person.sees(replica, "drill.max_size is 1 MB").await;
}

async fn application_hangs(person: &mut OnCall<'_>) {
    let (leader, replica, _) = person.reads("The application hangs").await;
    let (_holder, pid) = hold_lock(leader).await;
    std::fs::write(person.cluster.dir().join("pid"), &pid).unwrap();
    let repairs = async {
        person.sees(replica, &format!("a lock held by session {pid}")).await;
        person.runs(replica, ACTIVITY, "blocks session").await;
        person.runs(replica, "matriarchctl activity --terminate PID", "was terminated").await;
    };
    let writer = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    tokio::join!(writer.rows("insert into orders values (0)", TIMEOUT), repairs).0.unwrap();
}

async fn connections_exhausted(person: &mut OnCall<'_>) {
    let (leader, replica, _) = person.reads("Connections are exhausted").await;
    let mut sessions = Vec::new();
    let refusal = loop {
        match SqlSession::open(leader.postgres, TIMEOUT).await {
            Ok(session) => sessions.push(session),
            Err(error) => break format!("{error:#}"),
        }
    };
    assert!(refusal.contains("too many clients"), "{refusal}");
    for session in &sessions {
        session.rows("begin", TIMEOUT).await.unwrap();
    }
    person.sees(replica, &format!("connections to {} are in use", leader.name)).await;
    person.runs(leader, ACTIVITY, "IDLE IN TRANSACTION").await;
    // Applications leave the reserved connections to a superuser.
    sessions.truncate(sessions.len() - 3);
    person.runs(leader, "matriarchctl edit-config --pg max_connections=200", "").await;
    person.sees(replica, &format!("{} must be restarted", leader.name)).await;
    person.types(leader, "matriarchctl restart CLUSTER", "\ny\n\n", "").await;
    let leader = person.cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.cell("show max_connections").await.unwrap(), "200");
}

async fn disk_fills(person: &mut OnCall<'_>) {
    let (old, replica, _) = person.reads("The disk is filling up").await;
    let slot = "select pg_create_physical_replication_slot('forgotten', true)";
    old.sql(slot).await.unwrap();
    person.runs(old, "df -h DATA_DIR", "%").await;
    person.runs(old, "matriarchctl quarantine list", "").await;
    person.runs(old, "du -sh DATA_DIR/pg_wal", "M").await;
    let slots = "sudo -u postgres psql -c \"select slot_name, active, wal_status from pg_replication_slots\"";
    person.runs(old, slots, "forgotten | f").await;
    person.runs(old, "sudo -u postgres psql -c \"select pg_drop_replication_slot('SLOT')\"", "").await;
    // This time the WAL takes the last free space, beside a large file.
    old.sql(slot).await.unwrap();
    let (volume, filler) = (old.dir.join("disk"), old.dir.join("disk/dump"));
    let free = rustix::fs::statvfs(&volume).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
    let size = free.saturating_sub(20 << 20).to_string();
    disk::tool("fallocate", &["--length", &size, &filler.to_string_lossy()]).await.unwrap();
    let full = until(TIMEOUT, "a write that fails", async || {
        Ok(old.sql("insert into orders values (0); select pg_switch_wal()").await.err())
    });
    println!("{:#}", full.await.unwrap());
    person.writes_again(old).await;
    person.sees(replica, &format!("The disk of {} is", old.name)).await;
    std::fs::remove_file(filler).unwrap();
    person.cluster.wait_healthy(TIMEOUT).await.unwrap();
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn each_fault_is_seen_on_the_status_page_and_repaired_by_its_commands() {
    setup::pgbackrest().unwrap();
    require("volumes", disk::works());
    let volumes = Some(FileSystem::Ext4);
    let spec =
        Spec { volumes, cached_initdb: true, ..Spec::like_patroni(3) }.dcs(&json!({"failsafe_mode": true}));
    let cluster = Cluster::in_slot(spec.own("it has volumes and backups")).await.unwrap();
    let repository = cluster.dir().join("backups");
    std::fs::create_dir(&repository).unwrap();
    RunAs::choose().unwrap().own(&repository).unwrap();
    let backup = json!({"repository": repository, "nice": 0});
    for node in &cluster.nodes {
        node.edit(&json!({"bootstrap": {"dcs": {"backup": backup, "drill": {"enabled": false}}}})).unwrap();
        node.start().unwrap();
    }
    let mut browser = browser("symptoms.py", &[]).await;
    let shown = BufReader::new(browser.stdout.take().unwrap()).lines();
    let mut person = OnCall { cluster: &cluster, browser, shown, part: "", unplayed: commands() };
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table orders as select generate_series(1, 42) as id").await.unwrap();
    let backed_up = until(TIMEOUT, "a first backup", async || {
        Ok(leader.get("/backups").await?.json()["backups"].get(0).map(drop))
    });
    backed_up.await.unwrap();

    table_dropped(&mut person).await;
    no_writes_then_why(&mut person).await;
    application_hangs(&mut person).await;
    two_primaries(&mut person).await;
    store_gone(&mut person).await;
    smoke_test_runs(&mut person).await;
    connections_exhausted(&mut person).await;
    no_failover(&mut person).await;
    disk_fills(&mut person).await;
    assert_eq!(person.unplayed.len(), 10);
    person.unplayed.retain(|_, commands| !commands.is_empty());
    assert!(person.unplayed.is_empty(), "these commands of the page were not played: {:?}", person.unplayed);
}
