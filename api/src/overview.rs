//! `GET /report` and `GET /overview`: what a person on call needs to know of one member, and of the
//! whole cluster. A browser may reach only one member, so this member asks the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use matriarch_config::NodeName;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Epoch, Moment, PostgresRole};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::backups::{BackupCatalog, NOT_SET_UP};
use crate::client::RestClient;
use crate::documents::ClusterDocument;
use crate::lenient::NumberOrText;
use crate::member_list::MemberList;
use crate::problem::{Finding, Kind, Problem, Topic, member_problems};
use crate::sites::{SiteLayout, SiteReport};
use crate::statistics::{self, Sample};
use crate::status::{NodeStatus, Retrying};
use crate::verdict::Verdict;
use crate::{documents, health, wall_clock};

/// The other members are asked at most once in this time, however many pages are open.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while the leader does not serve clients yet. That usually ends at once.
const SHORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the answer of a member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of backups in a report.
const BACKUPS: usize = 3;
/// The number of past promotions in an overview.
const PROMOTIONS: usize = 8;

/// All that the status page shows.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Overview")]
pub struct OverviewDocument {
    /// The member that answers.
    pub name: String,
    /// The name of the cluster.
    pub scope: String,
    /// The store answers this member.
    pub store_answers: bool,
    /// The last known records; null if the store has never answered.
    pub cluster: Option<ClusterDocument>,
    /// The phase of the open operation, as a sentence; null if none is open.
    pub operation: Option<String>,
    /// How well the cluster is.
    pub verdict: Verdict,
    /// What keeps each member from leading; empty if there is nothing. A member is left out if that is not known.
    pub obstacles: BTreeMap<String, String>,
    /// The last eight rows of /history.
    pub history: Vec<Vec<NumberOrText>>,
    /// Members that the store does not list any more, and whose slots are still kept.
    pub missing: Vec<String>,
    /// Other earlier members. They may have been removed on purpose.
    pub former: Vec<String>,
    /// Members that did not answer this member.
    pub silent: Vec<String>,
    /// The kind of the store.
    pub store: String,
    /// off, on or quorum.
    pub synchronous_mode: String,
    /// What the loss of each site means.
    pub sites: SiteReport,
    /// What only a comparison of the reports shows.
    pub warnings: Vec<String>,
    /// The reports of the members that run matriarch. This member's is the first.
    pub reports: Vec<MemberReport>,
    /// The samples of the last hour by member, also of lost ones. They are not repeated in the reports.
    pub trends: BTreeMap<String, Vec<Sample>>,
}

/// What one member says about itself.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Report")]
pub struct MemberReport {
    /// The member.
    pub name: String,
    /// The reason of its last decision.
    pub because: String,
    /// The same without the idioms of Patroni; null if it has none.
    pub plain: Option<String>,
    /// True if it waits for something before it serves as the leader or as a replica.
    pub waits: bool,
    /// What keeps each member from leading; null if there is nothing.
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
    /// The same, each with its kind.
    pub problems: Vec<Problem>,
    /// Earlier members that have no record now, and were not removed.
    pub gone: Vec<String>,
    /// True if it would make no backups and archive no WAL as a primary.
    pub lacks_backups: bool,
    /// Client connections in use, and possible. Both are 0 if they are not known.
    #[schemars(with = "[u64; 2]")]
    pub connections: (u64, u64),
    /// The used part of each disk, from 0 to 1, by a directory on it.
    pub disks: BTreeMap<String, f64>,
    /// WAL that each replication slot keeps, in bytes.
    pub slots: BTreeMap<String, u64>,
    /// Slots that have no reader.
    pub inactive_slots: Vec<String>,
    /// Logical slots whose readers could go on if it led.
    pub logical_slots: Vec<String>,
    /// The last backups; null if this member does not lead, or backups are off.
    pub backups: Option<BackupCatalog>,
    /// The labels of the backups in which a verification has found damage.
    pub damaged_backups: Vec<String>,
    /// What the clients wait for, if it has stopped all writes; otherwise empty.
    pub stall: String,
    /// Each HAProxy that checks it, and each PgBouncer that it controls.
    pub proxies: Vec<String>,
    /// The addresses of those that are HAProxy; null if it does not say.
    pub haproxies: Option<Vec<String>>,
    /// The addresses of those that are PgBouncer; null if it does not say.
    pub pgbouncers: Option<Vec<String>>,
    /// A text that is the same on members with the same access rules; null if they are not known.
    pub access_rules: Option<String>,
    /// The names of the standbys that stream from it.
    pub standbys: Vec<String>,
    /// The versions of PostgreSQL and matriarch, for people.
    pub versions: String,
    /// One sample a minute, for the last hour.
    pub trend: Vec<Sample>,
}

impl MemberReport {
    /// Creates the report of this member. `haproxies` are those that check it.
    #[must_use]
    pub fn of(status: &NodeStatus, haproxies: Vec<String>, now: Moment) -> Self {
        let problems = member_problems::of(status);
        let pgbouncers: Vec<String> = status.settings.pgbouncers.iter().map(ToString::to_string).collect();
        let proxies = (pgbouncers.iter().map(|address| format!("PgBouncer at {address}")))
            .chain(haproxies.iter().map(|address| format!("HAProxy at {address}")));
        let (stats, catalog) = (&status.postgres.statistics, &status.backups);
        let waits = catalog.why_unread.as_ref().is_some_and(|why| why != NOT_SET_UP);
        let backups = (catalog.read_at.is_some() || !catalog.error.is_empty() || waits).then(|| {
            let mut last = BackupCatalog::clone(catalog);
            last.backups.drain(..last.backups.len().saturating_sub(BACKUPS));
            last
        });
        let obstacles = status.why.obstacles.iter().map(|(name, why)| (name.to_string(), why.clone()));
        let (server, sessions) = (status.postgres.server.as_ref(), &status.postgres.sessions);
        let postgres = server
            .map(|server| format!("PostgreSQL {}.{}, ", server.version / 10_000, server.version % 10_000));
        Self {
            name: status.name.to_string(),
            because: status.why.because.clone(),
            plain: status.why.plain.clone(),
            waits: status.why.waits,
            obstacles: obstacles.collect(),
            retrying: status.retrying.clone(),
            writable: status.postgres.writable,
            untested: status.postgres.untested.clone(),
            failsafe: health::failsafe_is_active(status, now),
            warnings: texts(&problems),
            problems,
            gone: status.why.missing.iter().chain(&status.why.former).map(ToString::to_string).collect(),
            lacks_backups: !(status.settings.has_archive
                || stats.is_archiving
                || status.settings.standby_cluster),
            connections: (stats.connections, stats.connections_max),
            disks: stats.disks.clone(),
            slots: stats.slots.clone(),
            inactive_slots: stats.inactive_slots.clone(),
            logical_slots: status.replication.logical_slots.clone().unwrap_or_default(),
            backups,
            damaged_backups: catalog
                .backups
                .iter()
                .filter(|it| catalog.is_damaged(it))
                .map(|it| it.label.clone())
                .collect(),
            stall: sessions.waits.clone().filter(|_| sessions.is_stalled).unwrap_or_default(),
            proxies: proxies.collect(),
            haproxies: Some(haproxies),
            pgbouncers: Some(pgbouncers),
            access_rules: status.postgres.access_rules.clone(),
            standbys: server
                .iter()
                .flat_map(|server| &server.senders)
                .map(|sender| sender.application_name.clone())
                .collect(),
            versions: format!("{}matriarch {}", postgres.unwrap_or_default(), crate::MATRIARCH_VERSION),
            trend: stats.trend.clone(),
        }
    }

    /// Reads the answer of the member `name`. Patroni and older versions answer with a health check,
    /// which gives `None`.
    #[must_use]
    pub fn read(answer: &Value, name: &str) -> Option<Self> {
        Self::deserialize(answer).ok().filter(|report| report.name == name)
    }
}

/// Returns the differences that cut clients off if another member leads: access rules, and proxies that know only some
/// members.
#[must_use]
pub fn differences_between(reports: &[MemberReport]) -> Vec<Problem> {
    let haproxies = lacking(reports, |report| report.haproxies.as_ref()).map(|(name, proxy)| {
        Kind::HaproxyMissesMember.of(proxy).because(
            format!("HAProxy at {proxy} cannot reach {name}"),
            "give it the output of matriarchctl haproxy, and reload it",
        )
    });
    let pgbouncers = lacking(reports, |report| report.pgbouncers.as_ref()).map(|(name, proxy)| {
        Kind::UncontrolledPgBouncer.of(proxy).because(
            format!("{name} does not control PgBouncer at {proxy}"),
            "move the section pgbouncer into matriarchctl edit-config",
        )
    });
    haproxies.chain(pgbouncers).chain(different_rules(reports)).collect()
}

fn different_rules(reports: &[MemberReport]) -> Option<Problem> {
    let mut groups: BTreeMap<&String, BTreeSet<&str>> = BTreeMap::new();
    for (rules, name) in reports.iter().filter_map(|it| Some((it.access_rules.as_ref()?, &it.name))) {
        groups.entry(rules).or_default().insert(name);
    }
    let groups: BTreeSet<String> =
        groups.into_values().map(|names| Vec::from_iter(names).join(", ")).collect();
    (groups.len() > 1).then(|| {
        let groups = Vec::from_iter(groups).join(" / ");
        Topic::from(Kind::DifferentAccessRules).because(
            format!("The access rules (pg_hba, pg_ident) differ between the members ({groups}), so a failover changes who may log in"),
            "make them the same, and run matriarchctl move-rules on each member",
        )
    })
}

/// Returns each member with each address that only others have in their list.
fn lacking(
    reports: &[MemberReport],
    list: fn(&MemberReport) -> Option<&Vec<String>>,
) -> impl Iterator<Item = (&String, &String)> {
    let all: BTreeSet<&String> = reports.iter().filter_map(list).flatten().collect();
    reports.iter().flat_map(move |report| {
        let is_lacking = move |proxy: &&String| list(report).is_some_and(|own| !own.contains(proxy));
        all.clone().into_iter().filter(is_lacking).map(|proxy| (&report.name, proxy))
    })
}

fn texts(problems: &[Problem]) -> Vec<String> {
    problems.iter().map(|problem| Finding::from(problem.clone()).to_string()).collect()
}

/// The last answers of the other members.
#[derive(Debug, Clone, Default)]
pub struct OtherMembers {
    /// Their reports.
    pub reports: Vec<MemberReport>,
    /// The members that did not answer.
    pub silent: Vec<NodeName>,
    /// Their samples of the last hour, also from earlier answers.
    pub trends: BTreeMap<String, Vec<Sample>>,
}

impl OtherMembers {
    /// Moves the samples of the reports to `trends`, behind those of `earlier` that a member has lost in a restart.
    /// `now` is in seconds since 1970.
    fn keep_trends(&mut self, earlier: BTreeMap<String, Vec<Sample>>, now: u64) {
        self.trends = earlier;
        for report in &mut self.reports {
            let known = self.trends.entry(report.name.clone()).or_default();
            known.retain(|sample| report.trend.first().is_none_or(|first| sample.at < first.at));
            known.append(&mut report.trend);
        }
        self.trends.retain(|_, samples| {
            samples.retain(|sample| sample.at.saturating_add(statistics::TREND) >= now);
            !samples.is_empty()
        });
    }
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
            let url = call_url(member.api_url.as_deref()?, "report");
            Some(async move { (name, client.ask("GET", &url, None, TIMEOUT).await) })
        });
        let (mut others, mut pause) = (OtherMembers::default(), MIN_POLL_INTERVAL);
        let is_primary = |name: &NodeName| {
            view.leader.as_ref().is_some_and(|leader| leader.name == *name)
                && view.members.get(name).is_some_and(|member| member.role != PostgresRole::StandbyLeader)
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
                    others.reports.extend(report);
                }
                Err(_) => others.silent.push(name.clone()),
            }
        }
        others.keep_trends(last.2.trends.clone(), wall_clock::unix_time());
        *last = (Moment::now() + pause, epoch, others.clone());
        others
    }
}

/// Returns the document of `GET /overview`. `proxies` are those that check this member.
#[must_use]
pub fn document(
    status: &NodeStatus,
    view: Option<&ClusterView>,
    others: OtherMembers,
    proxies: Vec<String>,
    now: Moment,
) -> OverviewDocument {
    let names = |names: &[NodeName]| -> Vec<String> { names.iter().map(NodeName::to_string).collect() };
    let mut history = view.map(documents::history).unwrap_or_default();
    history.drain(..history.len().saturating_sub(PROMOTIONS));
    let (mut own, mut trends) = (MemberReport::of(status, proxies, now), others.trends);
    trends.insert(own.name.clone(), std::mem::take(&mut own.trend));
    let sites = view.map(|view| SiteLayout::of(view, &status.store.voters).report()).unwrap_or_default();
    let mut list = view.map(MemberList::from_view).unwrap_or_default();
    list.has_store = health::store_is_fresh(status, now) && !status.store.is_unreachable;
    list.add_answers([own].into_iter().chain(others.reports).collect(), names(&others.silent));
    let mut cluster = view.map(|view| documents::cluster(view, &status.scope));
    for member in cluster.iter_mut().flat_map(|cluster| &mut cluster.members) {
        if let Some(listed) = list.member(&member.name) {
            member.state = listed.state.to_string();
        }
    }
    let obstacles =
        list.members.iter().filter_map(|it| Some((it.name.clone(), list.obstacle(&it.name)?.to_owned())));
    OverviewDocument {
        name: status.name.to_string(),
        scope: status.scope.clone(),
        store_answers: list.has_store,
        cluster,
        verdict: Verdict::of(&list),
        obstacles: obstacles.collect(),
        operation: view.and_then(ClusterView::open_operation).map(ToString::to_string),
        history,
        missing: names(&status.why.missing),
        former: names(&status.why.former),
        silent: names(&others.silent),
        store: status.settings.store.to_owned(),
        synchronous_mode: format!("{:?}", status.settings.synchronous_mode).to_lowercase(),
        sites,
        warnings: texts(&differences_between(&list.reports)),
        reports: list.reports,
        trends,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_outlast_their_member_for_an_hour() {
        let mut known = BTreeMap::new();
        let mut poll = |times: Option<&[u64]>, now| {
            let trend =
                |times: &[u64]| times.iter().map(|at| Sample { at: *at, ..Sample::default() }).collect();
            let report = times.map(|times| MemberReport { trend: trend(times), ..MemberReport::default() });
            let mut others = OtherMembers { reports: Vec::from_iter(report), ..OtherMembers::default() };
            others.keep_trends(std::mem::take(&mut known), now);
            known = others.trends;
            known.values().flatten().map(|sample| sample.at).collect::<Vec<_>>()
        };
        assert_eq!(poll(Some(&[60]), 60), [60]);
        assert_eq!(poll(Some(&[60, 120]), 120), [60, 120]);
        assert_eq!(poll(None, 180), [60, 120], "its host is lost");
        assert_eq!(poll(Some(&[300]), 300), [60, 120, 300], "its daemon is back");
        assert_eq!(poll(None, 3800), [300]);
    }
}
