//! The functions of the C library that are used, as they are on Linux for x86-64 and ARM64.

use core::ffi::{CStr, c_char, c_int, c_long, c_void};
use core::sync::atomic::AtomicU32;

pub const SIGINT: c_int = 2;
pub const SIG_BLOCK: c_int = 0;
pub const SIG_UNBLOCK: c_int = 1;
const CLOCK_BOOTTIME: c_int = 7;
const FUTEX_WAIT: c_int = 0;
const FUTEX_WAKE: c_int = 1;
const SYS_FUTEX: c_long = if cfg!(target_arch = "x86_64") { 202 } else { 98 };
const O_RDWR: c_int = 2;
const O_NONBLOCK: c_int = 0x800;
const O_NOFOLLOW: c_int = if cfg!(target_arch = "x86_64") { 0x2_0000 } else { 0x8000 };
const AT_EMPTY_PATH: c_int = 0x1000;
const STATX_BASIC_STATS: u32 = 0x7ff;
const POLLRDHUP: i16 = 0x2000;
const PROT_READ: c_int = 1;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 1;
const MAP_FIXED: c_int = 0x10;

/// `struct timespec`.
#[repr(C)]
struct Timespec {
    seconds: u64,
    nanoseconds: u64,
}

/// `struct statx`, which is the same on all processors.
#[repr(C)]
#[derive(Default)]
struct FileStatus {
    before_links: [u32; 4],
    links: u32,
    owner: u32,
    before_size: [u64; 2],
    size: u64,
    rest: [u64; 26],
}

/// `struct pollfd`.
#[repr(C)]
struct Polled {
    file: c_int,
    events: i16,
    seen: i16,
}

/// `sigset_t`. Signal `n` is bit `n - 1`.
#[repr(C)]
pub struct SignalSet(pub [u64; 16]);

#[link(name = "c")]
unsafe extern "C" {
    #[cfg(panic = "abort")]
    pub safe fn abort() -> !;
    pub safe fn sigprocmask(how: c_int, set: &SignalSet, before: Option<&mut SignalSet>) -> c_int;
    safe fn clock_gettime(clock: c_int, time: &mut Timespec) -> c_int;
    safe fn geteuid() -> u32;
    safe fn getpagesize() -> u32;
    fn poll(files: &mut Polled, count: u64, milliseconds: c_int) -> c_int;
    fn mprotect(at: *mut c_void, length: usize, access: c_int) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn close(file: c_int) -> c_int;
    fn statx(file: c_int, path: *const c_char, flags: c_int, mask: u32, status: &mut FileStatus) -> c_int;
    fn mmap(
        at: *mut c_void,
        length: usize,
        access: c_int,
        flags: c_int,
        file: c_int,
        offset: c_long,
    ) -> *mut c_void;
}

/// Returns `CLOCK_BOOTTIME` in nanoseconds.
pub fn boot_time() -> u64 {
    let mut now = Timespec { seconds: 0, nanoseconds: 0 };
    clock_gettime(CLOCK_BOOTTIME, &mut now);
    now.seconds * 1_000_000_000 + now.nanoseconds
}

/// Wakes all processes that wait for this futex.
pub fn wake_all(futex: &AtomicU32) {
    // SAFETY: the address is that of a futex.
    unsafe { syscall(SYS_FUTEX, futex.as_ptr(), FUTEX_WAKE, c_int::MAX) };
}

/// Waits while the futex has this value, for less than a second. Returns false if it still has.
pub fn wait_for_change(futex: &AtomicU32, value: u32, nanoseconds: u64) -> bool {
    let limit = Timespec { seconds: 0, nanoseconds };
    // SAFETY: the addresses are those of a futex and of a time.
    unsafe { syscall(SYS_FUTEX, futex.as_ptr(), FUTEX_WAIT, value, &raw const limit) };
    futex.load(core::sync::atomic::Ordering::SeqCst) != value
}

/// Returns true if the other side has closed this socket.
pub fn is_closed_by_peer(file: c_int) -> bool {
    // SAFETY: there is one entry.
    unsafe { poll(&mut Polled { file, events: POLLRDHUP, seen: 0 }, 1, 0) > 0 }
}

/// Writes a field of a constant table. Returns false if the system forbids that.
///
/// # Safety
/// `field` is in `table`, and within one page.
pub unsafe fn overwrite_constant<E, T>(table: *mut [E], field: *mut T, value: T) -> bool {
    let size = getpagesize() as usize;
    let page = field.cast::<c_void>().map_addr(|at| at & !(size - 1));
    // SAFETY: the page is mapped. It stays writable if it may also have variables.
    unsafe {
        if mprotect(page, size, PROT_READ_WRITE) != 0 {
            return false;
        }
        field.write_volatile(value);
        if table.addr() <= page.addr() && page.addr() + size <= table.addr() + table.len() * size_of::<E>() {
            mprotect(page, size, PROT_READ);
        }
    }
    true
}

/// Maps a `T` at the start of a file, unless another user may have put that file there.
///
/// # Safety
/// `at` is null, or an earlier result. The new mapping then replaces that one.
pub unsafe fn map_own_file<T>(path: &CStr, at: *mut T) -> Option<*mut T> {
    // SAFETY: the path is a C string.
    let file = unsafe { open(path.as_ptr(), O_RDWR | O_NOFOLLOW | O_NONBLOCK) };
    if file < 0 {
        return None;
    }
    let mut status = FileStatus::default();
    let flags = if at.is_null() { MAP_SHARED } else { MAP_SHARED | MAP_FIXED };
    // SAFETY: the file is open until the last call, and the mapping is not longer than the file.
    unsafe {
        let is_own = statx(file, c"".as_ptr(), AT_EMPTY_PATH, STATX_BASIC_STATS, &mut status) == 0
            && (status.owner, status.links) == (geteuid(), 1)
            && status.size >= size_of::<T>() as u64;
        let mapped = is_own.then(|| mmap(at.cast(), size_of::<T>(), PROT_READ_WRITE, flags, file, 0));
        close(file);
        mapped.filter(|address| address.addr() != usize::MAX).map(<*mut c_void>::cast)
    }
}
