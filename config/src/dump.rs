//! The section `dump` of the shared settings: logical dumps of all databases.

use std::path::PathBuf;
use std::time::Duration;

use crate::backup::CronSchedule;
use crate::read;
use crate::tree::YamlNode;

/// When the dumps are made, if the settings do not say it: each night at 3 o'clock.
const NIGHTLY: &str = "0 3 * * *";
/// How long a dump is kept, if the settings do not say it.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The logical dumps of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct DumpSettings {
    /// The directory of the dumps, on the leader's host.
    pub directory: PathBuf,
    /// The times of the dumps.
    pub schedule: CronSchedule,
    /// How long a dump is kept. The newest one is always kept.
    pub retention: Duration,
}

impl DumpSettings {
    /// Reads the section. `None` if there is no directory.
    pub(crate) fn read(document: &YamlNode) -> Option<Self> {
        let schedule = read::text(document, "dump.schedule").and_then(|text| CronSchedule::read(&text));
        Some(Self {
            directory: read::path(document, "dump.directory").filter(|path| path.is_absolute())?,
            schedule: schedule.or_else(|| CronSchedule::read(NIGHTLY))?,
            retention: read::seconds(document, "dump.retention").unwrap_or(RETENTION),
        })
    }
}
