//! Finds the settings of an outside PgBouncer with which its clients get errors in a switchover.

use matriarch_config::{Address, PgBouncerConfig};
use matriarch_member::pgbouncer::console::{Console, ConsoleError};
use matriarch_member::pgbouncer::pause::session_pooling_warning;

/// What is wrong with the settings of one PgBouncer.
#[derive(Debug, Default)]
pub struct Findings {
    /// The worst problem, and what to do about it.
    pub problem: Option<(String, &'static str)>,
    /// The lines for the log.
    pub warnings: Vec<String>,
}

/// Checks the settings. `refused` is a command that PgBouncer has refused.
pub async fn check(
    console: &Console,
    config: &PgBouncerConfig,
    address: &Address,
    refused: Option<String>,
) -> Result<Findings, ConsoleError> {
    let mut problem = refused.map(|refused| (refused, "correct pgbouncer.databases in the node's file"));
    let connecting = console.connecting_in_pause(config).await?;
    if problem.is_none() && !connecting.is_empty() {
        let names = connecting.join(", ");
        let cause = format!("{names} has a min_pool_size, so PgBouncer can disconnect clients after a pause");
        problem = Some((cause, "set min_pool_size = 0"));
    }
    let mut warnings: Vec<_> =
        problem.iter().map(|(cause, advice)| format!("PgBouncer at {address}: {cause}: {advice}")).collect();
    let sessions = console.pooled_by_session(config).await?;
    if !sessions.is_empty() {
        let names = sessions.join(", ");
        let cause = format!("{names} has pool_mode = session, and a session cannot move to another server");
        problem =
            Some((cause, "set pool_mode = transaction, or leave this database out of pgbouncer.databases"));
        warnings.push(session_pooling_warning(address, &sessions));
    }
    if console.setting("tcp_user_timeout").await? == "0" {
        warnings.push(format!(
            "PgBouncer at {address} has tcp_user_timeout = 0: if the host of the primary loses its power, statements \
             that run there end only after minutes; set it to 5000"
        ));
    }
    Ok(Findings { problem, warnings })
}
