//! Draws the view of `top`. It uses no box-drawing characters, so that it works on every terminal.

use crossterm::style::{Color, ContentStyle, Stylize};
use matriarch_api::overview::MemberReport;
use matriarch_api::verdict::{Health, Verdict};
use matriarch_dcs::Moment;

use crate::cluster::members::{ListedMember, LsnAndLag};
use crate::commands::activity;
use crate::commands::top::state::{Pane, TopState};
use crate::commands::top::terminal::ScreenLine;
use crate::output::time;
use crate::output::width::wrap;

/// If the state is older than this number of seconds, its age is shown.
const STALE_SECONDS: i64 = 5;
/// From this width on, the table shows what keeps a member from leading.
const WIDE: usize = 64;
/// Below this width, the table has no timelines.
const NARROW: usize = 44;

const KEYS: [(&str, &str); 9] = [
    ("up, down", "select a member, or scroll"),
    ("w", "why the selected member does what it does, and what keeps it from leading"),
    ("s", "make the selected standby the leader; asks first"),
    ("a", "the activity on the leader: locks, transactions, connections"),
    ("e", "the last decisions of all members"),
    ("PgDn, PgUp", "scroll"),
    ("?", "these keys"),
    ("Esc", "back to the members"),
    ("q", "quit"),
];

/// The meaning of a text, which selects its style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextStyle {
    Good,
    Warning,
    Bad,
}

/// Returns the view for a screen with these columns and rows: one line for each row.
pub fn draw(top: &mut TopState, (width, height): (u16, u16), now: Moment) -> Vec<ScreenLine> {
    // The last row shows the keys.
    let (width, height) = (usize::from(width), usize::from(height).saturating_sub(1));
    let mut screen = wrapped(head(top, now), width);
    screen.push(ScreenLine::default());
    let lines = match &top.pane {
        Pane::Members => members(top, width, now),
        Pane::Why => why(top),
        Pane::Events => events(top),
        Pane::Activity => sessions(top),
        Pane::Help => help(),
        Pane::Confirm { leader, candidate } => confirm(top, leader, candidate),
    };
    let lines = wrapped(lines, width);
    let hidden = lines.len().saturating_sub(height.saturating_sub(screen.len()));
    top.scroll = top.scroll.min(u16::try_from(hidden).unwrap_or(u16::MAX));
    screen.extend(lines.into_iter().skip(top.scroll.into()));
    screen.resize(height, ScreenLine::default());
    let keys = match top.pane {
        Pane::Confirm { .. } => "y yes   any other key: no",
        _ if width < WIDE => "? help   q quit",
        _ => "a activity   w why   s switchover   e events   ? help   q quit",
    };
    screen.push(ScreenLine::styled(format!("{keys:width$}"), ContentStyle::new().reverse()));
    for line in &mut screen {
        line.text = line.text.chars().take(width).collect();
    }
    screen
}

/// Draws the view without a terminal, and returns its lines without spaces at their ends.
pub fn text(lines: &[ScreenLine]) -> String {
    lines.iter().map(|line| line.text.trim_end()).collect::<Vec<_>>().join("\n")
}

/// Breaks long lines between words.
fn wrapped(lines: Vec<ScreenLine>, width: usize) -> Vec<ScreenLine> {
    let parts = |line: ScreenLine| {
        wrap(&line.text, width, " ").into_iter().map(move |part| ScreenLine::styled(part, line.style))
    };
    lines.into_iter().flat_map(parts).collect()
}

fn style(top: &TopState, text_style: TextStyle) -> ContentStyle {
    let color = match text_style {
        TextStyle::Good => Color::DarkGreen,
        TextStyle::Warning => Color::DarkYellow,
        TextStyle::Bad => Color::DarkRed,
    };
    let style = if text_style == TextStyle::Good { ContentStyle::new() } else { ContentStyle::new().bold() };
    if top.color { style.with(color) } else { style }
}

fn title(text: impl AsRef<str>) -> ScreenLine {
    ScreenLine::styled(text, ContentStyle::new().bold())
}

/// The cluster's name, its state in one sentence, and what cannot be read.
fn head(top: &TopState, now: Moment) -> Vec<ScreenLine> {
    let seconds = |since: Moment| i64::try_from(now.since(since).as_secs()).unwrap_or(i64::MAX);
    let mut lines = vec![title(format!("PostgreSQL cluster {}", top.cluster))];
    if let Some(read) = top.read {
        let (text_style, text) = summary(top);
        lines.push(ScreenLine::styled(text, style(top, text_style)));
        if top.failed.is_some() || seconds(read) >= STALE_SECONDS {
            let text = format!("What you see is {} old.", time::age(seconds(read)));
            lines.push(ScreenLine::styled(text, style(top, TextStyle::Bad)));
        }
    } else if top.failed.is_none() {
        lines.push(ScreenLine::plain("Reading the cluster ..."));
    }
    let notes = top.failed.iter().chain(&top.snapshot.notes).cloned();
    lines.extend(notes.map(|text| ScreenLine::styled(text, style(top, TextStyle::Warning))));
    if !top.message.is_empty() {
        lines.push(ScreenLine::plain(top.message.clone()));
    }
    lines
}

fn summary(top: &TopState) -> (TextStyle, String) {
    let verdict = Verdict::of(&top.snapshot.member_list);
    let text_style = match verdict.health {
        Health::Ok => TextStyle::Good,
        Health::Warning => TextStyle::Warning,
        Health::Down | Health::Unknown => TextStyle::Bad,
    };
    (text_style, verdict.summary)
}

fn members(top: &TopState, width: usize, now: Moment) -> Vec<ScreenLine> {
    let rows: Vec<(TextStyle, Vec<String>)> = top
        .members()
        .iter()
        .map(|member| {
            let text_style = if top.is_healthy(member) { TextStyle::Good } else { TextStyle::Bad };
            (text_style, row(top, member, width, now))
        })
        .collect();
    let names = if width < NARROW {
        vec!["MEMBER", "ROLE", "STATE", "LAG"]
    } else if width < WIDE {
        vec!["MEMBER", "ROLE", "STATE", "TL", "LAG"]
    } else {
        vec!["MEMBER", "ROLE", "STATE", "TL", "LAG", "CAN LEAD"]
    };
    let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
    let widest = |at: usize| {
        let cells = rows.iter().map(|(_, row)| row).chain([&names]).filter_map(|row| row.get(at));
        cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..names.len()).map(widest).collect();
    let line = |row: &[String]| -> String {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}"));
        let text = cells.collect::<Vec<_>>().join("  ");
        // A longer row would be continued on the next line. The key w shows the whole text.
        text.trim_end().chars().take(width.saturating_sub(2)).collect()
    };
    let mut lines = vec![title(format!("  {}", line(&names)))];
    for (member, (text_style, row)) in top.members().iter().zip(&rows) {
        let is_selected = top.selected().is_some_and(|selected| selected.name == member.name);
        let (mark, style) = (if is_selected { "> " } else { "  " }, style(top, *text_style));
        let style = if member.is_leader() { style.bold() } else { style };
        lines.push(ScreenLine::styled(format!("{mark}{}", line(row)), style));
    }
    let suspects = top.snapshot.activity.as_ref().map(activity::suspects).unwrap_or_default();
    if !suspects.is_empty() {
        lines.extend([
            ScreenLine::default(),
            title("SESSIONS (to end one: matriarchctl activity --terminate PID)"),
        ]);
        lines.extend(suspects.into_iter().map(|text| ScreenLine::plain(format!("- {text:.200}"))));
    }
    let attention = top.attention();
    if !attention.is_empty() {
        lines.extend([ScreenLine::default(), title("NEEDS YOUR ATTENTION")]);
        lines.extend(attention.into_iter().map(|text| ScreenLine::plain(format!("- {text}"))));
    }
    if !top.history.is_empty() {
        lines.extend([ScreenLine::default(), title("RECENT LEADER CHANGES")]);
        lines.extend(top.history.iter().rev().take(8).map(|change| {
            let at = change.timestamp.as_deref().map_or("unknown time".to_owned(), time::local);
            let at = at.split('.').next().unwrap_or_default().to_owned();
            let leader = change.leader.as_deref().unwrap_or("unknown");
            let reason =
                change.reason.trim_end_matches("no recovery target specified").trim_end_matches("; ");
            ScreenLine::plain(format!(
                "{at}  {leader}  timeline {}  {reason}",
                change.timeline.0.saturating_add(1)
            ))
        }));
    }
    if let Some(report) = top.leader().and_then(|leader| top.snapshot.member_list.report(&leader.name)) {
        lines.extend(slots_and_backups(report));
    }
    lines
}

/// The replication slots of the leader, and its last backups.
fn slots_and_backups(report: &MemberReport) -> Vec<ScreenLine> {
    let mut lines = Vec::new();
    if !report.slots.is_empty() {
        let slots: Vec<String> =
            report.slots.iter().map(|(name, bytes)| format!("{name} {}", size(*bytes))).collect();
        lines.extend([
            ScreenLine::default(),
            title("WAL RETAINED BY SLOTS"),
            ScreenLine::plain(slots.join(", ")),
        ]);
    }
    if let Some(catalog) = &report.backups {
        lines.extend([ScreenLine::default(), title("LAST BACKUPS")]);
        lines.extend(catalog.backups.iter().rev().map(|backup| {
            ScreenLine::plain(format!("{}  {}  {}", backup.label, backup.kind, size(backup.size)))
        }));
        lines.extend(catalog.backups.is_empty().then(|| ScreenLine::plain("There is none yet.")));
    }
    lines
}

fn row(top: &TopState, member: &ListedMember, width: usize, now: Moment) -> Vec<String> {
    let state = match top.silent_since(member) {
        Some(since) => format!("silent {} s", now.since(since).as_secs()),
        None => member.state.to_string(),
    };
    let can_lead = match top.snapshot.member_list.obstacle(&member.name) {
        _ if member.is_leader() => "is the leader".to_owned(),
        None => "unknown".to_owned(),
        Some("") => "yes".to_owned(),
        Some(why) => format!("no: {why}"),
    };
    let timeline = member.timeline.map_or("?".to_owned(), |timeline| timeline.to_string());
    let mut cells = vec![member.name.clone(), member.role.text().replace('_', " "), state];
    cells.extend((width >= NARROW).then_some(timeline));
    cells.push(lag(member));
    cells.extend((width >= WIDE).then_some(can_lead));
    cells
}

fn lag(member: &ListedMember) -> String {
    if member.is_leader() {
        return String::new();
    }
    let known = [&member.wal.replay, &member.wal.position, &member.wal.receive];
    let known = known.into_iter().flatten().find_map(|LsnAndLag(position)| position.as_ref());
    known.map_or_else(|| "unknown".to_owned(), |(_, bytes)| size(*bytes))
}

fn size(bytes: u64) -> String {
    match bytes {
        ..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} kB", bytes >> 10),
        1_048_576..10_737_418_240 => format!("{} MB", bytes >> 20),
        _ => format!("{} GB", bytes >> 30),
    }
}

fn why(top: &TopState) -> Vec<ScreenLine> {
    let Some(member) = top.selected() else { return vec![ScreenLine::plain("There are no members.")] };
    let mut lines = vec![title(format!("WHY {} DOES WHAT IT DOES", member.name))];
    match top.because(member) {
        None => lines.push(ScreenLine::plain("It does not answer, so it cannot say.")),
        Some(("", _)) => lines.push(ScreenLine::plain("It does not run matriarch, so it cannot say.")),
        Some((because, steps)) => {
            lines.push(ScreenLine::plain(because));
            lines.extend(steps.into_iter().map(|step| ScreenLine::plain(format!("- {step}"))));
        }
    }
    lines.extend([ScreenLine::default(), title("WHAT KEEPS IT FROM LEADING")]);
    lines.push(ScreenLine::plain(match top.snapshot.member_list.obstacle(&member.name) {
        _ if member.is_leader() => "It is the leader.".to_owned(),
        None => "Not known.".to_owned(),
        Some("") => "Nothing. It can take over.".to_owned(),
        Some(obstacle) => obstacle.to_owned(),
    }));
    lines
}

fn events(top: &TopState) -> Vec<ScreenLine> {
    let mut lines = vec![title("LAST DECISIONS, NEWEST FIRST")];
    for (name, decision) in top.decisions() {
        lines.push(ScreenLine::plain(format!("{} {name}: {}", time::local(&decision.at), decision.because)));
        lines.extend(decision.steps.iter().map(|step| ScreenLine::plain(format!("    {step}"))));
    }
    lines
}

fn sessions(top: &TopState) -> Vec<ScreenLine> {
    let mut lines = Vec::new();
    for (heading, rows) in top.snapshot.activity.iter().flat_map(activity::sections) {
        lines.push(title(heading));
        lines.extend(rows.into_iter().map(ScreenLine::plain).chain([ScreenLine::default()]));
    }
    lines.push(ScreenLine::plain(match top.snapshot.activity {
        Some(_) => {
            "matriarchctl activity also shows slow statements, dead rows and the age of transaction IDs."
        }
        None => "The sessions of the leader cannot be read: matriarchctl activity says why.",
    }));
    lines
}

fn help() -> Vec<ScreenLine> {
    let keys = KEYS.iter().map(|(key, meaning)| ScreenLine::plain(format!("{key:12}{meaning}")));
    [title("KEYS")].into_iter().chain(keys).collect()
}

fn confirm(top: &TopState, leader: &str, candidate: &str) -> Vec<ScreenLine> {
    let mut lines = vec![
        title(format!("SWITCH OVER TO {candidate}?")),
        ScreenLine::plain(format!("{candidate} becomes the primary. {leader} becomes a standby.")),
        ScreenLine::plain(format!(
            "Clients cannot write for about a second, and their open transactions on {leader} end with an error."
        )),
    ];
    let obstacle = top.snapshot.member_list.obstacle(candidate);
    if let Some(obstacle) = obstacle.filter(|text| !text.is_empty()) {
        lines.push(ScreenLine::plain(format!(
            "It will probably be refused, because of {candidate}: {obstacle}"
        )));
    }
    lines.extend([ScreenLine::default(), title("Press y to do it, or any other key to cancel.")]);
    lines
}
