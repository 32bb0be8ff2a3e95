//! Finds etcd servers with DNS SRV records (`srv`, `srv_suffix`), with the same names and order as
//! Patroni: `_etcd-client-ssl._tcp.<domain>`, then `-client`, `-ssl` and none. `-ssl` means TLS.
//! The system's resolver cannot read SRV records, so this file asks the name servers. `simple-dns`
//! writes and reads the messages (docs/src/design.md#patroni).

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ring::rand::{SystemRandom, generate};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, SimpleDnsError, TYPE, header_buffer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use crate::store::StoreError;

const SERVICES: [&str; 4] = ["-client-ssl", "-client", "-ssl", ""];
/// Timeout for one name server.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns the URLs of the servers in `domain`, in the order in which to try them.
pub(crate) async fn resolve(domain: &str, suffix: Option<&str>) -> Result<Vec<String>, StoreError> {
    let file = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
    resolve_at(&name_servers(&file), domain, suffix).await
}

async fn resolve_at(
    servers: &[SocketAddr],
    domain: &str,
    suffix: Option<&str>,
) -> Result<Vec<String>, StoreError> {
    let mut why = "it has no such record".to_owned();
    for service in SERVICES {
        let suffix =
            suffix.filter(|suffix| !suffix.is_empty()).map(|suffix| format!("-{suffix}")).unwrap_or_default();
        let name = format!("_etcd{service}{suffix}._tcp.{domain}");
        match ask_all(servers, &name).await {
            Ok(targets) if targets.is_empty() => {}
            Ok(targets) => {
                let scheme = if service.ends_with("-ssl") { "https" } else { "http" };
                return Ok(targets.iter().map(|target| format!("{scheme}://{target}")).collect());
            }
            Err(error) => why = error,
        }
    }
    Err(StoreError::Unreachable(format!("no SRV record _etcd-client._tcp.{domain} was found: {why}")))
}

/// Reads the `nameserver` lines of resolv.conf. Without any, uses this host.
fn name_servers(file: &str) -> Vec<SocketAddr> {
    let found = file.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let address: IpAddr =
            words.next().filter(|word| *word == "nameserver").and(words.next())?.parse().ok()?;
        Some(SocketAddr::new(address, 53))
    });
    let found: Vec<SocketAddr> = found.collect();
    if found.is_empty() { vec![SocketAddr::from(([127, 0, 0, 1], 53))] } else { found }
}

/// Returns the answer of the first name server that has one.
async fn ask_all(servers: &[SocketAddr], name: &str) -> Result<Vec<String>, String> {
    // A random ID makes it hard to forge an answer (RFC 5452).
    let id = generate(&SystemRandom::new()).map_err(|_| "the system provides no random numbers")?;
    let query =
        query(u16::from_be_bytes(id.expose()), name).map_err(|_| format!("{name} is not a domain name"))?;
    let mut why = String::new();
    for server in servers {
        match tokio::time::timeout(TIMEOUT, ask(*server, &query)).await {
            Ok(Ok(targets)) => return Ok(targets),
            Ok(Err(error)) => why = format!("name server {server}: {error}"),
            Err(_) => why = format!("name server {server} did not answer"),
        }
    }
    Err(why)
}

/// Asks over UDP, and again over TCP if the answer is too long for that.
async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<String>> {
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut answer = Vec::with_capacity(4096);
    // Ignore answers to other queries.
    while header_buffer::id(&answer).ok() != header_buffer::id(query).ok() {
        answer.clear();
        socket.recv_buf(&mut answer).await?;
    }
    if header_buffer::has_flags(&answer, PacketFlag::TRUNCATION).unwrap_or_default() {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_u16(u16::try_from(query.len()).unwrap_or_default()).await?;
        stream.write_all(query).await?;
        answer = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut answer).await?;
    }
    targets(&answer)
}

/// Creates a query for the SRV records of `name`.
fn query(id: u16, name: &str) -> Result<Vec<u8>, SimpleDnsError> {
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new(name)?, TYPE::SRV.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec()
}

/// Returns `host:port` of each SRV record in an answer: the lowest priority first, and then the
/// highest weight. A name that does not exist has no records.
fn targets(answer: &[u8]) -> io::Result<Vec<String>> {
    let packet = Packet::parse(answer).map_err(|_| io::Error::other("the answer cannot be read"))?;
    let code = packet.rcode();
    if !matches!(code, RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("it has failed with the response code {code:?}")));
    }
    let records = packet.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(srv) => Some((srv.priority, Reverse(srv.weight), format!("{}:{}", srv.target, srv.port))),
        _ => None,
    });
    let mut records: Vec<_> = records.collect();
    records.sort();
    Ok(records.into_iter().map(|(_, _, target)| target).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::task::JoinSet;

    use super::*;

    /// Creates an answer to `question`. Each record points to the name in the question.
    fn answer(question: &[u8], records: &[(u16, u16, u16, &str)]) -> Vec<u8> {
        let mut message = question.to_vec();
        message[2] |= 0x80;
        message[6..8].copy_from_slice(&u16::try_from(records.len()).unwrap().to_be_bytes());
        for (priority, weight, port, host) in records {
            message.extend([0xC0, 12, 0, 33, 0, 1, 0, 0, 0, 9]);
            let mut data: Vec<u8> =
                [*priority, *weight, *port].iter().flat_map(|n| n.to_be_bytes()).collect();
            for label in host.split('.') {
                data.push(u8::try_from(label.len()).unwrap());
                data.extend(label.as_bytes());
            }
            data.push(0);
            message.extend(u16::try_from(data.len()).unwrap().to_be_bytes());
            message.extend(data);
        }
        message
    }

    fn asked(message: &[u8]) -> String {
        Packet::parse(message).unwrap().questions[0].qname.to_string()
    }

    #[tokio::test]
    async fn records_become_urls_in_their_order() {
        // P043
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = socket.local_addr().unwrap();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let records: &[_] = match asked(&buffer[..length]).as_str() {
                    "_etcd-client._tcp.example.org" => {
                        &[(10, 1, 2379, "late.example.org"), (1, 1, 2379, "light"), (1, 9, 2381, "heavy")]
                    }
                    "_etcd-client-ssl-blue._tcp.example.org" => &[(0, 0, 443, "127.0.0.1")],
                    _ => &[],
                };
                let mut stray = answer(&buffer[..length], &[(0, 0, 1, "stray")]);
                stray[0] ^= 0xFF;
                socket.send_to(&stray, from).await.unwrap();
                socket.send_to(&answer(&buffer[..length], records), from).await.unwrap();
            }
        });
        // The first name server answers SERVFAIL.
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let failing = socket.local_addr().unwrap();
        tasks.spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                buffer[3] |= 2;
                socket.send_to(&answer(&buffer[..length], &[]), from).await.unwrap();
            }
        });
        let plain = resolve_at(&[failing, server], "example.org", None).await.unwrap();
        assert_eq!(plain, ["http://heavy:2381", "http://light:2379", "http://late.example.org:2379"]);
        let blue = resolve_at(&[server], "example.org", Some("blue")).await.unwrap();
        assert_eq!(blue, ["https://127.0.0.1:443"]);
        let nothing = resolve_at(&[server], "example.net", None).await;
        assert!(matches!(nothing, Err(StoreError::Unreachable(_))));
    }

    #[tokio::test]
    async fn a_truncated_answer_is_read_again_over_tcp() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let socket = UdpSocket::bind(server).await.unwrap();
        let name_server = async move {
            let mut buffer = [0; 512];
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let whole = answer(&buffer[..length], &[(0, 0, 2379, "a"), (0, 0, 2379, "b")]);
            let mut truncated = whole[..whole.len() - 5].to_vec();
            truncated[2] |= 2;
            socket.send_to(&truncated, from).await.unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(usize::from(stream.read_u16().await.unwrap()), length);
            stream.read_exact(&mut buffer[..length]).await.unwrap();
            stream.write_u16(u16::try_from(whole.len()).unwrap()).await.unwrap();
            stream.write_all(&whole).await.unwrap();
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(name_server);
        let urls = resolve_at(&[server], "example.org.", None).await.unwrap();
        assert_eq!(urls, ["https://a:2379", "https://b:2379"]);
    }

    #[test]
    fn name_servers_are_read() {
        let file = "# hello\nsearch lan\nnameserver 10.0.0.1\nnameserver ::1\nnameserver x\n";
        let servers: Vec<String> = name_servers(file).iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["10.0.0.1:53", "[::1]:53"]);
        assert_eq!(name_servers("").len(), 1);
    }

    proptest! {
        #[test]
        fn no_answer_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = targets(&bytes);
        }

        #[test]
        fn no_damaged_answer_panics(at in 0usize..80, byte in any::<u8>()) {
            let mut message = answer(&query(7, "_etcd._tcp.example.org").unwrap(), &[(1, 2, 3, "host.example.org")]);
            if let Some(place) = message.get_mut(at) {
                *place = byte;
            }
            let _ = targets(&message);
        }
    }
}
