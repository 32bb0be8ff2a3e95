//! Prints changes in the cluster while a command waits: one line on standard error for each change
//! of leader, role or state.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use matriarch_dcs::ClusterView;

use crate::cluster::ClusterAccess;
use crate::output::prompt::note;
use crate::output::time;

/// Interval for reading the store.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits for `work` and prints the changes in the meantime.
pub async fn with_progress<T>(access: &ClusterAccess, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    let mut before: Option<ClusterProgress> = None;
    loop {
        tokio::select! {
            done = &mut work => return done,
            now = read(access) => {
                let Some(now) = now else { continue };
                if let Some(before) = &before {
                    now.changes_since(before).into_iter().for_each(|line| note(format!("{} {line}", time::stamp(false))));
                }
                before = Some(now);
            }
        }
    }
}

async fn read(access: &ClusterAccess) -> Option<ClusterProgress> {
    tokio::time::sleep(POLL_INTERVAL).await;
    // Ignore errors, because the store may be unreachable for a moment.
    access.view().await.ok().map(|view| ClusterProgress::of(&view))
}

#[derive(Debug, PartialEq, Eq)]
struct ClusterProgress {
    leader: Option<String>,
    members: BTreeMap<String, (String, String)>,
}

impl ClusterProgress {
    fn of(view: &ClusterView) -> Self {
        let members = view
            .members
            .iter()
            .map(|(name, m)| (name.to_string(), (m.role.to_string(), m.state.to_string())));
        Self { leader: view.leader.as_ref().map(|l| l.name.to_string()), members: members.collect() }
    }

    fn changes_since(&self, before: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.leader != before.leader {
            lines.push(match &self.leader {
                Some(name) => format!("{name} holds the leader lease"),
                None => "no member holds the leader lease".to_owned(),
            });
        }
        for (name, now) in &self.members {
            match before.members.get(name) {
                Some(was) if was == now => {}
                _ => lines.push(format!("{name}: {}, {}", now.0, now.1)),
            }
        }
        let gone = before.members.keys().filter(|name| !self.members.contains_key(*name));
        lines.extend(gone.map(|name| format!("{name}: gone from the store")));
        lines
    }
}
