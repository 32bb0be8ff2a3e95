//! Closes gaps in the archive after a promotion. A restore cannot pass them. There are two kinds:
//! segments that the old primary has not archived, and timeline numbers that were never used.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use matriarch_api::backups::{ArchiveGap, BackupEntry};
use matriarch_config::BackupConfig;
use matriarch_dcs::{Lsn, Timeline};
use matriarch_member::archive_commands;
use matriarch_member::restores::Ancestry;
use matriarch_postgres::{Paths, controldata, files, promote, run_blocking, waldump};

use super::tool::{BackupTool, SHORT_TIMEOUT};

/// How many timeline numbers below the present one are checked, at most.
const MAX_TIMELINES: u32 = 200;
/// Time between two checks of the archiver.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time to wait until Postgres has archived the history file of its new timeline.
const HISTORY_FILE_TIMEOUT: Duration = Duration::from_secs(10);

/// The archive, as `archive_command` and `restore_command` reach it.
struct WalArchive<'a> {
    paths: &'a Paths,
    archive_command: String,
    restore_command: String,
    /// A private directory for temporary files.
    folder: PathBuf,
}

/// Archives what the archive lacks and this server has. Returns a segment that neither has.
///
/// # Errors
/// If the archive does not take a file.
pub(super) async fn fill(
    paths: &Paths,
    backup: &BackupConfig,
    present: &Ancestry,
    backups: &[BackupEntry],
) -> anyhow::Result<Option<String>> {
    let (archive_command, restore_command) = backup.archive_commands(&paths.data_dir);
    let archive = WalArchive {
        paths,
        archive_command,
        restore_command,
        folder: matriarch_config::backup_folder(&paths.data_dir),
    };
    let mut lost = None;
    if let Some(newest) = backups.iter().rfind(|entry| present.contains(entry)) {
        let size = controldata::read(paths).await?.wal_segment_size.max(1);
        for (_, end) in present.switches.iter().filter(|(_, end)| *end > newest.lsn) {
            // The segment with the end of a timeline is archived under the next timeline.
            let numbers = (newest.lsn / size + 1..end / size).rev();
            let names = numbers.map(|number| segment_name(present, number, size));
            lost = lost.or(archive.archive_segments(names).await?);
        }
    }
    let oldest = backups.iter().map(|entry| entry.timeline).min().unwrap_or(present.timeline);
    archive.archive_history_files(oldest, present.timeline).await?;
    Ok(lost)
}

/// The WAL segments in the archive.
pub(super) struct ArchivedSegments {
    names: BTreeSet<String>,
    damaged: BTreeSet<String>,
    /// The size of a segment, in bytes.
    size: u64,
}

impl ArchivedSegments {
    /// Lists the archive from this position on. `None` if the tool cannot do that.
    ///
    /// # Errors
    /// If the archive cannot be listed.
    pub(super) async fn list(
        paths: &Paths,
        tool: &BackupTool,
        from: Lsn,
        damaged: BTreeSet<String>,
    ) -> anyhow::Result<Option<Self>> {
        let BackupTool::PgBackRest(tool) = tool else { return Ok(None) };
        let size = controldata::read(paths).await?.wal_segment_size.max(1);
        Ok(Some(Self { names: tool.segments(from).await?, damaged, size }))
    }

    /// Returns these segments of `size` bytes, none of which is known to be damaged.
    pub(super) fn new(names: BTreeSet<String>, size: u64) -> Self {
        Self { names, damaged: BTreeSet::new(), size: size.max(1) }
    }

    /// Returns the position at which a recovery from this backup along these timelines finds no more WAL.
    pub(super) fn reach(&self, present: &Ancestry, backup: &BackupEntry) -> Lsn {
        let is_missing = |number: &u64| !self.names.contains(&segment_name(present, *number, self.size));
        Lsn((backup.lsn / self.size..u64::MAX).find(is_missing).unwrap_or_default() * self.size)
    }

    /// Returns the first missing or damaged segment after each backup. `pgbackrest verify` does not report
    /// a missing one (chaos/findings/pgbackrest-verify-misses-gap.sh).
    pub(super) fn gaps(&self, present: &Ancestry, backups: &[BackupEntry]) -> Vec<ArchiveGap> {
        let name = |number: u64| segment_name(present, number, self.size);
        // Segments of timelines that the cluster has left do not count.
        let numbers = self.names.iter().filter_map(|found| {
            waldump::segment_number(found, self.size).filter(|number| name(*number) == *found)
        });
        let end = numbers.max().map_or(0, |last| last + 1);
        let usable: Vec<&BackupEntry> = backups.iter().filter(|entry| present.contains(entry)).collect();
        let ends = usable.iter().skip(1).map(|next| end.min(next.lsn / self.size)).chain([end]);
        let gap = |(backup, end): (&&BackupEntry, u64)| {
            self.first_gap(backup, (backup.lsn / self.size..end).map(name))
        };
        usable.iter().zip(ends).filter_map(gap).collect()
    }

    /// Returns a segment that was written during this backup, and is missing or damaged. The backup cannot
    /// be restored without it.
    pub(super) fn gap_in(&self, backup: &BackupEntry) -> Option<ArchiveGap> {
        let first = Some(backup.start_lsn).filter(|lsn| *lsn > 0)? / self.size;
        let name = |number| waldump::segment_name(Timeline(backup.timeline), number, self.size);
        self.first_gap(backup, (first..backup.lsn.div_ceil(self.size)).map(name))
    }

    fn first_gap(
        &self,
        backup: &BackupEntry,
        mut needed: impl Iterator<Item = String>,
    ) -> Option<ArchiveGap> {
        let segment = needed.find(|name| !self.names.contains(name) || self.damaged.contains(name))?;
        Some(ArchiveGap { is_damaged: self.damaged.contains(&segment), segment, after: backup.label.clone() })
    }
}

/// Returns a segment after this backup that is not in the archive, and that the primary will not archive any
/// more. This happens if archiving was off for some time, or went to another place. `flushed` is the WAL
/// position of the primary.
///
/// # Errors
/// If the archive or `pg_wal` cannot be listed.
pub(super) async fn find_skipped(
    paths: &Paths,
    tool: &BackupTool,
    (present, flushed): (&Ancestry, Lsn),
    backup: &BackupEntry,
) -> anyhow::Result<Option<ArchiveGap>> {
    // In this order, because the archiver goes on meanwhile.
    let owned_paths = paths.clone();
    let waiting =
        BTreeSet::from_iter(run_blocking(move || archive_commands::unarchived(&owned_paths)).await?);
    let Some(archived) = ArchivedSegments::list(paths, tool, Lsn(backup.lsn), BTreeSet::new()).await? else {
        return Ok(None);
    };
    let numbers = backup.lsn / archived.size + 1..flushed.0 / archived.size;
    let names = numbers.map(|number| segment_name(present, number, archived.size));
    Ok(archived.first_gap(backup, names.filter(|name| !waiting.contains(name))))
}

/// Returns the name under which a recovery along these timelines reads a segment.
fn segment_name(present: &Ancestry, number: u64, size: u64) -> String {
    let ended_later = present.switches.iter().find(|(_, end)| end / size > number);
    let timeline = ended_later.map_or(present.timeline, |(timeline, _)| *timeline);
    waldump::segment_name(Timeline(timeline), number, size)
}

impl WalArchive<'_> {
    /// Archives segments, back to one that is there. `names` begins with the newest. Returns one that this
    /// server does not have either.
    async fn archive_segments(&self, names: impl Iterator<Item = String>) -> anyhow::Result<Option<String>> {
        let (missing, mut lost) =
            archive_commands::missing_segments(self.paths, &self.restore_command, names, &self.folder)
                .await?;
        for name in missing {
            if !archive_commands::copy_segment(self.paths, &name, self.folder.join(&name)).await? {
                lost = Some(name);
                continue;
            }
            self.send(&name).await?;
            tracing::info!("archived {name}, which the old primary had not archived");
        }
        Ok(lost)
    }

    /// Gives each timeline number a history file. Postgres looks for these files one by one, and
    /// takes the last one before a gap for the newest timeline.
    async fn archive_history_files(&self, oldest: u32, present: u32) -> anyhow::Result<()> {
        // From the top down, because the newest file in the archive must be a real history.
        for number in (oldest.max(present.saturating_sub(MAX_TIMELINES)).max(2)..=present).rev() {
            let name = format!("{number:08X}.history");
            self.wait_for_postgres(&name).await?;
            if self.has(&name).await? {
                continue;
            }
            let (from, to) = (self.paths.wal().join(&name), self.folder.join(&name));
            let written = run_blocking(move || match fs::read(&from) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => fs::write(&to, promote::MARK),
                read => fs::write(&to, read?),
            });
            written.await.with_context(|| format!("copying {name}"))?;
            self.send(&name).await?;
            tracing::info!("archived {name}, so that a restore finds the timelines after it");
        }
        Ok(())
    }

    /// Waits until Postgres has archived this file, if it is about to.
    async fn wait_for_postgres(&self, name: &str) -> anyhow::Result<()> {
        let ready = self.paths.wal().join("archive_status").join(format!("{name}.ready"));
        let archived = async {
            loop {
                let ready = ready.clone();
                if !run_blocking(move || ready.try_exists()).await? {
                    return anyhow::Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(HISTORY_FILE_TIMEOUT, archived)
            .await
            .with_context(|| format!("{name} is not archived yet"))?
    }

    /// Returns true if the archive has this file.
    async fn has(&self, name: &str) -> anyhow::Result<bool> {
        archive_commands::has(self.paths, &self.restore_command, name, self.folder.join("fetched")).await
    }

    /// Archives a file of the private directory, and removes it.
    async fn send(&self, name: &str) -> anyhow::Result<()> {
        let file = self.folder.join(name);
        let output =
            archive_commands::shell(self.paths, &self.archive_command, name, &file.display().to_string())
                .run(SHORT_TIMEOUT)
                .await;
        run_blocking(move || files::remove(&file)).await?;
        let output = output?;
        ensure!(output.code == Some(0), "the archive did not accept {name}: {}", output.tail());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_a_missing_segment_on_the_timelines_of_the_cluster() {
        const SIZE: u64 = 16 << 20;
        let present = Ancestry { timeline: 3, switches: vec![(1, 4 * SIZE + 9)] };
        let backup = |label: &str, timeline, number: u64| BackupEntry {
            label: label.to_owned(),
            timeline,
            lsn: number * SIZE + 1,
            ..BackupEntry::default()
        };
        let backups = [backup("old", 1, 2), backup("left", 2, 5), backup("new", 3, 6)];
        let all = [(1, 2), (1, 3), (1, 9), (2, 12), (3, 4), (3, 5), (3, 6), (3, 7), (3, 8)];
        let without = |lost: (u32, u64)| {
            let kept = all.iter().filter(|one| **one != lost);
            let archived = kept.map(|(line, number)| waldump::segment_name(Timeline(*line), *number, SIZE));
            let archived =
                ArchivedSegments { names: archived.collect(), damaged: BTreeSet::new(), size: SIZE };
            let found = archived.gaps(&present, &backups);
            found.iter().map(|gap| format!("{} {}", gap.after, &gap.segment[23..])).collect::<String>()
        };
        assert_eq!(
            [(1, 9), (1, 3), (3, 4), (3, 7), (3, 8)].map(without),
            ["", "old 3", "old 4", "new 7", ""]
        );
    }

    #[test]
    fn a_backup_needs_each_segment_from_its_start_to_its_end() {
        const SIZE: u64 = 16 << 20;
        let name = |number| waldump::segment_name(Timeline(1), number, SIZE);
        let backup = BackupEntry {
            timeline: 1,
            start_lsn: 3 * SIZE + 40,
            lsn: 5 * SIZE + 9,
            ..BackupEntry::default()
        };
        let is_needed = |number| {
            let names: BTreeSet<String> = (1..8).map(name).collect();
            let archived = ArchivedSegments { names, damaged: BTreeSet::from([name(number)]), size: SIZE };
            archived.gap_in(&backup).is_some_and(|gap| gap.is_damaged)
        };
        assert_eq!([2, 3, 5, 6].map(is_needed), [false, true, true, false]);
    }

    #[test]
    fn a_segment_belongs_to_the_timeline_on_which_it_ends() {
        const SIZE: u64 = 16 << 20;
        let present = Ancestry { timeline: 5, switches: vec![(1, 3 * SIZE + 9), (2, 5 * SIZE)] };
        let timelines = [2, 3, 4, 5].map(|number| segment_name(&present, number, SIZE)[..8].to_owned());
        assert_eq!(timelines, ["00000001", "00000002", "00000002", "00000005"]);
    }
}
