//! A small HTTP client for tests, so that they do not depend on the HTTP library of the servers.
//! It sends one request per connection and supports HTTP/1.1 and the HTTP/1.0 answers of Patroni.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use matriarch_api::tls::{self, ClientFiles, VerifyServer};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::cluster::spec::REST_LOGIN;

/// Default timeout of a request.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The answer of a server.
#[derive(Debug, Clone)]
pub struct HttpAnswer {
    /// Status code.
    pub status: u16,
    /// Status line and headers.
    pub head: String,
    /// The body as text.
    pub body: String,
}

impl HttpAnswer {
    /// The body as JSON. Null if it is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }
}

/// How requests are sent. The default has no login and no TLS.
#[derive(Debug, Clone, Default)]
pub struct HttpClient {
    /// The password of the user of [`REST_LOGIN`].
    pub password: Option<String>,
    /// For TLS: the certificate of the server's authority.
    pub root: Option<PathBuf>,
}

impl HttpClient {
    /// Sends a request and reads the answer until the connection closes.
    ///
    /// # Errors
    /// If the server cannot be reached or verified, sends invalid HTTP, or needs longer than `limit`.
    pub async fn request(
        self,
        server: SocketAddr,
        method: &str,
        path: &str,
        body: Option<&str>,
        limit: Duration,
    ) -> anyhow::Result<HttpAnswer> {
        let length =
            body.map(|body| format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len()));
        let login = self.password.as_ref().map(|password| {
            format!(
                "Authorization: Basic {}\r\n",
                BASE64_STANDARD.encode(format!("{}:{password}", REST_LOGIN.0))
            )
        });
        let text = format!(
            "{method} {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n{}{}\r\n{}",
            login.unwrap_or_default(),
            length.unwrap_or_default(),
            body.unwrap_or_default()
        );
        let raw = tokio::time::timeout(limit, Box::pin(self.send(server, text.as_bytes()))).await;
        let raw = raw.with_context(|| format!("{method} {server}{path} took longer than {limit:?}"))?;
        parse(&raw.with_context(|| format!("{method} {server}{path}"))?)
    }

    async fn send(self, server: SocketAddr, bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
        if self.root.is_none() {
            return Ok(raw(server, bytes).await?);
        }
        // The certificate of a host behind a relay names the relay.
        let files = ClientFiles { cacert: self.root, verify: VerifyServer::Chain, ..ClientFiles::default() };
        let connector = TlsConnector::from(Arc::new(tls::client(&files)?));
        let stream = connector.connect(server.ip().into(), connect(server).await?).await?;
        Ok(exchange(stream, bytes).await?)
    }
}

/// Sends a request without a login and without TLS.
///
/// # Errors
/// As for [`HttpClient::request`].
pub async fn request(
    server: SocketAddr,
    method: &str,
    path: &str,
    body: Option<&str>,
    limit: Duration,
) -> anyhow::Result<HttpAnswer> {
    HttpClient::default().request(server, method, path, body, limit).await
}

/// Sends bytes and returns everything until the connection closes.
///
/// # Errors
/// If the server cannot be reached or resets the connection before it answers.
pub async fn raw(server: SocketAddr, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    exchange(connect(server).await?, bytes).await
}

async fn connect(server: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    // A server may answer and close before it has read the whole request, for example if it is too
    // large. Read the answer anyway.
    let sent = stream.write_all(bytes).await.and(stream.flush().await);
    let mut answer = Vec::new();
    match stream.read_to_end(&mut answer).await {
        Err(err) if answer.is_empty() => return Err(err),
        _ => {}
    }
    if answer.is_empty() {
        sent?;
    }
    Ok(answer)
}

/// Sends a GET request with the default timeout.
///
/// # Errors
/// As for [`request`].
pub async fn get(server: SocketAddr, path: &str) -> anyhow::Result<HttpAnswer> {
    request(server, "GET", path, None, TIMEOUT).await
}

fn parse(raw: &[u8]) -> anyhow::Result<HttpAnswer> {
    let text = String::from_utf8_lossy(raw);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.split(' ').nth(1).and_then(|code| code.get(..3)?.parse().ok());
    let Some(status) = status else { bail!("this is not an HTTP answer: {head:?}") };
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    let body = if chunked { unchunk(body) } else { body.to_owned() };
    Ok(HttpAnswer { status, head: head.to_owned(), body })
}

fn unchunk(mut rest: &str) -> String {
    let mut body = String::new();
    while let Some((size, tail)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size.trim(), 16).unwrap_or_default();
        let Some(chunk) = tail.get(..size).filter(|_| size > 0) else { break };
        body.push_str(chunk);
        rest = tail.get(size + 2..).unwrap_or_default();
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_closed_and_chunked_bodies() {
        let closed = parse(b"HTTP/1.0 503 Service Unavailable\r\nA: b\r\n\r\n{\"a\": 1}").unwrap();
        assert_eq!((closed.status, closed.json()["a"].as_i64()), (503, Some(1)));
        let chunked =
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert_eq!(parse(chunked).unwrap().body, "abcde");
        assert!(parse(b"nonsense").is_err());
    }
}
