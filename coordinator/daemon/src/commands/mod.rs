//! The subcommands of `matriarch`, except for the daemon.

pub(crate) mod check;
pub(crate) mod doctor;
pub(crate) mod generate_config;
pub(crate) mod witness;
