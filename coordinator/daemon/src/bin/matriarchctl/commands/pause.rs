//! `pause` and `resume`: changes the dynamic configuration through the leader or another member.

use std::time::Duration;

use anyhow::bail;
use serde_json::json;

use crate::cli::PauseArgs;
use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, ClusterSnapshot, patch_config};
use crate::output::prompt::say;

/// Pauses the cluster if `on` is true, otherwise resumes it.
///
/// # Errors
/// If nothing was changed, or with `--wait`, if a member did not react in time.
pub async fn set(access: &ClusterAccess, on: bool, args: &PauseArgs) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    if seen.modes.pause == on {
        bail!("Cluster is {} paused", if on { "already" } else { "not" });
    }
    let what = format!("{} cluster management", if on { "pause" } else { "resume" });
    patch_config::send(access, &seen, "pause", &json!(on.then_some(true)), &what).await?;
    if args.wait { wait(access, on, &seen).await } else { done(on) }
}

fn done(on: bool) -> anyhow::Result<()> {
    say(format!("Success: cluster management is {}", if on { "paused" } else { "resumed" }))
}

async fn wait(access: &ClusterAccess, on: bool, seen: &ClusterSnapshot) -> anyhow::Result<()> {
    let action = if on { "pause" } else { "resume" };
    say(format!("'{action}' request sent, waiting until it is recognized by all nodes"))?;
    let known: Vec<&str> = leader_first(seen).map(|member| member.name.as_str()).collect();
    let behind = |view: &matriarch_dcs::ClusterView| -> Vec<String> {
        let late = view.members.iter().filter(|(name, m)| known.contains(&name.as_str()) && m.pause != on);
        late.map(|(name, _)| name.to_string()).collect()
    };
    let limit = seen.loop_wait + Duration::from_secs(1);
    if access.wait_until(limit, |view| behind(view).is_empty()).await?.is_some() {
        return done(on);
    }
    let names = behind(&access.view().await?);
    if names.is_empty() {
        return done(on);
    }
    bail!(
        "{} members didn't recognized pause state after {} seconds: the cluster's settings are changed, look at these members' logs",
        names.join(", "),
        limit.as_secs()
    )
}
