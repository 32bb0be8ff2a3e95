//! Faults during a backup, a restore and a drill: killed daemons, a failover and a full storage.
//! Nothing is lost, and the next run succeeds.

use std::path::Path;
use std::time::Duration;

use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, holds_for, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backup_drills::change_settings;
use crate::backup_repositories::{
    a_damaged_page_is_an_alarm_and_the_last_good_backup_stays, dumps_are_made_on_a_schedule,
};
use crate::backup_restores::request_restore;
use crate::backup_settings::a_copy_gets_the_limits_and_libraries_that_it_needs;
use crate::backups::{
    TIMEOUT, backed_up, ctl, directory, done, drills_on_request, has_backup, in_directory, moment, refused,
    restored, shell, size_of_run, start_with, unscheduled,
};
use crate::requirements::require;

const ROWS: &str = "select count(*) from orders";

/// Begins some work, as soon as the leader takes it.
async fn begin(cluster: &Cluster, leader: &ClusterNode, body: &Value) {
    let begun = until(TIMEOUT, "the beginning of the work", async || {
        Ok((leader.send("POST", "/backups", body).await?.status == 202).then_some(()))
    });
    cluster.explain(begun.await).unwrap();
}

#[tokio::test]
async fn backups_of_two_members_outlive_restarts_damage_and_kills() {
    // A killed daemon gets the time to come back as the leader.
    let spec = Spec::generated(2).dcs(&json!({"failure_timeout": 8}));
    let (cluster, repository) = backed_up(spec, json!({"drill": drills_on_request()})).await;
    a_copy_gets_the_limits_and_libraries_that_it_needs(&cluster).await;
    a_damaged_page_is_an_alarm_and_the_last_good_backup_stays(&cluster, &repository).await;
    work_that_is_killed_loses_nothing_and_succeeds_the_next_time(&cluster, &repository).await;
    dumps_are_made_on_a_schedule(&cluster).await;
}

/// The daemon of the leader is killed at random moments, and in the last rounds its whole host.
/// `MATRIARCH_BACKUP_KILLS` sets the number of rounds, and `MATRIARCH_BACKUP_FAILOVERS` how many of
/// them kill the host.
async fn work_that_is_killed_loses_nothing_and_succeeds_the_next_time(cluster: &Cluster, repository: &Path) {
    let mut leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table orders (id int)").await.unwrap();
    let (rounds, failovers) =
        (size_of_run("MATRIARCH_BACKUP_KILLS", 3), size_of_run("MATRIARCH_BACKUP_FAILOVERS", 1));
    for (round, work) in (1..=rounds).zip(["drill", "restore", "full", "accept", "undo"].into_iter().cycle())
    {
        has_backup(cluster, leader).await;
        leader.sql("insert into orders values (1)").await.unwrap();
        cluster.wait_answer(cluster.others(leader)[0], ROWS, &round.to_string(), TIMEOUT).await.unwrap();
        let (mut later, mut longest) = (None, 4000);
        if matches!(work, "accept" | "undo") {
            done(cluster, &["restore", "--to", "latest"]).await;
            leader.sql(&format!("create table later{round} as select 7 as id")).await.unwrap();
            (later, longest) = (Some(moment(leader).await), 1500);
            if work == "undo" {
                done(cluster, &["restore", "--accept", "--force"]).await;
                cluster.wait_healthy(TIMEOUT).await.unwrap();
            }
        } else {
            begin(cluster, leader, &json!({"work": work, "to": "latest"})).await;
        }
        let (delay, kills_host) =
            (Duration::from_millis(fastrand::u64(..longest)), round + failovers > rounds);
        println!("round {round}: {work} is killed after {delay:?}, with its host: {kills_host}");
        if later.is_some() {
            request_restore(leader, if work == "undo" { work } else { "copy" }).await;
        }
        tokio::time::sleep(delay).await;
        if kills_host {
            leader.kill();
        } else {
            leader.kill_coordinator();
        }
        // After a restore, a member with the replaced data does not take over.
        if kills_host && later.is_none() {
            cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
        }
        leader.start().unwrap();
        if later.is_some() {
            cluster.wait_healthy(TIMEOUT).await.unwrap();
            // The restore is done, or has failed.
            ctl(cluster, &["operation"]).await;
        }
        leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
        assert_eq!(leader.cell(ROWS).await.unwrap(), round.to_string());
        has_backup(cluster, leader).await;
        // It fails if no copy was left.
        ctl(cluster, &["backup", "discard"]).await;
        match (work, later) {
            (_, Some(later)) => {
                assert_eq!(restored(cluster, &["--to", &later], &format!("table later{round}")).await, "7");
            }
            ("restore", _) => {
                assert_eq!(restored(cluster, &["--to", "latest"], ROWS).await, round.to_string());
            }
            ("full", _) => drop(done(cluster, &["backup", "run"]).await),
            _ => drop(done(cluster, &["backup", "drill"]).await),
        }
    }
    // A backup without its manifest was interrupted. Its workers may still write, so the next one takes a new folder.
    let newest = || shell(repository, "ls -d backup/demo/*F | tail -1");
    has_backup(cluster, leader).await;
    let interrupted = newest();
    shell(repository, &format!("rm {interrupted}/backup.manifest"));
    done(cluster, &["backup", "run"]).await;
    assert_ne!(newest(), interrupted);
    done(cluster, &["backup", "verify"]).await;
    let left = shell(cluster.dir(), "find . -path '*.backup/*' -name PG_VERSION");
    assert_eq!(left, "", "copies are left");
}

/// In strict mode, a server that has crashed lets no clients in until a standby has its WAL. Then it is restarted,
/// which would end a backup.
#[tokio::test]
async fn no_backup_begins_on_a_server_that_is_closed_to_clients() {
    let spec = Spec::generated(2).dcs(&json!({"synchronous_mode_strict": true}));
    let (cluster, _) = backed_up(spec, json!({})).await;
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.others(leader)[0].kill();
    process::signal(leader.postmaster().unwrap(), Signal::KILL);
    let is_closed = "select current_setting('hba_file') like '%.closed-hba' and not pg_is_in_recovery()";
    cluster.wait_answer(leader, is_closed, "t", TIMEOUT).await.unwrap();
    let is_refused = async || {
        let (code, text) = ctl(&cluster, &["backup", "run"]).await;
        anyhow::ensure!(code == Some(1) && text.contains("does not take writes yet"), "{text}");
        Ok(true)
    };
    cluster.explain(until(TIMEOUT, "a refusal", async || is_refused().await.map(Some)).await).unwrap();
    // The daemon has a new session by then.
    cluster.explain(holds_for(Duration::from_secs(5), "the refusal", is_refused).await).unwrap();
}

/// The storage of the backups is full. The old backup can still be restored, and nothing is missing
/// when there is room again.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_full_storage_loses_nothing() {
    require("volumes", disk::works());
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let volume = cluster.dir().join("volume");
    disk::make(&volume, FileSystem::Ext4, disk::SIZE, &RunAs::choose().unwrap()).await.unwrap();
    let repository = directory(&cluster, "volume/backups");
    let mut backup = in_directory(&repository);
    // A compressed segment would fit into the last free blocks.
    backup["options"] = json!({"archive-timeout": "10", "compress-type": "none"});
    start_with(&cluster, &json!({"backup": backup, "drill": {"amcheck": false, "max_loss": 5}})).await;
    let leader = &cluster.nodes[0];
    let label = has_backup(&cluster, leader).await["backups"][0]["label"].as_str().unwrap().to_owned();
    let before = shell(&volume, "ls");
    disk::fill(&volume).unwrap();
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    refused(&cluster, &["backup", "drill"], "more than drill.max_loss would be lost").await;
    refused(&cluster, &["backup", "run"], "the backup failed").await;
    assert_eq!(restored(&cluster, &["--backup", &label], "select 1").await, "1");

    for name in shell(&volume, "ls").lines().filter(|name| !before.contains(name)) {
        std::fs::remove_file(volume.join(name)).unwrap();
    }
    assert_eq!(restored(&cluster, &["--to", "latest"], ROWS).await, "42");
    done(&cluster, &["backup", "run"]).await;
}

/// A promotion replays the WAL that only the archive has. It does not wait for an archive that does
/// not answer.
#[tokio::test]
async fn a_promotion_uses_the_archive_and_does_not_wait_for_it() {
    let (cluster, repository) = crate::backups::with_backups_on(
        Spec::generated(2).asynchronous("only the archive may have the rows"),
    )
    .await;
    let (first, replicas) = cluster.roles().await.unwrap();
    let second = replicas[0];
    has_backup(&cluster, first).await;
    change_settings(&cluster, second, json!({"maximum_lag_on_failover": 1 << 30})).await;
    // The replica receives nothing, and does not read the archive before its promotion.
    second.sql("select pg_wal_replay_pause()").await.unwrap();
    let sender = first.cell("select pid from pg_stat_replication").await.unwrap();
    process::signal(sender.parse().unwrap(), Signal::STOP);
    first.sql("create table early (); select pg_switch_wal()").await.unwrap();
    first.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    done(&cluster, &["backup", "check"]).await;
    first.kill();
    cluster.wait_leader(&[&first.name], TIMEOUT).await.unwrap();
    assert_eq!(second.cell(ROWS).await.unwrap(), "42");

    first.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.wait_answer(first, ROWS, "42", TIMEOUT).await.unwrap();
    // pgBackRest reads this file first. No process writes into the pipe, so it waits without an end.
    shell(&repository, "cd archive/demo; mkfifo -m 666 pipe; mv pipe archive.info");
    second.kill();
    cluster.wait_leader(&[&second.name], TIMEOUT).await.unwrap();
    first.sql("insert into orders values (43)").await.unwrap();
    assert!(first.whole_log().contains("the promotion continues without it"));
    assert!(!shell(&first.data(), "ls pg_wal").contains("matriarch"));
}

/// A program in the place of pgBackRest cuts off the manifest of each new backup.
pub async fn a_backup_whose_manifest_cannot_be_read_does_not_count(cluster: &Cluster, repository: &Path) {
    let (bin, node) = (directory(cluster, "cut"), &cluster.nodes[0]);
    let script = format!(
        "#!/bin/sh\n{} \"$@\" || exit\ncase \"$*\" in *--type=full*)\n\
         truncate -s 2000 $(ls -d {}/backup/demo/*F | tail -1)/backup.manifest*;; esac\n",
        shell(&bin, "command -v pgbackrest").trim(),
        repository.display()
    );
    std::fs::write(bin.join("script"), script).unwrap();
    shell(&bin, "install script pgbackrest");
    node.hand_over(TIMEOUT).await.unwrap();
    let path = ("PATH".to_owned(), format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    node.start_with(&[node.file().display().to_string()], &[path]).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    has_backup(cluster, node).await;
    refused(cluster, &["backup", "run"], "the manifest of the backup").await;
}

/// Each attempt of an asynchronous `archive-push` holds this lock for a moment. This starts the cluster.
pub async fn the_stanza_waits_for_the_lock_of_the_archive(cluster: &Cluster, repository: &Path) {
    let locks = directory(cluster, "locks");
    // The second name is that of newer versions.
    let held = ["archive", "archive-1"].map(|name| {
        let path = locks.join(format!("{}-{name}.lock", cluster.spec.scope));
        let file = std::fs::File::create(&path).unwrap();
        RunAs::choose().unwrap().own(&path).unwrap();
        file.lock().unwrap();
        file
    });
    let logs = directory(cluster, "logs");
    let mut backup = unscheduled(repository);
    backup["options"] = json!({"lock-path": locks, "log-path": logs, "log-level-file": "error"});
    start_with(cluster, &json!({"backup": backup, "drill": drills_on_request()})).await;
    let has_failed = async || {
        let log = std::fs::read_to_string(logs.join(format!("{}-stanza-create.log", cluster.spec.scope)))?;
        Ok(log.contains("unable to acquire lock").then_some(()))
    };
    cluster.explain(until(TIMEOUT, "a first attempt", has_failed).await).unwrap();
    drop(held);
    has_backup(cluster, &cluster.nodes[0]).await;
}
