//! The configuration: parses it, checks it and describes problems.
//!
//! The types contain only valid values, so other code need not check them again.

mod address;
mod backup;
pub mod bin_dirs;
mod bootstrap;
pub mod change;
mod check;
mod check_postgresql;
pub mod client_timeout;
mod cluster;
mod cluster_switchover;
pub mod command_settings;
mod ctl;
mod custom_methods;
mod declarations;
mod drill;
mod dump;
mod environment;
mod followers;
mod generations;
pub mod hba;
pub mod hba_login;
mod hooks;
mod invitation;
mod keyring;
mod keys;
mod legacy;
mod load;
mod log;
mod maintenance;
mod managed_parameters;
mod merged_settings;
mod misplaced;
mod missing_files;
mod name;
mod new_cluster;
mod node;
mod password_file;
mod passwordless_access;
pub mod patch;
mod patroni_file;
mod pgbackrest_options;
mod pgbouncer;
mod pod;
mod pool_mode;
mod postgres;
pub mod postgres_parameters;
pub mod private_text;
mod problem;
mod program_arguments;
pub mod public_settings;
pub mod quantity;
pub mod quoting;
mod raft;
mod read;
mod reference;
mod rest;
pub mod restore_command;
mod role;
mod rules;
mod sample_config;
mod schema;
mod secret;
mod settings_file;
mod site;
mod slots;
mod standby;
mod store;
mod tags;
pub mod text_file;
mod timing;
mod tree;
mod tuning;
mod unreadable_settings;
mod unsafe_parameters;
mod users;
mod value_type;
mod version_features;
mod witness;
mod write;
mod yaml;

pub use crate::ctl::{CtlConfig, NODE_FILE, SECRET_FILE, load_ctl};
pub use address::{Address, Listen};
pub use backup::{
    BackupCommands, BackupConfig, CronSchedule, Repository, SecondRepository, backup_folder, pgbackrest_file,
};
pub use bootstrap::{BootstrapConfig, BootstrapMethod};
pub use cluster::{
    ClusterConfig, ClusterModes, FailoverSettings, SlotSettings, SynchronousMode, SynchronousSettings,
    new_cluster_ttl,
};
pub use cluster_switchover::{ClusterSwitchover, SwitchoverOffer};
pub use custom_methods::{CustomMethod, ReplicaMethod};
pub use declarations::{Declarations, DeclaredDatabase, DeclaredRole};
pub use drill::DrillSettings;
pub use dump::DumpSettings;
pub use environment::process_environment;
pub use followers::{Follower, FollowerState, Followers};
pub use generations::Generations;
pub use hooks::{Hooks, SmokeTestConfig};
pub use invitation::Invitation;
pub use keyring::{Keyring, KeyringConfig, PasswordStage, ROOT_FILE, SharedPassword, TlsMode};
pub use load::{LoadedConfig, examine, load, merged, readable_files, unprotected_settings};
pub use log::{LogConfig, LogFormat, LogLevel, LogType};
pub use maintenance::MaintenanceWindow;
pub use merged_settings::{
    CloneSettings, MergedSettings, OperatorCommands, RecoverySettings, RepairSettings,
};
pub use name::{BadName, NodeName};
pub use new_cluster::{
    AUTHORITY_FILE, DATABASE_MEMBERS, NewNode, PASSWORD_FILES, PORTS, STRICT_MEMBERS, WITNESS,
    WITNESS_PASSWORD_FILE, named_address,
};
pub use node::{
    LeaseFirewall, MatriarchConfig, NodeConfig, RecorderConfig, RewindPolicy, WatchdogConfig, WatchdogMode,
};
pub use password_file::{is_password_hash, parse_password, read_password, read_role_password};
pub use patroni_file::{PatroniFile, StoreVoter};
pub use pgbackrest_options::repository_option;
pub use pgbouncer::{MAX_READ_LAG, NewAddress, PgBouncerConfig, PoolConfig, REPLICA_SUFFIX};
pub use pod::{advice, is_pod};
pub use pool_mode::{PgBouncerVersion, PoolMode, PoolModes, has_plain_name};
pub use postgres::{Credentials, PostgresConfFiles, PostgresConfig, PostgresPrograms, PostgresRoles};
pub use problem::{Problem, Problems, Severity, ValueOrigin};
pub use program_arguments::{PostgresTool, ToolArguments};
pub use raft::{RaftConfig, RaftTls};
pub use reference::reference;
pub use rest::{ClusterCertificate, CtlSection, Login, RestApiConfig, ServerTokens, VerifyClient};
pub use role::{RoleSettings, SettingsByRole, SettingsRole};
pub use sample_config::{PLACEHOLDER, Passwords, RunningServer, SampleConfig, SampleInput};
pub use schema::schema;
pub use secret::Secret;
pub use settings_file::SettingsFile;
pub use site::{CrossSite, is_site_name};
pub use slots::{ClusterKind, PermanentSlot, SlotMatcher};
pub use standby::StandbyCluster;
pub use store::{Endpoints, EtcdConfig, StoreConfig};
pub use tags::Tags;
pub use tuning::{HostSize, MemberMemory, MemoryNeed, NO_ARCHIVE};
pub use unreadable_settings::leader_obstacles;
pub use users::{PasswordHash, RestUser, UserRight};
pub use version_features::VersionFeature;
pub use witness::{WitnessConfig, is_witness, load_witness};
pub use write::{yaml, yaml_line};
pub use yaml::yaml_value;
