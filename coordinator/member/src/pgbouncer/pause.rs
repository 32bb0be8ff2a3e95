//! Pauses PgBouncer before the primary is stopped on purpose: open transactions end, and new
//! statements wait.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::{Address, NewAddress, PgBouncerConfig};
use matriarch_dcs::Moment;
use matriarch_postgres::PostgresSession;
use tokio::task::JoinSet;

use super::console::{Console, ConsoleError, REST_TIMEOUT};
use super::{LocalServerRole, PgBouncers};

/// A transaction that has been open for this time counts as long.
const LONG_TRANSACTION: Duration = Duration::from_millis(20);
/// The pause begins at most this much later because of long transactions.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// It begins at most this much later because PgBouncer logs in to the server.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the server is asked for long transactions, and PgBouncer for logins.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// The stop was refused, because clients kept transactions open (`on_transaction_timeout`).
#[derive(Debug, thiserror::Error)]
#[error(
    "transactions of PgBouncer's clients were still open after {0:?}: end them and try again, or set pgbouncer.on_transaction_timeout: continue"
)]
pub struct OpenTransactions(Duration);

/// One PgBouncer, with a connection for each command that pauses it.
struct PreparedPause {
    config: PgBouncerConfig,
    address: Address,
    consoles: Vec<(Console, String)>,
    /// The same for the session pools of a member. Their pause only makes new sessions wait, and is not awaited.
    session_consoles: Vec<(Console, String)>,
    /// One more connection, for other commands.
    spare: Console,
}

fn each_console(configs: &[PgBouncerConfig]) -> impl Iterator<Item = (&PgBouncerConfig, &Address)> {
    configs.iter().flat_map(|config| config.consoles.iter().map(move |address| (config, address)))
}

impl PgBouncers {
    /// True from [`Self::pause`] until the primary has stopped.
    pub fn is_paused_for_stop(&self) -> bool {
        self.state.borrow().is_paused_for_stop
    }

    /// Returns how long clients can wait without an error, and the setting that says so. `None` without PgBouncer.
    pub async fn longest_pause(&self) -> Option<(Duration, String)> {
        let configs = self.state.borrow().configs.clone();
        let mut limits: Vec<_> = configs
            .iter()
            .map(|config| (config.pause_timeout, "pgbouncer.pause_timeout".to_owned()))
            .collect();
        for (config, address) in each_console(&configs) {
            let read = async { Console::open(config, address).await?.setting("query_wait_timeout").await };
            let limit = read.await.ok().and_then(|text| Duration::try_from_secs_f64(text.parse().ok()?).ok());
            let setting = format!("query_wait_timeout of PgBouncer at {address}");
            limits.extend(limit.filter(|limit| !limit.is_zero()).map(|limit| (limit, setting)));
        }
        limits.into_iter().min()
    }

    /// Lets the clients of all PgBouncers wait, if the local server is the primary. A PgBouncer that
    /// cannot be paused is only logged: its clients get errors. The pause ends when a server takes
    /// writes, also if this one just goes on. `session` leads to the local server.
    ///
    /// # Errors
    /// [`OpenTransactions`] after `transaction_timeout`, if the settings say so and the stop is
    /// `refusable`.
    pub async fn pause(
        &self,
        refusable: bool,
        session: Option<&PostgresSession>,
    ) -> Result<(), OpenTransactions> {
        let state = self.state.borrow().clone();
        let is_primary = matches!(state.server, LocalServerRole::Primary | LocalServerRole::Stopping);
        // Both kinds of PgBouncer have their times from the same section.
        let (Some(config), true) = (state.configs.first(), is_primary) else { return Ok(()) };
        // First connect to all of them: one that is silent must not make the clients of the others
        // wait.
        let mut opening = JoinSet::new();
        for (config, address) in each_console(&state.configs) {
            let (config, address) = (config.clone(), address.clone());
            opening.spawn(async move {
                let opened = prepare(config, &address).await;
                (address, opened)
            });
        }
        let mut ready = Vec::new();
        while let Some(Ok((address, opened))) = opening.join_next().await {
            match opened {
                Ok(prepared) => ready.push(prepared),
                Err(error) => warn_not_paused(&address, &error),
            }
        }
        if let Some(session) = session.filter(|_| ready.iter().any(|it| !it.consoles.is_empty())) {
            wait_for_long_transactions(session).await;
        }
        wait_for_logins(&ready).await;
        self.state.send_modify(|state| {
            state.set_role(LocalServerRole::Stopping);
            state.is_paused_for_stop = true;
        });
        let (mut pausing, limit) = (JoinSet::new(), config.transaction_timeout);
        for PreparedPause { config, address, consoles, session_consoles, spare } in ready {
            pausing.spawn(async move {
                let paused = pause(consoles, limit).await;
                if config.address == NewAddress::Managed {
                    // Only now, because PgBouncer answers no `PAUSE` while any paused database has a session.
                    let _ = pause(session_consoles, REST_TIMEOUT).await;
                    spare.pause_the_rest().await;
                }
                (address, paused)
            });
        }
        let mut open = Vec::new();
        while let Some(Ok((address, paused))) = pausing.join_next().await {
            match paused {
                Ok(true) => tracing::info!("clients of PgBouncer at {address} wait for the next primary"),
                Ok(false) => open.push(address.to_string()),
                Err(error) => warn_not_paused(&address, &error),
            }
        }
        match open.as_slice() {
            [] => Ok(()),
            _ if refusable && config.gives_up => Err(OpenTransactions(limit)),
            _ => {
                let places = open.join(", ");
                tracing::warn!(
                    "transactions through PgBouncer at {places} were open for longer than {limit:?}: they fail now"
                );
                Ok(())
            }
        }
    }
}

/// Returns when no long transaction is open or all of them will end soon, at the latest after [`LONGEST_DELAY`].
/// Clients work meanwhile. In the pause, all of them would wait until the last transaction has ended.
async fn wait_for_long_transactions(session: &PostgresSession) {
    let query = "SELECT pid, (1000 * EXTRACT(epoch FROM pg_catalog.now() - xact_start))::bigint \
         FROM pg_catalog.pg_stat_get_activity(NULL) WHERE backend_type = 'client backend' AND xact_start IS NOT NULL";
    let read = |row: &Vec<Option<String>>| match row.as_slice() {
        [Some(pid), Some(age)] => Some((pid.parse().ok()?, Duration::from_millis(age.parse().ok()?))),
        _ => None,
    };
    let (began, mut long) = (Moment::now(), LongTransactions::default());
    while let Ok(rows) = session.simple(query).await {
        let waited = Moment::now().since(began);
        if waited >= LONGEST_DELAY || long.end_soon(waited, rows.iter().filter_map(read)) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns when no PgBouncer logs in to the server, at the latest after [`LOGIN_TIMEOUT`]. A pause cancels a login.
/// PgBouncer counts it as failed, and disconnects clients after the pause
/// (chaos/findings/pgbouncer-login-in-a-pause.sh).
async fn wait_for_logins(ready: &[PreparedPause]) {
    let deadline = Moment::now() + LOGIN_TIMEOUT;
    let mut consoles: Vec<_> = ready.iter().map(|it| (&it.spare, &it.config)).collect();
    while Moment::now() < deadline {
        let (mut logins, mut answering) = (0, Vec::new());
        for entry @ (console, config) in consoles {
            // The `PAUSE` reports a console that does not answer.
            if let Ok(count) = console.sum("SHOW POOLS", &["sv_login"], config).await {
                logins += count;
                answering.push(entry);
            }
        }
        if logins == 0 {
            return;
        }
        consoles = answering;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Estimates when the long transactions end. Applications repeat their work, so each one is expected to last as long
/// as the last one that ended.
#[derive(Debug, Default)]
struct LongTransactions {
    /// The age of each open one, by the process ID of its backend.
    open: BTreeMap<u32, Duration>,
    /// The length of the last one that ended.
    last_length: Option<Duration>,
    /// When it ended, counted from the beginning of the wait.
    last_end: Duration,
}

impl LongTransactions {
    /// Notes the age of each open transaction. Returns true if this is a good moment for the pause.
    fn end_soon(&mut self, waited: Duration, ages: impl Iterator<Item = (u32, Duration)>) -> bool {
        let open: BTreeMap<_, _> = ages.filter(|(_, age)| *age >= LONG_TRANSACTION).collect();
        let ended = self.open.iter().filter(|(pid, before)| open.get(pid).is_none_or(|age| age < *before));
        if let Some(length) = ended.map(|(_, age)| *age).max() {
            (self.last_length, self.last_end) = (Some(length), waited);
        }
        self.open = open;
        // The longer the wait, the more is accepted: a better moment may never come.
        let tolerance = LONG_TRANSACTION + waited / 20;
        // A client may have begun its next long transaction, which still looks like a short one.
        let may_miss_one = waited < self.last_end + LONG_TRANSACTION * 2
            && self.last_length.is_none_or(|length| length > LONG_TRANSACTION + tolerance);
        let ends_soon =
            |age: &Duration| self.last_length.is_some_and(|length| length.abs_diff(*age) <= tolerance);
        !may_miss_one && self.open.values().all(ends_soon)
    }
}

fn warn_not_paused(address: &Address, error: &ConsoleError) {
    tracing::warn!(
        "PgBouncer at {address} is not paused for all databases, so clients can get errors: {error}"
    );
}

/// Opens a spare connection, and one for each command that pauses a database of this cluster. A `PAUSE` waits for open
/// transactions, and its connection takes no other command until then.
async fn prepare(config: PgBouncerConfig, address: &Address) -> Result<PreparedPause, ConsoleError> {
    let spare = Console::open(&config, address).await?;
    // `PAUSE` would wait for the end of each session.
    let sessions = spare.pooled_by_session(&config).await?;
    let (awaited, mut others) = (spare.pause_commands(&config, &sessions).await?, Vec::new());
    if config.address == NewAddress::Managed {
        others = spare.pause_commands(&config, &[]).await?;
        others.retain(|command| !awaited.contains(command));
    } else if !sessions.is_empty() {
        tracing::warn!("{}", session_pooling_warning(address, &sessions));
    }
    let consoles = open_each(&config, address, awaited).await?;
    let session_consoles = open_each(&config, address, others).await?;
    Ok(PreparedPause { config, address: address.clone(), consoles, session_consoles, spare })
}

/// Opens a connection for each command.
async fn open_each(
    config: &PgBouncerConfig,
    address: &Address,
    commands: Vec<String>,
) -> Result<Vec<(Console, String)>, ConsoleError> {
    let mut opening = JoinSet::new();
    for command in commands {
        let (config, address) = (config.clone(), address.clone());
        opening
            .spawn(async move { Console::open(&config, &address).await.map(|console| (console, command)) });
    }
    let mut consoles = Vec::new();
    while let Some(Ok(opened)) = opening.join_next().await {
        consoles.push(opened?);
    }
    Ok(consoles)
}

/// The warning about databases that cannot be paused.
pub fn session_pooling_warning(address: &Address, databases: &[String]) -> String {
    format!(
        "PgBouncer at {address} has pool_mode = session for {}: a session cannot move to another server, so each switchover \
         disconnects its clients; set pool_mode = transaction if the application allows it",
        databases.join(", ")
    )
}

/// Runs these commands together, because each of them waits for open transactions. Returns false if
/// some did not end in time.
async fn pause(consoles: Vec<(Console, String)>, limit: Duration) -> Result<bool, ConsoleError> {
    let mut pausing = JoinSet::new();
    for (console, command) in consoles {
        pausing.spawn(async move { console.run_within(&command, limit).await.map(drop) });
    }
    let (mut in_time, mut failed) = (true, None);
    while let Some(Ok(done)) = pausing.join_next().await {
        match done {
            Ok(()) => {}
            Err(ConsoleError::TimedOut(_)) => in_time = false,
            // An operator has paused it before.
            Err(ConsoleError::Refused(_, reason)) if reason.contains("already") => {}
            Err(error) => failed = Some(error),
        }
    }
    match failed {
        // An open transaction can refuse the stop, so it counts more than a wrong name.
        Some(error) if in_time => Err(error),
        _ => Ok(in_time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when the pause begins. `ages` has the open transactions at a time. All values are milliseconds.
    fn pause_time(ages: impl Fn(u64) -> Vec<(u32, u64)>) -> Option<u64> {
        let mut long = LongTransactions::default();
        (0..1000).step_by(5).find(|now| {
            let ages = ages(*now).into_iter().map(|(pid, age)| (pid, Duration::from_millis(age)));
            long.end_soon(Duration::from_millis(*now), ages)
        })
    }

    #[test]
    fn the_pause_begins_shortly_before_repeated_transactions_end() {
        for length in [100, 300] {
            for phase in 0..length {
                let age = |now, client: u32| (now + phase + u64::from(client) * 5) % (length + 10);
                let open = |now| {
                    (0..3).map(move |client| (client, age(now, client))).filter(|(_, age)| *age < length)
                };
                let begin = pause_time(|now| open(now).collect()).unwrap();
                assert!(open(begin).all(|(_, age)| age > length * 6 / 10), "{length}, {phase}: {begin}");
            }
        }
    }

    #[test]
    fn only_long_transactions_delay_the_pause() {
        assert_eq!(pause_time(|now| vec![(1, now % 15)]), Some(40));
        assert_eq!(pause_time(|now| vec![(1, now % 30)]), Some(30));
        assert_eq!(pause_time(|now| if now < 500 { vec![(1, now)] } else { vec![] }), Some(540));
        assert_eq!(pause_time(|now| vec![(1, now % 100), (2, now + 5000)]), None);
    }
}
