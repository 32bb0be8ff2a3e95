//! Keeps root's rights from the programs that `matriarch` starts.
//!
//! A node's file, an invitation and a repository name programs and their arguments. A user who can write those must
//! not become root. So every program is made by [`command`], and `chaos/tests/tidy.rs` refuses other ways.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

/// The ID of the user `nobody`, and of its group.
const NOBODY: u32 = 65534;

/// Only `main` sets it, because the tests of the libraries run as root with private files.
static IS_WITHHELD: AtomicBool = AtomicBool::new(false);

/// From now on, no program of [`command`] runs as root.
pub fn withhold_from_programs() {
    IS_WITHHELD.store(true, Ordering::Relaxed);
}

/// Returns the command for a program. If this thread is root, the program runs as `nobody`, or does not start.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    if IS_WITHHELD.load(Ordering::Relaxed) && rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
}

/// Returns the command for `systemctl`, which keeps root's rights.
pub(crate) fn systemctl() -> Command {
    Command::new("systemctl")
}
