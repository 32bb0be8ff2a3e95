//! Watches for people what no decision depends on: waiting sessions, a cluster without writes, a primary without a
//! daemon, and the maintenance window. It runs beside the main loop, so it never delays a failover.

mod access_rules;
pub(crate) mod activity;
mod maintenance;
mod outage;
mod sessions;
mod stray_primary;

pub use self::access_rules::AccessRules;
pub use self::maintenance::Maintenance;
pub use self::outage::Outages;
pub use self::sessions::Sessions;
pub use self::stray_primary::StrayPrimaries;
