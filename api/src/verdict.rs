//! Judges a cluster. `list`, `why`, `top`, `doctor`, the status page and the fleet view all show this verdict.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use matriarch_dcs::MemberRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::member_list::{ListedMember, MemberList};
use crate::status::Retrying;

/// A replica lags if it lacks more bytes than this, as in the alerts.
const MAX_LAG: u64 = 100_000_000;
const CANNOT_WRITE: &str = "See Troubleshooting: The application cannot write.";
const POD_ADVICE: &str = "check its pod with kubectl describe and kubectl logs";
const REPLICA_DOWN: &str = "See Troubleshooting: A standby is lagging or down.";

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

/// The state of a cluster, for people. Each text begins with the fact, and a colon or a second sentence follows with
/// the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// down, unknown, warning or ok.
    pub health: Health,
    /// Which member takes writes, and how many follow it.
    pub summary: String,
    /// What a person should look at.
    pub problems: Vec<String>,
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
        let mut problems = member_problems(list);
        problems.extend(cluster_problems(list));
        let (health, summary) = match writer(list) {
            Err(outage) => (Health::Down, outage),
            Ok(writer) => {
                let health = if problems.is_empty() { Health::Ok } else { Health::Warning };
                match replicas {
                    (_, 0) => (health, format!("{writer} There are no standbys.")),
                    (well, all) => (health, format!("{writer} {well} of {all} standbys follow it.")),
                }
            }
        };
        Self { health, summary, problems, replicas }
    }

    /// Returns only the facts, for a table with one row for each cluster.
    #[must_use]
    pub fn brief(&self) -> Vec<&str> {
        if self.health == Health::Unknown {
            return vec![&self.summary];
        }
        let outage = (self.health == Health::Down).then_some(&self.summary);
        let texts = outage.into_iter().chain(&self.problems);
        texts
            .filter_map(|text| Some(text.split(". ").next()?.split(": ").next()?.trim_end_matches('.')))
            .collect()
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
fn writer(list: &MemberList) -> Result<String, String> {
    let leader = list.leader();
    let report = leader.and_then(|leader| list.report(&leader.name));
    let is_silent = leader.is_some_and(|leader| list.silent.contains(&leader.name));
    let is_read_only = leader.is_some_and(|leader| leader.role == MemberRole::Leader)
        && report.is_some_and(|it| !it.writable);
    if !list.has_store && (leader.is_none() || is_silent || is_read_only) {
        let writes = match list.reports.iter().find(|report| report.writable) {
            Some(report) => format!("{} still takes writes", report.name),
            None => "no member that answers takes writes".to_owned(),
        };
        return Err(format!(
            "The store does not answer, and {writes}. See Troubleshooting: The store is down."
        ));
    }
    let Some(leader) = leader else {
        return Err(format!("There is no leader: the cluster takes no writes. {CANNOT_WRITE}"));
    };
    let name = &leader.name;
    if let Some(second) = list.members.iter().find(|member| member.is_second_primary) {
        return Err(format!(
            "{} takes writes, but {name} is the leader. See Troubleshooting: Two primaries (split brain).",
            second.name
        ));
    }
    match report {
        _ if is_silent && list.pause => Err(format!(
            "{name} is the leader, but it does not answer. No standby takes over, because the cluster is paused. \
             {CANNOT_WRITE}"
        )),
        _ if is_silent => Err(format!(
            "{name} is the leader, but it does not answer. If its host is gone, a standby takes over. {CANNOT_WRITE}"
        )),
        _ if !leader.is_running() => {
            Err(format!("{name} is the leader, but its PostgreSQL is {}. {CANNOT_WRITE}", leader.state))
        }
        _ if is_read_only => Err(format!("{name} is the leader, but it takes no writes. {CANNOT_WRITE}")),
        Some(report) if !report.untested.is_empty() => {
            Err(format!("{name} is the new primary, but clients must wait: {}.", report.untested))
        }
        Some(report) if !report.stall.is_empty() => Err(format!(
            "{name} is the primary, but writes hang: {}. See Troubleshooting: The application hangs.",
            report.stall
        )),
        Some(report) if report.failsafe => {
            Ok(format!("The store does not answer. {name} keeps taking writes in failsafe mode."))
        }
        _ if leader.role == MemberRole::StandbyLeader => {
            Ok(format!("{name} leads this standby cluster. It takes no writes."))
        }
        _ => Ok(format!("{name} is the primary and takes writes.")),
    }
}

fn member_problems(list: &MemberList) -> Vec<String> {
    let gone = |name| {
        format!(
            "{name} is gone: {}. {REPLICA_DOWN}",
            matriarch_config::advice(
                "start matriarch on its host, or run matriarchctl member remove",
                POD_ADVICE
            )
        )
    };
    let mut problems: Vec<String> = list.gone.iter().map(gone).collect();
    for member in list.members.iter().filter(|member| !list.gone.contains(&member.name)) {
        let (name, report) = (&member.name, list.report(&member.name));
        let lag = member.wal.replay.as_ref().and_then(|it| Some(it.0.as_ref()?.1)).unwrap_or_default();
        let is_standby = member.role != MemberRole::Leader;
        if list.silent.contains(name) {
            problems.push(format!(
                "{name} does not answer: {}, or fix the network connection to its REST port.",
                matriarch_config::advice("start matriarch on its host", POD_ADVICE)
            ));
        } else if is_standby && !member.gets_wal() {
            let because = report.map_or(REPLICA_DOWN, |report| &report.because);
            problems.push(format!("{name} does not stream ({}): {because}", member.state));
        } else if lag > MAX_LAG && report.is_none() {
            problems.push(format!("{name} lags. {REPLICA_DOWN}"));
        } else if member.role == MemberRole::StandbyLeader && member.retrying.is_empty() {
            // The table looks the same if its partner takes no writes either.
            problems.extend(report.filter(|it| it.waits).map(|it| format!("{name} waits: {}", it.because)));
        }
        // A member that answers has this among its retries, with the way out.
        if let (Some(cause), None) = (&member.unfit, report) {
            problems.push(format!("{name} is unfit: {cause}."));
        }
        problems.extend(member.retrying.iter().map(|retry| format!("{name} {retry}")));
        problems.extend(report.iter().flat_map(|report| report.warnings.clone()));
        if member.restart.pending {
            problems.push(format!(
                "{name} must be restarted: it has new settings, or a new version of PostgreSQL."
            ));
        }
    }
    problems
}

fn cluster_problems(list: &MemberList) -> Vec<String> {
    let mut problems = list.warnings.clone();
    if !list.has_store {
        problems.push(
            "The store does not answer: there is no failover, and the roles may be old. See Troubleshooting: The store \
             is down."
                .to_owned(),
        );
    }
    if list.pause {
        problems.push("The cluster is paused: there is no automatic failover.".to_owned());
    }
    let Some(leader) = list.leader().filter(|_| list.has_store) else { return problems };
    let has_replicas = replicas(list).next().is_some();
    if has_replicas && list.is_synchronous && replicas(list).all(|it| it.role == MemberRole::Replica) {
        problems.push(format!("There is no synchronous standby. {REPLICA_DOWN}"));
    }
    if has_replicas && replicas(list).all(|it| list.obstacle(&it.name).is_some_and(|why| !why.is_empty())) {
        problems.push(
            "No standby can take over now. See Troubleshooting: It did not fail over. Why not?".to_owned(),
        );
    }
    if list.report(&leader.name).is_some_and(|report| report.lacks_backups) {
        problems.push(format!(
            "There are no backups, and WAL is not archived: set backup.repository {}.",
            matriarch_config::advice("with matriarchctl edit-config", "in the values of the chart")
        ));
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
        if self.what == Self::BE_FIT {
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
    fn a_cluster_without_backups_is_not_ok() {
        let verdict = judge(MemberReport { lacks_backups: true, ..report("n1") });
        assert_eq!(verdict.health, Health::Warning);
        assert_eq!(verdict.brief(), ["There are no backups, and WAL is not archived"]);
    }

    #[test]
    fn a_pause_promises_no_failover() {
        let mut list = MemberList { pause: true, ..cluster() };
        list.add_answers(vec![report("n2")], vec!["n1".to_owned()]);
        assert!(Verdict::of(&list).summary.contains("No standby takes over, because the cluster is paused"));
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
