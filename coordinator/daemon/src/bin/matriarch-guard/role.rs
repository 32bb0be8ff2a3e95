//! Asks the daemons for the role of this host's nodes, for prompts and logins. After 250 ms without
//! an answer, the role is UNKNOWN.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::tls::{self, ClientFiles, VerifyServer};
use matriarch_dcs::Moment;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use crate::node::{self, GuardedNode};
use crate::paths::InstallRoot;

/// Timeout for all daemons together.
const TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum size of an answer.
const MAX_ANSWER_SIZE: usize = 16 << 10;

/// The role that the daemon reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportedRole {
    /// Postgres takes writes.
    Primary,
    /// Postgres is a replica.
    Replica,
    /// The daemon sent no valid answer in time.
    Unknown,
}

impl ReportedRole {
    fn text(self) -> &'static str {
        match self {
            Self::Primary => "PRIMARY",
            Self::Replica => "REPLICA",
            Self::Unknown => "UNKNOWN",
        }
    }

    fn colour(self) -> u8 {
        match self {
            Self::Primary => 41,
            Self::Replica => 44,
            Self::Unknown => 43,
        }
    }
}

/// The roles of all guarded nodes.
pub fn roles(place: &InstallRoot) -> Vec<(GuardedNode, ReportedRole)> {
    let (nodes, broken) = node::all(place);
    let until = Moment::now() + TIMEOUT;
    let mut found: Vec<(GuardedNode, ReportedRole)> = nodes
        .into_iter()
        .map(|node| {
            let role = ask(&node, until).unwrap_or(ReportedRole::Unknown);
            (node, role)
        })
        .collect();
    found.extend(broken.into_iter().map(|file| {
        let name = file.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let empty_path = std::path::PathBuf::new();
        let node = GuardedNode {
            scope: String::new(),
            name,
            rest: String::new(),
            https: false,
            closed: false,
            data_dir: empty_path.clone(),
            quarantine: empty_path,
        };
        (node, ReportedRole::Unknown)
    }));
    found
}

/// The text before the prompt. The bytes 1 and 2 mark characters without width for readline.
pub fn prompt(place: &InstallRoot) -> String {
    let roles = roles(place);
    let one = roles.len() == 1;
    let part = |(node, role): &(GuardedNode, ReportedRole)| {
        let name = if one { String::new() } else { format!(":{}", node.name) };
        format!("\u{1}\u{1b}[1;97;{}m\u{2}{}{name}\u{1}\u{1b}[0m\u{2} ", role.colour(), role.text())
    };
    roles.iter().map(part).collect()
}

/// The text that is shown at login.
pub fn banner(place: &InstallRoot) -> String {
    let line = |(node, role): &(GuardedNode, ReportedRole)| {
        let advice = match role {
            ReportedRole::Primary => "takes every write of the cluster; its data cannot be replaced",
            ReportedRole::Replica => {
                "follows the primary; to replace its data with a new copy, run matriarchctl reinit, never rm"
            }
            ReportedRole::Unknown => {
                "its daemon does not report its role: treat it as the PRIMARY, see matriarchctl list"
            }
        };
        format!(
            "\u{1b}[1;97;{}m {} \u{1b}[0m {} of {}: {advice}\n",
            role.colour(),
            role.text(),
            node.name,
            node.scope
        )
    };
    roles(place).iter().map(line).collect()
}

/// A connection whose reads and writes fail after the deadline.
struct TimedStream {
    stream: TcpStream,
    until: Moment,
}

impl TimedStream {
    fn time_left(&self) -> io::Result<Option<Duration>> {
        let left = self.until.since(Moment::now());
        if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
    }
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.time_left()?)?;
        self.stream.read(buffer)
    }
}

impl Write for TimedStream {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.time_left()?)?;
        self.stream.write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Requests `GET /api/role`. `None` if the answer is not valid.
fn ask(node: &GuardedNode, until: Moment) -> Option<ReportedRole> {
    let address = node.rest.to_socket_addrs().ok()?.next()?;
    let left = Some(until.since(Moment::now())).filter(|left| !left.is_zero())?;
    let stream = TimedStream { stream: TcpStream::connect_timeout(&address, left).ok()?, until };
    if !node.https {
        return parse_answer(&exchange(stream)?, node);
    }
    // The certificate is not checked: without TLS the prompt trusts this port of the host too.
    let files = ClientFiles { verify: VerifyServer::Nothing, ..ClientFiles::default() };
    let name = ServerName::try_from("localhost").ok()?;
    let session = ClientConnection::new(Arc::new(tls::client(&files).ok()?), name).ok()?;
    parse_answer(&exchange(StreamOwned::new(session, stream))?, node)
}

fn exchange(mut stream: impl Read + Write) -> Option<Vec<u8>> {
    stream.write_all(b"GET /api/role HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    let (mut answer, mut part) = (Vec::new(), [0; 2048]);
    loop {
        let read = match stream.read(&mut part) {
            Ok(read) => read,
            // The server closed the connection without the last message of TLS. JSON that is not
            // complete is not valid.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            Err(_) => return None,
        };
        answer.extend_from_slice(part.get(..read)?);
        if read == 0 {
            return Some(answer);
        }
        if answer.len() > MAX_ANSWER_SIZE {
            return None;
        }
    }
}

fn parse_answer(answer: &[u8], node: &GuardedNode) -> Option<ReportedRole> {
    let text = std::str::from_utf8(answer).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    if head.split(' ').nth(1) != Some("200") {
        return None;
    }
    let document: serde_json::Value = serde_json::from_str(body).ok()?;
    let field = |key: &str| document.get(key).and_then(serde_json::Value::as_str);
    // Another daemon may use this port now.
    if field("name") != Some(node.name.as_str()) || field("scope") != Some(node.scope.as_str()) {
        return None;
    }
    match field("role") {
        Some("primary") => Some(ReportedRole::Primary),
        Some("replica") => Some(ReportedRole::Replica),
        _ => None,
    }
}
