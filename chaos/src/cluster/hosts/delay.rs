//! Delays the packets that a host sends to other hosts.
//! A route leads them to a TUN device. A thread reads them there, waits and writes them back, and the
//! kernel forwards them. `netem` would do the same, but many kernels for virtual machines lack it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use rustix::fs::OFlags;
use rustix::ioctl::{Opcode, Updater, opcode};
use rustix::process::{getpriority_process, setpriority_process};
use tokio::io::unix::AsyncFd;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::hosts::netns::{inside, ip};

/// The name of the TUN device.
const DEVICE: &str = "delay0";
/// The routing table that leads to the device, and the priority of the rule for this table.
const TABLE: &str = "100";
/// The nice value of the thread.
const PRIORITY: i32 = -15;
/// The most packets that wait. Like a full router, the task drops further ones.
const MAX_WAITING: usize = 20_000;
/// The device has the usual MTU of 1500 bytes.
const MAX_PACKET: usize = 2048;

/// A delay that is in force. It ends when this value is dropped.
#[derive(Debug)]
pub struct PacketDelay {
    forwarded: Arc<AtomicU64>,
    end: oneshot::Sender<()>,
    task: JoinSet<std::io::Result<()>>,
    namespace: String,
}

impl PacketDelay {
    /// Delays each packet from the address `own` in `namespace` to one of `peers`.
    ///
    /// # Errors
    /// If the kernel has no TUN devices, or if this host has a delay already.
    pub async fn start(
        namespace: &str,
        own: Ipv4Addr,
        peers: &[Ipv4Addr],
        delay: Duration,
    ) -> anyhow::Result<Self> {
        let device = inside(namespace, open_device)?;
        let forwarded = Arc::new(AtomicU64::new(0));
        let (end, ended) = oneshot::channel();
        let mut task = JoinSet::new();
        let counter = Arc::clone(&forwarded);
        task.spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let (thread, before) = (Some(rustix::thread::gettid()), getpriority_process(None)?);
            // A network does not wait for the CPUs of its hosts. Without this right, it is only less exact.
            let _ = setpriority_process(thread, PRIORITY);
            let result = runtime.block_on(async { forward(register(device)?, delay, counter, ended).await });
            setpriority_process(thread, before)?;
            result
        });
        ip(&["-n", namespace, "link", "set", DEVICE, "up"]).await?;
        for peer in peers {
            let (peer, own) = (peer.to_string(), own.to_string());
            ip(&["-n", namespace, "route", "add", &peer, "dev", DEVICE, "src", &own, "table", TABLE]).await?;
        }
        // `iif lo` matches only the host's own packets, not those that come back from the device.
        ip(&["-n", namespace, "rule", "add", "pref", TABLE, "iif", "lo", "table", TABLE]).await?;
        Ok(Self { forwarded, end, task, namespace: namespace.to_owned() })
    }

    /// The number of packets that were delayed so far.
    #[must_use]
    pub fn packets(&self) -> u64 {
        self.forwarded.load(Ordering::Relaxed)
    }

    /// Ends the delay. The packets that still wait are sent now.
    ///
    /// # Errors
    /// If the device failed during the delay.
    pub async fn end(mut self) -> anyhow::Result<()> {
        ip(&["-n", &self.namespace, "rule", "del", "pref", TABLE]).await?;
        drop(self.end);
        self.task.join_next().await.context("the task is missing")??.context("forward delayed packets")
    }
}

/// Creates the device in the namespace of this thread. The device and its routes go with the file.
fn open_device() -> anyhow::Result<File> {
    let flags = i32::try_from(OFlags::NONBLOCK.bits())?;
    let device = File::options().read(true).write(true).custom_flags(flags).open("/dev/net/tun");
    let device = device.context("open /dev/net/tun")?;
    name_device(&device).context("create a TUN device")?;
    // The kernel must forward packets that come from the device with the host's own address.
    let settings = [
        (DEVICE, "forwarding", "1"),
        (DEVICE, "accept_local", "1"),
        (DEVICE, "rp_filter", "0"),
        ("all", "rp_filter", "0"),
    ];
    for (interface, name, value) in settings {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/{name}");
        std::fs::write(&path, value).with_context(|| format!("write {path}"))?;
    }
    Ok(device)
}

#[allow(unsafe_code, reason = "tokio offers no safe way to register a foreign descriptor")]
fn register(device: File) -> std::io::Result<AsyncFd<File>> {
    // SAFETY: the `AsyncFd` owns the open file until both are dropped, and the file is never replaced.
    unsafe { AsyncFd::register(device) }.map_err(Into::into)
}

/// `struct ifreq` of Linux, with the fields that `TUNSETIFF` reads.
#[repr(C, align(8))]
struct InterfaceRequest {
    name: [u8; 16],
    flags: u16,
    unused: [u8; 22],
}

#[allow(unsafe_code, reason = "rustix has no safe call for TUNSETIFF")]
fn name_device(device: &File) -> rustix::io::Result<()> {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TUN: u16 = 0x0001;
    const IFF_NO_PI: u16 = 0x1000;
    let mut request = InterfaceRequest { name: [0; 16], flags: IFF_TUN | IFF_NO_PI, unused: [0; 22] };
    request.name.iter_mut().zip(DEVICE.bytes()).for_each(|(place, byte)| *place = byte);
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`. The request has its size and layout.
    unsafe { rustix::ioctl::ioctl(device, Updater::<TUNSETIFF, _>::new(&mut request)) }
}

/// Writes each packet back to the device after the delay, in the order of arrival.
async fn forward(
    device: AsyncFd<File>,
    delay: Duration,
    forwarded: Arc<AtomicU64>,
    mut ended: oneshot::Receiver<()>,
) -> std::io::Result<()> {
    let mut waiting: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    loop {
        let next = waiting.front().map(|(due, _)| *due);
        let mut packet = vec![0; MAX_PACKET];
        let read = device.async_io(tokio::io::Interest::READABLE, |mut file| file.read(&mut packet));
        tokio::select! {
            _ = &mut ended => break,
            length = read => {
                packet.truncate(length?);
                if waiting.len() < MAX_WAITING {
                    waiting.push_back((Instant::now() + delay, packet));
                }
            }
            () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                let due = waiting.partition_point(|(due, _)| *due <= Instant::now());
                for (_, packet) in waiting.drain(..due) {
                    device.get_ref().write_all(&packet)?;
                    forwarded.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }
    waiting.iter().try_for_each(|(_, packet)| device.get_ref().write_all(packet))
}
