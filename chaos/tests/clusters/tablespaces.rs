//! Data directories with tablespaces or WAL in other places, or on a mount point.

use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::backups::shell;
use crate::disks::wait_new_log;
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

#[tokio::test]
async fn tablespaces_are_moved_and_checked_with_their_data_directory() {
    let spec = Spec::like_patroni(2).local(&users()).own("its members have tablespaces from their start");
    let cluster = &Cluster::in_slot(spec).await.unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let steps = async {
        start_with_tablespace(cluster, n1, n2).await?;
        tablespaces_and_wal_elsewhere_go_where_the_data_directory_goes(cluster, n1, n2).await?;
        a_leader_without_its_tablespace_does_not_start_again(cluster, n1, n2).await?;
        a_replica_with_an_old_tablespace_does_not_start(cluster, n2, n1).await
    };
    cluster.explain(steps.await).unwrap();
}

/// Tablespaces and WAL outside the data directory are moved aside, restored and deleted together
/// with it. Links to directories in use are not followed (F157, F168).
async fn tablespaces_and_wal_elsewhere_go_where_the_data_directory_goes(
    cluster: &Cluster,
    leader: &ClusterNode,
    replica: &ClusterNode,
) -> anyhow::Result<()> {
    let own = replica.dir.join("space");
    has_rows(replica, "1").await?;
    reinitialize(cluster, replica, leader).await;
    let entry = last(replica).await?;
    anyhow::ensure!(alike(&own).len() == 2, "the old tablespace beside the new one: {:?}", alike(&own));
    leader.sql("insert into apart values (2)").await?;
    has_rows(replica, "1 2").await?;
    let old = inspect(cluster, replica, &entry, &["table apart"]).await?;
    anyhow::ensure!(old.out.trim() == "1", "{old:?}");
    put_back(cluster, replica, &entry).await?;
    has_rows(replica, "1 2").await?;
    let freed = free(cluster, replica, &last(replica).await?).await?;
    anyhow::ensure!(freed.code == Some(0), "{freed:?}");
    anyhow::ensure!(alike(&own) == [own.clone()], "only the one in use is left: {:?}", alike(&own));
    anyhow::ensure!(alike(&replica.dir.join("wal")) == [replica.dir.join("wal")]);
    has_rows(replica, "1 2").await?;
    has_rows(leader, "1 2").await
}

/// Starts the leader `n1` and the replica `n2`. The table `apart` is in the directory `space` of each, because two
/// servers on one machine cannot use the same path. `n2` has its WAL in the directory `wal`.
async fn start_with_tablespace(cluster: &Cluster, n1: &ClusterNode, n2: &ClusterNode) -> anyhow::Result<()> {
    for (from, to) in [(n1, n2), (n2, n1)] {
        let mapping = format!("{}={}", folder(from, "space").display(), to.dir.join("space").display());
        let mut options = vec![json!({"tablespace-mapping": mapping})];
        options.extend((to.name == n2.name).then(|| json!({"waldir": to.dir.join("wal")})));
        to.edit(&json!({"postgresql": {"basebackup": options}}))?;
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

async fn a_leader_without_its_tablespace_does_not_start_again(
    cluster: &Cluster,
    leader: &ClusterNode,
    replica: &ClusterNode,
) -> anyhow::Result<()> {
    cluster.wait_healthy(TIMEOUT).await?;
    leader.sql("checkpoint; insert into apart values (3)").await?;
    has_rows(replica, "1 2 3").await?;
    unmount(leader);
    let restart = leader.send("POST", "/restart", &json!({})).await?;
    anyhow::ensure!(restart.body.contains("mount its volume"), "{}", restart.body);
    leader.kill_postmaster();
    cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    has_rows(replica, "1 2 3").await?;
    cluster.wait_log(leader, "will be tried again: the tablespace directory", TIMEOUT).await?;
    anyhow::ensure!(leader.dir.join("space").read_dir()?.next().is_none(), "recovery has created files");
    let is_asked =
        async || Ok((leader.send("POST", "/reinitialize", &json!({})).await?.status == 200).then_some(()));
    until(TIMEOUT, "a new copy", is_asked).await?;
    has_rows(leader, "1 2 3").await
}

/// The replica would stream without an error, and lack the row after a switchover.
async fn a_replica_with_an_old_tablespace_does_not_start(
    cluster: &Cluster,
    leader: &ClusterNode,
    replica: &ClusterNode,
) -> anyhow::Result<()> {
    cluster.wait_healthy(TIMEOUT).await?;
    let mark = || {
        let mut bytes = [0; 64];
        rustix::fs::getxattr(replica.data().join("pg_tblspc"), "user.matriarch.mark", &mut bytes)
            .map(|_| bytes)
    };
    until(TIMEOUT, "a mark", async || Ok(Some(mark()?))).await?;
    shell(&replica.dir, "cp -a space snapshot");
    let copied = mark()?;
    leader.sql("insert into apart values (4)").await?;
    leader.checkpoint().await?;
    leader.sql("create table later ()").await?;
    cluster.wait_answer(replica, "select count(*) from later", "0", TIMEOUT).await?;
    replica.sql("checkpoint").await?;
    until(TIMEOUT, "a later mark", async || Ok((mark()? != copied).then_some(()))).await?;
    replica.kill();
    shell(&replica.dir, "mv space current && mv snapshot space");
    let earlier = replica.log().len();
    replica.start()?;
    wait_new_log(cluster, replica, earlier, "is older than the data directory").await;
    anyhow::ensure!(replica.postmaster().is_none(), "Postgres runs");
    shell(&replica.dir, "mv space snapshot && mv current space");
    has_rows(replica, "1 2 3 4").await?;

    // Kubernetes can do this under a running pod.
    shell(&replica.data(), "chmod g+rwxs .");
    replica.kill_postmaster();
    leader.sql("insert into apart values (5)").await?;
    has_rows(replica, "1 2 3 4 5").await?;

    // With the files of another server in the way, the new copy fails.
    replica.kill();
    shell(&replica.dir, &format!("mv {} lost && rm -f space.used-by", replica.data().display()));
    let earlier = replica.log().len();
    replica.start()?;
    wait_new_log(cluster, replica, earlier, "is not empty").await;
    let reinit = async || {
        let ran = cluster.matriarchctl(&["reinit", "demo", &replica.name, "--force", "--wait"]).await?;
        Ok(ran.out.contains("Waiting for").then_some(ran))
    };
    let ran = until(TIMEOUT, "a reinit", reinit).await?;
    anyhow::ensure!(ran.code == Some(1) && ran.out.contains("Reinitialize failed"), "{ran:?}");
    Ok(())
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
        Spec::like_patroni(2)
            .dcs(&json!({"ttl": 20}))
            .local(&users())
            .own("its data directories are mount points"),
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
        cluster.switch_over(leader, &json!({"leader": leader.name})).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        reinitialize(&cluster, leader, replicas[0]).await;
        anyhow::ensure!(!within(leader).join(&entry).exists(), "the quarantine was copied");
        let freed = free(&cluster, replicas[0], &entry).await?;
        anyhow::ensure!(freed.code == Some(0), "{freed:?}");
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}
