//! Asks the kernel which parts of a file are in its page cache.

use std::fs::File;
use std::io;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// Returns for each block of the file whether it is cached (mincore(2)). It reads nothing. `block_size` is in bytes.
///
/// # Errors
/// If the file cannot be mapped.
#[allow(unsafe_code, reason = "no library offers mincore")]
pub fn cached_blocks(file: &File, block_size: usize) -> io::Result<Vec<bool>> {
    let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    if length == 0 {
        return Ok(Vec::new());
    }
    let page_size = rustix::param::page_size();
    let mut pages = vec![0_u8; length.div_ceil(page_size)];
    // SAFETY: the kernel chooses the address of the mapping, and nothing reads it, so a truncation does no harm.
    // `pages` has one byte for each page of the mapping.
    unsafe {
        let mapping = mmap(std::ptr::null_mut(), length, ProtFlags::empty(), MapFlags::SHARED, file, 0)?;
        let error = (libc::mincore(mapping, length, pages.as_mut_ptr()) != 0).then(io::Error::last_os_error);
        munmap(mapping, length)?;
        error.map_or(Ok(()), Err)?;
    }
    let is_cached =
        |block: usize| pages.get(block * block_size / page_size).is_some_and(|page| page & 1 == 1);
    Ok((0..length / block_size).map(is_cached).collect())
}
