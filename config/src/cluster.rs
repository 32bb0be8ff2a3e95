//! The shared settings of a cluster: the key `config` in the store (Patroni's dynamic
//! configuration).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::check::{self, CheckedDocument, DocumentKind};
use crate::followers::{Follower, Followers};
use crate::problem::{Problem, Severity, ValueOrigin};
use crate::tree::YamlNode;
use crate::{
    ClusterSwitchover, CrossSite, DATABASE_MEMBERS, Generations, PermanentSlot, STRICT_MEMBERS, SlotMatcher,
    StandbyCluster, StoreConfig,
};
use crate::{backup, change, check_postgresql, declarations, load, quantity, read, slots, standby, timing};

/// The settings in force for the whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// How long the leader lease is valid without renewal (`ttl`, in seconds in the store).
    pub ttl: Duration,
    /// The longest time between two cycles of the main loop (`loop_wait`).
    pub loop_wait: Duration,
    /// Timeout for store operations other than renewals (`retry_timeout`).
    pub retry_timeout: Duration,
    /// When a failover happens, and which member may take over.
    #[serde(flatten)]
    pub failover: FailoverSettings,
    /// Number of rows in `history`. 0 keeps all (`max_timelines_history`).
    pub max_timelines_history: usize,
    /// Automatic failover is off, and operators manage the cluster (`pause`).
    pub pause: bool,
    /// Replication slots.
    #[serde(flatten)]
    pub slots: SlotSettings,
    /// Synchronous replication.
    #[serde(flatten)]
    pub synchronous: SynchronousSettings,
    /// The leader may continue without the store if a majority of the members agrees
    /// (`failsafe_mode`).
    pub failsafe_mode: bool,
    /// The source of a standby cluster (`standby_cluster`).
    pub standby_cluster: Option<StandbyCluster>,
    /// The cluster that takes over if this one is lost (`partner_cluster`). It has a host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partner_cluster: Option<StandbyCluster>,
    /// The other standby clusters that have made themselves known (`followers`).
    #[serde(default, skip_serializing_if = "Followers::is_empty")]
    pub followers: Followers,
    /// The promotions of this cluster and its partner (`generations`).
    #[serde(default, skip_serializing_if = "Generations::is_empty")]
    pub generations: Generations,
    /// `postgresql.use_pg_rewind`.
    pub use_pg_rewind: bool,
    /// Safety settings that cannot be read and have no last valid value. While there are any, the
    /// node must not become leader.
    pub unreadable: Vec<String>,
    /// The document in the store. It may contain passwords, so it is not serialized.
    #[serde(skip)]
    pub document: Value,
    /// The document with wrong values replaced by the last valid ones. Settings without a field
    /// above are read from here. It is not serialized.
    #[serde(skip)]
    pub in_force: Value,
}

/// When a failover happens, and which member may take over.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FailoverSettings {
    /// The maximum lag of a candidate, in bytes (`maximum_lag_on_failover`).
    #[serde(rename = "maximum_lag_on_failover")]
    pub maximum_lag: u64,
    /// How long a leader may take to start before a failover. Zero: immediate failover
    /// (`primary_start_timeout`).
    pub primary_start_timeout: Duration,
    /// How long a primary may take to stop during a demotion. Zero: no limit
    /// (`primary_stop_timeout`).
    pub primary_stop_timeout: Duration,
    /// How long candidates wait if a primary lost its lease but still sends WAL. Zero: they do not
    /// wait (`primary_race_backoff`).
    pub primary_race_backoff: Duration,
    /// How long the host of a leader must be silent before a synchronous standby may replace the
    /// leader although its lease is valid. Zero: always wait for the lease (`failure_timeout`).
    #[serde(default)]
    pub failure_timeout: Duration,
    /// Refuse candidates on an older timeline (`check_timeline`).
    pub check_timeline: bool,
    /// The site that gets the leader back in the maintenance window (`preferred_site`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred_site: Option<String>,
}

/// Replication slots.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SlotSettings {
    /// How long the slot of a missing member is kept (`member_slots_ttl`).
    #[serde(rename = "member_slots_ttl")]
    pub member_ttl: Duration,
    /// Slots on every node that can become leader, by name (`slots`).
    #[serde(rename = "slots", default)]
    pub permanent: BTreeMap<String, PermanentSlot>,
    /// Slots that matriarch must not drop (`ignore_slots`).
    #[serde(rename = "ignore_slots", default)]
    pub ignored: Vec<SlotMatcher>,
    /// `postgresql.use_slots`.
    #[serde(rename = "use_slots")]
    pub enabled: bool,
}

/// Synchronous replication.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SynchronousSettings {
    /// Which commits wait for standbys (`synchronous_mode`).
    #[serde(rename = "synchronous_mode")]
    pub mode: SynchronousMode,
    /// Commits wait even if no standby can confirm them (`synchronous_mode_strict`). If that is not set,
    /// `database_members` decides.
    #[serde(rename = "synchronous_mode_strict")]
    pub strict: bool,
    /// The members that count for strict mode, dead or alive (`database_members`). `None` if the cluster keeps no list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_members: Option<BTreeSet<String>>,
    /// How many standbys must confirm a commit, at least 1 (`synchronous_node_count`).
    #[serde(rename = "synchronous_node_count")]
    pub node_count: usize,
    /// The maximum lag of a synchronous standby, in bytes. `None`: no limit
    /// (`maximum_lag_on_syncnode`).
    #[serde(rename = "maximum_lag_on_syncnode")]
    pub maximum_lag: Option<u64>,
    /// The sites whose standbys confirm commits (`synchronous_cross_site`).
    #[serde(rename = "synchronous_cross_site", default)]
    pub cross_site: CrossSite,
}

/// Which commits wait for standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SynchronousMode {
    /// None: asynchronous replication.
    #[default]
    Off,
    /// Named standbys, chosen by priority.
    On,
    /// Any n of the listed standbys (quorum commit).
    Quorum,
}

/// Settings that must be readable before a node becomes leader.
const SAFETY: [&str; 8] = [
    "synchronous_mode",
    "synchronous_mode_strict",
    DATABASE_MEMBERS,
    "failsafe_mode",
    "synchronous_cross_site",
    "standby_cluster.host",
    "partner_cluster.host",
    "postgresql.pre_promote",
];

/// The `ttl` of a new cluster, in seconds (docs/src/concepts/failover.md).
const NEW_TTL: u64 = 10;
/// The same on the embedded store without synchronous replication. There a failover waits for the
/// lease, and the store elects its own leader in less than a second.
const NEW_SHORT_TTL: u64 = 3;

/// The `ttl` of a new cluster whose `bootstrap.dcs` sets no times, in seconds.
#[must_use]
pub fn new_cluster_ttl(is_embedded: bool, is_asynchronous: bool) -> u64 {
    if is_embedded && is_asynchronous { NEW_SHORT_TTL } else { NEW_TTL }
}

impl Default for ClusterConfig {
    /// The defaults for missing settings (as in Patroni).
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            loop_wait: Duration::from_secs(10),
            retry_timeout: Duration::from_secs(10),
            failover: FailoverSettings {
                maximum_lag: 1_048_576,
                primary_start_timeout: Duration::from_secs(300),
                primary_stop_timeout: Duration::ZERO,
                primary_race_backoff: Duration::ZERO,
                failure_timeout: Duration::from_secs(1),
                check_timeline: false,
                preferred_site: None,
            },
            max_timelines_history: 0,
            pause: false,
            slots: SlotSettings {
                member_ttl: Duration::from_secs(1800),
                permanent: BTreeMap::new(),
                ignored: Vec::new(),
                enabled: true,
            },
            synchronous: SynchronousSettings {
                mode: SynchronousMode::Off,
                strict: false,
                database_members: None,
                node_count: 1,
                maximum_lag: None,
                cross_site: CrossSite::Any,
            },
            failsafe_mode: false,
            standby_cluster: None,
            partner_cluster: None,
            followers: Followers::new(),
            generations: Generations::default(),
            use_pg_rewind: false,
            unreadable: Vec::new(),
            document: Value::Object(Map::new()),
            in_force: Value::Object(Map::new()),
        }
    }
}

impl ClusterConfig {
    /// Reads the document in the store. Wrong values are replaced by their defaults.
    #[must_use]
    pub fn from_document(document: &Value) -> (Self, Vec<Problem>) {
        // There is no last valid value. So every unreadable safety setting keeps the node from
        // becoming leader.
        let unknown = Self { unreadable: SAFETY.map(str::to_owned).to_vec(), ..Self::default() };
        Self::from_document_after(document, &unknown)
    }

    /// Reads the document after a restart. Wrong values are replaced by those of the saved copy
    /// `saved`. That copy may be too old for safety settings.
    #[must_use]
    pub fn from_document_since(document: &Value, saved: &Value) -> (Self, Vec<Problem>) {
        let good = Self { unreadable: SAFETY.map(str::to_owned).to_vec(), ..Self::from_document(saved).0 };
        Self::from_document_after(document, &good)
    }

    /// Reads a changed document. Wrong values are replaced by the last valid ones.
    #[must_use]
    pub fn from_document_after(document: &Value, last_good: &Self) -> (Self, Vec<Problem>) {
        if !document.is_object() {
            let found = "is not a JSON object, so nothing in it can be used";
            let advice = "the last good settings stay in force; repair it with matriarchctl edit-config";
            let problem = Problem::warning(&ValueOrigin::Document, "", found, advice);
            return (Self { document: document.clone(), ..last_good.clone() }, vec![problem]);
        }
        let mut tree = YamlNode::from_json(document, &ValueOrigin::Document);
        let CheckedDocument { mut problems, wrong, .. } =
            check::check(&tree, DocumentKind::Store, &load::methods(&tree));
        let good = YamlNode::from_json(&last_good.in_force, &ValueOrigin::Document);
        for path in &wrong {
            tree.replace_invalid(path, &good);
        }
        let mut config = Self::read(&tree);
        config.followers = Follower::read_all(document);
        config.generations = Generations::read(document);
        config.document = document.clone();
        config.in_force = tree.to_json();
        let is_wrong = |key: &&String| {
            let covers = |path: &String| *key == path || key.starts_with(&format!("{path}."));
            wrong.iter().map(|path| path.join(".")).any(|path| covers(&path))
        };
        config.unreadable = last_good.unreadable.iter().filter(is_wrong).cloned().collect();
        timing::adjust(&mut config, &tree, "", &mut problems);
        problems.extend(slots::problems(&tree).into_iter().map(Problem::as_warning));
        problems.extend(backup::problems(&tree).into_iter().map(Problem::as_warning));
        problems.extend(declarations::problems(&tree).into_iter().map(Problem::as_warning));
        (config, problems)
    }

    /// The switchover to the partner cluster, while this cluster is demoted for it.
    #[must_use]
    pub fn switchover(&self) -> Option<ClusterSwitchover> {
        self.standby_cluster.as_ref().and(self.partner_cluster.as_ref())?;
        ClusterSwitchover::read(&self.document)
    }

    /// Warns about a short `ttl`, if it causes problems with this store.
    #[must_use]
    pub fn short_ttl(&self, store: &StoreConfig) -> Option<Problem> {
        timing::short_ttl(self.ttl, store.is_embedded(), &ValueOrigin::Document, "ttl")
    }

    /// Returns known settings in `document` with invalid values. Such a document should not be
    /// written to the store.
    #[must_use]
    pub fn wrong_values(document: &Value) -> Vec<Problem> {
        let tree = YamlNode::from_json(document, &ValueOrigin::Document);
        let CheckedDocument { mut problems, .. } =
            check::check(&tree, DocumentKind::Bootstrap, &load::methods(&tree));
        problems.extend(slots::problems(&tree));
        problems.extend(backup::problems(&tree));
        problems.extend(declarations::problems(&tree));
        crate::pgbouncer::check(&tree, &mut problems);
        problems.extend(check_postgresql::problems(&tree, "postgresql"));
        problems.retain(|problem| problem.severity == Severity::Error);
        for problem in &mut problems {
            problem.path = problem.path.trim_start_matches("bootstrap.dcs.").to_owned();
        }
        problems
    }

    /// Returns the errors in `after` that are not in `before`. Check this before writing to the
    /// store, because nodes ignore invalid values.
    #[must_use]
    pub fn new_problem(before: &Value, after: &Value) -> Option<String> {
        let refusal =
            change::too_large(before, after).or_else(|| crate::command_settings::refusal(before, after));
        if refusal.is_some() {
            return refusal;
        }
        let read = |document: &Value| Self::from_document(document).0;
        if read(before).switchover().is_some_and(|switchover| switchover.wal_end.is_some())
            && let Self { standby_cluster: None, partner_cluster: Some(_), .. } = read(after)
        {
            return Some(
                "this cluster has handed over, so its partner may be taking writes: promote that one, or if it is lost, \
                 run matriarchctl edit-config -s partner_cluster= first"
                    .to_owned(),
            );
        }
        let errors = |document: &Value| {
            let mut problems = Self::wrong_values(document);
            // A node corrects this value, but the operator would count on a failover time that it never has.
            let is_unusable = |problem: &Problem| {
                problem.path == "failure_timeout" && problem.severity == Severity::Warning
            };
            problems.extend(
                Self::from_document(document)
                    .1
                    .into_iter()
                    .filter(is_unusable)
                    .map(|problem| Problem { severity: Severity::Error, ..problem }),
            );
            problems.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let known: BTreeSet<String> = errors(before).into_iter().collect();
        let new: Vec<String> = errors(after).into_iter().filter(|problem| !known.contains(problem)).collect();
        (!new.is_empty()).then(|| change::in_one_line(&new))
    }

    /// Reads a tree in which all values have the right type.
    pub(crate) fn read(tree: &YamlNode) -> Self {
        let default = Self::default();
        let seconds = |names: [&str; 2], default: Duration| {
            names.iter().find_map(|name| read::seconds(tree, name)).unwrap_or(default)
        };
        let flag = |name: &str, default: bool| read::boolean(tree, name, default);
        let history = read::integer(tree, "max_timelines_history").and_then(|n| usize::try_from(n).ok());
        let members: BTreeSet<String> = read::lines(tree, DATABASE_MEMBERS).into_iter().flatten().collect();

        Self {
            ttl: read::seconds(tree, "ttl").map_or(default.ttl, whole_seconds),
            loop_wait: read::seconds(tree, "loop_wait").unwrap_or(default.loop_wait),
            retry_timeout: read::seconds(tree, "retry_timeout").unwrap_or(default.retry_timeout),
            failover: FailoverSettings {
                maximum_lag: read::bytes(tree, "maximum_lag_on_failover")
                    .unwrap_or(default.failover.maximum_lag),
                primary_start_timeout: seconds(
                    ["primary_start_timeout", "master_start_timeout"],
                    default.failover.primary_start_timeout,
                ),
                primary_stop_timeout: seconds(
                    ["primary_stop_timeout", "master_stop_timeout"],
                    default.failover.primary_stop_timeout,
                ),
                primary_race_backoff: read::seconds(tree, "primary_race_backoff")
                    .unwrap_or(default.failover.primary_race_backoff),
                failure_timeout: read::seconds(tree, "failure_timeout")
                    .unwrap_or(default.failover.failure_timeout),
                check_timeline: flag("check_timeline", default.failover.check_timeline),
                preferred_site: read::text(tree, "preferred_site"),
            },
            max_timelines_history: history.unwrap_or(default.max_timelines_history),
            pause: flag("pause", default.pause),
            slots: SlotSettings {
                member_ttl: read::seconds(tree, "member_slots_ttl").unwrap_or(default.slots.member_ttl),
                permanent: slots::permanent(tree).0,
                ignored: slots::ignored(tree).0,
                enabled: flag("postgresql.use_slots", default.slots.enabled),
            },
            synchronous: SynchronousSettings {
                mode: synchronous_mode(tree),
                strict: flag("synchronous_mode_strict", members.len() >= STRICT_MEMBERS),
                database_members: read::lines(tree, DATABASE_MEMBERS).map(|_| members),
                node_count: read::integer(tree, "synchronous_node_count")
                    .and_then(|n| usize::try_from(n).ok())
                    .unwrap_or(default.synchronous.node_count)
                    .max(1),
                maximum_lag: read::bytes(tree, "maximum_lag_on_syncnode").filter(|limit| *limit > 0),
                cross_site: CrossSite::read(&read::text(tree, "synchronous_cross_site").unwrap_or_default()),
            },
            failsafe_mode: flag("failsafe_mode", default.failsafe_mode),
            standby_cluster: standby::read(tree, "standby_cluster"),
            partner_cluster: standby::read(tree, "partner_cluster").filter(|partner| partner.host.is_some()),
            use_pg_rewind: flag("postgresql.use_pg_rewind", default.use_pg_rewind),
            ..default
        }
    }

    /// The first document of a new cluster: `bootstrap.dcs`, with `ttl` and `failsafe_mode` if it
    /// does not set them.
    #[must_use]
    pub fn default_document(bootstrap_dcs: Option<&Value>, is_embedded: bool) -> Value {
        let mut document = bootstrap_dcs.cloned().filter(Value::is_object).unwrap_or_else(|| json!({}));
        let is_asynchronous = Self::from_document(&document).0.synchronous.mode == SynchronousMode::Off;
        // A `loop_wait` or `retry_timeout` of the operator would not fit into the short `ttl`.
        let has_timing = ["loop_wait", "retry_timeout"].iter().any(|key| document.get(key).is_some());
        let ttl = if has_timing { NEW_TTL } else { new_cluster_ttl(is_embedded, is_asynchronous) };
        if let Value::Object(map) = &mut document {
            for (key, value) in [("ttl", Value::from(ttl)), ("failsafe_mode", Value::Bool(true))] {
                if map.get(key).is_none_or(Value::is_null) {
                    map.insert(key.to_owned(), value);
                }
            }
        }
        document
    }
}

fn synchronous_mode(tree: &YamlNode) -> SynchronousMode {
    match read::text(tree, "synchronous_mode") {
        Some(text) if text.trim().eq_ignore_ascii_case("quorum") => SynchronousMode::Quorum,
        Some(text) if quantity::boolean(&text) == Some(true) => SynchronousMode::On,
        _ => SynchronousMode::Off,
    }
}

/// The modes of a cluster, for readers that need no other setting. This is much cheaper than a [`ClusterConfig`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClusterModes {
    /// `pause`.
    pub pause: bool,
    /// `failsafe_mode`.
    pub failsafe: bool,
    /// `synchronous_mode`. It is always off in a standby cluster.
    pub synchronous: SynchronousMode,
    /// True if `standby_cluster` names a source.
    pub standby_cluster: bool,
}

impl ClusterModes {
    /// Reads the modes from the dynamic configuration. An invalid value counts as off.
    #[must_use]
    pub fn read(document: Option<&Value>) -> Self {
        let mut tree = YamlNode::empty();
        for key in ["pause", "failsafe_mode", "synchronous_mode", "standby_cluster"] {
            if let Some(value) = document.and_then(|document| document.get(key)) {
                tree.put(key, YamlNode::from_json(value, &ValueOrigin::Document));
            }
        }
        let standby_cluster = standby::read(&tree, "standby_cluster").is_some();
        Self {
            pause: read::boolean(&tree, "pause", false),
            failsafe: read::boolean(&tree, "failsafe_mode", false),
            synchronous: if standby_cluster { SynchronousMode::Off } else { synchronous_mode(&tree) },
            standby_cluster,
        }
    }

    /// True if commits wait for standbys.
    #[must_use]
    pub fn is_synchronous(self) -> bool {
        self.synchronous != SynchronousMode::Off
    }
}

/// Rounds down to whole seconds, because leases have no fractions.
fn whole_seconds(ttl: Duration) -> Duration {
    Duration::from_secs(ttl.as_secs())
}
