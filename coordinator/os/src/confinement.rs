//! Lets the kernel forbid that a program changes files outside some directories (`landlock(7)`), and
//! shows it other directories in place of some (`mount_namespaces(7)`).

use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _, RulesetCreated,
    RulesetCreatedAttr as _, RulesetError, path_beneath_rules,
};
use rustix::fs::{Mode, OFlags};

/// Files that each program may write. A backend resets its `oom_score_adj` in `/proc`.
const ALWAYS_WRITABLE: [&str; 3] = ["/dev/null", "/dev/zero", "/proc"];

/// Returns true if the kernel can confine a program: Linux 5.13 or newer, with Landlock enabled.
pub fn is_available() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    required.handle_access(AccessFs::from_write(ABI::V1)).and_then(Ruleset::create).is_ok()
}

/// Returns true if a confined program can link a file into another directory. Linux 5.13 to 5.18 forbids that.
pub fn allows_links() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    !is_available() || required.handle_access(AccessFs::Refer).and_then(Ruleset::create).is_ok()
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

/// Mounts the first directory of each pair over the second one, for the program and its children only. The
/// program does not start if the kernel allows no user namespace.
///
/// # Errors
/// If a path contains a zero byte.
#[allow(unsafe_code, reason = "std has no way to give only the child a namespace")]
pub(crate) fn mount_over(command: &mut Command, mounts: &[(PathBuf, PathBuf)]) -> io::Result<()> {
    let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let pairs = mounts.iter().map(|(directory, place)| Ok((text(directory)?, text(place)?)));
    let pairs: Vec<(CString, CString)> = pairs.collect::<io::Result<_>>()?;
    let ids = [rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()];
    let [user, group] = ids.map(|id| format!("{id} {id} 1"));
    let check = |status: libc::c_int| if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    let write = |file: &CStr, text: &str| {
        let file = rustix::fs::open(file, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::write(file, text.as_bytes())
    };
    // SAFETY: the closure runs after fork, where only async-signal-safe calls are allowed. It only makes
    // system calls, with strings that it owns.
    unsafe {
        command.pre_exec(move || {
            // Otherwise root owns the files in /proc/self.
            rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
            check(libc::unshare(libc::CLONE_NEWUSER | libc::CLONE_NEWNS))?;
            write(c"/proc/self/setgroups", "deny")?;
            write(c"/proc/self/uid_map", &user)?;
            write(c"/proc/self/gid_map", &group)?;
            pairs.iter().try_for_each(|(directory, place)| {
                let none = std::ptr::null();
                check(libc::mount(directory.as_ptr(), place.as_ptr(), none, libc::MS_BIND, none.cast()))
            })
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
