//! The symbols of Postgres that are used. Each is the same in versions 13 to 19, unless its comment says otherwise.
//! Check all of them against the headers before a version is added to `magic::NEWEST`.

use core::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU8, AtomicU32, AtomicU64};

/// A pointer to a structure of Postgres. Its fields differ between versions, so it is only passed on.
pub type Opaque = *mut c_void;

/// Values of `XactEvent`.
pub const XACT_EVENT_COMMIT: c_uint = 0;
pub const XACT_EVENT_ABORT: c_uint = 2;
pub const XACT_EVENT_PREPARE: c_uint = 4;
pub const XACT_EVENT_PRE_COMMIT: c_uint = 5;
pub const XACT_EVENT_PRE_PREPARE: c_uint = 7;

/// Values of `GucContext`.
pub const PGC_INTERNAL: c_uint = 0;
pub const PGC_POSTMASTER: c_uint = 1;
pub const PGC_USERSET: c_uint = 6;
/// Values of `GucSource`: the command line, and the server's own code.
pub const PGC_S_ARGV: c_uint = 4;
pub const PGC_S_OVERRIDE: c_uint = 10;
/// The lowest value of `SyncCommitLevel` that waits for a standby.
pub const SYNCHRONOUS_COMMIT_REMOTE_WRITE: c_int = 2;

/// `ProcessUtility_hook_type` of version 13.
pub type ProcessUtility13 = unsafe extern "C" fn(Opaque, Opaque, c_uint, Opaque, Opaque, Opaque, Opaque);
/// `ProcessUtility_hook_type` of later versions.
pub type ProcessUtility = unsafe extern "C" fn(Opaque, Opaque, bool, c_uint, Opaque, Opaque, Opaque, Opaque);

/// `ExecutorCheckPerms_hook_type`. It has two arguments before version 16, and three since. Each is in a register, so
/// three words can be passed on in both cases.
pub type CheckPermissions = unsafe extern "C" fn(usize, usize, usize) -> bool;

/// `object_access_hook_type`: the kind of access, the catalog, the object, its column, and an argument.
pub type ObjectAccess = unsafe extern "C" fn(c_uint, u32, u32, c_int, Opaque);
/// A value of `ObjectAccessType`.
pub const OAT_FUNCTION_EXECUTE: c_uint = 4;
/// The OIDs of built-in functions.
pub const F_LO_OPEN: u32 = 952;
pub const F_LOREAD: u32 = 954;
pub const F_GET_CHANGES: u32 = 3782;
pub const F_GET_BINARY_CHANGES: u32 = 3783;
pub const F_PEEK_CHANGES: u32 = 3784;
pub const F_PEEK_BINARY_CHANGES: u32 = 3785;
pub const F_SLOT_ADVANCE: u32 = 3878;

/// The value of an argument or of a result.
pub type Datum = u64;
/// `PGFunction`.
pub type Function = unsafe extern "C" fn(*mut Call) -> Datum;

/// `FmgrBuiltin`.
#[repr(C)]
pub struct Builtin {
    pub oid: u32,
    flags: u32,
    name: *const c_char,
    pub function: Function,
}

/// `NullableDatum`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Nullable {
    pub value: Datum,
    pub is_null: bool,
}

/// The start of `FunctionCallInfoBaseData`, for a function that decodes a slot.
#[repr(C)]
pub struct Call {
    before_arguments: [u64; 4],
    slot: Nullable,
    pub upto_lsn: Nullable,
}

/// The start of `WalSndCtlData`: what the synchronous standbys have confirmed.
#[repr(C)]
pub struct WalSenders {
    queues: [AtomicU64; 6],
    written: AtomicU64,
    pub flushed: AtomicU64,
    applied: AtomicU64,
    /// `sync_standbys_status`, which is 0 until the checkpointer has set it. Before, `sync_standbys_defined`.
    pub status: AtomicU8,
}
/// A bit of that status.
pub const SYNC_STANDBY_DEFINED: u8 = 2;

/// Arguments of `WaitLatch`.
const WL_TIMEOUT: c_int = 8;
const WL_EXIT_ON_PM_DEATH: c_int = 32;
const PG_WAIT_EXTENSION: u32 = 0x0700_0000;

/// `emit_log_hook_type`.
pub type EmitLog = unsafe extern "C" fn(Opaque);

/// `PQcommMethods`: the functions that send messages to the client.
#[repr(C)]
pub struct CommMethods {
    pub before: [Opaque; 4],
    pub putmessage: unsafe extern "C" fn(c_char, *const u8, usize) -> c_int,
    pub putmessage_noblock: unsafe extern "C" fn(c_char, *const u8, usize),
    pub only_in_13: [Opaque; 2],
}

// A process of Postgres has one thread. The variables are atomic because its signal handlers write some of them.
unsafe extern "C" {
    pub safe static InterruptPending: AtomicI32;
    pub safe static QueryCancelPending: AtomicI32;
    pub safe static ProcDiePending: AtomicI32;
    pub safe static InterruptHoldoffCount: AtomicU32;
    /// Not null in a process that has a client.
    pub safe static MyProcPort: AtomicPtr<c_void>;
    pub safe static am_walsender: AtomicBool;
    pub safe static am_db_walsender: AtomicBool;
    pub safe static PqCommMethods: AtomicPtr<CommMethods>;
    pub safe static synchronous_commit: AtomicI32;
    /// Not null while a statement runs.
    pub safe static ActivePortal: AtomicPtr<c_void>;
    /// A `ProcessUtility13` or a `ProcessUtility`, or null.
    pub safe static ProcessUtility_hook: AtomicPtr<c_void>;
    /// A `CheckPermissions`, or null.
    pub safe static ExecutorCheckPerms_hook: AtomicPtr<c_void>;
    /// An `ObjectAccess`, or null.
    pub safe static object_access_hook: AtomicPtr<c_void>;
    /// An `EmitLog`, or null.
    pub safe static emit_log_hook: AtomicPtr<c_void>;

    pub safe static WalSndCtl: AtomicPtr<WalSenders>;
    pub safe static wal_segment_size: AtomicU32;
    safe static MyLatch: AtomicPtr<c_void>;
    /// The first of `fmgr_nbuiltins` entries, in memory that cannot be written.
    pub static mut fmgr_builtins: [Builtin; 0];
    pub safe static fmgr_nbuiltins: u32;

    pub fn pg_logical_slot_get_changes(call: *mut Call) -> Datum;
    pub fn pg_logical_slot_get_binary_changes(call: *mut Call) -> Datum;
    pub fn pg_logical_slot_peek_changes(call: *mut Call) -> Datum;
    pub fn pg_logical_slot_peek_binary_changes(call: *mut Call) -> Datum;
    pub safe fn RecoveryInProgress() -> bool;
    pub safe fn GetXLogInsertRecPtr() -> u64;
    pub fn XLogFlush(position: u64);
    fn WaitLatch(latch: Opaque, events: c_int, milliseconds: c_long, wait_event: u32) -> c_int;
    /// Has the type of the hook.
    pub fn standard_ProcessUtility();
    pub fn ProcessInterrupts();
    pub fn RegisterXactCallback(callback: extern "C" fn(c_uint, Opaque), argument: Opaque);
    pub safe fn GetTopTransactionIdIfAny() -> u32;
    /// Has no argument before version 15.
    pub safe fn GetFlushRecPtr(timeline: Option<&mut u32>) -> u64;
    pub fn SyncRepWaitForLSN(position: u64, is_commit: bool);
    pub safe fn IsLogicalWorker() -> bool;
    pub fn CreateCommandTag(statement: Opaque) -> c_uint;
    pub fn GetCommandTagName(tag: c_uint) -> *const c_char;
    fn GetConfigOption(name: *const c_char, missing_ok: bool, restrict_privileged: bool) -> *const c_char;
    pub fn SetConfigOption(name: *const c_char, value: *const c_char, context: c_uint, source: c_uint);
    pub fn DefineCustomBoolVariable(
        name: *const c_char,
        short_description: *const c_char,
        long_description: *const c_char,
        value: *mut bool,
        boot_value: bool,
        context: c_uint,
        flags: c_int,
        check_hook: Opaque,
        assign_hook: Opaque,
        show_hook: Opaque,
    );
    pub fn DefineCustomStringVariable(
        name: *const c_char,
        short_description: *const c_char,
        long_description: *const c_char,
        value: *mut *const c_char,
        boot_value: *const c_char,
        context: c_uint,
        flags: c_int,
        check_hook: Opaque,
        assign_hook: Opaque,
        show_hook: Opaque,
    );
    pub fn geterrcode() -> c_int;
    fn errstart(level: c_int, domain: *const c_char) -> bool;
    fn errcode(code: c_int) -> c_int;
    fn errmsg_internal(format: *const c_char, ...) -> c_int;
    fn errfinish(file: *const c_char, line: c_int, function: *const c_char);
}

/// Calls `read` with the value of a parameter. Returns `None` if there is no such parameter.
pub fn with_parameter<T>(name: &CStr, read: impl FnOnce(&CStr) -> T) -> Option<T> {
    // SAFETY: the name is a C string. With these arguments the call raises no error.
    let value = unsafe { GetConfigOption(name.as_ptr(), true, false) };
    // SAFETY: the value is a C string. It lasts until this parameter is set, or a number is read.
    (!value.is_null()).then(|| read(unsafe { CStr::from_ptr(value) }))
}

/// Returns `server_version_num`, or 0 if it cannot be read.
pub fn version() -> c_int {
    let number = with_parameter(c"server_version_num", |text| text.to_str().ok()?.parse::<c_int>().ok());
    number.flatten().unwrap_or_default()
}

/// Returns the major version of the server, or 0 if it cannot be read.
pub fn major_version() -> c_int {
    version() / 10_000
}

/// Sleeps, with the wait event `Extension`.
pub fn sleep(milliseconds: c_long) {
    let latch = MyLatch.load(core::sync::atomic::Ordering::Relaxed);
    // SAFETY: each process has a latch.
    unsafe { WaitLatch(latch, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, milliseconds, PG_WAIT_EXTENSION) };
}

/// `MAKE_SQLSTATE`: each character has six bits, the first one the lowest.
pub const fn sqlstate([first, second, third, fourth, fifth]: [u8; 5]) -> c_int {
    const fn bits(character: u8) -> c_int {
        (character - b'0') as c_int
    }
    bits(first) | bits(second) << 6 | bits(third) << 12 | bits(fourth) << 18 | bits(fifth) << 24
}

/// Ends the session with `FATAL` and the SQLSTATE `admin_shutdown`, after which drivers connect again. Does not return.
pub fn end_session(message: &CStr) {
    let fatal = if major_version() == 13 { 21 } else { 22 };
    // SAFETY: these are the calls of `ereport`, with C strings.
    unsafe {
        errstart(fatal, core::ptr::null());
        errcode(sqlstate(*b"57P01"));
        errmsg_internal(c"%s".as_ptr(), message.as_ptr());
        errfinish(c"matriarch".as_ptr(), 0, c"end_session".as_ptr());
    }
}
