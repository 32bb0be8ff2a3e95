//! Tests a new primary before clients come (`matriarch.smoke_test`). Only a planned switchover is
//! tested, because then the old primary can go on if the test fails.

use std::time::Duration;

use matriarch_config::{NodeName, SmokeTestConfig, private_text};
use matriarch_dcs::{Failover, Moment};
use matriarch_member::log;
use matriarch_os::operator_command;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::roles::{CHECK_ROLE, open_check_session};
use tokio::task::JoinSet;

use crate::jobs::JobContext;
use crate::node::Node;

/// How long the old primary is asked to lead again. After that, clients are let in here.
const RETURN_TIME: Duration = Duration::from_secs(60);
/// Pause between two such requests. The old primary must start as a standby first.
const REQUEST_INTERVAL: Duration = Duration::from_secs(3);

/// How far the test is.
#[derive(Debug, Default, PartialEq, Eq)]
enum SmokeTestState {
    /// There is nothing to test. Clients may come.
    #[default]
    Idle,
    /// The test begins when this server takes writes.
    Due(NodeName),
    /// The test runs.
    Runs(NodeName),
    /// The test failed, and the old primary is asked to lead again.
    Failed { former: NodeName, why: String, until: Moment, again: Moment },
}

/// The test of a new primary.
#[derive(Debug, Default)]
pub struct SmokeTest {
    state: SmokeTestState,
    work: JoinSet<Result<(), String>>,
}

impl SmokeTest {
    /// Why clients must not come yet. Empty if they may.
    pub fn untested(&self) -> String {
        match &self.state {
            SmokeTestState::Idle => String::new(),
            SmokeTestState::Due(_) | SmokeTestState::Runs(_) => {
                "the smoke test has not passed yet".to_owned()
            }
            SmokeTestState::Failed { former, why, .. } => {
                format!("the smoke test failed ({why}), and {former} is asked to lead again")
            }
        }
    }

    /// Returns true if clients must wait.
    pub fn holds_clients(&self) -> bool {
        self.state != SmokeTestState::Idle
    }

    /// Returns when the test has ended. Pends while none runs.
    pub async fn ended(&mut self) {
        let done = match self.work.join_next().await {
            Some(done) => done.map_err(|error| error.to_string()).flatten(),
            None => return std::future::pending().await,
        };
        let SmokeTestState::Runs(former) = &self.state else { return };
        self.state = match done {
            Ok(()) => {
                tracing::info!("the smoke test has passed: clients may come");
                SmokeTestState::Idle
            }
            Err(why) => {
                tracing::error!("the smoke test failed, so {former} should lead again: {why}");
                let now = Moment::now();
                SmokeTestState::Failed { former: former.clone(), why, until: now + RETURN_TIME, again: now }
            }
        };
    }

    fn end(&mut self) {
        self.work.abort_all();
        self.state = SmokeTestState::Idle;
    }
}

impl Node {
    /// Called when this node has become the leader. If an operator asked the old leader to hand
    /// over, the new primary is tested.
    pub(crate) fn expect_smoke_test(&mut self) {
        self.hooks.smoke_test.end();
        let view = self.store.watched.borrow().view.clone();
        let Some(request) = view.as_ref().and_then(|view| view.failover.as_ref()) else { return };
        // A request with a reason is that of a member whose own test failed.
        let Failover { leader: Some(former), reason: None, .. } = &request.value else { return };
        let former = NodeName::new(former).ok().filter(|former| *former != self.config.settings.node.name);
        let tests = self.config.settings.postgres.hooks.smoke_test.is_some()
            && self.config.settings.cluster.standby_cluster.is_none();
        if let Some(former) = former.filter(|_| tests) {
            self.hooks.smoke_test.state = SmokeTestState::Due(former);
        }
    }

    /// Begins the test when Postgres takes writes, and asks the old primary to lead again after a
    /// failure.
    pub(crate) fn continue_smoke_test(&mut self, takes_writes: bool) {
        if self.hooks.smoke_test.state == SmokeTestState::Idle {
            return;
        }
        if self.lease.state.borrow().leading().is_none() {
            return self.hooks.smoke_test.end();
        }
        let context = self.context();
        match &mut self.hooks.smoke_test.state {
            SmokeTestState::Due(former) if takes_writes => {
                let Some(setting) = context.settings.postgres.hooks.smoke_test.clone() else {
                    return self.hooks.smoke_test.end();
                };
                tracing::info!("the smoke test begins");
                self.hooks.smoke_test.state = SmokeTestState::Runs(former.clone());
                self.hooks.smoke_test.work.spawn(async move { run(&setting, &context).await });
            }
            SmokeTestState::Failed { former, why, until, again } => {
                let now = Moment::now();
                if now >= *until {
                    tracing::error!(
                        target: log::CRITICAL,
                        "clients are let in although the smoke test failed ({why}), because {former} did not take over again \
                         within {RETURN_TIME:?}"
                    );
                    return self.hooks.smoke_test.end();
                }
                if now >= *again {
                    *again = now + REQUEST_INTERVAL;
                    let request = Failover {
                        leader: Some(context.settings.node.name.to_string()),
                        candidate: Some(former.to_string()),
                        site: None,
                        scheduled_at: None,
                        reason: Some(format!(
                            "the smoke test failed on {}: {why}",
                            context.settings.node.name
                        )),
                    };
                    self.hooks
                        .smoke_test
                        .work
                        .spawn(async move { request_switchover(&context, &request).await });
                }
                self.wakeup.at = self.wakeup.at.min(*again);
            }
            _ => {}
        }
    }
}

/// Asks for a switchover, unless a request already exists. A failed write is repeated later.
async fn request_switchover(context: &JobContext, request: &Failover) -> Result<(), String> {
    let open = context.view.failover.as_ref();
    if open.is_some_and(|open| open.value == *request) {
        return Ok(());
    }
    let written = context.dcs.write_failover(request, open.map(|open| open.revision)).await;
    written.map(drop).map_err(|error| error.to_string())
}

/// Runs the command and the SQL. Both must succeed within the time limit.
async fn run(setting: &SmokeTestConfig, context: &JobContext) -> Result<(), String> {
    let server = context.settings.local();
    if let Some(line) = &setting.command {
        let program = operator_command::program("matriarch.smoke_test.command", line);
        let program = program.map_err(|error| format!("{error:#}"))?;
        let program = program.env("PGHOST", server.host()).env("PGPORT", server.port().to_string());
        program.succeed(setting.timeout).await.map_err(|error| error.to_string())?;
    }
    let Some(sql) = &setting.sql else { return Ok(()) };
    let timeouts = SessionTimeouts { statement_timeout: setting.timeout, ..SessionTimeouts::default() };
    let admin = PostgresSession::open(&server, timeouts).await.map_err(|error| error.to_string())?;
    // The socket may let in only users of the system.
    let by_tcp = context.settings.local_at(context.settings.node.postgresql.listen.local_host());
    let session = open_check_session(&admin, &[server, by_tcp], timeouts)
        .await
        .map_err(|error| format!("{error:#}"))?;
    session.simple("SET search_path = \"$user\", public").await.map_err(|error| error.to_string())?;
    let rows = session.simple_within(sql, setting.timeout).await.map_err(|error| {
        let advice = if error.code() == Some("42501") {
            format!(": grant this right to {CHECK_ROLE}")
        } else {
            String::new()
        };
        private_text::mark(&error.to_string()) + &advice
    })?;
    let first = rows.first().and_then(|row| row.first());
    match first {
        Some(Some(value)) if value == "f" => Err(format!("{} returned false", private_text::mark(sql))),
        _ => Ok(()),
    }
}
