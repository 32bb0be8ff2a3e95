//! A REST server with one unchanging status, for measuring: prints its address, then the CPU
//! time that it used per request whenever a line arrives on standard input.
//! `cargo run --release -p matriarch-api --example rest_static`, then `wrk -c16 http://ADDRESS/primary`.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::server::{RestServer, ServerInputs, ServerSettings};
use matriarch_api::status::{LeaseStatus, NodeStatus, PostgresStatus, ServerInfo, StoreStatus, WalPosition};
use matriarch_dcs::{Epoch, Lsn, Moment, PostgresRole, PostgresState, WatchedView};
use tokio::sync::{mpsc, watch};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let later = Moment::now() + Duration::from_secs(86_400);
    let server = ServerInfo {
        started: "2026-11-20 07:00:39.805522+00:00".to_owned(),
        started_epoch: 1_795_158_039.805_522,
        version: 150_020,
        timeline: None,
        position: WalPosition::Primary(Lsn(50_331_744)),
        replication_state: None,
        senders: Vec::new(),
    };
    let unknown = NodeStatus::unknown("batman".to_owned(), matriarch_config::NodeName::new("node1")?);
    let status = NodeStatus {
        postgres: PostgresStatus {
            checked_at: later,
            state: PostgresState::Running,
            role: PostgresRole::Primary,
            writable: true,
            server: Some(server),
            ..unknown.postgres
        },
        lease: Some(LeaseStatus { epoch: Epoch(1), until: later }),
        store: StoreStatus { last_answer: Some((later, 1_795_158_110)), leader_known: true, ..unknown.store },
        last_cycle: later,
        ..unknown
    };
    let (_status, status) = watch::channel(Arc::new(status));
    let (_seen, seen) = watch::channel(WatchedView::default());
    let (node, _asked) = mpsc::channel(1);
    let listen = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:0".to_owned());
    let settings = ServerSettings { listen, ..ServerSettings::default() };
    let server = RestServer::bind(
        &settings,
        ServerInputs { status, seen, node, refresh: None, recent_decisions: Default::default() },
    )?;
    println!("{}", server.address()?);
    let (stop, stopped) = watch::channel(false);
    let thread = server.start(stopped)?;
    let mut line = String::new();
    while std::io::stdin().read_line(&mut line)? > 0 {
        let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        println!("{}.{:09} s of CPU", used.tv_sec, used.tv_nsec);
    }
    stop.send(true)?;
    thread.join().map_err(|_| "the server's thread panicked")?;
    Ok(())
}
