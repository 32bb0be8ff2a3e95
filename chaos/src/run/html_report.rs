//! Formats the report of a run: an HTML page with verdicts, timeline and faults, and a short text
//! for the terminal.

use std::fmt::Write as _;

use crate::check;
use crate::check::history::{RunHistory, seconds};
use crate::check::{CheckOutcome, CheckVerdict};
use crate::run::timeline_svg;
use crate::run::timeline_svg::escape;
use crate::workload::history::AttemptOutcome;

/// Styles with colours for light and dark mode.
const STYLE: &str = "
:root{--bg:#fcfcfb;--ink:#1c1c1a;--dim:#6b6b66;--line:#e3e2dd;--ok:#2f7d4f;--bad:#b3261e;--p:#3b6fb5;--r:#9dbbe0;--gone:#d8d6d0;
--other:#e0b95a;--w:#5aa469;--fault:#c9563c;--k1:#8a5fb0;--k2:#3a8f8f}
@media(prefers-color-scheme:dark){:root{--bg:#1b1b1a;--ink:#ecebe6;--dim:#a3a29b;--line:#383733;--ok:#6fc48d;--bad:#f08a80;--p:#5d92d8;
--r:#3d5b82;--gone:#474642;--other:#a88432;--w:#4c8c59;--fault:#dd6f55;--k1:#a57fca;--k2:#4fa8a8}}
body{background:var(--bg);color:var(--ink);font:15px/1.5 system-ui,sans-serif;max-width:1240px;margin:2rem auto;padding:0 1rem}
h1{font-size:1.5rem;margin:0}h2{font-size:1.1rem;margin:2rem 0 .5rem}.dim{color:var(--dim)}
table{border-collapse:collapse;width:100%}td,th{text-align:left;vertical-align:top;padding:.35rem .6rem;border-top:1px solid var(--line)}
td.n{white-space:nowrap;font-variant-numeric:tabular-nums}.kept{color:var(--ok);font-weight:600}.broken{color:var(--bad);font-weight:600}
.silent{color:var(--dim)}pre{white-space:pre-wrap;background:var(--line);padding:.8rem;border-radius:6px;font-size:13px}
svg{display:block;margin:1rem 0}svg text{font:12px system-ui,sans-serif;fill:var(--ink)}svg .time,svg .name{font-size:11px}
svg .time{fill:var(--dim)}svg .inside{font-size:11px}svg .p,svg .k0{fill:var(--p)}svg .r{fill:var(--r)}svg .gone{fill:var(--gone)}
svg .other{fill:var(--other)}svg .w{fill:var(--w)}svg .out{fill:var(--fault);opacity:.55}svg .k1{fill:var(--k1)}svg .k2{fill:var(--k2)}
svg .fault{fill:var(--fault);opacity:.35}svg .missed{fill:none;stroke:var(--fault)}svg .shade{fill:var(--fault);opacity:.10;pointer-events:none}
svg .ground{fill:var(--line);opacity:.5}svg .tick{stroke:var(--line)}svg .curve{fill:none;stroke:var(--p);stroke-width:1.5}
.key span{display:inline-block;margin-right:1.2rem}.key i{display:inline-block;width:.9em;height:.9em;margin-right:.35em;vertical-align:-.1em}
";

/// The HTML page.
#[must_use]
pub fn html(history: &RunHistory, verdicts: &[CheckVerdict]) -> String {
    let schedule = &history.schedule;
    let mut text = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{0}, seed {1}</title><style>{STYLE}</style><body><h1>{0} <span class=\"{3}\">{2}</span></h1>",
        escape(&schedule.name),
        schedule.seed,
        if all_invariants_hold(verdicts) { "every invariant was kept" } else { "an invariant was broken" },
        if all_invariants_hold(verdicts) { "kept" } else { "broken" },
    );
    let _infallible = write!(
        text,
        "<p class=\"dim\">seed {} · {}{} · ttl {} s · {} · {:.0} s from {} · {}</p>",
        schedule.seed,
        schedule.cluster(),
        if schedule.failsafe { " · failsafe mode" } else { "" },
        schedule.ttl,
        escape(&history.hosts),
        seconds(history.length),
        escape(&history.began),
        escape(&history.machine)
    );
    text.push_str(&timeline_svg::draw(history));
    text.push_str(KEY);
    text.push_str("<h2>Invariants</h2><table>");
    for verdict in verdicts {
        let (class, word) = word(verdict.finding);
        let _infallible = write!(
            text,
            "<tr><td class=\"n {class}\">{word}</td><td>{}</td><td>{}</td></tr>",
            escape(&verdict.invariant),
            verdict.words.iter().map(|words| escape(words)).collect::<Vec<_>>().join("<br>")
        );
    }
    text.push_str(&rounds(history));
    text.push_str("</table><h2>Faults</h2><table>");
    for (number, fault) in (1..).zip(&history.happenings) {
        let _infallible = write!(
            text,
            "<tr><td class=\"n\">{number}</td><td class=\"n\">{:.1} to {:.1} s</td><td>{}</td><td>{}{}</td></tr>",
            seconds(fault.from),
            seconds(fault.to),
            escape(&fault.fault),
            if fault.took { "" } else { "<span class=\"broken\">did not take: </span>" },
            escape(&fault.words)
        );
    }
    text.push_str("</table><h2>Figures</h2><table>");
    for (what, value) in figures(history) {
        let _infallible = write!(text, "<tr><td>{what}</td><td class=\"n\">{value}</td></tr>");
    }
    let plan = serde_json::to_string(schedule).unwrap_or_default();
    let _infallible = writeln!(
        text,
        "</table><h2>Play it again</h2><p>Save the schedule as a file and run <code>matriarch-chaos run --schedule FILE</code>.</p>\
         <pre>{}</pre></body></html>",
        escape(&plan)
    );
    text
}

/// Ends the open table, and begins that of the rounds, if there are any.
fn rounds(history: &RunHistory) -> String {
    let mut text =
        String::from(if history.rounds.is_empty() { "" } else { "</table><h2>Rounds</h2><table>" });
    for round in &history.rounds {
        let typed = round
            .command
            .as_ref()
            .map(|typed| format!("{}<br>{}", escape(&typed.line), escape(&typed.to_string())));
        let _infallible = write!(
            text,
            "<tr><td class=\"n\">{}</td><td class=\"n\">{:.1} to {:.1} s</td><td>{}</td><td class=\"broken\">{}</td></tr>",
            round.number,
            seconds(round.from),
            seconds(round.to),
            typed.unwrap_or_default(),
            escape(&check::rounds::complaints(history, round).join("; "))
        );
    }
    text
}

/// The legend of the timeline.
const KEY: &str = "<p class=\"key dim\"><span><i style=\"background:var(--p)\"></i>primary</span>\
    <span><i style=\"background:var(--r)\"></i>replica</span><span><i style=\"background:var(--other)\"></i>another state</span>\
    <span><i style=\"background:var(--gone)\"></i>silent, or no leader</span><span><i style=\"background:var(--w)\"></i>writes \
    acknowledged</span><span><i style=\"background:var(--fault);opacity:.5\"></i>fault, or writes out</span></p>";

/// True if no invariant was broken.
#[must_use]
pub fn all_invariants_hold(verdicts: &[CheckVerdict]) -> bool {
    verdicts.iter().all(|verdict| verdict.finding != CheckOutcome::Broken)
}

fn word(finding: CheckOutcome) -> (&'static str, &'static str) {
    match finding {
        CheckOutcome::Kept => ("kept", "kept"),
        CheckOutcome::Broken => ("broken", "BROKEN"),
        CheckOutcome::Silent => ("silent", "not judged"),
    }
}

/// Key figures of the run, such as acknowledged rows and the longest outage.
#[must_use]
pub fn figures(history: &RunHistory) -> Vec<(&'static str, String)> {
    let inserts = &history.journal.inserts;
    let count = |outcome| inserts.iter().filter(|insert| insert.outcome == outcome).count().to_string();
    let out: Vec<f64> = timeline_svg::availability(history)
        .iter()
        .filter(|stretch| stretch.what.starts_with("out"))
        .map(|stretch| seconds(stretch.to - stretch.from))
        .collect();
    let longest = out.iter().copied().fold(0.0, f64::max);
    let changes = history.lease.iter().filter(|stretch| stretch.what != "no leader").collect::<Vec<_>>();
    let changes =
        changes.iter().zip(changes.iter().skip(1)).filter(|(one, next)| one.what != next.what).count();
    vec![
        ("rows acknowledged", count(AttemptOutcome::Ok)),
        ("rows refused", count(AttemptOutcome::Failed)),
        ("rows of unknown fate", count(AttemptOutcome::Unknown)),
        ("acknowledged rows missing in the end", check::no_lost_commit::lost(history).len().to_string()),
        ("overlap of writers", format!("{:.1} ms", seconds(check::single_writer::overlap(history)) * 1000.0)),
        ("changes of the leader", changes.to_string()),
        ("times without writes (over 0.25 s)", out.len().to_string()),
        ("the longest of them", format!("{longest:.2} s")),
        ("all of them", format!("{:.2} s", out.iter().sum::<f64>())),
        ("compare-and-sets", history.journal.changes.len().to_string()),
        ("transactions on lists", history.journal.lists.len().to_string()),
        (
            "members that got new passwords by hand",
            history.rounds.iter().flat_map(|round| &round.helped).count().to_string(),
        ),
        ("directories retired", history.tickets.len().to_string()),
    ]
}

/// The verdicts and main figures as text for a terminal.
#[must_use]
pub fn lines(history: &RunHistory, verdicts: &[CheckVerdict]) -> String {
    let mut text = String::new();
    for verdict in verdicts {
        let (_, word) = word(verdict.finding);
        let mut words = verdict.words.iter();
        let first = words.next().map(String::as_str).unwrap_or_default();
        let _infallible = writeln!(text, "  {word:<10}  {}: {first}", verdict.invariant);
        for more in words {
            let _infallible = writeln!(text, "              {more}");
        }
    }
    let wanted = ["rows acknowledged", "overlap of writers", "the longest of them", "changes of the leader"];
    let figures: Vec<String> = figures(history)
        .into_iter()
        .filter(|(what, _)| wanted.contains(what))
        .map(|(what, value)| format!("{}: {value}", what.replace("the longest of them", "longest outage")))
        .collect();
    let _infallible = writeln!(text, "  {}", figures.join("; "));
    text
}
#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::bad_history;

    #[test]
    fn a_page_says_what_was_kept_and_what_was_broken() {
        let honest = bad_history::valid_history();
        let page = html(&honest, &check::judge(&honest));
        assert!(page.contains("every invariant was kept") && page.contains("<svg"), "{page}");
        let mut lossy = bad_history::valid_history();
        lossy.end.present.remove(&7);
        let verdicts = check::judge(&lossy);
        let page = html(&lossy, &verdicts);
        assert!(
            page.contains("an invariant was broken") && page.contains("row 7 was acknowledged"),
            "{page}"
        );
        assert!(lines(&lossy, &verdicts).contains("BROKEN"));
    }
}
