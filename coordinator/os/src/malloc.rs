//! Returns unused memory to the system, so that Postgres can use it.

use std::fs;
use std::time::Duration;

/// First run after the start, because starting needs more memory.
const FIRST_DELAY: Duration = Duration::from_secs(10);
/// Interval of later runs.
const LATER_INTERVAL: Duration = Duration::from_secs(600);

/// Blocks of this size, in bytes, go back to the system when they are freed.
#[cfg(target_env = "gnu")]
const LARGE_BLOCK: libc::c_int = 1 << 20;

/// Keeps malloc from holding unused memory. All threads share one arena, because each arena keeps some. The limit for
/// large blocks is fixed, because glibc would raise it to the largest freed block, such as a WAL segment, and then keep
/// twice that size (mallopt(3)). Call it before threads start.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "no library offers mallopt")]
pub fn configure() {
    let options = [
        (libc::M_ARENA_MAX, 1),
        (libc::M_MMAP_THRESHOLD, LARGE_BLOCK),
        (libc::M_TRIM_THRESHOLD, LARGE_BLOCK),
    ];
    for (option, value) in options {
        // SAFETY: the call takes no pointer and only sets a parameter of the allocator.
        unsafe { libc::mallopt(option, value) };
    }
}

#[cfg(not(target_env = "gnu"))]
pub fn configure() {}

/// Returns unused memory regularly, as long as the future is polled.
pub async fn trim_regularly() {
    let mut pause = FIRST_DELAY;
    loop {
        tokio::time::sleep(pause).await;
        trim();
        if pause == FIRST_DELAY {
            unmap_tables();
        }
        pause = LATER_INTERVAL;
    }
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "no library offers malloc_trim")]
fn trim() {
    // SAFETY: the call takes no pointer, is thread-safe, and releases only unallocated memory.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(target_env = "gnu"))]
fn trim() {}

/// Releases the tables at the start of the program file, about 1 MB, which only the loader reads.
/// If a page is needed again, it comes from the page cache.
#[allow(unsafe_code, reason = "no library lets go of a part of the program's own file")]
fn unmap_tables() {
    let Some((from, to)) = tables() else { return };
    // SAFETY: the range is a read-only mapping of the program file, so the kernel can read every
    // page again.
    let _ =
        unsafe { libc::madvise(std::ptr::with_exposed_provenance_mut(from), to - from, libc::MADV_DONTNEED) };
}

/// The read-only mapping of the start of the program file.
fn tables() -> Option<(usize, usize)> {
    let (program, maps) =
        (fs::read_link("/proc/self/exe").ok()?, fs::read_to_string("/proc/self/maps").ok()?);
    let line = maps.lines().find(|line| line.ends_with(program.to_str().unwrap_or("?")))?;
    let mut words = line.split_ascii_whitespace();
    let (from, to) = words.next()?.split_once('-')?;
    let is_tables = words.next() == Some("r--p") && words.next() == Some("00000000");
    let address = |text| usize::from_str_radix(text, 16).ok();
    address(from).zip(address(to)).filter(|_| is_tables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_goes_on_without_its_tables() {
        let (from, to) = tables().unwrap();
        assert!(to - from > 4096);
        unmap_tables();
        assert_eq!(tables(), Some((from, to)), "it is still mapped");
    }
}
