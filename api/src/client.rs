//! HTTP client for calls between nodes and from the command line. Supports HTTP/1.1 with
//! keep-alive, TLS and basic authentication. Every call has a timeout.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use matriarch_config::{CtlSection, Secret};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::tls::{self, ClientFiles, TlsError, VerifyServer};
use crate::{MATRIARCH_VERSION, MEMBER_SECRET, routes};

/// Maximum size of an answer, in bytes.
const ANSWER_LIMIT: usize = 16 * 1024 * 1024;
/// Maximum timeout for opening a connection.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of open connections to keep per host.
const MAX_IDLE: usize = 2;

/// The settings for calls.
#[derive(Debug, Clone, Default)]
pub struct ClientSettings {
    /// User and password for protected calls (`ctl.authentication`, otherwise
    /// `restapi.authentication`).
    pub authentication: Option<(String, Secret)>,
    /// TLS.
    pub tls: ClientFiles,
}

impl ClientSettings {
    /// Settings for calls between members. The certificate chain is checked if `ctl` has a CA or
    /// client certificate. The host name is not checked (as in Patroni).
    #[must_use]
    pub fn for_peers(ctl: &CtlSection) -> Self {
        Self::with(ctl, ClientFiles::from(ctl).verify)
    }

    fn with(ctl: &CtlSection, verify: VerifyServer) -> Self {
        let login = ctl.authentication.clone();
        Self {
            authentication: login.map(|login| (login.username, login.password)),
            tls: ClientFiles { verify, ..ClientFiles::from(ctl) },
        }
    }
}

/// The answer to a call.
#[derive(Debug, Clone)]
pub struct RestResponse {
    /// The HTTP status code.
    pub code: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl RestResponse {
    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON, or `None` if it is invalid.
    #[must_use]
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The URL is invalid.
    #[error("{0:?} is no URL such as http://10.0.0.1:8008/patroni")]
    Url(String),
    /// The connection was refused, or the host cannot be reached.
    #[error("cannot connect to {url}: {cause}")]
    Connect {
        /// The URL of the call.
        url: String,
        /// The cause.
        cause: std::io::Error,
    },
    /// The connection failed during the call. The request may have been executed.
    #[error("{url} did not answer properly: {cause:#}")]
    Exchange {
        /// The URL of the call.
        url: String,
        /// The cause.
        cause: anyhow::Error,
    },
    /// There was no answer in time. The request may have been executed.
    #[error("{url} did not answer within {deadline:?}")]
    Deadline {
        /// The URL of the call.
        url: String,
        /// The timeout.
        deadline: Duration,
    },
}

/// An HTTP client. Clones share its connections and credentials.
#[derive(Clone)]
pub struct RestClient {
    shared: Arc<Mutex<Arc<ClientPool>>>,
    secret: Arc<Mutex<Option<HeaderValue>>>,
}

struct ClientPool {
    tls: Arc<ClientConfig>,
    authorization: Option<HeaderValue>,
    idle: Mutex<BTreeMap<String, Vec<HttpConnection>>>,
}

/// An open connection. `io_task` must be polled for its input and output.
struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
    io_task: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl RestClient {
    /// Creates a client and reads its TLS files.
    ///
    /// # Errors
    /// [`TlsError`] with the file that cannot be used.
    pub fn new(settings: &ClientSettings) -> Result<Self, TlsError> {
        let shared = Arc::new(Mutex::new(ClientPool::new(settings)?));
        Ok(Self { shared, secret: Arc::default() })
    }

    /// Sends the members' secret with all protected calls from now on, also from clones.
    pub fn set_secret(&self, secret: &Secret) {
        let value = HeaderValue::from_str(secret.reveal()).ok().map(|mut value| {
            value.set_sensitive(true);
            value
        });
        *self.secret.lock().unwrap_or_else(PoisonError::into_inner) = value;
    }

    /// Changes the settings of this client and its clones.
    ///
    /// # Errors
    /// [`TlsError`] with the file that cannot be used. The old settings then stay valid.
    pub fn change(&self, settings: &ClientSettings) -> Result<(), TlsError> {
        let shared = ClientPool::new(settings)?;
        *self.shared.lock().unwrap_or_else(PoisonError::into_inner) = shared;
        Ok(())
    }

    /// Makes a call and waits for the answer, at most `deadline`. If a reused connection is broken,
    /// only a GET request is sent again, once.
    ///
    /// # Errors
    /// [`CallError`] shows if the request may have been executed.
    pub async fn ask(
        &self,
        method: &str,
        url: &str,
        body: Option<&Value>,
        deadline: Duration,
    ) -> Result<RestResponse, CallError> {
        let shared = Arc::clone(&self.shared.lock().unwrap_or_else(PoisonError::into_inner));
        let secret = self.secret.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match tokio::time::timeout(deadline, shared.call(method, url, body, secret.as_ref())).await {
            Ok(answer) => answer,
            Err(_) => Err(CallError::Deadline { url: url.to_owned(), deadline }),
        }
    }
}

impl ClientPool {
    fn new(settings: &ClientSettings) -> Result<Arc<Self>, TlsError> {
        let authorization = settings.authentication.as_ref().and_then(|(user, password)| {
            let text = STANDARD.encode(format!("{user}:{}", password.reveal()));
            let mut value = HeaderValue::from_str(&format!("Basic {text}")).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        let tls = Arc::new(tls::client(&settings.tls)?);
        Ok(Arc::new(Self { tls, authorization, idle: Mutex::default() }))
    }

    async fn call(
        &self,
        method: &str,
        url: &str,
        body: Option<&Value>,
        secret: Option<&HeaderValue>,
    ) -> Result<RestResponse, CallError> {
        let bad = || CallError::Url(url.to_owned());
        let method = Method::from_bytes(method.as_bytes()).map_err(|_| bad())?;
        let uri: Uri = url.parse().map_err(|_| bad())?;
        let secure = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(bad()),
        };
        let (host, authority) = (uri.host().ok_or_else(bad)?, uri.authority().ok_or_else(bad)?.as_str());
        let host = host.trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let request = || self.request(&uri, authority, &method, body, secret).map_err(|_| bad());
        let origin = format!("{}{authority}", if secure { "s:" } else { "p:" });
        if method == Method::GET
            && let Some(connection) = self.idle_connection(&origin)
            && let Ok(answer) = self.exchange(&origin, connection, request()?).await
        {
            return Ok(answer);
        }
        let connection = self
            .connect(host, port, secure)
            .await
            .map_err(|cause| CallError::Connect { url: url.to_owned(), cause })?;
        self.exchange(&origin, connection, request()?).await.map_err(|cause| CallError::Exchange {
            url: url.to_owned(),
            cause: anyhow::Error::from_boxed(cause),
        })
    }

    fn request(
        &self,
        uri: &Uri,
        authority: &str,
        method: &Method,
        body: Option<&Value>,
        secret: Option<&HeaderValue>,
    ) -> Result<Request<Full<Bytes>>, http::Error> {
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::builder()
            .method(method.clone())
            .uri(path)
            .header(HOST, authority.rsplit_once('@').map_or(authority, |(_, host)| host))
            .header(USER_AGENT, format!("matriarch/{MATRIARCH_VERSION}"));
        // Do not send credentials with calls that need no login.
        if method != Method::GET || routes::find(method, uri.path()).is_some_and(routes::Route::is_protected)
        {
            let login = self.authorization.iter().map(|login| (AUTHORIZATION.as_str(), login));
            let secret = secret.iter().map(|secret| (MEMBER_SECRET, *secret));
            for (name, value) in login.chain(secret) {
                request = request.header(name, value);
            }
        }
        let body = body.map(ToString::to_string);
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        request.body(Full::new(Bytes::from(body.unwrap_or_default())))
    }

    async fn connect(&self, host: &str, port: u16, secure: bool) -> std::io::Result<HttpConnection> {
        let stream = tokio::time::timeout(MAX_CONNECT_TIMEOUT, TcpStream::connect((host, port))).await??;
        stream.set_nodelay(true)?;
        if !secure {
            return open(stream).await;
        }
        let name = ServerName::try_from(host.to_owned()).map_err(std::io::Error::other)?;
        open(tokio_rustls::TlsConnector::from(self.tls.clone()).connect(name, stream).await?).await
    }

    /// Sends a request and receives its answer. Keeps the connection open if it can be used again.
    async fn exchange(
        &self,
        origin: &str,
        mut connection: HttpConnection,
        request: Request<Full<Bytes>>,
    ) -> Result<RestResponse, Box<dyn std::error::Error + Send + Sync>> {
        let (answer, alive) = {
            let mut work = std::pin::pin!(roundtrip(&mut connection.sender, request));
            tokio::select! {
                biased;
                answer = &mut work => (answer?, true),
                () = &mut connection.io_task => (work.await?, false),
            }
        };
        if alive && !connection.sender.is_closed() {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            let connections = idle.entry(origin.to_owned()).or_default();
            if connections.len() < MAX_IDLE {
                connections.push(connection);
            }
        }
        Ok(answer)
    }

    fn idle_connection(&self, origin: &str) -> Option<HttpConnection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.get_mut(origin)?.pop()
    }
}

async fn roundtrip(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<RestResponse, Box<dyn std::error::Error + Send + Sync>> {
    sender.ready().await?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, ANSWER_LIMIT).collect().await?.to_bytes();
    Ok(RestResponse { code: head.status.as_u16(), headers: head.headers, body })
}

async fn open<S>(stream: S) -> std::io::Result<HttpConnection>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(std::io::Error::other)?;
    let io_task = Box::pin(async move {
        // Ignore the result, because the running request gets the error itself.
        let _ = connection.await;
    });
    Ok(HttpConnection { sender, io_task })
}
