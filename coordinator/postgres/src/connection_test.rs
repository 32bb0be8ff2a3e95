//! Tests if the local server accepts new connections. This needs no login and no free connection slot,
//! and leaves no line in the server's log.
//!
//! When thousands of clients connect at once, the test waits behind them. The server is then busy, not
//! dead, and a failover would only move these clients to the next server. The postmaster takes one
//! connection from each of its sockets in turn, so it still answers at once on its other socket.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use crate::process::PidFile;

/// The result of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionTest {
    /// The usual socket answered.
    Accepted,
    /// The usual socket is slow to answer, but the postmaster works.
    Busy,
    /// The server refused the connection, or did not answer.
    Failed,
}

/// Returns the time between two tests of a healthy server. Each test costs Postgres a process, which is about 6 ms of
/// CPU time with 500 connections. A longer `ttl` allows a later failover.
#[must_use]
pub fn interval(ttl: Duration) -> Duration {
    (ttl.saturating_sub(Duration::from_secs(3)) / 2).clamp(Duration::from_secs(1), Duration::from_secs(4))
}

/// Tests the socket of `host` and `port`, and after half of the `timeout` also that of `other_host`. A host
/// is a name, an IP address, or the absolute path of a socket directory.
pub async fn test(host: &str, port: u16, other_host: Option<&str>, timeout: Duration) -> ConnectionTest {
    let usual = async {
        match connect(host, port).await {
            Ok(_) => ConnectionTest::Accepted,
            // A Unix socket with a full queue returns this error, where TCP waits.
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::future::pending().await,
            Err(_) => ConnectionTest::Failed,
        }
    };
    let other = async {
        tokio::time::sleep(timeout / 2).await;
        match other_host {
            Some(host) if connect(host, port).await.is_ok() => ConnectionTest::Busy,
            _ => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        result = usual => result,
        result = other => result,
        () = tokio::time::sleep(timeout) => ConnectionTest::Failed,
    }
}

/// The server's socket directory if `host` uses TCP, and otherwise its TCP address.
pub fn other_host(host: &str, file: &PidFile, data_dir: &Path) -> Option<String> {
    if host.starts_with('/') {
        let listen = file.listen.as_deref()?;
        return Some(if listen == "*" { "127.0.0.1" } else { listen }.to_owned());
    }
    // A relative path starts in the data directory. A name with `@` is an abstract socket, which has no path.
    let directory = file.socket_dir.as_ref().filter(|directory| !directory.starts_with('@'))?;
    data_dir.join(directory).into_os_string().into_string().ok()
}

/// True if the postmaster cannot start a process. Only then does it answer a client that has sent nothing.
pub async fn cannot_fork(host: &str, port: u16, timeout: Duration) -> bool {
    matches!(tokio::time::timeout(timeout, connect(host, port)).await, Ok(Ok(1)))
}

/// Returns the number of bytes that were read: 0 or 1.
async fn connect(host: &str, port: u16) -> io::Result<usize> {
    if host.starts_with('/') {
        wait_for_close(UnixStream::connect(format!("{host}/.s.PGSQL.{port}")).await?).await
    } else {
        wait_for_close(TcpStream::connect((host, port)).await?).await
    }
}

/// Sends nothing, and waits until a new process of the server has closed the connection. After any message, even a
/// request for TLS, the server could log an error.
async fn wait_for_close(mut socket: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<usize> {
    socket.shutdown().await?;
    // An error message is an answer too. A server that has not accepted the connection resets it.
    socket.read(&mut [0]).await
}
