//! Finds what the daemon has logged without repeating its words, so that a reworded sentence breaks no test.
//!
//! A test builds the `Reason`, `Obstacle` or `Task` that it expects, with [`ANY`] for the fields that it cannot know.
//! `Reason::Leading`, `StandbyLeading` and `Following` are not found: the log has Patroni's words for them.

use std::fmt::Display;
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use matriarch_config::NodeName;
use matriarch_core::{Reason, RemovalReason, Task};
use matriarch_dcs::{Lsn, Timeline};

/// Stands for any text within a line.
pub const ANY: &str = "987654321";
/// Stands for any number. It prints as [`ANY`].
pub const ANY_NUMBER: u32 = 987_654_321;

// No type makes the following messages. Some test waits for each of them, and fails if it is reworded. So the tests
// that expect its absence cannot pass by mistake.

/// Begins the messages about a kill by the fencer.
pub const FENCER_KILLED: &str = "the fencer killed";
/// The daemon has read its configuration again.
pub const RELOADED: &str = "configuration reloaded";
/// The daemon has pointed a PgBouncer at its own server.
pub const POOL_ROUTED: &str = "routes its clients to";
/// A new copy is in the place of the old data.
pub const DATA_REPLACED: &str = "a new copy has replaced the data directory";

/// Stands for any member.
pub fn any_member() -> NodeName {
    NodeName::new(ANY).unwrap()
}

/// The name of a node, as a field of a reason.
pub fn name_of(node: &ClusterNode) -> NodeName {
    NodeName::new(&node.name).unwrap()
}

/// Counts the lines that contain the sentence.
fn count(text: &str, sentence: &impl Display) -> usize {
    let sentence = sentence.to_string();
    let has_it = |line: &&str| {
        sentence
            .split(ANY)
            .try_fold(*line, |rest, part| rest.split_once(part).map(|(_, after)| after))
            .is_some()
    };
    text.lines().filter(has_it).count()
}

/// Returns true if a line of the text contains the sentence.
pub fn has_sentence(text: &str, sentence: &impl Display) -> bool {
    count(text, sentence) > 0
}

/// Waits until the node's log contains the sentence.
pub async fn wait_sentence(
    cluster: &Cluster,
    node: &ClusterNode,
    sentence: &impl Display,
    limit: Duration,
) -> anyhow::Result<()> {
    let what = format!("{} to log: {}", node.name, sentence.to_string().replace(ANY, "..."));
    let logged = async || Ok(has_sentence(&node.log(), sentence).then_some(()));
    cluster.explain(until(limit, &what, logged).await)
}

/// The sentence for the decision to rewind.
fn diverged() -> String {
    let fork = Lsn(u64::MAX);
    Reason::Diverged { fork, timeline: Timeline(ANY_NUMBER) }.to_string().replace(&fork.to_string(), ANY)
}

/// Counts the lines about a rewind that is decided, runs or has failed.
pub fn rewind_lines(log: &str) -> usize {
    count(log, &diverged()) + count(log, &Task::Rewind { from: any_member() })
}

/// Waits until the node has decided to rewind, or does so.
pub async fn wait_rewind(cluster: &Cluster, node: &ClusterNode, limit: Duration) -> anyhow::Result<()> {
    let logged = async || Ok((rewind_lines(&node.log()) > 0).then_some(()));
    cluster.explain(until(limit, &format!("a rewind of {}", node.name), logged).await)
}

/// Returns true if the log tells of a catch-up by pages.
pub fn has_catch_up(log: &str) -> bool {
    has_sentence(log, &Reason::CatchUp)
        || has_sentence(log, &Task::CatchUp { leader: any_member(), from: any_member() })
}

/// Returns true if the log has one of the reasons for which a primary demotes itself.
pub fn has_demotion(log: &str) -> bool {
    let reasons = [
        Reason::StoreAwayStepDown,
        Reason::DemoteCluster,
        Reason::PrimarySilent,
        Reason::HandOver { to: None },
        Reason::HandOver { to: Some(ANY.to_owned()) },
        Reason::StepDown(any_member()),
        Reason::LeaseLost,
    ];
    reasons.iter().any(|reason| has_sentence(log, reason))
}

/// The sentence for a `reinit` that copies from `source`.
pub fn recloning_from(source: &ClusterNode) -> String {
    let (removal_reason, leader, from) = (RemovalReason::Reinitialize, any_member(), name_of(source));
    Task::Reclone { removal_reason, leader, from, plain: false, entry: None }.to_string()
}
