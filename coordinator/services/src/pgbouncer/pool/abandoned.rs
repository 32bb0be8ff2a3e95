//! Ends the pool of another member whose daemon is down, once it has old roles or cannot follow the leader.
//!
//! It would refuse a new role, and a driver tries no other host after a refusal. Its daemon starts it again.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::{Address, PgBouncerConfig};
use matriarch_dcs::Moment;
use matriarch_member::pgbouncer::console::{Console, ConsoleError};
use matriarch_member::pgbouncer::pools::control;
use tokio::sync::watch;

use super::INTERVAL;
use super::files::{
    VERSION_SETTING, {self},
};
use crate::background::Background;

/// How long a pool may differ. Its daemon may have lost only its record, and the leader needs a moment to give the pool
/// its address.
const TIMEOUT: Duration = Duration::from_secs(4);

/// What each pool must have now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    /// The digest of all that decides about logins.
    pub logins: String,
    /// The server for writers.
    pub primary: Address,
}

/// Runs as long as the daemon. `expected` is `None` while this member is not sure.
pub async fn keep_checking(background: &Background, expected: watch::Receiver<Option<Expected>>) {
    // The open consoles, and when each pool was last right.
    let mut known: BTreeMap<Address, (Console, Moment)> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (mut before, view, wanted) =
            (std::mem::take(&mut known), background.view(), expected.borrow().clone());
        let config = control(&background.snapshot.borrow(), &view);
        let (Some(wanted), Some(config)) = (wanted, config) else { continue };
        let has_daemon = |pool: &Address| view.members.values().any(|it| it.pool.as_ref() == Some(pool));
        for address in config.consoles.iter().filter(|pool| !has_daemon(pool)) {
            let opened = match before.remove(address) {
                Some(open) => Ok(open),
                None => Console::open(&config, address).await.map(|console| (console, Moment::now())),
            };
            // Its host may be down too.
            let Ok((console, right_at)) = opened else { continue };
            match fault(&console, &config, &wanted).await {
                Ok(None) => drop(known.insert(address.clone(), (console, Moment::now()))),
                Ok(Some(fault)) if Moment::now().since(right_at) >= TIMEOUT => {
                    tracing::warn!(
                        "the pool at {address} {fault}, and its daemon is down: ending it, so that clients take \
                         another host"
                    );
                    // It exits without an answer. If it stays, the next round finds it again.
                    let _ = console.run("SHUTDOWN").await;
                }
                Ok(Some(_)) => drop(known.insert(address.clone(), (console, right_at))),
                Err(_) => {}
            }
        }
    }
}

/// Returns what is wrong with a pool.
async fn fault(
    console: &Console,
    config: &PgBouncerConfig,
    wanted: &Expected,
) -> Result<Option<&'static str>, ConsoleError> {
    if files::logins_digest(&console.setting(VERSION_SETTING).await?).is_some_and(|it| it != wanted.logins) {
        return Ok(Some("has old roles or access rules"));
    }
    let mut targets = console.targets(config).await?.into_iter();
    let is_astray = targets.any(|(_, (host, port))| Address { host, port } != wanted.primary);
    Ok(is_astray.then_some("does not lead to the primary"))
}
