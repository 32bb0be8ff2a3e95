//! A client that creates, shortens, rewrites and drops files all the time, and makes each member compare its files.

use std::net::SocketAddr;
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;

use crate::cluster::sql::SqlSession;

const PAUSE: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The error of a damaged page. The member then verifies all its files.
const ALARM: &str = "do $$ begin raise using errcode = 'XX001'; end $$";
/// Each list of steps is one change. `T` is the name of a table.
const CHANGES: [&[&str]; 10] = [
    &["insert into T select generate_series(1, 3000)"],
    &["delete from T", "vacuum T"],
    &[
        "insert into T select generate_series(1, 3000)",
        "vacuum freeze T",
        "delete from T where id > 900",
        "vacuum T",
    ],
    &["truncate T"],
    &["drop table T"],
    &["vacuum full T"],
    &["reindex table T"],
    &["begin; select from T for key share; savepoint s; update T set pad = 'x' where id < 99; commit"],
    &["begin; truncate T; insert into T values (1); rollback"],
    &["checkpoint"],
];
/// Changes that take long, and are made rarely.
const RARE: [&[&str]; 2] =
    [&["vacuum full pg_class"], &["drop database if exists churn with (force)", "create database churn"]];

/// Runs on one server until `stop`. A standby refuses the changes.
pub async fn run(server: SocketAddr, mut random: Rng, stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        // Faults end sessions, and the next one goes on.
        let _ = use_session(server, &mut random, &stop).await;
        tokio::time::sleep(PAUSE * 20).await;
    }
}

async fn use_session(
    server: SocketAddr,
    random: &mut Rng,
    stop: &watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let session = SqlSession::open(server, TIMEOUT).await?;
    let _ = session.rows(ALARM, TIMEOUT).await;
    for _ in 0..100 {
        let table = format!("churn_{}", random.u8(..8));
        let create =
            "create table if not exists T (id int, pad text); create index if not exists T_id on T (id)";
        let steps = if random.u8(..100) == 0 { random.choice(RARE) } else { random.choice(CHANGES) };
        for step in [create].iter().chain(steps.unwrap_or_default()) {
            session.rows(&step.replace('T', &table), TIMEOUT).await?;
        }
        if *stop.borrow() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
