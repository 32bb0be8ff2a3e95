//! `verify`: lets the members check all their data pages now, and waits for the results.

use std::time::Duration;

use anyhow::{bail, ensure};
use matriarch_api::call::NoBody;
use matriarch_api::command::verify::{BEGIN_VERIFICATION, PageVerification, SHOW_VERIFICATION};
use matriarch_dcs::Moment;

use crate::cli::{MembersArgs, RoleArg};
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::commands::maintenance::choose;
use crate::output::prompt::{note, say};

/// Timeout of a member.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a verification may stand still. It begins with a checkpoint.
const STALL_TIMEOUT: Duration = Duration::from_secs(1500);
/// How long a member may be silent or fail. A repair restarts its server.
const ERROR_TIMEOUT: Duration = Duration::from_secs(30);

/// Prints one result for each member. Fails if one has found damage, or was not verified.
pub async fn verify(access: &ClusterAccess, members: &MembersArgs) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let mut begun = Vec::new();
    for member in choose(access, &seen, &members.members, RoleArg::Any)? {
        begun.push((member, access.call(member, &BEGIN_VERIFICATION, &NoBody, TIMEOUT).await));
    }
    let mut failed = Vec::new();
    for (member, answer) in begun {
        let name = member.name.as_str();
        let result = match answer {
            Ok(_) => wait(access, member).await,
            Err(error) => Err(error),
        };
        match &result {
            Ok(result) => say(format!("{name}: {}", describe(result)))?,
            Err(error) => say(format!("{name}: not verified: {error:#}"))?,
        }
        if !result.is_ok_and(|result| result.found.is_none()) {
            failed.push(name);
        }
    }
    ensure!(failed.is_empty(), "damage was found, or the verification has failed, on {}", failed.join(", "));
    Ok(())
}

async fn wait(access: &ClusterAccess, member: &ListedMember) -> anyhow::Result<PageVerification> {
    let (mut bytes, mut moved_at, mut worked_at, mut said_at) =
        (0, Moment::now(), Moment::now(), Moment::now());
    loop {
        let (answer, now) = (access.call(member, &SHOW_VERIFICATION, &NoBody, TIMEOUT).await, Moment::now());
        let error = match answer {
            Ok(state) if !state.is_running => return Ok(state),
            Ok(state) => {
                if state.bytes != bytes {
                    (bytes, moved_at) = (state.bytes, now);
                }
                if let Some(total) = state.total
                    && now.since(said_at) >= PROGRESS_INTERVAL
                {
                    note(format!("{}: {} of {} MB", member.name, bytes >> 20, total >> 20));
                    said_at = now;
                }
                state.error
            }
            Err(error) => Some(format!("{error:#}")),
        };
        match error {
            Some(error) if now.since(worked_at) >= ERROR_TIMEOUT => bail!(error),
            Some(_) => {}
            None => worked_at = now,
        }
        ensure!(now.since(moved_at) < STALL_TIMEOUT, "it is making no progress: see this member's log");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(result: &PageVerification) -> String {
    let verdict = match (&result.found, &result.obstacle) {
        (None, _) => format!("no damage in {} MB", result.bytes >> 20),
        (Some(found), Some(obstacle)) => format!("{found}; {obstacle}"),
        (Some(found), None) if result.damaged.is_empty() => format!("{found}; that is repaired"),
        (Some(found), None) => format!("{found}; matriarchctl list shows the repair"),
    };
    match &result.limit {
        Some(limit) => format!("{verdict}; {limit}"),
        None => verdict,
    }
}
