//! Tests the safety checks on the directory of a real server. If one check fails, the removal is
//! refused and no file in the directory changes.

#[path = "../../../data-dir/src/fixtures.rs"]
mod fixtures;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::time::Duration;

use matriarch_core::RemovalReason;
use matriarch_core::data_dir::{CommitGuarantee, LeaderTimelines, RemovalRefusal, VerifiedCopy, WalEvidence};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::{DataDirError, LockAttempt, RemovalRequest, RequiredSpace, identity};
use matriarch_dcs::{Epoch, Initialize, Lsn, Moment, SystemId, Timeline};
use matriarch_postgres::clone::{CloneError, CloneOptions};
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::progress::CloneProgress;
use matriarch_postgres::start_stop::{ShutdownMode, StartRole};
use matriarch_postgres::{Paths, Stopped, clone, conf, controldata, start_stop};
use rustix::fs::FlockOperation;
use tokio::sync::watch;

use self::fixtures::{cluster_lock, request};
use super::{LONG, TestDir, TestInstance, real, until, working_in};

/// Each path with its inode, size, mode, owner, and the times of the last changes.
type Inodes = BTreeMap<String, (u64, u64, u32, u32, i64, i64, i64, i64)>;

fn inodes(below: &Path) -> Inodes {
    let (mut found, mut left) = (Inodes::new(), vec![below.to_owned()]);
    while let Some(path) = left.pop() {
        let meta = fs::symlink_metadata(&path).unwrap();
        if meta.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let times = (meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec());
        let entry = (meta.ino(), meta.len(), meta.mode(), meta.uid(), times.0, times.1, times.2, times.3);
        found.insert(path.display().to_string(), entry);
    }
    found
}

/// A request that passes all checks, with a copy that replaces the directory.
fn in_order(node: &TestInstance, control: &ControlFile) -> RemovalRequest {
    let mut request = apart(|| request(&node.paths));
    let found = request.leadership.as_mut().unwrap();
    found.cluster = Some(control.system_id);
    found.answer.as_mut().unwrap().system_id = control.system_id;
    let at = Moment::now();
    let leaders = LeaderTimelines {
        member: found.leader.clone(),
        at,
        timeline: control.timeline,
        switches: Vec::new(),
        written: Lsn(control.min_recovery.0 + 1000),
    };
    request.content = Some(WalEvidence {
        at,
        is_being_rewound: false,
        timeline: control.timeline,
        end: Some(control.min_recovery),
        was_primary: false,
        began_as_leader: false,
        switches: Vec::new(),
        leaders: Some(leaders),
        promise: CommitGuarantee::Synchronous { whole: None },
    });
    request.copy = Some(VerifiedCopy {
        system_id: control.system_id,
        timeline: control.timeline,
        leaders: vec![control.timeline],
        is_near: true,
    });
    request.space = Some(RequiredSpace { needed: 1 << 20, reserve: 1 << 20 });
    request
}

/// Runs `work` on another thread, because the cluster lock needs its own runtime.
fn apart<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().unwrap())
}

/// Returns the refusal, either of the permit or of the move itself.
fn judged(paths: &Paths, stopped: Stopped, request: RemovalRequest) -> RemovalRefusal {
    match data_dir::removal_permit(paths, stopped, request).map(data_dir::retire) {
        Err(DataDirError::Refused(refusal)) | Ok(Err(DataDirError::Refused(refusal))) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

/// A changed request: its description, the number of the failing check, and the change.
type FaultyRequest = (&'static str, u8, fn(&mut RemovalRequest));

/// One line for each part of the request that can be wrong. Checks 3 to 7 are all here.
const TOLD: [FaultyRequest; 26] = [
    ("another directory when it was decided", 1, |r| r.identity_when_decided = Some((1, 1))),
    ("no directory when it was decided", 1, |r| r.identity_when_decided = None),
    ("a quarantine on another file system", 1, |r| r.quarantine = "/proc/quarantine".into()),
    ("no leader is known", 7, |r| r.leadership = None),
    ("this node leads", 3, |r| lead(r).leader = lead(r).me.clone()),
    ("the leader is silent", 3, |r| lead(r).answer = None),
    ("the leader takes no writes", 3, |r| lead(r).answer.as_mut().unwrap().leads = false),
    ("the leader belongs to another cluster", 3, |r| {
        lead(r).answer.as_mut().unwrap().system_id = SystemId(8);
    }),
    ("the store knows another cluster", 3, |r| lead(r).cluster = Some(SystemId(8))),
    ("the leader changed", 3, |r| lead(r).second = Some(Epoch(2))),
    ("the second read failed", 3, |r| lead(r).second = None),
    ("the check of the leader is old", 0, |r| lead(r).at = long_ago()),
    ("the copy lies elsewhere", 4, |r| copy(r).is_near = false),
    ("the copy belongs to another cluster", 4, |r| copy(r).system_id = SystemId(8)),
    ("the copy is of another history", 4, |r| copy(r).timeline = Timeline(9)),
    ("the store gave no lock", 4, |r| r.cluster_lock = None),
    ("another member's lock", 4, |r| r.cluster_lock = Some(apart(|| cluster_lock(false)))),
    ("what it holds is not known", 5, |r| r.content = None),
    ("the leader's history is not known", 5, |r| content(r).leaders = None),
    ("it has what may have been acknowledged", 5, |r| {
        content(r).end = Some(Lsn(content(r).leaders.as_ref().unwrap().written.0 + 1));
    }),
    ("the look at its content is old", 0, |r| content(r).at = long_ago()),
    ("the size of a copy is not known", 6, |r| r.space = None),
    ("a copy has no room", 6, |r| r.space = Some(RequiredSpace { needed: 1 << 60, reserve: 0 })),
    ("the reserve would be used", 6, |r| r.space = Some(RequiredSpace { needed: 0, reserve: 1 << 60 })),
    ("it is protected", 7, |r| r.permission.protected = true),
    ("a setting forbids it", 7, |r| r.permission.removal_reason = RemovalReason::Diverged),
];

fn lead(request: &mut RemovalRequest) -> &mut matriarch_core::data_dir::LeaderEvidence {
    request.leadership.as_mut().unwrap()
}

fn copy(request: &mut RemovalRequest) -> &mut VerifiedCopy {
    request.copy.as_mut().unwrap()
}

fn content(request: &mut RemovalRequest) -> &mut WalEvidence {
    request.content.as_mut().unwrap()
}

fn long_ago() -> Moment {
    Moment::now() - Duration::from_secs(60)
}

/// Makes one thing wrong on the disk, checks that the removal is refused, and repairs it.
fn on_disk(node: &TestInstance, control: &ControlFile) {
    let data = &node.paths.data_dir;
    let root = data.parent().unwrap();
    let missing = |what: &str, proof: u8, paths: &Paths| {
        let before = inodes(data);
        let refusal = judged(paths, stopped(paths), in_order(node, control));
        assert_eq!((refusal.proof_number(), inodes(data) == before), (proof, true), "{what}: {refusal}");
        assert!(!node.paths.beside(".quarantine").exists(), "{what}: something was begun");
    };
    fs::write(data.join("photos"), "valuable").unwrap();
    missing("a file of another program", 1, &node.paths);
    fs::remove_file(data.join("photos")).unwrap();
    let set_aside = root.join("set-aside");
    for name in ["PG_VERSION", "global/pg_control"] {
        fs::copy(data.join(name), &set_aside).unwrap();
        fs::remove_file(data.join(name)).unwrap();
        missing(name, 1, &node.paths);
        fs::copy(&set_aside, data.join(name)).unwrap();
    }
    let mut linked = node.paths.clone();
    linked.data_dir = root.join("link");
    symlink(data, &linked.data_dir).unwrap();
    missing("a symbolic link", 1, &linked);
    let held = fs::File::open(data).unwrap();
    rustix::fs::flock(&held, FlockOperation::LockExclusive).unwrap();
    missing("another daemon's lock", 2, &node.paths);
    drop(held);
    let before = inodes(data);
    let elsewhere = Paths::new(root.join("elsewhere"));
    let refusal = judged(&node.paths, stopped(&elsewhere), in_order(node, control));
    assert_eq!(
        (refusal, inodes(data) == before),
        (RemovalRefusal::InUse, true),
        "the proof of another directory"
    );
}

fn stopped(paths: &Paths) -> Stopped {
    match matriarch_postgres::process::find(paths).unwrap() {
        matriarch_postgres::FoundProcesses::Nothing(proof) => proof,
        other => panic!("{other:?}"),
    }
}

/// All checks pass except one, on the directory of a real standby.
#[test]
fn without_any_one_proof_a_real_directory_stays_to_the_inode() {
    real(async |bench: &TestDir| {
        let (primary, _postmaster, _session) = bench.primary("n2").await;
        let (node, postmaster, session) = bench.standby("n1", &primary).await;
        session.checkpoint(LONG).await.unwrap();
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let paths = node.paths.clone();
        for (what, proof, take) in TOLD {
            let mut request = in_order(&node, &control);
            take(&mut request);
            let before = inodes(&paths.data_dir);
            let refusal = judged(&paths, node.stopped(), request);
            assert_eq!(
                (refusal.proof_number(), inodes(&paths.data_dir) == before),
                (proof, true),
                "{what}: {refusal}"
            );
            assert!(!paths.beside(".quarantine").exists(), "{what}: something was begun");
        }
        on_disk(&node, &control);
        bootstrap(&node, &control);
        // Check 2: the server was stopped, but an operator has started it again.
        let before = data_dir::identity(&paths.data_dir).unwrap();
        let (proof, asked) = (node.stopped(), in_order(&node, &control));
        let granted = data_dir::removal_permit(&paths, node.stopped(), in_order(&node, &control)).unwrap();
        let (postmaster, _session) = node.start(StartRole::Standby).await;
        // The permit holds the lock until it is used.
        let used = data_dir::retire(granted);
        assert!(
            matches!(&used, Err(DataDirError::Refused(refusal)) if refusal.proof_number() == 2),
            "{used:?}"
        );
        let refusal = judged(&paths, proof, asked);
        assert_eq!(refusal, RemovalRefusal::PidFileAlive);
        assert_eq!(data_dir::identity(&paths.data_dir).unwrap(), before);
        assert!(!paths.beside(".quarantine").exists());
        start_stop::stop(&paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        // With all checks passed, the directory is moved.
        let kept = fs::read(paths.data_dir.join("base/1/PG_VERSION")).unwrap();
        let granted = data_dir::removal_permit(&paths, node.stopped(), in_order(&node, &control)).unwrap();
        let entry = data_dir::retire(granted).unwrap().entry().to_owned();
        assert_eq!(data_dir::identity(&entry.join("data")).unwrap(), before);
        assert_eq!(fs::read(entry.join("data/base/1/PG_VERSION")).unwrap(), kept);
    });
}

/// An unfinished bootstrap stays if there is no leader and the store contains the cluster or does
/// not answer.
fn bootstrap(node: &TestInstance, control: &ControlFile) {
    let data = &node.paths.data_dir;
    let known =
        |initialize| Some(matriarch_core::data_dir::RegisteredCluster { at: Moment::now(), initialize });
    for (registered, marked) in [
        (None, true),
        (known(Initialize::Done(control.system_id)), true),
        (known(Initialize::Invalid), true),
        (known(Initialize::Absent), false),
    ] {
        let mut request = in_order(node, control);
        (request.leadership, request.copy, request.registered) = (None, None, registered);
        request.permission.removal_reason = RemovalReason::UnfinishedBootstrap;
        request.permission.our_marker = marked;
        let before = inodes(data);
        let refusal = judged(&node.paths, node.stopped(), request);
        assert_eq!(refusal.proof_number(), if marked { 3 } else { 7 }, "{registered:?}: {refusal}");
        assert_eq!(inodes(data), before, "{registered:?}");
    }
}

/// P196, P201.
#[test]
fn a_clone_is_verified_and_shows_its_progress() {
    real(async |bench: &TestDir| {
        let (primary, _postmaster, session) = bench.primary("n1").await;
        let node = bench.node("n2");
        let order = CloneOptions {
            source: primary.target(),
            system_id: Some(session.system_id()),
            options: matriarch_config::ToolArguments::default(),
            version: session.version(),
        };
        let (told, heard) = watch::channel(CloneProgress::default());
        let room = data_dir::create_empty(&node.paths).unwrap();
        let complete = clone::clone(&node.paths, room.path(), &order, &told).await.unwrap();
        let seen = *heard.borrow();
        assert!(seen.done > 1 << 20 && seen.total >= seen.done, "{seen:?}");
        assert!(!node.paths.data_dir.exists());
        data_dir::install(&node.paths, room, complete).unwrap();
        assert_eq!(controldata::read(&node.paths).await.unwrap().system_id, session.system_id());
        conf::restore_copies(&node.paths).unwrap();
        node.follow(Some(&primary));
        let (_standby, standby_session) = node.start(StartRole::Standby).await;
        assert!(standby_session.status().await.unwrap().in_recovery);

        // B57, B54: a running server prevents that its directory is moved or replaced.
        let stopped = bench.node("n3").stopped();
        let mut request = self::fixtures::request(&node.paths);
        request.leadership.as_mut().unwrap().cluster = Some(session.system_id());
        let error = data_dir::removal_permit(&node.paths, stopped, request).unwrap_err();
        assert!(matches!(error, DataDirError::Refused(RemovalRefusal::InUse)), "{error}");
        assert!(matches!(data_dir::create_empty(&node.paths).unwrap_err(), DataDirError::Occupied { .. }));

        let foreign = CloneOptions { system_id: Some(SystemId(42)), ..order };
        let error = clone::clone(&node.paths, &bench.path("other"), &foreign, &told).await.unwrap_err();
        assert!(matches!(error, CloneError::Foreign { .. }), "{error}");
    });
}

/// If the data directory is a link to another disk, the clone goes there and the link stays.
#[test]
fn a_clone_follows_a_link() {
    real(async |bench: &TestDir| {
        let (primary, _postmaster, session) = bench.primary("n1").await;
        let (node, disk) = (bench.node("n2"), bench.path("disk"));
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &node.paths.data_dir).unwrap();
        let order = CloneOptions {
            source: primary.target(),
            system_id: Some(session.system_id()),
            options: matriarch_config::ToolArguments::default(),
            version: session.version(),
        };
        let room = data_dir::create_empty(&node.paths).unwrap();
        let told = watch::Sender::new(CloneProgress::default());
        let complete = clone::clone(&node.paths, room.path(), &order, &told).await.unwrap();
        data_dir::install(&node.paths, room, complete).unwrap();
        assert!(node.paths.data_dir.is_symlink() && disk.join("PG_VERSION").exists());
        node.follow(Some(&primary));
        let (_standby, standby_session) = node.start(StartRole::Standby).await;
        assert!(standby_session.status().await.unwrap().in_recovery);
        until("it waits for more of the log", async || {
            standby_session.status().await.unwrap().activity.waits_for_wal
        })
        .await;
    });
}

/// F20, B56: a cancelled clone leaves no process.
#[test]
fn a_cancelled_clone_is_killed() {
    real(async |bench: &TestDir| {
        let (primary, _postmaster, session) = bench.primary("n1").await;
        session
            .simple("CREATE TABLE public.big AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
            .await
            .unwrap();
        let node = bench.node("n2");
        let order = CloneOptions {
            source: primary.target(),
            system_id: Some(session.system_id()),
            options: matriarch_config::ToolArguments::of(
                matriarch_config::PostgresTool::Basebackup,
                &serde_json::json!({"max-rate": "1M"}),
            )
            .0,
            version: session.version(),
        };
        let (told, mut heard) = watch::channel(CloneProgress::default());
        let incoming = node.paths.beside(".incoming");
        {
            let work = clone::clone(&node.paths, &incoming, &order, &told);
            tokio::pin!(work);
            tokio::select! {
                _ = &mut work => panic!("it ended"),
                seen = tokio::time::timeout(LONG, heard.wait_for(|progress| progress.done > 0)) => { seen.unwrap().unwrap(); }
            }
        }
        until("the source has no sender left", async || session.status().await.unwrap().senders.is_empty())
            .await;
        assert!(working_in(&incoming).is_empty() && !node.paths.data_dir.exists());
    });
}
