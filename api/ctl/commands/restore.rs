//! `restore`: restores the whole cluster to an earlier time. The leader does the work, and the other
//! members follow it.

use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use serde_json::json;

use crate::cli::RestoreArgs;
use crate::cluster::{ClusterAccess, members, progress, select};
use crate::commands::backup;
use crate::commands::maintenance::ask_member;
use crate::output::prompt::{confirm, say};

/// Time limit for the exchange of the data. The leader answers after its Postgres has started.
const EXCHANGE: Duration = Duration::from_secs(3600);
/// Time limit for the promotion after that.
const PROMOTION: Duration = Duration::from_secs(600);
/// Time between two questions.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit for one answer.
const ANSWER: Duration = Duration::from_secs(10);

/// `restore`.
///
/// # Errors
/// If there is no leader, or a check refuses. Then the cluster goes on with its present data.
pub async fn restore(access: &ClusterAccess, wanted: &RestoreArgs) -> anyhow::Result<()> {
    let seen = access.look().await?;
    let leader = select::one(&seen.member_list, access.cluster(), None, None)?;
    if let Some(to) = &wanted.to {
        backup::restore(access, leader, to).await?;
        return say("To put it in the place of the cluster's data: matriarchctl restore --accept");
    }
    let question = if wanted.accept {
        let copy = backup::read(access, leader).await?.copy.filter(|copy| copy.socket.is_some());
        let copy = copy.with_context(|| {
            format!("{} has no copy that can be read: run matriarchctl restore --to TIME first", leader.name)
        })?;
        format!(
            "All changes since {} leave the cluster, and clients are disconnected. Continue?",
            copy.reached.unwrap_or(copy.target)
        )
    } else {
        "All changes since the last restore leave the cluster, and clients are disconnected. Continue?"
            .to_owned()
    };
    if !wanted.force.force && !confirm(&question)? {
        bail!("nothing was changed");
    }
    let work = if wanted.accept { "accept" } else { "undo" };
    let body = json!({"work": work});
    let asked = ask_member(access, leader, Method::POST, "backups", Some(&body), EXCHANGE);
    let answer = progress::shown(access, asked).await?;
    if answer.code != 200 {
        bail!("{} answered {answer}", leader.name);
    }
    tokio::time::timeout(PROMOTION, promoted(access, leader))
        .await
        .with_context(|| format!("{} does not take writes yet: see matriarchctl why", leader.name))?;
    say(format!("{} takes writes again. The other members follow it: see matriarchctl list", leader.name))?;
    say(format!(
        "The data that were in use until now are in the quarantine of {}. To bring them back: matriarchctl restore --undo",
        leader.name
    ))
}

/// Waits until the member takes writes.
async fn promoted(access: &ClusterAccess, leader: &members::ListedMember) {
    while !ask_member(access, leader, Method::GET, "primary", None, ANSWER)
        .await
        .is_ok_and(|answer| answer.code == 200)
    {
        tokio::time::sleep(PAUSE).await;
    }
}
