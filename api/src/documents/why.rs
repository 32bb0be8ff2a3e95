//! The document of `GET /why`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::recording::DecisionSummary;
use crate::status::{NodeStatus, Refusal, Retrying};

/// The last decision of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Why")]
pub struct WhyDocument {
    /// The member.
    pub name: String,
    /// The cluster.
    pub scope: String,
    /// The reason.
    pub because: String,
    /// Since when, in seconds since 1970.
    pub since: u64,
    /// The last actions.
    pub steps: Vec<String>,
    /// What keeps each member from leading; null if there is nothing.
    pub obstacles: BTreeMap<String, Option<String>>,
    /// What this node has tried for more than a minute without success.
    pub retrying: Vec<Retrying>,
    /// The last request for a switchover or failover that this node has refused, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Refusal>,
    /// Earlier decisions, oldest first, if they were asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<DecisionSummary>>,
}

/// `GET /why`: the last decision, its reason, and why each member cannot become leader. Includes
/// earlier decisions if they were requested.
#[must_use]
pub fn why(status: &NodeStatus, history: Option<Vec<DecisionSummary>>) -> WhyDocument {
    let why = &status.why;
    WhyDocument {
        name: status.name.to_string(),
        scope: status.scope.clone(),
        because: why.because.clone(),
        since: why.since,
        steps: why.steps.clone(),
        obstacles: why.obstacles.iter().map(|(name, why)| (name.to_string(), why.clone())).collect(),
        retrying: status.retrying.clone(),
        refusal: why.refusal.clone(),
        history,
    }
}
