//! Receive buffers that hold the bytes of a stream until they are decoded into frames.
//!
//! ```text
//!  socket ──one read──▶ [Buffered: one buffer] ──▶ data buffer      the rest of a large payload is read into it directly
//!  QUIC ──decrypted───▶ [StreamReader: pieces] ──▶ data buffer
//! ```
//!
//! Invariant: buffered data is bounded by the reader's request, whose lengths are validated first.

use bytes::{Buf, BufMut, BytesMut};
use sockets::StreamReader;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Buffer space reserved for each read from a socket.
pub const READ_BYTES: usize = 128 << 10;

/// If at least this many bytes of a payload are still to come, a separate read system call for them is cheaper than
/// copying them from the buffer.
pub const LARGE_BYTES: usize = 32 << 10;

/// The buffered receive side of a stream.
pub trait Incoming: Send + Unpin {
    /// Returns the number of buffered bytes.
    fn buffered_len(&self) -> usize;
    /// Waits until more bytes from the stream have arrived in the receive buffer.
    fn fill(&mut self) -> impl Future<Output = io::Result<()>> + Send;
    /// Returns the first `len` bytes as a contiguous slice. They must already be buffered.
    fn first(&mut self, len: usize) -> &[u8];
    /// Discards the first `len` bytes. They must already be buffered.
    fn skip(&mut self, len: usize);
    /// Moves the first `len` bytes to the end of `out`. They must already be buffered.
    fn take(&mut self, len: usize, out: &mut BytesMut);
    /// Reads `len` bytes from the stream and appends them to `out`. The receive buffer must be empty.
    fn read_to(&mut self, len: usize, out: &mut BytesMut) -> impl Future<Output = io::Result<()>> + Send;

    /// Appends the next `len` bytes to `out`, waiting for any that are not buffered yet.
    fn read(&mut self, len: usize, out: &mut BytesMut) -> impl Future<Output = io::Result<()>> + Send {
        async move {
            // If only a few bytes are missing, refill the receive buffer, which also fetches the following frames. Read
            // a larger remainder directly into `out`.
            while self.buffered_len() < len && len - self.buffered_len() < LARGE_BYTES {
                self.fill().await?;
            }
            let here = len.min(self.buffered_len());
            self.take(here, out);
            if here < len { self.read_to(len - here, out).await } else { Ok(()) }
        }
    }
}

fn ended() -> io::Error {
    io::Error::from(io::ErrorKind::UnexpectedEof)
}

/// Receive buffer for a byte stream, such as a socket.
pub struct Buffered<S> {
    stream: S,
    buffer: BytesMut,
}

impl<S> Buffered<S> {
    /// Creates a buffered reader over `stream`, with nothing buffered yet.
    pub fn new(stream: S) -> Self {
        Self { stream, buffer: BytesMut::new() }
    }
}

impl<S: AsyncRead + Send + Unpin> Incoming for Buffered<S> {
    fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    async fn fill(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(ended()),
            _ => Ok(()),
        }
    }

    fn first(&mut self, len: usize) -> &[u8] {
        &self.buffer[..len]
    }

    fn skip(&mut self, len: usize) {
        self.buffer.advance(len);
    }

    fn take(&mut self, len: usize, out: &mut BytesMut) {
        out.extend_from_slice(&self.buffer[..len]);
        self.buffer.advance(len);
    }

    async fn read_to(&mut self, len: usize, out: &mut BytesMut) -> io::Result<()> {
        let mut missing = len;
        while missing > 0 {
            match self.stream.read_buf(&mut (&mut *out).limit(missing)).await? {
                0 => return Err(ended()),
                read => missing -= read,
            }
        }
        Ok(())
    }
}

impl Incoming for StreamReader {
    fn buffered_len(&self) -> usize {
        self.received.len()
    }

    async fn fill(&mut self) -> io::Result<()> {
        self.fill_to(self.received.len() + 1).await
    }

    fn first(&mut self, len: usize) -> &[u8] {
        self.received.first(len)
    }

    fn skip(&mut self, len: usize) {
        self.received.consume(len, drop);
    }

    fn take(&mut self, len: usize, out: &mut BytesMut) {
        self.received.consume(len, |piece| out.extend_from_slice(&piece));
    }

    async fn read_to(&mut self, len: usize, out: &mut BytesMut) -> io::Result<()> {
        let mut missing = len;
        while missing > 0 {
            self.fill().await?;
            let now = self.buffered_len().min(missing);
            self.take(now, out);
            missing -= now;
        }
        Ok(())
    }
}
