//! Judges a cluster. `list`, `why`, `top`, `doctor`, the status page and the fleet view all show this verdict.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use matriarch_config::advice;
use matriarch_dcs::MemberRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::member_list::{ListedMember, MemberList};
use crate::problem::{Finding, Kind, Problem, Topic};
use crate::status::Retrying;

/// A replica lags if it lacks more bytes than this, as in the alerts.
const MAX_LAG: u64 = 100_000_000;
const POD_ADVICE: &str = "check its pod with kubectl describe and kubectl logs";

/// How well a cluster is, the worst first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Health {
    /// Clients cannot write, or write to the wrong member.
    Down,
    /// Nothing can be read.
    #[default]
    Unknown,
    /// It works, and has a problem.
    Warning,
    /// It has none.
    Ok,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "down",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Ok => "ok",
        })
    }
}

/// The state of a cluster, for people.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// down, unknown, warning or ok.
    pub health: Health,
    /// Which member takes writes, and how many follow it.
    pub summary: String,
    /// What a person should look at.
    pub problems: Vec<String>,
    /// The same, each with its kind.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Why the health is down; otherwise null.
    #[serde(default)]
    pub outage: Option<Finding>,
    /// The replicas that get WAL, and all of them.
    #[schemars(with = "[u64; 2]")]
    pub replicas: (usize, usize),
}

impl Verdict {
    /// Judges the cluster. Without the answers of the members, only their records count.
    #[must_use]
    pub fn of(list: &MemberList) -> Self {
        let listed = replicas(list).count();
        let replicas = (replicas(list).filter(|it| follows(list, it)).count(), listed + list.gone.len());
        let mut findings = member_findings(list);
        findings.extend(cluster_problems(list).into_iter().map(Finding::from));
        let problems = findings.iter().map(ToString::to_string).collect();
        let health = if findings.is_empty() { Health::Ok } else { Health::Warning };
        let (health, summary, outage) = match (writer(list).map_err(Finding::from), replicas) {
            (Err(outage), _) => (Health::Down, outage.to_string(), Some(outage)),
            (Ok(writer), (_, 0)) => (health, format!("{writer} There are no standbys."), None),
            (Ok(writer), (well, all)) => {
                (health, format!("{writer} {well} of {all} standbys follow it."), None)
            }
        };
        Self { health, summary, problems, findings, outage, replicas }
    }

    /// Returns only the facts, for a table with one row for each cluster.
    #[must_use]
    pub fn brief(&self) -> Vec<&str> {
        if self.health == Health::Unknown {
            return vec![&self.summary];
        }
        self.outage.iter().chain(&self.findings).map(|finding| finding.fact.as_str()).collect()
    }
}

fn replicas(list: &MemberList) -> impl Iterator<Item = &ListedMember> {
    list.members.iter().filter(|member| !member.is_leader() && !list.gone.contains(&member.name))
}

fn follows(list: &MemberList, member: &ListedMember) -> bool {
    member.gets_wal() && !list.silent.contains(&member.name)
}

/// Says which member takes writes.
///
/// # Errors
/// Why clients cannot rely on one.
fn writer(list: &MemberList) -> Result<String, Problem> {
    let leader = list.leader();
    let name = leader.map_or("", |leader| &leader.name);
    let outage = |kind: Kind, cause: String, rest: &str| Err(kind.of(name).because(cause, rest));
    let (report, is_silent) = (list.report(name), list.silent.iter().any(|silent| silent == name));
    let is_read_only = leader.is_some_and(|leader| leader.role == MemberRole::Leader)
        && report.is_some_and(|it| !it.writable);
    if !list.has_store && (leader.is_none() || is_silent || is_read_only) {
        let writes = match list.reports.iter().find(|report| report.writable) {
            Some(report) => format!("{} still takes writes", report.name),
            None => "no member that answers takes writes".to_owned(),
        };
        return outage(Kind::NoStore, format!("The store does not answer, and {writes}"), "");
    }
    let Some(leader) = leader else {
        return outage(Kind::NoLeader, "There is no leader".to_owned(), "the cluster takes no writes");
    };
    if let Some(second) = list.members.iter().find(|member| member.is_second_primary) {
        return outage(
            Kind::TwoPrimaries,
            format!("{} takes writes, but {name} is the leader", second.name),
            "",
        );
    }
    let waits_for = report.filter(|it| it.waits).map_or("", |it| &it.because);
    let but = |what: &str| format!("{name} is the leader, but {what}");
    match report {
        _ if is_silent && list.pause => outage(
            Kind::NoWrites,
            but("it does not answer"),
            "no standby takes over, because the cluster is paused",
        ),
        _ if is_silent => {
            outage(Kind::NoWrites, but("it does not answer"), "if its host is gone, a standby takes over")
        }
        _ if !leader.is_running() => {
            outage(Kind::NoWrites, but(&format!("its PostgreSQL is {}", leader.state)), waits_for)
        }
        _ if is_read_only => outage(Kind::NoWrites, but("it takes no writes"), waits_for),
        Some(report) if !report.untested.is_empty() => outage(
            Kind::Untested,
            format!("{name} is the new primary, but clients must wait"),
            &report.untested,
        ),
        Some(report) if !report.stall.is_empty() => {
            outage(Kind::WritesHang, format!("{name} is the primary, but writes hang"), &report.stall)
        }
        Some(report) if report.failsafe => {
            Ok(format!("The store does not answer. {name} keeps taking writes in failsafe mode."))
        }
        _ if leader.role == MemberRole::StandbyLeader => {
            Ok(format!("{name} leads this standby cluster. It takes no writes."))
        }
        _ => Ok(format!("{name} is the primary and takes writes.")),
    }
}

fn member_findings(list: &MemberList) -> Vec<Finding> {
    let remedy = advice("start matriarch on its host, or run matriarchctl member remove", POD_ADVICE);
    let gone = |name| Kind::Gone.of(name).because(format!("{name} is gone"), remedy).into();
    let mut findings: Vec<Finding> = list.gone.iter().map(gone).collect();
    for member in list.members.iter().filter(|member| !list.gone.contains(&member.name)) {
        let (name, report) = (&member.name, list.report(&member.name));
        let mut add = |kind: Kind, fact: &str, rest: &str| {
            findings.push(kind.of(name).because(format!("{name} {fact}"), rest).into());
        };
        let lag = member.wal.replay.as_ref().and_then(|it| Some(it.0.as_ref()?.1)).unwrap_or_default();
        if list.silent.contains(name) {
            let start = advice("start matriarch on its host", POD_ADVICE);
            add(
                Kind::Silent,
                "does not answer",
                &format!("{start}, or fix the network connection to its REST port"),
            );
        } else if member.role != MemberRole::Leader && !member.gets_wal() {
            let fact = format!("does not stream ({})", member.state);
            add(Kind::NotStreaming, &fact, report.map_or("", |report| &report.because));
        } else if lag > MAX_LAG && report.is_none() {
            add(Kind::Lag, "lags", "");
        } else if let Some(report) = report.filter(|it| it.waits && member.retrying.is_empty())
            && member.role == MemberRole::StandbyLeader
        {
            // The table looks the same if its partner takes no writes either.
            add(Kind::Waits, "waits", &report.because);
        }
        // A member that answers has this among its retries, with the remedy.
        if let (Some(cause), None) = (&member.unfit, report) {
            add(Kind::Unfit, "is unfit", cause);
        }
        if member.restart.pending {
            add(
                Kind::PendingRestart,
                "must be restarted",
                "it has new settings, or a new version of PostgreSQL",
            );
        }
        findings.extend(member.retrying.iter().map(|retry| Finding {
            kind: retry.kind,
            subject: retry.subject.clone(),
            fact: match retry.kind {
                Kind::Unfit => format!("{name} is unfit"),
                _ => format!("{name} cannot {}", retry.what),
            },
            text: format!("{name} {retry}"),
            help: None,
        }));
        findings.extend(report.iter().flat_map(|report| &report.problems).cloned().map(Finding::from));
    }
    findings
}

fn cluster_problems(list: &MemberList) -> Vec<Problem> {
    let mut problems = list.problems.clone();
    let mut add = |kind: Kind, fact: &str, rest: &str| problems.push(Topic::from(kind).because(fact, rest));
    if !list.has_store {
        add(Kind::NoStore, "The store does not answer", "there is no failover, and the roles may be old");
    }
    if list.pause {
        add(Kind::Paused, "The cluster is paused", "there is no automatic failover");
    }
    let Some(leader) = list.leader().filter(|_| list.has_store) else { return problems };
    let has_replicas = replicas(list).next().is_some();
    if has_replicas && list.is_synchronous && replicas(list).all(|it| it.role == MemberRole::Replica) {
        add(Kind::NoSynchronousStandby, "There is no synchronous standby", "");
    }
    if has_replicas && replicas(list).all(|it| list.obstacle(&it.name).is_some_and(|why| !why.is_empty())) {
        add(Kind::NoCandidate, "No standby can take over now", "");
    }
    if list.report(&leader.name).is_some_and(|report| report.lacks_backups) {
        let place = advice("with matriarchctl edit-config", "in the values of the chart");
        add(
            Kind::NoBackups,
            "There are no backups, and WAL is not archived",
            &format!("set backup.repository {place}"),
        );
    }
    problems
}

/// Prints the start time, action, cause and solution, to follow the name of the member.
impl fmt::Display for Retrying {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = i64::try_from(self.since).ok().and_then(|since| Timestamp::from_second(since).ok());
        let since =
            since.unwrap_or_default().to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S");
        let times = if self.tries > 0 { format!(" ({} times)", self.tries) } else { String::new() };
        let cause = self.cause.trim_end_matches('.');
        if self.kind == Kind::Unfit {
            return write!(f, "is unfit: {cause}. Solution: {}", self.way_out);
        }
        write!(
            f,
            "has tried since {since}{times} to {}, without success: {cause}. Solution: {}",
            self.what, self.way_out
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::overview::MemberReport;

    fn cluster() -> MemberList {
        let replica = |name| json!({"name": name, "role": "replica", "state": "streaming"});
        let leader = json!({"name": "n1", "role": "leader", "state": "running"});
        MemberList { has_store: true, ..MemberList::from_json(&json!({"members": [leader, replica("n2")]})) }
    }

    fn report(name: &str) -> MemberReport {
        MemberReport { name: name.to_owned(), writable: name == "n1", ..MemberReport::default() }
    }

    fn judge(leader: MemberReport) -> Verdict {
        let mut list = cluster();
        list.add_answers(vec![leader, report("n2")], Vec::new());
        Verdict::of(&list)
    }

    #[test]
    fn a_member_that_is_gone_still_counts() {
        assert_eq!(judge(report("n1")).health, Health::Ok);
        let verdict = judge(MemberReport { gone: vec!["n3".to_owned()], ..report("n1") });
        assert_eq!(verdict.summary, "n1 is the primary and takes writes. 1 of 2 standbys follow it.");
        assert_eq!((verdict.health, verdict.brief()), (Health::Warning, vec!["n3 is gone"]));
    }

    #[test]
    fn a_member_is_gone_before_the_report_of_the_leader_says_so() {
        let mut list = MemberList { gone: vec!["db_3".to_owned()], ..cluster() };
        let leader = MemberReport { obstacles: [("db-3".to_owned(), None)].into(), ..report("n1") };
        list.add_answers(vec![leader, report("n2")], Vec::new());
        let verdict = Verdict::of(&list);
        assert_eq!((verdict.replicas, verdict.brief()), ((1, 2), vec!["db-3 is gone"]));
    }

    #[test]
    fn a_cluster_without_backups_is_not_ok() {
        let verdict = judge(MemberReport { lacks_backups: true, ..report("n1") });
        assert_eq!(verdict.health, Health::Warning);
        assert_eq!(verdict.brief(), ["There are no backups, and WAL is not archived"]);
    }

    #[test]
    fn a_pause_promises_no_failover() {
        let mut list = MemberList { pause: true, ..cluster() };
        list.add_answers(vec![report("n2")], vec!["n1".to_owned()]);
        assert!(Verdict::of(&list).summary.contains("no standby takes over, because the cluster is paused"));
    }

    #[test]
    fn the_last_member_does_not_stream() {
        let mut list = MemberList { has_store: false, ..cluster() };
        list.add_answers(vec![report("n2")], vec!["n1".to_owned()]);
        let verdict = Verdict::of(&list);
        assert_eq!((verdict.health, verdict.replicas), (Health::Down, (0, 1)));
        assert_eq!(list.member("n2").unwrap().state.text(), "running");
    }
}
