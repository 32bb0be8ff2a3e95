//! The section `log`: how this node logs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::quantity;
use crate::read;
use crate::tree::{YamlNode, YamlValue};

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogType {
    /// Text.
    #[default]
    Plain,
    /// One JSON object per line.
    Json,
}

/// The lowest level that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogLevel {
    /// All messages.
    Debug,
    /// Normal events.
    #[default]
    Info,
    /// Warnings.
    Warning,
    /// Errors (`ERROR`, `FATAL`, `CRITICAL`).
    Error,
}

/// The content of a log line (`log.format`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogFormat {
    /// Python's format string, such as `%(asctime)s %(levelname)s: %(message)s`.
    Template(String),
    /// Fields of a JSON line: attribute and name.
    Fields(Vec<(String, String)>),
}

/// How this node logs.
#[derive(Debug, Clone, PartialEq)]
pub struct LogConfig {
    /// The format of log lines.
    pub kind: LogType,
    /// The lowest level that is logged.
    pub level: LogLevel,
    /// The content of a line.
    pub format: LogFormat,
    /// The format of the time (`strftime`).
    pub dateformat: Option<String>,
    /// Fields added to every JSON line.
    pub static_fields: BTreeMap<String, String>,
    /// Log an unchanged reason only once, not once per `loop_wait`.
    pub deduplicate_heartbeats: bool,
    /// The directory of `patroni.log`. `None`: log to stderr.
    pub dir: Option<PathBuf>,
    /// Permissions of the log file.
    pub mode: Option<u32>,
    /// How many rotated files are kept.
    pub file_num: u32,
    /// The file is rotated at this size, in bytes.
    pub file_size: u64,
}

/// Patroni's default format.
const TEMPLATE: &str = "%(asctime)s %(levelname)s: %(message)s";

impl LogConfig {
    pub(crate) fn from_tree(tree: &YamlNode) -> Self {
        let kind = match read::word(tree, "log.type").as_deref() {
            Some("json") => LogType::Json,
            _ => LogType::Plain,
        };
        let level = match read::word(tree, "log.level").as_deref() {
            Some("debug") => LogLevel::Debug,
            Some("warn" | "warning") => LogLevel::Warning,
            Some("error" | "fatal" | "critical") => LogLevel::Error,
            _ => LogLevel::Info,
        };
        let file_num = read::integer(tree, "log.file_num").and_then(|n| u32::try_from(n).ok());
        Self {
            kind,
            level,
            format: format(tree.at("log.format")),
            dateformat: read::text(tree, "log.dateformat"),
            static_fields: read::texts(tree, "log.static_fields"),
            deduplicate_heartbeats: read::boolean(tree, "log.deduplicate_heartbeat_logs", false),
            dir: read::path(tree, "log.dir"),
            mode: read::text(tree, "log.mode").as_deref().and_then(quantity::permissions),
            file_num: file_num.unwrap_or(4),
            file_size: read::bytes(tree, "log.file_size").unwrap_or(25_000_000),
        }
    }
}

fn format(node: Option<&YamlNode>) -> LogFormat {
    match node.map(|n| &n.shape) {
        Some(YamlValue::Text { text, .. }) if !text.is_empty() => LogFormat::Template(text.clone()),
        Some(YamlValue::List(list)) => LogFormat::Fields(list.iter().flat_map(field).collect()),
        _ => LogFormat::Template(TEMPLATE.to_owned()),
    }
}

fn field(node: &YamlNode) -> Vec<(String, String)> {
    match &node.shape {
        YamlValue::Text { text, .. } => vec![(text.clone(), text.clone())],
        _ => node
            .entries()
            .iter()
            .filter_map(|e| Some((e.key.clone(), e.node.as_text()?.to_owned())))
            .collect(),
    }
}
