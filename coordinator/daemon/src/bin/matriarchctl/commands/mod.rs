//! The commands of matriarchctl: their names and help, and the file that runs each of them.

pub(crate) mod activity;
pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod backup;
mod changes;
mod cluster_switchover;
pub(crate) mod connection_string;
pub(crate) mod credentials;
mod database;
pub(crate) mod edit_config;
pub(crate) mod fleet;
pub(crate) mod haproxy;
pub(crate) mod list;
pub(crate) mod list_rows;
pub(crate) mod maintenance;
pub(crate) mod member;
mod move_rules;
pub(crate) mod operation;
pub(crate) mod pause;
pub(crate) mod quarantine;
pub(crate) mod query;
pub(crate) mod remove;
pub(crate) mod restart;
pub(crate) mod restore;
mod settings_file;
pub(crate) mod standby_cluster;
pub(crate) mod store;
pub(crate) mod store_backup;
pub(crate) mod switchover;
pub(crate) mod top;
mod upgrade;
mod verify;
pub(crate) mod why;

use anyhow::{Context, bail};
use clap::Subcommand;
use matriarch_dcs::KeyringChange;

use self::approvals::ApprovalsCommand;
use self::audit::AuditArgs;
use self::backup::BackupCommand;
use self::credentials::{ChangeArgs, TlsCommand};
use self::quarantine::QuarantineCommand;
use self::standby_cluster::{DemoteClusterArgs, PromoteClusterArgs};
use self::store::StoreCommand;
use crate::cli::{
    ClusterArg, ConnectionStringArgs, EditConfigArgs, FleetArgs, ForceArg, HaproxyArgs, ListArgs,
    MemberChoice, MembersArgs, PauseArgs, QueryArgs, RestartArgs, RestoreArgs, RoleArg, SwitchoverArgs,
    TopologyArgs, WhyArgs,
};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::output::{OutputFormat, prompt, report};

/// The commands.
#[derive(Debug, Subcommand)]
pub enum CtlCommand {
    /// Show the members: role, state, timeline, lag
    List(ListArgs),
    /// Show the members as a tree: each one below the member that it replicates from
    Topology(TopologyArgs),
    /// Show the cluster live in a terminal, with keys for why, events and switchover
    Top {
        /// The cluster [default: scope of the configuration file]
        #[arg(conflicts_with = "all")]
        cluster: Option<String>,
        #[command(flatten)]
        fleet: FleetArgs,
        /// For programs: print the view and a form feed each time it changes, and read keys from standard
        /// input until it ends
        #[arg(short, long)]
        batch: bool,
    },
    /// Show locks, long transactions, connections and slow statements; cancel or terminate a session
    Activity(activity::ActivityArgs),
    /// Show past failovers and switchovers
    History {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
    },
    /// Show the versions of matriarchctl, of the members and of their Postgres
    Version {
        /// The cluster; without it only matriarchctl's own version is shown
        cluster: Option<String>,
        /// Only these members
        members: Vec<String>,
    },
    /// Print host and port of a member, by default of the leader
    Dsn {
        #[command(flatten)]
        cluster: ClusterArg,
        #[command(flatten)]
        member_choice: MemberChoice,
    },
    /// Create the database and the role of an application
    Database {
        #[command(subcommand)]
        verb: database::DatabaseCommand,
    },
    /// Print a connection string for an application, which finds the primary itself
    ConnectionString(ConnectionStringArgs),
    /// Print an HAProxy configuration for one or more clusters
    Haproxy(HaproxyArgs),
    /// Run SQL on a member, by default on the leader
    Query(QueryArgs),
    /// Show the settings of the whole cluster
    ShowConfig {
        #[command(flatten)]
        cluster: ClusterArg,
    },
    /// Change the settings of the whole cluster; opens $EDITOR if no change is given
    EditConfig(EditConfigArgs),
    /// Show who has changed the settings, restarted, switched over or restored, and when
    Changes {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Only this many of the last changes
        #[arg(long, value_name = "COUNT")]
        last: Option<usize>,
    },
    /// Test a settings file, or wait for the verdict on it
    SettingsFile {
        #[command(subcommand)]
        verb: settings_file::SettingsFileCommand,
    },
    /// Move pg_hba and pg_ident from the file of this host's node into the settings of the cluster
    MoveRules,
    /// Show the reason for each member's last decision, and what prevents it from becoming leader
    Why(WhyArgs),
    /// Make a healthy standby the leader, without losing data
    Switchover(SwitchoverArgs),
    /// Make a standby the leader, even if there is no healthy leader
    Failover {
        #[command(flatten)]
        cluster: ClusterArg,
        /// The new leader
        #[arg(long, value_name = "MEMBER")]
        candidate: Option<String>,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Restart Postgres on members; without their names, as a rolling restart
    Restart(RestartArgs),
    /// Watch the open operation, such as a rolling restart, or show the result of the last one
    Operation {
        #[command(flatten)]
        cluster: ClusterArg,
        /// Cancel it before its next phase
        #[arg(long)]
        cancel: bool,
    },
    /// Reload the configuration of members
    Reload {
        #[command(flatten)]
        members: MembersArgs,
        /// Only members with this role
        #[arg(short, long, value_enum, default_value = "any")]
        role: RoleArg,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Replace the data of standbys with a new copy
    Reinit {
        #[command(flatten)]
        members: MembersArgs,
        /// Copy from the leader, even if the configuration prefers another source
        #[arg(long)]
        from_leader: bool,
        /// Wait until the copy is complete
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Disable automatic failover
    Pause(PauseArgs),
    /// Enable automatic failover again
    Resume(PauseArgs),
    /// Make this cluster a standby cluster of another one: it becomes read-only
    DemoteCluster(DemoteClusterArgs),
    /// Promote a standby cluster, so that it accepts writes
    PromoteCluster(PromoteClusterArgs),
    /// Make a cluster and its standby cluster partners, so that only one of them takes writes
    PairCluster(cluster_switchover::PairClusterArgs),
    /// Cancel a scheduled restart or switchover
    Flush {
        /// CLUSTER [MEMBER]... restart|switchover
        #[arg(required = true, num_args = 1.., value_name = "CLUSTER [MEMBER]... restart|switchover")]
        words: Vec<String>,
        /// Only members with this role
        #[arg(short, long, value_enum, default_value = "any")]
        role: RoleArg,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Check all data pages of the members now
    Verify(MembersArgs),
    /// Stop a member's daemon for an upgrade and leave its Postgres running
    Handover {
        #[command(flatten)]
        members: MembersArgs,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Add a host to the cluster, or remove a member
    Member {
        #[command(subcommand)]
        verb: member::MemberCommand,
    },
    /// Show and change the members of the embedded store, move to another store, back up and restore
    Store {
        #[command(subcommand)]
        verb: StoreCommand,
    },
    /// Show, make and verify the backups of the cluster
    Backup {
        #[command(subcommand)]
        verb: BackupCommand,
    },
    /// Restore the whole cluster to an earlier time: make a copy, look at it, then accept it
    Restore(RestoreArgs),
    /// Show, open, restore or delete the data directories in the members' quarantines
    Quarantine {
        #[command(subcommand)]
        verb: QuarantineCommand,
    },
    /// Show the audit log: who changed the members' data directories and why; or verify this log
    Audit(AuditArgs),
    /// Show, request or approve actions that can lose data
    Approvals {
        #[command(subcommand)]
        verb: ApprovalsCommand,
    },
    /// Turn TLS on or off for all members, or replace their certificate authority
    Tls {
        #[command(subcommand)]
        verb: TlsCommand,
    },
    /// Upgrade Postgres to another major version, or go back
    Upgrade(upgrade::UpgradeArgs),
    /// Rebuild the indexes whose collation has changed with the operating system
    Reindex(upgrade::ReindexArgs),
    /// Replace the passwords that the members share, on all of them
    NewPasswords(ChangeArgs),
    /// Ask for a new password and print its hash, for matriarch.users.NAME.password
    HashPassword,
    /// Delete all keys of a cluster from the store; Postgres and its data stay
    Remove {
        /// The cluster
        cluster: String,
        /// Output format of the member list, which is shown first
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
    },
}

/// True for a command that changes nothing. Any other one may print before it has done its work.
pub fn only_prints(command: &CtlCommand) -> bool {
    use CtlCommand as C;
    match command {
        C::List(_)
        | C::Topology(_)
        | C::Top { .. }
        | C::History { .. }
        | C::Version { .. }
        | C::Dsn { .. }
        | C::ConnectionString(_)
        | C::Haproxy(_)
        | C::Query(_)
        | C::ShowConfig { .. }
        | C::Changes { .. }
        | C::Why(_)
        | C::Operation { cancel: false, .. }
        | C::Audit(_)
        | C::HashPassword => true,
        C::Store { verb } => {
            matches!(verb, StoreCommand::Members { .. } | StoreCommand::Dump { close: false, .. })
        }
        C::Activity(args) => args.only_prints(),
        C::Backup { verb } => matches!(verb, BackupCommand::List { .. }),
        C::Quarantine { verb } => {
            matches!(verb, QuarantineCommand::List { .. } | QuarantineCommand::Show { .. })
        }
        C::Approvals { verb } => matches!(verb, ApprovalsCommand::List { .. }),
        _ => false,
    }
}

/// `hash-password`.
///
/// # Errors
/// If the password is too short.
pub fn hash_password() -> anyhow::Result<()> {
    let password = prompt::password(prompt::TYPE)?;
    if password.len() < 8 {
        bail!("this password is shorter than 8 characters: choose a longer one");
    }
    let hash = matriarch_api::identity::hash(&password)
        .context("the system provides no random numbers")?
        .to_string();
    report::result(|| hash.clone().into(), &hash)
}

/// Runs a command.
///
/// # Errors
/// Those of the command.
#[allow(clippy::too_many_lines, reason = "one table")]
pub async fn run_command(settings: &CtlSettings, command: &CtlCommand) -> anyhow::Result<()> {
    let open = |cluster: &Option<String>| {
        let cluster = cluster.clone();
        async move { ClusterAccess::open(settings, cluster.as_deref()).await }
    };
    match command {
        CtlCommand::List(args) => list::list(settings, args, false).await,
        CtlCommand::Topology(args) => {
            let clusters = args.clusters.clone();
            let args = ListArgs {
                clusters,
                fleet: FleetArgs::default(),
                listen: None,
                site: None,
                extended: false,
                timestamp: false,
                format: OutputFormat::Pretty,
                watch: args.watch,
            };
            list::list(settings, &args, true).await
        }
        CtlCommand::Top { cluster, batch, .. } => top::top(&open(cluster).await?, *batch).await,
        CtlCommand::History { cluster, format } => {
            list::history(&open(&cluster.cluster).await?, *format).await
        }
        CtlCommand::Version { cluster, members } => {
            list::version(settings, cluster.as_deref(), members).await
        }
        CtlCommand::Dsn { cluster, member_choice } => {
            list::dsn(&open(&cluster.cluster).await?, member_choice).await
        }
        CtlCommand::ConnectionString(args) => {
            connection_string::connection_string(&open(&args.cluster.cluster).await?, settings, args).await
        }
        CtlCommand::Database { verb } => database::database(settings, verb).await,
        CtlCommand::Haproxy(args) => haproxy::haproxy(settings, args).await,
        CtlCommand::Query(args) => query::query(&open(&args.cluster.cluster).await?, settings, args).await,
        CtlCommand::ShowConfig { cluster } => edit_config::show(&open(&cluster.cluster).await?).await,
        CtlCommand::EditConfig(args) => edit_config::edit(&open(&args.cluster.cluster).await?, args).await,
        CtlCommand::Changes { cluster, last } => {
            changes::changes(&open(&cluster.cluster).await?, *last).await
        }
        CtlCommand::SettingsFile { verb } => settings_file::settings_file(&open(&None).await?, verb).await,
        CtlCommand::MoveRules => move_rules::move_rules(settings).await,
        CtlCommand::Why(args) if args.last.is_some() || args.since.is_some() => {
            why::history(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Why(args) => {
            why::why(&open(&args.cluster.cluster).await?, args.member.as_deref(), args.format).await
        }
        CtlCommand::Switchover(args) if args.to_cluster.is_some() => {
            cluster_switchover::run(settings, args).await
        }
        CtlCommand::Switchover(args) => {
            switchover::switchover(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::Failover { cluster, candidate, force } => {
            switchover::failover(&open(&cluster.cluster).await?, candidate.clone(), force).await
        }
        CtlCommand::Restart(args) => restart::restart(&open(&args.members.cluster).await?, args).await,
        CtlCommand::Operation { cluster, cancel: false } => {
            operation::show(&open(&cluster.cluster).await?).await
        }
        CtlCommand::Operation { cluster, cancel: true } => {
            operation::cancel(&open(&cluster.cluster).await?).await
        }
        CtlCommand::Reload { members, role, force } => {
            maintenance::reload(&open(&members.cluster).await?, members, *role, force).await
        }
        CtlCommand::Reinit { members, from_leader, wait, force } => {
            let access = open(&members.cluster).await?;
            let done = maintenance::reinit(&access, members, *from_leader, *wait, force).await;
            list_rows::note_result(&access).await;
            done
        }
        CtlCommand::Pause(args) => pause::set(&open(&args.cluster.cluster).await?, true, args).await,
        CtlCommand::Resume(args) => pause::set(&open(&args.cluster.cluster).await?, false, args).await,
        CtlCommand::DemoteCluster(args) => {
            standby_cluster::demote(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::PromoteCluster(args) => {
            standby_cluster::promote(&open(&args.cluster.cluster).await?, args).await
        }
        CtlCommand::PairCluster(args) => cluster_switchover::pair(settings, args).await,
        CtlCommand::Flush { words, role, force } => flush(settings, words, *role, force).await,
        CtlCommand::Handover { members, force } => {
            maintenance::handover(&open(&members.cluster).await?, members, force).await
        }
        CtlCommand::Verify(members) => verify::verify(&open(&members.cluster).await?, members).await,
        CtlCommand::Activity(args) => activity::activity(&open(&args.cluster.cluster).await?, args).await,
        CtlCommand::Member { verb } => member::member(settings, verb).await,
        CtlCommand::Store { verb } => store::store(settings, verb).await,
        CtlCommand::Backup { verb } => {
            backup::backup(&ClusterAccess::open(settings, verb.cluster()).await?, verb).await
        }
        CtlCommand::Restore(args) => restore::restore(&open(&args.cluster.cluster).await?, args).await,
        CtlCommand::Quarantine { verb } => quarantine::quarantine(settings, verb).await,
        CtlCommand::Audit(args) => audit::audit(settings, args).await,
        CtlCommand::Approvals { verb } => approvals::approvals(settings, verb).await,
        CtlCommand::Tls { verb } => credentials::tls(settings, verb).await,
        CtlCommand::NewPasswords(args) => credentials::change(settings, KeyringChange::Passwords, args).await,
        CtlCommand::Upgrade(args) => upgrade::upgrade(settings, args).await,
        CtlCommand::Reindex(args) => upgrade::reindex(settings, args).await,
        CtlCommand::HashPassword => hash_password(),
        CtlCommand::Remove { cluster, format } => {
            remove::remove(&open(&Some(cluster.clone())).await?, *format).await
        }
    }
}

/// `flush [CLUSTER [MEMBER]...] restart|switchover`.
async fn flush(
    settings: &CtlSettings,
    words: &[String],
    role: RoleArg,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let Some((target, rest)) = words.split_last() else { bail!("say what to flush: restart or switchover") };
    let (cluster, members) = rest.split_first().map_or((None, [].as_slice()), |(c, m)| (Some(c.as_str()), m));
    let access = ClusterAccess::open(settings, cluster).await?;
    match target.as_str() {
        "restart" => maintenance::flush_restart(&access, members, role, force).await,
        "switchover" => maintenance::flush_switchover(&access).await,
        other => bail!("{other:?} cannot be flushed: the last argument must be restart or switchover"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::CtlArgs;

    #[test]
    fn a_closed_pipe_is_an_error_of_each_command_that_does_work() {
        let only_prints = |verb| only_prints(&CtlArgs::parse_from(["matriarchctl", "backup", verb]).command);
        assert_eq!(["list", "run", "verify"].map(only_prints), [true, false, false]);
    }
}
