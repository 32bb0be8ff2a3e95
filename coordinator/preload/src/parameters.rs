//! The parameters by which the daemon and the library tell each other about the start.

use core::ptr::{null, null_mut};

use crate::postgres::{self, PGC_INTERNAL, PGC_POSTMASTER, PGC_S_ARGV};

static mut IS_LOADED: bool = true;

/// Defines `matriarch.library_loaded`, and gives `shared_preload_libraries` the operator's value back.
///
/// The daemon adds this library on the command line. If the value stayed different from that in the files, each reload
/// would log an error and ask for a restart.
pub fn init() {
    // SAFETY: the texts and the variable last as long as the process.
    unsafe {
        postgres::DefineCustomBoolVariable(
            c"matriarch.library_loaded".as_ptr(),
            c"Shows that the server has loaded the library of matriarch.".as_ptr(),
            null(),
            &raw mut IS_LOADED,
            true,
            PGC_INTERNAL,
            0,
            null_mut(),
            null_mut(),
            null_mut(),
        );
    }
    postgres::with_parameter(c"matriarch.other_libraries", |others| {
        let name = c"shared_preload_libraries";
        // SAFETY: both are C strings. Postgres loads the remaining libraries from its own copy of the list.
        unsafe { postgres::SetConfigOption(name.as_ptr(), others.as_ptr(), PGC_POSTMASTER, PGC_S_ARGV) }
    });
}
