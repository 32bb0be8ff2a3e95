//! Tests diverged servers: timeline history, crash recovery, WAL backup and rewind. Also tests a
//! change of the upstream, and slots.

use matriarch_core::{HistoryComparison, LeaderHistory};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::WalBackup;
use matriarch_dcs::{Epoch, Lsn, Moment, Timeline};
use matriarch_postgres::controldata::{ControlFile, DbState};
use matriarch_postgres::promote::promote;
use matriarch_postgres::replication::{TimelineHistory, UpstreamChange};
use matriarch_postgres::start_stop::{ShutdownMode, StartRole};
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{
    PostgresSession, conf, controldata, process, promote, replication, slots, start_stop, waldump,
};
use rustix::process::Signal;

use super::{LONG, TestDir, TestInstance, real, until};
use crate::jobs::rewind;
use crate::jobs::rewind::RewindOptions;

async fn caught_up(primary: &PostgresSession, standby: &PostgresSession) {
    let end = primary.status().await.unwrap().write;
    until("the standby has replayed everything", async || {
        standby.status().await.unwrap().standby.replayed >= end
    })
    .await;
}

fn verdict(
    control: &ControlFile,
    end: Lsn,
    was_primary: bool,
    leader: &TimelineHistory,
) -> HistoryComparison {
    let history = LeaderHistory {
        member: matriarch_config::NodeName::new("n2").unwrap(),
        epoch: Epoch(1),
        timeline: leader.timeline,
        switches: leader.switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
        settled: leader.settled,
        removed_wal: None,
    };
    matriarch_core::compare_histories(control.timeline, end, was_primary, &[], &history)
}

fn order(leader: &TestInstance, fork: Lsn) -> RewindOptions {
    RewindOptions {
        source: leader.target(),
        options: matriarch_config::ToolArguments::default(),
        restore_command: None,
        version: 150_000,
        fork,
        progress: tokio::sync::watch::Sender::default(),
    }
}

fn save_wal(node: &TestInstance, control: &ControlFile, fork: Lsn) -> WalBackup {
    data_dir::save(&node.paths, &node.stopped(), &node.paths.beside(".quarantine"), control, fork).unwrap()
}

const NEXT_SEGMENT: &str = "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()";

async fn set(session: &PostgresSession, name: &str, value: &str) {
    session.simple(&format!("ALTER SYSTEM SET {name} = '{value}'")).await.unwrap();
    session.simple("SELECT pg_reload_conf()").await.unwrap();
}

/// Switches the WAL segment during a slow checkpoint. Returns the segment with its redo point.
async fn checkpoint_over_two_segments(node: &TestInstance, session: &PostgresSession) -> String {
    set(session, "wal_keep_size", "1GB").await;
    session.simple("CREATE TABLE public.dirty AS SELECT generate_series(1, 50000)").await.unwrap();
    let other = node.session().await;
    let start =
        if session.version() < 150_000 { "pg_start_backup('', false, false)" } else { "pg_backup_start('')" };
    let hurry = async {
        let pauses = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'CheckpointWriteDelay'";
        until("the checkpoint pauses", async || !session.simple(pauses).await.unwrap().is_empty()).await;
        session.simple(NEXT_SEGMENT).await.unwrap();
        set(session, "checkpoint_completion_target", "0").await;
    };
    let start = format!("SELECT {start}");
    tokio::join!(other.simple(&start), hurry).0.unwrap();
    let control = controldata::read(&node.paths).await.unwrap();
    assert!(control.redo.0 >> 24 < control.checkpoint.0 >> 24, "{control:?}");
    waldump::segment_name(Timeline(1), control.redo.0 >> 24, 16 << 20)
}

/// After a switchover, the shutdown checkpoint of the old primary ends where the new timeline
/// begins. So it can follow without a rewind.
#[test]
fn a_former_primary_follows_after_a_clean_handover() {
    real(async |bench: &TestDir| {
        let (old, old_postmaster, old_session) = bench.primary("n1").await;
        let (new, new_postmaster, new_session) = bench.standby("n2", &old).await;
        caught_up(&old_session, &new_session).await;
        start_stop::stop(&old.paths, &old_postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        promote(&new.paths, &new_postmaster, &new_session, LONG, || true).await.unwrap();
        new_session.checkpoint(LONG).await.unwrap();
        let leader = replication::timeline_history(&new_session).await.unwrap();
        assert!(leader.takes_writes && leader.settled && leader.timeline == Timeline(2));
        let local = replication::local_history(&new.paths.wal(), Timeline(2)).unwrap().unwrap();
        assert_eq!(local, leader.switches);
        let control = controldata::read(&old.paths).await.unwrap();
        let end = waldump::end_of_checkpoint(&old.paths, &control).await.unwrap();
        assert_eq!(leader.switches.first().unwrap().at, end);
        assert_eq!(verdict(&control, end, true, &leader), HistoryComparison::Agrees);
        let began = Moment::now();
        old.follow(Some(&new));
        let (_postmaster, session) = old.start(StartRole::Standby).await;
        until("it streams", async || session.status().await.unwrap().standby.receiver.is_some()).await;
        println!("old primary streams again after {:?}", Moment::now().since(began));
        new_session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        caught_up(&new_session, &session).await;
        assert_eq!(session.status().await.unwrap().timeline, Timeline(2));
    });
}

/// P230, P232: the old primary crashes with WAL that no other server has. After recovery and rewind
/// it has the rows of the new primary. Its own rows are only in the WAL backup. As on a busy server, the last common
/// checkpoint has begun in an earlier segment than that of its record, and the new primary has recycled both.
#[test]
fn a_diverged_primary_is_rewound() {
    real(async |bench: &TestDir| {
        let (old, old_postmaster, old_session) = bench.primary("n1").await;
        old_session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        let (new, new_postmaster, new_session) = bench.standby("n2", &old).await;
        set(&new_session, "wal_keep_size", "0").await;
        let redo_segment = checkpoint_over_two_segments(&old, &old_session).await;
        old_session.simple(NEXT_SEGMENT).await.unwrap();
        old_session.simple("CREATE TABLE public.last ()").await.unwrap();
        caught_up(&old_session, &new_session).await;
        promote(&new.paths, &new_postmaster, &new_session, LONG, || true).await.unwrap();
        new_session.simple("INSERT INTO public.t VALUES (-2)").await.unwrap();
        old_session.simple("INSERT INTO public.t VALUES (-1); SELECT pg_switch_wal()").await.unwrap();
        old_session.checkpoint(LONG).await.unwrap();
        old_session.simple("INSERT INTO public.t VALUES (-1)").await.unwrap();
        old_postmaster.signal(Signal::KILL).unwrap();
        let stopped = process::kill_all(&old.paths, LONG).await.unwrap();

        let began = Moment::now();
        let control = controldata::read(&old.paths).await.unwrap();
        assert_eq!(control.state, DbState::InProduction);
        let leader = replication::timeline_history(&new_session).await.unwrap();
        let fork = leader.switches.first().unwrap().at;
        let quarantine = old.paths.beside(".quarantine");
        // An attempt that fails in the middle must not take space: here at a link to nothing.
        let unreadable = old.paths.wal().join("00000009.history");
        std::os::unix::fs::symlink("missing", &unreadable).unwrap();
        let error = data_dir::save(&old.paths, &stopped, &quarantine, &control, fork).unwrap_err();
        assert_eq!(std::fs::read_dir(&quarantine).unwrap().count(), 0, "{error}");
        assert!(error.to_string().contains(" MB"), "{error}");
        matriarch_postgres::files::remove(&unreadable).unwrap();
        let saved_wal = save_wal(&old, &control, fork);
        assert!(saved_wal.directory().join("fork-wal/global/pg_control").exists());
        rewind::run_crash_recovery(&old.paths, &stopped, &saved_wal, LONG).await.unwrap();
        println!("crash recovery done after {:?}", Moment::now().since(began));
        let control = controldata::read(&old.paths).await.unwrap();
        let end = waldump::end_of_checkpoint(&old.paths, &control).await.unwrap();
        let HistoryComparison::Diverged { fork: found } = verdict(&control, end, true, &leader) else {
            panic!("it agrees")
        };
        assert_eq!(found, fork);

        new_session.checkpoint(LONG).await.unwrap();
        assert!(replication::timeline_history(&new_session).await.unwrap().settled);
        assert!(!new.paths.wal().join(&redo_segment).exists());
        let saved_wal = save_wal(&old, &control, fork);
        let copied = std::fs::read_dir(saved_wal.directory().join("fork-wal/pg_wal")).unwrap().count();
        assert!(copied >= 3, "only {copied} files in the copy of the WAL");
        let rewinding = Moment::now();
        rewind::run_pg_rewind(&old.paths, &stopped, &saved_wal, &order(&new, fork)).await.unwrap();
        println!(
            "rewound in {:?}, {:?} after the crash",
            Moment::now().since(rewinding),
            Moment::now().since(began)
        );
        let mark = UnfinishedWork::Rewind.read(&old.paths).unwrap().unwrap();
        assert!(mark.done && mark.minimum_lsn == Some(fork.0));
        let control = controldata::read(&old.paths).await.unwrap();
        let needed = || data_dir::recovery_wal::needed_from(&old.paths, &control).unwrap();
        assert!(needed().0 >> 24 >= fork.0 >> 24, "the WAL has a gap at {}", needed());
        let (place, aside) = (old.paths.wal().join(&redo_segment), bench.path("segment"));
        matriarch_postgres::files::rename(&place, &aside).unwrap();
        assert_eq!(waldump::segment_name(Timeline(1), needed().0 >> 24, 16 << 20), redo_segment);
        matriarch_postgres::files::rename(&aside, &place).unwrap();
        old.follow(Some(&new));
        let (_postmaster, session) = old.start(StartRole::Standby).await;
        caught_up(&new_session, &session).await;
        println!("caught up {:?} after the crash", Moment::now().since(began));
        let rows = session.simple("SELECT i FROM public.t").await.unwrap();
        assert_eq!(rows, [[Some("-2".to_owned())]]);
    });
}

/// A diverged primary is started as a standby and receives the history file of the leader's
/// timeline, which it cannot follow. With that file, Postgres would not start again.
#[test]
fn a_standby_starts_beside_a_foreign_history_file() {
    real(async |bench: &TestDir| {
        let (old, old_postmaster, old_session) = bench.primary("n1").await;
        let (new, new_postmaster, new_session) = bench.standby("n2", &old).await;
        caught_up(&old_session, &new_session).await;
        promote(&new.paths, &new_postmaster, &new_session, LONG, || true).await.unwrap();
        old_session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        start_stop::stop(&old.paths, &old_postmaster, ShutdownMode::Fast, LONG).await.unwrap();

        old.follow(Some(&new));
        let (postmaster, session) = old.start(StartRole::Standby).await;
        let history = old.paths.data_dir.join("pg_wal/00000002.history");
        until("it has heard of timeline 2", async || history.exists()).await;
        drop(session);
        start_stop::stop(&old.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();

        let (own, reached) = controldata::read(&old.paths).await.unwrap().minimum_replay_end();
        assert_eq!(promote::remove_foreign_histories(&old.paths, own, reached).unwrap(), [2]);
        let (_postmaster, session) = old.start(StartRole::Standby).await;
        assert_eq!(session.status().await.unwrap().timeline, Timeline(1));

        let (own, reached) = controldata::read(&new.paths).await.unwrap().minimum_replay_end();
        assert!(
            promote::remove_foreign_histories(&new.paths, own, reached).unwrap().is_empty(),
            "its own stays"
        );
    });
}

/// P233, F100: the rewind needs WAL that was recycled, and gets it from the archive.
#[test]
fn missing_wal_is_restored_for_a_rewind() {
    real(async |bench: &TestDir| {
        let archive = bench.path("archive");
        std::fs::create_dir(&archive).unwrap();
        let (mut old, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&old.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let restore = format!("cp {}/%f %p", archive.display());
        for (name, value) in [
            ("archive_mode", "on"),
            ("archive_command", &format!("cp %p {}/%f", archive.display())),
            ("restore_command", &restore),
            ("wal_keep_size", "0"),
        ] {
            old.parameters.insert(name.into(), value.into());
        }
        old.follow(None);
        let (old_postmaster, old_session) = old.start(StartRole::Primary).await;
        let (new, new_postmaster, new_session) = bench.standby("n2", &old).await;
        caught_up(&old_session, &new_session).await;
        promote(&new.paths, &new_postmaster, &new_session, LONG, || true).await.unwrap();
        for _ in 0..3 {
            old_session.simple("CREATE TABLE public.t (i int); SELECT pg_switch_wal()").await.unwrap();
            old_session.simple("DROP TABLE public.t").await.unwrap();
        }
        let fork = replication::timeline_history(&new_session).await.unwrap().switches.first().unwrap().at;
        let needed = waldump::segment_name(Timeline(1), fork.0 >> 24, 16 << 20);
        until("the needed segment is archived and recycled", async || {
            old_session.checkpoint(LONG).await.unwrap();
            archive.join(&needed).exists() && !old.paths.data_dir.join("pg_wal").join(&needed).exists()
        })
        .await;
        drop(old_session);
        let halted = start_stop::stop(&old.paths, &old_postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        new_session.checkpoint(LONG).await.unwrap();
        let control = controldata::read(&old.paths).await.unwrap();
        let saved_wal = save_wal(&old, &control, fork);
        let mut order = order(&new, fork);
        order.restore_command = Some(restore);
        rewind::run_pg_rewind(&old.paths, &halted.proof, &saved_wal, &order).await.unwrap();
        old.follow(Some(&new));
        let (_postmaster, session) = old.start(StartRole::Standby).await;
        caught_up(&new_session, &session).await;
    });
}

/// F15: a failed rewind leaves its mark, so that no server is started on the directory.
#[test]
fn a_failed_rewind_leaves_its_mark() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let halted = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let saved_wal = save_wal(&node, &control, control.checkpoint);
        let not_started = bench.node("n2");
        let error =
            rewind::run_pg_rewind(&node.paths, &halted.proof, &saved_wal, &order(&not_started, Lsn(7)))
                .await
                .unwrap_err();
        assert!(error.to_string().contains("pg_rewind failed"), "{error}");
        assert!(
            UnfinishedWork::Rewind
                .read(&node.paths)
                .unwrap()
                .is_some_and(|mark| !mark.done && mark.minimum_lsn == Some(7))
        );
    });
}

/// The postmaster has ended, but its parent has not collected it. Its PID still exists, so Postgres
/// would refuse to start.
#[test]
fn a_pid_file_of_a_dead_postmaster_is_harmless() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        postmaster.signal(Signal::KILL).unwrap();
        let stopped = process::kill_all(&node.paths, LONG).await.unwrap();
        let mut dead = std::process::Command::new("true").spawn().unwrap();
        matriarch_os::pidfd::Pidfd::open(dead.id()).unwrap().exited().await;
        let file = std::fs::read_to_string(node.paths.pid_file()).unwrap();
        let stale = format!("{}\n{}", dead.id(), file.split_once('\n').unwrap().1);
        std::fs::write(node.paths.pid_file(), &stale).unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let saved_wal = save_wal(&node, &control, control.redo);
        rewind::run_crash_recovery(&node.paths, &stopped, &saved_wal, LONG).await.unwrap();
        std::fs::write(node.paths.pid_file(), &stale).unwrap();
        node.start(StartRole::Primary).await;
        dead.wait().unwrap();
    });
}

/// P231, F128: crash recovery of a restored backup is refused, and no file changes.
#[test]
fn a_restored_backup_is_not_recovered_alone() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let halted = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let saved_wal = save_wal(&node, &control, control.redo);
        std::fs::write(node.paths.data_dir.join("backup_label"), "START WAL LOCATION: 0/1 (file x)\n")
            .unwrap();
        let error =
            rewind::run_crash_recovery(&node.paths, &halted.proof, &saved_wal, LONG).await.unwrap_err();
        assert!(error.to_string().contains("backup_label"), "{error}");
        assert_eq!(controldata::read(&node.paths).await.unwrap(), control);
    });
}

/// Finds the end of a crashed primary's WAL, and quickly even if it is the end of the last segment.
#[test]
fn the_end_of_a_crashed_log_is_found() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        for _ in 0..3 {
            session.simple("SELECT pg_switch_wal()").await.unwrap();
            session.simple("INSERT INTO public.t SELECT generate_series(1, 1000)").await.unwrap();
        }
        let flushed = session.status().await.unwrap().flush;
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let end = waldump::end_of_wal(&node.paths, &control, control.redo).await.unwrap().unwrap();
        assert!(end >= flushed && end.ahead_of(flushed) < 1 << 20, "{end} is not just after {flushed}");
        assert_eq!(waldump::end_of_wal(&node.paths, &control, flushed).await.unwrap(), Some(end));
        let beyond = Lsn(end.0 + 1);
        assert_eq!(
            waldump::end_of_wal(&node.paths, &control, beyond).await.unwrap(),
            None,
            "written, and not there"
        );
        let copy = bench.node("n2");
        let (third, _postmaster, session) = bench.primary("n3").await;
        let source = third.target();
        let order = matriarch_postgres::clone::CloneOptions {
            source,
            system_id: Some(session.system_id()),
            options: matriarch_config::ToolArguments::default(),
            version: session.version(),
        };
        let (told, _heard) =
            tokio::sync::watch::channel(matriarch_postgres::progress::CloneProgress::default());
        let room = data_dir::create_empty(&copy.paths).unwrap();
        let complete =
            matriarch_postgres::clone::clone(&copy.paths, room.path(), &order, &told).await.unwrap();
        data_dir::install(&copy.paths, room, complete).unwrap();
        let control = controldata::read(&copy.paths).await.unwrap();
        let began = Moment::now();
        let end = waldump::end_of_wal(&copy.paths, &control, control.redo).await.unwrap();
        assert!(end.is_some_and(|end| end.0 % (16 << 20) == 0), "{end:?}");
        assert!(Moment::now().since(began) < std::time::Duration::from_secs(4));
    });
}

/// The server has crashed before it created the segment in which its last record goes on.
#[test]
fn a_record_that_is_cut_off_with_its_segment_is_not_part_of_the_wal() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let message = |size| format!("SELECT pg_logical_emit_message(true, '', repeat('a', {size}))");
        session.simple(&message(1)).await.unwrap();
        let before = session.status().await.unwrap().flush;
        session.simple(&message(50_000_000)).await.unwrap();
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let size = control.wal_segment_size;
        for later in [2, 1] {
            let name = waldump::segment_name(control.timeline, before.0 / size + later, size);
            matriarch_postgres::files::remove(&node.paths.wal().join(name)).unwrap();
            // The last status may be from before the record, or from its middle.
            for written in [before, Lsn((before.0 / size + later) * size - 8192)] {
                let end = waldump::end_of_wal(&node.paths, &control, written).await.unwrap().unwrap();
                // The background writer may have added a record.
                assert!(end >= before && end.ahead_of(before) < 1000, "{end} is not just after {before}");
            }
        }
    });
}

/// Archives all files that wait for it. Returns those that the command has refused.
async fn archive_all(node: &TestInstance, command: &str) -> std::io::Result<Vec<String>> {
    let names = matriarch_member::archive_commands::unarchived(&node.paths).unwrap();
    matriarch_member::archive_commands::archive_files(&node.paths, names, command, None, || true).await
}

/// P237: WAL that Postgres has not archived is archived before a rewind can remove it.
#[test]
fn ready_segments_are_archived_first() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        session.simple("ALTER SYSTEM SET archive_mode = on").await.unwrap();
        session.simple("ALTER SYSTEM SET archive_command = 'false'").await.unwrap();
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let (postmaster, session) = node.start(StartRole::Primary).await;
        session.simple("SELECT pg_switch_wal()").await.unwrap();
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        let set = matriarch_member::archive_commands::read_parameter(&node.paths, "archive_command").await;
        assert_eq!(set.as_deref(), Some("false"), "wherever it was set");
        let archive = bench.path("archive");
        std::fs::create_dir(&archive).unwrap();
        let command = format!("cp %p {}/%f", archive.display());
        let away = archive_all(&node, "false").await.unwrap();
        assert_eq!(away.first().map(String::as_str), Some("000000010000000000000001"));
        let left = archive_all(&node, &command).await;
        assert!(left.unwrap().is_empty());
        let status = node.paths.data_dir.join("pg_wal/archive_status/000000010000000000000001");
        assert!(archive.join("000000010000000000000001").exists());
        assert!(status.with_extension("done").exists() && !status.with_extension("ready").exists());
    });
}

/// Crash recovery keeps all segments, but does not mark archived ones as new. The archive command
/// would fail for them, as if the archive had a gap.
#[test]
fn crash_recovery_remembers_what_is_archived() {
    real(async |bench: &TestDir| {
        let archive = bench.path("archive");
        std::fs::create_dir(&archive).unwrap();
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let command = format!("test ! -f {0}/%f && cp %p {0}/%f", archive.display());
        node.parameters.insert("archive_mode".into(), "on".into());
        node.parameters.insert("archive_command".into(), command.clone());
        node.follow(None);
        let (postmaster, session) = node.start(StartRole::Primary).await;
        session.simple("SELECT pg_switch_wal()").await.unwrap();
        let first = node.paths.wal().join("archive_status/000000010000000000000001.done");
        until("the first segment is archived", async || first.exists()).await;
        drop(session);
        postmaster.signal(Signal::KILL).unwrap();
        let stopped = process::kill_all(&node.paths, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let saved_wal = save_wal(&node, &control, control.redo);
        rewind::run_crash_recovery(&node.paths, &stopped, &saved_wal, LONG).await.unwrap();
        assert!(first.exists() && !first.with_extension("ready").exists());
        let left = archive_all(&node, &command).await;
        assert_eq!(left.unwrap(), Vec::<String>::new(), "no false alarm");
    });
}

/// P238: a reload changes the upstream. The postmaster stays the same.
#[test]
fn a_standby_changes_its_source_without_a_restart() {
    real(async |bench: &TestDir| {
        let (first, _p1, s1) = bench.primary("n1").await;
        let (second, p2, s2) = bench.standby("n2", &first).await;
        let (third, p3, s3) = bench.standby("n3", &first).await;
        caught_up(&s1, &s2).await;
        caught_up(&s1, &s3).await;
        let Ok(process::FoundProcesses::Running(first_postmaster)) = process::find(&first.paths) else {
            panic!("gone")
        };
        start_stop::stop(&first.paths, &first_postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        promote(&second.paths, &p2, &s2, LONG, || true).await.unwrap();
        let began = Moment::now();
        let conf = third.conf(Some(&second));
        let followed = replication::follow(&third.paths, &conf, &p3, 150_000).await.unwrap();
        assert_eq!(followed, UpstreamChange::Reloaded);
        until("it streams from the new primary", async || {
            let receiver = s3.status().await.unwrap().standby.receiver;
            receiver.is_some_and(|receiver| {
                receiver.status == "streaming" && receiver.sender_host.as_deref() == Some(second.sockets())
            })
        })
        .await;
        println!("following the new primary after {:?}", Moment::now().since(began));
        assert_eq!(
            replication::follow(&third.paths, &conf, &p3, 150_000).await.unwrap(),
            UpstreamChange::Already
        );
        s2.simple("CREATE TABLE public.t (i int)").await.unwrap();
        caught_up(&s2, &s3).await;
        let process::FoundProcesses::Running(same) = process::find(&third.paths).unwrap() else {
            panic!("gone")
        };
        assert_eq!((same.pid(), same.start_ticks()), (p3.pid(), p3.start_ticks()));
        assert_eq!(
            replication::follow(&third.paths, &third.conf(None), &p3, 120_000).await.unwrap(),
            UpstreamChange::NeedsRestart
        );
        conf::save_copies(&third.paths).unwrap();
    });
}

/// P257, P258: slots on a primary and a standby. They can only be advanced.
#[test]
fn slots_are_created_advanced_and_dropped() {
    real(async |bench: &TestDir| {
        let (primary, _p1, s1) = bench.primary("n1").await;
        let (_standby, _p2, s2) = bench.standby("n2", &primary).await;
        for session in [&s1, &s2] {
            assert!(slots::create(session, "n3").await.unwrap());
            assert!(!slots::create(session, "n3").await.unwrap());
        }
        let of = async |session: &PostgresSession| session.status().await.unwrap().slots.first().cloned();
        let before = of(&s2).await.unwrap().restart.unwrap();
        s1.simple("CREATE TABLE public.t (i int); SELECT pg_switch_wal()").await.unwrap();
        caught_up(&s1, &s2).await;
        let replayed = s2.status().await.unwrap().standby.replayed;
        slots::advance(&s2, "n3", replayed).await.unwrap();
        assert!(of(&s2).await.unwrap().restart.unwrap() > before);
        let there = of(&s2).await.unwrap().restart;
        slots::advance(&s2, "n3", Lsn(before)).await.unwrap();
        assert_eq!(of(&s2).await.unwrap().restart, there);
        assert!(slots::drop_slot(&s2, "n3").await.unwrap());
        assert!(!slots::drop_slot(&s2, "n3").await.unwrap());
        assert_eq!(of(&s2).await, None);
    });
}
