//! Lets the kernel keep a program from the files and the servers of this host (`landlock(7)`, `seccomp(2)`), and shows
//! it other directories in place of some (`mount_namespaces(7)`).

use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use landlock::{
    ABI, AccessFs, AccessNet, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _, RulesetCreated,
    RulesetCreatedAttr as _, RulesetError, Scope, path_beneath_rules,
};
use rustix::fs::{Mode, OFlags};

use crate::system_calls;

/// Files that each program may write. A backend resets its `oom_score_adj` in `/proc`.
const ALWAYS_WRITABLE: [&str; 3] = ["/dev/null", "/dev/zero", "/proc"];

/// What a program and its children may reach, also through symbolic links. They cannot gain privileges either, as with
/// `sudo`. The kernel enforces what it can: files since Linux 5.13, TCP since 6.7, signals since 6.12, and Unix sockets
/// since 7.1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The only directories in which it may write, create or remove files.
    pub own: Vec<PathBuf>,
    /// What else it can reach.
    pub reach: Reach,
}

/// What a program in a sandbox can reach outside its own directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// It may read each file, and use the network. For a program that runs no function of a database user, such as
    /// one that fetches a backup or WAL.
    Everything,
    /// It can neither signal a process nor change its limits, and changes the mode of no file. For a server that may
    /// call the functions of any database user.
    Scratch {
        /// The files and directories that it cannot read.
        hidden: Vec<PathBuf>,
        /// True if it may connect to the sockets in its own directories, as `pg_upgrade` does. Before Linux 7.1, it
        /// then reaches all other Unix sockets too, so a server must never have this.
        has_clients: bool,
    },
}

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

/// Keeps this thread, and each program that it starts, from connecting to any socket.
///
/// # Errors
/// If the kernel refuses the filter.
pub fn forbid_connections() -> io::Result<()> {
    let filters = system_calls::filters(false).map_err(io::Error::other)?;
    filters.iter().try_for_each(|filter| seccompiler::apply_filter(filter)).map_err(io::Error::other)
}

/// Puts the program into the sandbox. Without [Landlock](is_available), only system calls are forbidden.
///
/// # Errors
/// If the kernel refuses the rules.
#[allow(unsafe_code, reason = "std has no way to restrict only the child")]
pub(crate) fn confine(command: &mut Command, sandbox: &Sandbox) -> io::Result<()> {
    let mut rules = Some(rules(sandbox).map_err(io::Error::other)?);
    let filters = match sandbox.reach {
        Reach::Everything => Vec::new(),
        Reach::Scratch { has_clients, .. } => system_calls::filters(has_clients).map_err(io::Error::other)?,
    };
    // SAFETY: the closure runs after fork, where only async-signal-safe calls are allowed. It only makes
    // system calls, allocates nothing and takes no lock.
    unsafe {
        command.pre_exec(move || {
            let is_confined = matches!(rules.take().map(RulesetCreated::restrict_self), Some(Ok(_)))
                && filters.iter().all(|filter| seccompiler::apply_filter(filter).is_ok());
            if is_confined { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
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

fn rules(sandbox: &Sandbox) -> Result<RulesetCreated, RulesetError> {
    let mut guarded = AccessFs::from_write(ABI::V3);
    let (mut ruleset, mut readable) = (Ruleset::default(), Vec::new());
    if let Reach::Scratch { hidden, .. } = &sandbox.reach {
        guarded |= AccessFs::ReadFile | AccessFs::ResolveUnix;
        ruleset = ruleset
            .handle_access(AccessNet::ConnectTcp | AccessNet::BindTcp)?
            .scope(Scope::Signal | Scope::AbstractUnixSocket)?;
        let hidden: Vec<PathBuf> = hidden.iter().filter_map(|path| path.canonicalize().ok()).collect();
        list_all_but(Path::new("/"), &hidden, &mut readable);
    }
    ruleset
        .handle_access(guarded)?
        .create()?
        .add_rules(path_beneath_rules(&sandbox.own, guarded))?
        .add_rules(path_beneath_rules(readable, AccessFs::ReadFile))?
        .add_rules(path_beneath_rules(ALWAYS_WRITABLE, AccessFs::WriteFile | AccessFs::Truncate))
}

/// Lists the largest parts of the tree at `path` that contain nothing hidden, because Landlock can only allow. A link
/// is left out: its rule would be one for its target.
fn list_all_but(path: &Path, hidden: &[PathBuf], found: &mut Vec<PathBuf>) {
    if !hidden.iter().any(|one| one.starts_with(path)) {
        found.push(path.to_owned());
    } else if !hidden.iter().any(|one| one == path) {
        for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
                list_all_but(&entry.path(), hidden, found);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::program::Program;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_confined_program_changes_only_its_own_directory() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(other.path().join("kept"), "rows").unwrap();
        let script = "echo a > mine && ln -s \"$0\" link && cat link/kept > /dev/null || exit 1; \
                      echo b > link/kept; touch link/new; rm link/kept; exit 0";
        let program = Program::new("sh").args(["-c", script]).arg(other.path()).in_dir(own.path());
        let sandbox = Sandbox { own: vec![own.path().to_owned()], reach: Reach::Everything };
        program.in_sandbox(sandbox).succeed(TIMEOUT).await.unwrap();
        assert_eq!(std::fs::read_to_string(other.path().join("kept")).unwrap(), "rows");
        assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 1);
        std::fs::write(other.path().join("kept"), "this process is not confined").unwrap();
    }

    #[tokio::test]
    async fn a_scratch_server_reads_no_hidden_file_and_reaches_no_server() {
        let dir = tempfile::tempdir().unwrap();
        let (secrets, own) = (dir.path().join("secrets"), dir.path().join("secrets/copy"));
        std::fs::create_dir_all(&own).unwrap();
        for file in ["open", "secrets/key", "secrets/copy/rows"] {
            std::fs::write(dir.path().join(file), "text").unwrap();
        }
        std::os::unix::fs::symlink(&secrets, dir.path().join("link")).unwrap();
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = format!(": < /dev/tcp/127.0.0.1/{}", server.local_addr().unwrap().port());
        let succeeds = async |script: &str, reach: &Reach| {
            let sandbox = Sandbox { own: vec![own.clone()], reach: reach.clone() };
            let program = Program::new("bash").args(["-c", script]).in_dir(dir.path());
            program.in_sandbox(sandbox).succeed(TIMEOUT).await.is_ok()
        };
        let closed = Reach::Scratch { hidden: vec![secrets.clone()], has_clients: true };
        assert!(succeeds("cat open secrets/copy/rows", &closed).await);
        let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
        let guards_tcp = required.handle_access(AccessNet::ConnectTcp).is_ok();
        for script in ["cat secrets/key", "cat link/key"].into_iter().chain(guards_tcp.then_some(&*connect)) {
            assert!(succeeds(script, &Reach::Everything).await, "{script}");
            assert!(!succeeds(script, &closed).await, "{script}");
        }
    }

    #[tokio::test]
    async fn a_scratch_server_changes_no_mode_and_no_limit_of_another_process() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let before = file.as_file().metadata().unwrap();
        let run = async |script: &str| {
            let reach = Reach::Scratch { hidden: Vec::new(), has_clients: false };
            let program = Program::new("bash").args(["-c", script]).arg(file.path());
            program.in_sandbox(Sandbox { own: Vec::new(), reach }).succeed(TIMEOUT).await
        };
        // Postgres does not start if it cannot set the mode of its socket.
        run("chmod 644 \"$0\" && ulimit -n 100").await.unwrap();
        assert_eq!(file.as_file().metadata().unwrap().permissions(), before.permissions());
        for script in ["prlimit --core=0: --pid $PPID", "renice -n 0 -p $PPID", ": > /dev/udp/127.0.0.1/9"] {
            assert!(run(script).await.is_err(), "{script}");
        }
    }
}
