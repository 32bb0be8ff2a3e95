//! Lets the kernel forbid that a program changes files outside some directories (`landlock(7)`).

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _, RulesetCreated,
    RulesetCreatedAttr as _, RulesetError, path_beneath_rules,
};

/// Files that each program may write. A backend resets its `oom_score_adj` in `/proc`.
const ALWAYS_WRITABLE: [&str; 3] = ["/dev/null", "/dev/zero", "/proc"];

/// Returns true if the kernel can confine a program: Linux 5.13 or newer, with Landlock enabled.
pub fn is_available() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    required.handle_access(AccessFs::from_write(ABI::V1)).and_then(Ruleset::create).is_ok()
}

/// Forbids the program and its children to write, create or remove files outside these directories,
/// also through symbolic links. They cannot gain privileges either, as with `sudo`. Without
/// [Landlock](is_available), nothing is forbidden.
///
/// # Errors
/// If the kernel refuses the rules.
#[allow(unsafe_code, reason = "std has no way to restrict only the child")]
pub(crate) fn confine(command: &mut Command, writable: &[PathBuf]) -> io::Result<()> {
    let mut rules = Some(rules(writable).map_err(io::Error::other)?);
    // SAFETY: the closure runs after fork, where only async-signal-safe calls are allowed. It makes
    // three system calls, allocates nothing and takes no lock.
    unsafe {
        command.pre_exec(move || match rules.take().map(RulesetCreated::restrict_self) {
            Some(Ok(_)) => Ok(()),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        });
    }
    Ok(())
}

fn rules(writable: &[PathBuf]) -> Result<RulesetCreated, RulesetError> {
    let changes = AccessFs::from_write(ABI::V3);
    Ruleset::default()
        .handle_access(changes)?
        .create()?
        .add_rules(path_beneath_rules(writable, changes))?
        .add_rules(path_beneath_rules(ALWAYS_WRITABLE, AccessFs::WriteFile | AccessFs::Truncate))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::program::Program;

    #[tokio::test]
    async fn a_confined_program_changes_only_its_own_directory() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(other.path().join("kept"), "rows").unwrap();
        let script = "echo a > mine && ln -s \"$0\" link && cat link/kept > /dev/null || exit 1; \
                      echo b > link/kept; touch link/new; rm link/kept; exit 0";
        let program = Program::new("sh").args(["-c", script]).arg(other.path()).in_dir(own.path());
        program.writing_only_in([own.path().to_owned()]).succeed(Duration::from_secs(60)).await.unwrap();
        assert_eq!(std::fs::read_to_string(other.path().join("kept")).unwrap(), "rows");
        assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 1);
        std::fs::write(other.path().join("kept"), "this process is not confined").unwrap();
    }
}
