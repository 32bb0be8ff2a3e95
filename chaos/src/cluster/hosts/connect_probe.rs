//! Tests if a server can be reached: connects, sends a short request and waits for one byte.
//! It runs as a separate process on the host that connects, so that the same network filters apply.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::hosts::Host;
use crate::cluster::net::POSTGRES;

/// Timeout. Answers on one machine are faster, and faults last much longer.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// The SSL request of Postgres. Every running server answers it with one byte.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// A connection test.
#[derive(Debug)]
pub struct ConnectProbe<'a> {
    /// The host that connects.
    pub from: Host,
    /// The address to connect to.
    pub at: SocketAddr,
    /// The program `matriarch-chaos`.
    pub program: &'a Path,
    /// The cluster's directory.
    pub dir: &'a Path,
}

/// Returns true if the server answers or closes the connection. Over a cut connection nothing
/// arrives.
pub async fn try_connect(at: SocketAddr) -> bool {
    let tried = async {
        let Ok(mut door) = TcpStream::connect(at).await else { return false };
        let question: &[u8] =
            if at.port() == POSTGRES { &SSL_REQUEST } else { b"GET /health HTTP/1.0\r\n\r\n" };
        let _an_end_is_an_answer = door.write_all(question).await;
        let _an_end_is_an_answer = door.read(&mut [0; 1]).await;
        true
    };
    tokio::time::timeout(TIMEOUT, tried).await.unwrap_or(false)
}
