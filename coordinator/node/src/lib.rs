//! What keeps one primary: the main loop, the lease, the local server and the jobs. `matriarch_core` makes the
//! decisions.

mod instance;
pub mod jobs;
pub mod keyring;
pub mod lease;
pub mod node;
pub mod recorder;
pub mod store;
#[cfg(test)]
mod tests;
mod upgrade;
