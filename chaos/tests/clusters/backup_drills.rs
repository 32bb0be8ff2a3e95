//! Tests restore drills, and that a drill or a verification finds each kind of damaged backup.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use serde_json::{Value, json};

use crate::backup_faults::{
    a_backup_whose_manifest_cannot_be_read_does_not_count, the_stanza_waits_for_the_lock_of_the_archive,
};
use crate::backup_mount_point::an_empty_mount_point_is_no_new_repository;
use crate::backup_settings::{
    a_drill_limits_the_restore_command, a_replay_that_stands_still_blocks_nothing, use_commands,
};
use crate::backups::{
    LEAP_DAY, TIMEOUT, directory, done, drills_on_request, has_backup, in_copy, moment, newest_label,
    prepare, refused, restored, shell, start_with, unscheduled, with_small_segments,
};

const DRILL: &[&str] = &["backup", "drill"];
const VERIFY: &[&str] = &["backup", "verify"];
/// Ends a segment, and returns its name.
const SWITCH: &str = "select pg_walfile_name(pg_create_restore_point('x')), pg_switch_wal()";

async fn metric(node: &ClusterNode, name: &str) -> f64 {
    let page = node.get("/metrics").await.unwrap().body;
    let line = page.lines().find(|line| line.starts_with(&format!("{name}{{")));
    line.unwrap_or_else(|| panic!("{name}: {page}")).rsplit(' ').next().unwrap().parse().unwrap()
}

pub fn doctor(cluster: &Cluster, node: &ClusterNode) -> String {
    let mut command = Command::new(cluster.binary("matriarch"));
    RunAs::choose().unwrap().apply(command.arg("doctor").arg(node.file()).current_dir(&node.dir));
    String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned()
}

/// Waits until `matriarchctl why` has these words. It shows a problem when that is a minute old.
pub async fn why_says(cluster: &Cluster, words: &str) {
    let said = until(TIMEOUT, words, async || {
        let text = cluster.matriarchctl(&["why"]).await?.out;
        if !text.contains(words) {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
        Ok(text.lines().find(|line| line.contains(words)).map(str::to_owned))
    });
    println!("{}", cluster.explain(said.await).unwrap());
}

/// Changes the settings, and waits until the leader uses them.
pub async fn change_settings(cluster: &Cluster, leader: &ClusterNode, mut patch: Value) {
    let mark = fastrand::u32(1000..1_000_000).to_string();
    patch["postgresql"] = json!({"parameters": {"log_temp_files": mark}});
    cluster.patch_config(&patch).await.unwrap();
    let sql = "select setting from pg_settings where name = 'log_temp_files'";
    cluster.wait_answer(leader, sql, &mark, TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn the_next_leader_goes_on_with_backups_and_drills() {
    let (cluster, repository) = prepare(Spec::generated(2)).await;
    let (scratch, events) = (directory(&cluster, "scratch"), directory(&cluster, "told").join("events"));
    let mut drill = drills_on_request();
    drill["directory"] = json!(scratch);
    let tell = format!("sh -c 'cat >> {}'", events.display());
    let settings =
        json!({"backup": unscheduled(&repository), "drill": drill, "matriarch": {"event_command": tell}});
    start_with(&cluster, &settings).await;
    an_empty_mount_point_is_no_new_repository(&cluster, &repository).await;
    a_drill_checks_the_copy_and_its_failure_is_an_alarm(&cluster, &scratch, &events).await;
}

/// A drill with checks passes under writes. One that fails is told in all ways, also by the next leader.
async fn a_drill_checks_the_copy_and_its_failure_is_an_alarm(
    cluster: &Cluster,
    scratch: &Path,
    events: &Path,
) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table orders as select i as id, now() as at, i / 7.0::float8 as t from generate_series(1, 42) i").await.unwrap();
    let queries = json!({"select count(*), max(id) from public.orders": "42|42", "select true from orders limit 1": true});
    let checks = json!({"amcheck": true, "queries": queries, "row_counts": ["writes"], "checksums": ["public.orders"]});
    change_settings(cluster, leader, json!({"drill": checks})).await;
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(50)).await.unwrap();
    let text = done(cluster, DRILL).await;
    println!("{text}");
    assert_eq!(text.matches("passed: ").count(), 6, "{text}");
    assert!(
        text.contains("42 rows as in the cluster, the same checksum") && text.contains("pg_amcheck found no")
    );
    workload.stop().await;
    assert!(metric(leader, "matriarch_drill_restore_seconds").await > 0.0);
    assert!(doctor(cluster, leader).contains("a restore drill passed"));

    change_settings(
        cluster,
        leader,
        json!({"drill": {"enabled": true, "schedule": LEAP_DAY, "max_size": "1MB"}}),
    )
    .await;
    refused(cluster, DRILL, "drill.max_size is 1 MB").await;
    // The catalog says that the index has the opposite order. An unlogged table is empty after a restore.
    leader.sql("create index bad on orders (id); update pg_index set indoption = '1' where indexrelid = 'bad'::regclass").await.unwrap();
    leader.sql("insert into orders values (0); create unlogged table writes2 as select 1").await.unwrap();
    change_settings(cluster, leader, json!({"drill": {"max_size": null, "row_counts": ["writes2"]}})).await;
    let text = refused(cluster, DRILL, "did not answer «\"42|42\"»").await;
    assert!(text.contains("pg_amcheck failed") && text.contains("writes2 has 0 rows in the copy"), "{text}");
    assert_eq!(shell(scratch, "ls"), "");
    assert!(doctor(cluster, leader).contains("the last restore drill failed: writes2"));
    let told = until(TIMEOUT, "the event", async || {
        let events = std::fs::read_to_string(events)?;
        Ok(events
            .lines()
            .any(|line| line.contains("\"drill_failed\"") && line.contains("writes2"))
            .then_some(()))
    });
    cluster.explain(told.await).unwrap();

    cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.kill();
    let second = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    has_backup(cluster, second).await;
    assert!(metric(second, "matriarch_drill_failed").await > 0.0);
    assert!(metric(second, "matriarch_last_good_drill_time").await > 0.0);
}

#[tokio::test]
async fn each_damage_of_a_repository_is_found() {
    let (cluster, repository) = prepare(Spec::generated(1)).await;
    let other = Cluster::prepare(with_small_segments(Spec::generated(1))).await.unwrap();
    let theirs = directory(&other, "backups");
    tokio::join!(the_stanza_waits_for_the_lock_of_the_archive(&cluster, &repository), async {
        start_with(&other, &json!({"backup": unscheduled(&theirs)})).await;
        has_backup(&other, &other.nodes[0]).await;
        other.nodes[0].kill();
    });
    damaged_backups_are_found_and_named(&cluster, &repository, &theirs).await;
    a_damaged_backup_is_an_alarm_and_is_not_restored(&cluster, &repository).await;
    a_backup_that_lacks_a_part_and_a_damaged_segment_are_found(&cluster, &repository).await;
    // The steps since the failed drills fill the minute after which they are told.
    why_says(&cluster, "pass the restore drill").await;
    done(&cluster, DRILL).await;
    no_copy_is_made_without_room(&cluster).await;
    a_backup_whose_manifest_cannot_be_read_does_not_count(&cluster, &repository).await;
    the_repository_of_another_cluster_is_not_used(&cluster, &theirs).await;
}

/// A damage is told until a verification passes. A restore takes an older backup meanwhile. The book says
/// how to remove the damaged one.
async fn a_damaged_backup_is_an_alarm_and_is_not_restored(cluster: &Cluster, repository: &Path) {
    let leader = &cluster.nodes[0];
    let older = newest_label(cluster, leader).await;
    let made: Value =
        serde_json::from_str(done(cluster, &["backup", "run", "-f", "json"]).await.lines().next().unwrap())
            .unwrap();
    let label = made["result"]["label"].as_str().unwrap();
    std::fs::remove_file(repository.join("backup/demo").join(label).join("bundle/1")).unwrap();
    let text = refused(cluster, VERIFY, "repair or expire each backup that is named").await;
    assert!(text.contains("file missing") && text.contains(label), "{text}");
    done(cluster, &["backup", "check"]).await;
    assert!(doctor(cluster, leader).contains("the repository is damaged"));
    let list = done(cluster, &["backup", "list"]).await;
    let marked: Vec<&str> = list.lines().filter(|line| line.contains("| damaged")).collect();
    assert!(matches!(marked[..], [row] if row.contains(label)), "{list}");
    assert!(done(cluster, &["restore", "--to", "latest"]).await.contains(&older));
    done(cluster, &["backup", "discard"]).await;

    // A repository without its newest backup must not count as a volume that is not mounted.
    crate::backup_restores::pgbackrest(leader, &["expire", &format!("--set={label}")]);
    done(cluster, &["backup", "run"]).await;
    done(cluster, VERIFY).await;
    assert!(!doctor(cluster, leader).contains("damaged"));
}

/// pgBackRest itself reports no error for a backup without its manifest, its folder or its first segment.
/// A damaged segment after the newest backup causes a new backup, and that ends the alarm.
async fn a_backup_that_lacks_a_part_and_a_damaged_segment_are_found(cluster: &Cluster, repository: &Path) {
    let leader = &cluster.nodes[0];
    // The older of two backups is damaged here. For the newest one, the leader would begin a new backup.
    let older = has_backup(cluster, leader).await["backups"][0].clone();
    let label = older["label"].as_str().unwrap();
    let start = matriarch_dcs::Lsn(older["start_lsn"].as_u64().unwrap());
    let first = leader.cell(&format!("select pg_walfile_name('{start}')")).await.unwrap();
    shell(repository, "mkdir saved");
    for (folder, files, words) in [
        (format!("backup/demo/{label}"), "backup.manifest*".to_owned(), "manifest missing"),
        ("backup/demo".to_owned(), label.to_owned(), "missing)"),
        ("archive/demo/*/0*".to_owned(), format!("{first}-*"), "is missing in the archive"),
    ] {
        shell(repository, &format!("mv {folder}/{files} saved"));
        assert!(refused(cluster, VERIFY, words).await.contains(label));
        shell(repository, &format!("mv saved/* {folder}"));
    }

    let segment = leader.cell(SWITCH).await.unwrap();
    done(cluster, &["backup", "check"]).await;
    shell(
        repository,
        &format!("printf four | dd conv=notrunc bs=1 seek=60 of=$(ls archive/demo/*/*/{segment}-*) 2>&1"),
    );
    refused(cluster, VERIFY, &format!("{segment} is damaged in the archive")).await;
    has_backups(cluster, leader, 3).await;
    assert!(done(cluster, VERIFY).await.contains("Later times need a later backup"));
}

/// While the WAL went to another stanza, the first one got a gap. So the leader makes a new backup there.
pub async fn a_time_without_archiving_causes_a_new_backup(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    let first = has_backup(cluster, leader).await["backups"][0]["label"].clone();
    change_settings(cluster, leader, json!({"backup": {"stanza": "second"}})).await;
    done(cluster, &["backup", "run"]).await;
    assert_ne!(has_backup(cluster, leader).await["backups"][0]["label"], first);
    change_settings(cluster, leader, json!({"backup": {"stanza": null}})).await;
    done(cluster, &["backup", "check"]).await;
    assert_eq!(has_backups(cluster, leader, 2).await[0]["label"], first);

    change_settings(cluster, leader, json!({"backup": {"options": {"compress-type": "lz5"}}})).await;
    refused(cluster, &["backup", "check"], "'lz5' is not allowed").await;
    change_settings(cluster, leader, json!({"backup": {"options": null}})).await;
    done(cluster, &["backup", "check"]).await;
}

/// Waits until the leader lists this number of backups, and returns them.
async fn has_backups(cluster: &Cluster, leader: &ClusterNode, count: usize) -> Vec<Value> {
    // After any change of the settings it looks at once for work that is due.
    change_settings(cluster, leader, json!({})).await;
    let listed = until(3 * TIMEOUT, "a new backup", async || {
        let state = leader.get("/backups").await?.json();
        Ok(state["backups"]
            .as_array()
            .filter(|backups| backups.len() == count && state["running"].is_null())
            .cloned())
    });
    cluster.explain(listed.await).unwrap()
}

/// Each damage is made in the repository, named, and repaired again.
async fn damaged_backups_are_found_and_named(cluster: &Cluster, repository: &Path, theirs: &Path) {
    let leader = &cluster.nodes[0];
    let label = newest_label(cluster, leader).await;
    let backup = repository.join("backup/demo").join(&label);

    shell(&backup, "cp -p bundle/1 ../../../saved");
    let file = backup.join("bundle/1");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[700] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(refused(cluster, VERIFY, "invalid checksum").await.contains(&label));
    refused(cluster, DRILL, &format!("the backup {label} cannot be restored")).await;
    shell(&backup, "cp -p ../../../saved bundle/1");

    let kept = leader.cell(SWITCH).await.unwrap();
    leader.cell(SWITCH).await.unwrap();
    done(cluster, &["backup", "check"]).await;
    let lost = shell(repository, &format!("ls archive/demo/*/*/* | grep -A 1 {kept}- | tail -n 1"));
    shell(repository, &format!("mv {lost} saved"));
    refused(cluster, DRILL, &format!("ends in the segment {kept}, or the next segment is missing")).await;
    let name = &lost.rsplit('/').next().unwrap()[..24];
    refused(cluster, VERIFY, &format!("{name} is missing in the archive")).await;
    shell(repository, &format!("mv saved {lost}"));
    done(cluster, VERIFY).await;

    shell(
        &backup,
        &format!("cd ..; mv {label} ../../saved; cp -a {}/backup/demo/2*F {label}", theirs.display()),
    );
    refused(cluster, DRILL, &label).await;
    shell(&backup, &format!("cd ..; rm -r {label}; mv ../../saved {label}"));
}

async fn no_copy_is_made_without_room(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    change_settings(cluster, leader, json!({"matriarch": {"min_free_space": "1000TB"}})).await;
    refused(cluster, &["restore", "--to", "latest"], "nothing was touched").await;
    refused(cluster, DRILL, "nothing was touched").await;
    change_settings(cluster, leader, json!({"matriarch": {"min_free_space": null}})).await;
}

/// It gets no backup and no WAL, and nothing is restored from it.
async fn the_repository_of_another_cluster_is_not_used(cluster: &Cluster, theirs: &Path) {
    let leader = &cluster.nodes[0];
    let stops =
        || std::fs::read_to_string(leader.postgres_log()).unwrap().matches("stop file exists").count();
    let before = stops();
    change_settings(cluster, leader, json!({"backup": {"repository": theirs}})).await;
    refused(cluster, &["restore", "--to", "latest"], "has the backups of another cluster").await;
    refused(cluster, &["backup", "run"], "belongs to the cluster at").await;
    leader.cell(SWITCH).await.unwrap();
    let is_stopped = async || Ok((stops() > before).then_some(()));
    cluster.explain(until(TIMEOUT, "a closed archive gate", is_stopped).await).unwrap();
}

#[tokio::test]
async fn a_member_with_a_volume_for_its_wal_is_restored_with_pgbackrest_and_with_commands() {
    let (cluster, repository) = prepare(Spec::generated(1).with_real_initdb()).await;
    let [_, space, wal] = ["volume", "volume/space", "volume/wal"].map(|name| directory(&cluster, name));
    let leader = &cluster.nodes[0];
    let initdb = json!([{"locale": "C"}, "data-checksums", {"waldir": wal}, {"wal-segsize": "1"}]);
    leader.edit(&json!({"bootstrap": {"initdb": initdb}})).unwrap();
    let mut backup = unscheduled(&repository);
    backup["options"] = json!({"compress-type": "lz4", "link-all": "y", "archive-async": "y"});
    start_with(&cluster, &json!({"backup": backup, "drill": {"schedule": LEAP_DAY, "amcheck": false}})).await;
    the_first_drill_runs_by_itself(&cluster).await;
    a_copy_never_writes_into_the_files_of_the_primary(&cluster, &space, &wal).await;

    // Commands cannot restore a tablespace.
    leader.sql("drop table orders").await.unwrap();
    leader.sql("drop tablespace fast").await.unwrap();
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    let repository = use_commands(&cluster).await;
    a_drill_limits_the_restore_command(&cluster).await;
    a_replay_that_stands_still_blocks_nothing(&cluster, &repository).await;
}

/// The leader looks for work that is due each minute.
async fn the_first_drill_runs_by_itself(cluster: &Cluster) {
    let first = until(TIMEOUT, "the first drill", async || {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let state = cluster.nodes[0].get("/backups").await?.json();
        Ok((state["drill"].is_object() && state["running"].is_null()).then_some(state))
    });
    let first = cluster.explain(first.await).unwrap();
    assert_eq!(first["drill"]["problems"], json!([]));
    assert!(first["next_drill_at"].as_u64() > first["good_drill_at"].as_u64(), "{first}");
}

/// The WAL of a copy has the paths of the primary's tablespaces. With `link-all`, pgBackRest would also
/// restore into the primary's directory for WAL.
async fn a_copy_never_writes_into_the_files_of_the_primary(cluster: &Cluster, space: &Path, wal: &Path) {
    let leader = &cluster.nodes[0];
    change_settings(cluster, leader, json!({"drill": {"row_counts": ["orders"]}})).await;
    leader.sql(&format!("create tablespace fast location '{}'", space.display())).await.unwrap();
    leader.sql("create table orders tablespace fast as select generate_series(1, 1000) as id").await.unwrap();
    let before = moment(leader).await;
    // After VACUUM, the primary itself has no reason to write these files.
    for sql in ["update orders set id = -id", "vacuum (freeze, analyze) orders", "checkpoint"] {
        leader.sql(sql).await.unwrap();
    }
    let files = || shell(space, "find . -type f -printf '%p %s %T@\\n' | sort");
    let unchanged = files();
    assert_eq!(restored(cluster, &["--to", &before], "select min(id) from orders").await, "1");
    done(cluster, DRILL).await;
    assert_eq!(files(), unchanged);

    done(cluster, &["backup", "run"]).await;
    for place in [space, wal] {
        let into = ["restore", "--to", "latest", "--into", place.to_str().unwrap()];
        refused(cluster, &into, "of the running server").await;
    }
    let printed = done(cluster, &["restore", "--to", "latest"]).await;
    assert_eq!(in_copy(&printed, "select min(id) from orders"), "-1000");
    assert_eq!(files(), unchanged);

    // The tablespace goes back to its place, although it is dropped now.
    leader.sql("drop table orders").await.unwrap();
    leader.sql("drop tablespace fast").await.unwrap();
    done(cluster, &["restore", "--accept", "--force"]).await;
    assert_eq!(leader.cell("select min(id) from orders").await.unwrap(), "-1000");
    assert!(!files().is_empty() && leader.data().join("pg_wal").read_link().unwrap() == wal);
}
