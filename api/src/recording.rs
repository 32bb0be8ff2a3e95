//! The recorded decisions of a node: reads the files, and keeps the latest decisions in memory.
//! There are two files, and the older one is complete. The first line describes the file. Each
//! other line is one decision, with a summary and the full data to replay it.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The file format of this version.
pub const FORMAT: u32 = 3;
/// The current file.
pub const NEW: &str = "decisions.jsonl";
/// The previous file.
pub const OLD: &str = "decisions.old.jsonl";
/// Number of decisions that a node keeps for the REST API.
pub const REMEMBERED: usize = 2000;

/// The first line of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordingHeader {
    /// The format of the lines ([`FORMAT`]).
    pub matriarch_decisions: u32,
    /// The version of matriarch that wrote the file.
    pub version: String,
    /// The cluster's name.
    pub scope: String,
    /// The node's name.
    pub name: String,
}

/// The summary of a recorded decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Decision")]
pub struct DecisionSummary {
    /// The time, as ISO 8601 in UTC.
    pub at: String,
    /// The reason, as one sentence.
    pub because: String,
    /// The steps, each as one line.
    pub steps: Vec<String>,
    /// Number of equal decisions without an action since the last entry.
    pub quiet: u64,
    /// Number of decisions since the last entry that could not be written.
    pub lost: u64,
}

impl DecisionSummary {
    /// True if the decision was recorded at `moment` or later, or if its time is invalid.
    #[must_use]
    pub fn is_since(&self, moment: Timestamp) -> bool {
        self.at.parse::<Timestamp>().map_or(true, |at| at >= moment)
    }
}

/// The content of one file, as far as it can be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recording {
    /// The path of the file.
    pub file: PathBuf,
    /// The first line.
    pub header: RecordingHeader,
    /// The decisions: line number, summary, and the full line.
    pub decisions: Vec<(usize, DecisionSummary, String)>,
    /// Number of incomplete lines.
    pub torn: usize,
}

/// Why a recording cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordingError {
    /// The operating system returned an error.
    #[error("{} cannot be read: {cause}", file.display())]
    Unreadable {
        /// The path of the file.
        file: PathBuf,
        /// The cause.
        cause: io::Error,
    },
    /// The directory contains no recording.
    #[error(
        "{} has no recorded decisions ({NEW}): name the directory matriarch.recorder.dir of a node, \
         by default its data directory with .decisions appended, or one of the files in it", dir.display()
    )]
    Nothing {
        /// The directory.
        dir: PathBuf,
    },
    /// The first line is invalid.
    #[error("{} holds no recorded decisions of matriarch: its first line does not say so", file.display())]
    Foreign {
        /// The path of the file.
        file: PathBuf,
    },
    /// The file has another format.
    #[error(
        "{} is in format {format}, written by matriarch {version}; this program reads format {FORMAT}: \
         use the matriarch-chaos and matriarchctl of that version", file.display()
    )]
    Format {
        /// The path of the file.
        file: PathBuf,
        /// The format of the file.
        format: u32,
        /// The version of matriarch that wrote it.
        version: String,
    },
}

/// Reads a file, or both files of a directory, the older first. Ignores devices. A file with an
/// incomplete first line has no decisions.
///
/// # Errors
/// [`RecordingError`] with the file and the problem. Incomplete lines are only counted.
pub fn read(path: &Path) -> Result<Vec<Recording>, RecordingError> {
    if !path.is_dir() {
        return Ok(read_file(path)?.into_iter().collect());
    }
    let files = [OLD, NEW].map(|name| path.join(name));
    let mut found = Vec::new();
    let mut any = false;
    for file in files.iter().filter(|file| file.is_file()) {
        any = true;
        match read_file(file) {
            // After an upgrade, the older file is from the version before.
            Err(RecordingError::Format { .. }) if file.ends_with(OLD) && path.join(NEW).is_file() => {}
            read => found.extend(read?),
        }
    }
    if any { Ok(found) } else { Err(RecordingError::Nothing { dir: path.to_owned() }) }
}

fn read_file(file: &Path) -> Result<Option<Recording>, RecordingError> {
    let bytes =
        std::fs::read(file).map_err(|cause| RecordingError::Unreadable { file: file.to_owned(), cause })?;
    let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let first = lines.next().unwrap_or_default();
    let Some(header) = header(first) else {
        // The process ended before it had written the first line.
        let is_incomplete = lines.next().is_none() && !first.ends_with(b"\n");
        return if is_incomplete { Ok(None) } else { Err(RecordingError::Foreign { file: file.to_owned() }) };
    };
    if header.matriarch_decisions != FORMAT {
        let (format, version) = (header.matriarch_decisions, header.version);
        return Err(RecordingError::Format { file: file.to_owned(), format, version });
    }
    let mut recording = Recording { file: file.to_owned(), header, decisions: Vec::new(), torn: 0 };
    for (index, line) in lines.enumerate() {
        let text = str::from_utf8(line).unwrap_or("(torn)").trim_end_matches('\n');
        match serde_json::from_str(text) {
            Ok(entry) => recording.decisions.push((index + 2, entry, text.to_owned())),
            Err(_) if text.is_empty() => {}
            Err(_) => recording.torn += 1,
        }
    }
    Ok(Some(recording))
}

/// Reads the first line. Returns `None` if it is invalid.
#[must_use]
pub fn header(line: &[u8]) -> Option<RecordingHeader> {
    serde_json::from_slice(line.strip_suffix(b"\n")?).ok()
}

/// The latest decisions of a node. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct RecentDecisions(Arc<Mutex<VecDeque<DecisionSummary>>>);

impl RecentDecisions {
    fn with<T>(&self, act: impl FnOnce(&mut VecDeque<DecisionSummary>) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds a new decision.
    pub fn add(&self, entry: DecisionSummary) {
        self.with(|known| {
            known.push_back(entry);
            let over = known.len().saturating_sub(REMEMBERED);
            known.drain(..over);
        });
    }

    /// Adds the decisions from before the last restart at the beginning.
    pub fn prepend(&self, earlier: impl DoubleEndedIterator<Item = DecisionSummary>) {
        self.with(|known| {
            let room = REMEMBERED.saturating_sub(known.len());
            earlier.rev().take(room).for_each(|entry| known.push_front(entry));
        });
    }

    /// Returns the latest decisions, oldest first: at most `last`, and none before `since`.
    #[must_use]
    pub fn latest(&self, last: Option<usize>, since: Option<Timestamp>) -> Vec<DecisionSummary> {
        self.with(|known| {
            let skipped = known.len().saturating_sub(last.unwrap_or(REMEMBERED));
            let asked = known.iter().skip(skipped);
            asked.filter(|entry| since.is_none_or(|since| entry.is_since(since))).cloned().collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str =
        "{\"matriarch_decisions\":3,\"version\":\"0.1.0\",\"scope\":\"demo\",\"name\":\"n1\"}\n";

    fn entry(second: u32) -> DecisionSummary {
        let at = format!("2026-11-21T02:00:{second:02}+00:00");
        DecisionSummary { at, quiet: 3, lost: 0, because: "no action".into(), steps: vec![] }
    }

    fn line(second: u32) -> String {
        serde_json::to_string(&entry(second)).unwrap()
    }

    fn file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NEW);
        std::fs::write(&path, text).unwrap();
        (dir, path)
    }

    #[test]
    fn a_torn_line_is_skipped_and_counted_wherever_it_is() {
        let whole = line(1);
        let torn = &whole[..whole.len() / 2];
        let (_dir, path) = file(&format!("{HEADER}{whole}\n{torn}\n{}\n{torn}", line(2)));
        let read = read(&path).unwrap();
        let [recording] = &read[..] else { panic!("{read:?}") };
        assert_eq!(recording.torn, 2);
        assert_eq!(recording.decisions.iter().map(|decision| decision.0).collect::<Vec<_>>(), [2, 4]);
        assert_eq!(recording.decisions[1].1, entry(2));
    }

    #[test]
    fn the_older_file_comes_first() {
        let (dir, _) = file(&format!("{HEADER}{}\n", line(2)));
        std::fs::write(dir.path().join(OLD), format!("{HEADER}{}\n", line(1))).unwrap();
        let decisions: Vec<DecisionSummary> = read(dir.path())
            .unwrap()
            .into_iter()
            .flat_map(|file| file.decisions)
            .map(|decision| decision.1)
            .collect();
        assert_eq!(decisions, [entry(1), entry(2)]);
        std::fs::write(dir.path().join(OLD), HEADER.replace(":3,", ":2,")).unwrap();
        assert_eq!(read(dir.path()).unwrap().len(), 1, "a file from before an upgrade is left out");
    }

    #[test]
    fn a_file_of_another_format_is_refused() {
        assert!(matches!(read(Path::new("/nowhere")), Err(RecordingError::Unreadable { .. })));
        let (_dir, path) = file("name: n1\nscope: demo\n");
        assert!(matches!(read(&path), Err(RecordingError::Foreign { .. })));
        let (_dir, path) = file(&HEADER.replace(":3,", ":7,").replace("0.1.0", "3.2.1"));
        let error = read(&path).unwrap_err().to_string();
        assert!(
            error.contains("format 7, written by matriarch 3.2.1; this program reads format 3"),
            "{error}"
        );
        let (_dir, path) = file(&HEADER[..20]);
        assert_eq!(read(&path).unwrap(), []);
        let empty = tempfile::tempdir().unwrap();
        assert!(matches!(read(empty.path()), Err(RecordingError::Nothing { .. })));
    }

    #[test]
    fn the_memory_is_bounded_and_tells_the_last_decisions_oldest_first() {
        let memory = RecentDecisions::default();
        memory.add(entry(5));
        memory.prepend([entry(1), entry(2)].into_iter());
        assert_eq!(memory.latest(None, None), [entry(1), entry(2), entry(5)]);
        assert_eq!(memory.latest(Some(2), None), [entry(2), entry(5)]);
        let since = "2026-11-21T02:00:02Z".parse().unwrap();
        assert_eq!(memory.latest(None, Some(since)), [entry(2), entry(5)]);
        (0..REMEMBERED).for_each(|_| memory.add(entry(9)));
        assert_eq!(memory.latest(None, None), vec![entry(9); REMEMBERED]);
        memory.prepend([entry(1)].into_iter());
        assert_eq!(memory.latest(None, None).len(), REMEMBERED);
    }
}
