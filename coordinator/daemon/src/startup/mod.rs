//! Starts the node. All checks that can stop the start run before anything is changed.

pub(crate) mod data_dir_lock;
pub(crate) mod health_checks;
pub(crate) mod patroni;
pub(crate) mod pid1;
pub(crate) mod wait_for_store;

use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::FutureExt as _;
use matriarch_api::client::{CallError, RestClient};
use matriarch_api::command::PendingCommand;
use matriarch_api::recording::{FORMAT, RecentDecisions, RecordingHeader};
use matriarch_api::server::{RestServer, ServerInputs};
use matriarch_api::status::NodeStatus;
use matriarch_config::{ClusterConfig, LoadedConfig, NodeConfig};
use matriarch_dcs::{ClusterKeys, ClusterView, Dcs, Moment, PeerAnswer, grace};
use matriarch_fencing::test_faults;
use matriarch_member::problems::Problems;
use matriarch_member::settings::source::ConfigSource;
use matriarch_member::settings::{Settings, source};
use matriarch_member::shared::{Mailbox, Shared};
use matriarch_member::{log, settings};
use matriarch_node::lease::fencer::supervisor::FencerLink;
use matriarch_node::lease::fencer::{FencerLaunch, firewall, inherited_rest_port, saved_deadline};
use matriarch_node::lease::{LeaseFlags, LeaseHandle, LeaseSettings};
use matriarch_node::node::configuration::Configuration;
use matriarch_node::node::decisions::{Decisions, SavedMemory};
use matriarch_node::node::failsafe::Promises;
use matriarch_node::node::foreign_start::{disable_debian_service, save_data_dir_path, set_standby_only};
use matriarch_node::node::requests::Requests;
use matriarch_node::node::{Node, NodeParts};
use matriarch_node::recorder::Recorder;
use matriarch_node::store::{StoreAccess, StoreConnection};
use matriarch_node::{keyring, store};
use matriarch_os::systemd::Signal;
use matriarch_os::{malloc, systemd};
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::{Paths, foreign_start, parameters, run_blocking};
use matriarch_services::Services;
use matriarch_services::quarantine::QuarantineTask;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::rest;
use crate::rest::member_secret;
use crate::startup::health_checks::HealthCheckProcess;

/// How long a running primary may continue while the store does not answer.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for an answer of another node with the same name. A busy host answers late.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first cycle waits for the fencer.
const FENCER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long open REST requests may continue after the node has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the daemon and returns its exit status.
///
/// # Errors
/// Why the daemon cannot start, in one sentence with advice.
pub async fn run(path: Option<&Path>) -> anyhow::Result<i32> {
    let source = ConfigSource::new(path);
    let mut loaded = source.load().map_err(|problems| anyhow::anyhow!("{problems}"))?;
    // Root would leave files that the next start as the right user cannot write.
    anyhow::ensure!(
        !rustix::process::geteuid().is_root(),
        "Postgres does not run as root, so matriarch does not either: start it with systemctl, or with sudo -u postgres"
    );
    loaded.warnings.extend(matriarch_config::readable_files(path, matriarch_config::process_environment()));
    let logs_to_file = loaded.node.log.dir.is_some();
    let log = log::start(&loaded.node.log)?;
    let ended = run_daemon(loaded, source).await.or_else(|error| {
        tracing::error!(target: log::CRITICAL, "{error:#}");
        // Also print the error to stderr, where the operator sees it first.
        if logs_to_file { Err(error) } else { Ok(1) }
    });
    log.flush();
    ended
}

async fn run_daemon(loaded: LoadedConfig, source: ConfigSource) -> anyhow::Result<i32> {
    for warning in &loaded.warnings {
        tracing::warn!("{warning:#}");
    }
    let mut node = Arc::new(loaded.node);
    if let Some(warning) = test_faults::warning() {
        tracing::error!(target: log::CRITICAL, "{warning}");
    }
    tracing::info!(
        "matriarch {} for {} of cluster {}",
        matriarch_api::MATRIARCH_VERSION,
        node.name,
        node.scope
    );
    let paths = settings::paths(&node);
    let version = parameters::installed_version(&paths).await?;
    let catalog = ParameterCatalog::read(&paths).await?;
    let signals = systemd::listen()?;

    let _lock = data_dir_lock::lock(&paths)?;
    data_dir_lock::clean_up(&paths, &node.matriarch.quarantine_dir, &node.name).await?;
    keyring::files::prepare(&node)?;
    if node.keyring.file.exists() {
        node = Arc::new(source.load().map_err(|problems| anyhow::anyhow!("{problems}"))?.node);
    }
    let launch = FencerLaunch::new(&paths).context("finding the directory of this program")?;
    let (health_checks, kept_port) = HealthCheckProcess::connect(
        &launch,
        &matriarch_api::server::ServerSettings::from(&node.restapi).listen,
    )
    .await
    .unzip();
    let former_deadline = saved_deadline::read(&paths);
    // Ask the fencer in any case, because it must know that the next daemon is there.
    let asked = launch.clone();
    let rest_port = run_blocking(move || Ok(inherited_rest_port(&asked))).await?.or(kept_port);
    if rest_port.is_none() {
        patroni::check_start(&node, &paths)?;
    }

    let (cached, _) = ClusterConfig::from_document(&source::cached_document(&paths).unwrap_or_default());
    let is_new = matriarch_node::node::takeover::is_new(&paths, &node.scope);
    if is_new {
        tracing::info!(
            "Postgres is already running here: it is left as it is until this node can lead with it"
        );
    } else {
        disable_debian_service(paths.clone()).await;
    }
    save_data_dir_path(paths.clone()).await;
    if !cached.pause {
        // After a power loss, the wait for the store may be long, and an operator may try `pg_ctl start`.
        set_standby_only(paths.clone(), true).await;
    }
    let now = Moment::now();
    let grace = grace(cached.ttl.min(FIRST_ANSWER_TIMEOUT), former_deadline, now);
    let grace_end = (!cached.pause && !is_new).then(|| now + grace);
    let fencer =
        replace_fencer(launch, paths.clone(), former_deadline.filter(|_| grace_end.is_some())).await?;
    let problems = Problems::default();
    let connection = match StoreConnection::open(&node, &paths) {
        Ok(connection) => connection,
        Err(error) => {
            if grace_end.is_some() {
                wait_for_store::stop_primary(
                    &paths,
                    &node.scope,
                    "the daemon is exiting and cannot lead",
                    &problems,
                )
                .await;
            }
            return Err(error.into());
        }
    };
    let checks = StartupChecks {
        node,
        connection: connection.clone(),
        paths,
        version,
        catalog,
        grace_end,
        fencer,
        is_new,
        rest_port,
        health_checks: health_checks.map(Arc::new),
        signals,
        source,
    };
    let ended = with_store(checks, problems).await;
    connection.close().await;
    ended
}

/// Replaces the fencer of the daemon before. If that fails, the lease thread tries again.
async fn replace_fencer(
    launch: FencerLaunch,
    paths: Paths,
    deadline: Option<Moment>,
) -> io::Result<Option<FencerLink>> {
    let started = run_blocking(move || Ok(saved_deadline::replace_fencer(&launch, &paths, deadline))).await?;
    Ok(started.inspect_err(|error| tracing::warn!("{error}")).unwrap_or_default())
}

/// The results of the checks before the store is used.
struct StartupChecks {
    node: Arc<NodeConfig>,
    connection: StoreConnection,
    paths: Paths,
    version: u32,
    catalog: ParameterCatalog,
    /// When a running primary is stopped if the store has not answered. `None` if it may go on.
    grace_end: Option<Moment>,
    /// Enforces the deadline of the daemon before, if its own fencer has ended.
    fencer: Option<FencerLink>,
    is_new: bool,
    /// The open port of the daemon before, if one ran here a moment ago.
    rest_port: Option<TcpListener>,
    /// Answers on that port until this daemon can.
    health_checks: Option<Arc<HealthCheckProcess>>,
    signals: mpsc::Receiver<Signal>,
    source: ConfigSource,
}

async fn with_store(mut checks: StartupChecks, problems: Problems) -> anyhow::Result<i32> {
    let (dcs, view) = match wait_for_store::wait(&mut checks, &problems).await {
        Ok(Some(reached)) => reached,
        Ok(None) => return Ok(0),
        Err(error) => {
            tracing::warn!("{}", error.downcast::<wait_for_store::MemberRemoved>()?);
            return Ok(matriarch_node::node::membership::REMOVED);
        }
    };
    let StartupChecks {
        node,
        connection,
        paths,
        version,
        catalog,
        is_new,
        rest_port,
        signals,
        mut source,
        ..
    } = checks;
    let client = RestClient::new(&matriarch_api::client::ClientSettings::for_peers(&node.ctl))?;
    client.set_members(&view);
    if rest_port.is_none() {
        refuse_duplicate(&node, &view, &client).await?;
    }
    prepare_to_join(&node, &paths, &dcs, &view).await?;

    let (cluster, warnings) = cluster_settings(&node, &view, source::cached_document(&paths).as_ref());
    let settings = Arc::new(Settings::new(node.clone(), Arc::new(cluster), version));
    log_warnings(&settings);
    dcs.set_timeout(settings.cluster.retry_timeout);
    let (mut guards, (follow, seen)) = (JoinSet::new(), dcs.follow());
    guards.spawn(follow);
    let lease = start_lease_thread(&node, &settings, &connection, checks.fencer).await?;
    let (recorder, recent_decisions) = recorder(&node, &problems)?;
    let (saved_memory, promises) = (SavedMemory::load(&paths, &node.scope), promises(&settings, &view));
    // Other members may ask before the first cycle.
    let mut unknown = NodeStatus::unknown(node.scope.clone(), node.name.clone());
    unknown.replication.has_copied = Some(false);
    (unknown.store.known_timeline, unknown.failover.fencer) =
        (saved_memory.memory().store.known.timeline, lease.flags.fencer.status());
    let shared = Shared::new(
        settings.clone(),
        unknown,
        seen.clone(),
        lease.state.clone(),
        client.clone(),
        problems.clone(),
    );
    let rest_parts = RestParts {
        shared: &shared,
        dcs: &dcs,
        recent_decisions,
        promises: &promises,
        lease: &lease,
        rest_port,
    };
    let RestHandle { inbox, quarantine, end, serving } = rest_parts.start(&mut source, &mut guards)?;
    drop(checks.health_checks);
    let file = paths.beside(matriarch_config::SECRET_FILE);
    guards.spawn(
        member_secret::SecretTask { dcs: dcs.clone(), seen: seen.clone(), client, file, problems }.run(),
    );
    let services = start_services(&shared, &connection).await?;
    let side_work = services.run(quarantine, connect(&connection, &settings));
    let (flags, config_path) = (Arc::clone(&lease.flags), source.path().map(Path::to_owned));
    let parts = NodeParts {
        config: Configuration::new(settings, source, catalog, warnings),
        store: StoreAccess::new(dcs, seen, connection),
        lease,
        decisions: Decisions::new(saved_memory, recorder),
        requests: Requests::new(inbox, signals),
        shared: shared.clone(),
        check_repository: |settings| Box::pin(matriarch_services::backup::ownership::check_unused(settings)),
        promises,
        guards,
        is_new,
    };
    let code = tokio::select! {
        biased;
        // It must see the first cycle.
        never = side_work.then(|()| std::future::pending()) => never,
        code = run_node(Node::new(parts), &shared, &flags, paths) => code,
    };
    if let Some(port) = flags.fencer.kept_rest_port().filter(|_| code == 0) {
        let last_status = shared.status.borrow().clone();
        health_checks::leave_health_checks(port, &last_status, config_path.as_deref()).await;
    }
    end.send_replace(true);
    // Wait for open answers, at most [`EXIT_TIMEOUT`].
    let _ = tokio::time::timeout(EXIT_TIMEOUT, tokio::task::spawn_blocking(move || serving.join())).await;
    services.stop().await;
    if code == matriarch_node::node::membership::REMOVED {
        // No leader would give the pool its address any more.
        let settings = shared.snapshot.borrow().settings.clone();
        matriarch_services::pgbouncer::stop_pool(&settings).await;
    }
    Ok(code)
}

async fn prepare_to_join(
    node: &NodeConfig,
    paths: &Paths,
    dcs: &Dcs,
    view: &ClusterView,
) -> anyhow::Result<()> {
    matriarch_services::kubernetes::rejoin(node, dcs, view).await?;
    if patroni::uses_another_store(paths, view) {
        // What an earlier move has left there would make the new store look like one that has lost its records.
        SavedMemory::remove(paths)?;
    }
    // A node with data may be the primary, so it starts. The main loop then reports the problem.
    if let Some(shared) = matriarch_core::slots::shared_slot(view, &node.name)
        && matches!(paths.data_dir.join("PG_VERSION").try_exists(), Ok(false))
    {
        bail!("Can't start; {}: {}", shared.cause, shared.way_out);
    }
    Ok(())
}

/// Opens other connections to the store, on the thread that awaits this.
fn connect(
    connection: &StoreConnection,
    settings: &Settings,
) -> impl Future<Output = anyhow::Result<Dcs>> + use<> {
    let (connection, time_limit) = (connection.clone(), settings.cluster.retry_timeout);
    let keys = ClusterKeys::new(&settings.node.namespace, &settings.node.scope);
    async move { Ok(connection.connect(keys, time_limit).await?) }
}

async fn start_services(shared: &Shared, connection: &StoreConnection) -> anyhow::Result<Services> {
    let settings = shared.snapshot.borrow().settings.clone();
    matriarch_services::backup::archive_gate::close_before_start(&settings.paths);
    let services = Services::new(shared.clone(), connect(connection, &settings)).await?;
    let (connection, paths) = (connection.clone(), settings.paths.clone());
    services.add_chore(malloc::trim_regularly);
    services.add_chore(move || matriarch_postgres::tablespaces::keep_marking(paths.clone()));
    services.add_chore(move || {
        store::record(connection.clone(), settings.node.name.clone(), settings.paths.clone())
    });
    Ok(services)
}

/// Logs warnings about the settings.
fn log_warnings(settings: &Settings) {
    for warning in &settings.postgres.warnings {
        tracing::warn!("{warning:#}");
    }
    for why in settings.myself().leader_obstacles {
        tracing::warn!("this node only follows and never leads: {why}");
    }
}

/// The recorder of decisions, and its copy for REST.
fn recorder(node: &NodeConfig, problems: &Problems) -> anyhow::Result<(Recorder, RecentDecisions)> {
    let recent_decisions = RecentDecisions::default();
    let header = RecordingHeader {
        matriarch_decisions: FORMAT,
        version: matriarch_api::MATRIARCH_VERSION.to_owned(),
        scope: node.scope.clone(),
        name: node.name.to_string(),
    };
    let matriarch_config::RecorderConfig { dir, size } = node.matriarch.recorder.clone();
    let recorder = Recorder::start(dir, size, header, recent_decisions.clone(), problems.clone());
    Ok((recorder.context("starting the thread that records decisions")?, recent_decisions))
}

/// Promises and votes of an earlier run of the daemon.
fn promises(settings: &Settings, view: &ClusterView) -> Arc<Promises> {
    Arc::new(Promises::load(&settings.paths, &settings.node.name, view, settings.cluster.ttl))
}

/// Starts the lease thread, and waits a short time for its fencer.
async fn start_lease_thread(
    node: &NodeConfig,
    settings: &Settings,
    connection: &StoreConnection,
    fencer: Option<FencerLink>,
) -> anyhow::Result<LeaseHandle> {
    let terms = LeaseSettings {
        me: node.name.clone(),
        connection: connection.clone(),
        keys: ClusterKeys::new(&node.namespace, &node.scope),
        ttl: settings.cluster.ttl,
        time_limit: settings.cluster.retry_timeout,
        paths: settings.paths.clone(),
        fencer: FencerLaunch::new(&settings.paths).context("finding the directory of this program")?,
    };
    let lease = LeaseHandle::start(terms, fencer)?;
    lease.wait_for_fencer(FENCER_TIMEOUT).await;
    // The first decision must know if a required firewall can be used.
    lease.flags.fencer.set_firewall(firewall::wanted(settings));
    lease.flags.fencer.test_firewall(FENCER_TIMEOUT).await;
    Ok(lease)
}

/// The parts that the REST server needs.
struct RestParts<'a> {
    shared: &'a Shared,
    dcs: &'a Dcs,
    recent_decisions: RecentDecisions,
    promises: &'a Arc<Promises>,
    lease: &'a LeaseHandle,
    /// The open port of the daemon before.
    rest_port: Option<TcpListener>,
}

/// The other side of the REST server: its commands, and the signal to stop.
struct RestHandle {
    inbox: mpsc::Receiver<PendingCommand>,
    quarantine: Mailbox<QuarantineTask>,
    end: watch::Sender<bool>,
    serving: std::thread::JoinHandle<()>,
}

impl RestParts<'_> {
    fn start(self, source: &mut ConfigSource, guards: &mut JoinSet<()>) -> anyhow::Result<RestHandle> {
        let Self { shared, dcs, recent_decisions, promises, lease, rest_port } = self;
        let (settings, client) = (shared.snapshot.borrow().settings.clone(), &shared.client);
        let (to_commands, commands_inbox) = mpsc::channel(64);
        let (to_node, inbox) = mpsc::channel(64);
        let inputs = ServerInputs {
            status: shared.status.subscribe(),
            seen: shared.watched.clone(),
            node: to_commands,
            refresh: Some(Arc::clone(&shared.refresh)),
            recent_decisions,
        };
        let server_settings = matriarch_api::server::ServerSettings::from(&settings.node.restapi);
        let server = match rest_port {
            Some(former) => RestServer::resume(&server_settings, inputs, former)?,
            None => RestServer::bind(&server_settings, inputs)?,
        };
        lease.flags.fencer.keep_rest_port(server.socket().ok());
        server.ask_members_with(client.clone());
        let calls = shared.calls.clone();
        server.record_calls_with(move |by| calls.post(by));
        source.serve_with(server.reloader(), client.clone());
        let (end, ended) = watch::channel(false);
        let serving = server.start(ended)?;
        let quarantine = Mailbox::default();
        let local = rest::LocalSettings {
            source: Arc::new(source.without_server()),
            snapshot: shared.snapshot.subscribe(),
        };
        let commands = rest::CommandQueue {
            dcs: dcs.clone(),
            seen: shared.watched.clone(),
            status: shared.status.subscribe(),
            client: client.clone(),
            inbox: commands_inbox,
            to_node,
            quarantine_tasks: quarantine.clone(),
            promises: Arc::clone(promises),
            lease: lease.state.clone(),
            records: rest::RecordLocations {
                paths: settings.paths.clone(),
                quarantine: settings.node.matriarch.quarantine_dir.clone(),
            },
            local: Some(local),
            problems: shared.problems.clone(),
        };
        guards.spawn(commands.run());
        Ok(RestHandle { inbox, quarantine, end, serving })
    }
}

/// Runs the node. If it panics, stops a writable Postgres, because the node cannot step down in
/// time (F28).
async fn run_node(node: Node, shared: &Shared, flags: &LeaseFlags, paths: Paths) -> i32 {
    let was_marked = foreign_start::is_marked(&paths);
    let (mut running, status) = (JoinSet::new(), &shared.status);
    running.spawn(node.run());
    let code = match running.join_next().await {
        Some(Ok(code)) => code,
        _ => {
            tracing::error!("the node's loop panicked, which is a bug in matriarch: the daemon exits");
            flags.disarm_by_force(&paths).await;
            1
        }
    };
    // In a pause the operator controls Postgres. After a failure, the data may be those of another cluster.
    if !status.borrow().settings.pause && (code != 1 || was_marked) {
        set_standby_only(paths, true).await;
    }
    code
}

/// Fails if another running node uses the same name (as in Patroni). Warns if this is not known.
async fn refuse_duplicate(node: &NodeConfig, view: &ClusterView, client: &RestClient) -> anyhow::Result<()> {
    let Some(url) = view.members.get(&node.name).and_then(|member| member.api_url.as_deref()) else {
        return Ok(());
    };
    let answer = match client.ask("GET", url, None, DUPLICATE_PROBE_TIMEOUT).await {
        Ok(answer) => answer,
        Err(error) => {
            // Each new pod finds the record of the one before, whose address is gone.
            if !is_refused(&error) && !matriarch_config::is_pod() {
                tracing::warn!(
                    "the store lists a node named '{}', and it is not known if that node still runs: {error}. If it runs on \
                     another host, stop it, or give this node another name",
                    node.name
                );
            }
            return Ok(());
        }
    };
    // Another program may use that port now.
    let is_member = |document: &serde_json::Value| {
        document.get("state").is_some() && PeerAnswer::is_from(document, &node.scope, &node.name)
    };
    if answer.json().as_ref().is_some_and(is_member) {
        bail!(
            "Can't start; there is already a node named '{}' running: it answers at {url}. \
             Give this node another name, or stop the other one",
            node.name
        );
    }
    Ok(())
}

/// Returns true if no program listens at the address. After any other error, the node may still run.
fn is_refused(error: &CallError) -> bool {
    matches!(error, CallError::Connect { cause, .. } if cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// The settings of the cluster: from the store, or the cached copy, or the defaults of a new
/// cluster.
fn cluster_settings(
    node: &NodeConfig,
    view: &ClusterView,
    cached: Option<&serde_json::Value>,
) -> (ClusterConfig, Vec<matriarch_config::Problem>) {
    let stored = view.config.as_ref().map(|config| config.value.clone()).filter(serde_json::Value::is_object);
    let document = stored.or_else(|| cached.cloned()).unwrap_or_else(|| node.first_document());
    let (cluster, mut problems) = match cached {
        Some(previous) => ClusterConfig::from_document_since(&document, previous),
        None => ClusterConfig::from_document(&document),
    };
    problems.extend(node.store.as_ref().and_then(|store| cluster.short_ttl(store)));
    for problem in &problems {
        tracing::warn!("{problem:#}");
    }
    (cluster, problems)
}

/// The text for `--version`.
pub fn version_text() -> String {
    let version = format!(
        "matriarch {} (speaks as patroni {})",
        matriarch_api::MATRIARCH_VERSION,
        matriarch_api::PATRONI_VERSION
    );
    test_faults::warning().map_or(version.clone(), |warning| format!("{version}\n{warning}"))
}

/// Installs the TLS provider.
///
/// # Errors
/// If another provider is already installed.
pub fn install_tls_provider() -> anyhow::Result<()> {
    matriarch_dcs::tls::provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("two cryptographic providers were installed"))
        .context("starting TLS")
}

#[cfg(test)]
mod tests {
    use matriarch_api::client::ClientSettings;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_refused_connection_shows_that_a_node_is_gone() {
        let client = RestClient::new(&ClientSettings::default()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/patroni", listener.local_addr().unwrap());
        // The kernel accepts the connection, but no program answers.
        let silent = client.ask("GET", &url, None, Duration::from_millis(200)).await.unwrap_err();
        assert!(!is_refused(&silent), "{silent}");
        matriarch_dcs::test_ports::close(listener).unwrap();
        let gone = client.ask("GET", &url, None, DUPLICATE_PROBE_TIMEOUT).await.unwrap_err();
        assert!(is_refused(&gone), "{gone}");
    }
}
