//! Replays recorded decisions with the current code and shows which ones differ.
//! The user judges if the old or the new decision is right.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context;
use matriarch_api::recording::{self, Recording};
use matriarch_core::{Decision, RecordedDecision};
use serde::Deserialize;
use serde_json::Value;

/// The part of a recorded line that is replayed.
#[derive(Deserialize)]
struct ReplayLine {
    decision: RecordedDecision,
}

/// The result of a replay.
#[derive(Debug, Default)]
pub struct ReplayResult {
    /// Number of decisions that were replayed.
    pub decisions: usize,
    /// Number of decisions that differ.
    pub different: usize,
    /// Number of incomplete lines.
    pub torn: usize,
    /// The first differences, as text.
    pub shown: String,
}

/// Replays files, or directories of them. Shows the first `show` differences.
///
/// # Errors
/// If a file cannot be read.
pub fn run(paths: &[impl AsRef<Path>], show: usize) -> anyhow::Result<ReplayResult> {
    let mut replayed = ReplayResult::default();
    for path in paths {
        for recording in recording::read(path.as_ref())? {
            replayed.add(&recording, show)?;
        }
    }
    Ok(replayed)
}

impl ReplayResult {
    fn add(&mut self, recording: &Recording, show: usize) -> anyhow::Result<()> {
        let Recording { file, header, decisions, torn } = recording;
        self.torn += torn;
        for (number, entry, line) in decisions {
            let ReplayLine { decision: recorded } = serde_json::from_str(line).with_context(|| {
                format!(
                    "line {number} of {} holds a decision as matriarch {} saw it, which this program ({}) cannot read: \
                     replay it with the matriarch-chaos of that version",
                    file.display(),
                    header.version,
                    matriarch_api::MATRIARCH_VERSION
                )
            })?;
            self.decisions += 1;
            let now = recorded.decide_again();
            if now == recorded.decision {
                continue;
            }
            self.different += 1;
            if self.different <= show {
                let (name, at) = (&header.name, &entry.at);
                let _infallible =
                    writeln!(self.shown, "{name} at {at} ({}:{number}) differs:", file.display());
                self.shown.push_str(&difference(&recorded.decision, &now));
            }
        }
        Ok(())
    }

    /// The counts, as one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut text = format!("{} decisions replayed, {} differences", self.decisions, self.different);
        if self.torn > 0 {
            let _infallible = write!(text, "; {} lines were torn and left out", self.torn);
        }
        text
    }
}

/// Lists the fields that differ, one below the other.
fn difference(then: &Decision, now: &Decision) -> String {
    let mut text = String::new();
    let mut line = |what: &str, then: &str, now: &str| {
        let _infallible = writeln!(text, "  {what:<6} then  {then}\n         now   {now}");
    };
    if then.because != now.because {
        let said = (then.because.to_string(), now.because.to_string());
        match said.0 == said.1 {
            true => line("reason", &format!("{:?}", then.because), &format!("{:?}", now.because)),
            false => line("reason", &said.0, &said.1),
        }
    }
    if then.steps != now.steps {
        let said = (steps(then), steps(now));
        match said.0 == said.1 {
            true => line("steps", &format!("{:?}", then.steps), &format!("{:?}", now.steps)),
            false => line("steps", &said.0, &said.1),
        }
    }
    if then.wake != now.wake {
        line("wake", &then.wake.0.to_string(), &now.wake.0.to_string());
    }
    let fields = |decision: &Decision| serde_json::to_value(&decision.memory).unwrap_or_default();
    let (before, after) = (fields(then), fields(now));
    for (name, value) in before.as_object().into_iter().flatten() {
        let today = after.get(name).unwrap_or(&Value::Null);
        if value != today {
            line("memory", &format!("{name}: {value}"), &format!("{name}: {today}"));
        }
    }
    text
}

fn steps(decision: &Decision) -> String {
    let steps: Vec<String> = decision.steps.iter().map(ToString::to_string).collect();
    if steps.is_empty() { "none".to_owned() } else { steps.join("; ") }
}
