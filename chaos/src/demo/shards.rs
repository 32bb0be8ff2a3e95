//! `matriarch-chaos shards`: runs the statements of docs/src/operate/shards.md on three clusters. Then the leader of
//! one shard dies while clients write through the router.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Moment;
use serde_json::json;

use crate::cluster::spec::SUPERUSER_PASSWORD;
use crate::cluster::sql::SqlSession;
use crate::{Cluster, ClusterNode, Spec, until};

const PAGE: &str = include_str!("../../../docs/src/operate/shards.md");
const TIMEOUT: Duration = Duration::from_secs(120);
/// The first customer of the second shard, as on the page.
const BOUNDARY: u64 = 1_000_000;

/// What the client of one shard has seen.
#[derive(Debug, Default)]
struct ShardWrites {
    confirmed: BTreeSet<String>,
    errors: usize,
    longest_wait: Duration,
}

/// Inserts orders of one customer until `is_over`. `count` is the number of confirmed ones.
async fn write(
    router: &ClusterNode,
    customer: u64,
    count: &Cell<usize>,
    is_over: &Cell<bool>,
) -> anyhow::Result<ShardWrites> {
    let session = SqlSession::open(router.postgres, TIMEOUT).await?;
    let (mut seen, mut last) = (ShardWrites::default(), Moment::now());
    for id in (0_u64..).take_while(|_| !is_over.get()) {
        match session.rows(&format!("INSERT INTO orders VALUES ({customer}, {id}, 1)"), TIMEOUT).await {
            Ok(_) => {
                seen.confirmed.insert(id.to_string());
                (seen.longest_wait, last) = (seen.longest_wait.max(Moment::now().since(last)), Moment::now());
            }
            Err(_) => seen.errors += 1,
        }
        count.set(seen.confirmed.len());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(seen)
}

/// Plays the example, and returns its clusters: the two shards and the router. All are healthy.
///
/// # Errors
/// If a confirmed row is lost, or if a client of the other shard gets an error.
pub async fn run() -> anyhow::Result<[Cluster; 3]> {
    let spec = |scope: &str, count| {
        Spec { scope: scope.to_owned(), etcd: 0, ..Spec::like_patroni(count) }
            .dcs(&json!({"synchronous_mode": "quorum"}))
    };
    println!("starting the clusters shard1, shard2 and router");
    let (one, two) = (
        Cluster::healthy(spec("shard1", 3).own("it is shown")).await?,
        Cluster::start(spec("shard2", 3)).await?,
    );
    let router = Cluster::start(spec("router", 1)).await?;
    let mut blocks = PAGE.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (on_shard, on_router) = blocks.next().zip(blocks.next()).context("the page lacks its statements")?;
    let mut on_router = on_router.replace("PASSWORD", SUPERUSER_PASSWORD);
    for (shard, names) in [(&one, "db11,db12,db13"), (&two, "db21,db22,db23")] {
        shard
            .wait_healthy(TIMEOUT)
            .await?
            .sql(&on_shard.replace("'PASSWORD'", &format!("'{SUPERUSER_PASSWORD}'")))
            .await?;
        let servers = shard.servers();
        let hosts: Vec<String> = servers.iter().map(|server| server.ip().to_string()).collect();
        let port = servers.first().context("a shard has no members")?.port();
        on_router = on_router
            .replace(&format!("{names}', port '5432"), &format!("{}', port '{port}", hosts.join(",")));
    }
    let front = router.wait_healthy(TIMEOUT).await?;
    front.sql(&on_router).await?;

    let (counts, is_over) = ([Cell::new(0), Cell::new(0)], Cell::new(false));
    let progress = async || {
        let before = counts.each_ref().map(Cell::get);
        let has_grown = || counts.iter().zip(before).all(|(count, before)| count.get() > before + 50);
        until(TIMEOUT, "rows in both shards", async || Ok(has_grown().then_some(()))).await
    };
    let failover = async {
        progress().await?;
        let leader = one.wait_healthy(TIMEOUT).await?;
        println!("killing {}, the leader of shard1", leader.name);
        leader.kill();
        one.explain(progress().await)?;
        is_over.set(true);
        leader.start()
    };
    let [first, second] = &counts;
    let (first, second, ()) = tokio::try_join!(
        write(front, 1, first, &is_over),
        write(front, BOUNDARY, second, &is_over),
        failover
    )?;
    for (shard, seen) in [(&one, &first), (&two, &second)] {
        let rows = shard.wait_healthy(TIMEOUT).await?.sql("SELECT id FROM orders").await?;
        let lost = seen.confirmed.difference(&rows.into_iter().flatten().collect()).count();
        println!(
            "{}: {} rows confirmed, {lost} lost, {} errors, longest wait {:.2?}",
            shard.spec.scope,
            seen.confirmed.len(),
            seen.errors,
            seen.longest_wait
        );
        ensure!(lost == 0, "confirmed rows are lost");
    }
    ensure!(second.errors == 0, "the clients of shard2 have noticed the failover of shard1");
    Ok([one, two, router])
}
