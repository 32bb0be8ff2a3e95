//! Draws the view into a buffer, without a terminal.

use matriarch_api::problem::Kind;
use std::time::Duration;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use matriarch_api::overview::MemberReport;
use matriarch_dcs::{HistoryRow, Lsn, Moment, Timeline};
use serde_json::{Value, json};

use crate::cluster::members::MemberList;
use crate::commands::top::draw::{draw, text};
use crate::commands::top::read::TopSnapshot;
use crate::commands::top::state::{KeyAction, Pane, TopState};

fn picture() -> TopSnapshot {
    let replica = |name: &str, lag: u64| json!({"name": name, "role": "replica", "state": "streaming", "timeline": 2, "replay_lsn": "0/5", "replay_lag": lag});
    let leader = json!({"name": "n1", "role": "leader", "state": "running", "timeline": 2});
    let members = json!({"members": [leader, replica("n2", 0), replica("n3", 5 << 20)]});
    let why = |name: &str| {
        let decision = json!({"at": "2026-12-24T20:00:00+00:00", "quiet": 0, "lost": 0, "because": format!("{name} has a reason"), "steps": ["publish"]});
        json!({"because": format!("{name} has a reason"), "steps": [], "history": [decision]})
    };
    let report = |name: &str| MemberReport {
        name: name.to_owned(),
        writable: name == "n1",
        obstacles: [("n2".to_owned(), None), ("n3".to_owned(), Some("it is 5 MB behind".to_owned()))].into(),
        ..MemberReport::default()
    };
    let reports = ["n1", "n2", "n3"].map(report).into();
    let row = HistoryRow {
        timeline: Timeline(1),
        lsn: Lsn(5),
        reason: String::new(),
        timestamp: Some("2026-12-24T19:00:00+00:00".to_owned()),
        leader: Some("n1".to_owned()),
    };
    TopSnapshot {
        member_list: MemberList { has_store: true, reports, ..MemberList::from_json(&members) },
        answers: ["n1", "n2", "n3"].map(|name| (name.to_owned(), why(name))).into(),
        history: Some(vec![row]),
        ..TopSnapshot::default()
    }
}

fn view(picture: TopSnapshot) -> TopState {
    let mut top = TopState::new("demo", false);
    top.update(Ok(picture), Moment::default());
    top
}

/// The screen after `seconds`, without trailing spaces.
fn screen(top: &mut TopState, size: (u16, u16), seconds: u64) -> String {
    text(&draw(top, size, Moment::default() + Duration::from_secs(seconds)))
}

fn press(top: &mut TopState, keys: &str) -> KeyAction {
    let press = |letter: char| top.press(KeyEvent::new(KeyCode::Char(letter), KeyModifiers::NONE));
    keys.chars().map(press).last().unwrap()
}

#[test]
fn the_members_are_shown_in_80_columns() {
    let shown = screen(&mut view(picture()), (80, 24), 0);
    let expected = "\
PostgreSQL cluster demo
n1 is the primary and takes writes. 2 of 2 standbys follow it.

  MEMBER  ROLE     STATE      TL  LAG   CAN LEAD
> n1      leader   running    2         is the leader
  n2      replica  streaming  2   0 B   yes
  n3      replica  streaming  2   5 MB  no: it is 5 MB behind

RECENT LEADER CHANGES";
    assert!(shown.starts_with(expected), "{shown}");
    assert!(shown.contains("n1  timeline 2\n"), "{shown}");
    assert!(shown.ends_with("w why   s switchover   e events   ? help   q quit"), "{shown}");
}

#[test]
fn reasons_slots_and_a_second_primary_are_shown() {
    let mut read = picture();
    read.history.as_mut().unwrap()[0].reason =
        "failover from n2: it crashed; no recovery target specified".to_owned();
    let writes =
        |name: &str| MemberReport { name: name.to_owned(), writable: true, ..MemberReport::default() };
    let leader = MemberReport { slots: [("shop".to_owned(), 3 << 20)].into(), ..writes("n1") };
    let second =
        MemberReport { problems: vec![Kind::Disk.of("n3").because("A warning", "")], ..writes("n3") };
    read.member_list.add_answers(vec![leader, second], Vec::new());
    let shown = screen(&mut view(read), (120, 30), 0);
    for part in
        ["timeline 2  failover from n2: it crashed\n", "shop 3 MB", "\nn3 takes writes, but", "- A warning."]
    {
        assert!(shown.contains(part), "{part}:\n{shown}");
    }
    assert!(!shown.contains("n1 takes writes, but"), "{shown}");
}

#[test]
fn each_size_shows_members_and_their_state() {
    for size in [(20, 10), (30, 12), (44, 24), (64, 24), (200, 60)] {
        let shown = screen(&mut view(picture()), size, 0);
        assert!(shown.contains("> n1"), "{size:?}:\n{shown}");
        assert!(size.0 < 30 || shown.contains("streaming"), "{size:?}:\n{shown}");
    }
    // Nothing fits, but nothing fails.
    for size in [(1, 1), (3, 2), (80, 1)] {
        screen(&mut view(picture()), size, 0);
    }
}

#[test]
fn a_silent_member_and_the_age_of_the_state_are_told() {
    let mut top = view(picture());
    let mut silent = picture();
    silent.member_list.silent.push("n2".to_owned());
    top.update(Ok(silent), Moment::default() + Duration::from_secs(7));
    let shown = screen(&mut top, (80, 24), 8);
    assert!(shown.contains("1 of 2 standbys follow it."), "{shown}");
    assert!(shown.contains("n2      replica  silent 8 s"), "{shown}");
    assert!(shown.contains("NEEDS YOUR ATTENTION\n- n2 does not answer: start matriarch"), "{shown}");

    let mut forgotten = picture();
    forgotten.member_list.members.remove(1);
    let gone = vec!["n2".to_owned()];
    let report = MemberReport { gone, ..forgotten.member_list.reports.remove(0) };
    forgotten.member_list.add_answers(vec![report], Vec::new());
    top.update(Ok(forgotten), Moment::default() + Duration::from_secs(7));
    let shown = screen(&mut top, (80, 24), 8);
    assert!(shown.contains("n2      unknown  gone"), "the store has forgotten it: {shown}");

    top.update(Err(anyhow::anyhow!("the store does not answer")), Moment::default());
    let shown = screen(&mut top, (80, 24), 30);
    assert!(shown.contains("What you see is 23 s old.\nthe store does not answer\n"), "{shown}");
    assert!(shown.contains("> n1"), "the last state stays: {shown}");
}

#[test]
fn a_leader_that_is_gone_is_told_first() {
    let mut silent = picture();
    silent.member_list.silent.push("n1".to_owned());
    assert!(
        screen(&mut view(silent), (80, 24), 0)
            .contains("n1 is the leader, but it does not answer: if its host is gone")
    );
    let mut none = picture();
    none.member_list.members.remove(0);
    let mut top = view(none);
    assert!(screen(&mut top, (80, 24), 0).contains("There is no leader: the cluster takes no writes."));
    assert_eq!(press(&mut top, "s"), KeyAction::Nothing);
    assert!(top.message.contains("There is no leader"));
}

#[test]
fn a_switchover_is_asked_for_and_explained() {
    let mut top = view(picture());
    assert_eq!(press(&mut top, "s"), KeyAction::Nothing);
    assert!(top.message.contains("Select the standby"), "the leader is selected first: {}", top.message);
    press(&mut top, "js");
    let shown = screen(&mut top, (80, 24), 0);
    assert!(shown.contains("n2 becomes the primary. n1 becomes a standby."), "{shown}");
    assert_eq!(press(&mut top, "n"), KeyAction::Nothing);
    assert_eq!((&top.pane, top.message.as_str()), (&Pane::Members, "Nothing was changed."));
    let wanted = KeyAction::Switchover { leader: "n1".to_owned(), candidate: "n2".to_owned() };
    assert_eq!(press(&mut top, "sy"), wanted);

    press(&mut top, "js");
    let shown = screen(&mut top, (80, 24), 0);
    assert!(shown.contains("probably be refused, because of n3: it is 5 MB behind"), "{shown}");
}

#[test]
fn keys_open_and_close_the_panes() {
    let mut top = view(picture());
    press(&mut top, "jjw");
    let shown = screen(&mut top, (80, 24), 0);
    assert!(shown.contains("n3 has a reason") && shown.contains("\nit is 5 MB behind"), "{shown}");
    press(&mut top, "e");
    let shown = screen(&mut top, (80, 24), 0);
    assert_eq!(shown.matches("has a reason\n    publish").count(), 3, "{shown}");
    press(&mut top, "j");
    assert!(!screen(&mut top, (80, 8), 0).contains("NEWEST FIRST"), "it scrolls");
    press(&mut top, "?");
    assert!(screen(&mut top, (80, 24), 0).contains("asks first"));
    let escape = || KeyEvent::new(KeyCode::Esc, KeyModifiers::NONE);
    assert_eq!((top.press(escape()), &top.pane), (KeyAction::Nothing, &Pane::Members));
    assert_eq!(top.press(escape()), KeyAction::Quit);
    assert_eq!(press(&mut top, "q"), KeyAction::Quit);
    press(&mut top, "s");
    assert_eq!(top.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), KeyAction::Quit);
}

/// Names and texts from the cluster cannot control the terminal. Without colours, only bold and
/// reversed text is used.
#[test]
fn texts_have_no_control_characters_and_colours_can_be_off() {
    let mut strange = picture();
    strange.approvals = vec!["\u{1b}[2Jred".to_owned()];
    strange.answers.insert("n1".to_owned(), Value::Null);
    for color in [true, false] {
        let mut top = view(strange.clone());
        top.color = color;
        let lines = draw(&mut top, (80, 24), Moment::default());
        assert!(lines.iter().any(|line| line.text.contains("[2Jred")));
        assert!(lines.iter().all(|line| !line.text.contains(char::is_control)));
        assert_eq!(lines.iter().any(|line| line.style.foreground_color.is_some()), color);
    }
}
