//! Lets a cluster know its standby clusters, so that it takes no writes beside one that has replaced it
//! (docs/src/design.md#followers).

mod announcement;
mod watch;

pub use self::announcement::Announcer;
pub use self::watch::FollowerWatch;
