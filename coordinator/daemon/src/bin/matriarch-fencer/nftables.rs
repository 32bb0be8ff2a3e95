//! Writes the rules of the lease firewall with nf_tables, the packet filter of the kernel
//! (`linux/netfilter/nf_tables.h`). Each function is one transaction: it works completely or not at
//! all. For port 5432, `nft list ruleset` shows:
//!
//! ```text
//! table inet matriarch/demo/n1 {
//!     set lease { type inet_service; flags timeout; elements = { 5432 timeout 7s } }
//!     chain from_clients {
//!         type filter hook input priority filter;
//!         tcp dport 5432 tcp dport != @lease reject with tcp reset
//!     }
//!     chain to_clients {
//!         type filter hook output priority filter;
//!         tcp sport 5432 tcp sport != @lease @th,96,16 set @th,96,16 & 0xff14 | 0x4
//!     }
//! }
//! ```
//!
//! The second rule turns each packet of Postgres into a TCP reset. So a client that waits for an
//! answer gets an error at once, and never the confirmation of a commit.
//!
//! While the leader is cut off, `from_clients` has one more rule:
//! `tcp dport 5432 iif != lo tcp flags syn / syn,ack reject with tcp reset`.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use matriarch_fencing::protocol::FirewallPort;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, connect, recv, send, socket_with,
};

/// `NFNL_SUBSYS_NFTABLES`.
const SUBSYSTEM: u16 = 10;
/// `NFPROTO_INET`: both IPv4 and IPv6.
const INET: u8 = 1;
/// `NFT_REG_1`.
const REGISTER: u32 = 1;
/// `AF_INET` and `AF_INET6`, as `meta nfproto` reports them.
const FAMILIES: [u8; 2] = [2, 10];

/// `NLM_F_REQUEST`, `NLM_F_ACK` and `NLM_F_CREATE`.
const REQUEST: u16 = 1;
const ACK: u16 = 4;
const CREATE: u16 = 0x400;

/// Message types (`enum nf_tables_msg_types`).
const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
const NEW_SET: u16 = 9;
const NEW_ELEMENT: u16 = 12;
const DELETE_ELEMENT: u16 = 14;

/// The set that contains the port while the lease is valid.
const LEASE: &str = "lease";
/// Length of a message header (`nlmsghdr`).
const HEADER: usize = 16;

/// A connection to nf_tables.
pub struct Nftables(OwnedFd);

impl Nftables {
    /// Opens the connection. This works without permissions; the transactions need `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// If the kernel has no netfilter.
    pub fn open() -> io::Result<Self> {
        let socket =
            socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(NETFILTER))?;
        connect(&socket, &SocketAddrNetlink::new(0, 0))?;
        Ok(Self(socket))
    }

    /// Creates the table, and replaces an old one of this name. The port is open for `span`.
    ///
    /// # Errors
    /// If it is not permitted, or the kernel lacks a module.
    pub fn install(&self, filter: &FirewallPort, span: Duration) -> io::Result<()> {
        let mut batch = NetlinkBatch::new();
        batch.delete_table(&filter.table);
        batch.table(filter, span);
        self.run(batch)
    }

    /// Tests if the rules can be used. Leaves nothing behind.
    ///
    /// # Errors
    /// As for `install`.
    pub fn test(&self, filter: &FirewallPort) -> io::Result<()> {
        let filter = FirewallPort { table: format!("{}/test", filter.table), ..filter.clone() };
        let mut batch = NetlinkBatch::new();
        batch.table(&filter, Duration::from_secs(1));
        batch.add(DELETE_TABLE, 0, &[text(1, &filter.table)]);
        self.run(batch)
    }

    /// Opens the port for another `span`. The element is deleted and added again, because adding an
    /// existing one does not change its timeout.
    ///
    /// # Errors
    /// If the element has expired, or another program deleted the table.
    pub fn renew(&self, filter: &FirewallPort, span: Duration) -> io::Result<()> {
        let mut batch = NetlinkBatch::new();
        batch.element(DELETE_ELEMENT, filter, None);
        batch.element(NEW_ELEMENT, filter, Some(span));
        self.run(batch)
    }

    /// Closes the port now.
    ///
    /// # Errors
    /// If it is not permitted.
    pub fn close(&self, filter: &FirewallPort) -> io::Result<()> {
        let mut batch = NetlinkBatch::new();
        batch.element(DELETE_ELEMENT, filter, None);
        match self.run(batch) {
            // The timeout has already ended.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    /// Deletes the table, if it exists.
    ///
    /// # Errors
    /// If it is not permitted.
    pub fn remove(&self, filter: &FirewallPort) -> io::Result<()> {
        let mut batch = NetlinkBatch::new();
        batch.delete_table(&filter.table);
        self.run(batch)
    }

    /// Runs a transaction. The kernel executes it before `send` returns, so its answers are there
    /// then.
    fn run(&self, batch: NetlinkBatch) -> io::Result<()> {
        send(&self.0, &batch.finish(), SendFlags::empty())?;
        let (mut answer, mut confirmed) = ([0; 8192], false);
        let mut failed = None;
        loop {
            match recv(&self.0, &mut answer, RecvFlags::DONTWAIT) {
                Ok((length, _)) => {
                    for code in errors(answer.get(..length).unwrap_or_default()) {
                        match code {
                            0 => confirmed = true,
                            code => drop(failed.get_or_insert(io::Error::from_raw_os_error(-code))),
                        }
                    }
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(_) => break,
            }
        }
        match failed {
            Some(error) => Err(error),
            None if confirmed => Ok(()),
            None => Err(io::Error::from_raw_os_error(libc::EPROTO)),
        }
    }
}

/// The error codes in the kernel's answers (`NLMSG_ERROR`). 0 means success.
fn errors(mut answers: &[u8]) -> Vec<i32> {
    let mut codes = Vec::new();
    while let Some((length, rest)) =
        answers.split_first_chunk().map(|(four, rest)| (u32::from_ne_bytes(*four), rest))
    {
        if rest.get(..2) == Some(&2u16.to_ne_bytes())
            && let Some(code) = answers.get(HEADER..).and_then(<[u8]>::first_chunk)
        {
            codes.push(i32::from_ne_bytes(*code));
        }
        let next = usize::try_from(length).unwrap_or(usize::MAX).max(HEADER).next_multiple_of(4);
        answers = answers.get(next..).unwrap_or_default();
    }
    codes
}

/// The messages of one transaction.
struct NetlinkBatch(Vec<u8>);

impl NetlinkBatch {
    fn new() -> Self {
        let mut batch = Self(Vec::with_capacity(2048));
        // NFNL_MSG_BATCH_BEGIN
        batch.message(0x10, REQUEST, 0, SUBSYSTEM, &[]);
        batch
    }

    fn finish(mut self) -> Vec<u8> {
        // NFNL_MSG_BATCH_END
        self.message(0x11, REQUEST, 0, SUBSYSTEM, &[]);
        self.0
    }

    fn message(&mut self, kind: u16, flags: u16, family: u8, resource: u16, attributes: &[Vec<u8>]) {
        let body = attributes.concat();
        let length = u32::try_from(HEADER + 4 + body.len()).unwrap_or(u32::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(flags.to_ne_bytes());
        // Sequence number and port ID are not needed, because only one transaction runs at a time.
        self.0.extend([0; 8]);
        self.0.extend([family, 0]);
        self.0.extend(resource.to_be_bytes());
        self.0.extend(body);
    }

    fn add(&mut self, kind: u16, flags: u16, attributes: &[Vec<u8>]) {
        self.message(SUBSYSTEM << 8 | kind, REQUEST | ACK | flags, INET, 0, attributes);
    }

    /// Deletes a table. Creates it first, because deleting a missing one is an error.
    fn delete_table(&mut self, name: &str) {
        self.add(NEW_TABLE, CREATE, &[text(1, name)]);
        self.add(DELETE_TABLE, 0, &[text(1, name)]);
    }

    fn table(&mut self, filter: &FirewallPort, span: Duration) {
        let table = text(1, &filter.table);
        self.add(NEW_TABLE, CREATE, std::slice::from_ref(&table));
        // The set has timeouts (0x10), its key is an `inet_service` (13) of 2 bytes, and its ID is 1.
        let set =
            [table.clone(), text(2, LEASE), number(3, 0x10), number(4, 13), number(5, 2), number(10, 1)];
        self.add(NEW_SET, CREATE, &set);
        self.element(NEW_ELEMENT, filter, Some(span));
        for (chain, hook) in [("from_clients", 1), ("to_clients", 3)] {
            let hook = nested(4, &[number(1, hook), number(2, 0)]);
            self.add(NEW_CHAIN, CREATE, &[table.clone(), text(3, chain), hook, text(7, "filter")]);
            let to_server = chain == "from_clients";
            let addresses = filter.addresses.iter().map(|address| match_address(*address, to_server));
            let addresses = if filter.addresses.is_empty() { vec![Vec::new()] } else { addresses.collect() };
            let mut rules = vec![[match_expired(), if to_server { reject() } else { reset() }].concat()];
            if to_server && filter.refuses_new {
                rules.push([match_new_remote_connection(), reject()].concat());
            }
            for address in addresses {
                for rule in &rules {
                    let rule = [&address[..], &match_port(filter.port, to_server), rule].concat();
                    self.add(NEW_RULE, CREATE, &[table.clone(), text(2, chain), nested(4, &rule)]);
                }
            }
        }
    }

    fn element(&mut self, kind: u16, filter: &FirewallPort, span: Option<Duration>) {
        let mut element = vec![nested(1, &[attribute(1, &filter.port.to_be_bytes())])];
        if let Some(span) = span {
            let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            element.push(attribute(4, &millis.max(1).to_be_bytes()));
        }
        let elements = nested(3, &[nested(1, &element)]);
        let flags = if kind == NEW_ELEMENT { CREATE } else { 0 };
        self.add(kind, flags, &[text(1, &filter.table), text(2, LEASE), elements]);
    }
}

/// Matches packets to or from an address of the server.
fn match_address(address: IpAddr, to_server: bool) -> Vec<Vec<u8>> {
    let (family, offset, bytes) = match address {
        IpAddr::V4(address) => (FAMILIES[0], if to_server { 16 } else { 12 }, address.octets().to_vec()),
        IpAddr::V6(address) => (FAMILIES[1], if to_server { 24 } else { 8 }, address.octets().to_vec()),
    };
    let length = u32::try_from(bytes.len()).unwrap_or_default();
    // NFT_META_NFPROTO, and the network header (1).
    vec![meta(15), equals(&[family]), payload(1, offset, length), equals(&bytes)]
}

/// Matches TCP packets of the port, and leaves the port in the register.
fn match_port(port: u16, to_server: bool) -> Vec<Vec<u8>> {
    let offset = if to_server { 2 } else { 0 };
    // NFT_META_L4PROTO, and the transport header (2).
    vec![meta(16), equals(&[6]), payload(2, offset, 2), equals(&port.to_be_bytes())]
}

/// Matches if the port in the register is not in the set.
fn match_expired() -> Vec<Vec<u8>> {
    vec![expression("lookup", &[text(1, LEASE), number(2, REGISTER), number(5, 1)])]
}

/// Matches the first packet of a TCP connection from another host.
fn match_new_remote_connection() -> Vec<Vec<u8>> {
    // NFT_META_IIF is not (1) the loopback interface, which has the index 1. SYN is set, and ACK is not.
    let is_remote = compare(1, &1u32.to_ne_bytes());
    vec![meta(4), is_remote, payload(2, 12, 2), change_flags([0, 0x12], [0, 0]), equals(&[0, 0x02])]
}

/// Answers with a TCP reset.
fn reject() -> Vec<Vec<u8>> {
    vec![expression("reject", &[number(1, 1), attribute(2, &[0])])]
}

/// Changes the flags of a TCP packet to RST and ACK, and corrects its checksum.
fn reset() -> Vec<Vec<u8>> {
    let write = [number(5, REGISTER), number(2, 2), number(3, 12), number(4, 2), number(6, 1), number(7, 16)];
    vec![payload(2, 12, 2), change_flags([0xff, 0x10], [0, 0x04]), expression("payload", &write)]
}

/// Keeps some bits of the two bytes in the register, and sets others.
fn change_flags(keep: [u8; 2], set: [u8; 2]) -> Vec<u8> {
    let registers = [number(1, REGISTER), number(2, REGISTER), number(3, 2)].concat();
    expression("bitwise", &[registers, nested(4, &[attribute(1, &keep)]), nested(5, &[attribute(1, &set)])])
}

fn meta(key: u32) -> Vec<u8> {
    expression("meta", &[number(1, REGISTER), number(2, key)])
}

fn equals(value: &[u8]) -> Vec<u8> {
    compare(0, value)
}

/// Compares the register with a value (`enum nft_cmp_ops`).
fn compare(operator: u32, value: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, REGISTER), number(2, operator), nested(3, &[attribute(1, value)])])
}

fn payload(header: u32, offset: u32, length: u32) -> Vec<u8> {
    expression("payload", &[number(1, REGISTER), number(2, header), number(3, offset), number(4, length)])
}

fn expression(name: &str, data: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, data)])
}

/// An attribute (`nlattr`), padded to 4 bytes.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut bytes = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

/// An attribute that contains others (`NLA_F_NESTED`).
fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | 0x8000, &parts.concat())
}
