//! Converts options for the PostgreSQL programs to arguments. Options that matriarch sets itself
//! are refused.

use crate::problem::{Problem, ValueOrigin};
use crate::tree::{YamlNode, YamlValue};

/// A PostgreSQL program with options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PostgresTool {
    /// initdb.
    Initdb,
    /// pg_basebackup.
    Basebackup,
    /// pg_rewind.
    Rewind,
}

impl PostgresTool {
    fn name(self) -> &'static str {
        match self {
            Self::Initdb => "initdb",
            Self::Basebackup => "pg_basebackup",
            Self::Rewind => "pg_rewind",
        }
    }

    /// The options that matriarch sets itself (as in Patroni).
    fn reserved(self) -> &'static [&'static str] {
        match self {
            Self::Initdb => &["pgdata", "nosync", "pwfile", "sync-only", "version"],
            Self::Basebackup => &[
                "pgdata",
                "format",
                "wal-method",
                "xlog-method",
                "gzip",
                "version",
                "dbname",
                "host",
                "port",
                "username",
                "password",
            ],
            Self::Rewind => &[
                "target-pgdata",
                "source-pgdata",
                "source-server",
                "write-recovery-conf",
                "dry-run",
                "restore-target-wal",
                "config-file",
                "no-ensure-shutdown",
                "version",
                "help",
            ],
        }
    }
}

/// Arguments for a PostgreSQL program, `--name` or `--name=value`. They contain no option that
/// matriarch sets itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ToolArguments(Vec<String>);

impl ToolArguments {
    /// Converts a list or map of options. Also returns the refused ones.
    #[must_use]
    pub fn of(tool: PostgresTool, options: &serde_json::Value) -> (Self, Vec<Problem>) {
        Self::read(&YamlNode::from_json(options, &ValueOrigin::Document), tool.name(), tool)
    }

    /// The same for a section at `path` of a document.
    pub(crate) fn read(node: &YamlNode, path: &str, tool: PostgresTool) -> (Self, Vec<Problem>) {
        let mut arguments = Vec::new();
        let mut problems = Vec::new();
        for (place, name, value) in pairs(node) {
            let bare = name.split('=').next().unwrap_or_default();
            if name.starts_with('-') {
                let advice = format!("write {:?}", name.trim_start_matches('-'));
                problems.push(Problem::error(
                    place,
                    path,
                    format!("contains {name:?} with leading dashes"),
                    advice,
                ));
            } else if tool.reserved().contains(&bare) {
                problems.push(Problem::error(
                    place,
                    path,
                    format!("gives {} the option {bare}, which matriarch sets itself", tool.name()),
                    "remove it",
                ));
            } else if let Some(value) = value {
                arguments.push(format!("--{name}={}", unquoted(value)));
            } else {
                arguments.push(format!("--{name}"));
            }
        }
        (Self(arguments), problems)
    }

    /// The arguments in their original order.
    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// Returns true if initdb with these options writes rules that let users of this host in without
    /// a password. They come before all rules that are appended later.
    #[must_use]
    pub fn trust_the_host(&self) -> bool {
        let last = |own: &str| {
            let sets = |option: &&String| option.starts_with("--auth=") || option.starts_with(own);
            self.0.iter().rfind(sets).is_none_or(|option| option.ends_with("=trust"))
        };
        last("--auth-local=") || last("--auth-host=")
    }

    /// Returns true if the arguments contain this option.
    #[must_use]
    pub fn contains(&self, option: &str) -> bool {
        let names = self.0.iter().filter_map(|argument| argument.strip_prefix("--")?.split('=').next());
        names.into_iter().any(|name| name == option)
    }

    /// Removes the arguments that do not pass the test, and returns them.
    pub(crate) fn keep_only(&mut self, passes: impl Fn(&str) -> bool) -> Vec<String> {
        let (kept, refused) = std::mem::take(&mut self.0).into_iter().partition(|one| passes(one));
        self.0 = kept;
        refused
    }
}

fn pairs(node: &YamlNode) -> Vec<(&ValueOrigin, &str, Option<&str>)> {
    match &node.shape {
        YamlValue::List(list) => list
            .iter()
            .flat_map(|item| match &item.shape {
                YamlValue::Text { text, .. } => vec![(&item.place, text.as_str(), None)],
                _ => pairs(item),
            })
            .collect(),
        YamlValue::Map(entries) => entries
            .iter()
            .flat_map(|entry| match entry.node.as_list() {
                // An option that is given several times, for example tablespace-mapping.
                Some(list) => list
                    .iter()
                    .filter_map(|item| Some((&item.place, entry.key.as_str(), Some(item.as_text()?))))
                    .collect(),
                None => vec![(&entry.place, entry.key.as_str(), entry.node.as_text())],
            })
            .collect(),
        _ => Vec::new(),
    }
}

/// Removes quotes, because no shell is used.
fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote).and_then(|v: &str| v.strip_suffix(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}
