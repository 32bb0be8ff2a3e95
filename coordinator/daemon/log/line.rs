//! Formats log lines: Patroni's default, a Python format in `log.format`, or JSON (P127).

use std::fmt;

use api::wall_clock;
use config::{LogConfig, LogFormat, LogType};
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use serde_json::Value;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

use crate::log::CRITICAL;

/// Formats log lines as the configuration says.
pub struct LineFormatter(pub LogConfig);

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
        let (Self(log), now, mut message) = (self, wall_clock::now(), String::new());
        context.field_format().format_fields(Writer::new(&mut message), event)?;
        let time = log.dateformat.as_ref();
        let time =
            time.and_then(|date| strtime::format(date, &now.to_zoned_datetime(TimeZone::system())).ok());
        let time = time.unwrap_or_else(|| wall_clock::log_format(now));
        let record = LogFields { metadata: event.metadata(), message, time };
        match (log.kind, &log.format) {
            (LogType::Plain, LogFormat::Template(template)) => writeln!(writer, "{}", record.fill(template)),
            // A list of fields is meant for JSON. In plain text, spaces separate the fields.
            (LogType::Plain, LogFormat::Fields(fields)) => {
                let texts: Vec<String> = fields.iter().map(|(field, _)| record.text(field)).collect();
                writeln!(writer, "{}", texts.join(" "))
            }
            (LogType::Json, format) => {
                let fields = match format {
                    LogFormat::Fields(fields) => fields.clone(),
                    LogFormat::Template(template) => fields(template),
                };
                let text = fields.into_iter().map(|(field, name)| (name, record.value(&field)));
                let fixed =
                    log.static_fields.iter().map(|(name, value)| (name.clone(), value.clone().into()));
                writeln!(writer, "{}", Value::Object(text.chain(fixed).collect()))
            }
        }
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
    use std::io;
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::fmt as layer;
    use tracing_subscriber::prelude::*;

    use super::*;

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
        let log = config::load(Some(&path), std::iter::empty()).unwrap().node.log;
        let kept = CapturedLines::default();
        let writer = kept.clone();
        let layer = layer::layer()
            .event_format(LineFormatter(log.clone()))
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
