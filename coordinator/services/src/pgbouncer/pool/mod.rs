//! Runs the PgBouncer of this member (`pgbouncer.port`), and keeps its files up to date
//! (docs/src/design.md#pool).
//!
//! The leader pauses it and gives it its address through the console, so that also works while this daemon is down.
//! A pool that cannot serve correctly is ended, so that drivers take their next host: by its daemon (`patience`), or
//! without one by the other members (`abandoned`).

mod abandoned;
mod catalog;
mod files;
mod patience;
mod process;
mod replicas;
mod source;
mod waits;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_api::problem::Kind;
use matriarch_config::{Address, NodeName, PgBouncerConfig, PgBouncerVersion, PoolConfig, Secret};
use matriarch_dcs::Moment;
use matriarch_member::pgbouncer::console::{Console, ConsoleError, is_ours};
use matriarch_member::pgbouncer::pools::{PoolState, console_passwords};
use matriarch_member::settings::Settings;
use matriarch_postgres::{PostgresLogin, roles, run_blocking};
use tokio::sync::watch;

use self::abandoned::Expected;
use self::files::{PoolInput, VERSION_SETTING};
use self::patience::Patience;
use self::process::{Condition, Obstacle, PoolProcess};
pub use self::process::{obstacle, program};
use self::replicas::Replicas;
use self::source::CatalogReader;
use crate::background::Background;

/// Time between two steps.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a new PgBouncer may take to answer.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A PgBouncer that has not answered for this time is replaced.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for one that is out of files.
const FILES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a `RELOAD` waits for a moment without a login to Postgres.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const LOGIN_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How long the leader has to give the pool its address, before this daemon does it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The size at which the log is rotated, in bytes.
const MAX_LOG_SIZE: u64 = 4 << 20;

/// Sets the file that leads a pool to this member, for the next `RELOAD`. Returns false if it was set already.
///
/// The clients that still have a connection to the old primary are disconnected, because its host may never answer.
pub async fn choose_primary(
    console: &Console,
    control: &PgBouncerConfig,
    primary: &NodeName,
) -> Result<bool, ConsoleError> {
    let present = console.setting("conffile").await?;
    let wanted = Path::new(&present).with_file_name(files::name(primary)).display().to_string();
    if wanted != present {
        let mut old = console.run("SHOW SERVERS").await?;
        old.retain(|row| row.get("database").is_some_and(|name| is_ours(name, control)));
        console.disconnect(&old).await?;
        console.set_conffile(&wanted).await?;
    }
    Ok(wanted != present)
}

/// Stops the pool of this member, if it runs.
pub async fn stop(settings: &Settings) {
    if let Some(process) = process::adopt(settings).await {
        process.end().await;
        tracing::info!("stopped PgBouncer");
    }
}

/// Runs as long as the daemon.
pub async fn keep_running(background: Background) {
    let (expected, for_others) = watch::channel(None);
    tokio::join!(
        keep_own(&background, &background.pgbouncers.own_pool, &expected),
        abandoned::keep_checking(&background, for_others)
    );
}

async fn keep_own(
    background: &Background,
    state: &watch::Sender<PoolState>,
    expected: &watch::Sender<Option<Expected>>,
) {
    let (mut keeper, mut may_run) = (PoolKeeper::new(background.clone()), true);
    loop {
        let settings = background.settings();
        let pool = settings.postgres.pool.as_ref();
        let done = match pool {
            Some(pool) => keeper.step(&settings, pool).await,
            None if may_run && background.view().config.is_some() => {
                stop(&settings).await;
                (keeper, may_run) = (PoolKeeper::new(background.clone()), false);
                Ok(())
            }
            None => Ok(()),
        };
        may_run |= pool.is_some();
        expected.send_replace(keeper.expected.take());
        keeper.report_limits(pool);
        waits::publish(background, keeper.console.as_ref()).await;
        let obstacle = done.err().map(|error| {
            error.downcast().unwrap_or_else(|error| Obstacle {
                cause: format!("{error:#}"),
                way_out: "correct that; its log is <data_dir>.pgbouncer/pgbouncer.log",
            })
        });
        let (cause, way_out) = obstacle.map_or((None, ""), |it| (Some(it.cause), it.way_out));
        background.problems.note(Kind::RunPool, cause, way_out);
        let host = settings.node.postgresql.connect_address.host.clone();
        let address = keeper.process.as_ref().and(pool).map(|pool| Address { host, port: pool.port });
        let version = pool.and(keeper.version);
        if state.send_if_modified(|state| {
            let is_new = (&state.address, state.version) != (&address, version);
            (state.address, state.version) = (address, version);
            is_new
        }) {
            background.refresh.notify_one();
        }
        match &keeper.process {
            Some(process) => drop(tokio::time::timeout(INTERVAL, process.exited()).await),
            None => tokio::time::sleep(INTERVAL).await,
        }
    }
}

/// The pool of this member, and what its files are made from.
struct PoolKeeper {
    background: Background,
    process: Option<PoolProcess>,
    condition: Condition,
    /// Since when PgBouncer has been out of files.
    full_since: Option<Moment>,
    console: Option<Console>,
    /// When the console last answered.
    answered_at: Moment,
    /// The version of the PgBouncer that runs, or will be started.
    version: Option<PgBouncerVersion>,
    reader: CatalogReader,
    patience: Patience,
    /// What the last step has found out for all pools.
    expected: Option<Expected>,
    /// The password of the console, and its SCRAM secret.
    console_login: Option<(Secret, Secret)>,
    /// The servers of all members that this daemon has seen.
    servers: BTreeMap<NodeName, Address>,
    replicas: Replicas,
    /// The last leader.
    leader: Option<NodeName>,
    /// Since when the pool has not led to that leader.
    astray_since: Option<Moment>,
}

impl PoolKeeper {
    fn new(background: Background) -> Self {
        Self {
            background,
            process: None,
            condition: Condition::default(),
            full_since: None,
            console: None,
            answered_at: Moment::now(),
            version: None,
            reader: CatalogReader::default(),
            patience: Patience::new(Moment::now()),
            expected: None,
            console_login: None,
            servers: BTreeMap::new(),
            replicas: Replicas::default(),
            leader: None,
            astray_since: None,
        }
    }

    /// Brings the files up to date, and lets a PgBouncer run with them.
    async fn step(&mut self, settings: &Arc<Settings>, pool: &PoolConfig) -> anyhow::Result<()> {
        let dir = process::directory(settings);
        if let Some(process) = &self.process
            && tokio::time::timeout(Duration::ZERO, process.exited()).await.is_ok()
        {
            tracing::warn!("PgBouncer exited, so its clients were disconnected: restarting it");
            (self.process, self.console, self.version) = (None, None, None);
        }
        self.note_members();
        if self.process.is_none() {
            (self.process, self.answered_at) = (process::adopt(settings).await, Moment::now());
        }
        if self.process.is_some() {
            self.check_process(settings, pool).await?;
        }
        if self.process.is_none() {
            let (settings, port) = (Arc::clone(settings), pool.port);
            if let Some(obstacle) = run_blocking(move || Ok(obstacle(&settings, port))).await? {
                return Err(obstacle.into());
            }
            self.version = process::installed_version().await;
        }
        // A PgBouncer that has ended is started without these waits.
        if self.process.is_some() || self.reader.catalog.is_none() || !self.patience.is_proven() {
            self.replicas.check(&self.background, pool.max_lag).await;
            self.read_catalog(settings, pool).await;
        }
        if let Some(why) = self.patience.reason_to_close() {
            if let Some(process) = self.process.take() {
                tracing::warn!("closing the pool, so that its clients take another host: {why}");
                self.console = None;
                process.kill().await;
            }
            return Ok(());
        }
        let (Some(versions), Some(leader)) = (self.write_files(settings, pool).await?, self.leader.clone())
        else {
            return Ok(());
        };
        let logins = versions.get(&files::name(&leader)).and_then(|version| files::logins_digest(version));
        let known = logins.zip(self.servers.get(&leader)).filter(|_| self.patience.is_proven());
        self.expected =
            known.map(|(logins, primary)| Expected { logins: logins.to_owned(), primary: primary.clone() });
        match self.console.take() {
            Some(console) => {
                let done = async {
                    self.load_files(&console, &versions, &leader, pool).await?;
                    anyhow::Ok(self.check_readers(&console, pool).await?)
                };
                if let Err(error) = done.await {
                    // The next step notices a PgBouncer that does not answer.
                    return if error.is::<ConsoleError>() { Ok(()) } else { Err(error) };
                }
                self.console = Some(console);
            }
            None if self.process.is_none() => self.start(&dir, &leader, pool).await?,
            None => {}
        }
        Ok(())
    }

    /// Raises an alarm for each promise that this PgBouncer cannot keep.
    fn report_limits(&self, pool: Option<&PoolConfig>) {
        let alarm = |what, cause: Option<String>, way_out| {
            self.background.problems.note(what, cause, way_out);
        };
        let (needed, most) = (PgBouncerVersion::FOR_TRANSACTIONS, process::most_clients());
        let old =
            self.version.filter(|it| *it < needed && pool.is_some_and(|pool| pool.modes.has_transactions()));
        let cause = old.map(|version| {
            format!(
                "PgBouncer {version} is older than {needed}, so it pools sessions, which end in a switchover"
            )
        });
        alarm(Kind::PoolTransactions, cause, "update PgBouncer, or choose session pooling");
        let too_many = pool.and_then(|pool| pool.max_client_conn).filter(|wanted| *wanted > most);
        let cause =
            too_many.map(|_| format!("the hard limit of open files lets PgBouncer take only {most} clients"));
        alarm(Kind::PoolClientLimit, cause, "raise that limit for the daemon, or lower the setting");
        let is_outdated = self.process.is_some() && self.condition.is_outdated;
        let cause =
            is_outdated.then(|| "the pool runs the old program for as long as it has clients".to_owned());
        alarm(Kind::UpdatePool, cause, "run SHUTDOWN on its console, which disconnects them once");
    }

    /// Ends the reads from a member that the store has lost. In a paused cluster, its server may go on.
    async fn check_readers(&self, console: &Console, pool: &PoolConfig) -> Result<(), ConsoleError> {
        let view = self.background.view();
        let has_lost = self.servers.keys().any(|name| !view.members.contains_key(name));
        if has_lost && self.patience.is_proven() && !view.modes().pause {
            replicas::disconnect_lost_readers(console, &pool.control, &view).await?;
        }
        Ok(())
    }

    fn note_members(&mut self) {
        let view = self.background.view();
        self.servers.retain(|name, _| !view.removed.contains_key(name));
        for (name, member) in &view.members {
            // The text goes into a file.
            let address =
                member.postgres_address().filter(|(host, _)| !host.contains([' ', '\'', '\n', ',']));
            self.servers.extend(address.map(|(host, port)| (name.clone(), Address { host, port })));
        }
        if let Some(leader) = view.leader.as_ref().filter(|leader| self.servers.contains_key(&leader.name)) {
            self.leader = Some(leader.name.clone());
        }
    }

    /// Connects to the running PgBouncer. Ends it if it listens elsewhere than it should, has long been silent, is out
    /// of files, or was updated and has no clients.
    async fn check_process(&mut self, settings: &Settings, pool: &PoolConfig) -> anyhow::Result<()> {
        let (dir, Some(running)) = (process::directory(settings), &self.process) else { return Ok(()) };
        let (condition, now) = (running.condition().await, Moment::now());
        self.condition = condition;
        self.full_since = condition.is_out_of_files.then(|| self.full_since.unwrap_or(now));
        let is_full = self.full_since.is_some_and(|since| now.since(since) >= FILES_TIMEOUT);
        let asked = async {
            let console = match self.console.take() {
                Some(console) => console,
                None => local_console(&dir, pool.port).await?,
            };
            let listens = [console.setting("listen_addr").await?, console.setting("listen_port").await?];
            let version = console
                .run("SHOW VERSION")
                .await?
                .first()
                .and_then(|row| PgBouncerVersion::parse(row.get("version")?));
            let may_update = condition.is_outdated && !console.has_clients().await?;
            Ok::<_, ConsoleError>((console, listens, version, may_update))
        };
        let why = match asked.await {
            _ if is_full => "it is out of files".to_owned(),
            Ok((.., true)) => "its program was updated".to_owned(),
            Ok((console, listens, version, _))
                if listens == [files::listen_addresses(settings).join(","), pool.port.to_string()] =>
            {
                (self.console, self.version, self.answered_at) = (Some(console), version, Moment::now());
                return Ok(());
            }
            Ok(_) => "its address has changed".to_owned(),
            Err(_) if Moment::now().since(self.answered_at) < SILENCE_TIMEOUT => return Ok(()),
            Err(error) => error.to_string(),
        };
        tracing::warn!("PgBouncer is replaced: {why}");
        if let Some(process) = self.process.take() {
            if is_full { process.kill().await } else { process.end().await }
        }
        (self.condition, self.full_since) = (Condition::default(), None);
        Ok(())
    }

    async fn read_catalog(&mut self, settings: &Settings, pool: &PoolConfig) {
        let leader = self.leader.as_ref().and_then(|name| self.servers.get_key_value(name));
        let read = self.reader.read(&self.background, leader).await;
        match &read {
            Err((_, Some(error))) => {
                let way_out = "correct that; until then, its pool is closed";
                self.background.problems.note(Kind::ReadPoolRoles, Some(format!("{error:#}")), way_out);
            }
            _ => self.background.problems.clear(Kind::ReadPoolRoles),
        }
        match read {
            Ok(()) => self.patience = Patience::new(Moment::now()),
            Err((doubt, _)) => {
                self.patience.note(doubt, Moment::now(), settings.cluster.ttl, pool.control.pause_timeout);
            }
        }
    }

    /// Writes the files, and returns their digests. `None` while too little is known.
    async fn write_files(
        &mut self,
        settings: &Settings,
        pool: &PoolConfig,
    ) -> anyhow::Result<Option<BTreeMap<String, String>>> {
        let Some((password, _)) = console_passwords(settings) else {
            let cause = "the members have no password from which to derive its console password".to_owned();
            bail!(Obstacle { cause, way_out: "set postgresql.authentication.superuser.password" });
        };
        let (Some(catalog), Some(version)) = (&self.reader.catalog, self.version) else { return Ok(None) };
        self.console_login.take_if(|(known, _)| *known != password);
        let console_login =
            self.console_login.get_or_insert_with(|| (password.clone(), roles::scram_secret(&password)));
        let (dir, replicas) = (process::directory(settings), self.replicas.chosen(&self.background));
        let input = PoolInput {
            settings,
            pool,
            catalog,
            servers: &self.servers,
            replicas: &replicas,
            console_login,
            version,
        };
        let (texts, place) = (input.files(&dir), dir.clone());
        let written = run_blocking(move || {
            let versions = texts.write(&dir)?;
            matriarch_postgres::files::rotate_log(&dir.join(process::LOG), MAX_LOG_SIZE).map(|()| versions)
        });
        written.await.map(Some).with_context(|| format!("{} cannot be written", place.display()))
    }

    async fn start(&mut self, dir: &Path, leader: &NodeName, pool: &PoolConfig) -> anyhow::Result<()> {
        let (process, end) =
            (process::start(dir, &files::name(leader)).await?, Moment::now() + START_TIMEOUT);
        while self.console.is_none() && Moment::now() < end {
            if tokio::time::timeout(POLL_INTERVAL, process.exited()).await.is_ok() {
                bail!("PgBouncer exits at startup: {}", process::last_words(dir).await);
            }
            self.console = local_console(dir, pool.port).await.ok();
        }
        (self.process, self.answered_at) = (Some(process), Moment::now());
        tracing::info!("started PgBouncer on port {}", pool.port);
        Ok(())
    }

    /// Lets PgBouncer read its files if they have changed. If the leader cannot reach the pool, or is that of a standby
    /// cluster, this also gives it the leader's address.
    async fn load_files(
        &mut self,
        console: &Console,
        versions: &BTreeMap<String, String>,
        leader: &NodeName,
        pool: &PoolConfig,
    ) -> anyhow::Result<()> {
        let (view, conffile) = (self.background.view(), console.setting("conffile").await?);
        let is_standby_cluster = view.modes().standby_cluster;
        let file = Path::new(&conffile).file_name().unwrap_or_default().to_string_lossy();
        let is_astray =
            file != files::name(leader) || is_standby_cluster && console.is_paused(&pool.control).await?;
        self.astray_since = is_astray.then(|| self.astray_since.unwrap_or(Moment::now()));
        if self.astray_since.is_some_and(|since| Moment::now().since(since) >= LEADER_TIMEOUT)
            && let Some(member) = view.members.get(leader)
            // The view may be old, so the leader must say so itself.
            && replicas::passes(&self.background, member, if is_standby_cluster { "standby-leader" } else { "primary" }).await
        {
            choose_primary(console, &pool.control, leader).await?;
            console.run("RELOAD").await?;
            console.resume(&pool.control).await?;
            tracing::info!("this member's pool points to {leader}");
            return Ok(());
        }
        let Some(wanted) = versions.get(&*file) else { return Ok(()) };
        let loaded = console.setting(VERSION_SETTING).await?;
        if loaded == *wanted {
            return Ok(());
        }
        // A RELOAD can cancel the logins in progress, and clients then get errors
        // (chaos/findings/pgbouncer-reload-with-tls.sh).
        let end = Moment::now() + LOGIN_TIMEOUT;
        loop {
            if console.is_paused(&pool.control).await? {
                return Ok(());
            }
            if console.sum("SHOW POOLS", &["sv_login"], &pool.control).await? == 0 || Moment::now() >= end {
                break;
            }
            tokio::time::sleep(LOGIN_POLL_INTERVAL).await;
        }
        // PgBouncer answers a login from its memory of an earlier one. After RECONNECT, it asks Postgres again. Both
        // commands go in one packet, or the second would cancel the logins that the first has caused.
        let is_stale = files::logins_digest(&loaded) != files::logins_digest(wanted);
        let reconnect = Vec::from_iter(is_stale.then(|| "RECONNECT".to_owned()));
        let (reloaded, _) = tokio::try_join!(biased; console.run_each(vec!["RELOAD".to_owned()]), console.run_each(reconnect))?;
        let is_same_file = console.setting("conffile").await? == conffile;
        if is_same_file && console.setting(VERSION_SETTING).await? != *wanted {
            bail!("PgBouncer does not load {conffile}. {}", reloaded.concat());
        }
        Ok(())
    }
}

/// Connects through the Unix socket, where PgBouncer lets its own user in without a password.
async fn local_console(dir: &Path, port: u16) -> Result<Console, ConsoleError> {
    let login = PostgresLogin { user: "pgbouncer".to_owned(), is_ordinary: true, ..PostgresLogin::default() };
    Console::log_in(&Address { host: dir.display().to_string(), port }, login).await
}
