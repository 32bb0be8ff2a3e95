//! The cluster's members and their state, as in `GET /cluster`. Read from the store or from a
//! member's REST answer.

use std::collections::BTreeSet;

use matriarch_config::Tags;
use matriarch_dcs::{ClusterView, Initialize, ListedState, MemberRole, PostgresState, Reported, SystemId};
use serde_json::Value;

use crate::overview::{self, MemberReport};
use crate::problem::{Kind, Problem, Topic};
use crate::status::Retrying;

/// The members and state of a cluster.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct MemberList {
    /// The system identifier or another text for the title.
    pub identity: String,
    /// The members, sorted by name.
    pub members: Vec<ListedMember>,
    /// True if automatic failover is disabled.
    pub pause: bool,
    /// A scheduled switchover.
    pub switchover: Option<ScheduledSwitchover>,
    /// The phase of the open operation, as a sentence.
    pub operation: Option<String>,
    /// Unfinished work, and proxies that know only some members.
    pub problems: Vec<Problem>,
    /// True if the members were read from a store that answers.
    pub has_store: bool,
    /// True if commits should wait for a standby.
    pub is_synchronous: bool,
    /// Earlier members that have no record now, and were not removed.
    pub gone: Vec<String>,
    /// What the members that run matriarch say about themselves. Empty if they were not asked.
    pub reports: Vec<MemberReport>,
    /// The members that were asked, and did not answer.
    pub silent: Vec<String>,
}

/// A scheduled switchover.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScheduledSwitchover {
    /// The time, as ISO 8601.
    pub at: String,
    /// The current leader.
    pub from: Option<String>,
    /// The new leader.
    pub to: Option<String>,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListedMember {
    /// The name.
    pub name: String,
    /// The role in the cluster.
    pub role: Reported<MemberRole>,
    /// The replication state, or the member's state if there is none.
    pub state: Reported<ListedState>,
    /// The REST URL, ending in `/patroni`.
    pub api_url: Option<String>,
    /// The host of its PostgreSQL.
    pub host: Option<String>,
    /// The port of its PostgreSQL.
    pub port: Option<u16>,
    /// The timeline.
    pub timeline: Option<u32>,
    /// Restarts that are needed or scheduled.
    pub restart: ListedRestart,
    /// The site.
    pub site: Option<String>,
    /// The tags.
    pub tags: Tags,
    /// The WAL positions and their lags.
    pub wal: ListedWal,
    /// The progress while it copies another member. Only the member itself knows this.
    pub copying: Option<String>,
    /// How warm its cache is. Only the member itself knows this.
    pub warmth: Option<crate::status::Warmth>,
    /// The address of the PgBouncer that its daemon runs, according to its record.
    pub pool: Option<matriarch_config::Address>,
    /// Actions that fail repeatedly. Only the member itself knows this.
    pub retrying: Vec<Retrying>,
    /// True if it says itself that it is a primary, although it is not the leader.
    pub is_second_primary: bool,
    /// Why it is unfit, according to its record.
    pub unfit: Option<String>,
    /// The disk space of old data directories, in bytes.
    pub old_data: u64,
}

/// Restarts that are needed or scheduled.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListedRestart {
    /// True if a restart is pending.
    pub pending: bool,
    /// The reasons: parameter, old value, new value.
    pub reasons: Vec<(String, String, String)>,
    /// A scheduled restart: its time, and the version below which it happens.
    pub scheduled: Option<(String, Option<String>)>,
}

/// The WAL positions and their lags.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListedWal {
    /// The received position and its lag; `None` for the leader.
    pub receive: Option<LsnAndLag>,
    /// The replayed position and its lag.
    pub replay: Option<LsnAndLag>,
    /// The higher of both positions.
    pub position: Option<LsnAndLag>,
}

/// A WAL position and its lag behind the leader. `None` inside means "unknown".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LsnAndLag(pub Option<(String, u64)>);

impl ListedMember {
    /// True if this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role.is_any_of(&[MemberRole::Leader, MemberRole::StandbyLeader])
    }

    /// True if it is a standby that streams, or reads the archive.
    #[must_use]
    pub fn gets_wal(&self) -> bool {
        matches!(self.state.known(), Some(ListedState::Replication(_)))
    }

    /// True if it is a standby that streams.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.state == ListedState::Replication(matriarch_dcs::ReplicationState::Streaming)
    }

    /// True if its server answers queries.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.gets_wal() || self.state == ListedState::Postgres(PostgresState::Running)
    }
}

impl MemberList {
    /// Reads the members from the store's records.
    #[must_use]
    pub fn from_view(view: &ClusterView) -> Self {
        let half_removed = view
            .removed
            .keys()
            .filter(|name| view.members.contains_key(*name) && view.open_operation().is_none())
            .map(|name| {
                let remedy = format!("run matriarchctl member remove {name}");
                Kind::UnfinishedRemoval
                    .of(name)
                    .because(format!("The removal of {name} is not finished"), &remedy)
            });
        let documents = crate::documents::members(view).members;
        let members = documents.iter().zip(view.members.values()).map(|(document, record)| {
            let mut member = entry_from_json(&serde_json::to_value(document).unwrap_or_default());
            member.pool.clone_from(&record.pool);
            member.old_data = record.data_dir.old_data;
            member.unfit = record.unfit.as_ref().map(ToString::to_string);
            // `/cluster` calls a member with an unknown role a replica, as Patroni does.
            if member.role == MemberRole::Replica
                && let Reported::Other(role) = &record.role
                && !role.is_empty()
            {
                member.role = Reported::Other(role.clone());
            }
            member
        });
        Self {
            identity: match view.initialize {
                Initialize::Absent => "uninitialized".to_owned(),
                Initialize::Running => "initializing".to_owned(),
                Initialize::Done(SystemId(id)) => id.to_string(),
                Initialize::Invalid => "invalid".to_owned(),
            },
            members: members.collect(),
            pause: view.modes().pause,
            has_store: true,
            is_synchronous: view.modes().is_synchronous() && !view.modes().standby_cluster,
            gone: slots_without_member(view),
            reports: Vec::new(),
            silent: Vec::new(),
            problems: view
                .upgrade
                .iter()
                .filter_map(matriarch_dcs::MajorUpgrade::reminder)
                .map(|cause| Topic::from(Kind::UnfinishedUpgrade).because(cause, ""))
                .chain(half_removed)
                .collect(),
            operation: view.open_operation().map(ToString::to_string),
            switchover: view.failover.as_ref().and_then(|failover| {
                let request = &failover.value;
                request.scheduled_at.as_ref().map(|at| ScheduledSwitchover {
                    at: crate::wall_clock::schedule(at).map_or_else(|_| at.clone(), |(_, text)| text),
                    from: request.leader.clone(),
                    to: request.target(),
                })
            }),
        }
    }

    /// Reads a member's answer to `GET /cluster`, which does not contain `identity`.
    #[must_use]
    pub fn from_json(body: &Value) -> Self {
        let text = |value: &Value, key: &str| value.get(key).and_then(Value::as_str).map(str::to_owned);
        let members = body.get("members").and_then(Value::as_array);
        Self {
            identity: "store unreachable".to_owned(),
            members: members.into_iter().flatten().map(entry_from_json).collect(),
            pause: body.get("pause").and_then(Value::as_bool).unwrap_or(false),
            switchover: body.get("scheduled_switchover").and_then(|request| {
                Some(ScheduledSwitchover {
                    at: text(request, "at")?,
                    from: text(request, "from"),
                    to: text(request, "to"),
                })
            }),
            ..Self::default()
        }
    }

    /// Adds what the members have answered. Those that are gone get a row.
    pub fn add_answers(&mut self, reports: Vec<MemberReport>, silent: Vec<String>) {
        self.problems.extend(overview::differences_between(&reports));
        (self.reports, self.silent) = (reports, silent);
        let leader = self.leader().and_then(|leader| self.report(&leader.name));
        // A member knows their names, and the store only those of their slots.
        if let Some(report) = leader.or(self.reports.first()) {
            let mut gone = report.gone.clone();
            // That report may be older than the records.
            for slot in &self.gone {
                let mut names = self.reports.iter().flat_map(|it| it.gone.iter().chain(it.obstacles.keys()));
                let name = names.find(|name| slot_of(name) == *slot).filter(|name| !gone.contains(name));
                gone.extend(name.cloned());
            }
            self.gone = gone;
        }
        self.gone.retain(|name| self.members.iter().all(|member| member.name != *name));
        let has_leader = self.leader().is_some_and(|leader| !self.silent.contains(&leader.name));
        for member in &mut self.members {
            if let Some(report) = self.reports.iter().find(|report| report.name == member.name) {
                member.retrying.clone_from(&report.retrying);
                member.is_second_primary |= report.writable && !member.is_leader();
            }
            // Postgres notices a dead host only after `wal_receiver_timeout`.
            let has_sender = self.reports.iter().any(|report| report.standbys.contains(&member.name));
            if member.is_streaming() && !(self.has_store || has_leader || has_sender) {
                member.state = ListedState::Postgres(PostgresState::Running).into();
            }
        }
        let row = |name: &String| ListedMember {
            name: name.clone(),
            role: "unknown".into(),
            state: "gone".into(),
            ..ListedMember::default()
        };
        self.members.extend(self.gone.iter().map(row));
        self.members.sort_by(|one, other| one.name.cmp(&other.name));
    }

    /// Returns what this member says about itself.
    #[must_use]
    pub fn report(&self, name: &str) -> Option<&MemberReport> {
        self.reports.iter().find(|report| report.name == name)
    }

    /// Returns what keeps a member from leading: `Some("")` if there is nothing, `None` if it is not known. Its own
    /// answer comes first, because only it knows the problems of its host.
    #[must_use]
    pub fn obstacle(&self, name: &str) -> Option<&str> {
        if self.silent.iter().any(|silent| silent == name) {
            return None;
        }
        let leader = self.leader().and_then(|leader| self.report(&leader.name));
        let told =
            [self.report(name), leader.or(self.reports.first())].map(|report| report?.obstacles.get(name));
        let cause = told.into_iter().flatten().find_map(Option::as_deref);
        cause.or(told.iter().any(Option::is_some).then_some(""))
    }

    /// Returns the leader.
    #[must_use]
    pub fn leader(&self) -> Option<&ListedMember> {
        self.members.iter().find(|member| member.is_leader())
    }

    /// Checks that a member is in this site.
    ///
    /// # Errors
    /// If none is. The message names the sites.
    pub fn require_site(&self, cluster: &str, site: &str) -> anyhow::Result<()> {
        let sites: BTreeSet<&str> = self.members.iter().filter_map(|member| member.site.as_deref()).collect();
        let known = match sites.is_empty() {
            true => "no member has the key site".to_owned(),
            false => format!("members run in {}", Vec::from_iter(sites.iter().copied()).join(", ")),
        };
        anyhow::ensure!(
            sites.contains(site),
            "Site {site} does not exist in cluster {cluster}, so nothing there could take over in a disaster: {known}"
        );
        Ok(())
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&ListedMember> {
        self.members.iter().find(|member| member.name == name)
    }
}

/// Returns the slots that the leader keeps for members without a record. Empty if a name has other characters than
/// those that the name of its slot shows.
fn slots_without_member(view: &ClusterView) -> Vec<String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let names = || view.members.keys().chain(view.removed.keys()).map(|name| name.as_str());
    if !names().all(|name| name.chars().all(is_plain)) {
        return Vec::new();
    }
    let slots: Vec<String> = names().map(slot_of).collect();
    view.status.retain_slots.iter().filter(|slot| !slots.contains(slot)).cloned().collect()
}

/// Returns the slot of a member with a plain name.
fn slot_of(name: &str) -> String {
    name.to_lowercase().replace(['-', '.'], "_")
}

fn scheduled_restart(value: &Value) -> Option<(String, Option<String>)> {
    let schedule = value.get("schedule")?.as_str()?.to_owned();
    Some((schedule, value.get("postgres_version").and_then(Value::as_str).map(str::to_owned)))
}

fn entry_from_json(member: &Value) -> ListedMember {
    let text = |key: &str| member.get(key).and_then(Value::as_str).map(str::to_owned);
    let lsn_and_lag = |prefix: &str| {
        let lsn = member.get(format!("{prefix}lsn"))?.as_str()?.to_owned();
        let lag = member.get(format!("{prefix}lag")).and_then(Value::as_u64);
        Some(LsnAndLag((lsn != "unknown").then_some((lsn, lag.unwrap_or_default()))))
    };
    let reasons = member.get("pending_restart_reason").and_then(Value::as_object);
    ListedMember {
        name: text("name").unwrap_or_default(),
        role: text("role").unwrap_or_default().as_str().into(),
        state: text("state").unwrap_or_default().as_str().into(),
        api_url: text("api_url"),
        host: text("host").map(|host| host.to_lowercase()),
        site: text("site"),
        port: member.get("port").and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok()),
        timeline: member.get("timeline").and_then(Value::as_u64).and_then(|tl| u32::try_from(tl).ok()),
        restart: ListedRestart {
            pending: member.get("pending_restart") == Some(&Value::Bool(true))
                || reasons.is_some_and(|reasons| !reasons.is_empty()),
            reasons: reasons
                .into_iter()
                .flatten()
                .map(|(parameter, change)| {
                    let side = |key| change.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
                    (parameter.clone(), side("old_value"), side("new_value"))
                })
                .collect(),
            scheduled: member.get("scheduled_restart").and_then(scheduled_restart),
        },
        tags: Tags::of(member),
        wal: ListedWal {
            receive: lsn_and_lag("receive_"),
            replay: lsn_and_lag("replay_"),
            position: lsn_and_lag(""),
        },
        copying: None,
        warmth: None,
        pool: None,
        is_second_primary: false,
        old_data: 0,
        unfit: None,
        retrying: Vec::new(),
    }
}
