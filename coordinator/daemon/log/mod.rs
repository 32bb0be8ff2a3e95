//! Writes log lines to stderr or to a file in `log.dir`.
//!
//! A separate thread writes the lines, so that a full pipe or a slow disk cannot block the lease
//! (F36). If the queue is full, lines are dropped and counted.

mod line;
pub(crate) mod retries;

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use config::{LogConfig, LogLevel};
use dcs::Moment;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt as layer;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

use crate::log::line::LineFormatter;

/// Target for errors that Patroni logs as CRITICAL.
pub const CRITICAL: &str = "critical";

/// Changes the filter of the running log.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Logs from this level on, after a reload of the configuration.
pub fn change_level(level: LogLevel) {
    if let Some(handle) = FILTER.get() {
        // It can fail only if there is no log any more.
        let _ = handle.reload(from_level(level));
    }
}

fn from_level(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    };
    // At level `debug`, these libraries log every connection.
    let quiet = ["h2", "hyper", "rustls", "tower", "tokio_postgres"].map(|name| (name, LevelFilter::WARN));
    Targets::new().with_default(level).with_targets(quiet)
}

/// Starts logging with the configured format and target.
///
/// # Errors
/// If the log file cannot be opened.
pub fn start(log: &LogConfig) -> anyhow::Result<LogFlush> {
    let (filter, handle) = reload::Layer::new(from_level(log.level));
    let (lines, flush) = match &log.dir {
        Some(dir) => writer(RotatingFile::open(dir.join("patroni.log"), log)?)?,
        None => writer(io::stderr())?,
    };
    let sink = LogSink(lines);
    let lines = layer::layer().event_format(LineFormatter(log.clone())).with_writer(sink);
    tracing_subscriber::registry().with(filter).with(lines).init();
    let _ = FILTER.set(handle);
    Ok(flush)
}

/// Maximum number of lines in the queue.
const QUEUE_SIZE: usize = 1024;
/// How long the daemon waits for its last lines before it exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends lines to the writing thread.
#[derive(Clone)]
struct LogSink(Arc<LogQueue>);

struct LogQueue {
    queue: SyncSender<Vec<u8>>,
    /// Number of dropped lines.
    lost: AtomicU64,
}

/// Waits for the last log lines when the daemon ends.
pub struct LogFlush {
    lines: Arc<LogQueue>,
    written: Receiver<()>,
}

impl LogFlush {
    /// Waits until all lines are written, at most [`EXIT_TIMEOUT`].
    pub fn flush(self) {
        // An empty line marks the end. If the queue is full, do not wait.
        if self.lines.queue.try_send(Vec::new()).is_ok() {
            let _ = self.written.recv_timeout(EXIT_TIMEOUT);
        }
    }
}

fn writer(mut to: impl Write + Send + 'static) -> anyhow::Result<(Arc<LogQueue>, LogFlush)> {
    let (queue, waiting) = sync_channel::<Vec<u8>>(QUEUE_SIZE);
    let (sender, written) = sync_channel(1);
    let lines = Arc::new(LogQueue { queue, lost: AtomicU64::new(0) });
    let weak_lines = Arc::downgrade(&lines);
    std::thread::Builder::new().name("log".into()).stack_size(128 << 10).spawn(move || {
        for line in waiting {
            let lost = weak_lines.upgrade().map_or(0, |lines| lines.lost.swap(0, Ordering::Relaxed));
            // Ignore errors, because there is no other place to report them.
            if lost > 0 {
                let _ = writeln!(to, "... {lost} lines could not be written in time and are lost");
            }
            if line.is_empty() {
                let _ = sender.try_send(());
            } else {
                let _ = to.write_all(&line);
            }
        }
    })?;
    Ok((Arc::clone(&lines), LogFlush { lines, written }))
}

impl<'a> MakeWriter<'a> for LogSink {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

impl Write for LogSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.queue.try_send(bytes.to_vec()).is_err() {
            self.0.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The same message is logged at most once in this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The same for [`RateLimit::allows_rarely`].
const RARE_REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// The messages that were logged recently.
#[derive(Debug, Default)]
pub struct RateLimit {
    /// The last message of each topic.
    last: BTreeMap<&'static str, (String, Moment)>,
    /// All messages of the last 10 minutes.
    logged_at: BTreeMap<String, Moment>,
}

impl RateLimit {
    /// Returns true if the message is new for its topic or was logged long ago. It then counts as
    /// logged.
    pub fn allows(&mut self, topic: &'static str, text: &str, now: Moment) -> bool {
        let known = self.last.get(topic);
        if known.is_some_and(|(last_text, at)| last_text == text && now.since(*at) < REPEAT_INTERVAL) {
            return false;
        }
        self.last.insert(topic, (text.to_owned(), now));
        true
    }

    /// Returns true if this text was not logged in the last 10 minutes. It then counts as logged.
    pub fn allows_rarely(&mut self, text: &str, now: Moment) -> bool {
        self.logged_at.retain(|_, at| now.since(*at) < RARE_REPEAT_INTERVAL);
        if self.logged_at.contains_key(text) {
            return false;
        }
        self.logged_at.insert(text.to_owned(), now);
        true
    }
}

/// The log file with its rotation settings.
pub struct RotatingFile {
    path: PathBuf,
    file: File,
    size: u64,
    limit: u64,
    keep: u32,
    mode: Option<u32>,
}

impl RotatingFile {
    /// Opens the file for appending.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn open(path: PathBuf, log: &LogConfig) -> anyhow::Result<Self> {
        let file = append(&path, log.mode)
            .map_err(|error| anyhow::anyhow!("log.dir: {} cannot be opened: {error}", path.display()))?;
        let size = file.metadata().map(|meta| meta.len()).unwrap_or_default();
        Ok(Self { path, file, size, limit: log.file_size, keep: log.file_num, mode: log.mode })
    }

    fn name(&self, number: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        if number > 0 {
            name.push(format!(".{number}"));
        }
        name.into()
    }

    fn rotate(&mut self) -> io::Result<()> {
        for number in (0..self.keep).rev() {
            // A missing file is no error.
            let _ = crate::postgres::files::rename(&self.name(number), &self.name(number + 1));
        }
        self.file = append(&self.path, self.mode)?;
        self.size = 0;
        Ok(())
    }
}

impl Write for RotatingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.limit > 0 && self.size + bytes.len() as u64 > self.limit && self.size > 0 {
            self.rotate()?;
        }
        let written = self.file.write(bytes)?;
        self.size += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Without `log.mode`, the umask applies.
fn append(path: &Path, mode: Option<u32>) -> io::Result<File> {
    let file = OpenOptions::new().create(true).append(true).mode(0o666).open(path)?;
    if let Some(mode) = mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(file)
}
#[cfg(test)]
mod tests {
    use super::*;

    /// F36: if the reader of the pipe hangs, the daemon continues.
    #[test]
    fn an_unread_log_does_not_block_the_daemon() {
        let (reader, pipe) = io::pipe().unwrap();
        let (lines, finish) = writer(pipe).unwrap();
        let mut sink = LogSink(Arc::clone(&lines));
        // The writer reports lost lines and counts anew, until the pipe is full.
        let is_lost = (0..2 * QUEUE_SIZE).fold(false, |is_lost, _| {
            sink.write_all(&[b'x'; 1000]).unwrap();
            is_lost || lines.lost.load(Ordering::Relaxed) > 0
        });
        assert!(is_lost);
        finish.flush();
        drop(reader);
    }

    #[test]
    fn everything_said_is_written_before_the_end() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let (lines, finish) = writer(pipe).unwrap();
        LogSink(Arc::clone(&lines)).write_all(b"last words\n").unwrap();
        finish.flush();
        let mut read = [0; 11];
        io::Read::read_exact(&mut reader, &mut read).unwrap();
        assert_eq!(&read, b"last words\n");
    }
}

#[cfg(test)]
mod rate_limit_tests {
    use super::*;

    #[test]
    fn repeated_messages_are_rate_limited() {
        let mut said = RateLimit::default();
        let at = |seconds| Moment::default() + Duration::from_secs(seconds);
        assert!(said.allows("step", "a", at(100)));
        assert!(!said.allows("step", "a", at(101)));
        assert!(said.allows("status", "a", at(101)), "another topic");
        assert!(said.allows("step", "b", at(102)), "another text");
        assert!(said.allows("step", "b", at(112)), "the same, later");
        assert!(said.allows_rarely("a", at(100)) && said.allows_rarely("b", at(101)));
        assert!(!said.allows_rarely("a", at(699)) && !said.allows_rarely("b", at(699)));
        assert!(said.allows_rarely("a", at(700)) && !said.allows_rarely("b", at(700)), "each by itself");
    }
}

#[cfg(test)]
mod rotated_tests {
    use super::*;

    #[test]
    fn a_full_file_is_put_aside_and_few_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("patroni.log");
        let yaml = format!(
            "scope: demo\nname: n1\nrestapi: {{listen: '127.0.0.1:8008'}}\netcd3: {{host: '127.0.0.1:2379'}}\n\
             log: {{dir: {}, file_size: 10, file_num: 2, mode: 0o640}}\n\
             postgresql: {{listen: '127.0.0.1:5432', data_dir: /d, authentication: {{superuser: {{username: p}}, \
             replication: {{username: r}}}}}}\n",
            dir.path().display()
        );
        let file = dir.path().join("n1.yml");
        std::fs::write(&file, yaml).unwrap();
        let log = config::load(Some(&file), std::iter::empty()).unwrap().node.log;
        let mut rotated = RotatingFile::open(path.clone(), &log).unwrap();
        for line in ["one one\n", "two two\n", "three\n", "four\n"] {
            rotated.write_all(line.as_bytes()).unwrap();
        }
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        assert_eq!(read("patroni.log"), "four\n");
        assert_eq!((read("patroni.log.1"), read("patroni.log.2")), ("three\n".into(), "two two\n".into()));
        assert!(!dir.path().join("patroni.log.3").exists());
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    }
}
