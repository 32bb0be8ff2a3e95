//! Takes over a running server that matriarch did not start: finds it, tests the logins, and marks
//! it as managed. The decision is in `matriarch_core::bootstrap::takeover`.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::Credentials;
use matriarch_config::quoting::{identifier, literal};
use matriarch_dcs::Moment;
use matriarch_member::change::lock_out::hba_refusal;
use matriarch_member::settings::{Settings, source};
use matriarch_os::program::Program;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::{
    ConnectTarget, Conninfo, Paths, conf, initdb, parameters, process, run_blocking, start_check,
};
use tokio::task::JoinSet;

use crate::lease::error_chain;
use crate::node::Node;
use crate::node::decisions::SavedMemory;
use crate::node::foreign_start::disable_debian_service;

/// Delay before failed logins are tested again, because each one writes a line to the server log.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns true if a running server was never managed by matriarch or Patroni. A managed server may
/// have to be stopped, because another member can be leader now.
pub fn is_new(paths: &Paths, scope: &str) -> bool {
    // If this cannot be determined, the server counts as managed.
    let runs = matches!(process::find(paths), Ok(process::FoundProcesses::Running(_)));
    let led = || {
        let saved = SavedMemory::load(paths, scope);
        saved.unreadable.is_some() || saved.memory().store.known.led.is_some()
    };
    // Matriarch and Patroni pass this option on the command line. Operators write it into a file.
    let options = std::fs::read_to_string(paths.data_dir.join("postmaster.opts")).unwrap_or_default();
    let started = options.contains(&format!("\"--cluster_name={scope}\""));
    runs && !started && !source::is_managed(paths) && !led()
}

/// The state of the takeover.
#[derive(Debug, Default)]
pub struct Takeover {
    /// The takeover is not finished.
    pending: bool,
    /// The problems of the last test. `None` before the first test.
    found: Option<Vec<String>>,
    tasks: JoinSet<Vec<String>>,
    retry_at: Moment,
}

impl Takeover {
    /// `pending` is true for a server that must be taken over.
    pub fn new(pending: bool) -> Self {
        Self { pending, ..Self::default() }
    }

    /// Returns true if the server is not managed yet.
    pub fn is_pending(&self) -> bool {
        self.pending
    }

    /// The state for decisions.
    pub fn state(&self) -> Option<matriarch_core::TakeoverState> {
        let obstacle = match &self.found {
            None => Some("its logins are tried first".to_owned()),
            Some(found) => (!found.is_empty()).then(|| found.join("; ")),
        };
        self.pending.then_some(matriarch_core::TakeoverState { obstacle })
    }

    /// Starts the tests again, because the settings have changed.
    pub fn restart_checks(&mut self) {
        // After the takeover, the task creates the missing roles. It must not be cancelled.
        if self.pending {
            (self.tasks, self.retry_at) = (JoinSet::new(), Moment::default());
        }
    }

    fn try_logins(&mut self, settings: &Arc<Settings>) {
        let proven = self.found.as_ref().is_some_and(Vec::is_empty);
        if proven || !self.tasks.is_empty() || Moment::now() < self.retry_at {
            return;
        }
        let settings = Arc::clone(settings);
        self.tasks.spawn(async move { check_logins(&settings).await.obstacles });
    }

    /// Returns when a test has ended. Pends while there is none.
    pub async fn next(&mut self) {
        match self.tasks.join_next().await {
            Some(ended) => {
                self.retry_at = Moment::now() + RETRY_DELAY;
                self.found = ended.ok().or(self.found.take());
            }
            None => std::future::pending().await,
        }
    }
}

impl Node {
    /// Tests the logins of the server. A standby is taken over when they work, a primary when this
    /// node has the leader lease.
    pub(crate) fn check_takeover(&mut self) {
        if !self.postgres.takeover.pending {
            return;
        }
        self.postgres.takeover.try_logins(&self.config.settings);
        let standby =
            self.postgres.instance.last_status().is_some_and(|(_, server_status)| server_status.in_recovery);
        let proven = self.postgres.takeover.found.as_ref().is_some_and(Vec::is_empty);
        let leads = self.lease.state.borrow().leading().is_some();
        if leads || (standby && proven) {
            match self.mark_taken_over() {
                Ok(()) => self.finish_takeover(),
                Err(error) => tracing::error!("{error:#}"),
            }
        }
    }

    /// Marks the server as managed before it can become leader. A later run then knows that another
    /// member may have been promoted since.
    pub(crate) fn mark_taken_over(&self) -> anyhow::Result<()> {
        let (paths, document) = (&self.config.settings.paths, &self.config.settings.cluster.in_force);
        source::mark_managed(paths, document)
            .with_context(|| format!("{} cannot be marked as the cluster's", paths.data_dir.display()))
    }

    /// Finishes the takeover.
    pub(crate) fn finish_takeover(&mut self) {
        tracing::info!("took over the running server");
        self.postgres.takeover = Takeover::default();
        let settings = Arc::clone(&self.config.settings);
        self.postgres.takeover.tasks.spawn(async move {
            let paths = settings.paths.clone();
            disable_debian_service(paths.clone()).await;
            // A clone copies these files, even if the configuration is in another directory.
            let saved = run_blocking(move || conf::save_copies(&paths).map_err(std::io::Error::other)).await;
            if let Err(error) = saved {
                tracing::warn!("the configuration was not copied into the data directory: {error}");
            }
            create_missing_roles(&settings).await;
            Vec::new()
        });
    }
}

/// Timeout for one login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A slot that does not exist. The request to drop it needs a replication login, but changes
/// nothing.
const NO_SLOT: &str = "matriarch_tries_its_login";

/// The problems that were found.
#[derive(Debug, Default)]
pub struct LoginProblems {
    /// Problems that keep this node from leading with the server, with advice.
    pub obstacles: Vec<String>,
    /// Problems that keep other members from copying the server, with advice.
    pub advice: Vec<String>,
    /// Roles that a takeover creates, with advice.
    pub missing_roles: Vec<String>,
}

/// The attributes of a role.
struct RoleAttributes {
    login: bool,
    replication: bool,
}

/// Tests each login in the way the cluster uses it.
pub async fn check_logins(settings: &Settings) -> LoginProblems {
    let mut found = LoginProblems::default();
    found.obstacles.extend(parameters::version_mismatch(&settings.paths, settings.version));
    let session = match PostgresSession::open(&settings.local(), SessionTimeouts::default()).await {
        Ok(session) => session,
        Err(error) => {
            found.obstacles.push(login_failure(settings, &error));
            return found;
        }
    };
    if let Err(error) = check_roles(settings, &session, &mut found).await {
        found.obstacles.push(format!("the server did not report its roles: {}", error_chain(&error)));
    }
    found
}

fn login_failure(settings: &Settings, error: &QueryError) -> String {
    let target = settings.local();
    match (error.refused_login(), error.login_advice()) {
        (Some(why), Some(advice)) => format!("{} cannot log in ({why}): {advice}", target.login().user),
        (Some(why), None) => wrong_password("superuser", &target.login().user, &why),
        (None, _) => format!(
            "{}; correct postgresql.listen, or unix_socket_directories if use_unix_socket is on",
            error_chain(error)
        ),
    }
}

fn wrong_password(key: &str, role: &str, why: &str) -> String {
    format!(
        "{role} cannot log in ({why}): write the password that this role has now into postgresql.authentication.{key} and reload, or \
         give it the one that is configured there (ALTER ROLE {} PASSWORD '...')",
        identifier(role)
    )
}

async fn check_roles(
    settings: &Settings,
    session: &PostgresSession,
    found: &mut LoginProblems,
) -> Result<(), QueryError> {
    let postgresql = &settings.node.postgresql;
    let superuser = &postgresql.roles.superuser.username;
    let rows = session
        .simple("SELECT current_setting('is_superuser'), current_setting('config_file'), pg_is_in_recovery()")
        .await?;
    let row = rows.into_iter().next().unwrap_or_default();
    let column = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    if column(0) != "on" {
        found.obstacles.push(format!(
            "{superuser} is not a superuser: ALTER ROLE {} SUPERUSER, or name another role in \
             postgresql.authentication.superuser",
            identifier(superuser)
        ));
        return Ok(());
    }
    found.obstacles.extend(configured_elsewhere(settings, Path::new(&column(1))));
    let conf = settings.primary_conf();
    found.obstacles.extend(hba_refusal(settings, &conf, true));
    if column(2) == "t" {
        // The other roles log in to the primary.
        return Ok(());
    }
    if let Some(why) = start_check::too_low_for_the_data(session, &conf.parameters).await {
        found.obstacles.push(format!(
            "it would not start again with the settings of the cluster, where {why}; or write the value that the server has now \
             into bootstrap.dcs.postgresql.parameters, and restart matriarch"
        ));
    }
    let replication = &postgresql.roles.replication;
    match role(session, &replication.username).await? {
        None => found.missing_roles.push(missing(replication, "REPLICATION LOGIN")),
        Some(role) if !role.replication || !role.login => found.obstacles.push(format!(
            "{} may not replicate: ALTER ROLE {} LOGIN REPLICATION",
            replication.username,
            identifier(&replication.username)
        )),
        Some(_) => found.obstacles.extend(refused_replication(settings).await),
    }
    if !will_replicate_over_network(settings)
        && !replicates_over_network(session, &replication.username).await?
    {
        found.advice.push(format!(
            "no line of pg_hba.conf lets {0} in from other hosts: add \"host replication {0} NETWORK scram-sha-256\" to \
             postgresql.pg_hba, and reload",
            replication.username
        ));
    }
    let (key, other) = match &postgresql.roles.rewind {
        Some(rewind) => ("rewind", rewind),
        None => ("superuser", &postgresql.roles.superuser),
    };
    match role(session, &other.username).await? {
        None => found.missing_roles.push(missing(other, "LOGIN")),
        Some(_) => {
            let address = &settings.server.address;
            let login = PostgresSession::open(
                &settings.remote(&address.host, address.port),
                SessionTimeouts::default(),
            )
            .await;
            let refused = login.err().and_then(|error| error.refused_login());
            // Ignore refusals by `pg_hba.conf`, because other members connect from other addresses.
            let refused = refused.filter(|why| !why.contains("pg_hba.conf"));
            found.obstacles.extend(refused.map(|why| wrong_password(key, &other.username, &why)));
        }
    }
    Ok(())
}

/// Reports that the server uses another configuration directory.
fn configured_elsewhere(settings: &Settings, file: &Path) -> Option<String> {
    let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let dir = file.parent()?;
    let differs = real(dir) != real(settings.paths.config_dir());
    (differs && settings.node.postgresql.conf.custom_conf.is_none())
        .then(|| format!("its configuration is in {0}: write postgresql.config_dir: {0}", dir.display()))
}

fn missing(role: &Credentials, rights: &str) -> String {
    format!(
        "the role {} is missing: matriarch creates it when it takes the server over, else CREATE ROLE {} {rights} PASSWORD '...'",
        role.username,
        identifier(&role.username)
    )
}

async fn role(session: &PostgresSession, name: &str) -> Result<Option<RoleAttributes>, QueryError> {
    let rows = session
        .simple(&format!(
            "SELECT rolcanlogin, rolreplication OR rolsuper FROM pg_catalog.pg_roles WHERE rolname = {}",
            literal(name)
        ))
        .await?;
    let is =
        |row: &[Option<String>], at: usize| row.get(at).is_some_and(|value| value.as_deref() == Some("t"));
    Ok(rows.first().map(|row| RoleAttributes { login: is(row, 0), replication: is(row, 1) }))
}

/// Returns true if the setting `pg_hba` allows replication from another host. The server gets these
/// lines only after the takeover.
fn will_replicate_over_network(settings: &Settings) -> bool {
    let is_remote = |address: &str| !["127.", "::1", "localhost"].iter().any(|own| address.starts_with(own));
    settings.primary_conf().hba.iter().any(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [kind, "replication", _, address, .., method] => {
            kind.starts_with("host") && is_remote(address) && method != "reject"
        }
        _ => false,
    })
}

async fn replicates_over_network(session: &PostgresSession, name: &str) -> Result<bool, QueryError> {
    let rows = session
        .simple(&format!(
            "SELECT 1 FROM pg_catalog.pg_hba_file_rules WHERE type <> 'local' AND auth_method <> 'reject' \
             AND 'replication' = ANY (database) AND address NOT IN ('127.0.0.1', '::1', 'localhost') \
             AND (user_name && ARRAY['all', {}] OR array_to_string(user_name, ',') LIKE '%+%') LIMIT 1",
            literal(name)
        ))
        .await?;
    Ok(!rows.is_empty())
}

/// Why the replication role cannot log in at the address for other members. `None` if this is
/// unknown.
async fn refused_replication(settings: &Settings) -> Option<String> {
    let address = &settings.server.address;
    let target: ConnectTarget = settings.source(&address.host, address.port);
    let info = Conninfo::to(&target, None).with("connect_timeout", "3").text(settings.version);
    let program = Program::new(settings.paths.program("pg_receivewal"))
        .args(["--drop-slot", "--no-password"])
        .arg(format!("--slot={NO_SLOT}"))
        .arg(format!("--dbname={info}"))
        .in_c_locale();
    let output = target.log_in(target.unlock_key(program)).run(LOGIN_TIMEOUT).await.ok()?.errors();
    let why = refusal(&output)?;
    Some(wrong_password("replication", &target.login().user, why))
}

/// Finds the server's refusal in the output, in any language: server messages have a severity and
/// two spaces, messages of libpq do not. Refusals by `pg_hba.conf` are ignored.
fn refusal(output: &str) -> Option<&str> {
    let (_, why) = output.split_once("failed: ")?;
    let why = why.lines().next()?;
    let (_, text) = why.split_once(":  ").or_else(|| why.contains("password").then_some(("", why)))?;
    (!text.contains("pg_hba.conf") && !text.contains("max_wal_senders")).then_some(text)
}

/// Creates missing roles of the configuration on a primary. Existing roles are not changed.
pub async fn create_missing_roles(settings: &Settings) {
    let made = async {
        let session = PostgresSession::open(&settings.local(), SessionTimeouts::default()).await?;
        if session.is_in_recovery().await? {
            return Ok(());
        }
        let postgresql = &settings.node.postgresql;
        let replication = &postgresql.roles.replication;
        if role(&session, &replication.username).await?.is_none() {
            let (name, password) = (&replication.username, replication.password.as_ref());
            initdb::create_or_alter_role(&session, name, password, &["REPLICATION"]).await?;
            tracing::info!("created the role {name}, which the server did not have");
        }
        if let Some(rewind) = &postgresql.roles.rewind
            && role(&session, &rewind.username).await?.is_none()
        {
            initdb::create_or_alter_role(&session, &rewind.username, rewind.password.as_ref(), &[]).await?;
            initdb::grant_rewind(&session, &rewind.username).await?;
            tracing::info!("created the role {}, which the server did not have", rewind.username);
        }
        Ok::<_, QueryError>(())
    };
    if let Err(error) = made.await {
        tracing::warn!("the roles of postgresql.authentication are not complete: {}", error_chain(&error));
    }
    let found = check_logins(settings).await;
    for advice in found.advice.iter().chain(&found.missing_roles) {
        tracing::warn!("{advice}");
    }
}
#[cfg(test)]
mod tests {
    use super::{Takeover, refusal};

    #[tokio::test]
    async fn a_reload_cancels_only_the_tests_before_the_takeover() {
        for (pending, tasks_left) in [(true, 0), (false, 1)] {
            let mut takeover = Takeover::new(pending);
            takeover.tasks.spawn(std::future::pending());
            takeover.restart_checks();
            assert_eq!(takeover.tasks.len(), tasks_left);
        }
    }

    #[test]
    fn a_refusal_is_told_from_an_unreachable_server() {
        let of = |why: &str| {
            let said = format!(
                "pg_receivewal: error: connection to server at \"h\" (10.0.0.1), port 5432 failed: {why}\n"
            );
            refusal(&said).map(str::to_owned)
        };
        let wrong = "password authentication failed for user \"replicator\"";
        assert_eq!(of(&format!("FATAL:  {wrong}\nconnection to server")).as_deref(), Some(wrong));
        assert_eq!(
            of("ВАЖНО:  пользователь не прошёл проверку").as_deref(),
            Some("пользователь не прошёл проверку")
        );
        assert!(of("fe_sendauth: no password supplied").is_some());
        assert_eq!(of("Connection refused\n\tIs the server running on that host?"), None);
        assert_eq!(
            of("FATAL:  no pg_hba.conf entry for replication connection from host \"10.0.0.1\""),
            None
        );
        assert_eq!(refusal("pg_receivewal: error: could not send replication command"), None);
    }
}
