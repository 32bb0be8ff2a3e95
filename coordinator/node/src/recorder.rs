//! Records the node's last decisions with their observations, on disk and in short form in memory.
//! A separate thread writes them, so that a slow disk does not block the node.

use std::fs::File;
use std::io;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_api::recording;
use matriarch_api::recording::{DecisionSummary, FORMAT, NEW, OLD, RecentDecisions, RecordingHeader};
use matriarch_core::{Decision, Memory, Observation, RecordedDecision, SlotChange, Step};
use matriarch_member::problems::Problems;
use matriarch_postgres::files;
use serde::Serialize;

/// Maximum number of decisions that wait for the disk.
const QUEUE: usize = 128;
/// How long the daemon waits for the disk before it exits.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// What the operator can do if it fails.
const WAY_OUT: &str = "free up space there, or name another directory in matriarch.recorder.dir";

/// Records decisions.
#[derive(Debug, Default)]
pub struct Recorder {
    recent_decisions: RecentDecisions,
    channel: Option<RecorderChannel>,
    last: Option<Decision>,
    quiet: u64,
}

/// Connection to the writing thread.
#[derive(Debug)]
struct RecorderChannel {
    /// `None` only while it is being dropped.
    queue: Option<SyncSender<(DecisionSummary, RecordedDecision)>>,
    ended: Mutex<Receiver<()>>,
    lost: Arc<AtomicU64>,
}

/// One line of the file: the summary and the complete decision.
#[derive(Serialize)]
struct RecordedLine<'a> {
    #[serde(flatten)]
    entry: &'a DecisionSummary,
    decision: &'a RecordedDecision,
}

impl Recorder {
    /// Starts recording in this directory, with at most `size` bytes. If `size` is 0, nothing is
    /// written to disk.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        dir: PathBuf,
        size: u64,
        header: RecordingHeader,
        recent_decisions: RecentDecisions,
        problems: Problems,
    ) -> std::io::Result<Self> {
        if size == 0 {
            return Ok(Self { recent_decisions, ..Self::default() });
        }
        let (queue, decisions) = sync_channel(QUEUE);
        let (end, ended) = sync_channel(1);
        let lost = Arc::new(AtomicU64::new(0));
        let files = RecorderFiles::new(dir, size, header);
        let recorder_thread = RecorderThread { files, lost: Arc::clone(&lost), has_warned: false, problems };
        let before = recent_decisions.clone();
        std::thread::Builder::new().name("recorder".to_owned()).spawn(move || {
            recorder_thread.run(&decisions, &before);
            drop(end);
        })?;
        let channel = Some(RecorderChannel { queue: Some(queue), ended: Mutex::new(ended), lost });
        Ok(Self { recent_decisions, channel, ..Self::default() })
    }

    /// Records a decision if it differs from the previous one.
    pub fn record(&mut self, observation: Observation, memory: Memory, decision: &Decision) {
        if !is_worth_recording(self.last.as_ref(), &observation, decision) {
            self.quiet += 1;
            return;
        }
        let entry = DecisionSummary {
            at: matriarch_api::wall_clock::iso(matriarch_api::wall_clock::now()),
            quiet: std::mem::take(&mut self.quiet),
            lost: 0,
            because: decision.because.to_string(),
            steps: decision.steps.iter().map(ToString::to_string).collect(),
        };
        self.recent_decisions.add(entry.clone());
        self.last = Some(decision.clone());
        let Some(channel) = &self.channel else { return };
        let recorded = RecordedDecision { observation, memory, decision: decision.clone() };
        if channel.queue.as_ref().is_none_or(|queue| queue.try_send((entry, recorded)).is_err()) {
            channel.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for RecorderChannel {
    /// Waits for the remaining decisions, unless the disk hangs.
    fn drop(&mut self) {
        drop(self.queue.take());
        let ended = self.ended.get_mut().unwrap_or_else(PoisonError::into_inner);
        if ended.recv_timeout(EXIT_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last decisions were not recorded: the disk does not answer");
        }
    }
}

/// Returns true if a decision must be recorded: it has a new reason, a finished job, or unusual steps.
/// An idle leader is recorded only once.
fn is_worth_recording(last: Option<&Decision>, observation: &Observation, decision: &Decision) -> bool {
    let routine = |step: &Step| match step {
        Step::Ask(_) | Step::AskToDetach(_) => true,
        Step::Slots(changes) => changes
            .iter()
            .all(|change| matches!(change, SlotChange::Advance(..) | SlotChange::AdvanceLogical { .. })),
        _ => false,
    };
    last.is_none_or(|last| last.because != decision.because)
        || observation.jobs.ended.is_some()
        || !decision.steps.iter().all(routine)
}

/// The writing thread.
struct RecorderThread {
    files: RecorderFiles,
    lost: Arc<AtomicU64>,
    has_warned: bool,
    problems: Problems,
}

impl RecorderThread {
    fn run(
        mut self,
        decisions: &Receiver<(DecisionSummary, RecordedDecision)>,
        recent_decisions: &RecentDecisions,
    ) {
        // Errors in the old files are reported by the next write.
        let earlier = recording::read(self.files.dir()).unwrap_or_default();
        recent_decisions
            .prepend(earlier.into_iter().flat_map(|file| file.decisions).map(|(_, entry, _)| entry));
        for (entry, recorded) in decisions {
            self.write_line(entry, &recorded);
        }
    }

    fn write_line(&mut self, mut entry: DecisionSummary, recorded: &RecordedDecision) {
        entry.lost = self.lost.swap(0, Ordering::Relaxed);
        let line = serde_json::to_vec(&RecordedLine { entry: &entry, decision: recorded })
            .map_err(std::io::Error::from);
        match line.and_then(|line| self.files.append(line)) {
            Ok(()) => {
                self.problems.clear(Kind::RecordDecisions);
                if std::mem::take(&mut self.has_warned) {
                    tracing::info!("decisions are recorded again; {} were not", entry.lost);
                }
            }
            Err(error) => {
                self.lost.fetch_add(entry.lost + 1, Ordering::Relaxed);
                let why = format!("{} cannot be written: {error}", self.files.dir().display());
                self.problems.note(Kind::RecordDecisions, Some(&why), WAY_OUT);
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(
                        "the node's decisions cannot be recorded, which has no other effect: {why}; {WAY_OUT}"
                    );
                }
            }
        }
    }
}

/// Maximum length of the first line, in bytes.
const FIRST_LINE: u64 = 4096;

/// The two files. They are opened at the first write.
#[derive(Debug)]
pub struct RecorderFiles {
    dir: PathBuf,
    size: u64,
    header: RecordingHeader,
    open: Option<RecorderFile>,
}

#[derive(Debug)]
struct RecorderFile {
    file: File,
    len: u64,
    /// The last line is incomplete.
    torn: bool,
}

impl RecorderFiles {
    /// Uses files in `dir` with at most `size` bytes together. Nothing is opened yet.
    pub fn new(dir: PathBuf, size: u64, header: RecordingHeader) -> Self {
        Self { dir, size, header, open: None }
    }

    /// The directory of the files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes one line, which must not contain a line break.
    ///
    /// # Errors
    /// If the line cannot be written. The next call tries again.
    pub fn append(&mut self, mut line: Vec<u8>) -> io::Result<()> {
        line.push(b'\n');
        let half = self.size / 2;
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.open()?,
        };
        if open.len + length > half {
            let first = self.header_line()?;
            if u64::try_from(first.len()).unwrap_or(u64::MAX) + length > half {
                self.open = Some(open);
                let why =
                    format!("a decision of {length} bytes does not fit into half of matriarch.recorder.size");
                return Err(io::Error::other(why));
            }
            drop(open);
            files::rename(&self.dir.join(NEW), &self.dir.join(OLD))?;
            open = self.open()?;
        }
        if open.torn {
            line.insert(0, b'\n');
        }
        let written = open.write(&line);
        self.open = Some(open);
        written
    }

    fn header_line(&self) -> io::Result<Vec<u8>> {
        let mut first = serde_json::to_vec(&self.header)?;
        first.push(b'\n');
        Ok(first)
    }

    /// Opens the newer file for appending. If its header is invalid or from another version, it
    /// becomes the older file.
    fn open(&self) -> io::Result<RecorderFile> {
        if !self.dir.is_dir() {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        }
        let path = self.dir.join(NEW);
        let mut open = RecorderFile::at(&path)?;
        match open.header_state(&self.header)? {
            HeaderState::Current => return Ok(open),
            // If the header is incomplete, the file contains nothing else.
            HeaderState::Unfinished if open.len > 0 => open.file.set_len(0)?,
            HeaderState::Unfinished => {}
            HeaderState::Different => {
                drop(open);
                files::rename(&path, &self.dir.join(OLD))?;
                open = RecorderFile::at(&path)?;
            }
        }
        open.write(&self.header_line()?)?;
        Ok(open)
    }
}

/// The state of the header of a file.
enum HeaderState {
    /// The header is the current one.
    Current,
    /// The file is empty, or its header is incomplete.
    Unfinished,
    /// The header is from another version, or is not ours.
    Different,
}

impl RecorderFile {
    fn at(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let mut file = options.read(true).append(true).create(true).mode(0o600).open(path)?;
        let len = file.seek(SeekFrom::End(0))?;
        let mut torn = false;
        if len > 0 {
            file.seek(SeekFrom::End(-1))?;
            let mut end = [0];
            file.read_exact(&mut end)?;
            torn = end != *b"\n";
        }
        Ok(Self { file, len, torn })
    }

    fn header_state(&mut self, header: &RecordingHeader) -> io::Result<HeaderState> {
        if self.len == 0 {
            return Ok(HeaderState::Unfinished);
        }
        self.file.seek(SeekFrom::Start(0))?;
        let mut begin = Vec::new();
        (&self.file).take(FIRST_LINE).read_to_end(&mut begin)?;
        let first = begin.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        Ok(match recording::header(first) {
            Some(first) if first == *header && first.matriarch_decisions == FORMAT => HeaderState::Current,
            None if !begin.contains(&b'\n') && self.len < FIRST_LINE => HeaderState::Unfinished,
            _ => HeaderState::Different,
        })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        self.torn = true;
        let written = self.file.write_all(line);
        self.len = self.file.seek(SeekFrom::End(0)).unwrap_or(self.len);
        written?;
        self.torn = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::sync::Arc;

    use matriarch_api::recording::{FORMAT, NEW, OLD, Recording};
    use matriarch_core::{
        AllowedRepairs, BootstrapPermission, DataDirState, Postgres, ProcessState, Storage, StoreState,
        SyncWrites, ThisNode,
    };
    use matriarch_dcs::{ClusterView, Moment, Revision, Versioned};
    use serde_json::json;

    use super::*;

    fn start(dir: &Path, memory: RecentDecisions) -> Recorder {
        Recorder::start(dir.into(), 1 << 20, header("1"), memory, Problems::default()).unwrap()
    }

    fn header(version: &str) -> RecordingHeader {
        let version = version.to_owned();
        RecordingHeader {
            matriarch_decisions: FORMAT,
            version,
            scope: "demo".to_owned(),
            name: "n1".to_owned(),
        }
    }

    fn line(number: usize) -> Vec<u8> {
        let because = format!("reason {number}");
        let entry =
            DecisionSummary { at: String::new(), quiet: 0, lost: 0, because, steps: vec!["x".repeat(80)] };
        serde_json::to_vec(&entry).unwrap()
    }

    fn reasons(dir: &Path) -> Vec<String> {
        let decisions = recording::read(dir).unwrap().into_iter().flat_map(|file| file.decisions);
        decisions.map(|(_, entry, _)| entry.because).collect()
    }

    /// Waits for a result of the writing thread.
    fn soon<T>(look: impl Fn() -> Option<T>) -> T {
        let end = Moment::now() + std::time::Duration::from_secs(20);
        loop {
            if let Some(found) = look() {
                return found;
            }
            assert!(Moment::now() < end, "waited in vain");
            std::thread::yield_now();
        }
    }

    /// The decisions of the only file, when it has `count` of them.
    fn written(dir: &Path, count: usize) -> Vec<(usize, DecisionSummary, String)> {
        soon(|| {
            recording::read(dir)
                .ok()?
                .pop()
                .map(|file| file.decisions)
                .filter(|decisions| decisions.len() == count)
        })
    }

    fn bytes(dir: &Path) -> u64 {
        std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
    }

    /// A node without data that sees this view of the store.
    fn seen(view: ClusterView) -> Observation {
        let document = json!({"postgresql": {"parameters": {"primary_conninfo": "password=hunter2"}}});
        let (settings, _) = matriarch_config::ClusterConfig::from_document(&document);
        Observation {
            partner: None,
            followers: None,
            now: Moment(7),
            me: ThisNode {
                site: None,
                name: matriarch_config::NodeName::new("n1").unwrap(),
                tags: matriarch_config::Tags::default(),
                leader_obstacles: Vec::new(),
                fitness: matriarch_dcs::Fitness::Fit,
                restores: false,
                bootstrap: BootstrapPermission::Never,
                membership_file: None,
                partners: 0,
                repair: AllowedRepairs::default(),
            },
            settings: Arc::new(settings),
            store: StoreState {
                view: Some(Arc::new(view)),
                reachable: true,
                silent: false,
                last_answer_at: Moment(7),
                released: None,
                failover_due: None,
                operation_due: None,
                restored: None,
            },
            failsafe: Default::default(),
            sync: SyncWrites::default(),
            lease: None,
            takeover: None,
            postgres: Postgres {
                writes_ended: None,
                waits_for_standbys: false,
                is_reading_wal: false,
                is_reloading: false,
                blockers: matriarch_core::Blockers::default(),
                process: ProcessState::Gone,
                running: None,
                upstream: None,
                silent_since: None,
                locked_out: None,
                frozen: false,
                is_overloaded: false,
                crashed: None,
                down: None,
                catch_up_to: None,
            },
            storage: Storage {
                data: DataDirState::Empty,
                disk: Default::default(),
                timelines: Default::default(),
            },
            jobs: Default::default(),
            peers: Arc::default(),
            leader_host: matriarch_core::LeaderHost::default(),
            requests: Default::default(),
        }
    }

    fn record(recorder: &mut Recorder, seen: &Observation) {
        let decision = matriarch_core::decide(seen, Memory::default());
        recorder.record(seen.clone(), Memory::default(), &decision);
    }

    fn with_document() -> ClusterView {
        let value = json!({"standby_cluster": {"password": "hunter2"}});
        ClusterView { config: Some(Versioned { value, revision: Revision(3) }), ..ClusterView::default() }
    }

    #[test]
    fn two_files_never_hold_more_than_their_size_and_the_newest_decisions_are_there() {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("deep/data.decisions");
        let mut ring = RecorderFiles::new(place.clone(), 2000, header("1"));
        for number in 0..100 {
            ring.append(line(number)).unwrap();
            assert!(bytes(&place) <= 2000);
        }
        let kept = reasons(&place);
        assert!(kept.len() > 6, "{kept:?}");
        let newest: Vec<String> = (100 - kept.len()..100).map(|number| format!("reason {number}")).collect();
        assert_eq!(kept, newest);
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(&place), mode(&place.join(NEW)), mode(&place.join(OLD))], [0o700, 0o600, 0o600]);
        assert!(ring.append(vec![b'x'; 1001]).is_err());
        ring.append(line(100)).unwrap();
    }

    #[test]
    fn the_next_daemon_goes_on_behind_a_torn_line() {
        let dir = tempfile::tempdir().unwrap();
        let mut ring = RecorderFiles::new(dir.path().into(), 1 << 20, header("1"));
        ring.append(line(1)).unwrap();
        ring.append(line(2)).unwrap();
        drop(ring);
        let path = dir.path().join(NEW);
        let whole = path.metadata().unwrap().len();
        let cut = |len| std::fs::File::options().write(true).open(&path).unwrap().set_len(len).unwrap();
        for torn in 1..=line(2).len() as u64 {
            cut(whole - torn);
            let mut ring = RecorderFiles::new(dir.path().into(), 1 << 20, header("1"));
            ring.append(line(3)).unwrap();
            // Only the line break was missing, so the line is complete.
            let expected: &[&str] =
                if torn == 1 { &["reason 1", "reason 2", "reason 3"] } else { &["reason 1", "reason 3"] };
            assert_eq!(reasons(dir.path()), expected, "{torn}");
            cut(whole - line(2).len() as u64 - 1);
            RecorderFiles::new(dir.path().into(), 1 << 20, header("1")).append(line(2)).unwrap();
        }
        // The header may be incomplete too.
        cut(9);
        RecorderFiles::new(dir.path().into(), 1 << 20, header("1")).append(line(4)).unwrap();
        assert_eq!(reasons(dir.path()), ["reason 4"]);
    }

    #[test]
    fn another_version_begins_a_file_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        RecorderFiles::new(dir.path().into(), 1 << 20, header("1")).append(line(1)).unwrap();
        RecorderFiles::new(dir.path().into(), 1 << 20, header("2")).append(line(2)).unwrap();
        let files: Vec<Recording> = recording::read(dir.path()).unwrap();
        let versions: Vec<&str> = files.iter().map(|file| file.header.version.as_str()).collect();
        assert_eq!(versions, ["1", "2"]);
    }

    #[test]
    fn a_decision_is_recorded_once_and_quiet_ones_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let memory = RecentDecisions::default();
        let mut recorder = start(dir.path(), memory.clone());
        let (empty, configured) = (seen(ClusterView::default()), seen(with_document()));
        for _ in 0..1000 {
            record(&mut recorder, &empty);
        }
        let mut away = configured.clone();
        away.store.reachable = false;
        record(&mut recorder, &away);
        drop(recorder);
        let entries: Vec<DecisionSummary> =
            written(dir.path(), 2).into_iter().map(|recorded| recorded.1).collect();
        assert_eq!(entries.iter().map(|entry| entry.quiet).collect::<Vec<_>>(), [0, 999]);
        assert_eq!(memory.latest(None, None), entries);
        let text = std::fs::read_to_string(dir.path().join(NEW)).unwrap();
        assert!(!text.contains("hunter2"), "{text}");

        // The next run of the daemon loads the old decisions.
        let memory = RecentDecisions::default();
        drop(start(dir.path(), memory.clone()));
        let remembers = || Some(memory.latest(None, None)).filter(|told| !told.is_empty());
        assert_eq!(soon(remembers), entries);
    }

    #[test]
    fn what_is_recorded_decides_the_same_when_it_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let memory = RecentDecisions::default();
        let mut recorder = start(dir.path(), memory);
        record(&mut recorder, &seen(with_document()));
        drop(recorder);
        let line = written(dir.path(), 1).remove(0).2;
        let recorded: serde_json::Value = serde_json::from_str(&line).unwrap();
        let recorded: RecordedDecision = serde_json::from_value(recorded["decision"].clone()).unwrap();
        assert_eq!(recorded.decide_again(), recorded.decision);
        let view = recorded.observation.store.view.unwrap();
        assert_eq!(view.config.as_ref().unwrap().revision, Revision(3));
    }

    /// A full disk loses decisions and logs one warning. The next recorded decision has the number of lost
    /// ones.
    #[test]
    fn a_disk_that_takes_nothing_is_no_failure() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/full", dir.path().join(NEW)).unwrap();
        let mut ring = RecorderFiles::new(dir.path().into(), 1 << 20, header("1"));
        assert_eq!(ring.append(line(1)).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
        let (lost, problems) = (Arc::new(AtomicU64::new(2)), Problems::default());
        let mut recorder_thread = RecorderThread { files: ring, lost, has_warned: false, problems };
        let seen = seen(ClusterView::default());
        let decision = matriarch_core::decide(&seen, Memory::default());
        let recorded = RecordedDecision { observation: seen, memory: Memory::default(), decision };
        let entry = DecisionSummary { at: "t".into(), quiet: 0, lost: 0, because: "b".into(), steps: vec![] };
        recorder_thread.write_line(entry.clone(), &recorded);
        recorder_thread.write_line(entry.clone(), &recorded);
        assert!(recorder_thread.has_warned);
        std::fs::remove_file(dir.path().join(NEW)).unwrap();
        recorder_thread.write_line(entry.clone(), &recorded);
        assert!(!recorder_thread.has_warned);
        recorder_thread.write_line(entry, &recorded);
        let files = recording::read(dir.path()).unwrap();
        assert_eq!(files[0].decisions.iter().map(|recorded| recorded.1.lost).collect::<Vec<_>>(), [4, 0]);
    }

    /// If the disk hangs, decisions are dropped and counted. Only the exit of the daemon waits for it, for
    /// a short time.
    #[test]
    fn a_hung_disk_does_not_block_the_main_loop() {
        let (queue, hung) = sync_channel(QUEUE);
        let (_end, ended) = sync_channel(1);
        let lost = Arc::new(AtomicU64::new(0));
        let way = RecorderChannel { queue: Some(queue), ended: Mutex::new(ended), lost: Arc::clone(&lost) };
        let mut recorder = Recorder { channel: Some(way), ..Recorder::default() };
        let begun = Moment::now();
        let away = |reachable| {
            let mut seen = seen(with_document());
            seen.store.reachable = reachable;
            seen
        };
        for number in 0..QUEUE * 2 {
            record(&mut recorder, &away(number % 2 == 0));
        }
        assert_eq!(lost.load(Ordering::Relaxed), QUEUE as u64);
        drop(recorder);
        assert!(Moment::now().since(begun) < EXIT_TIMEOUT * 20);
        drop(hung);
    }
}
