//! Tests starting, taking over, killing, restarting and promoting a server.

use std::cell::Cell;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use matriarch_dcs::{Moment, Timeline};
use matriarch_os::pidfd::Pidfd;
use matriarch_os::program::Program;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::controldata::{
    DbState, {self},
};
use matriarch_postgres::progress::ShutdownTimeout;
use matriarch_postgres::promote::promote;
use matriarch_postgres::start_stop::{
    RunError, ShutdownMode, StartRole, {self},
};
use matriarch_postgres::{FoundProcesses, conf, process, promote, replication};
use nix::sys::ptrace;
use nix::unistd::Pid;
use rustix::process::Signal;

use super::{LONG, TestDir, TestInstance, install, real, until, working_in};

/// P162: a running server is found again as the same process.
#[test]
fn a_running_server_is_adopted_and_stopped_cleanly() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let FoundProcesses::Running(adopted) = process::find(&node.paths).unwrap() else {
            panic!("not found")
        };
        assert_eq!((adopted.pid(), adopted.start_ticks()), (postmaster.pid(), postmaster.start_ticks()));
        assert_eq!(controldata::head(&node.paths.data_dir).unwrap().state, DbState::InProduction);
        drop(session);
        let began = Moment::now();
        let halted = start_stop::stop(&node.paths, &adopted, ShutdownMode::Fast, LONG).await.unwrap();
        println!("fast stop: {:?}", Moment::now().since(began));
        assert_eq!(halted.killed, None);
        let data = controldata::read(&node.paths).await.unwrap();
        let head = controldata::head(&node.paths.data_dir).unwrap();
        assert_eq!((data.state, head.state), (DbState::ShutDown, DbState::ShutDown));
        assert_eq!(
            (data.system_id, data.checkpoint, data.redo),
            (head.system_id, head.checkpoint, head.redo)
        );
        assert!(data.allows_rewind() && data.limits.len() == 5);
    });
}

/// The error names the log file, and not the data directory: the operator must not repair the wrong one.
#[test]
fn a_log_file_that_cannot_be_opened_is_named() {
    real(async |bench: &TestDir| {
        let node = bench.node("n1");
        std::fs::create_dir(&node.paths.data_dir).unwrap();
        std::fs::write(&node.paths.log, "").unwrap();
        std::fs::set_permissions(&node.paths.log, Permissions::from_mode(0o400)).unwrap();
        let line = conf::command_line(&node.parameters);
        let started =
            start_stop::start(&node.paths, node.stopped(), StartRole::Primary, &line, || true).await;
        let message = format!("{:#}", anyhow::Error::from(started.unwrap_err()));
        assert!(message.contains(&format!("{} cannot be opened", node.paths.log.display())), "{message}");
        assert_eq!(message.matches("Permission denied").count(), 1, "{message}");
    });
}

/// The daemon watches the same pipe as the backends. The logging collector has a pipe too.
#[test]
fn the_pipe_of_the_postmaster_shows_its_end_and_nothing_else() {
    real(async |bench: &TestDir| {
        let (mut node, _, _) = bench.primary("n1").await;
        for collector in ["off", "on"] {
            process::kill_all(&node.paths, LONG).await.unwrap();
            node.parameters.insert("logging_collector".into(), collector.into());
            node.follow(None);
            let (postmaster, session) = node.start(StartRole::Primary).await;
            let pipe = postmaster.alive_pipe().unwrap();
            let read = || rustix::io::read(&pipe, &mut [0; 1]);
            session.simple("SELECT pg_terminate_backend(pg_backend_pid())").await.unwrap_err();
            assert_eq!(read(), Err(rustix::io::Errno::AGAIN), "{collector}");
            // A stopped process keeps its end of the log's pipe open. So only the right pipe is closed below.
            let other = node.session().await;
            let rows = other.simple("SELECT pg_backend_pid()").await.unwrap();
            let backend = Pidfd::open(rows[0][0].as_ref().unwrap().parse().unwrap()).unwrap();
            backend.signal(Signal::STOP).unwrap();
            postmaster.signal(Signal::KILL).unwrap();
            tokio::time::timeout(LONG, postmaster.begins_to_exit()).await.unwrap();
            tokio::time::timeout(LONG, pipe.readable()).await.unwrap().unwrap();
            assert_eq!(read(), Ok(0), "{collector}");
        }
        process::kill_all(&node.paths, LONG).await.unwrap();
    });
}

/// P229, F26, F31: the postmaster is killed, but its backends still run. All are killed, and the
/// server restarts on the same timeline with all committed rows.
#[test]
fn a_killed_postmaster_leaves_nothing_and_restarts_in_place() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        // Use `fsync`, because a restart mostly waits for the disk.
        node.parameters.insert("fsync".into(), "on".into());
        node.follow(None);
        let (postmaster, session) = node.start(StartRole::Primary).await;
        session
            .simple("CREATE TABLE public.t (i int); INSERT INTO public.t SELECT generate_series(1, 1000)")
            .await
            .unwrap();
        let sleeper = node.session().await;
        let asleep = sleeper.simple_within("SET statement_timeout = 0; SELECT pg_sleep(600)", LONG);
        tokio::pin!(asleep);
        tokio::select! {
            _ = &mut asleep => panic!("it ended"),
            () = until("the sleeper sleeps", async || {
                let rows = session.simple("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await.unwrap();
                !rows.is_empty()
            }) => {}
        }
        let began = Moment::now();
        postmaster.signal(Signal::KILL).unwrap();
        postmaster.exited().await;
        println!("postmaster seen dead after {:?}", Moment::now().since(began));
        let proof = process::kill_all(&node.paths, LONG).await.unwrap();
        println!("everything gone after {:?}", Moment::now().since(began));
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
        assert_eq!(proof.data_dir(), node.paths.data_dir);
        let line = conf::command_line(&node.parameters);
        let again = start_stop::start(&node.paths, proof, StartRole::Primary, &line, || true).await.unwrap();
        start_stop::wait_ready(&node.paths, &again, LONG).await.unwrap();
        let session = node.session().await;
        session.simple("INSERT INTO public.t VALUES (0)").await.unwrap();
        println!("writable again after {:?}", Moment::now().since(began));
        let server_status = session.status().await.unwrap();
        assert_eq!((server_status.in_recovery, server_status.timeline.0), (false, 1));
        assert_eq!(
            session.simple("SELECT count(*) FROM public.t").await.unwrap(),
            [[Some("1001".to_owned())]]
        );
    });
}

/// The postmaster of a busy server may fork before its signal arrives, while another process waits for a disk.
#[test]
fn a_process_that_cannot_end_does_not_keep_a_new_one_alive() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, _session) = bench.primary("n1").await;
        let program = node.paths.beside(".bin").join("postgres");
        std::fs::create_dir(node.paths.beside(".bin")).unwrap();
        std::fs::copy("/bin/sleep", &program).unwrap();
        let start = || Command::new(&program).arg("600").current_dir(&node.paths.data_dir).spawn().unwrap();
        let mut stuck = start();
        let pid = Pid::from_raw(stuck.id().cast_signed());
        // A traced process stops when it begins to exit.
        ptrace::seize(pid, ptrace::Options::PTRACE_O_TRACEEXIT).unwrap();
        let late = async {
            until("the first search", async || working_in(&node.paths.data_dir) == [stuck.id()]).await;
            let mut late = start();
            until("the end of the new process", async || late.try_wait().unwrap().is_some()).await;
            ptrace::detach(pid, None).unwrap();
        };
        let (killed, ()) = tokio::join!(process::kill_all(&node.paths, LONG), late);
        killed.unwrap();
        stuck.wait().unwrap();
    });
}

/// A program that `archive_command` started is found by its session, even if its parent has ended.
#[test]
fn programs_that_the_server_started_are_killed_too() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        session.simple("ALTER SYSTEM SET archive_command = 'sleep 601'").await.unwrap();
        session.simple("ALTER SYSTEM SET archive_mode = on").await.unwrap();
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let (postmaster, session) = node.start(StartRole::Primary).await;
        session.simple("SELECT pg_switch_wal()").await.unwrap();
        let sleeping = || {
            let here = working_in(&node.paths.data_dir);
            here.into_iter()
                .filter(|pid| {
                    std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "sleep\n")
                })
                .count()
        };
        until("the archive command runs", async || sleeping() == 1).await;
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        assert_eq!(sleeping(), 0);
    });
}

/// An ending server loses its program before its working directory. The directory must not count as
/// free meanwhile. Freeing the memory of this server takes long enough to test that.
#[test]
fn a_dying_server_is_waited_for() {
    real(async |bench: &TestDir| {
        let node = bench.node("n1");
        std::fs::create_dir(&node.paths.data_dir).unwrap();
        let large = bench.path("postgres");
        install(Path::new("/bin/dd"), &large);
        let log = std::fs::File::create(bench.path("log")).unwrap();
        let server = Program::new(large)
            .args(["if=/dev/zero", "of=/dev/null", "bs=512M"])
            .in_dir(&node.paths.data_dir)
            .start_detached(log)
            .unwrap();
        let end = matriarch_os::pidfd::Pidfd::open(server).unwrap();
        let memory = || {
            let status = std::fs::read_to_string(format!("/proc/{server}/statm")).unwrap();
            status.split(' ').nth(1).unwrap().parse::<u64>().unwrap()
        };
        until("it has its memory", async || memory() * 4096 > 500 << 20).await;
        end.signal(Signal::KILL).unwrap();
        // Do not wait with the pidfd: the test reads the process table while the server ends.
        while !matches!(process::find(&node.paths).unwrap(), FoundProcesses::Nothing(_)) {}
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
    });
}

/// F30: an outdated PID file names another process. This process gets no signal, and the server can
/// start.
#[test]
fn a_stale_pid_file_is_harmless() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        let log = std::fs::File::create(bench.path("log")).unwrap();
        let stranger = Program::new("sleep").arg("602").start_detached(log).unwrap();
        let stranger = matriarch_os::pidfd::Pidfd::open(stranger).map(|fd| (fd, stranger)).unwrap();
        let file = std::fs::read_to_string(node.paths.pid_file()).unwrap();
        let rest = file.split_once('\n').unwrap().1;
        std::fs::write(node.paths.pid_file(), format!("{}\n{rest}", stranger.1)).unwrap();
        assert!(matches!(process::find(&node.paths).unwrap(), FoundProcesses::Nothing(_)));
        process::kill_all(&node.paths, LONG).await.unwrap();
        assert_eq!(process::stranger_in_pid_file(&node.paths), Some(stranger.1));
        node.start(StartRole::Primary).await;
        let alive = tokio::time::timeout(Duration::ZERO, stranger.0.exited()).await.is_err();
        stranger.0.signal(Signal::KILL).unwrap();
        assert!(alive, "the stranger was killed");
    });
}

/// A power failure can leave the lock files empty, or full of zeros.
#[test]
fn blank_lock_files_are_harmless() {
    real(async |bench: &TestDir| {
        let (node, _, _) = bench.primary("n1").await;
        let port = process::PidFile::read(&node.paths.pid_file()).unwrap().port.unwrap();
        for length in [0, 90] {
            process::kill_all(&node.paths, LONG).await.unwrap();
            for file in [node.paths.pid_file(), format!("{}/.s.PGSQL.{port}.lock", node.sockets()).into()] {
                std::fs::write(file, vec![0; length]).unwrap();
            }
            node.start(StartRole::Primary).await;
        }
    });
}

/// A rewind removes the PID file, and leaves the lock file of the socket. In a new container, its PID is in use.
#[test]
fn a_stale_lock_file_of_the_socket_is_harmless() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let port = process::PidFile::read(&node.paths.pid_file()).unwrap().port.unwrap();
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        std::fs::remove_file(node.paths.pid_file()).unwrap();
        let log = std::fs::File::create(bench.path("log")).unwrap();
        let pid = Program::new("sleep").arg("20").start_detached(log).unwrap();
        let stranger = matriarch_os::pidfd::Pidfd::open(pid).unwrap();
        let lock = format!("{}/.s.PGSQL.{port}.lock", node.sockets());
        let text = std::fs::read_to_string(&lock).unwrap();
        std::fs::write(&lock, format!("{pid}\n{}", text.split_once('\n').unwrap().1)).unwrap();
        node.start(StartRole::Primary).await;
        let _ = stranger.signal(Signal::KILL);
    });
}

/// P165: the postmaster does not see the daemon's secrets. P167: file permissions. The server has
/// its own session.
#[test]
fn a_started_server_is_detached_and_knows_no_secrets_of_ours() {
    real(async |bench: &TestDir| {
        let (node, postmaster, _session) = bench.primary("n1").await;
        let environment = std::fs::read(format!("/proc/{}/environ", postmaster.pid())).unwrap();
        let environment = String::from_utf8_lossy(&environment).into_owned();
        assert!(!environment.contains("PATRONI_") && !environment.contains("NOTIFY_SOCKET"));
        let pid = rustix::process::Pid::from_raw(postmaster.pid() as i32);
        assert_eq!(rustix::process::getsid(pid).unwrap(), pid.unwrap());
        use std::os::unix::fs::PermissionsExt;
        let mode = std::fs::metadata(node.paths.conf()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    });
}

/// A failed start returns the server's error message at once.
#[test]
fn a_start_that_fails_tells_the_servers_reason() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let halted = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        let mut line = conf::command_line(&node.parameters);
        line.insert("shared_preload_libraries".into(), "no_such_library".into());
        // The server may have ended before the first check.
        let error =
            match start_stop::start(&node.paths, halted.proof, StartRole::Primary, &line, || true).await {
                Ok(failed) => start_stop::wait_ready(&node.paths, &failed, LONG).await.unwrap_err(),
                Err(error) => error,
            };
        assert!(matches!(error, RunError::Ended { .. }));
        assert!(error.to_string().contains("no_such_library"), "{error}");
    });
}

/// F05, F102: other servers have already created timelines 2 to 4, so the promotion creates 5. An
/// existing standby and a new one can follow from 1 to 5, also after a restart.
#[test]
fn a_promotion_creates_an_unused_timeline() {
    real(async |bench: &TestDir| {
        let (primary, postmaster, session) = bench.primary("n1").await;
        let (standby, standby_postmaster, standby_session) = bench.standby("n2", &primary).await;
        let (other, other_postmaster, other_session) = bench.standby("n3", &primary).await;
        session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        let sent = session.status().await.unwrap();
        for session in [&standby_session, &other_session] {
            until("the table has arrived", async || {
                session.status().await.unwrap().standby.replayed >= sent.flush
            })
            .await;
        }
        start_stop::stop(&primary.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        promote::reserve_timelines(&standby.paths, Timeline(1), Timeline(4)).unwrap();
        promote(&standby.paths, &standby_postmaster, &standby_session, LONG, || true).await.unwrap();
        promote::release_timelines(&standby.paths).unwrap();
        let server_status = standby_session.status().await.unwrap();
        assert_eq!((server_status.in_recovery, server_status.timeline), (false, Timeline(5)));
        let history = |node: &TestInstance, number: u32| {
            node.paths.data_dir.join(format!("pg_wal/{number:08X}.history")).exists()
        };
        assert!(history(&standby, 4) && history(&standby, 5));
        standby_session.simple("INSERT INTO public.t VALUES (1)").await.unwrap();

        let conf = other.conf(Some(&standby));
        replication::follow(&other.paths, &conf, &other_postmaster, 150_000).await.unwrap();
        let written = standby_session.status().await.unwrap().flush;
        let caught_up = async || other_session.status().await.unwrap().standby.replayed >= written;
        until("n3 has come from timeline 1 to 5", caught_up).await;
        drop(other_session);
        start_stop::stop(&other.paths, &other_postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        promote::reserve_timelines(&other.paths, Timeline(5), Timeline(6)).unwrap();
        other.follow(None);
        let (_, alone) = other.start(StartRole::Standby).await;
        assert!(!history(&other, 6), "a mark above the newest history would keep it from starting");
        until("n3 has replayed what it had of timeline 5", async || {
            alone.status().await.unwrap().standby.replayed >= written
        })
        .await;

        let (_, _, follower) = bench.standby("n4", &standby).await;
        assert_eq!(follower.simple("SELECT count(*) FROM public.t").await.unwrap(), [[Some("1".to_owned())]]);
    });
}

/// The steps of a switchover: fast shutdown of the primary, early detection of its checkpoint,
/// promotion.
#[test]
fn a_standby_follows_and_is_promoted() {
    real(async |bench: &TestDir| {
        let (primary, postmaster, session) = bench.primary("n1").await;
        session.simple("CREATE TABLE public.t (i int)").await.unwrap();
        let (standby, standby_postmaster, standby_session) = bench.standby("n2", &primary).await;
        session.simple("INSERT INTO public.t VALUES (1)").await.unwrap();
        let sent = session.status().await.unwrap();
        until("the row has arrived", async || {
            standby_session.status().await.unwrap().standby.replayed >= sent.flush
        })
        .await;
        let server_status = standby_session.status().await.unwrap();
        assert!(
            server_status.in_recovery
                && server_status.standby.receiver.is_some_and(|receiver| receiver.status == "streaming")
        );
        drop(session);
        let began = Moment::now();
        start_stop::stop(&primary.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        println!("primary stopped after {:?}", Moment::now().since(began));
        let head = controldata::head(&primary.paths.data_dir).unwrap();
        let promoting = Moment::now();
        promote(&standby.paths, &standby_postmaster, &standby_session, LONG, || true).await.unwrap();
        println!("promoted in {:?}, in all {:?}", Moment::now().since(promoting), Moment::now().since(began));
        standby_session.simple("INSERT INTO public.t VALUES (2)").await.unwrap();
        println!("written after {:?}", Moment::now().since(began));
        let server_status = standby_session.status().await.unwrap();
        assert_eq!((server_status.in_recovery, server_status.timeline.0), (false, 2));
        // The server accepts the configuration of a primary with a reload.
        let conf = Conf { recovery: None, ..standby.conf(None) };
        assert!(conf::write(&standby.paths, &conf).unwrap().needs_reload());
        start_stop::reload(&standby_postmaster).unwrap();
        let log = || std::fs::read_to_string(&standby.paths.log).unwrap();
        until("it has reloaded", async || log().contains("received SIGHUP")).await;
        standby_session.simple("SELECT 1").await.unwrap();
        assert!(!log().contains("contains errors"), "{}", log());
        // The standby has received all WAL of the old primary, including its shutdown checkpoint.
        assert!(server_status.write > head.checkpoint);
        assert_eq!(
            standby_session.simple("SELECT count(*) FROM public.t").await.unwrap(),
            [[Some("2".to_owned())]]
        );
        assert!(!standby.paths.standby_signal().exists());
    });
}

/// P227: a server that does not stop is killed at the deadline. The proof that it has stopped is
/// still valid.
#[test]
fn a_server_that_does_not_stop_is_killed() {
    real(async |bench: &TestDir| {
        let (node, postmaster, _session) = bench.primary("n1").await;
        for pid in working_in(&node.paths.data_dir) {
            let comm = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
            if comm.contains("checkpointer") {
                matriarch_os::pidfd::Pidfd::open(pid).unwrap().signal(Signal::STOP).unwrap();
            }
        }
        let halted =
            start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, Duration::from_millis(300))
                .await
                .unwrap();
        assert_eq!(halted.killed, Some("it did not stop in time"));
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
    });
}

/// P227 without a time limit: clients must still end in time.
#[test]
fn a_client_that_does_not_go_holds_up_no_stop() {
    real(async |bench: &TestDir| {
        let (node, postmaster, _session) = bench.primary("n1").await;
        let client = working_in(&node.paths.data_dir).into_iter().find(|pid| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|title| title.contains("idle"))
        });
        matriarch_os::pidfd::Pidfd::open(client.unwrap()).unwrap().signal(Signal::STOP).unwrap();
        let time_limit = ShutdownTimeout::Checkpoint(Duration::from_millis(300));
        let halted =
            start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, time_limit).await.unwrap();
        assert_eq!(halted.killed, Some("it did not stop in time"));
    });
}

/// F38: a suspended postmaster reacts to no signal, so it is killed at once, even if the deadline
/// is later.
#[test]
fn a_frozen_server_is_killed_at_once() {
    real(async |bench: &TestDir| {
        for how in [ShutdownMode::Fast, ShutdownMode::Immediate] {
            let name = format!("{how:?}").to_lowercase();
            let (node, postmaster, _session) = bench.primary(&name).await;
            assert!(!postmaster.is_frozen());
            postmaster.signal(Signal::STOP).unwrap();
            until("it is seen as stopped", async || postmaster.is_frozen()).await;
            let began = Moment::now();
            let halted = start_stop::stop(&node.paths, &postmaster, how, LONG).await.unwrap();
            assert_eq!(halted.killed, Some("a signal has stopped its postmaster (state T)"));
            assert!(Moment::now().since(began) < Duration::from_secs(15));
            assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
        }
    });
}

/// F28, F36: the lease thread kills a writable server when its lease expires. Without a lease, it
/// kills the server after a grace period. The main loop is not needed.
#[test]
fn a_writable_server_does_not_outlive_its_lease() {
    use std::sync::Arc;

    use matriarch_member::lease_state::LeaseState;

    use crate::lease::{LeaseFlags, hard_deadline};
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let (state, mut told) = tokio::sync::watch::channel(LeaseState::default());
        let state = Arc::new(state);
        let flags = Arc::new(LeaseFlags::default());
        flags.fencer.set_ttl(Duration::from_millis(300));
        let mut enforcing = tokio::task::JoinSet::new();
        let paths = node.paths.clone();
        enforcing.spawn(hard_deadline::enforce(Arc::clone(&state), Arc::clone(&flags), paths));
        let held = |left: Duration| matriarch_core::HeldLease {
            epoch: matriarch_dcs::Epoch(1),
            revision: matriarch_dcs::Revision(1),
            soft: Moment::now(),
            hard: Moment::now() + left,
        };
        // While the deadline is not armed, nothing is killed.
        state.send_modify(|state| state.held = Some(held(Duration::ZERO)));
        assert!(tokio::time::timeout(Duration::from_millis(400), postmaster.exited()).await.is_err());
        let soon = held(Duration::from_millis(500));
        state.send_modify(|state| state.held = Some(soon));
        flags.arm(&node.paths);
        postmaster.exited().await;
        assert!(Moment::now() >= soon.hard);
        told.wait_for(|state| state.fenced == 1 && state.held.is_none()).await.unwrap();
        assert!(!flags.is_armed() && working_in(&node.paths.data_dir).is_empty());
        // Test without a lease.
        let line = conf::command_line(&node.parameters);
        let proof = process::kill_all(&node.paths, LONG).await.unwrap();
        let again = start_stop::start(&node.paths, proof, StartRole::Primary, &line, || true).await.unwrap();
        flags.arm(&node.paths);
        again.exited().await;
        told.wait_for(|state| state.fenced == 2).await.unwrap();
    });
}

/// F50: the lease is checked again just before a start or a promotion.
#[test]
fn nothing_becomes_writable_too_late() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let (standby, standby_postmaster, standby_session) = bench.standby("n2", &node).await;
        let promoted = promote(&standby.paths, &standby_postmaster, &standby_session, LONG, || false).await;
        assert!(matches!(promoted, Err(RunError::TooLate)), "{promoted:?}");
        assert!(standby_session.status().await.unwrap().in_recovery);
        assert!(!standby.paths.data_dir.join("promote").exists());
        // The request was sent in time but has not taken effect: wait for it after the deadline.
        standby_postmaster.signal(Signal::STOP).unwrap();
        let (asked, span) = (Cell::new(false), Duration::from_millis(300));
        let once = || !asked.replace(true);
        let promoted = promote(&standby.paths, &standby_postmaster, &standby_session, span, once).await;
        assert!(matches!(promoted, Err(RunError::NotPromoted { .. })), "{promoted:?}");
        standby_postmaster.signal(Signal::CONT).unwrap();
        drop(session);
        let halted = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let line = conf::command_line(&node.parameters);
        let started = start_stop::start(&node.paths, halted.proof, StartRole::Primary, &line, || false).await;
        assert!(matches!(started, Err(RunError::TooLate)), "{started:?}");
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
    });
}

/// F38: a suspended postmaster accepts no connections, although an open session still answers.
#[test]
fn refused_connections_are_noticed() {
    use matriarch_postgres::connection_test::{ConnectionTest, test};
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let target = node.target();
        let (host, port) = (target.host(), target.port());
        assert_eq!(test(host, port, None, LONG).await, ConnectionTest::Accepted);
        postmaster.signal(Signal::STOP).unwrap();
        assert!(!session.status().await.unwrap().in_recovery);
        assert_eq!(test(host, port, Some(host), Duration::from_millis(300)).await, ConnectionTest::Failed);
        postmaster.signal(Signal::CONT).unwrap();
        assert_eq!(test(host, port, None, LONG).await, ConnectionTest::Accepted);
        assert_eq!(test("/nonexistent", port, Some(host), LONG).await, ConnectionTest::Failed);
    });
}

/// A lock, a snapshot, an open cursor, paused replay or a delay holds up replay. The standby is promoted
/// all the same, with all rows.
#[test]
fn nothing_that_holds_up_replay_holds_up_a_promotion() {
    real(async |bench: &TestDir| {
        let (primary, _postmaster, session) = bench.primary("n1").await;
        session.simple("CREATE TABLE public.last (i int)").await.unwrap();
        let cases: [(&[&str], &[&str]); 5] = [
            (&["BEGIN; LOCK public.t IN ACCESS SHARE MODE"], &["DROP TABLE public.t"]),
            (
                &["BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"],
                &["DELETE FROM public.t", "VACUUM public.t"],
            ),
            (
                &["BEGIN; DECLARE c CURSOR FOR SELECT * FROM public.t; FETCH 1 FROM c"],
                &["BEGIN; INSERT INTO public.t VALUES (0); ROLLBACK", "VACUUM FREEZE public.t"],
            ),
            (&["SELECT pg_wal_replay_pause()"], &[]),
            (&["ALTER SYSTEM SET recovery_min_apply_delay = '1h'", "SELECT pg_reload_conf()"], &[]),
        ];
        session.simple("ALTER SYSTEM SET max_standby_streaming_delay = -1").await.unwrap();
        session.simple("ALTER SYSTEM SET max_standby_archive_delay = -1").await.unwrap();
        for (number, (on_standby, on_primary)) in cases.into_iter().enumerate() {
            let table =
                "DROP TABLE IF EXISTS public.t; CREATE TABLE public.t AS SELECT generate_series(1, 9) i";
            session.simple(table).await.unwrap();
            let (standby, postmaster, own) = bench.standby(&format!("s{number}"), &primary).await;
            let reader = standby.session().await;
            for sql in on_standby {
                reader.simple(sql).await.unwrap();
            }
            for sql in on_primary.iter().chain(&["INSERT INTO public.last VALUES (1)"]) {
                session.simple(sql).await.unwrap();
            }
            let sent = session.simple("SELECT pg_current_wal_flush_lsn()").await.unwrap();
            let arrived =
                format!("SELECT 1 WHERE pg_last_wal_receive_lsn() >= '{}'", sent[0][0].as_ref().unwrap());
            until("the WAL has arrived", async || !own.simple(&arrived).await.unwrap().is_empty()).await;
            promote(&standby.paths, &postmaster, &own, LONG, || true).await.unwrap();
            let rows = own.simple("SELECT count(*) FROM public.last").await.unwrap();
            assert_eq!(rows, [[Some((number + 1).to_string())]], "{on_standby:?}");
            start_stop::stop(&standby.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        }
    });
}
