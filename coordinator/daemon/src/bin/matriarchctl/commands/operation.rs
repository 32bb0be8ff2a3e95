//! `operation`: watches or cancels the operation of the cluster. Other commands begin theirs here.
//! The members do the work, so it goes on if matriarchctl ends.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use matriarch_api::call::{NoBody, RequestType, RestCall};
use matriarch_api::command::operation::{
    BEGIN_OPERATION, CANCEL_OPERATION, OperationRequest, OperationState, OperationStatus,
};
use matriarch_api::get::REMOVAL;
use matriarch_dcs::{MemberTurn, Moment, Operation, OperationResult, TurnResult, Work};
use serde_json::json;

use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, ClusterSnapshot};
use crate::output::prompt::{note, say};
use crate::output::{report, time};

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval for reading the store.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the store may fail to answer while an operation is watched.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// `operation`: watches the open operation until it ends, or prints the result of the last one.
///
/// # Errors
/// If the operation has failed or was cancelled, or the store does not answer.
pub async fn show(access: &ClusterAccess) -> anyhow::Result<()> {
    let Some(record) = access.view().await?.operation else { return say("No operation has been requested") };
    let operation = record.value;
    // Neither ends soon by itself.
    if operation.waits_until().is_some() || matches!(operation.work, Work::Unknown(_)) {
        return print(&(&operation).into());
    }
    print(&(&watch(access, operation.id).await?).into())
}

/// `operation --cancel`: cancels the open operation, and waits until it has ended.
///
/// # Errors
/// If none is open, or it has failed meanwhile.
pub async fn cancel(access: &ClusterAccess) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let status = request_cancel(access, &seen).await?;
    if seen.open_operation().is_none_or(|open| matches!(open.work, Work::Unknown(_))) {
        return print(&status);
    }
    let ended = wait_for_result(access, status.id).await?;
    if matches!(ended.result, Some(OperationResult::Failed(_))) {
        bail!("{ended}");
    }
    print(&(&ended).into())
}

fn print(status: &OperationStatus) -> anyhow::Result<()> {
    report::note_result(|| json!(status));
    say(format!("Operation: {}", status.text))
}

/// Requests an operation.
///
/// # Errors
/// If it is refused, or no member answers.
pub async fn begin(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    request: &OperationRequest,
) -> anyhow::Result<OperationStatus> {
    ask(access, seen, &BEGIN_OPERATION, request).await
}

/// Asks to cancel the open operation.
///
/// # Errors
/// If none is open, or no member answers.
pub async fn request_cancel(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
) -> anyhow::Result<OperationStatus> {
    ask(access, seen, &CANCEL_OPERATION, &NoBody).await
}

/// Asks the leader, or the first other member that answers and knows the call. A request that has
/// arrived twice does no harm, because only one operation can be open.
async fn ask<Q: RequestType>(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    call: &RestCall<Q, OperationStatus>,
    request: &Q,
) -> anyhow::Result<OperationStatus> {
    for member in leader_first(seen) {
        let name = &member.name;
        match access.send(member, call, request, REQUEST_TIMEOUT).await {
            Ok(answer) if answer.code == 501 => note(format!("{name} runs Patroni, or an older version")),
            Ok(answer) => return answer.document().with_context(|| format!("asking {name}")),
            Err(error) => note(format!("Member {name} is not accessible: {error:#}")),
        }
    }
    bail!("no member has answered: run matriarchctl operation to see if the request has arrived")
}

/// Prints the phases of an operation until it is done, and returns it.
///
/// # Errors
/// If it has failed or was cancelled, or the store does not answer.
pub async fn watch(access: &ClusterAccess, id: u64) -> anyhow::Result<Operation> {
    let ended = wait_for_result(access, id).await?;
    if ended.result != Some(OperationResult::Done) {
        report::note_result(|| json!(OperationStatus::from(&ended)));
        bail!("{ended}");
    }
    Ok(ended)
}

/// Prints the phases of a removal, and returns its end. It asks the members without a login, because the store refuses
/// a removed host, and the passwords change.
///
/// # Errors
/// If no member answers.
pub async fn watch_removal(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    begun: OperationStatus,
) -> anyhow::Result<OperationStatus> {
    note(format!("{} {}", time::stamp(false), begun.text));
    // A member may be a phase behind another.
    let (mut answered, mut printed) = (Moment::now(), BTreeSet::from([begun.text]));
    while Moment::now().since(answered) < SILENCE_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let questions = leader_first(seen).map(|member| {
            Box::pin(async {
                let status = access.call(member, &REMOVAL, &NoBody, REQUEST_TIMEOUT).await?;
                ensure!(status.id >= begun.id, "it has not seen the request yet");
                Ok(status)
            })
        });
        let Ok((status, _)) = futures::future::select_ok(questions).await else { continue };
        ensure!(status.id == begun.id, "the store no longer has this operation: see the log of the leader");
        if matches!(status.state, OperationState::Done | OperationState::Cancelled | OperationState::Failed) {
            return Ok(status);
        }
        if printed.insert(status.text.clone()) {
            note(format!("{} {}", time::stamp(false), status.text));
        }
        answered = Moment::now();
    }
    bail!("no member answers, and the operation may still be running: run matriarchctl operation later")
}

/// Prints the phases of an operation until it has a result. The members limit the time of each phase.
async fn wait_for_result(access: &ClusterAccess, id: u64) -> anyhow::Result<Operation> {
    let (mut answered, mut last_phase, mut printed) = (Moment::now(), String::new(), 0);
    let mut store = access.store().clone();
    loop {
        let record = match store.load().await {
            Ok(view) => view.operation.map(|record| record.value).filter(|operation| operation.id == id),
            Err(_) if Moment::now().since(answered) < SILENCE_TIMEOUT => {
                tokio::time::sleep(POLL_INTERVAL).await;
                store = access.reconnect().await.unwrap_or(store);
                continue;
            }
            Err(error) => {
                return Err(error)
                    .context("the operation may still be running: run matriarchctl operation later");
            }
        };
        answered = Moment::now();
        let operation =
            record.context("the store no longer has this operation: see the log of the leader")?;
        let lines = finished_parts(&operation.work);
        lines.iter().skip(printed).try_for_each(say)?;
        printed = lines.len();
        if operation.result.is_some() {
            return Ok(operation);
        }
        let phase = operation.to_string();
        if phase != last_phase {
            note(format!("{} {phase}", time::stamp(false)));
            last_phase = phase;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns one line for each part of the work that is finished.
fn finished_parts(work: &Work) -> Vec<String> {
    let restart = match work {
        Work::RollingRestart(restart) => restart,
        Work::Upgrade(upgrade) => return upgrade.notes.iter().map(|note| format!("{note}.")).collect(),
        _ => return Vec::new(),
    };
    let line = |MemberTurn { member, result }: &MemberTurn| match result {
        TurnResult::Restarted => format!("Success: restart on member {member}"),
        TurnResult::Skipped => format!("Skipped: member {member}, restart conditions are not satisfied"),
    };
    restart.finished.iter().map(line).collect()
}
