//! `GET /report` and `GET /overview`: what a person on call needs to know of one member, and of the
//! whole cluster. A browser may reach only one member, so this member asks the others.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Moment};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::backups::{AFTER_DAMAGE, BackupCatalog, NOT_SET_UP};
use crate::client::RestClient;
use crate::json_format::{JsonObject, array, quoted};
use crate::status::{NodeStatus, Retrying, WalPosition};
use crate::{documents, health, metrics, wall_clock};

/// The other members are asked at most once in this time, however many pages are open.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while the leader does not serve clients yet. That usually ends at once.
const SHORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the answer of a member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A day, in seconds.
const DAY: u64 = 24 * 3600;
/// The number of backups in a report.
const BACKUPS: usize = 3;
/// The number of past promotions in an overview.
const PROMOTIONS: usize = 8;

/// The fields of a [`MemberReport`], for the OpenAPI document.
pub(crate) const REPORT_FIELDS: &[(&str, &str, &str)] = &[
    ("name", "string", "The member."),
    ("because", "string", "The reason of its last decision."),
    ("obstacles", "{string|null}", "What keeps each member from leading; null if there is nothing."),
    ("retrying", "[Retrying]", "What it has tried for more than a minute without success."),
    ("writable", "boolean", "Its PostgreSQL takes writes."),
    ("untested", "string", "Why clients must not use this new primary yet; empty if they may."),
    ("failsafe", "boolean", "It leads without the store."),
    ("warnings", "[string]", "What else a person should look at, and what to do."),
    ("connections", "[integer]", "Client connections in use, and possible; both 0 if they are not known."),
    ("disks", "{number}", "The used part of each disk, from 0 to 1, by a directory on it."),
    ("slots", "{integer}", "WAL that each replication slot keeps, in bytes."),
    ("inactive_slots", "[string]", "Slots that have no reader."),
    ("logical_slots", "[string]", "Logical slots whose readers could go on if it led."),
    ("backups", "Backups|null", "The last three backups; null if it does not lead, or backups are off."),
];

/// The fields of an overview, for the OpenAPI document.
pub(crate) const OVERVIEW_FIELDS: &[(&str, &str, &str)] = &[
    ("name", "string", "The member that answers."),
    ("scope", "string", "The name of the cluster."),
    ("store_answers", "boolean", "The store has answered this member within the ttl."),
    ("cluster", "Cluster|null", "The last known records; null if the store has never answered."),
    ("history", "[[integer|string]]", "The last eight rows of /history."),
    ("missing", "[string]", "Members that the store does not list any more, and whose slots are still kept."),
    ("former", "[string]", "Other earlier members. They may have been removed on purpose."),
    ("silent", "[string]", "Members that did not answer this member."),
    ("reports", "[Report]", "The reports of the members that run matriarch. This member's is the first."),
];

/// What one member says about itself.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    /// The member.
    pub name: String,
    /// The reason of its last decision.
    pub because: String,
    /// What keeps each member from leading; `None` if there is nothing.
    pub obstacles: BTreeMap<String, Option<String>>,
    /// What it has tried for more than a minute without success.
    pub retrying: Vec<Retrying>,
    /// True if its PostgreSQL takes writes.
    pub writable: bool,
    /// Why clients must not use this new primary yet; empty if they may.
    pub untested: String,
    /// True if it leads without the store.
    pub failsafe: bool,
    /// What else a person should look at, and what to do.
    pub warnings: Vec<String>,
    /// Client connections in use, and possible. Both are 0 if they are not known.
    pub connections: (u64, u64),
    /// The used part of each disk, from 0 to 1, by a directory on it.
    pub disks: BTreeMap<String, f64>,
    /// WAL that each replication slot keeps, in bytes.
    pub slots: BTreeMap<String, u64>,
    /// Slots that have no reader.
    pub inactive_slots: Vec<String>,
    /// Logical slots whose readers could go on if it led.
    pub logical_slots: Vec<String>,
    /// The last backups. `None` if this member does not lead, or backups are off.
    pub backups: Option<BackupCatalog>,
}

impl MemberReport {
    /// Creates the report of this member.
    #[must_use]
    pub fn of(status: &NodeStatus, now: Moment) -> Self {
        let (stats, catalog) = (&status.postgres.statistics, &status.backups);
        let waits = catalog.why_unread.as_ref().is_some_and(|why| why != NOT_SET_UP);
        let backups = (catalog.read_at.is_some() || !catalog.error.is_empty() || waits).then(|| {
            let mut last = BackupCatalog::clone(catalog);
            last.backups.drain(..last.backups.len().saturating_sub(BACKUPS));
            last
        });
        let obstacles = status.why.obstacles.iter().map(|(name, why)| (name.to_string(), why.clone()));
        Self {
            name: status.name.to_string(),
            because: status.why.because.clone(),
            obstacles: obstacles.collect(),
            retrying: status.retrying.clone(),
            writable: status.postgres.writable,
            untested: status.postgres.untested.clone(),
            failsafe: health::failsafe_is_active(status, now),
            warnings: warnings(status),
            connections: (stats.connections, stats.connections_max),
            disks: stats.disks.clone(),
            slots: stats.slots.clone(),
            inactive_slots: stats.inactive_slots.clone(),
            logical_slots: status.replication.logical_slots.clone().unwrap_or_default(),
            backups,
        }
    }

    /// Reads the answer of the member `name`. Patroni and older versions answer with a health check,
    /// which gives `None`.
    #[must_use]
    pub fn read(answer: &Value, name: &str) -> Option<Self> {
        Self::deserialize(answer).ok().filter(|report| report.name == name)
    }

    /// Returns the report as JSON.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Returns the warnings of this member, most with the name of a page that helps. The limits are
/// those of the alerts.
fn warnings(status: &NodeStatus) -> Vec<String> {
    let (name, stats) = (&status.name, &status.postgres.statistics);
    let mut list = Vec::new();
    let fullest = stats.disks.values().copied().fold(0.0, f64::max);
    if status.postgres.disk_full {
        list.push(format!("The disk of {name} is full. See the page: The disk fills."));
    } else if fullest > 0.8 {
        list.push(format!(
            "The disk of {name} is {:.0} % full. See the page: The disk fills.",
            fullest * 100.0
        ));
    }
    if stats.unarchived > 10 {
        list.push(format!(
            "{} WAL segments on {name} are not archived. See the page: The disk fills.",
            stats.unarchived
        ));
    }
    let (used, possible) = (stats.connections, stats.connections_max);
    if used.saturating_mul(10) > possible.saturating_mul(8) {
        list.push(format!(
            "{used} of {possible} connections to {name} are in use. See the page: Connections are exhausted."
        ));
    }
    let position = status.postgres.server.as_ref().map(|server| &server.position);
    if matches!(position, Some(WalPosition::Standby { paused: true, .. })) {
        list.push(format!(
            "The replay of WAL on {name} is paused. See the page: A replica is behind, or gone."
        ));
    } else if metrics::replay_lag(status).is_some_and(|(bytes, seconds)| bytes > 100_000_000 || seconds > 5.0)
    {
        list.push(format!(
            "{name} is more than 5 s or 100 MB behind the leader. See the page: A replica is behind, or gone."
        ));
    }
    if stats.approvals > 0 {
        list.push(format!(
            "A request on {name} waits for a second person. Log in on the status page of {name}."
        ));
    }
    let now_seconds = wall_clock::unix_time();
    for (path, end) in stats.certificates.iter().filter(|(_, end)| **end < now_seconds + 30 * DAY) {
        let when = match end.checked_sub(now_seconds) {
            Some(left) => format!("ends in {} days", left / DAY),
            None => "has ended".to_owned(),
        };
        list.push(format!(
            "The certificate {path} on {name} {when}. Replace it, and run matriarchctl reload."
        ));
    }
    if let Some(damage) = status.backups.damage() {
        list.push(format!("The last verification of the backups says that {damage}: {AFTER_DAMAGE}."));
    } else if !status.backups.error.is_empty() {
        list.push(format!("The last work on the backups failed on {name}: {}", status.backups.error));
    }
    list
}

/// The last answers of the other members.
#[derive(Debug, Clone, Default)]
pub struct OtherMembers {
    /// Their reports, as JSON.
    pub reports: Vec<String>,
    /// The members that did not answer.
    pub silent: Vec<NodeName>,
}

/// Asks the other members for their reports, and keeps the answers for a short time.
#[derive(Default)]
pub(crate) struct ReportCache {
    pub(crate) client: OnceLock<RestClient>,
    /// Until when the answers are used, and for which leader.
    last: Mutex<(Moment, Option<Epoch>, OtherMembers)>,
}

impl ReportCache {
    /// Returns the answers of all members except `me`. Answers from the time of another leader are
    /// not used, because they would show the old leader as a second primary.
    pub(crate) async fn others(&self, view: &ClusterView, me: &NodeName) -> OtherMembers {
        let Some(client) = self.client.get() else { return OtherMembers::default() };
        let epoch = view.leader.as_ref().map(|leader| leader.epoch);
        let mut last = self.last.lock().await;
        if Moment::now() < last.0 && epoch == last.1 {
            return last.2.clone();
        }
        let members = view.members.iter().filter(|(name, _)| *name != me);
        let requests = members.filter_map(|(name, member)| {
            let url = format!("{}/report", member.api_url.as_deref()?.trim_end_matches("/patroni"));
            Some(async move { (name, client.ask("GET", &url, None, TIMEOUT).await) })
        });
        let (mut others, mut pause) = (OtherMembers::default(), MIN_POLL_INTERVAL);
        let is_primary = |name: &NodeName| {
            view.leader.as_ref().is_some_and(|leader| leader.name == *name)
                && view.members.get(name).is_some_and(|member| member.role != "standby_leader")
        };
        for (name, answer) in join_all(requests).await {
            match answer {
                Ok(answer) => {
                    let report = answer.json().and_then(|json| MemberReport::read(&json, name.as_str()));
                    if is_primary(name)
                        && report.as_ref().is_some_and(|leader_report| {
                            !leader_report.writable || !leader_report.untested.is_empty()
                        })
                    {
                        pause = SHORT_POLL_INTERVAL;
                    }
                    others.reports.extend(report.map(|report| report.json()));
                }
                Err(_) => others.silent.push(name.clone()),
            }
        }
        *last = (Moment::now() + pause, epoch, others.clone());
        others
    }
}

/// Returns the document of `GET /overview`.
#[must_use]
pub fn document(
    status: &NodeStatus,
    view: Option<&ClusterView>,
    others: OtherMembers,
    now: Moment,
) -> String {
    let names = |names: &[NodeName]| array(names.iter().map(|name| quoted(name.as_str())));
    let mut out = JsonObject::new();
    out.text("name", status.name.as_str()).text("scope", &status.scope);
    out.flag("store_answers", health::store_is_fresh(status, now));
    match view {
        Some(view) => out.raw("cluster", &documents::cluster(view, &status.scope)),
        None => out.null("cluster"),
    };
    let rows = view.and_then(|view| view.history.as_deref()).unwrap_or_default();
    let last = rows.get(rows.len().saturating_sub(PROMOTIONS)..).unwrap_or_default();
    out.raw("history", &documents::history_rows(last));
    out.raw("missing", &names(&status.why.missing)).raw("former", &names(&status.why.former));
    out.raw("silent", &names(&others.silent));
    let own = MemberReport::of(status, now).json();
    out.raw("reports", &array([own].into_iter().chain(others.reports)));
    out.finish()
}
