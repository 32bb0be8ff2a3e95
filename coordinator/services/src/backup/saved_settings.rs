//! What a new cluster needs besides the data. The leader saves it with the newest backup, so that the repository is
//! enough after the loss of all hosts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context as _;
use matriarch_api::backups::BackupEntry;
use matriarch_member::context::Context;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{controldata, paths, run_blocking};
use serde::{Deserialize, Serialize};

use super::archiver::query_value;
use super::pgbackrest::PgBackRest;
use super::target::ClusterTimelines;

/// The size of each tablespace with a place of its own, and with an empty place that of the data directory.
const SIZES: &str =
    "SELECT pg_tablespace_location(oid), sum(pg_tablespace_size(oid)) FROM pg_tablespace GROUP BY 1";

/// The settings of a cluster, as they are saved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedSettings {
    /// The shared settings.
    pub document: serde_json::Value,
    /// The rules in `pg_hba.conf` of the leader.
    pub hba: Vec<String>,
    pub(super) superuser: String,
    pub(super) replication: String,
    /// The value of `shared_preload_libraries`, which may be in the file of each node.
    pub libraries: String,
    /// The value of `password_encryption`.
    pub password_encryption: String,
    /// The directory of the WAL, if it is outside of the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The size of a WAL segment, in bytes.
    pub segment_size: u64,
    pub(super) timelines: ClusterTimelines,
    /// The bytes in each tablespace, by its place. The data directory has an empty place.
    pub sizes: BTreeMap<String, u64>,
    /// The REST URL of each member.
    #[serde(default)]
    pub members: Vec<String>,
    /// The system identifier, as `GET /patroni` shows it.
    #[serde(default)]
    pub system_id: String,
}

impl SavedSettings {
    /// Returns the settings that were saved last. A backup whose manifest cannot be read is passed to `skipped`.
    pub(super) async fn newest(
        tool: &PgBackRest,
        backups: &[BackupEntry],
        mut skipped: impl FnMut(anyhow::Error),
    ) -> anyhow::Result<Option<Self>> {
        for backup in backups.iter().rev() {
            match tool.annotation(&backup.label).await {
                Ok(Some(text)) => return serde_json::from_slice(&text).context("reading the saved settings"),
                Ok(None) => {}
                Err(error) => skipped(error),
            }
        }
        Ok(None)
    }

    /// Reads them from the leader. The sizes are 0, so that only a new tablespace is a change.
    pub(super) async fn read(
        context: &Context,
        session: &PostgresSession,
        timelines: &ClusterTimelines,
    ) -> anyhow::Result<Self> {
        let settings = &context.settings;
        let (hba_file, paths) = (query_value(session, "SHOW hba_file").await?, settings.paths.clone());
        let read = run_blocking(move || {
            let links = paths::links(&paths.data_dir)?;
            Ok((
                std::fs::read(hba_file)?,
                links.into_iter().partition::<Vec<_>, _>(|(link, _)| *link == paths.wal()),
            ))
        });
        let (hba, (mut wal, tablespaces)) = read.await.context("reading pg_hba.conf")?;
        let hba = matriarch_config::hba::join_continued(&String::from_utf8_lossy(&hba));
        let rules = hba.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let roles = &settings.node.postgresql.roles;
        Ok(Self {
            document: settings.cluster.document.clone(),
            hba: rules.map(str::to_owned).collect(),
            superuser: roles.superuser.username.clone(),
            replication: roles.replication.username.clone(),
            libraries: query_value(session, "SHOW shared_preload_libraries").await?,
            password_encryption: query_value(session, "SHOW password_encryption").await?,
            wal_dir: wal.pop().map(|(_, place)| place),
            segment_size: controldata::read(&settings.paths).await?.wal_segment_size,
            timelines: timelines.clone(),
            sizes: tablespaces.iter().map(|(_, place)| (place.display().to_string(), 0)).collect(),
            members: context.view.members.values().filter_map(|member| member.api_url.clone()).collect(),
            system_id: session.system_id().to_string(),
        })
    }

    /// Adds the sizes, if Postgres tells them in time, and returns all as JSON.
    pub(super) async fn with_sizes(mut self, session: &PostgresSession) -> Vec<u8> {
        for row in session.simple(SIZES).await.unwrap_or_default() {
            if let [Some(place), Some(size)] = row.as_slice() {
                self.sizes.insert(place.clone(), size.parse().unwrap_or_default());
            }
        }
        // This cannot fail, unless a path is not UTF-8.
        serde_json::to_vec(&self).unwrap_or_default()
    }
}
