//! The magic block, by which Postgres decides whether a library fits it.

use core::ffi::c_int;

use crate::postgres;

/// The oldest and the newest major version that the library is tested with.
const OLDEST: c_int = 13;
const NEWEST: c_int = 19;

/// `Pg_magic_struct` of version 18. Earlier versions have only its first fields.
#[repr(C)]
pub struct Magic {
    length: c_int,
    version: c_int,
    func_max_args: c_int,
    index_max_keys: c_int,
    name_data_length: c_int,
    float8_by_value: c_int,
    abi_extra: [u8; 32],
    name_and_version: [usize; 2],
}

static mut MAGIC: Magic = Magic {
    length: 0,
    version: 0,
    func_max_args: 100,
    index_max_keys: 32,
    name_data_length: 64,
    float8_by_value: 1,
    abi_extra: *b"PostgreSQL\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    name_and_version: [0; 2],
};

/// Returns the block of a standard build of the server's version. For an unknown version it is that of the nearest
/// known one, so Postgres refuses the library and names both versions.
#[unsafe(no_mangle)]
pub extern "C" fn Pg_magic_func() -> *const Magic {
    let major = postgres::major_version().clamp(OLDEST, NEWEST);
    // SAFETY: the process has one thread, and Postgres reads the block only after this call.
    unsafe {
        MAGIC.version = major * 100;
        MAGIC.length = match major {
            ..=14 => 24,
            15..=17 => 56,
            18.. => 72,
        };
    }
    &raw const MAGIC
}
