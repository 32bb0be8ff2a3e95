//! `bench --upgrade`: a major upgrade of three members, beside `pg_upgrade --link` alone and new copies of the
//! standbys.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Moment;
use serde_json::json;

use super::BenchArgs;
use crate::Cluster;
use crate::cluster::pgbouncer::{PgBouncer, section};
use crate::cluster::spec::{HaProgram, REPLICATION_PASSWORD};
use crate::cluster::user::RunAs;
use crate::cluster::{packages, process};
use crate::workload::applications::Applications;

const TIMEOUT: Duration = Duration::from_secs(3600);

/// Measures one upgrade to this major version in quorum mode, and prints the result.
pub(super) async fn play(args: &BenchArgs, to: u32) -> anyhow::Result<()> {
    let new =
        packages::find_major(to).with_context(|| format!("name Postgres {to} in MATRIARCH_POSTGRES_DIRS"))?;
    let settings = json!({"synchronous_mode": "quorum", "ttl": 10});
    let spec = args.spec(HaProgram::Matriarch);
    let cluster = Cluster::prepare(spec.dcs(&settings).local(&args.sizes.settings())).await?;
    let bouncer = PgBouncer::start(&cluster, 0, None, "query_wait_timeout = 0").await?;
    for node in &cluster.nodes {
        node.edit(&json!({"pgbouncer": section(&cluster, &[bouncer.address])}))?;
        node.edit(&json!({"pgbouncer": {"pause_timeout": TIMEOUT.as_secs()}}))?;
        node.start()?;
    }
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    args.sizes.fill(&cluster, leader).await?;
    let (copies, alone) = by_hand(&cluster, &new).await?;

    let (to, new) = (to.to_string(), new.display().to_string());
    let options = ["upgrade", "--to", &to, "--bin-dir", &new, "--all-standbys", "--force"];
    let command = cluster.controlling(&cluster.binary("matriarchctl"), &options)?;
    // The clients begin after the rehearsal. They would take its CPU time, which they leave to the real run.
    let clients = async {
        cluster.wait_log(leader, "upgrade check done", TIMEOUT).await?;
        let clients = Applications::start(leader, &[bouncer.address], 1).await?;
        cluster.wait_log(leader, "stopping Postgres for the upgrade", TIMEOUT).await?;
        let began = Moment::now();
        cluster.wait_log(leader, "collects statistics", TIMEOUT).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        let all = Moment::now().since(began).as_secs_f64();
        clients.work().await?;
        anyhow::Ok((all, clients.end().await))
    };
    let (printed, (all, seen)) =
        cluster.explain(tokio::try_join!(process::run(command, TIMEOUT), clients))?;
    let rows: BTreeSet<i64> =
        leader.sql("select id from orders").await?.concat().iter().flat_map(|id| id.parse()).collect();
    printed
        .lines()
        .filter(|line| line.contains("will wait") || line.contains("fetched"))
        .for_each(|line| println!("  {line}"));
    println!(
        "  writes waited {:.1} s; pg_upgrade --link alone took {alone:.1} s",
        seen.longest.as_secs_f64()
    );
    println!("  all three were upgraded after {all:.1} s; with two new copies after {:.1} s", alone + copies);
    println!("  {} failed statements, {} lost rows", seen.failed.len(), seen.acked.difference(&rows).count());
    ensure!(seen.acked.is_subset(&rows), "confirmed rows are lost");
    Ok(())
}

/// Returns the seconds for two copies at the same time, and for `pg_upgrade --link` of one of them.
async fn by_hand(cluster: &Cluster, new: &Path) -> anyhow::Result<(f64, f64)> {
    let (leader, user) = (cluster.wait_healthy(TIMEOUT).await?, RunAs::choose()?);
    let seconds = async |script: &str| {
        let mut shell = Command::new("sh");
        user.apply(&mut shell);
        shell
            .args(["-ec", script])
            .current_dir(&leader.dir)
            .env("OLD", &cluster.tools.postgres)
            .env("NEW", new);
        shell
            .env("FROM", format!("postgres://replicator@{}", leader.postgres))
            .env("PGPASSWORD", REPLICATION_PASSWORD);
        let began = Moment::now();
        process::run(shell, TIMEOUT).await.map(|_| Moment::now().since(began).as_secs_f64())
    };
    leader.checkpoint().await?;
    seconds("sync").await?;
    let copies = seconds(
        "$OLD/pg_basebackup -d $FROM -c fast -D one & $OLD/pg_basebackup -d $FROM -c fast -D two; wait $!",
    )
    .await?;
    let prepare = "echo local all all trust >one/pg_hba.conf; : >one/postgresql.conf; $OLD/postgres --single -D one postgres </dev/null
        rm -r two; $NEW/initdb -U postgres -E UTF8 --locale=C -k new; sync";
    seconds(prepare).await?;
    let alone = seconds("$NEW/pg_upgrade --link -U postgres -b $OLD -d one -D new").await?;
    seconds("rm -r one new; sync").await?;
    Ok((copies, alone))
}
