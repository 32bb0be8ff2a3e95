//! Keeps clients behind PgBouncer from noticing a new primary (the section `pgbouncer`).
//!
//! Before a planned stop the old primary pauses PgBouncer, so new statements wait there (`pause`).
//! After a failure, any member does that (`leader_watch`). When a server takes writes, its daemon gives
//! PgBouncer its address and ends the pause (`link`). If that fails, any member ends it after
//! `pause_timeout`.
//!
//! The pool that each daemon runs (`pool`) is controlled in the same way as an outside PgBouncer.

mod address_file;
mod arrival;
mod leader_watch;
mod link;
mod member_addresses;
mod outside_settings;
pub(crate) mod pool;

use matriarch_config::NewAddress;
use matriarch_member::pgbouncer::ConsoleStates;
use tokio::task::JoinSet;

use self::link::PgBouncerLink;
pub use self::pool::{obstacle as pool_obstacle, program, stop as stop_pool};
use crate::background::Background;

/// Runs one task for each console. Changed settings start new tasks.
pub(crate) async fn control(background: Background) {
    let (pgbouncers, seen) = (&background.pgbouncers, &background.watched);
    let (mut changes, mut watches) = (pgbouncers.state.subscribe(), JoinSet::new());
    loop {
        let configs = changes.borrow_and_update().configs.clone();
        let mut tasks = JoinSet::new();
        pgbouncers.consoles.send_replace(ConsoleStates::default());
        if configs.is_empty() {
            watches = JoinSet::new();
        } else if watches.is_empty() {
            watches.spawn(leader_watch::watch_leader(seen.clone(), pgbouncers.state.clone()));
            watches.spawn(pgbouncers.clone().notice_crash());
        }
        for config in &configs {
            for console in config.consoles.clone() {
                let link = PgBouncerLink::new(config.clone(), console, background.clone());
                tasks.spawn(link.follow(changes.clone(), pgbouncers.consoles.clone()));
            }
            if let NewAddress::File(file) = &config.address {
                let (databases, problems) = (config.databases.clone(), background.problems.clone());
                tasks.spawn(address_file::keep_updated(file.clone(), databases, seen.clone(), problems));
            }
        }
        tokio::select! {
            _ = changes.wait_for(|state| state.configs != configs) => {}
            // The runner reports that, and begins again.
            Some(Err(_)) = tasks.join_next() => return,
            Some(Err(_)) = watches.join_next() => return,
        }
    }
}
