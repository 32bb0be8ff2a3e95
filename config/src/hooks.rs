//! Commands and addresses that the daemon calls, and that Patroni does not have: for events
//! (`matriarch.event_command`, `matriarch.event_webhook`) and for a test of a new primary
//! (`matriarch.smoke_test`).

use std::time::Duration;

use crate::problem::ValueOrigin;
use crate::read;
use crate::tree::YamlNode;

/// The default of `matriarch.smoke_test.timeout`.
const SMOKE_TEST: Duration = Duration::from_secs(10);

/// What the daemon calls when something happens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hooks {
    /// A command that gets each event on its standard input.
    pub event_command: Option<String>,
    /// A URL to which each event is posted.
    pub event_webhook: Option<String>,
    /// What must succeed before clients use a new primary.
    pub smoke_test: Option<SmokeTestConfig>,
}

/// A test of a new primary. It has a command, or SQL, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SmokeTestConfig {
    /// A command that must return 0.
    pub command: Option<String>,
    /// A query that must succeed, and not return false.
    pub sql: Option<String>,
    /// The time limit for each of them.
    pub timeout: Duration,
}

impl Hooks {
    /// Returns true if there is a receiver of events.
    #[must_use]
    pub fn has_receiver(&self) -> bool {
        self.event_command.is_some() || self.event_webhook.is_some()
    }

    /// Reads the settings of a node's file or of the cluster.
    pub(crate) fn read(tree: &YamlNode) -> Self {
        let text = |key: &str| read::text(tree, &format!("matriarch.{key}"));
        let (command, sql) = (text("smoke_test.command"), text("smoke_test.sql"));
        let timeout = read::seconds(tree, "matriarch.smoke_test.timeout").unwrap_or(SMOKE_TEST);
        let smoke_test =
            (command.is_some() || sql.is_some()).then_some(SmokeTestConfig { command, sql, timeout });
        Self { event_command: text("event_command"), event_webhook: text("event_webhook"), smoke_test }
    }

    /// Reads the settings of the cluster.
    #[must_use]
    pub fn of_cluster(document: &serde_json::Value) -> Self {
        Self::read(&YamlNode::from_json(document, &ValueOrigin::Document))
    }

    /// Adds the settings of the cluster. The node's file takes precedence.
    pub(crate) fn merged_with(&self, document: &YamlNode) -> Self {
        let (own, shared) = (self.clone(), Self::read(document));
        Self {
            event_command: own.event_command.or(shared.event_command),
            event_webhook: own.event_webhook.or(shared.event_webhook),
            smoke_test: own.smoke_test.or(shared.smoke_test),
        }
    }
}
