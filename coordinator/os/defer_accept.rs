//! Lets the kernel keep a new connection until its first data arrives (`TCP_DEFER_ACCEPT`).

use std::os::fd::{AsFd, AsRawFd};

/// A connection without data is given to the program after this many seconds.
const SECONDS: libc::c_int = 1;

/// Sets the option for a listening socket. Then a client that only connects and resets does not wake the program. The
/// members do that several times a second, to learn if a host is there. An error is ignored: it only costs CPU time.
#[allow(unsafe_code, reason = "no library offers TCP_DEFER_ACCEPT")]
pub fn wait_for_data(listener: &impl AsFd) {
    let (socket, seconds) = (listener.as_fd().as_raw_fd(), SECONDS);
    let length = libc::socklen_t::try_from(size_of_val(&seconds)).unwrap_or_default();
    // SAFETY: the descriptor is open, and the kernel only reads `length` bytes of `seconds` during the call.
    unsafe {
        libc::setsockopt(
            socket,
            libc::IPPROTO_TCP,
            libc::TCP_DEFER_ACCEPT,
            (&raw const seconds).cast(),
            length,
        )
    };
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_client_without_data_is_accepted_later() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        wait_for_data(&listener);
        let connect = || TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (silent, mut talking) = (connect(), connect());
        talking.write_all(b"GET").unwrap();
        let accepted = [(); 2].map(|()| listener.accept().unwrap().1);
        assert!([silent, talking].iter().all(|client| accepted.contains(&client.local_addr().unwrap())));
    }
}
