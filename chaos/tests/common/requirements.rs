//! Fails a test if this machine lacks something that the tests cannot install.

use std::fmt::Display;

/// Returns what was found. Otherwise the test fails with the error, which says what to install.
///
/// `name` is the name for `MATRIARCH_SKIP`. The test needs `#[cfg_attr(skip = "NAME", ignore = "MATRIARCH_SKIP")]`.
#[track_caller]
pub fn require<T>(name: &str, found: Result<T, impl Display>) -> T {
    match found {
        Ok(found) => found,
        Err(why) => panic!("{why:#}\nTo ignore the tests that need this, add {name} to MATRIARCH_SKIP."),
    }
}
