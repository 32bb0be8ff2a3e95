//! What the clients of one Postgres server do: the answer of `GET /activity`, and its summary for alerts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Shorter waits and idle transactions are normal. In seconds.
pub const NOTABLE: u64 = 2;
/// The `wait_event` of a commit that waits for a synchronous standby.
pub const SYNC_REP: &str = "SyncRep";

/// The activity of one server.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Activity {
    /// The sessions of clients and of autovacuum. The oldest transaction is first.
    pub sessions: Vec<Session>,
    /// The processes at the heads of the queues for locks. That of the longest queue is first.
    #[serde(default)]
    pub blockers: Vec<i32>,
    /// max_connections, without the reserved connections and that of the daemon.
    pub connections_max: u64,
    /// The statements with the highest mean time, from pg_stat_statements.
    pub statements: Vec<SlowStatement>,
    /// The tables with the most dead rows.
    pub tables: Vec<DeadRows>,
    /// The age of the oldest unfrozen transaction ID, by database.
    pub xid_ages: BTreeMap<String, u64>,
    /// Old prepared transactions, and what could not be read.
    pub notes: Vec<String>,
}

/// A row of `pg_stat_activity`. Durations are in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Session {
    /// Its process ID.
    pub pid: i32,
    /// When it connected, in microseconds since 1970.
    pub started: i64,
    /// False for autovacuum.
    pub is_client: bool,
    /// The role.
    pub user: String,
    /// The database.
    pub database: String,
    /// application_name.
    pub application: String,
    /// The address of the client; empty for the Unix socket.
    pub client: String,
    /// Such as `active` or `idle in transaction`.
    pub state: String,
    /// How long it has been in this state.
    pub state_seconds: u64,
    /// The age of its transaction; null if it has none.
    pub transaction_seconds: Option<u64>,
    /// The kind of lock that it waits for, or SyncRep; otherwise empty.
    pub waits_for: String,
    /// The sessions that it waits for. 0 is a prepared transaction. Only the 50 longest waits have this.
    pub blocked_by: Vec<i32>,
    /// Its current or last statement.
    pub query: String,
}

/// A row of `pg_stat_statements`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SlowStatement {
    /// How often it ran.
    pub calls: u64,
    /// Its mean time in milliseconds.
    pub mean_ms: f64,
    /// Its text.
    pub query: String,
}

/// A table that needs VACUUM.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeadRows {
    /// database.schema.table.
    pub table: String,
    /// The estimated number of dead rows.
    pub dead: u64,
    /// The estimated number of live rows.
    pub live: u64,
}

/// What may be shown of the sessions without a login. Durations are in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionSummary {
    /// The number of sessions that have waited for a lock for [`NOTABLE`] or longer.
    pub lock_waits: u64,
    /// The longest of these waits.
    pub longest_wait: u64,
    /// The age of the oldest transaction of a client.
    pub oldest_transaction: u64,
    /// The longest time that a session has been idle in a transaction.
    pub longest_idle: u64,
    /// What the waiting sessions wait for, as a sentence without a full stop.
    pub waits: Option<String>,
    /// True from when these waits have let no write transaction end, until they are over.
    pub is_stalled: bool,
}

/// The clients that wait in PgBouncer for a connection to Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PoolWaits {
    /// Their number.
    pub clients: u64,
    /// The longest wait, in seconds.
    pub longest: u64,
}

impl Session {
    /// True if it has an open transaction, and runs no statement.
    #[must_use]
    pub fn is_idle_in_transaction(&self) -> bool {
        self.state.starts_with("idle in transaction")
    }

    /// True if a client waits for a lock or a standby. Advisory locks and `CREATE INDEX CONCURRENTLY` wait by design.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.is_client && !["", "advisory", "virtualxid"].contains(&self.waits_for.as_str())
    }
}

impl std::fmt::Display for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let known = [&self.user, &self.database, &self.application, &self.client]
            .into_iter()
            .filter(|text| !text.is_empty());
        let owner = if self.is_client {
            known.cloned().collect::<Vec<_>>().join(", ")
        } else {
            "autovacuum".to_owned()
        };
        write!(f, "session {} ({owner}), {} for {} s", self.pid, self.state, self.state_seconds)
    }
}

impl Activity {
    /// Returns the session with this process ID.
    #[must_use]
    pub fn session(&self, pid: i32) -> Option<&Session> {
        self.sessions.iter().find(|session| session.pid == pid)
    }

    /// Returns each process at the head of a queue for locks, with the sessions behind it. The longest queue is first.
    #[must_use]
    pub fn blockers(&self) -> Vec<(i32, Vec<&Session>)> {
        let waiting: BTreeMap<i32, &Session> =
            self.sessions.iter().filter(|one| !one.blocked_by.is_empty()).map(|one| (one.pid, one)).collect();
        let mut queues: BTreeMap<i32, Vec<&Session>> = BTreeMap::new();
        for session in waiting.values() {
            // A deadlock is a circle.
            let (mut seen, mut next) = (BTreeSet::new(), session.blocked_by.clone());
            while let Some(pid) = next.pop() {
                match waiting.get(&pid) {
                    _ if !seen.insert(pid) => {}
                    Some(before) => next.extend(&before.blocked_by),
                    None => queues.entry(pid).or_default().push(session),
                }
            }
        }
        let mut queues = Vec::from_iter(queues);
        queues.sort_by_key(|(_, queue)| Reverse(queue.len()));
        queues
    }

    /// Returns the sessions of clients, grouped by user and application. The largest group is first.
    #[must_use]
    pub fn connections(&self) -> Vec<Vec<&Session>> {
        let mut groups: BTreeMap<_, Vec<&Session>> = BTreeMap::new();
        for session in self.sessions.iter().filter(|session| session.is_client) {
            groups.entry((&session.user, &session.application)).or_default().push(session);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|group| Reverse(group.len()));
        groups
    }

    /// Returns the summary. One reading cannot show a stall, so `is_stalled` is false.
    #[must_use]
    pub fn summary(&self) -> SessionSummary {
        let clients = self.sessions.iter().filter(|session| session.is_client);
        let is_notable = |one: &&Session| one.is_held_up() && one.state_seconds >= NOTABLE;
        let (commits, locks): (Vec<&Session>, Vec<_>) =
            clients.clone().filter(is_notable).partition(|one| one.waits_for == SYNC_REP);
        let count = |all: &[&Session]| {
            if all.len() == 1 { "1 session is".to_owned() } else { format!("{} sessions are", all.len()) }
        };
        let head = self.blockers().into_iter().find(|(_, queue)| queue.iter().any(is_notable));
        let waits = match head {
            _ if !commits.is_empty() => {
                Some(format!("{} waiting for a synchronous standby", count(&commits)))
            }
            Some((0, _)) => {
                Some(format!("{} waiting for a lock held by a prepared transaction", count(&locks)))
            }
            Some((pid, _)) => Some(format!("{} waiting for a lock held by session {pid}", count(&locks))),
            None => (!locks.is_empty()).then(|| format!("{} waiting for a lock", count(&locks))),
        };
        SessionSummary {
            lock_waits: locks.len() as u64,
            longest_wait: locks.iter().map(|one| one.state_seconds).max().unwrap_or_default(),
            oldest_transaction: clients
                .clone()
                .filter_map(|one| one.transaction_seconds)
                .max()
                .unwrap_or_default(),
            longest_idle: clients
                .filter(|one| one.is_idle_in_transaction())
                .map(|one| one.state_seconds)
                .max()
                .unwrap_or_default(),
            waits,
            is_stalled: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(pid: i32, lock: &str, blocked_by: &[i32]) -> Session {
        Session {
            pid,
            is_client: true,
            state_seconds: 9,
            waits_for: lock.to_owned(),
            blocked_by: blocked_by.to_vec(),
            ..Session::default()
        }
    }

    #[test]
    fn the_head_of_a_queue_is_named() {
        let waits = |sessions: &[Session]| {
            Activity { sessions: sessions.to_vec(), ..Activity::default() }.summary().waits
        };
        let behind_ddl = [waiting(3, "relation", &[2]), waiting(2, "relation", &[1]), waiting(1, "", &[])];
        assert_eq!(waits(&behind_ddl).unwrap(), "2 sessions are waiting for a lock held by session 1");
        assert_eq!(
            waits(&[waiting(1, "tuple", &[2]), waiting(2, "tuple", &[1])]).unwrap(),
            "2 sessions are waiting for a lock"
        );
        assert!(waits(&[waiting(1, "relation", &[0])]).unwrap().ends_with("a prepared transaction"));
        assert_eq!(waits(&[waiting(2, "advisory", &[1])]), None);
    }
}
