//! Maps the page of the read lease with `mmap(2)`.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::mm::{MapFlags, ProtFlags, mmap};

use crate::lease::reads::lease_page::LeasePage;
use crate::lease::shared_memory;

/// Maps the file for the life of this process. A new file has only zeros, or the terms of the page that it replaces.
#[allow(unsafe_code, reason = "no library maps atomic numbers")]
pub fn map(path: &Path, replaced: Option<&LeasePage>) -> io::Result<&'static LeasePage> {
    let file = shared_memory::open(path, OFlags::RDWR | OFlags::CREATE)?;
    let length = size_of::<LeasePage>();
    // Without its memory, the first write to a full file system would end this process with SIGBUS.
    fallocate(&file, FallocateFlags::empty(), 0, length as u64)?;
    // SAFETY: the kernel chooses the address.
    let address = unsafe {
        mmap(std::ptr::null_mut(), length, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, &file, 0)
    }?;
    // SAFETY: the mapping is aligned and never removed. The page has only atomic numbers, so other processes may write.
    let page: &LeasePage = unsafe { &*address.cast() };
    if let Some(old) = replaced {
        page.is_needed.store(old.is_needed.load(SeqCst), SeqCst);
        page.begins.store(old.begins.load(SeqCst), SeqCst);
    }
    Ok(page)
}
