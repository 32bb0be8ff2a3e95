//! Draws the timeline of a run as inline SVG. It shows roles, the leader key, the writes, the faults, and
//! what the daemons use.

use std::fmt::Write as _;

use crate::check::history::{DaemonUsage, FaultRecord, Period, RunHistory, seconds};
use crate::workload::history::{AttemptOutcome, Insert};

/// Width of the drawing, and the x position where the time axis begins.
const WIDTH: f64 = 1180.0;
const LEFT: f64 = 150.0;
/// Height of one row, and the space between rows.
const ROW: f64 = 22.0;
const GAP: f64 = 8.0;
/// A longer time between two acknowledgements is drawn as an outage, in microseconds.
const OUTAGE: u64 = 250_000;
/// Height of one fault's bar.
const BAR: f64 = 16.0;

/// Draws the timeline.
#[must_use]
pub fn draw(history: &RunHistory) -> String {
    let mut canvas = Canvas { length: history.length.max(1), text: String::new(), y: 10.0 };
    let lanes = canvas.faults(&history.happenings);
    let top = canvas.y;
    for (node, stretches) in &history.roles {
        canvas.lane(&format!("n{} is", node + 1), stretches, role_class);
    }
    canvas.lane("leader key", &history.lease, |what| holder_class(what).to_owned());
    for node in history.roles.keys() {
        let own = history.journal.inserts.iter().filter(|insert| insert.node == Some(*node));
        canvas.lane(&format!("n{} takes writes", node + 1), &acks(own), |_| "w".to_owned());
    }
    canvas.lane("clients' writes", &availability(history), |what| {
        if what.starts_with("out") { "out".to_owned() } else { "w".to_owned() }
    });
    for (node, usage) in &history.usage {
        canvas.curve(&format!("n{} heap, kB", node + 1), usage, |one| one.heap_kib);
        canvas.curve(&format!("n{} descriptors", node + 1), usage, |one| one.descriptors);
    }
    let bottom = canvas.y;
    canvas.shade(&history.happenings, top, bottom);
    canvas.axis();
    let height = canvas.y + 6.0;
    format!(
        "<svg viewBox=\"0 0 {WIDTH:.0} {height:.0}\" width=\"100%\" role=\"img\" \
         aria-label=\"timeline of the run, {lanes} faults\" xmlns=\"http://www.w3.org/2000/svg\">{}</svg>",
        canvas.text
    )
}

#[derive(Debug)]
struct Canvas {
    length: u64,
    text: String,
    y: f64,
}

impl Canvas {
    fn x(&self, at: u64) -> f64 {
        LEFT + (WIDTH - LEFT - 10.0) * seconds(at) / seconds(self.length)
    }

    fn rect(&mut self, class: &str, (from, to): (u64, u64), (y, height): (f64, f64), title: &str) {
        let (x, end) = (self.x(from), self.x(to));
        let _infallible = write!(
            self.text,
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{height:.1}\"><title>{}</title></rect>",
            (end - x).max(1.0),
            escape(title)
        );
    }

    fn words(&mut self, class: &str, x: f64, y: f64, words: &str) {
        let _infallible =
            write!(self.text, "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\">{}</text>", escape(words));
    }

    /// Draws a bar for each fault. Bars that would overlap go below each other. Returns the number
    /// of faults.
    fn faults(&mut self, happenings: &[FaultRecord]) -> usize {
        let mut ends: Vec<f64> = Vec::new();
        let top = self.y;
        self.words("label", 4.0, top + 12.0, "faults");
        for (number, fault) in (1..).zip(happenings) {
            let words = format!("{number} {}", fault.fault);
            let from = self.x(fault.from);
            let width = 6.2 * f64::from(u32::try_from(words.len()).unwrap_or_default());
            let free = ends.iter().position(|end| *end + 6.0 < from);
            let lane = free.unwrap_or(ends.len());
            let end = self.x(fault.to).max(from + width);
            match ends.get_mut(lane) {
                Some(old) => *old = end,
                None => ends.push(end),
            }
            let y = top + BAR * f64::from(u32::try_from(lane).unwrap_or_default());
            let class = if fault.took { "fault" } else { "missed" };
            self.rect(class, (fault.from, fault.to), (y + 1.0, BAR - 3.0), &fault.words);
            let x = if from + width > WIDTH { WIDTH - width } else { from + 3.0 };
            self.words("name", x, y + 11.0, &words);
        }
        self.y = top + BAR * f64::from(u32::try_from(ends.len().max(1)).unwrap_or_default()) + GAP;
        happenings.len()
    }

    fn lane(&mut self, label: &str, stretches: &[Period], class: impl Fn(&str) -> String) {
        let y = self.y;
        self.words("label", 4.0, y + 15.0, label);
        self.rect("ground", (0, self.length), (y, ROW), "");
        for stretch in stretches {
            let took = seconds(stretch.to.saturating_sub(stretch.from));
            let title = format!("{} from {:.2} s, for {took:.2} s", stretch.what, seconds(stretch.from));
            self.rect(&class(&stretch.what), (stretch.from, stretch.to), (y, ROW), &title);
            let width = self.x(stretch.to) - self.x(stretch.from);
            let needed = 6.5 * f64::from(u32::try_from(stretch.what.len()).unwrap_or_default()) + 6.0;
            if width > needed && stretch.what != "writes" {
                self.words("inside", self.x(stretch.from) + 4.0, y + 15.0, &stretch.what);
            }
        }
        self.y = y + ROW + GAP;
    }

    /// Draws one line for each life of a daemon, on a scale from 0 to its highest value.
    fn curve(&mut self, label: &str, usage: &[DaemonUsage], value: fn(&DaemonUsage) -> u64) {
        let Some(most) = usage.iter().map(value).max() else { return };
        let (y, height) = (self.y, 2.0 * ROW);
        self.words("label", 4.0, y + 15.0, label);
        self.words("time", 4.0, y + 30.0, &format!("0 to {most}"));
        self.rect("ground", (0, self.length), (y, height), "");
        for life in usage.chunk_by(|one, next| one.pid == next.pid) {
            let level = |one| y + height * (1.0 - value(one) as f64 / most.max(1) as f64);
            let points: Vec<String> =
                life.iter().map(|one| format!("{:.1},{:.1}", self.x(one.at), level(one))).collect();
            let _infallible =
                write!(self.text, "<polyline class=\"curve\" points=\"{}\"/>", points.join(" "));
        }
        self.y = y + height + GAP;
    }

    /// Draws a pale band across all rows for the duration of each fault.
    fn shade(&mut self, happenings: &[FaultRecord], top: f64, bottom: f64) {
        for fault in happenings.iter().filter(|fault| fault.took) {
            self.rect("shade", (fault.from, fault.to), (top - GAP / 2.0, bottom - top), &fault.words);
        }
    }

    fn axis(&mut self) {
        let total = seconds(self.length);
        let steps = [1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1200.0, 1800.0];
        let step = steps.into_iter().find(|step| total / step <= 16.0).unwrap_or(3600.0);
        let y = self.y;
        let mut at = 0.0;
        while at <= total {
            let x = LEFT + (WIDTH - LEFT - 10.0) * at / total;
            let _infallible = write!(
                self.text,
                "<line class=\"tick\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{:.1}\" y2=\"{y:.1}\"/>",
                10.0
            );
            self.words("time", x - 8.0, y + 12.0, &format!("{at:.0} s"));
            at += step;
        }
        self.y = y + 16.0;
    }
}

fn role_class(what: &str) -> String {
    match what {
        "primary" => "p",
        "replica" | "sync_standby" | "quorum_standby" => "r",
        "silent" => "gone",
        _ => "other",
    }
    .to_owned()
}

/// The colour class of the node that holds the leader key.
fn holder_class(what: &str) -> &'static str {
    match what {
        "n1" => "k0",
        "n2" => "k1",
        "n3" => "k2",
        "no leader" => "gone",
        _ => "other",
    }
}

/// Periods with acknowledged writes. Gaps up to [`OUTAGE`] do not interrupt them.
fn acks<'a>(inserts: impl Iterator<Item = &'a Insert>) -> Vec<Period> {
    let mut times: Vec<u64> =
        inserts.filter(|insert| insert.outcome == AttemptOutcome::Ok).map(|insert| insert.when.to).collect();
    times.sort_unstable();
    let mut stretches: Vec<Period> = Vec::new();
    for at in times {
        match stretches.last_mut() {
            Some(last) if at.saturating_sub(last.to) <= OUTAGE => last.to = at,
            _ => stretches.push(Period { what: "writes".into(), from: at, to: at }),
        }
    }
    stretches
}

/// Periods with and without acknowledged writes, over all nodes.
#[must_use]
pub fn availability(history: &RunHistory) -> Vec<Period> {
    let on = acks(history.journal.inserts.iter());
    let mut all = Vec::new();
    let mut before: Option<u64> = None;
    for stretch in on {
        if let Some(before) = before {
            let span = seconds(stretch.from.saturating_sub(before));
            all.push(Period { what: "out".into(), from: before, to: stretch.from });
            if let Some(last) = all.last_mut() {
                last.what = if span >= 1.0 { format!("out {span:.1} s") } else { "out".into() };
            }
        }
        before = Some(stretch.to);
        all.push(stretch);
    }
    all
}

/// Escapes text for HTML and SVG.
#[must_use]
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::bad_history;

    #[test]
    fn the_outage_of_a_failover_is_in_the_picture() {
        let history = bad_history::valid_history();
        let out: Vec<_> =
            availability(&history).into_iter().filter(|stretch| stretch.what.starts_with("out")).collect();
        assert_eq!(out.len(), 1, "{out:?}");
        assert!(seconds(out[0].to - out[0].from) > 5.0);
        let drawn = draw(&history);
        assert!(drawn.contains("host-dies on leader") && drawn.contains("class=\"p\""), "{drawn}");
        assert!(drawn.starts_with("<svg") && drawn.matches("<rect").count() > 10);
    }
}
