//! Makes the book's page of reasons from the source code, the printed sentences and the scenarios.

#![allow(clippy::expect_used, reason = "a panic is a failed test")]

use std::collections::BTreeMap;
use std::fmt::Write as _;

use matriarch_config::NodeName;
use matriarch_core::{Obstacle, Reason, Unfinished};
use matriarch_dcs::{Lsn, SystemId, Timeline};
use matriarch_sim::variant;

/// One example of every reason.
#[allow(clippy::too_many_lines, reason = "one table")]
fn samples() -> Vec<Reason> {
    let n1 = || NodeName::new("n1").expect("a name");
    let why = || "WHY".to_owned();
    vec![
        Reason::StoreNeverSeen,
        Reason::StoreAwayLeaseHolds,
        Reason::StoreAwayStepDown,
        Reason::FailsafeAsks { all: false, open: "n2 has not answered".into() },
        Reason::FailsafeLeads,
        Reason::FailsafeForgotten(NodeName::new("n2").expect("a name")),
        Reason::Promised(n1()),
        Reason::NeedVotes { needed: 2, open: "n1 has not answered".into() },
        Reason::StoreAwayReplica,
        Reason::AskedToDetach(n1()),
        Reason::NotTakenOver("the store does not answer".into()),
        Reason::WrongCluster { here: SystemId(1), cluster: SystemId(2) },
        Reason::DataDirNotRead,
        Reason::UnreadableData(why()),
        Reason::ReplicaWithoutCluster,
        Reason::RecordsLost,
        Reason::WasMember("/var/lib/matriarch/cluster".into()),
        Reason::VolumeAppeared,
        Reason::OldKey(n1()),
        Reason::UnfinishedDataDir(Unfinished::Rewind),
        Reason::CatchUp,
        Reason::Stalled,
        Reason::RepairPages,
        Reason::CreateCluster,
        Reason::CreatedCluster,
        Reason::CreateStandby,
        Reason::StandbyLeading,
        Reason::FollowRemote,
        Reason::DemoteCluster,
        Reason::WaitForPartner("it has not answered yet".into()),
        Reason::WaitForFollower("west has not answered yet".into()),
        Reason::RecordPromotion,
        Reason::PartnerLeads,
        Reason::PartnerIsStandby,
        Reason::WaitForBootstrap,
        Reason::MayNotBootstrap,
        Reason::DataElsewhere(n1()),
        Reason::CustomBootstrapElsewhere(n1()),
        Reason::BootstrapFailed(why()),
        Reason::NoLeaderAndNoData,
        Reason::Leading,
        Reason::NoSynchronousStandby,
        Reason::ClosedToClients { standbys: "n2".to_owned(), lacks: Some(4096) },
        Reason::OpeningToClients { failed: false },
        Reason::LeaseWithoutRight(Obstacle::NotSynchronous { leader: "n1".to_owned() }),
        Reason::PromoteWithLease,
        Reason::Promoting,
        Reason::TakeBackOwnKey,
        Reason::CrashRestart { to_recover: 0 },
        Reason::StartAfterShutdown,
        Reason::NoOtherCandidate { obstacles: "n2: it does not answer".to_owned() },
        Reason::CannotStart(why()),
        Reason::CandidateReady(n1()),
        Reason::RepairControlFile(why()),
        Reason::LeftoverProcesses,
        Reason::PostmasterFrozen,
        Reason::LoginRefusedOnPrimary("password authentication failed for user \"postgres\"".into()),
        Reason::PrimarySilent,
        Reason::NeverConsistent,
        Reason::ContinueAsPrimary,
        Reason::StandbyEnded,
        Reason::LeaderSilent(n1()),
        Reason::ReplaceLeader(n1()),
        Reason::StandbyNamesChanged,
        Reason::LeaderDaemonAbsent(n1()),
        Reason::LeaderFenced(n1()),
        Reason::BestCandidate,
        Reason::NamedCandidate { lacks: 0 },
        Reason::StillPrimary,
        Reason::RestoreReplica,
        Reason::RestoreFailed(why()),
        Reason::AskOthers,
        Reason::WaitForMembers,
        Reason::AskCandidates,
        Reason::NotEligible(Obstacle::Nofailover),
        Reason::PrimaryStillWrites,
        Reason::LeaveToCandidate("n1".into()),
        Reason::LeaveToOther(NodeName::new("n2").expect("a name")),
        Reason::StartFirst,
        Reason::HandOver { to: Some("n1".into()) },
        Reason::HandOverLease { to: n1() },
        Reason::EndLastProcesses,
        Reason::WaitForStandbys,
        Reason::ChooseSuccessor,
        Reason::SendLastWal(n1()),
        Reason::WithoutLastWal(why()),
        Reason::DiskHangs,
        Reason::StandbyDiskHangs,
        Reason::DiskHangsNoCandidate { obstacles: why() },
        Reason::PortClosed,
        Reason::CompareWal(n1()),
        Reason::WaitForCandidate,
        Reason::HandOverImpossible(why()),
        Reason::HandOverScheduled,
        Reason::HandOverCheckpoint,
        Reason::StaleFailover(why()),
        Reason::UnfitHandOver(why()),
        Reason::PassOnWal(n1()),
        Reason::DiskFullHandOver,
        Reason::DiskFull { obstacles: "n2: it does not answer".into() },
        Reason::DataDeletedHandOver("PG_VERSION".into()),
        Reason::DataDeletedNoCandidate {
            what: "PG_VERSION".into(),
            obstacles: "n2: it does not answer".into(),
        },
        Reason::UnreadableNoCandidate { why: why(), obstacles: "n2: it does not answer".into() },
        Reason::DataDeleted("PG_VERSION".into()),
        Reason::Following(n1()),
        Reason::LoginRefusedOnStandby("password authentication failed for user \"postgres\"".into()),
        Reason::AskRelease,
        Reason::SettingsTooLow,
        Reason::StuckBeforeTimeline(Timeline(2)),
        Reason::CopySlots(n1()),
        Reason::Follow(n1()),
        Reason::LeaderNotReady(n1()),
        Reason::StartingHere,
        Reason::StandbyInconsistent,
        Reason::StepDown(n1()),
        Reason::LeaseLost,
        Reason::NeedClone(n1()),
        Reason::ReadLeaderHistory(n1()),
        Reason::WaitForLeaderCheckpoint(n1()),
        Reason::LeaderMayLackCommits(n1()),
        Reason::WaitToOverwrite(n1()),
        Reason::LastCopy,
        Reason::RestoreTakenBack(n1()),
        Reason::Diverged { fork: Lsn(0x0300_0000), timeline: Timeline(1) },
        Reason::RestoredCopy(n1()),
        Reason::RecoverBackup,
        Reason::RecoveryFailed(why()),
        Reason::RestoredBackupWaits("n2 has the cluster's data".into()),
        Reason::RecoverFirst,
        Reason::CannotRejoin(why()),
        Reason::RejoinFailed(why()),
        Reason::Paused,
        Reason::PausedDown,
        Reason::PausedTakeLease,
        Reason::PausedReleaseLease,
        Reason::Restart,
        Reason::Operation("rolling restart".into()),
        Reason::OldStandby(17),
        Reason::ObsoleteData(18),
        Reason::Reinitialize,
        Reason::CheckBeforeReinit,
        Reason::Declined(why()),
        Reason::UnsafeToLead(why()),
        Reason::Stopping,
        Reason::LeaveRunning,
        Reason::Busy("a job".into()),
        Reason::CancelJob,
    ]
}

const HEAD: &str = "# Reasons\n\n\
These are the reasons why a node acts or waits. The log, `GET /why` and `matriarchctl why` print the same sentence. The\n\
last column names scenarios in `chaos/tests/scenarios`, which show what happens before and after.\n\n\
| Reason | What it prints | Meaning | Shown by |\n|---|---|---|---|\n";

/// Returns the page, and the reasons without an example.
pub fn page(declared: &[(String, String)], shown: &BTreeMap<String, Vec<String>>) -> (String, Vec<String>) {
    let samples: BTreeMap<String, String> =
        samples().iter().map(|reason| (variant(reason), reason.to_string().replace('|', "\\|"))).collect();
    let mut page = HEAD.to_owned();
    let mut missing = Vec::new();
    for (name, meaning) in declared {
        let Some(sentence) = samples.get(name) else {
            missing.push(name.clone());
            continue;
        };
        let by: Vec<String> =
            shown.get(name).into_iter().flatten().take(3).map(|file| format!("`{file}`")).collect();
        // Writing into a string cannot fail.
        let _ = writeln!(page, "| `{name}` | {sentence} | {meaning} | {} |", by.join(", "));
    }
    (page, missing)
}
