//! The table of all kinds of problems.

use serde::{Deserialize, Serialize};

/// A heading of the page Troubleshooting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the headings say it")]
pub enum Help {
    Writes,
    Hang,
    Connections,
    Standby,
    NoFailover,
    Store,
    SplitBrain,
    Disk,
}

impl Help {
    /// Returns its text.
    #[must_use]
    pub const fn heading(self) -> &'static str {
        match self {
            Self::Writes => "The application cannot write",
            Self::Hang => "The application hangs",
            Self::Connections => "Connections are exhausted",
            Self::Standby => "A standby is lagging or down",
            Self::NoFailover => "It did not fail over. Why not?",
            Self::Store => "The store is down",
            Self::SplitBrain => "Two primaries (split brain)",
            Self::Disk => "The disk is filling up",
        }
    }
}

/// When a kind of problem is shown. A text names work that fails, with `{}` for the subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nature {
    /// Only an operator can end it. It is logged and shown at once.
    Alarm(&'static str),
    /// It is shown when it has lasted for a minute.
    Lasting(&'static str),
    /// A try has failed. It is shown when tries have failed for a minute, and forgotten when they stop.
    Repeated(&'static str),
    /// A view finds it in the present status, so no member remembers it.
    State(Option<Help>),
}

impl Nature {
    pub(super) const fn work(self) -> &'static str {
        match self {
            Self::Alarm(work) | Self::Lasting(work) | Self::Repeated(work) => work,
            Self::State(_) => "",
        }
    }

    pub(super) const fn help(self) -> Option<Help> {
        if let Self::State(help) = self { help } else { None }
    }
}

/// A kind of problem. Its name is in the REST API and in the metrics, so it must stay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "`nature` says it")]
pub enum Kind {
    ReachStore,
    ReachVoters,
    WriteRecords,
    WriteFailsafe,
    WriteSecret,
    SaveSecret,
    SaveState,
    ReadState,
    RecordDecisions,
    Serve,
    Execute,
    RunFencer,
    UseWatchdog,
    UseFirewall,
    KillPostgres,
    StopPostgres,
    StrayPrimary,
    ReachPartner,
    AgreeWithPartner,
    WatchFollowers,
    FinishClusterSwitchover,
    LogIn,
    Checkpoint,
    Restart,
    ChangePrograms,
    ReceiveWal,
    CopySlots,
    CreateSlot,
    AdvanceSlot,
    DropSlot,
    ServeConsumer,
    UseTablespace,
    KeptWal,
    Unfit,
    VerifyPages,
    FindRepair,
    RepairPages,
    LostRows,
    LastPages,
    Retire,
    ReadQuarantine,
    Purge,
    ResumePurge,
    QuarantineSpace,
    RotateLog,
    CheckParameters,
    WriteConfiguration,
    ReadPendingRestarts,
    StartWithSettings,
    Overload,
    OverriddenSettings,
    ApplySettingsFile,
    AwaitSettingsFile,
    RecordChanges,
    CreateDeclared,
    DiffersFromDeclared,
    ReadDeclaredPasswords,
    BeginRestart,
    MoveToSite,
    ProtectRest,
    UseKeyring,
    CheckCertificates,
    UseTls,
    CertifyNames,
    ExpiredCertificate,
    UsePasswordDirectory,
    ArchiveBacklog,
    ArchiveGap,
    ArchiveCommand,
    ArchiveOfLostLeader,
    OverriddenArchive,
    Archive,
    CloseGaps,
    Backup,
    UseRepository,
    VerifyBackups,
    BackupOfDamagedPages,
    SaveSettings,
    Drill,
    RemoveDrill,
    Dump,
    RunPool,
    ReadPoolRoles,
    PoolTransactions,
    PoolClientLimit,
    UpdatePool,
    RoutePgBouncer,
    PausePgBouncer,
    WritePgBouncerFile,
    UpdateServices,
    UpdateSecrets,
    TooFewPods,
    ScaledDownPod,
    RunCallback,
    SendEvents,
    SaveEvents,
    BlockedServices,
    RunService,
    NoStore,
    NoLeader,
    NoWrites,
    TwoPrimaries,
    WritesHang,
    Untested,
    Paused,
    Gone,
    Silent,
    NotStreaming,
    Lag,
    ReplayPaused,
    Waits,
    NoSynchronousStandby,
    NoCandidate,
    SilentVoter,
    PendingRestart,
    NoLibrary,
    WaitingSessions,
    Wraparound,
    Connections,
    FullPool,
    Disk,
    Unarchived,
    NoBackups,
    FailedBackup,
    ExpiringCertificate,
    WaitingApproval,
    UnfinishedUpgrade,
    UnfinishedRemoval,
    HaproxyMissesMember,
    UncontrolledPgBouncer,
    DifferentAccessRules,
    /// One that only another version knows.
    #[default]
    #[serde(other)]
    Other,
}

impl Kind {
    /// Returns when it is shown, and how.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "one table")]
    pub const fn nature(self) -> Nature {
        use Nature::{Alarm, Lasting, Repeated, State};
        match self {
            Self::ReachStore => Lasting("reach the store"),
            Self::ReachVoters => Lasting("reach every member of the embedded store"),
            Self::WriteRecords => Repeated("write this node's records into the store"),
            Self::WriteFailsafe => Lasting("write the members for failsafe mode into the store"),
            Self::WriteSecret => Repeated("write the secret of the members into the store"),
            Self::SaveSecret => Lasting("give matriarchctl on this host the secret of the members"),
            Self::SaveState => Lasting("save its state for the next start"),
            Self::ReadState => Lasting("read the state that it saved before the restart"),
            Self::RecordDecisions => Repeated("record the node's decisions"),
            Self::Serve => Lasting("serve as the leader or as a standby"),
            Self::Execute => Repeated("carry out its decision"),
            Self::RunFencer => Lasting("run matriarch-fencer"),
            Self::UseWatchdog => Lasting("use the watchdog"),
            Self::UseFirewall => Lasting("use the lease firewall"),
            Self::KillPostgres => Lasting("kill Postgres at the end of the leader lease"),
            Self::StopPostgres => Repeated("stop Postgres, which takes writes without a lease"),
            Self::StrayPrimary => Alarm("be the only primary"),
            Self::ReachPartner => Lasting("reach the partner cluster"),
            Self::AgreeWithPartner => Lasting("agree with the partner cluster on which one leads"),
            Self::WatchFollowers => Lasting("tell whether a standby cluster has taken over"),
            Self::FinishClusterSwitchover => Alarm("finish the switchover to the standby cluster"),
            Self::LogIn => Lasting("log in to Postgres"),
            Self::Checkpoint => Repeated("write a checkpoint"),
            Self::Restart => Repeated("restart Postgres"),
            Self::ChangePrograms => Alarm("change to the programs of another major version"),
            Self::ReceiveWal => Lasting("receive WAL from the server that it follows"),
            Self::CopySlots => Repeated("copy logical slots from the leader"),
            Self::CreateSlot => Repeated("create the replication slot {}"),
            Self::AdvanceSlot => Repeated("advance the replication slot {}"),
            Self::DropSlot => Repeated("drop the replication slot {}"),
            Self::ServeConsumer => Lasting("serve the consumer of the replication slot {}"),
            Self::UseTablespace => Alarm("use a tablespace or the WAL directory"),
            Self::KeptWal => Alarm("keep WAL from filling the disk"),
            Self::Unfit => Alarm("be fit to lead and to serve reads"),
            Self::VerifyPages => Repeated("verify its pages"),
            Self::FindRepair => Alarm("find a way to repair its damaged pages"),
            Self::RepairPages => Repeated("repair its damaged pages"),
            Self::LostRows => Alarm("find rows that its files have lost"),
            Self::LastPages => Alarm("find the pages that the source of its catch-up may have lost"),
            Self::Retire => Repeated("move the old data directory aside"),
            Self::ReadQuarantine => Repeated("read the quarantine"),
            Self::Purge => Lasting("free the old data directory {}"),
            Self::ResumePurge => Repeated("finish freeing old data directories"),
            Self::QuarantineSpace => {
                Lasting("keep matriarch.min_free_space free beside the old data directories")
            }
            Self::RotateLog => Repeated("keep the Postgres startup log small"),
            Self::CheckParameters => Repeated("check the parameters with the installed Postgres"),
            Self::WriteConfiguration => Repeated("write the configuration files of Postgres"),
            Self::ReadPendingRestarts => Repeated("check which parameters need a restart"),
            Self::Overload => Alarm("get an answer from Postgres"),
            Self::StartWithSettings => {
                Lasting("start Postgres with the current settings, so it runs with those of its last start")
            }
            Self::OverriddenSettings => Lasting("use the settings of the cluster"),
            Self::ApplySettingsFile => Alarm("apply the settings file"),
            Self::AwaitSettingsFile => Lasting("apply the settings file"),
            Self::RecordChanges => Repeated("write the list of changes into the store"),
            Self::CreateDeclared => Alarm("create the declared roles and databases"),
            Self::DiffersFromDeclared => Alarm("find the {} as declared"),
            Self::ReadDeclaredPasswords => Lasting("read the passwords of the declared roles"),
            Self::BeginRestart => Lasting("begin the pending restart"),
            Self::MoveToSite => Lasting("move to the preferred site"),
            Self::ProtectRest => Lasting("protect the REST API with a login"),
            Self::UseKeyring => Repeated("use the certificates and passwords of the cluster"),
            Self::CheckCertificates => Alarm("check the certificates of the other members"),
            Self::CertifyNames => Alarm("put all its names into its certificate"),
            Self::UseTls => Alarm("use TLS for replication"),
            Self::ExpiredCertificate => Alarm("use a valid certificate"),
            Self::UsePasswordDirectory => Alarm("use the passwords of matriarch.password_dir"),
            Self::ArchiveBacklog => Repeated("archive what this server wrote as the leader"),
            Self::ArchiveGap => Lasting("keep the archive free of gaps"),
            Self::ArchiveCommand => Lasting("archive the WAL of this primary"),
            Self::ArchiveOfLostLeader => Repeated("archive the WAL that the lost leader had not archived"),
            Self::OverriddenArchive => Alarm("archive WAL as the settings say"),
            Self::Archive => Repeated("archive the WAL"),
            Self::CloseGaps => Repeated("close the gaps in the archive after a promotion"),
            Self::Backup => Repeated("make and verify backups"),
            Self::UseRepository => Alarm("use the backup repository"),
            Self::VerifyBackups => Lasting("pass the verification of the backups"),
            Self::BackupOfDamagedPages => Alarm("make a backup without damaged pages"),
            Self::SaveSettings => Repeated("save the settings of the cluster with the backups"),
            Self::Drill => Lasting("pass the restore drill"),
            Self::RemoveDrill => Repeated("remove the copy of the last drill"),
            Self::Dump => Alarm("dump the databases"),
            Self::RunPool => Alarm("run its PgBouncer"),
            Self::ReadPoolRoles => Repeated("read the roles for its PgBouncer"),
            Self::PoolTransactions => Alarm("pool transactions"),
            Self::PoolClientLimit => Alarm("apply pgbouncer.max_client_conn"),
            Self::UpdatePool => Alarm("run the updated PgBouncer"),
            Self::RoutePgBouncer => Repeated("route the clients of PgBouncer at {} to the primary"),
            Self::PausePgBouncer => Lasting("pause each database of PgBouncer at {}"),
            Self::WritePgBouncerFile => Repeated("write {} for PgBouncer"),
            Self::UpdateServices => Repeated("update the Kubernetes Services"),
            Self::UpdateSecrets => Repeated("update the Kubernetes Secrets"),
            Self::TooFewPods => Alarm("run with enough pods"),
            Self::ScaledDownPod => Alarm("elect a leader without the pods that were scaled down"),
            Self::RunCallback => Repeated("run {}"),
            Self::SendEvents => Repeated("send events to {}"),
            Self::SaveEvents => Repeated("save the events that were not sent yet"),
            Self::BlockedServices => Alarm("run the services of the thread \"{}\""),
            Self::RunService => Alarm("run the service \"{}\""),
            Self::NoStore => State(Some(Help::Store)),
            Self::NoLeader | Self::NoWrites => State(Some(Help::Writes)),
            Self::TwoPrimaries => State(Some(Help::SplitBrain)),
            Self::WritesHang | Self::WaitingSessions | Self::Wraparound => State(Some(Help::Hang)),
            Self::Untested
            | Self::Paused
            | Self::Silent
            | Self::Waits
            | Self::SilentVoter
            | Self::PendingRestart
            | Self::NoLibrary
            | Self::NoBackups
            | Self::FailedBackup
            | Self::ExpiringCertificate
            | Self::WaitingApproval
            | Self::UnfinishedUpgrade
            | Self::UnfinishedRemoval
            | Self::HaproxyMissesMember
            | Self::UncontrolledPgBouncer
            | Self::DifferentAccessRules
            | Self::Other => State(None),
            Self::Gone | Self::NotStreaming | Self::Lag | Self::ReplayPaused | Self::NoSynchronousStandby => {
                State(Some(Help::Standby))
            }
            Self::NoCandidate => State(Some(Help::NoFailover)),
            Self::Connections | Self::FullPool => State(Some(Help::Connections)),
            Self::Disk | Self::Unarchived => State(Some(Help::Disk)),
        }
    }
}
