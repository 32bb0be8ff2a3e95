//! Faults for tests: kills the daemon at a chosen step, or switches the safety checks off. Only
//! test builds contain them (`matriarch_fencing::test_faults`), to show that the tests find the faults.

use std::path::Path;

use crate::DataDirError;

/// Deletes a retired directory and its ticket if the checks are off.
#[cfg(feature = "canary")]
#[allow(clippy::disallowed_methods, reason = "the fault itself, which the harness must find")]
pub fn forget(entry: &Path) -> Result<(), DataDirError> {
    use matriarch_fencing::test_faults::{Safety, lacks};
    match lacks(Safety::Proofs) {
        true => std::fs::remove_dir_all(entry).map_err(super::files("forgetting", entry)),
        false => Ok(()),
    }
}

/// Keeps the retired directory.
#[cfg(not(feature = "canary"))]
#[allow(clippy::unnecessary_wraps, reason = "the other build's can fail")]
pub const fn forget(_entry: &Path) -> Result<(), DataDirError> {
    Ok(())
}

/// Environment variable with the step at which the daemon is killed.
#[cfg(debug_assertions)]
const VARIABLE: &str = "MATRIARCH_TEST_DIES_AT";

/// Kills the daemon if a test chose this step.
#[cfg(debug_assertions)]
pub fn reached(step: &str) {
    if std::env::var(VARIABLE).is_ok_and(|wanted| wanted == step) {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        // The signal may arrive after the call returns.
        loop {
            std::thread::park();
        }
    }
}

/// Does nothing in release builds.
#[cfg(not(debug_assertions))]
pub const fn reached(_step: &str) {}
