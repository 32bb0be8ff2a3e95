//! Runs `archive_command` for WAL that a stopped or demoted server has not archived. Also
//! prevents a damaged file in the archive from stopping a promotion.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, io};

use matriarch_config::{VersionFeature, quantity};
use matriarch_core::Upstream;
use matriarch_data_dir::{free_space, list};
use matriarch_dcs::{Lsn, Timeline};
use matriarch_member::archive_commands::{
    COMMAND_TIMEOUT, RESTORE, archive_files, command, read_parameter, setting, shell, unarchived,
};
use matriarch_member::dropped_wal::DroppedWal;
use matriarch_member::settings::Settings;
use matriarch_os::program::Program;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::controldata::DbState;
use matriarch_postgres::replication::TimelineSwitch;
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{
    Paths, Postmaster, conf, controldata, files, replication, run_blocking, start_stop, waldump,
};

use crate::jobs::JobContext;
use crate::jobs::rewind::{RewindError, failed};

/// The parameter that limits how much WAL Postgres keeps.
const WAL_KEEP_SIZE: &str = "wal_keep_size";

/// Returns the configuration of a standby. If this server has WAL that the archive lacks, Postgres
/// keeps its WAL as long as the disk has room: a standby would remove it at the next restart point.
pub async fn standby_conf(
    settings: &Settings,
    upstream: Option<&Upstream>,
    limits: &BTreeMap<&'static str, i64>,
) -> Conf {
    let (mut conf, _) = settings.standby_conf(upstream, limits);
    let mut mode = conf.parameters.get("archive_mode").cloned();
    let paths = settings.paths.clone();
    // The mode may be in the operator's own files. Reading them takes time, so only if it matters.
    if mode.is_none() && run_blocking(move || unarchived(&paths)).await.map_or(true, |left| !left.is_empty())
    {
        mode = read_parameter(&settings.paths, "archive_mode").await;
    }
    if mode.as_deref() == Some("on") {
        let configured = conf.parameters.get(WAL_KEEP_SIZE).and_then(|size| quantity::mebibytes(size));
        let (paths, reserve) = (settings.paths.clone(), settings.postgres.matriarch.min_free_space);
        let room = match run_blocking(move || wal_space_mb(&paths, reserve)).await {
            Ok(room) => room,
            Err(error) => {
                // The archive may still lack WAL, so the present value stays.
                tracing::warn!("it is not known if this server has WAL that the archive lacks: {error}");
                let paths = settings.paths.clone();
                let written = run_blocking(move || replication::settings(&paths)).await.unwrap_or_default();
                written.get(WAL_KEEP_SIZE).and_then(|size| quantity::mebibytes(size))
            }
        };
        if let Some(room) = room.filter(|room| configured.is_none_or(|configured| *room > configured)) {
            conf.parameters.insert(WAL_KEEP_SIZE.to_owned(), format!("{room}MB"));
        }
    }
    conf
}

/// Returns how much WAL fits on the disk, in MB. `None` if everything is archived. Rounded down to
/// GB, so that it does not change all the time.
fn wal_space_mb(paths: &Paths, reserve: u64) -> std::io::Result<Option<u64>> {
    if unarchived(paths)?.is_empty() {
        return Ok(None);
    }
    let room = (free_space(&paths.wal())? + wal_size(paths)?).saturating_sub(reserve) >> 20;
    Ok(Some(if room > 2048 { room & !1023 } else { room }))
}

/// Returns the size of `pg_wal` in bytes, also if it is a link to another volume.
fn wal_size(paths: &Paths) -> io::Result<u64> {
    Ok(list::size(&paths.wal().canonicalize()?)?.0)
}

/// Archives the remaining WAL of a stopped server before its data directory is repaired or replaced. Stops
/// if the archive does not answer. Returns the files that are left.
///
/// # Errors
/// If `pg_wal` cannot be read or written.
pub async fn archive_before_repair(context: &JobContext) -> Result<Vec<String>, RewindError> {
    let paths = context.settings.paths.clone();
    let mut names =
        run_blocking(move || unarchived(&paths)).await.map_err(failed("listing the segments to archive"))?;
    if !names.is_empty() {
        let dropped = DroppedWal::read(context).await;
        if let Some(first) = names.iter().find(|name| dropped.contains(name)) {
            tracing::info!(
                "WAL that the failover has dropped is not archived, from {first} on; the quarantine keeps it"
            );
        }
        names.retain(|name| !dropped.contains(name));
    }
    if names.is_empty() {
        return Ok(names);
    }
    let Some(command) = command(context).await else { return Ok(Vec::new()) };
    let restore = setting(context, RESTORE).await;
    let left = archive_files(&context.settings.paths, names, &command, restore.as_deref(), || true)
        .await
        .map_err(failed("marking an archived segment"))?;
    if let Some(first) = left.first() {
        tracing::warn!(
            "the archive did not accept {} files that only this server has, from {first} on: it has a gap. \
             The quarantine keeps them: archive them from there, or take a new base backup",
            left.len()
        );
    }
    Ok(left)
}

/// Like [`archive_before_repair`], but only logs an error. A damaged data directory must be replaceable.
pub async fn archive_before_replacement(context: &JobContext) {
    if let Err(error) = archive_before_repair(context).await {
        tracing::warn!("WAL that only this server has cannot be archived: {error}");
    }
}

/// Archives the last checkpoint of a primary that becomes part of a standby cluster. Postgres does
/// not archive it. Without it, a site that reads only the archive would diverge from this cluster.
pub async fn archive_last_checkpoint(context: &JobContext) {
    let paths = &context.settings.paths;
    let Ok(control) = controldata::read(paths).await else { return };
    if control.state != DbState::ShutDown {
        return;
    }
    let Some(command) = command(context).await else { return };
    let size = control.wal_segment_size.max(1);
    let segment = waldump::segment_name(control.timeline, control.redo.0 / size, size);
    match archive(paths, &command, &segment).await {
        Ok(true) => {
            tracing::info!(
                "archived the last checkpoint ({segment}), for standbys that read only the archive"
            );
        }
        Ok(false) => {
            tracing::warn!("the last checkpoint ({segment}) was not archived: archive_command failed");
        }
        Err(error) => tracing::warn!("the last checkpoint ({segment}) was not archived: {error}"),
    }
}

/// Marks the WAL segments of a new base backup as archived, as Postgres does with the segments that a
/// standby streams. The source archives them. `pg_basebackup` leaves the last one unmarked, so a promoted
/// copy would send it again. An `archive_command` that replaces no file would then fail for ever
/// (chaos/findings/pg_basebackup-segment-archived-twice.sh).
///
/// # Errors
/// Fails if `pg_wal` cannot be read or written.
pub async fn skip_segments_of_copy(context: &JobContext) -> io::Result<()> {
    let paths = context.settings.paths.clone();
    let (wal, mode) = (paths.wal(), files::mode_for(&paths.data_dir));
    // After a rewind, `pg_wal` also has segments that this server wrote itself.
    let is_copy = run_blocking(move || {
        Ok(paths.data_dir.join("backup_label").try_exists()?
            && UnfinishedWork::Rewind.read(&paths)?.is_none_or(|mark| mark.log.is_none()))
    });
    if !is_copy.await? || setting(context, "archive_mode").await.as_deref() == Some("always") {
        return Ok(());
    }
    run_blocking(move || {
        let status = wal.join("archive_status");
        if !status.is_dir() {
            return Ok(());
        }
        for entry in fs::read_dir(&wal)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let is_segment = name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
            if is_segment && !status.join(format!("{name}.ready")).try_exists()? {
                files::write_if_changed(&status.join(format!("{name}.done")), b"", mode)?;
            }
        }
        Ok(())
    })
    .await
}

/// Marks the segments as archived that a standby has left unfinished when it changed its timeline. Postgres marks only
/// those that it has closed. As a primary it would send the others some day, and fail for ever, because the archive
/// has another content under that name. The next timeline has their WAL. Blocking.
///
/// # Errors
/// Fails if `pg_wal` cannot be read or written.
pub fn skip_abandoned_segments(paths: &Paths) -> io::Result<()> {
    let (status, mode) = (paths.wal().join("archive_status"), files::mode_for(&paths.data_dir));
    let names = fs::read_dir(paths.wal())?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    names.retain(|name| name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit()));
    // The latest timeline comes first. Within one, the numbers fall.
    names.sort_by(|one, other| other.cmp(one));
    let mut lowest: Option<&str> = None;
    for name in &names {
        let number = name.get(8..).unwrap_or_default();
        if lowest.is_none_or(|lowest| number < lowest) {
            lowest = Some(number);
        } else if !status.join(format!("{name}.ready")).try_exists()? {
            files::replace_if_changed(&status.join(format!("{name}.done")), b"", mode)?;
        }
    }
    Ok(())
}

/// The file that makes `restore_command` fail once, relative to the data directory.
const SKIP_HISTORY: &str = "pg_wal/matriarch.skip-history";

/// How many later timelines are looked for in the archive, at most.
const MAX_TIMELINES: u32 = 1000;

/// Hides timelines of the archive from a standby that starts now. It would choose the latest one, and
/// then fail at each start or follow the wrong primary. There are two kinds: timelines after that of the
/// leader which it `follows`, which a second primary has archived, and timelines that have left its own
/// before the position that it has `reached`.
///
/// `restore_command` fails only once for this file, so a later promotion sees that the number is used.
///
/// # Errors
/// Fails if the file of an earlier start cannot be removed.
pub async fn hide_foreign_timeline(
    context: &JobContext,
    conf: &mut Conf,
    follows: bool,
    (own, reached): (Timeline, Lsn),
) -> io::Result<()> {
    let command = conf.recovery.as_mut().and_then(|recovery| recovery.get_mut(RESTORE));
    let Some(command) = command.filter(|command| !command.is_empty()) else { return Ok(()) };
    let leader = context.view.leader.as_ref().and_then(|leader| context.view.members.get(&leader.name));
    let leader_tli = leader.and_then(|leader| leader.wal.timeline).filter(|_| follows);
    let paths = &context.settings.paths;
    let mut hidden = None;
    // A standby cluster may have only the archive to learn that it must be rewound.
    if context.settings.cluster.standby_cluster.is_none() {
        let mut usable = own.0;
        for number in (own.0..leader_tli.map_or(u32::MAX, |leader_tli| leader_tli.0))
            .take(MAX_TIMELINES as usize)
            .map(|n| n + 1)
        {
            let Some(history) = fetch_history(paths, command, number).await? else { break };
            if history.iter().any(|switch| switch.timeline == own && switch.at >= reached) {
                usable = number;
            }
            hidden = (usable < number).then_some(usable + 1);
        }
    }
    if let (None, Some(leader_tli)) = (hidden, leader_tli) {
        let next = leader_tli.0.saturating_add(1);
        hidden = fetch_history(paths, command, next).await?.map(|_| next);
    }
    let mark = paths.data_dir.join(SKIP_HISTORY);
    let Some(number) = hidden else { return run_blocking(move || files::remove(&mark).map(drop)).await };
    let mode = files::mode_for(&paths.data_dir);
    run_blocking(move || files::write(&mark, b"", mode)).await?;
    let name = format!("{number:08X}.history");
    tracing::warn!(
        "the archive has {name}, but this standby cannot follow that timeline, or the leader is not on it"
    );
    *command = format!("if test %f = {name} && rm {SKIP_HISTORY} 2>/dev/null; then exit 1; fi; {command}");
    Ok(())
}

/// Reads the history of a timeline from the archive. `None` if it is missing or the command fails.
async fn fetch_history(paths: &Paths, command: &str, number: u32) -> io::Result<Option<Vec<TimelineSwitch>>> {
    let (file, removed) = (paths.data_dir.join(SKIP_HISTORY), paths.data_dir.join(SKIP_HISTORY));
    run_blocking(move || files::remove(&removed)).await?;
    let fetched =
        shell(paths, command, &format!("{number:08X}.history"), SKIP_HISTORY).run(HANG_TIMEOUT).await;
    if !fetched.is_ok_and(|output| output.code == Some(0)) {
        return Ok(None);
    }
    let text = run_blocking(move || fs::read(&file)).await.ok();
    Ok(text.map(|text| replication::parse_history(&String::from_utf8_lossy(&text))))
}

/// Makes `restore_command` fail for damaged WAL files. At the end of recovery Postgres reads the
/// last file again from the archive. If that copy is incomplete, each promotion fails.
pub async fn reject_damaged_wal(context: &JobContext, postmaster: &Postmaster) -> anyhow::Result<()> {
    let Some(command) = setting(context, RESTORE).await.filter(|command| !command.is_empty()) else {
        return Ok(());
    };
    let settings = &context.settings;
    if !VersionFeature::RestoreByReload.of(settings.version) {
        return Ok(());
    }
    let control = controldata::read(&settings.paths).await?;
    let (mut conf, _) = settings.standby_conf(None, &control.limits);
    conf.parameters.remove(RESTORE);
    let checked = with_size_check(&command, control.wal_segment_size);
    conf.recovery.get_or_insert_default().insert(RESTORE.to_owned(), checked);
    if conf::write_async(&settings.paths, &conf).await?.needs_reload() {
        tracing::info!(
            "the last promotion failed: during this one a file that is torn in the archive counts as missing"
        );
        start_stop::reload(postmaster)?;
    }
    Ok(())
}

/// Returns a `restore_command` that fails if a WAL segment does not have this size, in bytes.
/// History files have a dot in their name and are not checked. The line break ends a comment in the
/// command.
fn with_size_check(command: &str, size: u64) -> String {
    format!("({command}\n) && case %f in *.*) ;; *) test $(wc -c < \"%p\") -eq {size} ;; esac")
}

/// How long a standby that starts waits for one answer of the archive. It may be able to stream instead.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// Archives one WAL segment. Returns false if the command fails.
pub async fn archive(paths: &Paths, archive_command: &str, segment: &str) -> Result<bool, RewindError> {
    Ok(command_for_wal_file(paths, archive_command, segment).run(COMMAND_TIMEOUT).await?.code == Some(0))
}

/// Creates an archive or restore command for a file in `pg_wal`.
pub(super) fn command_for_wal_file(paths: &Paths, command: &str, segment: &str) -> Program {
    shell(paths, command, segment, &format!("pg_wal/{segment}"))
}

#[cfg(test)]
mod tests {
    use matriarch_postgres::unfinished::UnfinishedMark;

    use super::*;

    #[test]
    fn a_torn_segment_is_not_restored_and_everything_else_is() {
        let dir = tempfile::tempdir().unwrap();
        let restores = |name: &str, length: usize| {
            std::fs::write(dir.path().join(name), vec![0; length]).unwrap();
            let command = format!("cp {}/%f %p # as ever", dir.path().display());
            let to = dir.path().join("to").display().to_string();
            let command = with_size_check(&command, 100).replace("%f", name).replace("%p", &to);
            std::process::Command::new("sh").args(["-c", &command]).status().unwrap().success()
        };
        assert!(restores("000000010000000000000003", 100));
        assert!(!restores("000000010000000000000004", 99));
        assert!(restores("00000002.history", 41));
    }

    #[test]
    fn a_segment_that_a_later_timeline_has_replaced_is_not_archived() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let status = paths.wal().join("archive_status");
        fs::create_dir_all(&status).unwrap();
        let name = |(timeline, number): (u32, u32)| format!("{timeline:08X}{number:016X}");
        for segment in [(25, 75), (25, 76), (26, 76), (26, 77), (28, 77), (28, 78)] {
            fs::write(paths.wal().join(name(segment)), "").unwrap();
        }
        fs::write(status.join(name((25, 76)) + ".ready"), "").unwrap();
        skip_abandoned_segments(&paths).unwrap();
        let marks = fs::read_dir(&status).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
        let mut marks: Vec<String> = marks.collect();
        marks.sort();
        assert_eq!(marks, [name((25, 76)) + ".ready", name((26, 77)) + ".done"]);
    }

    #[test]
    fn only_own_whole_files_are_archived_during_a_rewind() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        fs::create_dir_all(paths.wal().join("archive_status")).unwrap();
        ["1", "archive_status/1.ready"]
            .iter()
            .for_each(|name| fs::write(paths.wal().join(name), "").unwrap());
        for (done, (name, size), files) in
            [(false, ("2", 0), 0), (false, ("1", 9), 0), (false, ("1", 0), 1), (true, ("2", 0), 1)]
        {
            let own = [(name.to_owned(), size)].into();
            let mark = UnfinishedMark {
                done,
                unarchived: own,
                log: Some("saved".into()),
                ..UnfinishedMark::default()
            };
            UnfinishedWork::Rewind.mark(&paths, &mark).unwrap();
            assert_eq!(unarchived(&paths).unwrap().len(), files);
        }
    }

    #[test]
    fn the_size_of_pg_wal_is_measured_behind_its_link() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, volume) = (Paths::new(dir.path()), dir.path().join("volume"));
        fs::create_dir_all(&volume).unwrap();
        std::os::unix::fs::symlink(&volume, paths.wal()).unwrap();
        fs::write(volume.join("1"), "1").unwrap();
        assert!(wal_size(&paths).unwrap() > 0);
    }

    #[test]
    fn a_list_that_cannot_be_read_is_not_empty() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        assert_eq!(unarchived(&paths).unwrap(), Vec::<String>::new());
        fs::create_dir(paths.wal()).unwrap();
        fs::write(paths.wal().join("archive_status"), "").unwrap();
        assert!(unarchived(&paths).is_err());
    }

    #[test]
    fn archive_commands_get_their_placeholders() {
        let program =
            command_for_wal_file(&Paths::new("/d"), "cp %p /a/%f # 100%% %x", "000000010000000000000003");
        let text = format!("{program:?}");
        assert!(
            text.contains("cp pg_wal/000000010000000000000003 /a/000000010000000000000003 # 100% %x"),
            "{text}"
        );
    }
}
