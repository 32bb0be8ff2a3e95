//! Kills each member, or cancels, at each moment of each kind of operation. The killed host stays down. The operation
//! must end with the result that its file in `coordinator/core/src/operation` promises.

use std::collections::BTreeSet;

use matriarch_dcs::{OperationResult, RemovalPhase, UpgradeAction, UpgradePhase, Work};
use matriarch_sim::every_phase::{StruckOperation, strike};

/// A cluster with the generated settings, except for the synchronous mode.
const CLUSTER: &str = "cluster n1=primary@1/500 n2=replica@1/500 n3=replica@1/500
set failsafe_mode=true
set failure_timeout=1
set remote_fencing=true";

const REQUESTS: [&str; 10] = [
    "rolling-restart",
    "new-passwords",
    "member-remove n2",
    "member-remove n3",
    "restore --to 8\nwait 2s\nrestore --accept",
    "restore --to 8\nwait 2s\nrestore --accept\nwait 30s\nrestore --undo",
    "upgrade",
    "upgrade --all-standbys",
    "upgrade\nwait 30s\nupgrade --finish",
    "upgrade\nwait 30s\nupgrade --undo",
];

/// True if the operation has kept its promise after the loss of this host.
fn survives(struck: &StruckOperation, killed: &str) -> bool {
    let is_done = struck.ended.result == Some(OperationResult::Done);
    let fails_with = |words: &str| matches!(&struck.ended.result, Some(OperationResult::Failed(why)) if why.contains(words));
    let was_leader = struck.leader.as_deref() == Some(killed);
    match &struck.phase {
        Work::Credentials(_) => is_done && struck.has_primary,
        Work::MemberRemoval(work) => {
            let may_lead = was_leader && work.phase == RemovalPhase::LeaveSync;
            struck.has_primary && (is_done || (may_lead && fails_with("has become the leader")))
        }
        Work::RollingRestart(_) => struck.has_primary && (is_done || fails_with(killed)),
        // The leader may be the only member with the restored data.
        Work::Restore(_) => (is_done && struck.has_primary) || (was_leader && fails_with("")),
        // The old standby, n3, is the only member with the old data.
        Work::Upgrade(work) if work.action == UpgradeAction::Undo && killed == "n3" => {
            (is_done && struck.has_primary) || fails_with("")
        }
        Work::Upgrade(work) => {
            struck.has_primary
                && (is_done || fails_with(if work.phase < UpgradePhase::Start { "" } else { killed }))
        }
        Work::Unknown(_) => false,
    }
}

#[test]
fn each_operation_ends_after_a_fault_in_any_phase_in_quorum_mode() {
    assert_that_each_operation_ends("quorum");
}

#[test]
fn each_operation_ends_after_a_fault_in_any_phase_in_synchronous_mode() {
    assert_that_each_operation_ends("on");
}

fn assert_that_each_operation_ends(mode: &str) {
    let (mut kinds, mut broken, mut runs) = (BTreeSet::new(), Vec::new(), 0);
    for request in REQUESTS {
        let script =
            format!("{CLUSTER}\nset synchronous_mode={mode}\nwait 10s\nwrite n1 10\nwait 1s\n{request}");
        for fault in ["kill n1", "kill n2", "kill n3", "cancel-operation"] {
            let all = strike(&script, fault);
            assert!(!all.is_empty(), "no operation is open after:\n{script}");
            for struck in all {
                kinds.insert(struck.phase.kind().to_owned());
                runs += 1;
                let is_right = match fault.strip_prefix("kill ") {
                    Some(killed) => survives(&struck, killed),
                    None => {
                        struck.has_primary
                            && matches!(
                                struck.ended.result,
                                Some(OperationResult::Done | OperationResult::Cancelled)
                            )
                    }
                };
                if !is_right || !struck.violations.is_empty() {
                    let StruckOperation { phase, ended, has_primary, violations, script, .. } = struck;
                    let lines = script.replace(CLUSTER, "").replace('\n', "; ");
                    broken.push(format!("{lines} ({phase}): {ended}; primary: {has_primary} {violations:?}"));
                }
            }
        }
    }
    println!("{runs} runs");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert_eq!(
        kinds,
        Work::KINDS.iter().map(ToString::to_string).collect(),
        "each kind needs a line in REQUESTS"
    );
}
