//! Maps the page that the daemon shares with this server (`lease_page.rs`).

use core::ffi::{CStr, c_char};
use core::ptr::{null, null_mut};
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicPtr};

use crate::lease_page::LeasePage;
use crate::libc;
use crate::postgres::{self, PGC_POSTMASTER};

/// The value of `matriarch.read_lease_file`.
static mut FILE: *const c_char = null();
/// The mapping of that file, or null.
static PAGE: AtomicPtr<LeasePage> = AtomicPtr::new(null_mut());
/// True if this process has looked for the file itself. Until then it has the mapping of the postmaster.
static HAS_LOOKED: AtomicBool = AtomicBool::new(false);

/// Defines the parameter, and maps the file. So each process has a page, even if the file is deleted.
pub fn init() {
    // SAFETY: the texts and the variable last as long as the process.
    unsafe {
        postgres::DefineCustomStringVariable(
            c"matriarch.read_lease_file".as_ptr(),
            c"The file in which matriarch renews the read lease.".as_ptr(),
            null(),
            &raw mut FILE,
            c"".as_ptr(),
            PGC_POSTMASTER,
            0,
            null_mut(),
            null_mut(),
            null_mut(),
        );
    }
    map_file();
}

/// Returns the page. `None` if no daemon has made the file.
pub fn get() -> Option<&'static LeasePage> {
    if !HAS_LOOKED.swap(true, Relaxed) || PAGE.load(Relaxed).is_null() {
        map_file();
    }
    // SAFETY: every bit pattern is a page, and the address stays mapped.
    unsafe { PAGE.load(Relaxed).as_ref() }
}

/// Maps the file, in place of the last mapping if there is one. After a failure that mapping stays.
pub fn map_file() {
    // SAFETY: Postgres has set the variable to a C string, and never changes it in a running server.
    let file = unsafe { CStr::from_ptr(FILE) };
    // SAFETY: the address is null or that of the last mapping.
    if let Some(page) = unsafe { libc::map_own_file(file, PAGE.load(Relaxed)) } {
        PAGE.store(page, Relaxed);
    }
}
