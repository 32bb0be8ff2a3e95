//! The sentence that each reason prints.

use core::fmt;

use matriarch_dcs::SystemId;

use crate::postgres::Unfinished;
use crate::reason::Reason;

impl fmt::Display for Reason {
    #[allow(clippy::too_many_lines, reason = "one table")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StoreNeverSeen => f.write_str("waiting for the store: nothing has been read from it yet"),
            Self::NotTakenOver(why) => {
                write!(f, "Postgres is serving clients here and has not been taken over yet: {why}")
            }
            Self::StoreAwayLeaseHolds => f.write_str("the store does not answer; the lease still holds"),
            Self::StoreAwayStepDown => {
                f.write_str("the store does not answer and the lease has run out: demoting to read-only")
            }
            Self::FailsafeAsks { all, open } => {
                let who = if *all { "every member" } else { "a majority of the members" };
                write!(
                    f,
                    "the store does not answer; the lease still holds, and to continue beyond it {who} must agree (failsafe mode): {open}"
                )
            }
            Self::FailsafeForgotten(name) => write!(f, "the store does not answer, and {name} (Patroni) no longer accepts this node as leader: ending writes"),
            Self::FailsafeLeads => f.write_str(
                "continue to run as a leader because failsafe mode is enabled and enough members are accessible",
            ),
            Self::Promised(leader) => write!(
                f,
                "leaving the lease alone: {leader} has lost the store, and this node has promised to let it continue (failsafe mode)"
            ),
            Self::NeedVotes { needed, open } => write!(
                f,
                "the last leader may continue without the store, so this node leads only with {needed} vote{} (failsafe mode): {open}; if this lasts, and the members that do not answer are definitely stopped, turn the mode off and name this one: matriarchctl failover",
                if *needed == 1 { "" } else { "s" }
            ),
            Self::StoreAwayReplica => f.write_str("the store does not answer; continuing as a standby"),
            Self::AskedToDetach(leader) => write!(
                f,
                "{leader} reports that it is the new leader, but the store does not show this yet: replication stops until it does"
            ),
            Self::WrongCluster { here, cluster } => wrong_cluster(f, *here, *cluster),
            Self::DataDirNotRead => f.write_str("looking at the data directory first"),
            Self::UnreadableData(why) => write!(f, "the data directory cannot be checked ({why}); nothing is touched until an operator has checked it"),
            Self::ReplicaWithoutCluster => f.write_str("this data directory is a standby's and the cluster was never initialised: start the primary's node first; if it is a restored backup that should lead, rename its standby.signal to recovery.signal"),
            Self::OldKey(name) => write!(f, "the store has outdated records (it was restored from a backup), which name {name} as leader: waiting for that key to expire; if {name} really leads now and its data is to stay, clone this node again (matriarchctl reinit)"),
            Self::RecordsLost => f.write_str("the store lost the cluster's records: waiting for the node that led last to write them again: start it; if it is gone for good, name another and accept the loss (matriarchctl failover); if you want a new cluster, restart the daemons that have no data"),
            Self::UnfinishedDataDir(Unfinished::Rewind) => f.write_str("a rewind of this data directory was interrupted: it is not started, waiting for a leader to repeat the rewind"),
            Self::WasMember(file) => write!(f, "this host has been a member, and has no data now, so it creates no empty cluster: mount its data volume, or restore with --restore-from; for a new cluster, delete {file} and restart the daemon"),
            Self::VolumeAppeared => f.write_str("the data volume is mounted now: the daemon exits, to start again with the store on it"),
            Self::Stalled => f.write_str("this standby makes no progress beside a healthy leader, so it gets the leader's files"),
            Self::UnfinishedDataDir(Unfinished::CatchUp) => f.write_str("a catch-up of this data directory was interrupted: Postgres is not started, and the catch-up resumes when there is a leader"),
            Self::CatchUp => f.write_str("catching up by pages: the WAL that this standby needs is gone, its files are damaged, or it has diverged"),
            Self::RepairPages => f.write_str("restarting this standby to replace its damaged pages with those of other members"),
            Self::UnfinishedDataDir(Unfinished::Bootstrap) => f.write_str("this node's bootstrap did not finish: moving its files to the quarantine"),
            Self::CreateCluster => f.write_str("trying to bootstrap a new cluster"),
            Self::CreateStandby => f.write_str("trying to bootstrap a new standby cluster from the one that it follows"),
            Self::StandbyLeading => f.write_str("no action. I am the standby leader with the lock"),
            Self::FollowRemote => f.write_str("I hold the lock, and follow the other cluster (standby_cluster)"),
            Self::DemoteCluster => f.write_str("demoting: standby_cluster is set, so this cluster no longer accepts writes and follows the other one"),
            Self::WaitForPartner(why) => write!(f, "no writes until the partner cluster says that it is a standby cluster; {why}"),
            Self::WaitForFollower(why) => write!(f, "no writes, because the standby cluster {why}"),
            Self::RecordPromotion => f.write_str("standby_cluster was removed in the store: recording the promotion for the other cluster first"),
            Self::PartnerLeads => f.write_str("the partner cluster has taken over: this cluster becomes its standby cluster"),
            Self::PartnerIsStandby => f.write_str("neither this standby cluster nor its partner takes writes: unless a switchover between them is under way, run matriarchctl promote-cluster in one of them"),
            Self::CreatedCluster => f.write_str("initialized a new cluster"),
            Self::WaitForBootstrap => f.write_str("waiting for leader to bootstrap"),
            Self::CustomBootstrapElsewhere(name) => write!(f, "not running initdb: {name} creates the cluster with its bootstrap.method; if that fails, read its log; for an empty cluster, remove the method and restart all daemons"),
            Self::DataElsewhere(name) => write!(f, "not creating a cluster: {name} has data from one whose records the store may have lost; start the node that led last; if you want a new cluster, move the data of {name} away and restart this daemon"),
            Self::MayNotBootstrap => f.write_str("the cluster is not initialized, and this node may not create it (no bootstrap section, or nofailover)"),
            Self::BootstrapFailed(why) => write!(f, "failed to bootstrap the cluster: {why}"),
            Self::RestoreReplica => f.write_str("no data here and there is no leader: creating a standby with the methods that need no leader (no_leader)"),
            Self::RestoreFailed(why) => write!(f, "no data here and there is no leader, and no standby could be created without a leader: {why}"),
            Self::NoLeaderAndNoData => f.write_str("waiting for a leader to clone from: the cluster is initialised and this node has no data"),
            Self::Leading => f.write_str("no action. I am the leader with the lock"),
            Self::NoSynchronousStandby => f.write_str(
                "I am the leader with the lock, and commits wait: no standby can acknowledge them (synchronous_mode_strict)",
            ),
            Self::ClosedToClients { standbys, lacks } => closed_to_clients(f, standbys, *lacks),
            Self::OpeningToClients { failed: true } => f.write_str("restarting Postgres to let clients in has failed, as the log says, and is tried again in a moment; so far only replication and the superuser are let in"),
            Self::OpeningToClients { failed: false } => f.write_str("restarting Postgres to let clients in: what they may read is on the synchronous standbys as well, or synchronous_mode_strict is off"),
            Self::LeaseWithoutRight(obstacle) => {
                write!(f, "releasing the lease: another member may have commits that are missing here ({obstacle})")
            }
            Self::PromoteWithLease => f.write_str("promoting: the lease is mine"),
            Self::Promoting => f.write_str("waiting for the promotion to end"),
            Self::TakeBackOwnKey => f.write_str("the leader key names me under an earlier lease: attaching it to my current lease"),
            Self::NoOtherCandidate { obstacles } => write!(
                f,
                "Postgres exited unexpectedly: starting it again under the lease although that takes longer than primary_start_timeout, since no other member can lead ({obstacles})"
            ),
            Self::StartAfterShutdown => f.write_str("Postgres was shut down: starting it again under the lease"),
            Self::CrashRestart { to_recover } => write!(f, "Postgres exited unexpectedly: starting it again under the lease ({to_recover} bytes of WAL to recover)"),
            Self::CannotStart(why) => write!(f, "Postgres cannot be started here ({why}): releasing the lease"),
            Self::CandidateReady(name) => write!(f, "Postgres is down here and {name} has all of its WAL: releasing the lease"),
            Self::RepairControlFile(why) => write!(f, "leading, but {why}: Postgres still has it in memory, and writes it again with a checkpoint"),
            Self::LeftoverProcesses => f.write_str("the postmaster is gone, but other processes of the instance remain: killing them"),
            Self::PostmasterFrozen => f.write_str("a signal has stopped the postmaster (state T), so no client can connect: killing the instance"),
            Self::NeverConsistent => f.write_str(
                "Postgres did not become ready as a standby in time: releasing the lease, another member is back",
            ),
            Self::ContinueAsPrimary => f.write_str("the lease is still mine and there was no other leader since: starting Postgres as primary again"),
            Self::StandbyEnded => f.write_str(
                "Postgres exited before it was promoted: starting it again as a standby under the lease",
            ),
            Self::LoginRefusedOnPrimary(why) => write!(f, "leading, but Postgres does not let matriarch in: {why}; correct postgresql.authentication.superuser or the server, and reload"),
            Self::PrimarySilent => f.write_str("Postgres does not answer and time has run out: demoting"),
            Self::StandbyNamesChanged => f.write_str("synchronous_standby_names was changed by hand, and the store does not answer: stopping Postgres, because a standby could take over meanwhile; use ALTER SYSTEM RESET synchronous_standby_names"),
            Self::WaitForStandbys => f.write_str("I am the leader with the lock, and commits wait a moment for a standby to connect"),
            Self::ChooseSuccessor => f.write_str("Postgres is down here: finding out if a failover is faster than its recovery"),
            Self::SendLastWal(to) => write!(f, "Postgres is down here: sending its last WAL to {to}, which can take writes sooner"),
            Self::WithoutLastWal(why) => write!(f, "Postgres is down here, and its last WAL is not used ({why}): releasing the lease; only a synchronous standby is sure to have every confirmed commit"),
            Self::DiskHangs => f.write_str("the disk does not answer, so no commit returns: killing Postgres so that another member can lead"),
            Self::StandbyDiskHangs => f.write_str("the disk of this standby does not answer: Postgres is killed so that other members do not wait for it, and starts when the disk answers"),
            Self::DiskHangsNoCandidate { obstacles } => write!(f, "leading, but the disk does not answer, so no commit returns, and no other member can lead ({obstacles}): check the disk"),
            Self::PortClosed => f.write_str("no standby can reach the Postgres port, and no client can commit: stopping Postgres so that another member can lead"),
            Self::CompareWal(member) => write!(f, "this node was the last primary, and its disk may be an old copy: comparing its WAL with that of {member} first"),
            Self::LeaderSilent(leader) => write!(f, "the host of the leader ({leader}) does not answer: asking the other members whether they can reach it"),
            Self::ReplaceLeader(leader) => write!(f, "the host of the leader ({leader}) does not answer any member, and its commits need this one: taking over before its lease ends"),
            Self::LeaderDaemonAbsent(leader) => write!(f, "the daemon of the leader ({leader}) is stopped or gone: asking its fencer to kill Postgres"),
            Self::LeaderFenced(leader) => write!(f, "the fencer of the leader ({leader}) has killed Postgres: the election begins before its lease ends"),
            Self::BestCandidate => f.write_str("no member holds the leader lease and no reachable member is ahead of me"),
            Self::NamedCandidate { lacks: 0 } => f.write_str("no member holds the leader lease and an operator named me"),
            Self::NamedCandidate { lacks } => write!(f, "no member holds the leader lease and an operator named me: at least {lacks} bytes that the last leader published are not here, and are lost"),
            Self::StillPrimary => f.write_str("no member holds the leader lease and I am still the primary"),
            Self::AskOthers => f.write_str("no member holds the leader lease: asking the other members"),
            Self::WaitForMembers => f.write_str("no member holds the leader lease, and this node has only just registered as a member: waiting a moment for the others"),
            Self::AskCandidates => f.write_str("manual failover: asking the members who could take over"),
            Self::NotEligible(obstacle) => write!(f, "following a different leader because {obstacle}"),
            Self::PrimaryStillWrites => f.write_str("no member holds the leader lease, and WAL still flows from the primary: letting it come back (primary_race_backoff, or a pause has just ended)"),
            Self::LeaveToOther(name) => {
                write!(f, "no member holds the leader lease: leaving it to {name}, since this node has just given it back")
            }
            Self::LeaveToCandidate(name) => write!(f, "no member holds the leader lease: leaving it to {name}, as an operator asked"),
            Self::StartFirst => f.write_str("no member holds the leader lease: starting Postgres as a standby first"),
            Self::HandOver { to: Some(to) } => write!(f, "manual failover: demoting myself for {to}"),
            Self::HandOver { to: None } => f.write_str("manual failover: demoting myself"),
            Self::HandOverLease { to } => write!(f, "Postgres is stopped and {to} has its last checkpoint: releasing the lease"),
            Self::EndLastProcesses => f.write_str("the lease is released, and Postgres still waits for its archive or for a client that does not answer: killing its last processes"),
            Self::WaitForCandidate => f.write_str("Postgres is stopped: waiting for a member to confirm that it has the last checkpoint"),
            Self::HandOverImpossible(why) => write!(f, "manual failover is not possible: {why}"),
            Self::HandOverScheduled => f.write_str("no action. I am the leader with the lock (a switchover is scheduled)"),
            Self::HandOverCheckpoint => f.write_str("manual failover: writing a checkpoint first, while clients are served"),
            Self::StaleFailover(why) => write!(f, "clearing the failover key: {why}"),
            Self::UnfitHandOver(cause) => write!(f, "this member is unfit ({cause}): handing over to a fit one"),
            Self::PassOnWal(name) => write!(f, "this member must not be promoted, and has the most WAL: holding the lease as a standby until {name} has that WAL"),
            Self::DiskFullHandOver => f.write_str("Postgres is out of disk space: handing over to a member with free space"),
            Self::DiskFull { obstacles } => write!(
                f,
                "leading, but Postgres is out of disk space, and no member with free disk space can take over ({obstacles}): free up space beside the data directory or enlarge its volume, and remove nothing inside it by hand"
            ),
            Self::DataDeletedHandOver(what) => write!(f, "{what} was removed under the running server: giving up leadership"),
            Self::DataDeletedNoCandidate { what, obstacles } => write!(
                f,
                "{what} was removed under the running server, and no other member can lead ({obstacles}): leave Postgres running, as its open files may be the last copy (ls -l /proc/PID/fd), and bring another member up"
            ),
            Self::UnreadableNoCandidate { why, obstacles } => write!(
                f,
                "leading, but the data directory cannot be read ({why}), and no other member can lead ({obstacles}): leave Postgres running, check the disk, and start another member"
            ),
            Self::DataDeleted(what) => write!(
                f,
                "{what} was removed under the running primary: nothing is written over what may be left of it; if you do not need this data, move the rest aside and make a new copy (matriarchctl reinit)"
            ),
            Self::Following(leader) => write!(f, "no action. I am a secondary following the leader ({leader})"),
            Self::LoginRefusedOnStandby(why) => write!(f, "Postgres runs here and does not let matriarch in: {why}; correct postgresql.authentication.superuser or the server, and reload"),
            Self::AskRelease => f.write_str("about to stop Postgres: waiting for the leader to release this synchronous standby first, so that no commit waits for it"),
            Self::StuckBeforeTimeline(timeline) => write!(f, "Postgres cannot switch to timeline {timeline}: restarting it"),
            Self::SettingsTooLow => f.write_str("Postgres has paused replay, since its settings are lower than the primary's: restarting it with those of the cluster"),
            Self::CopySlots(leader) => write!(f, "restarting Postgres to take over logical slots of the leader ({leader}), so that they outlive it"),
            Self::Follow(leader) => write!(f, "following the leader ({leader})"),
            Self::LeaderNotReady(leader) => write!(f, "waiting for the leader ({leader}) to accept connections"),
            Self::StartingHere => f.write_str("waiting for Postgres to answer here"),
            Self::StandbyInconsistent => f.write_str("Postgres has not become consistent here for 60 s: stopping it to compare its history with the leader's"),
            Self::StepDown(leader) => write!(f, "demoting: {leader} holds the lease and I take writes"),
            Self::LeaseLost => f.write_str("demoting: the lease is no longer mine"),
            Self::NeedClone(leader) => write!(f, "no data here: cloning, {leader} leads"),
            Self::ReadLeaderHistory(leader) => write!(f, "comparing histories with the leader ({leader})"),
            Self::LeaderMayLackCommits(leader) => write!(f, "not rewinding: this node may have confirmed commits that the leader ({leader}) lacks; if the leader key was written by hand, delete it; if the data of {leader} is to stay, clone this node again (matriarchctl reinit)"),
            Self::WaitToOverwrite(holder) => write!(f, "keeping my data until {holder} is whole again: one member at a time overwrites its data"),
            Self::LastCopy => f.write_str("making a new copy beside my data: they are the last copy beside the leader's, and there is no backup, so they are not overwritten"),
            Self::WaitForLeaderCheckpoint(leader) => write!(f, "waiting for a checkpoint of the leader ({leader}) on its timeline before rewinding"),
            Self::RestoreTakenBack(leader) => write!(f, "the leader ({leader}) was promoted without the restored data: they return to the quarantine"),
            Self::Diverged { fork, timeline } => write!(f, "running pg_rewind: my history diverged from the leader's at {fork} of timeline {timeline}"),
            Self::RestoredCopy(leader) => write!(f, "there is a backup_label, so this is a copy that has not recovered yet: starting it as a standby, following the leader ({leader})"),
            Self::RecoverBackup => f.write_str("a restored backup is here (recovery.signal): it recovers from its archive up to its target, and leads after that"),
            Self::RecoveryFailed(why) => write!(f, "the restored backup has not recovered, and will be tried again: correct its settings in postgresql.auto.conf, or the archive: {why}"),
            Self::RestoredBackupWaits(what) => write!(f, "a restored backup is here (recovery.signal), but {what}: once a member leads, this one follows it; to let the cluster continue from the backup instead, name this node: matriarchctl failover --candidate NODE"),
            Self::RecoverFirst => f.write_str("doing crash recovery in single-user mode before comparing histories"),
            Self::CannotRejoin(why) => write!(f, "cannot rejoin: {why}"),
            Self::RejoinFailed(why) => write!(f, "rejoining failed and will be tried again: {why}"),
            Self::Paused => f.write_str("PAUSE: no action; there is no failover and no fencing"),
            Self::PausedDown => f.write_str("PAUSE: Postgres is down here, and in pause only you can start it: matriarchctl restart CLUSTER NODE, or end the pause (matriarchctl resume)"),
            Self::PausedTakeLease => f.write_str("PAUSE: acquiring the free lease, I am the primary"),
            Self::PausedReleaseLease => f.write_str("PAUSE: releasing the lease, I am not a primary"),
            Self::Restart => f.write_str("restart in progress, an operator asked for it"),
            Self::Operation(title) => write!(f, "{title} in progress, and this node is next"),
            Self::OldStandby(major) => write!(f, "this standby stays stopped on PostgreSQL {major}, until matriarchctl upgrade --finish or --undo"),
            Self::ObsoleteData(major) => write!(f, "the cluster is on PostgreSQL {major} and these data are not: replacing them"),
            Self::Reinitialize => f.write_str("reinitialize in progress, an operator asked for it"),
            Self::CheckBeforeReinit => f.write_str("an operator asked for a new copy: checking that the old one may be replaced"),
            Self::Declined(why) => write!(f, "what an operator asked for is not done: {why}"),
            Self::UnsafeToLead(why) => write!(f, "this node may no longer lead: {why}"),
            Self::Stopping => f.write_str("shutting down: an operator stopped the daemon"),
            Self::LeaveRunning => f.write_str("stopping the daemon, Postgres keeps running"),
            Self::Busy(what) => write!(f, "{what} in progress"),
            Self::CancelJob => f.write_str("ending the running job: the lease it needs is gone"),
        }
    }
}

fn wrong_cluster(f: &mut fmt::Formatter<'_>, here: SystemId, cluster: SystemId) -> fmt::Result {
    write!(
        f,
        "system ID mismatch: this data directory is {here}, the cluster is {cluster}; move the directory away or correct scope and data_dir"
    )
}

fn closed_to_clients(f: &mut fmt::Formatter<'_>, standbys: &str, lacks: Option<u64>) -> fmt::Result {
    write!(
        f,
        "I am the leader with the lock; clients are not let in before what they may read after the crash is on {standbys} as well (synchronous_mode_strict): "
    )?;
    match lacks {
        Some(bytes) => write!(f, "at most {bytes} bytes to go"),
        None => f.write_str(
            "too few standbys stream from here; bring them back, or switch synchronous_mode_strict off",
        ),
    }
}

impl Reason {
    /// Returns other words for those sentences that the log keeps from Patroni, because tools parse them.
    #[must_use]
    pub fn in_plain_words(&self) -> Option<alloc::string::String> {
        Some(match self {
            Self::Leading | Self::HandOverScheduled => "running as the primary".into(),
            Self::StandbyLeading | Self::FollowRemote => {
                "leading this standby cluster, and following the other cluster".into()
            }
            Self::Following(leader) => alloc::format!("running as a standby, with {leader} as the leader"),
            Self::Paused => "paused: there is no failover and no fencing".into(),
            _ => return None,
        })
    }
}
