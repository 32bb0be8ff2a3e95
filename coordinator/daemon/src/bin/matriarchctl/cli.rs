//! The command line: the general options and the arguments, with their help. The commands are in
//! `commands/mod.rs`.
//! The reference page docs/src/reference/cli.md is generated from here.

use std::path::PathBuf;

use clap::{Args, Parser, ValueEnum};

use crate::commands::CtlCommand;
use crate::commands::connection_string::ClientArgs;
use crate::commands::haproxy::HaproxyListener;
use crate::output::OutputFormat;

/// Show and control a matriarch or Patroni cluster.
#[derive(Debug, Parser)]
#[command(name = "matriarchctl", version, max_term_width = 100)]
#[command(arg_required_else_help = true, args_override_self = true)]
pub struct CtlArgs {
    /// Configuration file: a node's file, or one with the store's section only.
    /// [env: MATRIARCHCTL_CONFIG_FILE, PATRONICTL_CONFIG_FILE]
    /// [default: ~/.config/patroni/patronictl.yaml, else /etc/matriarch/matriarch.yml]
    #[arg(short = 'c', long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    /// The store, as etcd://HOST:PORT/NAMESPACE; replaces the one in the configuration file
    #[arg(short = 'd', long = "dcs-url", visible_alias = "dcs", env = "DCS_URL", value_name = "URL")]
    pub dcs_url: Option<String>,
    /// Do not check the certificates of the members' REST interfaces
    #[arg(short = 'k', long)]
    pub insecure: bool,
    /// REST URL of any member, used if the store cannot be reached
    #[arg(long, env = "MATRIARCHCTL_URL", value_name = "URL")]
    pub url: Option<String>,
    /// Log in to the members as this user; asks for the password [env: MATRIARCHCTL_PASSWORD]
    #[arg(long, env = "MATRIARCHCTL_USER", value_name = "NAME")]
    pub user: Option<String>,
    /// What to do.
    #[command(subcommand)]
    pub command: CtlCommand,
}

/// The cluster a command is about.
#[derive(Debug, Args)]
pub struct ClusterArg {
    /// The cluster [default: scope of the configuration file]
    pub cluster: Option<String>,
}

/// The members a command is about.
#[derive(Debug, Args)]
pub struct MembersArgs {
    /// The cluster [default: scope of the configuration file]
    pub cluster: Option<String>,
    /// Only these members
    pub members: Vec<String>,
}

/// Whether to ask first.
#[derive(Debug, Args)]
pub struct ForceArg {
    /// Do not ask
    #[arg(long, visible_alias = "yes", short_alias = 'y')]
    pub force: bool,
}

/// Repetition.
#[derive(Debug, Args, Clone, Copy)]
pub struct WatchArgs {
    /// Repeat every 2 seconds
    #[arg(short = 'W')]
    pub every_two: bool,
    /// Repeat at this interval
    #[arg(short = 'w', long = "watch", value_name = "SECONDS")]
    pub every: Option<f64>,
}

/// One member by role or name.
#[derive(Debug, Args)]
pub struct MemberChoice {
    /// A member with this role
    #[arg(short, long, value_enum, conflicts_with = "member")]
    pub role: Option<RoleArg>,
    /// This member
    #[arg(short, long)]
    pub member: Option<String>,
}

/// What a member is to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleArg {
    /// Holds the leader lease.
    Leader,
    /// Leads and accepts writes.
    Primary,
    /// Leads a cluster that follows another one.
    StandbyLeader,
    /// Does not lead.
    Replica,
    /// The same as replica.
    Standby,
    /// Any role.
    Any,
}

/// `restore`.
#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = ["to", "backup", "back", "forward", "accept", "undo"])]
pub struct RestoreArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Make a copy of the cluster as it was at this time, and print how to inspect it. The cluster is
    /// not changed. Write a time such as "2026-12-24 17:45" (local time, or add +01), 10min for ten
    /// minutes ago, an LSN, point:NAME for a restore point, or latest
    #[arg(long, value_name = "TARGET")]
    pub to: Option<String>,
    /// Start from this backup. Without --to, the copy shows the state at the end of the backup
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Make the copy in this directory of the leader's host
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["back", "forward", "accept", "undo"])]
    pub into: Option<String>,
    /// Write only this table into a dump file on the leader's host, and remove the copy
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["back", "forward", "accept", "undo"])]
    pub table: Option<String>,
    /// The database of --table [default: the one that has such a table]
    #[arg(long, value_name = "DATABASE", requires = "table")]
    pub database: Option<String>,
    /// Move the copy to an earlier time, for example by 5min
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["to", "backup", "forward", "accept", "undo"])]
    pub back: Option<String>,
    /// Move the copy to a later time, for example by 30s
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["to", "backup", "accept", "undo"])]
    pub forward: Option<String>,
    /// Replace the data of the cluster with this copy. The current data are kept
    #[arg(long, conflicts_with_all = ["to", "backup", "undo"])]
    pub accept: bool,
    /// Bring back the data that the last restore has replaced
    #[arg(long, conflicts_with_all = ["to", "backup"])]
    pub undo: bool,
    #[command(flatten)]
    pub force: ForceArg,
}

/// All clusters in place of one.
#[derive(Debug, Args, Default)]
pub struct FleetArgs {
    /// Show one line for each cluster of the store's namespace, the worst first
    #[arg(long)]
    pub all: bool,
    /// With --all: ask these members instead of the store, such as http://db1:8008,http://shop1:8008
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "all")]
    pub addresses: Vec<String>,
}

/// `list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// The clusters [default: scope of the configuration file]
    #[arg(conflicts_with = "all")]
    pub clusters: Vec<String>,
    #[command(flatten)]
    pub fleet: FleetArgs,
    /// With --all: serve the table as a web page at this address, such as 127.0.0.1:8080
    #[arg(long, value_name = "ADDRESS", requires = "all")]
    pub listen: Option<std::net::SocketAddr>,
    /// Only the members of this site
    #[arg(long, conflicts_with = "all")]
    pub site: Option<String>,
    /// Always show pending and scheduled restarts and tags
    #[arg(short, long)]
    pub extended: bool,
    /// Print the time first
    #[arg(short, long)]
    pub timestamp: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: OutputFormat,
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// `topology`.
#[derive(Debug, Args)]
pub struct TopologyArgs {
    /// The clusters [default: scope of the configuration file]
    pub clusters: Vec<String>,
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// `why`.
#[derive(Debug, Args)]
pub struct WhyArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Only this member
    #[arg(short, long)]
    pub member: Option<String>,
    /// Show the last N decisions, oldest first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub last: Option<u32>,
    /// Show the decisions since this time: ISO 8601, or how long ago, such as 90min or 12h
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Read a node's decisions from its disk, without a connection: its matriarch.recorder.dir, or
    /// a file in it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["cluster", "member"])]
    pub file: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: OutputFormat,
}

/// `connection-string`.
#[derive(Debug, Args)]
pub struct ConnectionStringArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Connect through the members' PgBouncers
    #[arg(long)]
    pub pool: bool,
    /// Database
    #[arg(short, long, default_value = "postgres")]
    pub dbname: String,
    /// Database user [default: chosen by the driver]
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `haproxy`.
#[derive(Debug, Args)]
pub struct HaproxyArgs {
    /// The clusters, by name or by the REST URL of a member [default: scope of the configuration file]
    pub clusters: Vec<String>,
    /// The offset between the ports of one cluster and the next
    #[arg(long, default_value_t = 10, value_name = "NUMBER")]
    pub port_step: u16,
    /// Send reads to other sites only if no server of this site passes the check
    #[arg(long)]
    pub site: Option<String>,
    /// Address on which HAProxy listens
    #[arg(long, default_value = "*", value_name = "ADDRESS")]
    pub listen: String,
    /// Port that routes to the primary
    #[arg(long, default_value_t = 5000, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub write: u16,
    /// Port for reads, and the health check that selects its servers, such as
    /// '5002=/replica?lag=10MB&tag_site=east'; can be given several times
    #[arg(long, default_values_t = [HaproxyListener::for_reads()], value_name = "PORT=CHECK")]
    pub read: Vec<HaproxyListener>,
    /// Run the checks over TLS, with this certificate authority on HAProxy's host [default: ctl.cacert, if a
    /// member requires TLS]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// HAProxy's certificate and its key in one file, if restapi.verify_client is required
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
}

/// `query`.
#[derive(Debug, Args)]
pub struct QueryArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// The SQL to run
    #[arg(short = 'c', long, allow_hyphen_values = true)]
    #[arg(conflicts_with = "file", required_unless_present = "file")]
    pub command: Option<String>,
    /// Run the SQL of this file; - is standard input
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value = "tsv")]
    pub format: OutputFormat,
    /// Separator of the columns in tsv
    #[arg(long, default_value = "\t", allow_hyphen_values = true)]
    pub delimiter: String,
    /// Database user [default: PGUSER, else the system user]
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    /// Ask for the password [otherwise: PGPASSWORD, else the file PGPASSFILE or ~/.pgpass]
    #[arg(long)]
    pub password: bool,
    /// Database [default: the user's name]
    #[arg(short, long)]
    pub dbname: Option<String>,
    #[command(flatten)]
    pub member_choice: MemberChoice,
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// `edit-config`.
#[derive(Debug, Args)]
pub struct EditConfigArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Do not show the changes
    #[arg(short, long)]
    pub quiet: bool,
    /// Set one value, as a.b.c=value; an empty value removes the key
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Set one Postgres parameter
    #[arg(short, long, value_name = "PARAMETER=VALUE")]
    pub pg: Vec<String>,
    /// Merge this YAML file into the settings; - is standard input
    #[arg(long, value_name = "FILE")]
    pub apply: Option<String>,
    /// Replace the settings with this YAML file; - is standard input
    #[arg(long, value_name = "FILE")]
    pub replace: Option<String>,
    /// Go back to the settings before this entry of matriarchctl changes
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["set", "pg", "apply", "replace"])]
    pub before: Option<u64>,
    /// Exit with 4, not with 0, if the change waits for a restart
    #[arg(long)]
    pub detailed_exit_code: bool,
    #[command(flatten)]
    pub force: ForceArg,
}

/// `switchover`.
#[derive(Debug, Args)]
pub struct SwitchoverArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// The current leader
    #[arg(long, visible_alias = "primary", value_name = "MEMBER")]
    pub leader: Option<String>,
    /// The new leader [default: the best standby]
    #[arg(long, value_name = "MEMBER")]
    pub candidate: Option<String>,
    /// The site of the new leader [default: that of the current one, if possible]
    #[arg(long, conflicts_with = "candidate")]
    pub site: Option<String>,
    /// Swap roles with the standby cluster. Name it by the REST URL of a member, a configuration file, or its
    /// name in this store [default: partner_cluster, or the cluster that streams from this one]
    #[arg(long, value_name = "CLUSTER", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["leader", "candidate", "site", "scheduled"])]
    pub to_cluster: Option<String>,
    /// Only print which members could take over at once, and what would be lost
    #[arg(long, conflicts_with_all = ["to_cluster", "scheduled"])]
    pub check: bool,
    /// The time, in ISO 8601 with a time zone, or "now"
    #[arg(long, value_name = "TIME")]
    pub scheduled: Option<String>,
    #[command(flatten)]
    pub force: ForceArg,
}

/// `restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    #[command(flatten)]
    pub members: MembersArgs,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value = "any")]
    pub role: RoleArg,
    /// Only one of them, chosen at random
    #[arg(long)]
    pub any: bool,
    /// The time, in ISO 8601 with a time zone, or "now"
    #[arg(long, value_name = "TIME")]
    pub scheduled: Option<String>,
    /// Only where Postgres is older than this version
    #[arg(long, value_name = "VERSION")]
    pub pg_version: Option<String>,
    /// Only where a restart is pending
    #[arg(long)]
    pub pending: bool,
    /// Only check the switchover that ends a rolling restart
    #[arg(long)]
    pub check: bool,
    /// After this time, report that Postgres is still starting; primary_start_timeout decides if a
    /// leader is replaced
    #[arg(long, value_name = "SECONDS")]
    pub timeout: Option<String>,
    #[command(flatten)]
    pub force: ForceArg,
}

/// `pause` and `resume`.
#[derive(Debug, Args)]
pub struct PauseArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    /// Wait until every member has noticed
    #[arg(long)]
    pub wait: bool,
}
