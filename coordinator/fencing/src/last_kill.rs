//! The record of the last kill at a deadline, as one line of JSON in the fencer's directory. The
//! fencer writes it, the daemon shows it.

/// Name of the file.
pub const FILE: &str = "fired";

/// The content of the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
pub struct LastKill {
    /// Time on the wall clock, in epoch seconds.
    pub at: u64,
    /// Epoch of the deadline. 0 if there was none.
    pub epoch: i64,
    /// Number of killed processes.
    pub processes: u64,
    /// Time from the deadline until all processes were signalled, in microseconds.
    pub signalled_us: u64,
    /// Time from the deadline until no process was left, in microseconds.
    pub gone_us: u64,
    /// A daemon was connected.
    pub daemon: bool,
}

impl LastKill {
    /// The record as a line of JSON.
    pub fn line(&self) -> String {
        let Self { at, epoch, processes, signalled_us, gone_us, daemon } = self;
        format!(
            "{{\"at\":{at},\"epoch\":{epoch},\"processes\":{processes},\"signalled_us\":{signalled_us},\
             \"gone_us\":{gone_us},\"daemon\":{daemon}}}\n"
        )
    }
}
