//! Filters the system calls of a scratch server that Landlock does not cover (`seccomp(2)`).

use std::collections::BTreeMap;

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};

/// `fchmodat2`, `setxattrat`, `removexattrat` and `file_setattr`. New calls have the same number on all architectures.
const NEW_ATTRIBUTE_CALLS: [i64; 4] = [452, 463, 466, 469];
/// The calls that change the mode, the owner or the access list of a file.
const ATTRIBUTE_CALLS: [i64; 10] = [
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_fsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
    libc::SYS_fremovexattr,
];
#[cfg(target_arch = "x86_64")]
const OLD_ATTRIBUTE_CALLS: [i64; 3] = [libc::SYS_chmod, libc::SYS_chown, libc::SYS_lchown];
#[cfg(not(target_arch = "x86_64"))]
const OLD_ATTRIBUTE_CALLS: [i64; 0] = [];
/// The calls that can act on another process, each with an argument and its value that names the caller.
const PROCESS_CALLS: [(i64, u8, u64); 9] = [
    (libc::SYS_prlimit64, 0, 0),
    (libc::SYS_setpriority, 0, 0),
    (libc::SYS_setpriority, 1, 0),
    (libc::SYS_ioprio_set, 0, 1),
    (libc::SYS_ioprio_set, 1, 0),
    (libc::SYS_sched_setaffinity, 0, 0),
    (libc::SYS_sched_setscheduler, 0, 0),
    (libc::SYS_sched_setparam, 0, 0),
    (libc::SYS_sched_setattr, 0, 0),
];
/// With this bit, a number names the same call of the x32 ABI.
const X32: i64 = 0x4000_0000;

/// Returns the filters. Without `has_clients`, the program connects to no socket at all. There are none on an
/// architecture other than x86-64, ARM64 and RISC-V.
pub(crate) fn filters(has_clients: bool) -> Result<Vec<BpfProgram>, BackendError> {
    let Ok(architecture) = TargetArch::try_from(std::env::consts::ARCH) else { return Ok(Vec::new()) };
    let filter = |mut calls: BTreeMap<i64, Vec<SeccompRule>>, error: i32| {
        calls.extend(calls.clone().into_iter().map(|(call, rules)| (call | X32, rules)));
        let action = SeccompAction::Errno(error.unsigned_abs());
        BpfProgram::try_from(SeccompFilter::new(calls, SeccompAction::Allow, action, architecture)?)
    };
    // A filter does not see what a ring does.
    let mut refused = BTreeMap::from([(libc::SYS_io_uring_setup, Vec::new())]);
    for (call, argument, own) in PROCESS_CALLS {
        let is_other = SeccompCondition::new(argument, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, own)?;
        refused.entry(call).or_default().push(SeccompRule::new(vec![is_other])?);
    }
    if !has_clients {
        refused.insert(libc::SYS_connect, Vec::new());
    }
    // These report success and do nothing. A filter cannot see the path, and Postgres sets the mode of its socket.
    let ignored = ATTRIBUTE_CALLS.into_iter().chain(OLD_ATTRIBUTE_CALLS).chain(NEW_ATTRIBUTE_CALLS);
    Ok(vec![filter(refused, libc::EPERM)?, filter(ignored.map(|call| (call, Vec::new())).collect(), 0)?])
}
