//! What `top` shows, and what each key does. There is no input or output here.

use std::collections::BTreeMap;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use matriarch_api::recording::DecisionSummary;
use matriarch_api::verdict::Verdict;
use matriarch_dcs::{HistoryRow, Moment};
use serde_json::Value;

use crate::cluster::members::ListedMember;
use crate::commands::top::read::{TopSnapshot, text};

/// The text that is shown below the summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pane {
    /// The members, what needs attention, and the last changes of the leader.
    Members,
    /// The last decision of the selected member, and what keeps it from leading.
    Why,
    /// The last decisions of all members.
    Events,
    /// The sessions of the leader.
    Activity,
    /// The keys.
    Help,
    /// Asks before a switchover.
    Confirm {
        /// The current leader.
        leader: String,
        /// The new leader.
        candidate: String,
    },
}

/// What a key asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyAction {
    /// Only the view has changed.
    Nothing,
    /// Close the view.
    Quit,
    /// Run a switchover.
    Switchover {
        /// The current leader.
        leader: String,
        /// The new leader.
        candidate: String,
    },
}

/// The state of the view.
#[derive(Debug)]
pub struct TopState {
    /// The cluster's name.
    pub cluster: String,
    /// True if the terminal may show colours.
    pub color: bool,
    /// The pane that is open.
    pub pane: Pane,
    /// The number of lines that are scrolled away.
    pub scroll: u16,
    /// The result of the last action.
    pub message: String,
    /// Why the cluster could not be read the last time.
    pub failed: Option<String>,
    /// When the cluster was read the last time.
    pub read: Option<Moment>,
    /// The last known state of the cluster.
    pub snapshot: TopSnapshot,
    /// The past promotions, oldest first. They stay while the store cannot be read.
    pub history: Vec<HistoryRow>,
    last_answer: BTreeMap<String, Moment>,
    selected: String,
}

impl TopState {
    /// Creates an empty view.
    #[must_use]
    pub fn new(cluster: &str, color: bool) -> Self {
        Self {
            cluster: cluster.to_owned(),
            color,
            pane: Pane::Members,
            scroll: 0,
            message: String::new(),
            failed: None,
            read: None,
            snapshot: TopSnapshot::default(),
            history: Vec::new(),
            last_answer: BTreeMap::new(),
            selected: String::new(),
        }
    }

    /// Takes over a new state of the cluster. After an error, the last state stays.
    pub fn update(&mut self, read: anyhow::Result<TopSnapshot>, now: Moment) {
        let mut snapshot = match read {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.failed = Some(format!("{error:#}"));
                return;
            }
        };
        (self.failed, self.read) = (None, Some(now));
        for member in &snapshot.member_list.members {
            // A member that is seen for the first time has been silent since now.
            if !snapshot.member_list.silent.contains(&member.name)
                || !self.last_answer.contains_key(&member.name)
            {
                self.last_answer.insert(member.name.clone(), now);
            }
        }
        self.history = snapshot.history.take().unwrap_or_else(|| std::mem::take(&mut self.history));
        self.snapshot = snapshot;
        if self.selected().is_none() {
            self.selected = self.members().first().map(|member| member.name.clone()).unwrap_or_default();
        }
    }

    /// Shows the result of a switchover.
    pub fn answered(&mut self, done: anyhow::Result<String>) {
        self.message = done.unwrap_or_else(|error| format!("{error:#}"));
    }

    /// Handles a key.
    pub fn press(&mut self, key: KeyEvent) -> KeyAction {
        self.message.clear();
        let pane = std::mem::replace(&mut self.pane, Pane::Members);
        let code = match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return KeyAction::Quit,
            KeyCode::Char(letter) => KeyCode::Char(letter.to_ascii_lowercase()),
            other => other,
        };
        if let Pane::Confirm { leader, candidate } = pane {
            if code != KeyCode::Char('y') {
                "Nothing was changed.".clone_into(&mut self.message);
                return KeyAction::Nothing;
            }
            self.message = format!("{candidate} is becoming the leader ...");
            return KeyAction::Switchover { leader, candidate };
        }
        let open = |wanted: Pane| if pane == wanted { Pane::Members } else { wanted };
        let before = pane.clone();
        match code {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Esc if pane == Pane::Members => return KeyAction::Quit,
            KeyCode::Esc => {}
            KeyCode::Char('w') | KeyCode::Enter => self.pane = open(Pane::Why),
            KeyCode::Char('e' | 'l') => self.pane = open(Pane::Events),
            KeyCode::Char('a') => self.pane = open(Pane::Activity),
            KeyCode::Char('?' | 'h') => self.pane = open(Pane::Help),
            KeyCode::Char('s') => match self.switchover() {
                Ok(confirm) => self.pane = confirm,
                Err(why) => self.message = why,
            },
            other => {
                self.pane = pane;
                self.move_selection(other);
            }
        }
        if self.pane != before {
            self.scroll = 0;
        }
        KeyAction::Nothing
    }

    /// Selects a member, or scrolls.
    fn move_selection(&mut self, code: KeyCode) {
        let selects = matches!(self.pane, Pane::Members | Pane::Why);
        match code {
            KeyCode::Up | KeyCode::Char('k') if selects => self.select(-1),
            KeyCode::Down | KeyCode::Char('j') if selects => self.select(1),
            KeyCode::Up | KeyCode::Char('k') => self.scroll = self.scroll.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => self.scroll = self.scroll.saturating_add(1),
            KeyCode::PageUp => self.scroll = self.scroll.saturating_sub(10),
            KeyCode::PageDown | KeyCode::Char(' ') => self.scroll = self.scroll.saturating_add(10),
            KeyCode::Home => self.scroll = 0,
            _ => {}
        }
    }

    fn select(&mut self, by: isize) {
        let members = self.members();
        let at = members.iter().position(|member| member.name == self.selected).unwrap_or_default();
        let next = at.saturating_add_signed(by).min(members.len().saturating_sub(1));
        if let Some(member) = members.get(next) {
            self.selected = member.name.clone();
        }
    }

    /// The question before a switchover to the selected member, or why it is not possible.
    fn switchover(&self) -> Result<Pane, String> {
        let leader =
            self.leader().ok_or("There is no leader, so it cannot hand over. Press w to see why.")?;
        match self.selected() {
            Some(member) if !member.is_leader() => {
                Ok(Pane::Confirm { leader: leader.name.clone(), candidate: member.name.clone() })
            }
            _ => Err("Select the standby to promote with the arrow keys. Then press s.".to_owned()),
        }
    }

    /// The members, sorted by name.
    #[must_use]
    pub fn members(&self) -> &[ListedMember] {
        &self.snapshot.member_list.members
    }

    /// The leader, according to the store.
    #[must_use]
    pub fn leader(&self) -> Option<&ListedMember> {
        self.snapshot.member_list.leader()
    }

    /// The selected member.
    #[must_use]
    pub fn selected(&self) -> Option<&ListedMember> {
        self.snapshot.member_list.member(&self.selected)
    }

    /// Since when a member has not answered. `None` if it answers.
    #[must_use]
    pub fn silent_since(&self, member: &ListedMember) -> Option<Moment> {
        let is_silent = self.snapshot.member_list.silent.contains(&member.name);
        is_silent.then(|| self.last_answer.get(&member.name).copied()).flatten()
    }

    /// True if the member answers, and its Postgres works.
    #[must_use]
    pub fn is_healthy(&self, member: &ListedMember) -> bool {
        let works = member.is_running();
        works && self.silent_since(member).is_none()
    }

    /// Returns the problems of the verdict, and what else waits for a person, one sentence each.
    #[must_use]
    pub fn attention(&self) -> Vec<String> {
        if self.read.is_none() {
            return Vec::new();
        }
        let mut list = Verdict::of(&self.snapshot.member_list).problems;
        if let Some(planned) = &self.snapshot.member_list.switchover {
            let from = planned.from.as_deref().unwrap_or("the leader");
            let to = planned.to.as_deref().unwrap_or("the best standby");
            list.push(format!("A switchover from {from} to {to} is planned for {}", planned.at));
        }
        list.extend(self.snapshot.approvals.iter().cloned());
        list
    }

    /// The last decisions of all members with their names, newest first.
    #[must_use]
    pub fn decisions(&self) -> Vec<(&str, DecisionSummary)> {
        let read = |document: &Value| -> Option<Vec<DecisionSummary>> {
            serde_json::from_value(document.get("history")?.clone()).ok()
        };
        let of =
            |(name, document)| read(document).unwrap_or_default().into_iter().map(move |one| (name, one));
        let answers = self.snapshot.answers.iter().map(|(name, document)| (name.as_str(), document));
        let mut all: Vec<(&str, DecisionSummary)> = answers.flat_map(of).collect();
        all.sort_by(|(_, a), (_, b)| b.at.cmp(&a.at));
        all
    }

    /// The answer of a member to `GET /why`: the reason for its last decision, and its steps.
    #[must_use]
    pub fn because(&self, member: &ListedMember) -> Option<(&str, Vec<&str>)> {
        let document = self.snapshot.answers.get(&member.name)?;
        let steps = document.get("steps").and_then(Value::as_array);
        Some((text(document, "because"), steps.into_iter().flatten().filter_map(Value::as_str).collect()))
    }
}
