//! Switches off one safety function in test builds, so that the test harness can prove that it
//! notices.
//!
//! This needs the feature `canary` and an unoptimised build. An environment variable selects the
//! function. Without it, such a build only prints a warning. All other builds always have all
//! safety functions.

#[cfg(all(feature = "canary", not(debug_assertions)))]
compile_error!(
    "the feature canary switches safeties off: it is for the harness's own tests, never for a release"
);

/// The environment variable of the test harness.
#[cfg(feature = "canary")]
const VARIABLE: &str = "MATRIARCH_CANARY";

/// The safety functions that can be switched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Safety {
    /// The fencer kills the instance at the deadline.
    Fencer,
    /// Commits wait for synchronous standbys.
    Gate,
    /// A data directory is removed only with evidence, and is kept in the quarantine.
    Proofs,
    /// Statements on a primary wait for the read lease.
    ReadLease,
}

/// Returns true if this function is switched off.
#[cfg(feature = "canary")]
pub fn lacks(safety: Safety) -> bool {
    let name = match safety {
        Safety::Fencer => "fencer",
        Safety::Gate => "gate",
        Safety::Proofs => "proofs",
        Safety::ReadLease => "read-lease",
    };
    std::env::var(VARIABLE).is_ok_and(|chosen| chosen == name)
}

/// Always returns false.
#[cfg(not(feature = "canary"))]
pub const fn lacks(_safety: Safety) -> bool {
    false
}

/// The environment variable for child programs, so that they switch off the same function.
#[cfg(feature = "canary")]
pub fn chosen() -> Option<(&'static str, String)> {
    std::env::var(VARIABLE).ok().map(|chosen| (VARIABLE, chosen))
}

/// Always returns `None`.
#[cfg(not(feature = "canary"))]
pub const fn chosen() -> Option<(&'static str, String)> {
    None
}

/// The warning at the start.
pub fn warning() -> Option<String> {
    if !cfg!(feature = "canary") {
        return None;
    }
    let off = chosen().map_or_else(|| "none just now".to_owned(), |(_, chosen)| chosen);
    Some(format!(
        "THIS IS A CANARY BUILD, IN WHICH SAFETIES CAN BE SWITCHED OFF ({off}): IT LOSES DATA. Install a release instead"
    ))
}
