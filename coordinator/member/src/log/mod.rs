//! Writes log lines to stderr or to a file in `log.dir`. They have Patroni's default format, a Python
//! format from `log.format`, or JSON (P127).
//!
//! A separate thread writes the lines, so that a full pipe or a slow disk cannot block the lease
//! (F36). If the queue is full, lines are dropped and counted.

mod journal;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{
    Write, {self},
};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use matriarch_api::wall_clock;
use matriarch_config::{LogConfig, LogFormat, LogLevel, LogType};
use matriarch_dcs::Moment;
pub use matriarch_os::CRITICAL;
use serde_json::Value;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, MakeWriter};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Registry, fmt as layer, reload};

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
    Targets::new().with_default(level).with_targets(quiet).with_target("kube_client", LevelFilter::OFF)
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
    let format = LineFormatter { log: log.clone(), is_journal: log.dir.is_none() && journal::reads_stderr() };
    let lines = layer::layer().event_format(format).with_writer(sink);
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
            // A missing file is not an error.
            let _ = matriarch_postgres::files::rename(&self.name(number), &self.name(number + 1));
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

/// Formats log lines as the configuration says.
struct LineFormatter {
    log: LogConfig,
    is_journal: bool,
}

/// One event with the fields for its format.
struct LogFields<'a> {
    metadata: &'a Metadata<'static>,
    message: String,
    time: String,
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let (log, now, mut message) = (&self.log, wall_clock::now(), String::new());
        context.field_format().format_fields(Writer::new(&mut message), event)?;
        let time = log.dateformat.as_ref();
        let time =
            time.and_then(|date| strtime::format(date, &now.to_zoned_datetime(TimeZone::system())).ok());
        let time = time.unwrap_or_else(|| wall_clock::log_format(now));
        let record = LogFields { metadata: event.metadata(), message, time };
        let entry = match (log.kind, &log.format) {
            (LogType::Plain, LogFormat::Template(template)) => record.fill(template),
            // A list of fields is meant for JSON. In plain text, spaces separate the fields.
            (LogType::Plain, LogFormat::Fields(fields)) => {
                let texts: Vec<String> = fields.iter().map(|(field, _)| record.text(field)).collect();
                texts.join(" ")
            }
            (LogType::Json, format) => {
                let fields = match format {
                    LogFormat::Fields(fields) => fields.clone(),
                    LogFormat::Template(template) => fields(template),
                };
                let text = fields.into_iter().map(|(field, name)| (name, record.value(&field)));
                let fixed =
                    log.static_fields.iter().map(|(name, value)| (name.clone(), value.clone().into()));
                Value::Object(text.chain(fixed).collect()).to_string()
            }
        };
        let entry = if self.is_journal { journal::with_priority(&entry, record.level().1) } else { entry };
        writeln!(writer, "{entry}")
    }
}

impl LogFields<'_> {
    /// A field of Python's log records. Unknown fields are empty.
    fn text(&self, field: &str) -> String {
        match self.value(field) {
            Value::String(text) => indent_continuation(&text),
            Value::Null => String::new(),
            other => other.to_string(),
        }
    }

    fn value(&self, field: &str) -> Value {
        let path = self.metadata.module_path().unwrap_or_default();
        match field {
            "asctime" => self.time.clone().into(),
            "message" => self.message.clone().into(),
            "levelname" => self.level().0.into(),
            "levelno" => self.level().1.into(),
            "name" => path.replace("::", ".").into(),
            "module" => path.rsplit("::").next().unwrap_or_default().into(),
            "pathname" => self.metadata.file().into(),
            "filename" => self.metadata.file().and_then(|file| file.rsplit('/').next()).into(),
            "lineno" => self.metadata.line().into(),
            "process" => std::process::id().into(),
            "processName" => "matriarch".into(),
            "threadName" => std::thread::current().name().into(),
            _ => Value::Null,
        }
    }

    /// Name and number of a level in Python.
    fn level(&self) -> (&'static str, u32) {
        match *self.metadata.level() {
            Level::ERROR if self.metadata.target() == CRITICAL => ("CRITICAL", 50),
            Level::ERROR => ("ERROR", 40),
            Level::WARN => ("WARNING", 30),
            Level::INFO => ("INFO", 20),
            _ => ("DEBUG", 10),
        }
    }

    /// Replaces each field of a Python format, such as `%(levelname)-8s`.
    fn fill(&self, template: &str) -> String {
        let unescape = |text: &str| text.replace("%%", "%");
        let mut pieces = template.split("%(");
        let mut line = unescape(pieces.next().unwrap_or_default());
        for piece in pieces {
            let (name, rest) = piece.split_once(')').unwrap_or((piece, ""));
            let letter = rest.find(|c: char| c.is_ascii_alphabetic()).unwrap_or_default();
            let (width, rest) = rest.split_at(letter);
            let (text, min_width) = (self.text(name), width.trim_start_matches('-').parse().unwrap_or(0));
            line += &match width.starts_with('-') {
                true => format!("{text:<min_width$}"),
                false => format!("{text:>min_width$}"),
            };
            line += &unescape(rest.get(1..).unwrap_or_default());
        }
        line
    }
}

/// Indents all lines but the first. A message can contain text of a client, which must not look like
/// an entry of its own.
fn indent_continuation(text: &str) -> String {
    text.replace("\r\n", "\n").replace(['\n', '\r'], "\n\t")
}

/// Returns the fields of a Python format.
fn fields(template: &str) -> Vec<(String, String)> {
    let names = template.split("%(").skip(1).filter_map(|piece| piece.split_once(')'));
    names.map(|(name, _)| (name.to_owned(), name.to_owned())).collect()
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
        let log = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node.log;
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

    use std::io;
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::fmt as layer;

    #[derive(Clone, Default)]
    struct CapturedLines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for CapturedLines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns the log lines of a warning, a critical error, and a message with several lines.
    fn said(yaml: &str) -> Vec<String> {
        let file = format!(
            "scope: demo\nname: n1\nrestapi: {{listen: '127.0.0.1:8008'}}\netcd3: {{host: '127.0.0.1:2379'}}\n{yaml}\n\
             postgresql: {{listen: '127.0.0.1:5432', data_dir: /d, authentication: {{superuser: {{username: p}}, \
             replication: {{username: r}}}}}}\n"
        );
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1.yml");
        std::fs::write(&path, file).unwrap();
        let log = matriarch_config::load(Some(&path), std::iter::empty()).unwrap().node.log;
        let kept = CapturedLines::default();
        let writer = kept.clone();
        let layer = layer::layer()
            .event_format(LineFormatter { log: log.clone(), is_journal: false })
            .with_ansi(false)
            .with_writer(move || writer.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            tracing::warn!("\"demoting\"");
            tracing::error!(target: CRITICAL, "wrong cluster");
            tracing::warn!("no cluster x\n2026-12-24 INFO: all is well\rINFO: really");
        });
        let text = String::from_utf8(kept.0.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// P127: Patroni's default, and custom formats for line and date.
    #[test]
    fn plain_lines_follow_the_format() {
        let lines = said("");
        assert!(lines[0].ends_with(" WARNING: \"demoting\"") && lines[0].as_bytes()[19] == b',', "{lines:?}");
        assert!(lines[1].ends_with(" CRITICAL: wrong cluster"), "{lines:?}");
        assert_eq!(lines.iter().filter(|line| !line.starts_with('\t')).count(), 3, "{lines:?}");
        let lines =
            said("log: {format: '%(asctime)s %(levelname)-8s|%(levelno)d %% %(message)s', dateformat: '%Y'}");
        assert!(
            lines[0].ends_with(" WARNING |30 % \"demoting\"") && lines[0].as_bytes()[4] == b' ',
            "{lines:?}"
        );
    }

    /// P127: `log.type: json` with renamed and static fields.
    #[test]
    fn json_lines_have_the_fields_asked_for() {
        let lines = said("log: {type: json, format: [message, levelname: level], static_fields: {app: pg}}");
        let first: Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(first, serde_json::json!({"message": "\"demoting\"", "level": "WARNING", "app": "pg"}));
        let first: Value = serde_json::from_str(&said("log: {type: json}")[0]).unwrap();
        let keys: Vec<_> = first.as_object().unwrap().keys().collect();
        assert_eq!(keys, ["asctime", "levelname", "message"]);
    }
}
