//! Lets processes or a thread run only for a part of the time, as on a busy host.
//! Processes are stopped and continued in turn, without root or cgroups. A thread shares one CPU
//! with busy threads.
//! Everything runs normally again when the test ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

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

/// Makes a thread of another process share one CPU with busy threads (`rivals`), until it is
/// dropped.
#[derive(Debug)]
pub struct CpuContention {
    tid: Pid,
    home: CpuSet,
    enough: Arc<AtomicBool>,
    rivals: Vec<JoinHandle<()>>,
}

impl CpuContention {
    /// Sets the thread to the lowest normal priority (nice 19). The busy threads keep theirs.
    ///
    /// # Errors
    /// If the thread is gone, or may not be moved.
    pub fn thread(tid: i32, rivals: u8) -> anyhow::Result<Self> {
        let tid = Pid::from_raw(tid).context("no thread has this number")?;
        let home = sched_getaffinity(Some(tid)).context("read where the thread may run")?;
        let narrow = one_of(&home).context("the thread may run nowhere")?;
        sched_setaffinity(Some(tid), &narrow).context("move the thread")?;
        setpriority_process(Some(tid), 19).context("lower the thread's priority")?;
        let enough = Arc::new(AtomicBool::new(false));
        let rivals = (0..rivals).map(|_| {
            let enough = Arc::clone(&enough);
            std::thread::spawn(move || {
                // The busy threads must run on the same CPU as the thread.
                let _ = sched_setaffinity(None, &narrow);
                while !enough.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        });
        let rivals = rivals.collect();
        Ok(Self { tid, home, enough, rivals })
    }
}

impl Drop for CpuContention {
    fn drop(&mut self) {
        self.enough.store(true, Ordering::Relaxed);
        for rival in self.rivals.drain(..) {
            let _ = rival.join();
        }
        // Only root can raise the priority again. A thread that has the CPU for itself does not
        // need it.
        let _ = sched_setaffinity(Some(self.tid), &self.home);
        let _ = setpriority_process(Some(self.tid), 0);
    }
}

/// The first CPU of a set.
fn one_of(set: &CpuSet) -> Option<CpuSet> {
    let first = (0..CpuSet::MAX_CPU).find(|cpu| set.is_set(*cpu))?;
    let mut one = CpuSet::new();
    one.set(first);
    Some(one)
}
