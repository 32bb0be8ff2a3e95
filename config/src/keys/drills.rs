//! The keys of the dynamic configuration for the restore drills and the dumps.

use super::ConfigKey;
use super::dynamic::dynamic;
use crate::value_type::ValueType;

pub(super) const KEYS: &[ConfigKey] = &[
    dynamic("drill.enabled", ValueType::Bool, "on", "With off, a drill runs only on request."),
    dynamic(
        "drill.schedule",
        ValueType::Text,
        "0 6 * * 0",
        "When the newest backup is restored as a test, in the syntax of cron.",
    ),
    dynamic(
        "drill.directory",
        ValueType::Text,
        "",
        "Where a drill makes its copy. Without it, beside the data directory.",
    ),
    dynamic("drill.max_size", ValueType::Bytes(1), "", "How much disk space the copy of a drill may use."),
    dynamic(
        "drill.max_duration",
        ValueType::Seconds(1),
        "15min",
        "A drill is aborted if its restore or its checks take longer than this. Without drill.schedule, 24h.",
    ),
    dynamic(
        "drill.max_loss",
        ValueType::Seconds(1),
        "5min",
        "A drill fails if a write takes longer than this to reach the archive.",
    ),
    dynamic("drill.amcheck", ValueType::Bool, "on", "A drill checks all tables and indexes with pg_amcheck."),
    dynamic(
        "drill.database",
        ValueType::Text,
        "",
        "The database of the next three checks. Without it, postgresql.database.",
    ),
    dynamic(
        "drill.queries",
        ValueType::Texts,
        "",
        "Queries for the copy, each with the answer that psql -At must print.",
    ),
    dynamic(
        "drill.row_counts",
        ValueType::Names,
        "",
        "Tables that must have as many rows in the copy as in the cluster.",
    ),
    dynamic(
        "drill.checksums",
        ValueType::Names,
        "",
        "Tables that must have the same content in the copy as in the cluster.",
    ),
    dynamic(
        "dump.directory",
        ValueType::Text,
        "",
        "Where the leader writes logical dumps of all databases and the roles.",
    ),
    dynamic("dump.schedule", ValueType::Text, "0 3 * * *", "When the dumps are made, in the syntax of cron."),
    dynamic(
        "dump.retention",
        ValueType::Seconds(1),
        "7d",
        "How long a dump is kept. The newest one always stays.",
    ),
];
