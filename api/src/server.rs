//! The REST server: accepts HTTP/1.1 connections with TLS, keep-alive, timeouts and limits. It runs
//! in its own thread. So many health checks cannot delay the node, and a busy node cannot delay a
//! health check.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener as Listener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use axum::Router;
use http::Request;
use http::header::{HeaderName, HeaderValue};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use matriarch_config::{RestApiConfig, RestUser, Secret, ServerTokens};
use matriarch_dcs::{Moment, WatchedView};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tower::Service as _;

use crate::PATRONI_VERSION;
use crate::access::AccessRules;
use crate::client::RestClient;
use crate::command::PendingCommand;
use crate::connection_limit::{Answered, OpenConnections, Turns};
use crate::identity;
pub use crate::listen::is_at;
use crate::listen::listen;
use crate::recording::RecentDecisions;
use crate::response::ResponseHeaders;
use crate::router::{only_health_checks, router};
use crate::state::{ApiPolicy, ApiState, Caller};
use crate::status::NodeStatus;
use crate::tls::{self, ServerFiles, TlsError};

/// Timeout for the headers of a request, and for an idle connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first byte of a TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 22;
/// How long a failed health check waits after another daemon was replaced.
const START_GRACE: Duration = Duration::from_secs(5);
/// How long a server that stops waits for the first request of a connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for running requests when the server stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of the server (section `restapi`).
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ServerSettings {
    /// `host:port`. An empty host or `*` means all addresses.
    pub listen: String,
    /// The TLS files, if a certificate is configured.
    pub tls: Option<ServerFiles>,
    /// What the port takes besides TLS, if there is a certificate.
    pub plain_http: PlainHttp,
    /// The secret of the members that the node knew before. It counts until the store answers.
    pub saved_secret: Option<Secret>,
    /// User and password for protected calls.
    pub authentication: Option<(String, Secret)>,
    /// Addresses, networks and host names that may make protected calls. If empty, all may.
    pub allowlist: Vec<String>,
    /// Also allows the addresses of the members.
    pub allowlist_include_members: bool,
    /// Allows protected calls without a login if neither a password nor a certificate is
    /// configured.
    pub without_login: bool,
    /// Additional headers of every response.
    pub http_extra_headers: BTreeMap<String, String>,
    /// Additional headers of responses over TLS.
    pub https_extra_headers: BTreeMap<String, String>,
    /// The `Server` header.
    pub server_tokens: ServerTokens,
    /// The users with their own login.
    pub users: Vec<RestUser>,
}

/// What a port with a certificate takes without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PlainHttp {
    /// Nothing, as in Patroni.
    #[default]
    Refused,
    /// All calls, except those with a password from another host. Health checks work as before TLS.
    WithoutPasswords,
    /// All calls.
    Allowed,
}

impl From<&RestApiConfig> for ServerSettings {
    fn from(section: &RestApiConfig) -> Self {
        let tls = section.certfile.clone().map(|certfile| ServerFiles {
            certfile,
            keyfile: section.keyfile.clone(),
            password: section.keyfile_password.clone(),
            cafile: section.cafile.clone(),
            verify_client: section.verify_client,
        });
        let of_cluster = section.cluster_certificate.as_ref();
        let tls = tls.or(of_cluster.map(|certificate| ServerFiles::of_one_file(certificate.file.clone())));
        let login = section.authentication.clone();
        Self {
            listen: section.listen.to_string(),
            tls,
            plain_http: match of_cluster {
                None => PlainHttp::Refused,
                Some(certificate) if certificate.is_required => PlainHttp::WithoutPasswords,
                Some(_) => PlainHttp::Allowed,
            },
            saved_secret: None,
            authentication: login.map(|login| (login.username, login.password)),
            allowlist: section.allowlist.clone(),
            allowlist_include_members: section.allowlist_include_members,
            without_login: section.without_login,
            http_extra_headers: section.http_extra_headers.clone(),
            https_extra_headers: section.https_extra_headers.clone(),
            server_tokens: section.server_tokens,
            users: section.users.clone(),
        }
    }
}

/// The sources of the server's answers, and the channel for commands.
pub struct ServerInputs {
    /// The status of the node.
    pub status: watch::Receiver<Arc<NodeStatus>>,
    /// The latest view of the store.
    pub seen: watch::Receiver<WatchedView>,
    /// The channel for commands to the node.
    pub node: mpsc::Sender<PendingCommand>,
    /// Notified if a client reads `/patroni` and the status is old. The node then checks PostgreSQL
    /// and updates the status. If `None`, `/patroni` never waits.
    pub refresh: Option<Arc<Notify>>,
    /// The latest decisions of the node.
    pub recent_decisions: RecentDecisions,
}

/// Why the server could not start or use new settings.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The address has no port, or the host name cannot be resolved.
    #[error("restapi.listen {listen:?} is not usable: {cause}; write host:port, such as 0.0.0.0:8008")]
    Address {
        /// The configured address.
        listen: String,
        /// The cause.
        cause: io::Error,
    },
    /// The port is in use, or opening it is not allowed.
    #[error(
        "cannot listen on {listen}: {cause}; another program is using the port, or the address does not belong to \
         this host: change restapi.listen, or stop the other program"
    )]
    Bind {
        /// The configured address.
        listen: String,
        /// The cause.
        cause: io::Error,
    },
    /// The TLS files cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A header is not valid in HTTP.
    #[error("restapi extra header {0:?} is not a valid HTTP header; correct its name or value")]
    Header(String),
    /// The thread or its runtime could not be started.
    #[error("cannot start the REST server's thread: {0}; the machine is out of resources")]
    Thread(io::Error),
}

/// A server whose port is open, but which does not answer yet.
pub struct RestServer {
    listener: Listener,
    reload: ServerReload,
    moved: mpsc::UnboundedReceiver<Listener>,
}

/// The TLS settings of the port.
struct ServerTls {
    config: Arc<ServerConfig>,
    plain_http: PlainHttp,
}

impl ServerTls {
    fn of(settings: &ServerSettings) -> Result<Option<Arc<Self>>, TlsError> {
        let config = settings.tls.as_ref().map(tls::server).transpose()?;
        Ok(config.map(|config| Arc::new(Self { config: Arc::new(config), plain_http: settings.plain_http })))
    }
}

/// Changes the settings of a running server.
#[derive(Clone)]
pub struct ServerReload {
    api_state: Arc<ApiState>,
    tls: Arc<ArcSwapOption<ServerTls>>,
    listen: Arc<std::sync::Mutex<String>>,
    move_to: mpsc::UnboundedSender<Listener>,
}

impl RestServer {
    /// Reads the TLS files and opens the port.
    ///
    /// # Errors
    /// [`ServerError`] with the wrong setting.
    pub fn bind(settings: &ServerSettings, inputs: ServerInputs) -> Result<Self, ServerError> {
        Self::open(settings, inputs, None)
    }

    /// Like [`Self::bind`], but uses the open port of the daemon before, if it is that of the
    /// settings. Health checks that wait there are not answered with a failure at once, because the
    /// node has just started.
    ///
    /// # Errors
    /// [`ServerError`] with the wrong setting.
    pub fn resume(
        settings: &ServerSettings,
        inputs: ServerInputs,
        former: Listener,
    ) -> Result<Self, ServerError> {
        Self::open(settings, inputs, Some(former))
    }

    fn open(
        settings: &ServerSettings,
        inputs: ServerInputs,
        former: Option<Listener>,
    ) -> Result<Self, ServerError> {
        let tls = ServerTls::of(settings)?;
        let policy = policy(settings)?;
        let former = former.filter(|former| is_at(former, &settings.listen));
        let starting = former.is_some().then(|| Moment::now() + START_GRACE);
        let listener = former.map_or_else(|| listen(&settings.listen), Ok)?;
        let api_state = ApiState::new(inputs, policy, starting);
        let (move_to, moved) = mpsc::unbounded_channel();
        let reload = ServerReload {
            api_state: Arc::new(api_state),
            tls: Arc::new(ArcSwapOption::from(tls)),
            listen: Arc::new(std::sync::Mutex::new(settings.listen.clone())),
            move_to,
        };
        Ok(Self { listener, reload, moved })
    }

    /// The server's address. If port 0 was configured, this has the real port.
    ///
    /// # Errors
    /// An error of the socket.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns another handle of the open port. The port closes when all handles are dropped.
    ///
    /// # Errors
    /// An error of the socket.
    pub fn socket(&self) -> io::Result<OwnedFd> {
        self.listener.try_clone().map(OwnedFd::from)
    }

    /// Sets the client with which `/overview` asks the other members. Without one, it has only this
    /// member's report.
    pub fn ask_members_with(&self, client: RestClient) {
        self.reload.api_state.reports.client.get_or_init(|| client);
    }

    /// Sets what gets each command that has changed something. It must not wait.
    pub fn record_calls_with(&self, record: impl Fn(crate::change::log::Author) + Send + Sync + 'static) {
        self.reload.api_state.record_call.get_or_init(|| Box::new(record));
    }

    /// Returns a handle to change the settings and read the certificates again.
    #[must_use]
    pub fn reloader(&self) -> ServerReload {
        self.reload.clone()
    }

    /// Runs the server in its own thread until `shutdown` is true or its sender is dropped.
    ///
    /// # Errors
    /// [`ServerError::Thread`].
    pub fn start(self, shutdown: watch::Receiver<bool>) -> Result<std::thread::JoinHandle<()>, ServerError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(ServerError::Thread)?;
        std::thread::Builder::new()
            .name("rest".to_owned())
            .spawn(move || runtime.block_on(self.run(shutdown)))
            .map_err(ServerError::Thread)
    }

    /// Runs the server until `shutdown` is true or its sender is dropped. Then waits for running
    /// requests.
    pub async fn run(self, shutdown: watch::Receiver<bool>) {
        let api_state = Arc::clone(&self.reload.api_state);
        tokio::select! {
            () = self.accept(router(&api_state), shutdown) => {}
            never = api_state.collect_trends() => never,
        }
    }

    /// Like [`Self::run`], but answers only health checks. All other requests get 503.
    pub async fn run_health_checks(self, shutdown: watch::Receiver<bool>) {
        let router = only_health_checks(&self.reload.api_state);
        self.accept(router, shutdown).await;
    }

    async fn accept(self, router: Router, mut shutdown: watch::Receiver<bool>) {
        let Self { listener, reload, mut moved } = self;
        let Ok(mut listener) = TcpListener::from_std(listener) else {
            tracing::error!("the REST server's socket cannot be watched; restart the daemon");
            return;
        };
        let (mut open_connections, mut failing) = (OpenConnections::default(), false);
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((socket, peer)) => {
                        failing = false;
                        let (tls, stop) = (reload.tls.load_full(), shutdown.clone());
                        let answered = Answered::default();
                        let turns = open_connections.turns_of(peer.ip());
                        let context = ConnectionContext { router: router.clone(), answered: answered.clone(), turns, stop };
                        open_connections.admit(peer.ip(), connection(socket, peer, tls, context), answered);
                    }
                    Err(error) => {
                        // Probably too many open files. Wait, to avoid a fast loop.
                        if !std::mem::replace(&mut failing, true) {
                            tracing::warn!("REST connections are not accepted for now: {error}");
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                },
                Some(next) = moved.recv() => match TcpListener::from_std(next) {
                    Ok(next) => listener = next,
                    Err(error) => tracing::error!("the REST server stays on its old address: {error}"),
                },
                true = open_connections.ended() => {}
                () = stopped(&mut shutdown) => break,
            }
        }
        drop(listener);
        let rest = async { while open_connections.ended().await {} };
        let _ = tokio::time::timeout(STOP_TIMEOUT, rest).await;
    }
}

impl ServerReload {
    /// Applies new settings: certificates, passwords, lists, headers and address. After an error,
    /// the old settings stay valid. Returns a handle of the new port if the address has changed.
    ///
    /// # Errors
    /// [`ServerError`] with the wrong setting.
    pub fn reload(&self, settings: &ServerSettings) -> Result<Option<OwnedFd>, ServerError> {
        let tls = ServerTls::of(settings)?;
        let policy = policy(settings)?;
        let mut current = self.listen.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut opened = None;
        if *current != settings.listen {
            let next = listen(&settings.listen)?;
            opened = next.try_clone().ok().map(OwnedFd::from);
            let _ = self.move_to.send(next);
            current.clone_from(&settings.listen);
        }
        self.api_state.policy.store(Arc::new(policy));
        self.tls.store(tls);
        Ok(opened)
    }
}

/// What a connection needs to answer requests.
struct ConnectionContext {
    router: Router,
    answered: Answered,
    turns: Arc<Turns>,
    stop: watch::Receiver<bool>,
}

async fn connection(
    socket: TcpStream,
    peer: SocketAddr,
    tls: Option<Arc<ServerTls>>,
    context: ConnectionContext,
) {
    let _ = socket.set_nodelay(true);
    let _ = rustix::net::sockopt::set_socket_keepalive(&socket, true);
    let mut first = [0];
    if tls.is_some()
        && !matches!(tokio::time::timeout(HANDSHAKE_TIMEOUT, socket.peek(&mut first)).await, Ok(Ok(1..)))
    {
        return;
    }
    let Some(tls) = tls.filter(|tls| first == [TLS_HANDSHAKE] || tls.plain_http == PlainHttp::Refused) else {
        let caller = Caller { address: peer.ip(), certificate: None, is_encrypted: false };
        return serve(socket, caller, context).await;
    };
    context.turns.handshakes.wait().await;
    let handshake = tokio_rustls::TlsAcceptor::from(tls.config.clone()).accept(socket);
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => {
            let presented = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let certificate = presented.map(|presented| identity::fingerprint(presented));
            serve(stream, Caller { address: peer.ip(), certificate, is_encrypted: true }, context).await;
        }
        Ok(Err(error)) => tracing::debug!("TLS handshake with {peer} failed: {error}"),
        Err(_) => tracing::debug!("TLS handshake with {peer} took too long"),
    }
}

async fn serve<S>(stream: S, caller: Caller, context: ConnectionContext)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let ConnectionContext { router, answered, turns, mut stop } = context;
    let service = service_fn(|mut request: Request<Incoming>| {
        answered.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(caller);
        let (mut router, turns) = (router.clone(), turns.clone());
        async move {
            turns.of_request(&request).wait().await;
            router.call(request).await
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_headers(64)
        .max_buf_size(64 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let must_close = async {
        stopped(&mut stop).await;
        // Wait for the request of a new connection, because HAProxy ends all sessions after one failed check.
        if !answered.load(Ordering::Relaxed) {
            tokio::time::sleep(FIRST_REQUEST_TIMEOUT).await;
        }
    };
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = must_close => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!("REST connection from {}: {error}", caller.address);
    }
}

/// Waits until the flag is true or its sender is dropped.
async fn stopped(flag: &mut watch::Receiver<bool>) {
    drop(flag.wait_for(|stop| *stop).await);
}

/// Checks the settings, including certificate and key, without opening the port.
///
/// # Errors
/// [`ServerError`] with the wrong setting.
pub fn check_settings(settings: &ServerSettings) -> Result<(), ServerError> {
    ServerTls::of(settings)?;
    policy(settings).map(drop)
}

fn policy(settings: &ServerSettings) -> Result<ApiPolicy, ServerError> {
    let access = AccessRules::new(settings);
    let https = settings.https_extra_headers.iter().filter(|_| settings.tls.is_some());
    let mut extra = Vec::new();
    for (name, value) in settings.http_extra_headers.iter().chain(https) {
        let bad = || ServerError::Header(name.clone());
        let header = HeaderName::from_bytes(name.as_bytes()).map_err(|_| bad())?;
        extra.push((header, HeaderValue::from_str(value).map_err(|_| bad())?));
    }
    let server = match settings.server_tokens {
        ServerTokens::Original => "BaseHTTP/0.6 Python/3.11.2".to_owned(),
        ServerTokens::Minimal => format!("Patroni/{PATRONI_VERSION}"),
        ServerTokens::ProductOnly => "Patroni".to_owned(),
    };
    let server = HeaderValue::from_str(&server).map_err(|_| ServerError::Header("Server".to_owned()))?;
    Ok(ApiPolicy {
        access,
        response_headers: ResponseHeaders { server, extra },
        saved_secret: settings.saved_secret.clone(),
    })
}
