//! Lets processes run only for a part of the time, as on a busy host. They are stopped and continued in turn, which
//! needs no root and no cgroups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::process::signal;
use crate::fault::processes::is_stopped;

/// How long the processes run and stand still in each round.
#[derive(Debug, Clone, Copy)]
pub struct DutyCycle {
    /// Time running.
    pub runs: Duration,
    /// Time stopped.
    pub stopped: Duration,
}

/// Limits processes until it is dropped.
#[derive(Debug)]
pub struct Throttle {
    enough: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
    stops: Arc<AtomicU32>,
}

impl Throttle {
    /// Limits the processes that `victims` returns at the start of each round.
    pub fn processes(victims: impl Fn() -> Vec<i32> + Send + 'static, share: DutyCycle) -> Self {
        let (enough, ended) = channel();
        let stops = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&stops);
        let over = move |span| ended.recv_timeout(span) != Err(RecvTimeoutError::Timeout);
        let thread = std::thread::spawn(move || {
            loop {
                let stopped = victims();
                stopped.iter().for_each(|pid| signal(*pid, Signal::STOP));
                let last = over(share.stopped);
                if stopped.iter().any(|pid| is_stopped(*pid)) {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
                stopped.iter().for_each(|pid| signal(*pid, Signal::CONT));
                if last || over(share.runs) {
                    return;
                }
            }
        });
        Self { enough: Some(enough), thread: Some(thread), stops }
    }

    /// Number of rounds in which a process was stopped.
    #[must_use]
    pub fn stops(&self) -> u32 {
        self.stops.load(Ordering::Relaxed)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        drop(self.enough.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
