//! Operator requests, the pause mode, and the rules while a job runs.

pub(crate) mod paused;
pub(crate) mod requests;
pub(crate) mod restart_in_pause;
pub(crate) mod running_job;
