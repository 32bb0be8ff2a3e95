//! Tests what the log says about refused calls, and about clients that leave before the answer.

use std::io::Write;
use std::net::TcpStream;
use std::sync::{Condvar, Mutex, OnceLock};
use std::time::Duration;

use crate::access::guarded;
use crate::fixture::{RestFixture, later, primary};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The log of all tests of this program, because the server logs in its own thread.
#[derive(Default)]
struct CapturedLog {
    text: Mutex<Vec<u8>>,
    changed: Condvar,
}

impl Write for &CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.text.lock().unwrap().extend_from_slice(bytes);
        self.changed.notify_all();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl CapturedLog {
    fn start() -> &'static Self {
        static LOG: OnceLock<CapturedLog> = OnceLock::new();
        static STARTED: OnceLock<()> = OnceLock::new();
        let log = LOG.get_or_init(CapturedLog::default);
        STARTED.get_or_init(|| tracing_subscriber::fmt().with_ansi(false).with_writer(move || log).init());
        log
    }

    fn wait_for(&self, line: &str) {
        let lacks = |text: &mut Vec<u8>| !String::from_utf8_lossy(text).contains(line);
        let text = self.text.lock().unwrap();
        let (text, late) = self.changed.wait_timeout_while(text, TIMEOUT, lacks).unwrap();
        assert!(!late.timed_out(), "{line}\n{}", String::from_utf8_lossy(&text));
    }
}

/// The node makes the change, even if the client does not wait for the answer.
#[test]
fn a_client_that_leaves_early_is_named() {
    let log = CapturedLog::start();
    let mut served = RestFixture::new(guarded(), primary(later()));
    let mut client = TcpStream::connect(served.address).unwrap();
    let body = "{\"left_early\": 1}";
    write!(
        client,
        "PATCH /config HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YWRtaW46c2VjcmV0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let _asked = served.asked.blocking_recv().unwrap();
    drop(client);
    log.wait_for(
        "PATCH /config (left_early) was requested by 127.0.0.1 with the login of restapi.authentication: the client \
         disconnected",
    );
}

#[test]
fn refused_calls_are_in_the_log() {
    let log = CapturedLog::start();
    let served = RestFixture::new(guarded(), primary(later()));
    assert_eq!(served.get("/quarantine/of-a-stranger").0, 401);
    log.wait_for(
        "a REST call was refused: no auth header received. It was GET /quarantine/of-a-stranger from 127.0.0.1",
    );
}
