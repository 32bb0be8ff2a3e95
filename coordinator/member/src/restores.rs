//! What the backups and the main loop both know about restores of the cluster.

use anyhow::{Context as _, ensure};
use matriarch_api::backups::BackupEntry;
use matriarch_config::quoting;
use matriarch_data_dir::restored_data::RestoredData;
use matriarch_dcs::{Dcs, MajorUpgrade, RecordKey};
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{Paths, replication, run_blocking, subscriptions};
use serde::{Deserialize, Serialize};

use crate::settings::Settings;

/// How many restores the store remembers.
pub const MAX_RESTORES: usize = 20;

/// A timeline and the timelines before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The number of the timeline.
    pub timeline: u32,
    /// Each earlier timeline with the LSN at which it was left, oldest first.
    pub switches: Vec<(u32, u64)>,
}

impl Ancestry {
    /// Reads the timeline of the local primary, and its history file.
    ///
    /// # Errors
    /// If Postgres is not a primary, or the file cannot be read.
    pub async fn of_primary(paths: &Paths, session: &PostgresSession) -> anyhow::Result<Self> {
        Ok(Self::of_each_version(paths, session).await?.pop().unwrap_or_default())
    }

    /// Like [`Self::of_primary`], with the last timeline before each major upgrade first. No recovery leads across one.
    ///
    /// # Errors
    /// If Postgres is not a primary, or the file cannot be read.
    pub async fn of_each_version(paths: &Paths, session: &PostgresSession) -> anyhow::Result<Vec<Self>> {
        let server_status = session.status().await?;
        ensure!(!server_status.in_recovery, "Postgres does not take writes");
        let (wal, timeline) = (paths.wal(), server_status.timeline);
        let history = run_blocking(move || replication::local_history(&wal, timeline)).await;
        let (mut versions, mut switches) = (Vec::new(), Vec::new());
        for switch in history.context("reading the timeline history")?.unwrap_or_default() {
            if switch.reason.starts_with(MajorUpgrade::HISTORY_REASON) {
                versions.push(Self { timeline: switch.timeline.0, switches: std::mem::take(&mut switches) });
            } else {
                switches.push((switch.timeline.0, switch.at.0));
            }
        }
        versions.push(Self { timeline: timeline.0, switches });
        Ok(versions)
    }

    /// Returns true if a recovery from this backup can reach the timeline.
    pub fn contains(&self, backup: &BackupEntry) -> bool {
        let passes = |(timeline, end): &(u32, u64)| *timeline == backup.timeline && *end >= backup.lsn;
        self.timeline == backup.timeline || self.switches.iter().any(passes)
    }
}

/// A restore of the cluster. The archive alone does not say which timeline was in use at a time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRestore {
    /// The leader at that time.
    #[serde(default)]
    pub member: String,
    /// The timeline until then.
    pub before: Ancestry,
    /// The last timeline that was reserved when the restore was recorded.
    #[serde(default)]
    pub claimed: u32,
    /// The last time that can be restored on it, in seconds since 1970.
    pub stopped: u64,
    /// From when the other data were in use, in seconds since 1970.
    pub resumed: u64,
    /// The entry in the quarantine of `member` that has the replaced data.
    #[serde(default)]
    pub entry: String,
    /// A digest of the passwords of matriarch's roles in the replaced data.
    #[serde(default)]
    pub logins: String,
}

/// Reads the restores of the cluster, oldest first.
///
/// # Errors
/// If the store does not answer, or the record is damaged.
pub async fn past_restores(dcs: &Dcs) -> anyhow::Result<Vec<PastRestore>> {
    let text = dcs.read_record(&RecordKey::Restores).await.context("reading the past restores")?;
    let read = text.map_or_else(|| Ok(Vec::new()), |text| serde_json::from_str(&text));
    read.context("the record matriarch/restores in the store is damaged: delete it")
}

/// The copy after its server has stopped, or why it cannot be used. `None` while the server runs.
pub type ReleasedCopy = Option<Result<RestoredData, String>>;

/// Disables the subscriptions in restored data, and says so.
///
/// # Errors
/// If Postgres refuses.
pub async fn disable_subscriptions(session: &PostgresSession) -> anyhow::Result<()> {
    for name in subscriptions::disable(session).await.context("disabling the subscriptions")? {
        tracing::warn!(
            "the subscription {name} is disabled in the restored data, because its publisher does not send the later \
             rows again: copy its tables again, or accept the gap with ALTER SUBSCRIPTION {name} ENABLE"
        );
    }
    Ok(())
}

/// Returns the names of the roles with which matriarch logs in, as an SQL list.
pub fn own_roles(settings: &Settings) -> String {
    let roles = &settings.node.postgresql.roles;
    let all = [&roles.superuser, &roles.replication].into_iter().chain(&roles.rewind);
    all.map(|role| quoting::literal(&role.username)).collect::<Vec<_>>().join(", ")
}
