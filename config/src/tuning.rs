//! Derives the parameters of Postgres from the size of a host, and checks that a host's memory can hold its parameters
//! (docs/src/operate/settings.md#memory).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::ValueOrigin;
use crate::tree::YamlNode;
use crate::{NodeConfig, quantity, read};

const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;

/// The section of the node's file with the parameters that fit its host.
pub(crate) const DEFAULTS: &str = "matriarch.default_parameters";

/// The `archive_command` of a cluster without backups. It keeps nothing, but lets `archive_mode` be on, which cannot
/// be changed without a restart.
pub const NO_ARCHIVE: &str = "true # no backups are set up";

/// The comment above each generated parameter.
pub(crate) const COMMENTS: [(&str, &str); 17] = [
    ("shared_buffers", "A quarter of the memory. The kernel's cache uses the rest."),
    ("effective_cache_size", "Three quarters of the memory. It only guides the planner."),
    ("work_mem", "For each sort or hash: another quarter, shared by two in each of 100 sessions."),
    ("maintenance_work_mem", "For VACUUM and CREATE INDEX: a sixteenth of the memory, at most 1GB."),
    ("max_wal_size", "A twentieth of the disk, at most the memory and 16GB. More means fewer checkpoints."),
    ("min_wal_size", "An eighth of that stays allocated for reuse."),
    ("wal_compression", "A new primary writes each page that it reads into the WAL, for its hint bits."),
    ("max_parallel_workers", "One for each core."),
    ("max_parallel_workers_per_gather", "One query may use half of the cores, at most 4."),
    ("max_parallel_maintenance_workers", "The same for CREATE INDEX and VACUUM."),
    ("autovacuum_max_workers", "One for every four cores, from 3 to 8."),
    ("shared_preload_libraries", "Statement statistics, for matriarchctl activity."),
    ("pg_stat_statements.track_utility", "Statements such as ALTER ROLE can contain passwords."),
    ("log_min_duration_statement", "Slower statements are logged."),
    ("log_parameter_max_length", "Their parameters are not logged, because they may contain secrets."),
    ("archive_mode", "On from the start, so that backups need no restart."),
    ("archive_command", "Keeps nothing. The setting backup.repository replaces it."),
];

/// What one member may use of its host or container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSize {
    /// Its memory, in bytes.
    pub memory: u64,
    /// The number of its cores.
    pub cores: u64,
    /// The size of the file system of its data directory, in bytes.
    pub disk: u64,
    /// True if the library `pg_stat_statements` is installed. Postgres does not start if it cannot load one.
    pub has_statement_statistics: bool,
    /// True if Postgres can compress its WAL with LZ4.
    pub has_lz4: bool,
}

impl HostSize {
    /// Returns the section [`DEFAULTS`] for this host.
    pub(crate) fn parameters(&self) -> YamlNode {
        let Self { memory, cores, disk, .. } = *self;
        let wal = (disk / 20).min(memory).clamp(64 * MB, 16 * GB);
        let mut all = vec![
            ("shared_buffers", size((memory / 4).max(16 * MB))),
            ("effective_cache_size", size((memory / 4 * 3).max(16 * MB))),
            ("work_mem", size((memory / 4 / 200).clamp(2 * MB, 256 * MB))),
            ("maintenance_work_mem", size((memory / 16).clamp(8 * MB, GB))),
            ("max_wal_size", size(wal)),
            ("min_wal_size", size((wal / 8).max(32 * MB))),
        ];
        all.extend(self.has_lz4.then(|| ("wal_compression", "lz4".to_owned())));
        all.extend([
            ("max_parallel_workers", cores.min(1024).to_string()),
            ("max_parallel_workers_per_gather", (cores / 2).min(4).to_string()),
            ("max_parallel_maintenance_workers", (cores / 2).min(4).to_string()),
            ("autovacuum_max_workers", (cores / 4).clamp(3, 8).to_string()),
        ]);
        if self.has_statement_statistics {
            all.push(("shared_preload_libraries", "pg_stat_statements".to_owned()));
            all.push(("pg_stat_statements.track_utility", "off".to_owned()));
        }
        all.extend([
            ("log_min_duration_statement", "1s".to_owned()),
            ("log_parameter_max_length", "0".to_owned()),
            ("archive_mode", "on".to_owned()),
            ("archive_command", NO_ARCHIVE.to_owned()),
        ]);
        let mut section = YamlNode::empty();
        for (name, value) in all {
            let value = value.parse::<u64>().map_or_else(|_| Value::from(value.as_str()), Value::from);
            section.set(name, YamlNode::from_json(&value, &ValueOrigin::Document));
        }
        section
    }
}

/// Writes a size for Postgres, rounded down to megabytes.
fn size(bytes: u64) -> String {
    if bytes.is_multiple_of(GB) { format!("{}GB", bytes / GB) } else { format!("{}MB", bytes / MB) }
}

/// The parameters that decide how much memory Postgres needs: name, unit and default.
const MEMORY_PARAMETERS: [(&str, &str, f64); 4] = [
    ("shared_buffers", "8kB", 16384.0),
    ("work_mem", "kB", 4096.0),
    ("maintenance_work_mem", "kB", 65536.0),
    ("max_connections", "", 100.0),
];
/// The private memory of an idle session.
const SESSION_SIZE: u64 = 2 * MB;

/// The memory of a member, and what its own file says about the use of it. Its record has this, so that a change of
/// the cluster's settings can be checked for all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberMemory {
    /// The memory of its host or container, in bytes.
    pub bytes: u64,
    /// The parameters of its file that override those of the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    overrides: BTreeMap<String, String>,
    /// The parameters of its file that those of the cluster override.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    defaults: BTreeMap<String, String>,
}

/// The memory that Postgres needs with some settings, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryNeed {
    /// `shared_buffers`.
    pub buffers: u64,
    /// `max_connections`.
    pub sessions: u64,
    work: u64,
    maintenance: u64,
}

impl MemoryNeed {
    /// Returns the sum, if all sessions are open, a tenth of them sorts, and one index is built. More is possible, but
    /// a check of the worst case would refuse most settings in use.
    #[must_use]
    pub fn total(&self) -> u64 {
        let sorts = self.work.saturating_mul(self.sessions.div_ceil(10));
        let parts = [self.buffers, self.sessions.saturating_mul(SESSION_SIZE), sorts, self.maintenance];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

impl MemberMemory {
    /// Reads the parameters from the file of a node that has this many bytes.
    #[must_use]
    pub fn new(bytes: u64, node: &NodeConfig) -> Self {
        let mut overrides = memory_parameters(&node.postgresql.section, "");
        overrides.retain(|name, _| !crate::managed_parameters::is_managed(name));
        let mut defaults = node.default_parameters.clone();
        defaults.retain(|name, _| is_memory_parameter(name));
        Self { bytes, overrides, defaults }
    }

    /// Returns the same member in a container of another size, whose defaults are generated anew.
    #[must_use]
    pub fn resized(&self, bytes: u64) -> Self {
        let size =
            HostSize { memory: bytes, cores: 1, disk: 0, has_statement_statistics: false, has_lz4: false };
        let generated = size.parameters();
        let entries = generated.entries().iter().filter(|entry| is_memory_parameter(&entry.key));
        let defaults =
            entries.filter_map(|entry| Some((entry.key.clone(), entry.node.as_text()?.to_owned())));
        Self { bytes, overrides: self.overrides.clone(), defaults: defaults.collect() }
    }

    /// Returns what this member needs as the primary, with the cluster's settings in `document`.
    #[must_use]
    pub fn need(&self, document: &Value) -> MemoryNeed {
        let shared = memory_parameters(&YamlNode::from_json(document, &ValueOrigin::Document), "postgresql.");
        let [buffers, work, maintenance, sessions] = MEMORY_PARAMETERS.map(|(name, unit, default)| {
            let text = [&self.overrides, &shared, &self.defaults].into_iter().find_map(|all| all.get(name));
            text.and_then(|text| quantity::in_unit(text, unit)).unwrap_or(default) as u64
        });
        MemoryNeed {
            buffers: buffers.saturating_mul(8192),
            sessions,
            work: work.saturating_mul(1024),
            maintenance: maintenance.saturating_mul(1024),
        }
    }

    /// Returns why the member `name` cannot hold the settings in `document`, and what to do.
    #[must_use]
    pub fn objection(&self, name: &str, document: &Value) -> Option<String> {
        let need = self.need(document);
        (need.total() > self.bytes).then(|| {
            format!(
                "{name} has {} of memory, but needs {} for shared_buffers {}, max_connections {}, work_mem {} and \
                 maintenance_work_mem {}: lower one of them",
                size(self.bytes),
                size(need.total()),
                size(need.buffers),
                need.sessions,
                size(need.work.next_multiple_of(MB)),
                size(need.maintenance.next_multiple_of(MB)),
            )
        })
    }
}

fn is_memory_parameter(name: &str) -> bool {
    MEMORY_PARAMETERS.iter().any(|(known, ..)| *known == name)
}

/// Returns the [`MEMORY_PARAMETERS`] of a primary from the sections that begin with `prefix`.
fn memory_parameters(tree: &YamlNode, prefix: &str) -> BTreeMap<String, String> {
    let sections =
        ["parameters", "parameters_primary"].map(|name| read::texts(tree, &format!("{prefix}{name}")));
    let all = sections.into_iter().flatten().map(|(name, value)| (name.to_ascii_lowercase(), value));
    all.filter(|(name, _)| is_memory_parameter(name)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(memory: u64) -> MemberMemory {
        let host =
            HostSize { memory, cores: 2, disk: 100 * GB, has_statement_statistics: true, has_lz4: true };
        let mut tree = YamlNode::empty();
        tree.put("parameters", host.parameters());
        MemberMemory { bytes: memory, overrides: BTreeMap::new(), defaults: memory_parameters(&tree, "") }
    }

    #[test]
    fn each_host_holds_its_own_parameters_and_postgres_accepts_them() {
        for memory in [512 * MB, GB, 23 * GB, 2048 * GB] {
            assert_eq!(member(memory).objection("n1", &json!({})), None);
            for (cores, disk) in [(1, 200 * MB), (384, 1 << 50)] {
                for entry in (HostSize { memory, cores, disk, has_statement_statistics: true, has_lz4: true })
                    .parameters()
                    .entries()
                {
                    let (name, value) = (entry.key.as_str(), entry.node.as_text().unwrap_or_default());
                    assert_eq!(crate::postgres_parameters::refusal(name, value), None, "{name} = {value}");
                    assert!(COMMENTS.iter().any(|(commented, _)| *commented == name), "{name}");
                }
            }
        }
    }

    #[test]
    fn a_setting_of_the_cluster_counts_unless_the_file_overrides_it() {
        let with = |parameters: Value| json!({"postgresql": {"parameters": parameters}});
        let (mut small, large) = (member(GB), with(json!({"Shared_Buffers": "2GB"})));
        assert!(small.objection("n1", &large).is_some_and(|why| why.starts_with("n1 has 1GB of memory")));
        assert_eq!(member(8 * GB).objection("n2", &large), None);
        for parameters in [json!({"work_mem": "100MB"}), json!({"max_connections": 1000})] {
            assert!(small.objection("n1", &with(parameters)).is_some());
        }
        small.overrides.insert("shared_buffers".to_owned(), "256MB".to_owned());
        assert_eq!(small.objection("n1", &large), None);
    }
}
