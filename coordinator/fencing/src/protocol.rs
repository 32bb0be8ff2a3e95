//! The protocol between the daemon and the fencer. Each message is one packet.
//!
//! Messages contain plain numbers, so that no library is needed. Invalid messages are ignored.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

use matriarch_dcs::{Epoch, Moment, Revision};

use super::deadline::Deadline;
use super::process_table::DataDirIdentity;
use super::remote::FencerKey;

/// Maximum size of a message: a path, a program name, and numbers.
pub const LARGEST: usize = 8192;
/// Length of the nonce that a new daemon must send.
pub const NONCE: usize = 16;
/// Name of the socket in the fencer's directory.
pub const SOCKET: &str = "socket";
/// Name of the nonce file in the fencer's directory.
pub const NONCE_FILE: &str = "nonce";

/// Messages of the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FencerCommand {
    /// Kills this instance at the deadline. If the fencer is already armed, the deadline changes
    /// only as in [`Deadline::updated`].
    Arm {
        /// Number of the message.
        number: u64,
        /// The deadline.
        deadline: Deadline,
        /// The instance to kill.
        home: DataDirIdentity,
    },
    /// Extends the deadline, if the fencer is armed.
    Extend {
        /// Number of the message.
        number: u64,
        /// The deadline.
        deadline: Deadline,
    },
    /// Limits the current deadline of any epoch. It is sent before the leader key moves to a
    /// shorter lease.
    Bound {
        /// Number of the message.
        number: u64,
        /// The latest deadline.
        deadline: Deadline,
    },
    /// Removes the deadline, because the instance takes no writes.
    Disarm {
        /// Number of the message.
        number: u64,
    },
    /// Sets a new postmaster. Its pidfd is attached to the message.
    Cover,
    /// Sets the watchdog to use while armed. `None`: no watchdog.
    Watch(Option<WatchdogSettings>),
    /// Sets the port that the lease firewall closes at the deadline.
    Firewall(FirewallPort),
    /// Connects a new daemon. It must be the first message on the socket.
    Claim([u8; NONCE]),
    /// Keeps the attached listening socket of the REST server for the next daemon; without one, the
    /// port closes. As the first message on the socket, asks for it.
    RestPort,
    /// Lets the fencer answer standbys until it is armed or disarmed again. `None`: it does not
    /// answer.
    Remote(Option<RemoteTerms>),
}

/// What the fencer needs to answer standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteTerms {
    /// The UDP port.
    pub address: SocketAddr,
    /// The key that signs requests and answers.
    pub key: FencerKey,
    /// The epoch of the leader key.
    pub epoch: Epoch,
    /// The revision of the leader key.
    pub revision: Revision,
    /// Process ID of the daemon.
    pub daemon: u32,
    /// How long the daemon may be stopped before a standby can have Postgres killed. `None`: until
    /// the deadline.
    pub time_limit: Option<Duration>,
}

/// What the fencer has answered to standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RemoteReport {
    /// The last revision of the leader key for which it answers that Postgres has ended. 0 if none.
    pub fenced: Revision,
    /// Why the port cannot be opened, as an error number (errno). 0 if it can.
    pub error: i32,
    /// The first sender of a request with a wrong signature.
    pub wrong_secret: Option<IpAddr>,
    /// The first sender that asked to kill the Postgres of another epoch.
    pub other_epoch: Option<IpAddr>,
}

/// The settings of a watchdog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchdogSettings {
    /// Path of the device.
    pub device: PathBuf,
    /// The device is a test file: the timeout is written into it, as in Patroni's tests.
    pub testing: bool,
    /// The watchdog fires after this time without a ping, in seconds.
    pub timeout: u16,
    /// The longest usable timeout, in seconds.
    pub limit: u16,
}

/// The state of the watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WatchdogState {
    /// It is closed.
    #[default]
    Off,
    /// It is open, with this timeout in seconds.
    Active(u64),
    /// The shortest timeout of the device, in seconds, is too long.
    TooLong(u64),
    /// It cannot be used. The value is the error number (errno).
    Failed(i32),
}

/// The port of Postgres, for the lease firewall.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirewallPort {
    /// False if the firewall is off. Then only the rules of an earlier run are removed.
    pub wanted: bool,
    /// Name of the table. Each member has its own.
    pub table: String,
    /// The port.
    pub port: u16,
    /// The addresses of the server. Empty: all addresses of the host.
    pub addresses: Vec<IpAddr>,
    /// True while the leader is cut off: new connections from other hosts are refused.
    pub refuses_new: bool,
}

/// The state of the lease firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FirewallState {
    /// It is off, or not tested yet.
    #[default]
    Off,
    /// It can be used. It is not needed now, because the instance takes no writes.
    Usable,
    /// The kernel closes the port at the deadline.
    Active,
    /// It cannot be used. The value is the error number (errno).
    Failed(i32),
}

impl FirewallState {
    /// Encodes the state as a number.
    pub fn encode(self) -> u64 {
        match self {
            Self::Off => 0,
            Self::Usable => 1,
            Self::Active => 2,
            Self::Failed(error) => 3 | u64::from(error.unsigned_abs()) << 8,
        }
    }

    /// Decodes the state.
    pub fn decode(number: u64) -> Self {
        match number & 0xff {
            1 => Self::Usable,
            2 => Self::Active,
            3 => Self::Failed(i32::try_from(number >> 8).unwrap_or(libc::EIO)),
            _ => Self::Off,
        }
    }
}

/// The permissions that were granted to the fencer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Granted {
    /// Its memory is locked.
    pub locked: bool,
    /// It has real-time priority.
    pub realtime: bool,
    /// The OOM killer does not choose it.
    pub spared: bool,
}

/// Reports of the fencer: one after each numbered message, and after each kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FencerReport {
    /// Number of the last message.
    pub number: u64,
    /// Process ID of the fencer.
    pub pid: u32,
    /// The fencer will kill the instance at the deadline.
    pub armed: bool,
    /// Epoch of the current deadline. 0 if there is none.
    pub epoch: Epoch,
    /// The current deadline.
    pub until: Moment,
    /// The last wake-up delay, in nanoseconds.
    pub woke: u64,
    /// The longest wake-up delay since the start, in nanoseconds.
    pub woke_worst: u64,
    /// How often the fencer killed the instance.
    pub kills: u64,
    /// Time from the last deadline until all processes were signalled, in nanoseconds.
    pub signalled: u64,
    /// Time from the last deadline until no process was left, in nanoseconds.
    pub gone: u64,
    /// The permissions that it has.
    pub granted: Granted,
    /// State of the watchdog.
    pub watch: WatchdogState,
    /// State of the lease firewall.
    pub firewall: FirewallState,
    /// Answers to standbys.
    pub remote: RemoteReport,
}

impl FencerCommand {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Arm { number, deadline, home } => {
                let (device, inode) = home.identity.unwrap_or_default();
                let numbers = [*number, epoch(deadline.epoch), deadline.boot.0, deadline.raw, device, inode];
                let mut message = message(b'A', &numbers);
                message.extend(u64::from(home.identity.is_some()).to_le_bytes());
                message.extend(&home.server);
                message.push(0);
                message.extend(home.path.as_os_str().as_bytes());
                message
            }
            Self::Extend { number, deadline } => {
                message(b'E', &[*number, epoch(deadline.epoch), deadline.boot.0, deadline.raw])
            }
            Self::Bound { number, deadline } => {
                message(b'B', &[*number, epoch(deadline.epoch), deadline.boot.0, deadline.raw])
            }
            Self::Disarm { number } => message(b'D', &[*number]),
            Self::Cover => message(b'C', &[]),
            Self::Watch(None) => message(b'W', &[]),
            Self::Watch(Some(WatchdogSettings { device, testing, timeout, limit })) => {
                let mut message = message(b'W', &[(*testing).into(), (*timeout).into(), (*limit).into()]);
                message.extend(device.as_os_str().as_bytes());
                message
            }
            Self::Firewall(FirewallPort { wanted, table, port, addresses, refuses_new }) => {
                let kind = if *refuses_new { b'G' } else { b'F' };
                let mut message = message(kind, &[(*wanted).into(), (*port).into()]);
                let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
                message.extend(format!("{}\0{table}", addresses.join(",")).as_bytes());
                message
            }
            Self::Claim(nonce) => [b"S".as_slice(), nonce.as_slice()].concat(),
            Self::RestPort => message(b'P', &[]),
            Self::Remote(None) => message(b'N', &[]),
            Self::Remote(Some(terms)) => {
                let time_limit =
                    terms.time_limit.map_or(0, |span| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX));
                let numbers =
                    [epoch(terms.epoch), terms.revision.0.cast_unsigned(), terms.daemon.into(), time_limit];
                [&message(b'N', &numbers), terms.key.0.as_slice(), terms.address.to_string().as_bytes()]
                    .concat()
            }
        }
    }

    /// Decodes a message. `None` if it is invalid.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message.split_first()?;
        let mut rest = rest;
        match kind {
            b'A' => {
                let number = take(&mut rest)?;
                let deadline = take_deadline(&mut rest)?;
                let (device, inode, known) = (take(&mut rest)?, take(&mut rest)?, take(&mut rest)?);
                let end = rest.iter().position(|byte| *byte == 0)?;
                let (server, path) = (rest.get(..end)?, rest.get(end + 1..)?);
                let path = PathBuf::from(OsString::from_vec(path.to_vec()));
                let identity = (known == 1).then_some((device, inode));
                Some(Self::Arm {
                    number,
                    deadline,
                    home: DataDirIdentity::known(server.to_vec(), path, identity),
                })
            }
            b'E' => Some(Self::Extend { number: take(&mut rest)?, deadline: take_deadline(&mut rest)? }),
            b'B' => Some(Self::Bound { number: take(&mut rest)?, deadline: take_deadline(&mut rest)? }),
            b'D' => take(&mut rest).map(|number| Self::Disarm { number }),
            b'C' => Some(Self::Cover),
            b'W' if rest.is_empty() => Some(Self::Watch(None)),
            b'W' => {
                let testing = take(&mut rest)? == 1;
                let (timeout, limit) = (take(&mut rest)?, take(&mut rest)?);
                let (timeout, limit) = (timeout.try_into().ok()?, limit.try_into().ok()?);
                let device = PathBuf::from(OsString::from_vec(rest.to_vec()));
                Some(Self::Watch(Some(WatchdogSettings { device, testing, timeout, limit })))
            }
            b'F' | b'G' => {
                let (wanted, port) = (take(&mut rest)? == 1, take(&mut rest)?.try_into().ok()?);
                let (addresses, table) = std::str::from_utf8(rest).ok()?.split_once('\0')?;
                let addresses = addresses.split(',').filter(|address| !address.is_empty());
                let addresses = addresses.map(str::parse).collect::<Result<_, _>>().ok()?;
                let (table, refuses_new) = (table.to_owned(), *kind == b'G');
                Some(Self::Firewall(FirewallPort { wanted, table, port, addresses, refuses_new }))
            }
            b'S' => rest.try_into().ok().map(Self::Claim),
            b'P' => Some(Self::RestPort),
            b'N' if rest.is_empty() => Some(Self::Remote(None)),
            b'N' => take_terms(rest).map(|terms| Self::Remote(Some(terms))),
            _ => None,
        }
    }
}

impl FencerReport {
    /// Encodes the report.
    pub fn encode(&self) -> Vec<u8> {
        let (watch, value) = match self.watch {
            WatchdogState::Off => (0, 0),
            WatchdogState::Active(seconds) => (1, seconds),
            WatchdogState::TooLong(seconds) => (2, seconds),
            WatchdogState::Failed(error) => (3, u64::from(error.unsigned_abs())),
        };
        let numbers = [
            self.number,
            self.pid.into(),
            self.armed.into(),
            epoch(self.epoch),
            self.until.0,
            self.woke,
            self.woke_worst,
            self.kills,
            self.signalled,
            self.gone,
            self.granted.locked.into(),
            self.granted.realtime.into(),
            self.granted.spared.into(),
            watch,
            value,
            self.firewall.encode(),
        ];
        let remote = &self.remote;
        let mut report = message(b'R', &numbers);
        report.extend(remote.fenced.0.to_le_bytes());
        report.extend(u64::from(remote.error.unsigned_abs()).to_le_bytes());
        for sender in [remote.wrong_secret, remote.other_epoch] {
            report.extend(match sender {
                Some(IpAddr::V4(address)) => address.to_ipv6_mapped().octets(),
                Some(IpAddr::V6(address)) => address.octets(),
                None => Ipv6Addr::UNSPECIFIED.octets(),
            });
        }
        report
    }

    /// Decodes a report. `None` if it is invalid.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(b"R")?;
        let rest = &mut rest;
        Some(Self {
            number: take(rest)?,
            pid: u32::try_from(take(rest)?).ok()?,
            armed: take(rest)? == 1,
            epoch: Epoch(take(rest)?.cast_signed()),
            until: Moment(take(rest)?),
            woke: take(rest)?,
            woke_worst: take(rest)?,
            kills: take(rest)?,
            signalled: take(rest)?,
            gone: take(rest)?,
            granted: Granted {
                locked: take(rest)? == 1,
                realtime: take(rest)? == 1,
                spared: take(rest)? == 1,
            },
            watch: match (take(rest)?, take(rest)?) {
                (1, seconds) => WatchdogState::Active(seconds),
                (2, seconds) => WatchdogState::TooLong(seconds),
                (3, error) => WatchdogState::Failed(i32::try_from(error).unwrap_or(libc::EIO)),
                _ => WatchdogState::Off,
            },
            firewall: FirewallState::decode(take(rest)?),
            remote: RemoteReport {
                fenced: Revision(take(rest)?.cast_signed()),
                error: i32::try_from(take(rest)?).unwrap_or(libc::EIO),
                wrong_secret: take_sender(rest),
                other_epoch: take_sender(rest),
            },
        })
    }
}

fn message(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut message = vec![kind];
    for number in numbers {
        message.extend(number.to_le_bytes());
    }
    message
}

fn epoch(epoch: Epoch) -> u64 {
    epoch.0.cast_unsigned()
}

fn take(rest: &mut &[u8]) -> Option<u64> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u64::from_le_bytes(*number))
}

fn take_terms(mut rest: &[u8]) -> Option<RemoteTerms> {
    let (epoch, revision) = (Epoch(take(&mut rest)?.cast_signed()), Revision(take(&mut rest)?.cast_signed()));
    let daemon = take(&mut rest)?.try_into().ok()?;
    let time_limit = Some(Duration::from_nanos(take(&mut rest)?)).filter(|span| !span.is_zero());
    let (key, address) = rest.split_first_chunk()?;
    let address = std::str::from_utf8(address).ok()?.parse().ok()?;
    Some(RemoteTerms { address, key: FencerKey(*key), epoch, revision, daemon, time_limit })
}

fn take_sender(rest: &mut &[u8]) -> Option<IpAddr> {
    let (octets, after) = rest.split_first_chunk::<16>()?;
    *rest = after;
    Some(Ipv6Addr::from(*octets))
        .filter(|address| !address.is_unspecified())
        .map(|address| address.to_canonical())
}

fn take_deadline(rest: &mut &[u8]) -> Option<Deadline> {
    let (epoch, boot, raw) = (take(rest)?, take(rest)?, take(rest)?);
    Some(Deadline { epoch: Epoch(epoch.cast_signed()), boot: Moment(boot), raw })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let deadline = Deadline { epoch: Epoch(-7), boot: Moment(1 << 60), raw: 3 };
        let home = DataDirIdentity::known(b"postgres15".to_vec(), "/srv/pg \u{fc}".into(), Some((1, 2)));
        let orders = [
            FencerCommand::Arm { number: 4, deadline, home: home.clone() },
            FencerCommand::Arm { number: 4, deadline, home: DataDirIdentity { identity: None, ..home } },
            FencerCommand::Extend { number: 5, deadline },
            FencerCommand::Bound { number: 6, deadline },
            FencerCommand::Disarm { number: 9 },
            FencerCommand::Cover,
            FencerCommand::Claim([7; NONCE]),
            FencerCommand::RestPort,
            FencerCommand::Remote(None),
            FencerCommand::Remote(Some(RemoteTerms {
                address: "[::1]:8008".parse().unwrap(),
                key: FencerKey([3; 32]),
                epoch: Epoch(4),
                revision: Revision(6),
                daemon: 77,
                time_limit: Some(Duration::from_millis(300)),
            })),
            FencerCommand::Watch(None),
            FencerCommand::Watch(Some(WatchdogSettings {
                device: "/dev/wd".into(),
                testing: true,
                timeout: 15,
                limit: 17,
            })),
            FencerCommand::Firewall(FirewallPort {
                wanted: true,
                table: "matriarch/demo/n1".into(),
                port: 5432,
                addresses: vec!["10.0.0.1".parse().unwrap(), "::1".parse().unwrap()],
                refuses_new: true,
            }),
            FencerCommand::Firewall(FirewallPort {
                wanted: false,
                table: "m".into(),
                port: 1,
                addresses: Vec::new(),
                refuses_new: false,
            }),
        ];
        for order in orders {
            assert_eq!(FencerCommand::decode(&order.encode()), Some(order));
        }
        let report = FencerReport {
            pid: 5,
            armed: true,
            epoch: Epoch(3),
            gone: 12,
            granted: Granted { spared: true, ..Granted::default() },
            ..FencerReport::default()
        };
        for watch in [
            WatchdogState::Off,
            WatchdogState::Active(15),
            WatchdogState::TooLong(60),
            WatchdogState::Failed(13),
        ] {
            let report = FencerReport { watch, ..report };
            assert_eq!(FencerReport::decode(&report.encode()), Some(report));
        }
        let states = [FirewallState::Off, FirewallState::Usable, FirewallState::Active];
        for firewall in states.into_iter().chain([FirewallState::Failed(libc::EPERM)]) {
            let report = FencerReport { firewall, ..report };
            assert_eq!(FencerReport::decode(&report.encode()), Some(report));
        }
        let (wrong_secret, other_epoch) = ("10.0.0.1".parse().ok(), "::1".parse().ok());
        let remote = RemoteReport { fenced: Revision(6), error: 98, wrong_secret, other_epoch };
        assert_eq!(
            FencerReport::decode(&FencerReport { remote, ..report }.encode()),
            Some(FencerReport { remote, ..report })
        );
        let whole = report.encode();
        assert_eq!(FencerReport::decode(&whole[..whole.len() - 72]), None);
    }

    #[test]
    fn unreadable_messages_are_ignored() {
        for message in [&b""[..], b"A123", b"X", b"E1234567812345678", b"S123", b"R"] {
            assert_eq!(FencerCommand::decode(message), None);
            assert_eq!(FencerReport::decode(message), None);
        }
    }
}
