//! Custom methods for data directories: a new cluster from a backup, point-in-time recovery, and
//! replicas.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use serde_json::json;

use crate::common::sentences::DATA_REPLACED;
use crate::data_dir_copies::{like_patroni_cached, shrink};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Creates a directory that the user of every node can write to.
pub fn shared(cluster: &Cluster, name: &str) -> PathBuf {
    let path = cluster.dir().join(name);
    std::fs::create_dir(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).unwrap();
    path
}

fn data(node: &ClusterNode) -> PathBuf {
    node.dir.join("data")
}

pub fn script(node: &ClusterNode, name: &str, body: &str) -> String {
    let path = node.dir.join(name);
    std::fs::write(&path, format!("set -e\n{body}\n")).unwrap();
    format!("sh {}", path.display())
}

/// The command for a base backup, as an operator would write it.
pub fn backup_of(cluster: &Cluster, leader: &ClusterNode, into: &Path) -> String {
    let (address, password) = (leader.postgres, matriarch_chaos::cluster::spec::REPLICATION_PASSWORD);
    format!(
        "PGPASSWORD={password} {} -h {} -p {} -U replicator -D {} -c fast",
        cluster.tools.postgres.join("pg_basebackup").display(),
        address.ip(),
        address.port(),
        into.display()
    )
}

/// Starts the server of a node with `pg_ctl`. Postgres refuses that while a killed postmaster is still a zombie.
pub async fn start_by_hand(cluster: &Cluster, node: &ClusterNode) {
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    let lock = std::fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
    if let Some(pid) = lock.lines().next() {
        let is_reaped = async || Ok((!Path::new("/proc").join(pid).exists()).then_some(()));
        until(TIMEOUT, "the end of the old postmaster", is_reaped).await.unwrap();
    }
    as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log -w start", data.display())).await;
}

/// Runs a shell command as the user that runs Postgres.
pub async fn as_operator(line: &str) {
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", line]).current_dir("/");
    matriarch_chaos::cluster::user::RunAs::choose().unwrap().apply(&mut shell);
    matriarch_chaos::cluster::process::run(shell, TIMEOUT).await.unwrap();
}

async fn wait_primary(cluster: &Cluster, node: &ClusterNode) {
    let leads = async || Ok((node.code("/primary").await == 200).then_some(()));
    cluster.explain(until(TIMEOUT, &format!("{} as the primary", node.name), leads).await).unwrap();
}

/// The key `initialize` of the scope that has the name of this node.
async fn initialize_key(cluster: &Cluster, node: &ClusterNode) -> Option<String> {
    let key = cluster.store.get(&format!("/service/{}/initialize", node.name)).await.unwrap();
    key.map(|key| key.value)
}

/// Each node has a scope of its own, and so begins a cluster. They share the store and one backup.
#[tokio::test]
async fn clusters_begin_with_the_operators_own_methods() {
    let cluster = Cluster::in_slot(like_patroni_cached(6).own("it tests the bootstrap")).await.unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"scope": node.name})).unwrap();
    }
    let [failing, source, first, standby, by_tool, by_hand] = &cluster.nodes[..] else { panic!("six nodes") };
    a_failing_bootstrap_method_leaves_no_cluster(&cluster, failing).await;
    let old = remains(&cluster, source).await;
    a_cluster_is_made_from_a_backup_up_to_a_point_in_time(&cluster, first, standby, &old).await;
    recovery_settings_of_a_restore_tool_are_kept(&cluster, by_tool, &old).await;
    a_backup_restored_by_hand_recovers_before_it_leads(&cluster, by_hand, &old).await;
}

/// A backup and a WAL archive of an old cluster. Row 1 is in the backup, row 2 was written before
/// the restore point `here`, and row 3 after it.
struct OldClusterBackup {
    archive: PathBuf,
    backup: PathBuf,
    identity: String,
}

async fn remains(cluster: &Cluster, source: &ClusterNode) -> OldClusterBackup {
    let archive = shared(cluster, "archive");
    let archiving =
        json!({"archive_mode": "on", "archive_command": format!("cp %p {}/%f", archive.display())});
    source.edit(&json!({"postgresql": {"parameters": archiving}})).unwrap();
    source.start().unwrap();
    wait_primary(cluster, source).await;
    shrink(source).await;
    source.sql("create table kept (id int); insert into kept values (1)").await.unwrap();
    let backup = shared(cluster, "backup").join("base");
    let make =
        format!("{} -X none && chmod -R a+rX {}", backup_of(cluster, source, &backup), backup.display());
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &make]);
    matriarch_chaos::cluster::process::run(shell, TIMEOUT).await.unwrap();
    source.sql("insert into kept values (2)").await.unwrap();
    source.sql("select pg_create_restore_point('here')").await.unwrap();
    source.sql("insert into kept values (3)").await.unwrap();
    let last = source.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    let archived = until(TIMEOUT, "the archive", async || {
        let sql = format!("select last_archived_wal >= '{last}' from pg_stat_archiver");
        Ok((source.cell(&sql).await? == "t").then_some(()))
    });
    cluster.explain(archived.await).unwrap();
    let identity = source.cell("select system_identifier from pg_control_system()").await.unwrap();
    source.stop(TIMEOUT).await.unwrap();
    OldClusterBackup { archive, backup, identity }
}

/// A custom bootstrap method gets `--scope`, `--datadir` and the operator's arguments (P190). With
/// `recovery_conf` it recovers to a point in time, and then the node leads with the configured
/// passwords (P191).
async fn a_cluster_is_made_from_a_backup_up_to_a_point_in_time(
    cluster: &Cluster,
    node: &ClusterNode,
    standby: &ClusterNode,
    old: &OldClusterBackup,
) {
    let OldClusterBackup { archive, backup, identity } = old;
    let arguments = node.dir.join("arguments.txt");
    let seen = node.dir.join("seen");
    let restore = format!(
        "until test -e {}; do sleep 0.1; done\necho \"$@\" > {}\nfor word; do case $word in --datadir=*) to=${{word#--datadir=}};; --from=*) from=${{word#--from=}};; esac; done\n\
         cp -R \"$from\" \"$to\"\nchmod 700 \"$to\"",
        seen.display(),
        arguments.display()
    );
    node.edit(&json!({"bootstrap": {
        "method": "restore",
        "restore": {
            "command": script(node, "restore.sh", &restore),
            "from": backup,
            "recovery_conf": {
                "restore_command": format!("cp {}/%f %p", archive.display()),
                "recovery_target_name": "here",
                "recovery_target_action": "promote",
            },
        },
    }}))
    .unwrap();
    node.start().unwrap();
    let shown = until(TIMEOUT, "its state", async || {
        let told = node.get("/patroni").await.ok().map(|answer| answer.body);
        Ok(told.filter(|body| body.contains("\"running custom bootstrap script\"")))
    });
    cluster.explain(shown.await).unwrap();
    std::fs::write(&seen, "").unwrap();
    // Before the final server runs, no client can connect, not even the superuser.
    let since = "select pg_postmaster_start_time()";
    let first = until(TIMEOUT, "the first client", async || Ok(node.cell(since).await.ok())).await;
    let first = cluster.explain(first).unwrap();
    wait_primary(cluster, node).await;
    assert_eq!(node.cell(since).await.unwrap(), first);
    let words = std::fs::read_to_string(&arguments).unwrap();
    let wanted =
        format!("--scope={} --datadir={} --from={}", node.name, data(node).display(), backup.display());
    assert_eq!(words.trim(), wanted);
    assert_eq!(node.cell("select string_agg(id::text, ',' order by id) from kept").await.unwrap(), "1,2");
    assert_eq!(node.cell("select system_identifier from pg_control_system()").await.unwrap(), *identity);
    assert_eq!(node.cell("show hot_standby").await.unwrap(), "on");
    assert_eq!(node.timeline().await.unwrap(), 2);
    assert_eq!(initialize_key(cluster, node).await.as_ref(), Some(identity));
    standby.edit(&json!({"scope": node.name})).unwrap();
    standby.start().unwrap();
    cluster.wait_streaming(standby, node, TIMEOUT).await.unwrap();
    let serves = async || Ok((standby.code("/replica").await == 200).then_some(()));
    cluster.explain(until(TIMEOUT, "a replica that serves", serves).await).unwrap();
    cluster.kill_all();
}

/// With `keep_existing_recovery_conf` the recovery uses the settings that the restore tool has
/// written (P191).
async fn recovery_settings_of_a_restore_tool_are_kept(
    cluster: &Cluster,
    node: &ClusterNode,
    old: &OldClusterBackup,
) {
    let OldClusterBackup { archive, backup, identity } = old;
    let restore = format!(
        "for word; do case $word in --datadir=*) to=${{word#--datadir=}};; esac; done\n\
         cp -R {} \"$to\"\nchmod 700 \"$to\"\ntouch \"$to/recovery.signal\"\ncat >> \"$to/postgresql.auto.conf\" <<'end'\n\
         restore_command = 'cp {}/%f %p'\nrecovery_target_name = 'here'\nrecovery_target_action = 'promote'\nend",
        backup.display(),
        archive.display()
    );
    node.edit(&json!({"bootstrap": {
        "method": "restore",
        "restore": {"command": script(node, "restore.sh", &restore), "keep_existing_recovery_conf": true},
    }}))
    .unwrap();
    node.start().unwrap();
    wait_primary(cluster, node).await;
    assert_eq!(node.cell("select string_agg(id::text, ',' order by id) from kept").await.unwrap(), "1,2");
    assert_eq!(node.cell("select system_identifier from pg_control_system()").await.unwrap(), *identity);
    node.kill();
}

/// An operator has restored a backup by hand. The server recovers with the tool's settings before
/// it leads. At the target it pauses, because that is the default of Postgres, and can be read.
async fn a_backup_restored_by_hand_recovers_before_it_leads(
    cluster: &Cluster,
    node: &ClusterNode,
    old: &OldClusterBackup,
) {
    let OldClusterBackup { archive, backup, identity } = old;
    let (to, from, archive) = (data(node), backup.display(), archive.display());
    let to = to.display();
    as_operator(&format!(
        "cp -R {from} {to} && chmod 700 {to} && touch {to}/recovery.signal && cat >> {to}/postgresql.auto.conf <<'end'\n\
         restore_command = 'cp {archive}/%f %p'\nrecovery_target_name = 'here'\nend"
    ))
    .await;
    node.start().unwrap();
    let paused = until(TIMEOUT, "the pause", async || {
        Ok(node.log().contains("paused at its recovery target").then_some(()))
    });
    cluster.explain(paused.await).unwrap();
    let psql = format!(
        "{} -X -h {} -p {} -U postgres -Atqc",
        cluster.tools.postgres.join("psql").display(),
        node.dir.display(),
        node.postgres.port()
    );
    as_operator(&format!("test $({psql} 'select count(*) from kept' postgres) = 2")).await;
    as_operator(&format!("{psql} 'select pg_wal_replay_resume()' postgres")).await;
    wait_primary(cluster, node).await;
    assert_eq!(node.cell("select string_agg(id::text, ',' order by id) from kept").await.unwrap(), "1,2");
    assert_eq!(node.cell("select system_identifier from pg_control_system()").await.unwrap(), *identity);
}

/// If the bootstrap method fails, the node deletes the `initialize` key and exits with 1. The
/// incomplete directory is not started (P194).
async fn a_failing_bootstrap_method_leaves_no_cluster(cluster: &Cluster, node: &ClusterNode) {
    let half = script(
        node,
        "half.sh",
        "mkdir -p \"${2#--datadir=}\"\necho 15 > \"${2#--datadir=}/PG_VERSION\"\nexit 7",
    );
    node.edit(&json!({"bootstrap": {"method": "half", "half": {"command": half}}})).unwrap();
    node.start().unwrap();
    assert_eq!(node.wait_end(TIMEOUT).await.unwrap(), Some(1));
    assert_eq!(initialize_key(cluster, node).await, None);
    assert!(node.log().contains("the bootstrap method half failed"), "{}", node.log());
}

#[tokio::test]
async fn replicas_are_made_with_the_operators_own_methods() {
    // The backup ends with a full WAL segment, so a larger lag must be allowed.
    let spec = like_patroni_cached(3).dcs(&json!({"maximum_lag_on_failover": 64_000_000}));
    let cluster = Cluster::in_slot(spec.own("it tests the first copy of a member")).await.unwrap();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    a_replica_is_restored_without_a_leader(&cluster, n1, n2).await;
    as_operator(&format!("rm -rf {0} {0}.*", data(n1).display())).await;
    a_replica_is_made_by_the_first_method_that_succeeds(&cluster, n2, [n1, n3]).await;
    a_reinitialization_from_the_leader_skips_the_methods(&cluster, n2, n3).await;
}

/// What the methods of a node have noted.
fn said(node: &ClusterNode) -> String {
    std::fs::read_to_string(node.dir.join("said.txt")).unwrap()
}

/// The methods are tried in order, and files of a failed one do not disturb the next (P197). With
/// `no_params` a command gets only its own arguments (P199).
async fn a_replica_is_made_by_the_first_method_that_succeeds(
    cluster: &Cluster,
    leader: &ClusterNode,
    [own, plain]: [&ClusterNode; 2],
) {
    for (node, second) in [(own, "copies"), (plain, "basebackup")] {
        let said = node.dir.join("said.txt");
        let (said, data) = (said.display(), data(node).display().to_string());
        let fails =
            format!("echo \"fails $@\" >> {said}\nmkdir -p {data}\necho 15 > {data}/PG_VERSION\nexit 1");
        let copy = backup_of(cluster, leader, Path::new(&data));
        let copies = format!("echo \"copies $@\" >> {said}\n{copy} -X stream");
        node.edit(&json!({"postgresql": {
            "create_replica_methods": ["fails", second],
            "fails": {"command": script(node, "fails.sh", &fails), "speed": "high"},
            "copies": {"command": script(node, "copies.sh", &copies), "no_params": true, "keep_data": true, "only": "this"},
        }}))
        .unwrap();
        node.start().unwrap();
    }
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let lines = said(own);
    let (first, second) = lines.trim().split_once('\n').unwrap();
    assert!(first.starts_with("fails --speed=high --scope=demo --role=replica --datadir="), "{lines}");
    assert!(
        first.contains(" --connstring=")
            && !first.contains(matriarch_chaos::cluster::spec::REPLICATION_PASSWORD),
        "{lines}"
    );
    assert_eq!(second, "copies --only=this");
    assert_eq!(said(plain).lines().count(), 1);
    cluster.wait_log(own, "replica has been created using copies", TIMEOUT).await.unwrap();
    cluster.wait_log(plain, "replica has been created using basebackup", TIMEOUT).await.unwrap();
}

/// A method with `no_leader` creates a replica without a leader and without a connection string.
/// This replica may then lead (P198).
async fn a_replica_is_restored_without_a_leader(cluster: &Cluster, n1: &ClusterNode, n2: &ClusterNode) {
    n1.start().unwrap();
    wait_primary(cluster, n1).await;
    shrink(n1).await;
    n1.sql("create table kept (id int); insert into kept values (1)").await.unwrap();
    let backup = shared(cluster, "backup").join("base");
    let make = format!("{} -X stream && chmod -R a+rX {}", backup_of(cluster, n1, &backup), backup.display());
    as_operator(&make).await;
    assert_eq!(n1.stop(TIMEOUT).await.unwrap(), Some(0));

    let restore = format!(
        "echo \"$@\" >> {}\ncp -R {} {}\nchmod 700 {}",
        n2.dir.join("said.txt").display(),
        backup.display(),
        data(n2).display(),
        data(n2).display()
    );
    n2.edit(&json!({"postgresql": {
        "create_replica_methods": ["basebackup", "restore"],
        "restore": {"command": script(n2, "restore.sh", &restore), "no_leader": true},
    }}))
    .unwrap();
    n2.start().unwrap();
    wait_primary(cluster, n2).await;
    assert_eq!(n2.cell("select count(*) from kept").await.unwrap(), "1");
    assert!(said(n2).trim().ends_with(" --connstring="), "{}", said(n2));
}

/// A reinitialization with `from_leader` always uses `pg_basebackup` (P197).
async fn a_reinitialization_from_the_leader_skips_the_methods(
    cluster: &Cluster,
    leader: &ClusterNode,
    node: &ClusterNode,
) {
    let before = said(node);
    assert!(!node.log().contains(DATA_REPLACED));
    node.reinitialize(&json!({"from_leader": true})).await.unwrap();
    cluster.wait_log(node, DATA_REPLACED, TIMEOUT).await.unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    assert_eq!(said(node), before);
}

/// pgBackRest archives WAL, makes a backup, and creates a replica from both, as its users configure
/// it with Patroni. After a switchover the new leader archives too.
#[tokio::test]
async fn pgbackrest_archives_and_makes_replicas() {
    let program = matriarch_chaos::cluster::setup::pgbackrest().unwrap();
    let cluster =
        Cluster::in_slot(like_patroni_cached(2).own("it tests the bootstrap, or the first copy of a member"))
            .await
            .unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let root = shared(&cluster, "pgbackrest");
    let file = root.join("pgbackrest.conf");
    let place = root.display();
    let text = format!(
        "[global]\nrepo1-path={place}/repo\nlog-path={place}/log\nlock-path={place}/lock\nspool-path={place}/spool\nstart-fast=y\n\
         compress-type=none\n[demo]\npg1-path={}\npg1-socket-path={}\npg1-port={}\npg1-user=postgres\n",
        data(n1).display(),
        n1.dir.display(),
        n1.postgres.port()
    );
    std::fs::write(&file, text).unwrap();
    as_operator(&format!("mkdir {place}/repo {place}/log {place}/lock {place}/spool")).await;
    let call = |node: &ClusterNode| {
        let (program, data) = (program.display(), data(node).display().to_string());
        format!("{program} --config={} --stanza=demo --pg1-path={data}", file.display())
    };
    for node in [n1, n2] {
        node.edit(&json!({"postgresql": {
            "create_replica_methods": ["pgbackrest", "basebackup"],
            "pgbackrest": {"command": format!("{} --delta restore", call(node)), "keep_data": true, "no_params": true},
            "parameters": {"archive_mode": "on", "archive_command": format!("{} archive-push %p", call(node))},
            "recovery_conf": {"restore_command": format!("{} archive-get %f %p", call(node))},
        }}))
        .unwrap();
    }
    n1.start().unwrap();
    wait_primary(&cluster, n1).await;
    as_operator(&format!("{} stanza-create", call(n1))).await;
    n1.sql("create table kept (id int); insert into kept values (1)").await.unwrap();
    as_operator(&format!("{} --type=full backup", call(n1))).await;
    n1.sql("insert into kept values (2)").await.unwrap();

    n2.start().unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    assert!(n2.log().contains("replica has been created using pgbackrest"), "{}", n2.log());
    cluster.wait_answer(n2, "select count(*) from kept", "2", TIMEOUT).await.unwrap();

    cluster.switch_over(n1, &json!({"leader": "n1", "candidate": "n2"})).await.unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let last = n2.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    let archived = until(TIMEOUT, "the archive of the new leader", async || {
        let sql = format!("select last_archived_wal >= '{last}' from pg_stat_archiver");
        Ok((n2.cell(&sql).await? == "t").then_some(()))
    });
    cluster.explain(archived.await).unwrap();
}
