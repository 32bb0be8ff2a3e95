//! Sets the timeout of a watchdog device with `ioctl(2)` (linux/watchdog.h).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::ioctl::{Opcode, opcode};

const SET_TIMEOUT: Opcode = opcode::read_write::<libc::c_int>(b'W', 6);
const GET_TIMEOUT: Opcode = opcode::read::<libc::c_int>(b'W', 7);

/// Sets the timeout in seconds and returns the actual one, because a device may round it. This also
/// counts as a ping.
///
/// # Errors
/// If the device does not support setting the timeout.
pub fn set_timeout(device: BorrowedFd<'_>, seconds: u16) -> io::Result<u64> {
    ioctl_int(device, SET_TIMEOUT, seconds.into())?;
    let actual = ioctl_int(device, GET_TIMEOUT, 0)?;
    u64::try_from(actual).map_err(io::Error::other)
}

#[allow(unsafe_code, reason = "no library offers the ioctls of a watchdog")]
fn ioctl_int(device: BorrowedFd<'_>, code: Opcode, mut value: libc::c_int) -> io::Result<libc::c_int> {
    // SAFETY: both codes access only the int behind the pointer, which is valid during the call.
    let done = unsafe { libc::ioctl(device.as_raw_fd(), code as _, &raw mut value) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(value) }
}

#[cfg(test)]
mod tests {
    /// The values of linux/watchdog.h, as calculated by a C compiler.
    #[test]
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    fn the_codes_are_the_kernels() {
        assert_eq!((super::SET_TIMEOUT, super::GET_TIMEOUT), (0xC004_5706, 0x8004_5707));
    }
}
