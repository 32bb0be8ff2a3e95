//! Collects the output of a program.

use std::collections::VecDeque;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{ChildStderr, ChildStdout};

/// Reads both pipes to their end. `on_output` gets standard error as it arrives.
pub(crate) async fn read_output(
    (stdout, stderr): (Option<ChildStdout>, Option<ChildStderr>),
    out: &mut BoundedBuffer,
    err: &mut BoundedBuffer,
    on_output: impl FnMut(&[u8]),
) {
    tokio::join!(drain(stdout, out, |_| ()), drain(stderr, err, on_output));
}

async fn drain(
    pipe: Option<impl AsyncRead + Unpin>,
    buffer: &mut BoundedBuffer,
    mut on_output: impl FnMut(&[u8]),
) {
    let Some(mut pipe) = pipe else { return };
    let mut piece = vec![0; 8 << 10];
    while let Ok(count @ 1..) = pipe.read(&mut piece).await {
        let read = piece.get(..count).unwrap_or_default();
        buffer.add(read);
        on_output(read);
    }
}

/// Keeps the last bytes of an output.
pub(crate) struct BoundedBuffer {
    bytes: VecDeque<u8>,
    limit: usize,
    /// True if earlier bytes were dropped.
    pub is_cut: bool,
}

impl BoundedBuffer {
    pub(crate) fn new(limit: usize) -> Self {
        Self { bytes: VecDeque::new(), limit, is_cut: false }
    }

    fn add(&mut self, piece: &[u8]) {
        self.bytes.extend(piece);
        let excess = self.bytes.len().saturating_sub(self.limit);
        self.bytes.drain(..excess);
        self.is_cut |= excess > 0;
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes.into()
    }
}
