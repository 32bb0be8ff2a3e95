//! Formats the result of the benchmark as Markdown: medians and worst values.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use clap::ValueEnum as _;

use super::BenchCase;
use crate::cluster::spec::HaProgram;
use crate::run::environment;

/// The effect of one fault on the clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientImpact {
    /// The longest time without an acknowledgement through HAProxy.
    pub outage: Duration,
    /// The same for a client that connects to the first server that accepts writes, even an old
    /// primary.
    pub direct: Duration,
    /// The longest time in which no server confirmed a write. A single client may wait longer, until its own
    /// timeout, for a commit on an old primary.
    pub any_client: Duration,
    /// Acknowledged rows of all clients that are missing at the end.
    pub lost: usize,
    /// How long two servers accepted writes at the same time.
    pub overlap: Duration,
    /// The time from the end of the fault until all members stream again.
    pub rejoin: Duration,
    /// The effect on the applications behind PgBouncer. `None` if the run has no PgBouncer.
    pub pgbouncer: Option<PgBouncerImpact>,
}

/// The effect of one fault on the applications behind PgBouncer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PgBouncerImpact {
    /// Errors that the applications got.
    pub errors: usize,
    /// The longest time that one piece of work took.
    pub wait: Duration,
}

impl std::fmt::Display for ClientImpact {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (outage, overlap) = (self.outage.as_secs_f64(), self.overlap.as_secs_f64());
        let (direct, any_client) = (self.direct.as_secs_f64(), self.any_client.as_secs_f64());
        write!(
            f,
            "writes out {outage:.2} s (direct {direct:.2} s, any client {any_client:.2} s), {} rows lost, \
             {overlap:.2} s of two writers, all stream again after {:.1} s",
            self.lost,
            self.rejoin.as_secs_f64(),
        )?;
        let Some(PgBouncerImpact { errors, wait }) = self.pgbouncer else { return Ok(()) };
        write!(f, "; behind PgBouncer {errors} errors, longest wait {:.2} s", wait.as_secs_f64())
    }
}

/// What is measured before the faults, in the order of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IdleMetric {
    /// Time from the start of three empty nodes until all are healthy, in seconds.
    EmptyToHealthy,
    /// Resident memory of an idle daemon, in MiB.
    Memory,
    /// CPU time of an idle daemon per minute, in seconds.
    Cpu,
    /// What an idle daemon writes to its disk per minute, in KiB.
    Written,
    /// New store revisions per minute in an idle cluster.
    StoreWrites,
    /// Traffic between an idle cluster and etcd per minute, in KiB.
    Traffic,
    /// `GET /primary`: answers per second.
    Requests,
    /// `GET /primary`: 99th percentile of the response time, in milliseconds.
    RequestP99,
    /// `GET /primary`: CPU time of the daemon per answer, in milliseconds.
    RequestCpu,
}

impl IdleMetric {
    const ALL: [Self; 9] = [
        Self::EmptyToHealthy,
        Self::Memory,
        Self::Cpu,
        Self::Written,
        Self::StoreWrites,
        Self::Traffic,
        Self::Requests,
        Self::RequestP99,
        Self::RequestCpu,
    ];

    /// The description and the number of decimals.
    fn described(self) -> (&'static str, usize) {
        match self {
            Self::EmptyToHealthy => ("empty to three healthy members, s", 1),
            Self::Memory => ("memory of an idle daemon (resident), MiB", 1),
            Self::Cpu => ("CPU of an idle daemon, s per minute", 2),
            Self::Written => ("an idle daemon writes to its disk, KiB per minute", 0),
            Self::StoreWrites => ("store writes of an idle cluster in 60 s", 0),
            Self::Traffic => ("requests of an idle cluster to etcd and the answers, KiB per minute", 0),
            Self::Requests => ("`GET /primary`, 16 connections: answers/s", 0),
            Self::RequestP99 => ("`GET /primary`: p99, ms", 1),
            Self::RequestCpu => ("`GET /primary`: CPU of the daemon per answer, ms", 3),
        }
    }
}

/// The measurements of one program.
#[derive(Debug, Default)]
pub struct Measurements {
    /// The effects of each fault, one per run.
    pub impact: BTreeMap<BenchCase, Vec<ClientImpact>>,
    /// The measurements before the faults.
    idle: BTreeMap<IdleMetric, Vec<f64>>,
}

impl Measurements {
    /// Adds a value and prints it.
    pub fn add(&mut self, measure: IdleMetric, value: f64) {
        let (words, digits) = measure.described();
        println!("  {words}: {value:.digits$}");
        self.idle.entry(measure).or_default().push(value);
    }

    fn median(&self, measure: IdleMetric) -> Option<f64> {
        let mut values = self.idle.get(&measure)?.clone();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }
}

/// Returns both tables, with the machine.
#[must_use]
pub fn tables(taken: &[(HaProgram, Measurements)], hosts: &str) -> String {
    let mut text = format!("{}; hosts: {hosts}\n\n{}", environment::machine(), faults(taken));
    // The resource use of an unoptimised build says nothing.
    if cfg!(debug_assertions) {
        text.push_str("\nThis build is not optimised, so ignore the resource use of its daemons.\n");
    }
    text.push_str("\n| before the faults (medians) |");
    for (program, _) in taken {
        let _infallible = write!(text, " {program} |");
    }
    let _infallible = writeln!(text, "\n|---|{}", "---|".repeat(taken.len()));
    for measure in IdleMetric::ALL {
        let (words, digits) = measure.described();
        let value = |(_, taken): &(HaProgram, Measurements)| taken.median(measure);
        let cells = taken
            .iter()
            .map(value)
            .map(|value| value.map_or("–".into(), |value| format!("{value:.digits$}")));
        let _infallible = writeln!(text, "| {words} | {} |", cells.collect::<Vec<String>>().join(" | "));
    }
    text
}

fn faults(taken: &[(HaProgram, Measurements)]) -> String {
    let mut text = String::from("| fault (rounds) |");
    for (program, _) in taken {
        let _infallible = write!(
            text,
            " {program}: writes out, s | direct | any client | rows lost | two writers, s | PgBouncer: errors | wait, s | \
             all stream again, s |"
        );
    }
    text.push_str("\n|---|");
    text.push_str(&"---|---|---|---|---|---|---|---|".repeat(taken.len()));
    text.push('\n');
    for &case in BenchCase::value_variants() {
        let counts: Vec<usize> =
            taken.iter().filter_map(|(_, taken)| taken.impact.get(&case).map(Vec::len)).collect();
        let Some(rounds) = counts.iter().min() else { continue };
        let _infallible = write!(text, "| {} ({rounds}) |", case.description());
        for (_, taken) in taken {
            text.push_str(&cells(taken.impact.get(&case).map(Vec::as_slice).unwrap_or_default()));
        }
        text.push('\n');
    }
    text
}

fn cells(impact: &[ClientImpact]) -> String {
    if impact.is_empty() {
        return " – |".repeat(8);
    }
    let lost = impact.iter().map(|impact| impact.lost).max().unwrap_or_default();
    let overlap = impact.iter().map(|impact| impact.overlap).max().unwrap_or_default();
    let overlap = match overlap.is_zero() {
        true => "0".to_owned(),
        false => format!("{:.2}", overlap.as_secs_f64()),
    };
    let (routed, direct) =
        (median_and_worst(impact, |impact| impact.outage), median_and_worst(impact, |impact| impact.direct));
    let behind: Vec<PgBouncerImpact> = impact.iter().filter_map(|impact| impact.pgbouncer).collect();
    let pgbouncer = match behind.iter().map(|behind| behind.errors).max() {
        Some(errors) => format!("{errors} | {}", median_and_worst(&behind, |behind| behind.wait)),
        None => "– | –".to_owned(),
    };
    let any_client = median_and_worst(impact, |impact| impact.any_client);
    let rejoin = median_and_worst(impact, |impact| impact.rejoin);
    format!(" {routed} | {direct} | {any_client} | {lost} | {overlap} | {pgbouncer} | {rejoin} |")
}

/// The median, followed by the worst value in brackets.
pub(super) fn median_and_worst<T>(impact: &[T], of: impl Fn(&T) -> Duration) -> String {
    let mut outages: Vec<Duration> = impact.iter().map(of).collect();
    outages.sort_unstable();
    let median = outages.get(outages.len() / 2).copied().unwrap_or_default();
    let worst = outages.last().copied().unwrap_or_default();
    format!("{:.2} ({:.2})", median.as_secs_f64(), worst.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_the_worst_and_what_is_missing_are_shown() {
        let impact = |outage, lost, overlap| ClientImpact {
            outage: Duration::from_millis(outage),
            direct: Duration::from_millis(outage / 10),
            any_client: Duration::from_millis(outage / 100),
            lost,
            overlap: Duration::from_millis(overlap),
            rejoin: Duration::from_millis(2 * outage),
            pgbouncer: Some(PgBouncerImpact { errors: lost, wait: Duration::from_millis(outage) }),
        };
        let mut one = Measurements::default();
        one.impact.insert(
            BenchCase::DaemonFrozen,
            vec![impact(900, 0, 0), impact(5_000, 3, 0), impact(1_000, 1, 0)],
        );
        one.idle.insert(IdleMetric::Traffic, vec![3.0, 1.0, 2.0]);
        let mut other = Measurements::default();
        other.impact.insert(BenchCase::DaemonFrozen, vec![impact(20_000, 7, 12_500)]);
        let without_pgbouncer = ClientImpact { pgbouncer: None, ..impact(1_000, 0, 0) };
        other.impact.insert(BenchCase::StoreOutage, vec![without_pgbouncer]);
        other.impact.insert(BenchCase::DiskHangs, vec![impact(6_000, 0, 0)]);
        let taken = [(HaProgram::Matriarch, one), (HaProgram::Patroni, other)];
        let text = tables(&taken, "nothing");
        let row = "| the leader's daemon frozen for 30 s (1) | 1.00 (5.00) | 0.10 (0.50) | 0.01 (0.05) | 3 | 0 | 3 | 1.00 (5.00) | 2.00 (10.00) | 20.00 (20.00) | 2.00 (2.00) | 0.20 (0.20) | 7 | 12.50 | 7 | 20.00 (20.00) | 40.00 (40.00) |";
        assert!(text.contains(row), "{text}");
        assert!(text.contains("| 0.01 (0.01) | 0 | 0 | – | – | 2.00 (2.00) |\n"), "{text}");
        assert!(text.contains("KiB per minute | 2 | – |"), "{text}");
        assert!(text.contains("| the leader's disk hangs for 30 s (1) |"), "{text}");
        assert!(!text.contains("postmaster killed"), "{text}");
    }
}
