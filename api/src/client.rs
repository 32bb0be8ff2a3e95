//! HTTP client for calls between nodes and from the command line. Supports HTTP/1.1 with
//! keep-alive, TLS, basic authentication and signatures. Every call has a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE, FROM, HOST, HeaderName, HeaderValue, USER_AGENT};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Request, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use matriarch_config::{CtlSection, Secret};
use matriarch_dcs::ClusterView;
use matriarch_dcs::url::authority;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::admission::WITHHELD;
use crate::identity::is_equal;
use crate::routes::AllowedCallers;
use crate::signature::{self, CHALLENGE, SIGNATURE};
use crate::tls::{self, ClientFiles, TlsError};
use crate::{MATRIARCH_VERSION, get, routes};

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
    /// Who gets that login.
    pub login_use: LoginUse,
    /// TLS.
    pub tls: ClientFiles,
    /// The person who makes the calls, for the list of changes.
    pub user: Option<String>,
}

/// Who gets the password of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LoginUse {
    /// Every receiver of a protected call. It is the login of a person.
    #[default]
    Always,
    /// The same, unless it would be in clear text and a signature does as well.
    UnlessSigned,
    /// Only members that run Patroni, which cannot check a signature.
    OnlyPatroni,
}

impl ClientSettings {
    /// The same settings for calls to another cluster, which must not learn the password of this one.
    #[must_use]
    pub fn without_login(&self) -> Self {
        Self { authentication: None, ..self.clone() }
    }

    /// Settings for calls between members. The certificate chain is checked if `ctl` has a CA or
    /// client certificate. The host name is not checked (as in Patroni).
    #[must_use]
    pub fn for_peers(ctl: &CtlSection) -> Self {
        let login = ctl.authentication.clone();
        Self {
            authentication: login.map(|login| (login.username, login.password)),
            login_use: LoginUse::OnlyPatroni,
            tls: ClientFiles::from(ctl),
            user: None,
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
    #[error("{0:?} is not a URL such as http://10.0.0.1:8008/patroni")]
    Url(String),
    /// The connection was refused, or the host cannot be reached.
    #[error("cannot connect to {url}: {cause}")]
    Connect {
        /// The URL of the call.
        url: String,
        /// The cause.
        cause: std::io::Error,
    },
    /// The certificate of the server was refused.
    #[error("cannot connect to {url}: {why}")]
    Certificate {
        /// The URL of the call.
        url: String,
        /// The cause, and what to do.
        why: String,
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
    members: Arc<Mutex<Members>>,
}

/// What the client knows about the cluster.
#[derive(Default)]
struct Members {
    secret: Option<Secret>,
    /// The addresses of the members that ran Patroni when they were last listed.
    patroni: BTreeSet<String>,
}

struct ClientPool {
    tls: Arc<ClientConfig>,
    authorization: Option<HeaderValue>,
    login_use: LoginUse,
    user: Option<HeaderValue>,
    idle: Mutex<BTreeMap<String, Vec<HttpConnection>>>,
}

/// An open connection. `io_task` must be polled for its input and output.
struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
    io_task: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// A call before it has credentials.
struct Call<'a> {
    url: &'a str,
    method: Method,
    uri: Uri,
    /// `host:port`.
    authority: &'a str,
    is_secure: bool,
    body: Option<Bytes>,
}

impl RestClient {
    /// Creates a client and reads its TLS files.
    ///
    /// # Errors
    /// [`TlsError`] with the file that cannot be used.
    pub fn new(settings: &ClientSettings) -> Result<Self, TlsError> {
        let shared = Arc::new(Mutex::new(ClientPool::new(settings)?));
        Ok(Self { shared, members: Arc::default() })
    }

    /// Signs all protected calls with the members' secret from now on, also those of clones.
    pub fn set_secret(&self, secret: &Secret) {
        self.members.lock().unwrap_or_else(PoisonError::into_inner).secret = Some(secret.clone());
    }

    /// Takes the members' secret from the view, and notes which members run Patroni.
    pub fn set_members(&self, view: &ClusterView) {
        let mut members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        members.secret = view.protection.secret.clone().or(members.secret.take());
        for member in view.members.values() {
            let Some(address) = member.api_url.as_deref().and_then(authority) else { continue };
            match member.matriarch {
                None => members.patroni.insert(address.to_owned()),
                Some(_) => members.patroni.remove(address),
            };
        }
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
        let pool = Arc::clone(&self.shared.lock().unwrap_or_else(PoisonError::into_inner));
        let call = Call::new(method, url, body).ok_or_else(|| CallError::Url(url.to_owned()))?;
        let (secret, is_patroni) = {
            let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
            (members.secret.clone(), members.patroni.contains(call.authority))
        };
        let sends_login = match pool.login_use {
            LoginUse::Always => true,
            LoginUse::UnlessSigned => is_patroni || secret.is_none() || call.is_secure,
            LoginUse::OnlyPatroni => is_patroni,
        };
        let (login, secret) =
            (pool.authorization.as_ref().filter(|_| sends_login), secret.filter(|_| !is_patroni));
        let answer = async {
            let callers = routes::find(&call.method, call.uri.path()).map(|route| route.callers);
            if call.method == Method::GET && callers.is_none_or(|callers| callers == AllowedCallers::Anyone) {
                // Send credentials only if the answer has more for them.
                let answer = pool.send(&call, None, None).await?;
                if !answer.headers.contains_key(WITHHELD) || (login.is_none() && secret.is_none()) {
                    return Ok(answer);
                }
            }
            match &secret {
                Some(secret) => {
                    pool.send_signed(
                        &call,
                        login,
                        secret,
                        callers.is_some_and(AllowedCallers::is_for_members),
                    )
                    .await
                }
                None => pool.send(&call, login, None).await,
            }
        };
        let answer = tokio::time::timeout(deadline, answer).await;
        answer.unwrap_or_else(|_| Err(CallError::Deadline { url: url.to_owned(), deadline }))
    }
}

impl<'a> Call<'a> {
    fn new(method: &str, url: &'a str, body: Option<&Value>) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let is_secure = ["http", "https"].iter().position(|scheme| uri.scheme_str() == Some(scheme))? == 1;
        let (method, body) =
            (Method::from_bytes(method.as_bytes()).ok()?, body.map(|body| body.to_string().into()));
        Some(Self { url, method, uri, authority: authority(url)?, is_secure, body })
    }

    fn head(&self) -> Result<Parts, CallError> {
        let mut request = Request::builder()
            .method(self.method.clone())
            .uri(self.uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, self.authority)
            .header(USER_AGENT, format!("matriarch/{MATRIARCH_VERSION}"));
        if self.body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        Ok(request.body(()).map_err(|_| CallError::Url(self.url.to_owned()))?.into_parts().0)
    }

    /// The key of its connections in the pool.
    fn origin(&self) -> String {
        format!("{}{}", if self.is_secure { "s:" } else { "p:" }, self.authority)
    }

    fn failed(&self, cause: anyhow::Error) -> CallError {
        CallError::Exchange { url: self.url.to_owned(), cause }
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
        let user = settings.user.as_ref().and_then(|user| HeaderValue::from_str(user).ok());
        Ok(Arc::new(Self { tls, authorization, user, login_use: settings.login_use, idle: Mutex::default() }))
    }

    /// Fetches a challenge, and sends the call with its signature. A success must be signed too if the call is one
    /// between members, because a leader may go on without the store for it.
    async fn send_signed(
        &self,
        call: &Call<'_>,
        login: Option<&HeaderValue>,
        secret: &Secret,
        is_for_members: bool,
    ) -> Result<RestResponse, CallError> {
        let mut uri = call.uri.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(get::CHALLENGE.route.path));
        let uri = Uri::from_parts(uri).map_err(|_| CallError::Url(call.url.to_owned()))?;
        let answer = self.send(&Call { method: Method::GET, uri, body: None, ..*call }, None, None).await?;
        let challenge = answer.headers.get(CHALLENGE).and_then(|challenge| challenge.to_str().ok());
        let (head, body) = (call.head()?, call.body.as_deref().unwrap_or_default());
        let signature = challenge.and_then(|challenge| signature::sign_call(secret, challenge, &head, body));
        let answer = self.send(call, login, signature.as_ref()).await?;
        let is_signed = signature.zip(answer.headers.get(SIGNATURE)).is_some_and(|(call, given)| {
            let expected = signature::sign_answer(secret, &call, answer.code, &answer.headers, &answer.body);
            is_equal(expected.as_bytes(), given.as_bytes())
        });
        if is_for_members && answer.code < 400 && !is_signed {
            return Err(call.failed(anyhow::anyhow!("its answer is not signed by a member of this cluster")));
        }
        Ok(answer)
    }

    /// Sends the call. A signed one uses the connection on which its challenge has just arrived.
    async fn send(
        &self,
        call: &Call<'_>,
        login: Option<&HeaderValue>,
        signature: Option<&HeaderValue>,
    ) -> Result<RestResponse, CallError> {
        let mut head = call.head()?;
        let user = self.user.as_ref().filter(|_| call.method != Method::GET);
        for (name, value) in
            [(AUTHORIZATION, login), (HeaderName::from_static(SIGNATURE), signature), (FROM, user)]
        {
            head.headers.extend(value.map(|value| (name, value.clone())));
        }
        let request = || Request::from_parts(head.clone(), Full::new(call.body.clone().unwrap_or_default()));
        // Only the thread that has opened a socket wakes its users, and that one may be busy.
        let origin = format!("{} {:?}", call.origin(), std::thread::current().id());
        let failed = |cause| call.failed(anyhow::Error::from_boxed(cause));
        if (call.method == Method::GET || signature.is_some())
            && let Some(connection) = self.idle_connection(&origin)
        {
            let answer = self.exchange(&origin, connection, request()).await;
            if answer.is_ok() || signature.is_some() {
                return answer.map_err(failed);
            }
        }
        let connection =
            self.connect(call).await.map_err(|cause| match tls::refused_certificate(&cause) {
                Some(why) => CallError::Certificate { url: call.url.to_owned(), why },
                None => CallError::Connect { url: call.url.to_owned(), cause },
            })?;
        self.exchange(&origin, connection, request()).await.map_err(failed)
    }

    async fn connect(&self, call: &Call<'_>) -> std::io::Result<HttpConnection> {
        let host = call.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = call.uri.port_u16().unwrap_or(if call.is_secure { 443 } else { 80 });
        let stream = tokio::time::timeout(MAX_CONNECT_TIMEOUT, TcpStream::connect((host, port))).await??;
        stream.set_nodelay(true)?;
        if !call.is_secure {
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
            if connections.len() == MAX_IDLE {
                connections.remove(0);
            }
            connections.push(connection);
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
