//! The section `drill` of the shared settings: when a backup is restored as a test, and what is
//! checked in the restored copy.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::backup::CronSchedule;
use crate::read;
use crate::tree::YamlNode;

/// The times of the drills, if the settings do not say it: each Sunday at 6 o'clock.
const WEEKLY: &str = "0 6 * * 0";

/// The restore drills of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct DrillSettings {
    /// The times of the drills. `None` if a drill runs only on request.
    pub schedule: Option<CronSchedule>,
    /// True if the operator has not set a schedule. A drill without room is then left out, and is no failure.
    pub is_default: bool,
    /// The directory in which the copy is made. Without it, beside the data directory.
    pub directory: Option<PathBuf>,
    /// The largest size of the copy, in bytes.
    pub max_size: Option<u64>,
    /// A drill is ended if its restore takes longer, or its checks do.
    pub max_duration: Duration,
    /// A drill fails if a write needs longer to reach the archive.
    pub max_loss: Duration,
    /// True if `pg_amcheck` reads all tables and indexes of the copy.
    pub amcheck: bool,
    /// The database of the other checks. Without it, `postgresql.database`.
    pub database: Option<String>,
    /// Queries for the copy, each with the expected answer.
    pub queries: BTreeMap<String, String>,
    /// Tables whose number of rows is compared with the cluster.
    pub row_counts: Vec<String>,
    /// Tables whose content is compared with the cluster.
    pub checksums: Vec<String>,
}

impl DrillSettings {
    pub(crate) fn read(document: &YamlNode) -> Self {
        let schedule = read::text(document, "drill.schedule");
        // No setting says how long a restore may take, and a large one takes hours.
        let max_duration = Duration::from_secs(if schedule.is_none() { 24 * 3600 } else { 900 });
        let is_on = read::boolean(document, "drill.enabled", true);
        Self {
            schedule: CronSchedule::read(schedule.as_deref().unwrap_or(WEEKLY)).filter(|_| is_on),
            is_default: schedule.is_none(),
            directory: read::path(document, "drill.directory"),
            max_size: read::bytes(document, "drill.max_size"),
            max_duration: read::seconds(document, "drill.max_duration").unwrap_or(max_duration),
            max_loss: read::seconds(document, "drill.max_loss").unwrap_or(Duration::from_secs(300)),
            amcheck: read::boolean(document, "drill.amcheck", true),
            database: read::text(document, "drill.database"),
            queries: read::texts(document, "drill.queries"),
            row_counts: read::names(document, "drill.row_counts"),
            checksums: read::names(document, "drill.checksums"),
        }
    }
}
