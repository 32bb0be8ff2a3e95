//! Restricts this process and its children with Landlock (`landlock(7)`), through its three system
//! calls.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use anyhow::bail;
use rustix::io::Errno;

/// The first version that can forbid truncation (Linux 6.2).
const MIN_VERSION: i64 = 3;
const GET_VERSION: libc::c_uint = 1;
const PATH_BENEATH: libc::c_int = 1;

const WRITE_FILE: u64 = 1 << 1;
const REMOVE_DIR: u64 = 1 << 4;
const REMOVE_FILE: u64 = 1 << 5;
const MAKE_ANYTHING: u64 = 0b111_1111 << 6;
const MAKE_BLOCK: u64 = 1 << 11;
const REFER: u64 = 1 << 13;
const TRUNCATE: u64 = 1 << 14;

/// Operations that are allowed only where a rule grants them.
const HANDLED: u64 = WRITE_FILE | REMOVE_DIR | REMOVE_FILE | MAKE_ANYTHING | REFER | TRUNCATE;
/// Operations granted below a directory: all except creating block devices.
pub const FOLDER: u64 = HANDLED & !MAKE_BLOCK;
/// Operations granted on a file.
pub const FILE: u64 = WRITE_FILE | TRUNCATE;

#[repr(C)]
struct RulesetAttr {
    handled_access_fs: u64,
}

#[repr(C, packed)]
struct PathBeneathAttr {
    allowed_access: u64,
    parent_fd: i32,
}

/// The rules to enforce.
#[derive(Debug)]
pub struct Ruleset(OwnedFd);

/// Returns the kernel's version of Landlock.
///
/// # Errors
/// If there is no Landlock, or it cannot forbid truncation.
#[allow(unsafe_code, reason = "no library here offers Landlock")]
pub fn kernel_version() -> anyhow::Result<i64> {
    // SAFETY: with this flag the kernel reads no structure, and expects a null pointer with size 0.
    let version = unsafe {
        libc::syscall(
            libc::SYS_landlock_create_ruleset,
            std::ptr::null::<RulesetAttr>(),
            0_usize,
            GET_VERSION,
        )
    };
    if version < 0 {
        let error = io::Error::last_os_error();
        bail!(
            "this kernel has no Landlock ({error}): it needs CONFIG_SECURITY_LANDLOCK and lsm=landlock,… at boot"
        );
    }
    if version < MIN_VERSION {
        bail!(
            "this kernel's Landlock (version {version}) cannot stop a truncation: it needs Linux 6.2 or newer"
        );
    }
    Ok(version)
}

impl Ruleset {
    /// Creates an empty set of rules, which forbids all handled operations everywhere.
    ///
    /// # Errors
    /// The error of the kernel.
    #[allow(unsafe_code, reason = "no library here offers Landlock")]
    pub fn new() -> io::Result<Self> {
        let attr = RulesetAttr { handled_access_fs: HANDLED };
        // SAFETY: the pointer is to a structure of the given size, which the kernel only reads.
        let fd = unsafe {
            libc::syscall(libc::SYS_landlock_create_ruleset, &raw const attr, size_of::<RulesetAttr>(), 0)
        };
        let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0).ok_or_else(io::Error::last_os_error)?;
        // SAFETY: the kernel has just created this descriptor, and no other code uses it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Allows operations on an open file, or below an open directory.
    ///
    /// # Errors
    /// The error of the kernel.
    #[allow(unsafe_code, reason = "no library here offers Landlock")]
    pub fn grant(&self, open: &OwnedFd, access: u64) -> io::Result<()> {
        let attr = PathBeneathAttr { allowed_access: access, parent_fd: open.as_raw_fd() };
        let fd = self.0.as_raw_fd();
        // SAFETY: the structure has the kernel's layout, is valid during the call and is only
        // read. Both descriptors are open.
        let done =
            unsafe { libc::syscall(libc::SYS_landlock_add_rule, fd, PATH_BENEATH, &raw const attr, 0) };
        if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Enforces the rules permanently. Other users than root can then no longer gain privileges,
    /// for example with `sudo`.
    ///
    /// # Errors
    /// The error of the kernel.
    pub fn enforce(&self) -> io::Result<()> {
        match self.restrict() {
            Err(error) if error.raw_os_error() == Some(Errno::PERM.raw_os_error()) => {
                rustix::thread::set_no_new_privs(true)?;
                self.restrict()
            }
            done => done,
        }
    }

    #[allow(unsafe_code, reason = "no library here offers Landlock")]
    fn restrict(&self) -> io::Result<()> {
        // SAFETY: the call takes an open descriptor and no memory.
        let done = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, self.0.as_raw_fd(), 0) };
        if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}
