//! Compares the repository with what the store knows about it. If its volume is not mounted on this
//! host, there is an empty folder or another disk. Backups made there would be missing later.

use std::collections::BTreeMap;

use anyhow::Context as _;
use matriarch_api::backups::{BackupCatalog, BackupEntry, IN_SECOND};
use matriarch_api::problem::{Kind, Topic};
use matriarch_config::BackupConfig;
use matriarch_dcs::{Dcs, RecordKey, SystemId};
use matriarch_member::context::Context;
use matriarch_member::settings::Settings;

use super::{SharedBackups, update_state};

/// The longest time from the end of a backup until its manifest is written.
const MANIFEST_SECONDS: u64 = 600;

/// The part of the published state that is about one repository.
#[derive(Debug, Clone, Copy)]
pub(super) struct RepositoryState<'a> {
    pub all: &'a SharedBackups,
    pub is_second: bool,
}

impl RepositoryState<'_> {
    pub(super) fn get(self) -> BackupCatalog {
        let all = self.all.borrow();
        if self.is_second {
            all.second.as_deref().cloned().unwrap_or_default()
        } else {
            BackupCatalog::clone(&all)
        }
    }

    pub(super) fn update(self, change: impl FnOnce(&mut BackupCatalog)) {
        update_state(self.all, |all| {
            if self.is_second { change(all.second.get_or_insert_default()) } else { change(all) }
        });
    }

    /// Names a problem of this repository.
    pub(super) fn topic(self, kind: Kind) -> Topic {
        kind.of(if self.is_second { SECOND } else { "" })
    }

    /// Adds the words for this repository to a text.
    pub(super) fn named(self, text: &str) -> String {
        format!("{text}{}", if self.is_second { IN_SECOND } else { "" })
    }
}

/// The subject of its problems.
pub(super) const SECOND: &str = "the second repository";

/// The repositories in which this cluster has made backups. The value is the end of the newest
/// backup, in seconds since 1970, or 0 if there was none yet.
#[derive(Debug, Default)]
pub struct Repositories(BTreeMap<String, u64>);

/// The repository is not the one in which this cluster has made backups.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} does not have the backups of this cluster on this host, so nothing is written there: mount its \
     volume. If you removed the backups on purpose, set backup.repository to another directory"
)]
pub struct WrongRepository(String);

impl Repositories {
    /// Reads the record in the store.
    ///
    /// # Errors
    /// If the store does not answer, or the record is damaged.
    pub async fn read(dcs: &Dcs) -> anyhow::Result<Self> {
        match dcs
            .read_record(&RecordKey::Repositories)
            .await
            .context("reading where this cluster has made backups")?
        {
            Some(text) => Self::parse(&text),
            None => Ok(Self::default()),
        }
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        serde_json::from_str(text)
            .map(Self)
            .context("the record matriarch/repositories in the store is damaged")
    }

    /// Returns true if this cluster has made a backup in this repository.
    pub fn has_backup_in(&self, repository: &str) -> bool {
        self.0.get(repository).is_some_and(|newest| *newest > 0)
    }

    /// Checks that the newest backup of this cluster is in this repository. `newest` is the end of
    /// the newest one there. `None` if pgBackRest has never used the folder.
    ///
    /// # Errors
    /// If it is another folder than before.
    pub fn check(&self, repository: &str, newest: Option<u64>) -> Result<(), WrongRepository> {
        match self.0.get(repository) {
            Some(known) if newest.is_none_or(|newest| newest < *known) => {
                Err(WrongRepository(repository.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the newest backup of this cluster was in this repository, though it is gone now.
    /// `manifest_times` has the time of each manifest that it has ever had, in seconds since 1970.
    ///
    /// # Errors
    /// If it is another folder than before.
    pub fn check_history(&self, repository: &str, manifest_times: &[u64]) -> Result<(), WrongRepository> {
        let known = self.0.get(repository).copied().unwrap_or_default();
        // The files of a later copy of an old repository have later times.
        let of_newest =
            manifest_times.iter().copied().find(|time| (known..known + MANIFEST_SECONDS).contains(time));
        self.check(repository, of_newest)
    }

    /// Writes the newest backup of this repository into the store, if it is not there yet.
    ///
    /// # Errors
    /// If the store does not answer, or this node is no longer the leader.
    pub async fn record_newest(
        mut self,
        context: &Context,
        repository: &str,
        newest: u64,
    ) -> anyhow::Result<()> {
        if self.0.insert(repository.to_owned(), newest) == Some(newest) {
            return Ok(());
        }
        let written =
            context.write_backup_record(&RecordKey::Repositories, serde_json::to_string(&self.0)?).await;
        written.context("writing where this cluster has made backups")
    }
}

/// Names the place of the backups: the repository, and the stanza unless it is the usual one.
pub(super) fn place(settings: &Settings, backup: &BackupConfig, is_second: bool) -> String {
    let second = backup.second.as_ref().filter(|_| is_second);
    let repository = second.map_or(&backup.repository, |second| &second.repository);
    match &backup.stanza {
        stanza if *stanza == settings.node.scope => repository.to_string(),
        stanza => format!("{repository} (stanza {stanza})"),
    }
}

/// Returns the end of the newest backup, in seconds since 1970. 0 if there is none.
pub(super) fn newest(backups: &[BackupEntry]) -> u64 {
    backups.iter().map(|backup| backup.stop).max().unwrap_or_default()
}

/// The repository has the backups of another cluster of this name.
#[derive(Debug, thiserror::Error)]
#[error(
    "{repository} has the backups of another cluster (system identifier {theirs}, and this one has {ours}), so it is \
     not used. This cluster does not have their data: to get them, make it with matriarch --generate-config \
     --restore-from. Otherwise set backup.repository or backup.stanza to a new location"
)]
pub struct OtherCluster {
    repository: String,
    theirs: String,
    ours: SystemId,
}

/// Returns the error for a repository that has the backups of the cluster with the system identifier `theirs`.
pub(super) fn other_cluster(repository: &str, theirs: &str, ours: SystemId) -> anyhow::Error {
    OtherCluster { repository: repository.to_owned(), theirs: theirs.to_owned(), ours }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_the_newest_backup_is_another_one() {
        let known = Repositories::parse(r#"{"/backups": 500, "/new": 0}"#).unwrap();
        assert!(known.check("/backups", None).is_err(), "an empty mount point");
        assert!(known.check("/backups", Some(400)).is_err(), "an old copy below the mount point");
        assert!(known.check("/new", None).is_err(), "it was prepared by another member");
        assert!(known.check("/backups", Some(500)).is_ok() && known.check("/backups", Some(600)).is_ok());
        assert!(known.check("/new", Some(0)).is_ok() && known.check("/never-used", None).is_ok());
        assert!(known.check_history("/backups", &[400, 501]).is_ok(), "the newest one was expired");
        assert!(known.check_history("/backups", &[400]).is_err(), "an old copy");
        assert!(known.check_history("/backups", &[9000]).is_err(), "an old copy that was copied again");
        assert!(Repositories::parse("").is_err(), "unreadable is not empty");
    }
}
