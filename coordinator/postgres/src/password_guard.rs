//! Keeps a password from a server that asks for it in clear text. Any program can listen at the address of a stopped
//! server and ask. libpq has `require_auth` for this, and tokio-postgres has nothing.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use matriarch_config::Secret;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use crate::ConnectTarget;

/// The error of such a login.
pub(crate) const CLEAR_TEXT: &str = "it asks for the password in clear text, and its certificate is not checked: use \
    scram-sha-256 there, or set sslmode: verify-ca or require_auth: password for this login";

/// The error of a login that `require_auth` allows only with SCRAM.
const NO_SCRAM: &str = "it does not prove that it knows the password: use scram-sha-256 in its pg_hba.conf";

/// Returns the `require_auth` of a login. By default, only a server that is known to be the right one may ask for the
/// password itself.
pub(crate) fn require_auth(target: &ConnectTarget) -> &str {
    let is_verified = target.login.checks_certificate() || target.host.starts_with('/');
    target
        .login
        .options
        .get("require_auth")
        .map_or(if is_verified { "" } else { "!password" }, String::as_str)
}

/// Wraps a stream, or the connector of a TLS stream. It fails instead of sending the message with the password.
pub(crate) struct PasswordGuard<T> {
    inner: T,
    /// The end of the forbidden message. `None` if the password may be sent.
    forbidden: Option<Arc<[u8]>>,
    /// True while the login still needs a SCRAM exchange. Once one has begun, tokio-postgres checks the server's proof.
    lacks_scram: Arc<AtomicBool>,
}

impl PasswordGuard<()> {
    pub(crate) fn new(require_auth: &str, password: Option<&Secret>) -> Self {
        let lists = |method: &str| require_auth.split(',').any(|listed| listed.trim() == method);
        let is_allowed = require_auth.is_empty()
            || lists("password")
            || (require_auth.starts_with('!') && !lists("!password"));
        let forbidden = password
            .filter(|_| !is_allowed)
            .map(|password| [password.reveal().as_bytes(), b"\0"].concat().into());
        Self { inner: (), forbidden, lacks_scram: Arc::new(AtomicBool::new(require_auth == "scram-sha-256")) }
    }

    /// Fails if the server has accepted the login without the exchange that `require_auth` demands.
    pub(crate) fn check_login(&self) -> io::Result<()> {
        if self.lacks_scram.load(Ordering::Relaxed) { Err(io::Error::other(NO_SCRAM)) } else { Ok(()) }
    }
}

impl<T> PasswordGuard<T> {
    pub(crate) fn around<U>(&self, inner: U) -> PasswordGuard<U> {
        PasswordGuard { inner, forbidden: self.forbidden.clone(), lacks_scram: Arc::clone(&self.lacks_scram) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PasswordGuard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PasswordGuard<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        // The message is `p`, its length in four bytes, and the password. It is written alone.
        if let [b'p', _, _, _, _, content @ ..] = buf {
            if self.forbidden.as_deref() == Some(content) {
                return Poll::Ready(Err(io::Error::other(CLEAR_TEXT)));
            }
            if content.starts_with(b"SCRAM-SHA-256") {
                self.lacks_scram.store(false, Ordering::Relaxed);
            }
            if self.lacks_scram.load(Ordering::Relaxed) {
                return Poll::Ready(Err(io::Error::other(NO_SCRAM)));
            }
        }
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<S: TlsStream + Unpin> TlsStream for PasswordGuard<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.inner.channel_binding()
    }
}

impl<S, T: TlsConnect<S, Future: Send + 'static>> TlsConnect<S> for PasswordGuard<T> {
    type Stream = PasswordGuard<T::Stream>;
    type Error = T::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Stream, T::Error>> + Send>>;

    fn connect(self, stream: S) -> Self::Future {
        let (guard, connecting) = (self.around(()), self.inner.connect(stream));
        Box::pin(async move { Ok(guard.around(connecting.await?)) })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::query::{PostgresSession, SessionTimeouts};
    use crate::{PostgresLogin, ServerProof};

    const ASKS_FOR_PASSWORD: &[u8] = b"R\0\0\0\x08\0\0\0\x03";
    const TRUSTS: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";

    /// Returns what a listener receives after this request for authentication, and the error of the login.
    async fn heard(request: &[u8], options: &[(&str, &str)]) -> (String, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let login = PostgresLogin {
            user: "a".into(),
            password: Some(Secret::new("open sesame".into())),
            options,
            ..Default::default()
        };
        let port = listener.local_addr().unwrap().port();
        let target = ConnectTarget::new(("127.0.0.1", port), "b", login, ServerProof::AsConfigured);
        let listen = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut bytes = vec![0; socket.read_u32().await.unwrap() as usize - 4];
            socket.read_exact(&mut bytes).await.unwrap();
            socket.write_all(request).await.unwrap();
            let count = socket.read(&mut bytes).await.unwrap();
            String::from_utf8_lossy(&bytes[..count]).into_owned()
        };
        let (heard, login) = tokio::join!(listen, PostgresSession::open(&target, SessionTimeouts::default()));
        (heard, login.unwrap_err().to_string())
    }

    #[tokio::test]
    async fn a_listener_gets_the_password_only_if_the_login_allows_it() {
        let (text, error) = heard(ASKS_FOR_PASSWORD, &[]).await;
        assert!(text.is_empty() && error.contains(CLEAR_TEXT), "{text}: {error}");
        assert!(heard(ASKS_FOR_PASSWORD, &[("require_auth", "password")]).await.0.contains("open sesame"));
    }

    #[tokio::test]
    async fn a_listener_of_another_user_gets_no_login() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let owner = Some(rustix::process::geteuid().as_raw() + 1);
        let login = PostgresLogin { user: "a".into(), ..Default::default() };
        let port = listener.local_addr().unwrap().port();
        let target = ConnectTarget::new(("127.0.0.1", port), "b", login, ServerProof::Local { owner });
        let error = PostgresSession::open(&target, SessionTimeouts::default()).await.unwrap_err();
        assert!(error.to_string().contains("is not this Postgres"), "{error}");
        let (mut socket, _) = listener.accept().await.unwrap();
        assert_eq!(socket.read(&mut [0; 8]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_server_that_trusts_everyone_has_not_done_scram() {
        let (_, error) = heard(TRUSTS, &[("require_auth", "scram-sha-256")]).await;
        assert!(error.contains(NO_SCRAM), "{error}");
    }
}
