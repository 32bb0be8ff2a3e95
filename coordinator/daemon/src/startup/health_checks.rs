//! Answers the health checks of a primary between two daemons (`matriarchctl handover`). The next daemon has time until
//! the lease ends, but HAProxy ends all sessions if one check gets no answer within 2 s.
//!
//! The old daemon leaves the process `matriarch health-checks` behind. That process ends when the next daemon can
//! answer, when the postmaster ends, or with the lease.

use std::io::{
    Write as _, {self},
};
use std::net::TcpListener;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_api::health;
use matriarch_api::recording::RecentDecisions;
use matriarch_api::server::{RestServer, ServerInputs, ServerSettings};
use matriarch_api::status::{LeaseStatus, NodeStatus, ServerInfo, WalPosition};
use matriarch_config::NodeConfig;
use matriarch_dcs::{Epoch, Lsn, Moment, PostgresRole, PostgresState, WatchedView};
use matriarch_member::settings;
use matriarch_member::settings::source::ConfigSource;
use matriarch_node::lease::fencer::{FencerLaunch, receive_rest_port, send_rest_port};
use matriarch_os::pidfd::Pidfd;
use matriarch_postgres::{FoundProcesses, files, process, run_blocking};
use rustix::event::Timespec;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Name of the process's Unix socket, in the private folder of the fencer.
const SOCKET: &str = "health-checks";
/// How long the old daemon waits until the process has read the configuration.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the next daemon waits for the port.
const PORT_TIMEOUT: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };
/// How long the next daemon waits until the process has closed the port.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the process checks the postmaster and the lease.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the process in the old daemon, if `/primary` succeeds now. Not in a pause, because Patroni may then need
/// the port.
pub async fn leave_health_checks(port: OwnedFd, status: &NodeStatus, config: Option<&Path>) {
    let is_primary = health::check("/primary", "", status, Moment::now()) == health::OK;
    let Some(lease) = status.lease.filter(|_| is_primary && !status.settings.pause) else { return };
    let started = async {
        // Run this version, because an upgrade has replaced the program's file.
        let mut command = tokio::process::Command::from(matriarch_os::root::command("/proc/self/exe"));
        command.arg0("matriarch").args(["health-checks", &lease.until.0.to_string()]).args(config);
        let mut child = command.stdin(port).stdout(Stdio::piped()).process_group(0).spawn()?;
        // Wait for it, because systemd removes the credentials of the service when this daemon ends.
        timeout(START_TIMEOUT, child.stdout.take().context("it has no output")?.read_u8()).await??;
        anyhow::Ok(())
    };
    if let Err(error) = started.await {
        tracing::warn!(
            "the process for health checks did not start ({error}): start the next daemon within 2 s, or HAProxy ends \
             its sessions"
        );
    }
}

/// Runs the process. Its standard input is the port of the REST server.
///
/// # Errors
/// If the configuration cannot be used, or Postgres does not run.
pub async fn answer_health_checks(lease_end: Moment, config: Option<&Path>) -> anyhow::Result<i32> {
    let node = ConfigSource::new(config).load().map_err(|problems| anyhow::anyhow!("{problems}"))?.node;
    let paths = settings::paths(&node);
    let port = io::stdin().as_fd().try_clone_to_owned()?;
    let listener = TcpListener::from(port.try_clone()?);
    listener.local_addr().context("only the daemon starts this command")?;
    let FoundProcesses::Running(postmaster) = process::find(&paths)? else {
        bail!("Postgres is not running")
    };
    let (_folder, socket) = FencerLaunch::new(&paths)?.socket_path(SOCKET)?;
    files::remove(&socket)?;
    let next_daemon = UnixListener::bind(&socket)?;

    let status = watch::Sender::new(Arc::new(primary_status(&node, lease_end)));
    let inputs = ServerInputs {
        status: status.subscribe(),
        seen: watch::channel(WatchedView::default()).1,
        node: mpsc::channel(1).0,
        refresh: None,
        recent_decisions: RecentDecisions::default(),
    };
    let server = RestServer::resume(&ServerSettings::from(&node.restapi), inputs, listener)?;
    // Ignore an error: the old daemon may have stopped waiting.
    let _ = writeln!(io::stdout(), "ready");

    let (end, ended) = watch::channel(false);
    let until_lease_ends = async {
        while Moment::now() < lease_end {
            status.send_modify(|status| {
                let (status, runs) = (Arc::make_mut(status), !postmaster.is_frozen());
                (status.postgres.writable, status.postgres.checked_at) = (runs, Moment::now());
                status.postgres.state = if runs { PostgresState::Running } else { PostgresState::Unknown };
            });
            sleep(CHECK_INTERVAL).await;
        }
    };
    let until_next_daemon_answers = async {
        let (mut connection, _) = next_daemon.accept().await?;
        send_rest_port(&connection.as_fd().try_clone_to_owned()?, &port);
        connection.read_u8().await
    };
    let watched = async {
        tokio::select! {
            () = until_lease_ends => {}
            () = postmaster.exited() => {}
            _ = until_next_daemon_answers => {}
        }
        end.send_replace(true);
    };
    tokio::join!(watched, server.run_health_checks(ended));
    Ok(0)
}

/// Returns a status with which each health check has the same result as on a primary with a daemon.
fn primary_status(node: &NodeConfig, lease_end: Moment) -> NodeStatus {
    let mut status = NodeStatus::unknown(node.scope.clone(), node.name.clone());
    status.lease = Some(LeaseStatus { epoch: Epoch::default(), until: lease_end });
    // The last answer of the store is valid as long as the lease.
    status.store.last_answer = Some((Moment::now(), 0));
    status.settings.ttl = Moment::now().until(lease_end);
    status.settings.tags = node.tags.clone();
    status.postgres.role = PostgresRole::Primary;
    // This process answers only with status codes, so no client sees these values.
    status.postgres.server = Some(ServerInfo {
        started: String::new(),
        started_epoch: 0.0,
        version: 0,
        timeline: None,
        position: WalPosition::Primary(Lsn::default()),
        replication_state: None,
        senders: Vec::new(),
    });
    status
}

/// The next daemon's connection to the process. The process ends when this is dropped.
pub struct HealthCheckProcess(UnixStream);

impl HealthCheckProcess {
    /// Connects to the process, and gets the port from it. `None` if it does not run. If the port is not at
    /// `listen`, the process ends first, because it could keep the next daemon from opening that address.
    pub async fn connect(launch: &FencerLaunch, listen: &str) -> Option<(Self, TcpListener)> {
        let (_folder, socket) = launch.socket_path(SOCKET).ok()?;
        let connection = UnixStream::connect(socket).await.ok()?;
        let copy = connection.as_fd().try_clone_to_owned().ok()?;
        let port = run_blocking(move || receive_rest_port(&copy, PORT_TIMEOUT)).await.ok()??;
        if matriarch_api::server::is_at(&port, listen) {
            return Some((Self(connection), port));
        }
        let process = Pidfd::open(connection.peer_cred().ok()?.pid()?.try_into().ok()?).ok()?;
        drop(connection);
        // If it does not end, the daemon reports that the port is in use.
        let _ = timeout(END_TIMEOUT, process.exited()).await;
        None
    }

    /// Returns when the process has ended by itself.
    pub async fn ended(&self) {
        let is_open =
            || self.0.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        while self.0.readable().await.is_ok() && is_open() {}
    }
}
