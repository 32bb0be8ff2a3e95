//! Draws the view of `top`. It has only letters and no lines, so that it works on each terminal.

use api::overview::MemberReport;
use dcs::Moment;
use ratatui::backend::TestBackend;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::Paragraph;
use ratatui::{Frame, Terminal};

use crate::cluster::members::{ListedMember, LsnAndLag};
use crate::commands::top::state::{Pane, TopState};
use crate::output::time;

/// If the state is older than this number of seconds, its age is shown.
const OLD: i64 = 5;
/// From this width on, the table shows what keeps a member from leading.
const WIDE: usize = 64;
/// Below this width, the table has no timelines.
const NARROW: usize = 44;

const KEYS: [(&str, &str); 8] = [
    ("up, down", "select a member, or scroll"),
    ("w", "why the selected member does what it does, and what keeps it from leading"),
    ("s", "make the selected replica the leader; asks first"),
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

/// Draws the view into `frame`.
pub fn draw(top: &mut TopState, frame: &mut Frame, now: Moment) {
    let width = usize::from(frame.area().width);
    let head = wrapped(head(top, now), width);
    let height = u16::try_from(head.len()).unwrap_or(u16::MAX).saturating_add(1);
    let areas = Layout::vertical([Constraint::Max(height), Constraint::Min(0), Constraint::Length(1)]);
    let [above, middle, below] = areas.areas(frame.area());
    frame.render_widget(Paragraph::new(Text::from(head)), above);
    let lines = match &top.pane {
        Pane::Members => members(top, width, now),
        Pane::Why => why(top),
        Pane::Events => events(top),
        Pane::Help => help(),
        Pane::Confirm { leader, candidate } => confirm(top, leader, candidate),
    };
    let lines = wrapped(lines, width);
    let hidden = lines.len().saturating_sub(usize::from(middle.height));
    top.scroll = top.scroll.min(u16::try_from(hidden).unwrap_or(u16::MAX));
    frame.render_widget(Paragraph::new(Text::from(lines)).scroll((top.scroll, 0)), middle);
    let keys = match top.pane {
        Pane::Confirm { .. } => "y yes   any other key: no",
        _ if width < NARROW => "? help   q quit",
        _ => "w why   s switchover   e events   ? help   q quit",
    };
    frame.render_widget(Line::styled(format!("{keys:width$}"), Modifier::REVERSED), below);
}

/// Draws the view without a terminal, and returns its lines without spaces at their ends.
pub fn text(top: &mut TopState, (width, height): (u16, u16), now: Moment) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
    let Ok(drawn) = terminal.draw(|frame| draw(top, frame, now));
    let rows = drawn.buffer.content().chunks(usize::from(width.max(1)));
    let lines = rows.map(|row| row.iter().map(|cell| cell.symbol()).collect());
    lines.map(|line: String| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// Breaks long lines between words.
fn wrapped(lines: Vec<Line<'static>>, width: usize) -> Vec<Line<'static>> {
    let mut all = Vec::new();
    for line in lines {
        if line.width() <= width {
            all.push(line);
            continue;
        }
        let mut part = String::new();
        for word in line.to_string().split(' ') {
            if !part.is_empty() && part.chars().count() + 1 + word.chars().count() > width {
                all.push(Line::styled(std::mem::take(&mut part), line.style));
                part.push(' ');
            }
            if !part.trim().is_empty() {
                part.push(' ');
            }
            part.push_str(word);
        }
        all.push(Line::styled(part, line.style));
    }
    all
}

fn style(top: &TopState, text_style: TextStyle) -> Style {
    let color = match text_style {
        TextStyle::Good => Color::Green,
        TextStyle::Warning => Color::Yellow,
        TextStyle::Bad => Color::Red,
    };
    let style =
        if text_style == TextStyle::Good { Style::new() } else { Style::new().add_modifier(Modifier::BOLD) };
    if top.color { style.fg(color) } else { style }
}

fn title(text: impl Into<String>) -> Line<'static> {
    Line::styled(text.into(), Modifier::BOLD)
}

/// The cluster's name, its state in one sentence, and what cannot be read.
fn head(top: &TopState, now: Moment) -> Vec<Line<'static>> {
    let seconds = |since: Moment| i64::try_from(now.since(since).as_secs()).unwrap_or(i64::MAX);
    let mut lines = vec![title(format!("PostgreSQL cluster {}", top.cluster))];
    if let Some(read) = top.read {
        let (text_style, text) = summary(top);
        lines.push(Line::styled(text, style(top, text_style)));
        if top.failed.is_some() || seconds(read) >= OLD {
            let text = format!("What you see is {} old.", time::age(seconds(read)));
            lines.push(Line::styled(text, style(top, TextStyle::Bad)));
        }
    } else if top.failed.is_none() {
        lines.push(Line::from("Reading the cluster ..."));
    }
    let notes = top.failed.iter().chain(&top.picture.notes).cloned();
    lines.extend(notes.map(|text| Line::styled(text, style(top, TextStyle::Warning))));
    if !top.message.is_empty() {
        lines.push(Line::from(top.message.clone()));
    }
    lines
}

fn summary(top: &TopState) -> (TextStyle, String) {
    let Some(leader) = top.leader() else {
        return (TextStyle::Bad, "There is no leader: the cluster takes no writes.".to_owned());
    };
    let name = &leader.name;
    if top.silent_since(leader).is_some() {
        return (TextStyle::Bad, format!("{name} is the leader, but it does not answer."));
    }
    if !top.is_healthy(leader) {
        return (TextStyle::Bad, format!("{name} is the leader, but its PostgreSQL is {}.", leader.state));
    }
    let others = top.members().len().saturating_sub(1);
    let well = top.members().iter().filter(|member| !member.is_leader() && top.is_healthy(member)).count();
    let mut text = match leader.role.as_str() {
        "standby_leader" => format!("{name} leads this standby cluster. It takes no writes."),
        _ => format!("{name} is the primary and takes writes."),
    };
    text += &match others {
        0 => " There are no replicas.".to_owned(),
        _ => format!(" {well} of {others} replicas follow it."),
    };
    if top.picture.member_list.pause {
        text += " The cluster is paused: there is no automatic failover.";
    }
    let text_style =
        if well < others || top.picture.member_list.pause { TextStyle::Warning } else { TextStyle::Good };
    (text_style, text)
}

fn members(top: &TopState, width: usize, now: Moment) -> Vec<Line<'static>> {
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
        let mark = Span::from(if is_selected { "> " } else { "  " });
        let text = Span::styled(line(row), style(top, *text_style));
        let both = Line::from(vec![mark, text]);
        lines.push(if member.is_leader() { both.style(Modifier::BOLD) } else { both });
    }
    let attention = top.attention();
    if !attention.is_empty() {
        lines.extend([Line::default(), title("NEEDS YOUR ATTENTION")]);
        lines.extend(attention.into_iter().map(|text| Line::from(format!("- {text}"))));
    }
    if !top.history.is_empty() {
        lines.extend([Line::default(), title("LAST CHANGES OF THE LEADER")]);
        lines.extend(top.history.iter().rev().take(8).map(|change| {
            let at = change.timestamp.as_deref().map_or("unknown time".to_owned(), time::local);
            let at = at.split('.').next().unwrap_or_default().to_owned();
            let leader = change.leader.as_deref().unwrap_or("unknown");
            let reason =
                change.reason.trim_end_matches("no recovery target specified").trim_end_matches("; ");
            Line::from(format!("{at}  {leader}  timeline {}  {reason}", change.timeline.0.saturating_add(1)))
        }));
    }
    let reports = top.picture.reports.iter();
    if let Some(report) =
        top.leader().and_then(|leader| reports.into_iter().find(|one| one.name == leader.name))
    {
        lines.extend(slots_and_backups(report));
    }
    lines
}

/// The replication slots of the leader, and its last backups.
fn slots_and_backups(report: &MemberReport) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if !report.slots.is_empty() {
        let slots: Vec<String> =
            report.slots.iter().map(|(name, kept)| format!("{name} {}", size(*kept))).collect();
        lines.extend([Line::default(), title("WAL THAT SLOTS KEEP"), Line::from(slots.join(", "))]);
    }
    if let Some(known) = &report.backups {
        lines.extend([Line::default(), title("LAST BACKUPS")]);
        lines.extend(
            known
                .backups
                .iter()
                .rev()
                .map(|one| Line::from(format!("{}  {}  {}", one.label, one.kind, size(one.size)))),
        );
        lines.extend(known.backups.is_empty().then(|| Line::from("There is none yet.")));
    }
    lines
}

fn row(top: &TopState, member: &ListedMember, width: usize, now: Moment) -> Vec<String> {
    let state = match top.silent_since(member) {
        Some(since) => format!("silent {} s", now.since(since).as_secs()),
        None => member.state.clone(),
    };
    let can_lead = match top.obstacle(member) {
        _ if member.is_leader() => "is the leader".to_owned(),
        _ if top.silent_since(member).is_some() => "unknown".to_owned(),
        None => "unknown".to_owned(),
        Some("") => "yes".to_owned(),
        Some(why) => format!("no: {why}"),
    };
    let timeline = member.timeline.map_or("?".to_owned(), |timeline| timeline.to_string());
    let mut cells = vec![member.name.clone(), member.role.replace('_', " "), state];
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
    let known = known.into_iter().flatten().find_map(|LsnAndLag(place)| place.as_ref());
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

fn why(top: &TopState) -> Vec<Line<'static>> {
    let Some(member) = top.selected() else { return vec![Line::from("There are no members.")] };
    let mut lines = vec![title(format!("WHY {} DOES WHAT IT DOES", member.name))];
    match top.because(member) {
        None => lines.push(Line::from("It does not answer, so it cannot say.")),
        Some(("", _)) => lines.push(Line::from("It does not run matriarch, so it cannot say.")),
        Some((because, steps)) => {
            lines.push(Line::from(because.to_owned()));
            lines.extend(steps.into_iter().map(|step| Line::from(format!("- {step}"))));
        }
    }
    lines.extend([Line::default(), title("WHAT KEEPS IT FROM LEADING")]);
    lines.push(Line::from(match top.obstacle(member) {
        _ if member.is_leader() => "It is the leader.".to_owned(),
        None => "Not known.".to_owned(),
        Some("") => "Nothing. It can take over.".to_owned(),
        Some(obstacle) => obstacle.to_owned(),
    }));
    lines
}

fn events(top: &TopState) -> Vec<Line<'static>> {
    let mut lines = vec![title("LAST DECISIONS, NEWEST FIRST")];
    for (name, decision) in top.decisions() {
        lines.push(Line::from(format!("{} {name}: {}", time::local(&decision.at), decision.because)));
        lines.extend(decision.steps.iter().map(|step| Line::from(format!("    {step}"))));
    }
    lines
}

fn help() -> Vec<Line<'static>> {
    let keys = KEYS.iter().map(|(key, meaning)| Line::from(format!("{key:12}{meaning}")));
    [title("KEYS")].into_iter().chain(keys).collect()
}

fn confirm(top: &TopState, leader: &str, candidate: &str) -> Vec<Line<'static>> {
    let mut lines = vec![
        title(format!("SWITCH OVER TO {candidate}?")),
        Line::from(format!("{candidate} becomes the primary. {leader} becomes a replica.")),
        Line::from(format!(
            "Clients cannot write for about a second, and their open transactions on {leader} end with an error."
        )),
    ];
    let obstacle = top.picture.member_list.member(candidate).and_then(|member| top.obstacle(member));
    if let Some(obstacle) = obstacle.filter(|text| !text.is_empty()) {
        lines.push(Line::from(format!("It will probably be refused, because of {candidate}: {obstacle}")));
    }
    lines.extend([Line::default(), title("Press y to do it, or any other key to change nothing.")]);
    lines
}
