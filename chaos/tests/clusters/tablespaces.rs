//! Data directories with tablespaces or WAL in other places, or on a mount point. Also tests the
//! warning if the quarantine's disk is nearly full.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::backups::shell;
use crate::quarantine::{free, inspect, last, put_back, reinitialize, users};
use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a directory for the node that the user of Postgres owns.
fn folder(node: &ClusterNode, name: &str) -> PathBuf {
    let path = node.dir.join(name);
    std::fs::create_dir(&path).unwrap();
    RunAs::choose().unwrap().own(&path).unwrap();
    path
}

/// The directories next to `path` whose names begin with its name.
fn alike(path: &Path) -> Vec<PathBuf> {
    let start = path.as_os_str().as_encoded_bytes();
    let all = path.parent().unwrap().read_dir().unwrap().flatten().map(|entry| entry.path());
    let all = all.filter(|found| found.is_dir());
    all.filter(|found| found.as_os_str().as_encoded_bytes().starts_with(start)).collect()
}

async fn has_rows(node: &ClusterNode, rows: &str) -> anyhow::Result<()> {
    until(TIMEOUT, "the rows of the tablespace", async || {
        let found = node.sql("select string_agg(id::text, ' ' order by id) from apart").await?;
        Ok((found.concat() == [rows]).then_some(()))
    })
    .await
}

/// Tablespaces and WAL outside the data directory are moved aside, restored and deleted together
/// with it. Links to directories in use are not followed (F157, F168).
#[tokio::test]
async fn tablespaces_and_wal_elsewhere_go_where_the_data_directory_goes() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).local(&users()).own("its members have tablespaces from their start"),
    )
    .await
    .unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let (space, own) = (folder(n1, "space"), n2.dir.join("space"));
    // Two servers on one machine cannot use the same path, so the replica has its own settings.
    let mapping = format!("{}={}", space.display(), own.display());
    n2.edit(&json!({"postgresql": {"basebackup": [
        {"tablespace-mapping": mapping},
        {"waldir": n2.dir.join("wal")},
    ]}}))
    .unwrap();
    let whole = async {
        n1.start()?;
        until(TIMEOUT, "the primary", async || Ok((n1.code("/primary").await == 200).then_some(()))).await?;
        n1.sql(&format!("create tablespace apart location '{}'", space.display())).await?;
        n1.sql("create table apart (id int) tablespace apart; insert into apart values (1)").await?;
        n2.start()?;
        cluster.wait_healthy(TIMEOUT).await?;
        has_rows(n2, "1").await?;
        reinitialize(&cluster, n2, n1).await;
        let entry = last(n2).await?;
        anyhow::ensure!(alike(&own).len() == 2, "the old tablespace beside the new one: {:?}", alike(&own));
        n1.sql("insert into apart values (2)").await?;
        has_rows(n2, "1 2").await?;
        let old = inspect(&cluster, n2, &entry, &["table apart"]).await?;
        anyhow::ensure!(old.out.trim() == "1", "{old:?}");
        put_back(&cluster, n2, &entry).await?;
        has_rows(n2, "1 2").await?;
        let freed = free(&cluster, n2, &last(n2).await?).await?;
        anyhow::ensure!(freed.code == Some(0), "{freed:?}");
        anyhow::ensure!(alike(&own) == [own.clone()], "only the one in use is left: {:?}", alike(&own));
        anyhow::ensure!(alike(&n2.dir.join("wal")) == [n2.dir.join("wal")]);
        has_rows(n2, "1 2").await?;
        has_rows(n1, "1 2").await
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}

/// Starts the leader `n1` and the replica `n2`. The table `apart` is in the directory `space` of each.
async fn start_with_tablespace(cluster: &Cluster, n1: &ClusterNode, n2: &ClusterNode) -> anyhow::Result<()> {
    for (from, to) in [(n1, n2), (n2, n1)] {
        let mapping = format!("{}={}", folder(from, "space").display(), to.dir.join("space").display());
        to.edit(&json!({"postgresql": {"basebackup": [{"tablespace-mapping": mapping}]}}))?;
    }
    n1.start()?;
    cluster.wait_leader(&[], TIMEOUT).await?;
    n1.sql(&format!("create tablespace apart location '{}/space'", n1.dir.display())).await?;
    n1.sql("create table apart tablespace apart as select 1 as id").await?;
    n2.start()?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// Replaces a directory with an empty one, as if its volume were not mounted.
#[allow(clippy::disallowed_methods, reason = "the test plays the fault")]
fn unmount(node: &ClusterNode) {
    std::fs::rename(node.dir.join("space"), node.dir.join("volume")).unwrap();
    folder(node, "space");
}

#[tokio::test]
async fn a_leader_without_its_tablespace_does_not_start_again() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).local(&users()).own("its members have tablespaces from their start"),
    )
    .await
    .unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let whole = async {
        start_with_tablespace(&cluster, n1, n2).await?;
        n1.sql("checkpoint; insert into apart values (2)").await?;
        unmount(n1);
        let restart = n1.send("POST", "/restart", &json!({})).await?;
        anyhow::ensure!(restart.body.contains("mount its volume"), "{}", restart.body);
        n1.kill_postmaster();
        cluster.wait_leader(&[&n1.name], TIMEOUT).await?;
        has_rows(n2, "1 2").await?;
        cluster.wait_log(n1, "will be tried again: the tablespace directory", TIMEOUT).await?;
        anyhow::ensure!(n1.dir.join("space").read_dir()?.next().is_none(), "recovery has created files");
        let is_asked =
            async || Ok((n1.send("POST", "/reinitialize", &json!({})).await?.status == 200).then_some(()));
        until(TIMEOUT, "a new copy", is_asked).await?;
        has_rows(n1, "1 2").await
    };
    cluster.explain(whole.await).unwrap();
}

/// The replica would stream without an error, and lack the row after a switchover.
#[tokio::test]
async fn a_replica_with_an_old_tablespace_does_not_start() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).local(&users()).own("its members have tablespaces from their start"),
    )
    .await
    .unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let whole = async {
        start_with_tablespace(&cluster, n1, n2).await?;
        let mark = || {
            let mut bytes = [0; 64];
            rustix::fs::getxattr(n2.data().join("pg_tblspc"), "user.matriarch.mark", &mut bytes)
                .map(|_| bytes)
        };
        until(TIMEOUT, "a mark", async || Ok(Some(mark()?))).await?;
        shell(&n2.dir, "cp -a space snapshot");
        let copied = mark()?;
        n1.sql("insert into apart values (2)").await?;
        n1.checkpoint().await?;
        n1.sql("create table later ()").await?;
        cluster.wait_answer(n2, "select count(*) from later", "0", TIMEOUT).await?;
        n2.sql("checkpoint").await?;
        until(TIMEOUT, "a later mark", async || Ok((mark()? != copied).then_some(()))).await?;
        n2.kill();
        shell(&n2.dir, "mv space current && mv snapshot space");
        n2.start()?;
        cluster.wait_log(n2, "is older than the data directory", TIMEOUT).await?;
        anyhow::ensure!(n2.postmaster().is_none(), "Postgres runs");
        shell(&n2.dir, "mv space snapshot && mv current space");
        has_rows(n2, "1 2").await?;

        // Kubernetes can do this under a running pod.
        shell(&n2.data(), "chmod g+rwxs .");
        n2.kill_postmaster();
        n1.sql("insert into apart values (3)").await?;
        has_rows(n2, "1 2 3").await?;

        // With the files of another server in the way, the new copy fails.
        n2.kill();
        shell(&n2.dir, &format!("mv {} lost && rm -f space.used-by", n2.data().display()));
        n2.start()?;
        cluster.wait_log(n2, "is not empty", TIMEOUT).await?;
        let reinit = async || {
            let ran = cluster.matriarchctl(&["reinit", "demo", &n2.name, "--force", "--wait"]).await?;
            Ok(ran.out.contains("Waiting for").then_some(ran))
        };
        let ran = until(TIMEOUT, "a reinit", reinit).await?;
        anyhow::ensure!(ran.code == Some(1) && ran.out.contains("Reinitialize failed"), "{ran:?}");
        Ok(())
    };
    cluster.explain(whole.await).unwrap();
}

/// A new file system has a directory `lost+found` that `pg_basebackup` cannot read.
/// If it can, the copy has one too.
fn make_readable(volume: &Path) {
    RunAs::choose().unwrap().own(&volume.join("lost+found")).unwrap();
}

/// A mount point cannot be moved, so its contents move into a quarantine inside it. If the
/// quarantine is configured outside, the request is refused with advice and nothing is changed.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn the_contents_of_a_mount_point_are_moved() {
    require("volumes", FileSystem::Ext4.works());
    let cluster = Cluster::in_slot(
        Spec::like_patroni(3)
            .dcs(&json!({"ttl": 20}))
            .local(&users())
            .own("its members have tablespaces from their start"),
    )
    .await
    .unwrap();
    let user = RunAs::choose().unwrap();
    for node in &cluster.nodes {
        disk::make(&node.data(), FileSystem::Ext4, disk::SIZE, &user).await.unwrap();
        make_readable(&node.data());
    }
    let within = |node: &ClusterNode| node.data().join("pgsql_tmp/pgsql_tmp.quarantine");
    let whole = async {
        for node in &cluster.nodes {
            node.start()?;
        }
        let leader = cluster.wait_healthy(TIMEOUT).await?;
        let (_, replicas) = cluster.roles().await?;
        let refused = replicas[0].send("POST", "/reinitialize", &json!({})).await?;
        let told = refused.body.contains("pgsql_tmp/pgsql_tmp.quarantine");
        anyhow::ensure!(refused.status == 503 && told, "{refused:?}");
        cluster.wait_healthy(TIMEOUT).await?;
        for node in &cluster.nodes {
            node.edit(&json!({"matriarch": {"quarantine_dir": within(node)}}))?;
            node.kill_coordinator();
            node.start()?;
            until(TIMEOUT, "the daemon", async || Ok((node.code("/liveness").await == 200).then_some(())))
                .await?;
        }
        cluster.wait_healthy(TIMEOUT).await?;
        reinitialize(&cluster, replicas[0], leader).await;
        let entry = last(replicas[0]).await?;
        anyhow::ensure!(within(replicas[0]).join(&entry).join("data/PG_VERSION").is_file());
        // A copy of the server must not contain the quarantine.
        reinitialize(&cluster, follower_of(&cluster, replicas[0]).await?, replicas[0]).await;
        let copied = within(leader).join(&entry).exists() || within(replicas[1]).join(&entry).exists();
        anyhow::ensure!(!copied, "the quarantine was copied");
        let freed = free(&cluster, replicas[0], &entry).await?;
        anyhow::ensure!(freed.code == Some(0), "{freed:?}");
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}

/// Makes this member the leader, and returns one of its replicas.
async fn follower_of<'a>(cluster: &'a Cluster, next: &ClusterNode) -> anyhow::Result<&'a ClusterNode> {
    let leader = cluster.roles().await?.0;
    let hand_over = json!({"leader": leader.name, "candidate": next.name});
    cluster.switch_over(leader, &hand_over).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let (_, replicas) = cluster.roles().await?;
    replicas.first().copied().context("there is no standby")
}

/// If disk space is low, the node logs what to do. Nothing is deleted early.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn when_space_is_short_the_quarantine_says_so_and_keeps_what_it_has() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(FileSystem::Ext4), ..Spec::like_patroni(2) };
    let cluster = Cluster::healthy(spec.own("its members have tablespaces from their start")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let whole = async {
        reinitialize(&cluster, node, leader).await;
        let entry = last(node).await?;
        let volume = node.dir.join("disk");
        let found = rustix::fs::statvfs(&volume)?;
        let free = found.f_bavail * found.f_frsize;
        // Leave 128 MB free, half of `matriarch.min_free_space`.
        let filler = std::fs::File::create(volume.join("filler"))?;
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, free - (128 << 20))?;
        // The daemon checks the space when it starts and then every minute.
        node.kill_coordinator();
        node.start()?;
        let alarm = until(TIMEOUT, "the alarm", async || {
            let log = node.log();
            Ok((log.contains("bytes are free for the quarantine") && log.contains("free up space"))
                .then_some(()))
        });
        alarm.await?;
        anyhow::ensure!(
            node.data().with_extension("quarantine").join(&entry).join("data/PG_VERSION").is_file()
        );
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}
