//! The REST API of a node: types, server and client. Also used by the command line.

pub mod access;
pub mod activity;
mod admission;
pub mod audit;
pub mod backups;
mod body;
pub mod call;
pub mod change;
pub mod client;
pub mod command;
mod connection_limit;
pub mod documents;
mod failed_logins;
pub mod get;
pub mod health;
pub mod identity;
pub mod invitations;
mod json_format;
pub mod lenient;
mod listen;
pub mod member_list;
pub mod metrics;
mod openapi;
pub mod overview;
mod password_queue;
mod private_key;
pub mod problem;
mod proxies;
pub mod recording;
pub mod replay_lag;
mod response;
mod router;
pub mod routes;
pub mod sealing;
pub mod server;
mod signature;
pub mod sites;
mod state;
pub mod statistics;
pub mod status;
pub mod status_page;
pub mod tls;
pub mod user_time;
pub mod verdict;
pub mod wall_clock;

pub use change::check::protects;

/// The Patroni version that this node reports. Patroni members use it to choose their behaviour.
pub const PATRONI_VERSION: &str = "4.1.5";

/// Header of the answer to a leader that cannot reach the store. With it, a matriarch member
/// promises not to become leader for now. It contains epoch, number and milliseconds of the
/// leader's request.
pub const PROMISE: &str = "matriarch-promise";

/// The version of matriarch.
pub const MATRIARCH_VERSION: &str = env!("CARGO_PKG_VERSION");
