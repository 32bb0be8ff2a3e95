//! Waits until the members have applied stored settings, and says what has become of them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Dcs, Member, Moment, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::listed;
use crate::client::RestClient;
use crate::member_list::MemberList;

/// A member that does not answer within this time is down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What has become of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum ChangeState {
    /// Each member that runs uses it.
    Applied,
    /// The same after the rolling restart that has begun, or is about to.
    Restarting,
    /// The same after a restart that waits for a person or for the maintenance window.
    NeedsRestart,
    /// It is stored, and no member says what it uses, because they run Patroni.
    Stored,
    /// It is stored, but a member that runs does not use it.
    Unconfirmed,
    /// It has passed the check, and is not stored yet.
    Pending,
    /// Nothing was changed.
    Refused,
}

/// The verdict on a change of the settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeVerdict {
    /// applied, restarting, needs_restart, stored, unconfirmed, pending or refused.
    pub state: ChangeState,
    /// The same for people, with the members and what to do.
    pub text: String,
    /// What else the author should know.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl ChangeVerdict {
    /// A verdict without warnings.
    #[must_use]
    pub fn new(state: ChangeState, text: impl Into<String>) -> Self {
        Self { state, text: text.into(), warnings: Vec::new() }
    }
}

/// A change that is in the store.
#[derive(Debug, Clone, Default)]
pub struct StoredChange {
    /// The mod revision of its settings.
    pub revision: Revision,
    /// The parameters of Postgres that it has changed.
    pub parameters: BTreeSet<String>,
    /// True if it has changed the declared roles or databases.
    pub declares: bool,
}

/// Returns when the member at this URL no longer answers.
pub async fn goes_silent(client: &RestClient, api_url: &str) {
    while client.ask("GET", &call_url(api_url, "liveness"), None, PROBE_TIMEOUT).await.is_ok() {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// What one member has done with a change.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Progress {
    Applied,
    Untold,
    Down,
    Working,
    Failed(String),
}

impl StoredChange {
    /// Waits for the members that run, at most `limit`. A restart is always [`ChangeState::NeedsRestart`] here, and
    /// the caller adds what it waits for.
    pub async fn verdict(
        &self,
        dcs: &Dcs,
        client: &RestClient,
        view: &ClusterView,
        limit: Duration,
    ) -> ChangeVerdict {
        let asked = view.members.iter().filter(|(_, member)| member.settings.is_some());
        let mut probes: FuturesUnordered<_> = asked
            .filter_map(|(name, member)| Some((name, member.api_url.as_ref()?)))
            .map(|(name, url)| async move {
                goes_silent(client, url).await;
                name.to_string()
            })
            .collect();
        let (end, mut silent, mut latest) = (Moment::now() + limit, BTreeSet::new(), view.clone());
        let is_working = |view: &ClusterView, silent: &BTreeSet<String>| {
            view.members
                .iter()
                .any(|(name, it)| self.progress(it, silent.contains(name.as_str())) == Progress::Working)
        };
        while is_working(&latest, &silent) && Moment::now() < end {
            let read = async {
                tokio::time::sleep(POLL_INTERVAL).await;
                tokio::time::timeout(Moment::now().until(end), dcs.load()).await
            };
            tokio::select! {
                Some(name) = probes.next() => drop(silent.insert(name)),
                read = read => if let Ok(Ok(view)) = read {
                    latest = view;
                }
            }
        }
        // A record can end with its lease meanwhile.
        silent.extend(
            view.members.keys().filter(|it| !latest.members.contains_key(*it)).map(ToString::to_string),
        );
        self.judge(&latest, &silent)
    }

    fn progress(&self, member: &Member, is_silent: bool) -> Progress {
        let Some(applied) = &member.settings else { return Progress::Untold };
        let failure = applied.failure.clone().or(applied.undeclared.clone().filter(|_| self.declares));
        match (applied.revision >= self.revision, failure) {
            (true, Some(why)) => Progress::Failed(why),
            (true, None) if member.is_running() => Progress::Applied,
            _ if is_silent || !member.is_running() => Progress::Down,
            _ => Progress::Working,
        }
    }

    fn judge(&self, view: &ClusterView, silent: &BTreeSet<String>) -> ChangeVerdict {
        let (mut applied, mut restarts, mut untold, mut failures) = (vec![], vec![], vec![], vec![]);
        let lost = silent.iter().filter(|name| view.members.keys().all(|it| it.as_str() != *name)).cloned();
        let mut down: BTreeSet<String> = MemberList::from_view(view).gone.into_iter().chain(lost).collect();
        let mut pending = BTreeSet::new();
        for (name, member) in &view.members {
            let name = name.to_string();
            let mut waiting =
                member.restart.parameters.keys().filter(|it| self.parameters.contains(*it)).peekable();
            match self.progress(member, silent.contains(&name)) {
                Progress::Applied if waiting.peek().is_some() => {
                    pending.extend(waiting.cloned());
                    restarts.push(name);
                }
                Progress::Applied => applied.push(name),
                Progress::Untold => untold.push(name),
                Progress::Down => drop(down.insert(name)),
                Progress::Working => {
                    failures.push(format!("{name} has not applied it yet: see matriarchctl why."));
                }
                Progress::Failed(why) => failures.push(format!("{name} has not applied it: {why}.")),
            }
        }
        // A daemon uses the other settings without its Postgres.
        let has_daemon = view.members.keys().any(|name| !silent.contains(name.as_str()));
        let needs_server = self.declares || !self.parameters.is_empty() || !has_daemon;
        let state = match (applied.is_empty(), restarts.is_empty()) {
            _ if !failures.is_empty() => ChangeState::Unconfirmed,
            (_, false) => ChangeState::NeedsRestart,
            (false, true) => ChangeState::Applied,
            (true, true) if untold.is_empty() && !down.is_empty() && needs_server => ChangeState::Unconfirmed,
            (true, true) => ChangeState::Stored,
        };
        let needing = format!("For {}, a restart is needed on", listed(&Vec::from_iter(pending)));
        let parts = [
            ("Applied on", applied),
            ("Down, so it is applied at the next start:", Vec::from_iter(down)),
            ("Not confirmed, because only matriarch says what it uses:", untold),
            (&needing, restarts),
        ];
        let named = parts.iter().filter(|(_, names)| !names.is_empty());
        failures.extend(named.map(|(start, names)| format!("{start} {}.", listed(names))));
        ChangeVerdict::new(state, failures.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use matriarch_config::NodeName;
    use matriarch_dcs::{AppliedSettings, PostgresState};

    use super::*;

    fn member(revision: i64) -> Member {
        let settings = Some(AppliedSettings { revision: Revision(revision), ..AppliedSettings::default() });
        Member { state: PostgresState::Running.into(), settings, ..Member::default() }
    }

    fn judge(members: [Member; 2], silent: &[&str]) -> (ChangeState, String) {
        let names = ["n1", "n2"].map(|name| NodeName::new(name).unwrap());
        let view =
            ClusterView { members: names.into_iter().zip(members).collect(), ..ClusterView::default() };
        let change =
            StoredChange { revision: Revision(7), parameters: ["port".into()].into(), declares: false };
        let verdict = change.judge(&view, &silent.iter().map(|name| (*name).to_owned()).collect());
        (verdict.state, verdict.text)
    }

    #[test]
    fn only_what_a_member_has_confirmed_is_applied() {
        use ChangeState::{Applied, NeedsRestart, Stored, Unconfirmed};
        assert_eq!(judge([member(7), member(9)], &[]), (Applied, "Applied on n1 and n2.".into()));
        let (state, text) = judge([member(7), member(6)], &["n2"]);
        assert!(state == Applied && text.ends_with("next start: n2."), "{text}");
        assert_eq!(judge([member(7), member(6)], &[]).0, Unconfirmed);
        assert_eq!(judge([member(6), member(6)], &["n1", "n2"]).0, Unconfirmed);
        assert_eq!(judge([Member::default(), Member::default()], &[]).0, Stored);
        let mut full = member(7);
        full.settings.as_mut().unwrap().failure = Some("no space".into());
        assert_eq!(
            judge([member(7), full], &[]),
            (Unconfirmed, "n2 has not applied it: no space. Applied on n1.".into())
        );
        for (parameter, state) in [("port", NeedsRestart), ("of_an_earlier_change", Applied)] {
            let mut waiting = member(7);
            waiting.restart.parameters.insert(parameter.into(), Default::default());
            assert_eq!(judge([member(7), waiting], &[]).0, state);
        }
    }
}
