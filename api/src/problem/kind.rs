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

macro_rules! kinds {
    ($($kind:ident: $nature:ident($value:expr),)*) => {
        /// A kind of problem. Its name is in the REST API and in the metrics, so it must stay.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "the table says it")]
        pub enum Kind {
            $($kind,)*
            /// One that only another version knows.
            #[default]
            #[serde(other)]
            Other,
        }

        impl Kind {
            /// Returns when it is shown, and how.
            #[must_use]
            pub const fn nature(self) -> Nature {
                match self {
                    $(Self::$kind => Nature::$nature($value),)*
                    Self::Other => Nature::State(None),
                }
            }
        }
    };
}

kinds! {
    ReachStore: Lasting("reach the store"),
    ReachVoters: Lasting("reach every member of the embedded store"),
    WriteRecords: Repeated("write this node's records into the store"),
    WriteFailsafe: Lasting("write the members for failsafe mode into the store"),
    WriteSecret: Repeated("write the secret of the members into the store"),
    SaveSecret: Lasting("give matriarchctl on this host the secret of the members"),
    SaveState: Lasting("save its state for the next start"),
    ReadState: Lasting("read the state that it saved before the restart"),
    RecordDecisions: Repeated("record the node's decisions"),

    Serve: Lasting("serve as the leader or as a standby"),
    Execute: Repeated("carry out its decision"),
    RunFencer: Lasting("run matriarch-fencer"),
    UseWatchdog: Lasting("use the watchdog"),
    UseFirewall: Lasting("use the lease firewall"),
    KillPostgres: Lasting("kill Postgres at the end of the leader lease"),
    StopPostgres: Repeated("stop Postgres, which takes writes without a lease"),
    StrayPrimary: Alarm("be the only primary"),
    ReachPartner: Lasting("reach the partner cluster"),
    AgreeWithPartner: Lasting("agree with the partner cluster on which one leads"),
    FinishClusterSwitchover: Alarm("finish the switchover to the standby cluster"),

    LogIn: Lasting("log in to Postgres"),
    Checkpoint: Repeated("write a checkpoint"),
    Restart: Repeated("restart Postgres"),
    ChangePrograms: Alarm("change to the programs of another major version"),
    ReceiveWal: Lasting("receive WAL from the server that it follows"),
    CopySlots: Repeated("copy logical slots from the leader"),
    CreateSlot: Repeated("create the replication slot {}"),
    AdvanceSlot: Repeated("advance the replication slot {}"),
    DropSlot: Repeated("drop the replication slot {}"),
    ServeConsumer: Lasting("serve the consumer of the replication slot {}"),
    UseTablespace: Alarm("use a tablespace or the WAL directory"),
    KeptWal: Alarm("keep WAL from filling the disk"),

    Unfit: Alarm("be fit to lead and to serve reads"),
    VerifyPages: Repeated("verify its pages"),
    FindRepair: Alarm("find a way to repair its damaged pages"),
    RepairPages: Repeated("repair its damaged pages"),
    LostRows: Alarm("find rows that its files have lost"),
    LastPages: Alarm("find the pages that the source of its catch-up may have lost"),

    Retire: Repeated("move the old data directory aside"),
    ReadQuarantine: Repeated("read the quarantine"),
    Purge: Lasting("free the old data directory {}"),
    ResumePurge: Repeated("finish freeing old data directories"),
    QuarantineSpace: Lasting("keep matriarch.min_free_space free beside the old data directories"),
    RotateLog: Repeated("keep the Postgres startup log small"),

    CheckParameters: Repeated("check the parameters with the installed Postgres"),
    WriteConfiguration: Repeated("write the configuration files of Postgres"),
    ReadPendingRestarts: Repeated("check which parameters need a restart"),
    StartWithSettings: Lasting("start Postgres with the current settings, so it runs with those of its last start"),
    OverriddenSettings: Lasting("use the settings of the cluster"),
    ApplySettingsFile: Alarm("apply the settings file"),
    AwaitSettingsFile: Lasting("apply the settings file"),
    CreateDeclared: Alarm("create the declared roles and databases"),
    ReadDeclaredPasswords: Lasting("read the passwords of the declared roles"),
    BeginRestart: Lasting("begin the pending restart"),
    MoveToSite: Lasting("move to the preferred site"),

    ProtectRest: Lasting("protect the REST API with a login"),
    UseKeyring: Repeated("use the certificates and passwords of the cluster"),
    CheckCertificates: Alarm("check the certificates of the other members"),
    UseTls: Alarm("use TLS for replication"),
    ExpiredCertificate: Alarm("use a valid certificate"),
    UsePasswordDirectory: Alarm("use the passwords of matriarch.password_dir"),

    ArchiveBacklog: Repeated("archive what this server wrote as the leader"),
    ArchiveGap: Lasting("keep the archive free of gaps"),
    ArchiveCommand: Lasting("archive the WAL of this primary"),
    ArchiveOfLostLeader: Repeated("archive the WAL that the lost leader had not archived"),
    OverriddenArchive: Alarm("archive WAL as the settings say"),
    Archive: Repeated("archive the WAL"),
    CloseGaps: Repeated("close the gaps in the archive after a promotion"),

    Backup: Repeated("make and verify backups"),
    UseRepository: Alarm("use the backup repository"),
    VerifyBackups: Lasting("pass the verification of the backups"),
    BackupOfDamagedPages: Alarm("make a backup without damaged pages"),
    SaveSettings: Repeated("save the settings of the cluster with the backups"),
    Drill: Lasting("pass the restore drill"),
    RemoveDrill: Repeated("remove the copy of the last drill"),
    Dump: Alarm("dump the databases"),

    RunPool: Alarm("run its PgBouncer"),
    ReadPoolRoles: Repeated("read the roles for its PgBouncer"),
    PoolTransactions: Alarm("pool transactions"),
    PoolClientLimit: Alarm("apply pgbouncer.max_client_conn"),
    UpdatePool: Alarm("run the updated PgBouncer"),
    RoutePgBouncer: Repeated("route the clients of PgBouncer at {} to the primary"),
    PausePgBouncer: Lasting("pause each database of PgBouncer at {}"),
    WritePgBouncerFile: Repeated("write {} for PgBouncer"),

    UpdateServices: Repeated("update the Kubernetes Services"),
    UpdateSecrets: Repeated("update the Kubernetes Secrets"),
    TooFewPods: Alarm("run with enough pods"),
    ScaledDownPod: Alarm("elect a leader without the pods that were scaled down"),

    RunCallback: Repeated("run {}"),
    SendEvents: Repeated("send events to {}"),
    SaveEvents: Repeated("save the events that were not sent yet"),
    BlockedServices: Alarm("run the services of the thread \"{}\""),
    RunService: Alarm("run the service \"{}\""),

    NoStore: State(Some(Help::Store)),
    NoLeader: State(Some(Help::Writes)),
    NoWrites: State(Some(Help::Writes)),
    TwoPrimaries: State(Some(Help::SplitBrain)),
    WritesHang: State(Some(Help::Hang)),
    Untested: State(None),
    Paused: State(None),
    Gone: State(Some(Help::Standby)),
    Silent: State(None),
    NotStreaming: State(Some(Help::Standby)),
    Lag: State(Some(Help::Standby)),
    ReplayPaused: State(Some(Help::Standby)),
    Waits: State(None),
    NoSynchronousStandby: State(Some(Help::Standby)),
    NoCandidate: State(Some(Help::NoFailover)),
    SilentVoter: State(None),
    PendingRestart: State(None),
    NoLibrary: State(None),
    WaitingSessions: State(Some(Help::Hang)),
    Wraparound: State(Some(Help::Hang)),
    Connections: State(Some(Help::Connections)),
    FullPool: State(Some(Help::Connections)),
    Disk: State(Some(Help::Disk)),
    Unarchived: State(Some(Help::Disk)),
    NoBackups: State(None),
    FailedBackup: State(None),
    ExpiringCertificate: State(None),
    WaitingApproval: State(None),
    UnfinishedUpgrade: State(None),
    UnfinishedRemoval: State(None),
    HaproxyMissesMember: State(None),
    UncontrolledPgBouncer: State(None),
}
