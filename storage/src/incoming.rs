//! Receive buffers that hold the bytes of a stream until they are decoded into frames.
//!
//! ```text
//!  socket ──one read──▶ [Buffered: one buffer] ──▶ data buffer      the rest of a large payload is read into it directly
//!  QUIC ──decrypted───▶ [QuicChunks: uncopied] ──▶ data buffer
//! ```
//! QUIC already holds each datagram in memory, so another buffer would only add a copy.
//!
//! Invariant: buffered data is bounded by the reader's request, whose lengths are validated first. Large numbers of
//! chunks are coalesced, because even a one-byte chunk can keep its whole datagram alive.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Buffer space reserved for each read from a socket.
pub const READ_BYTES: usize = 128 << 10;

/// If at least this many bytes of a payload are still to come, a separate read system call for them is cheaper than
/// copying them from the buffer.
pub const LARGE_BYTES: usize = 32 << 10;

/// Maximum number of chunks taken from a QUIC stream at once; enough for a few dozen blocks in minimum-size packets.
const PIECES_MAX: usize = 64;

/// Maximum number of received chunks buffered before they are coalesced. Allows one full read on top of a partial
/// frame.
const WAITING_MAX: usize = 2 * PIECES_MAX;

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

/// Receive buffer for a QUIC stream, which keeps the received chunks without copying them.
pub struct QuicChunks {
    stream: quinn::RecvStream,
    waiting: PendingChunks,
    /// Reusable array into which the next chunks are read from the QUIC stream.
    slots: Box<[Bytes]>,
}

impl QuicChunks {
    /// Wraps a QUIC stream with an empty buffer.
    pub fn new(stream: quinn::RecvStream) -> Self {
        let places = vec![Bytes::new(); PIECES_MAX].into_boxed_slice();
        Self { stream, waiting: PendingChunks::default(), slots: places }
    }
}

impl Incoming for QuicChunks {
    fn buffered_len(&self) -> usize {
        self.waiting.bytes
    }

    async fn fill(&mut self) -> io::Result<()> {
        let count = self.stream.read_chunks(&mut self.slots).await?.ok_or_else(ended)?;
        self.waiting.add(self.slots[..count].iter_mut().map(std::mem::take));
        Ok(())
    }

    fn first(&mut self, len: usize) -> &[u8] {
        self.waiting.first(len)
    }

    fn skip(&mut self, len: usize) {
        self.waiting.consume(len, |_| {});
    }

    fn take(&mut self, len: usize, out: &mut BytesMut) {
        self.waiting.consume(len, |part| out.extend_from_slice(part));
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

/// Received chunks that have not been consumed yet.
#[derive(Default)]
struct PendingChunks {
    /// The chunks in stream order; none is empty.
    pieces: VecDeque<Bytes>,
    /// Total length of all chunks.
    bytes: usize,
}

impl PendingChunks {
    fn add(&mut self, pieces: impl Iterator<Item = Bytes>) {
        for piece in pieces.filter(|piece| !piece.is_empty()) {
            self.bytes += piece.len();
            self.pieces.push_back(piece);
        }
        if self.pieces.len() > WAITING_MAX {
            self.join(self.bytes);
        }
    }

    /// Returns the first `len` bytes as a contiguous slice, coalescing chunks if necessary.
    fn first(&mut self, len: usize) -> &[u8] {
        if self.pieces.front().is_some_and(|piece| piece.len() < len) {
            self.join(len);
        }
        self.pieces.front().map_or(&[], |piece| &piece[..len])
    }

    /// Passes the first `len` bytes to `take`, chunk by chunk, and removes them.
    fn consume(&mut self, len: usize, mut take: impl FnMut(&[u8])) {
        let mut missing = len;
        while missing > 0 {
            let piece = self.pieces.front_mut().expect("so many bytes are here");
            let now = piece.len().min(missing);
            take(&piece[..now]);
            piece.advance(now);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
            missing -= now;
        }
        self.bytes -= len;
    }

    /// Copies the first `len` buffered bytes into one contiguous chunk.
    fn join(&mut self, len: usize) {
        let mut joined = BytesMut::with_capacity(len);
        self.consume(len, |part| joined.extend_from_slice(part));
        self.pieces.push_front(joined.freeze());
        self.bytes += len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_of_any_size_are_read_in_order_and_hold_on_to_few_datagrams() {
        let sent: Vec<u8> = (0..10_000_u32).map(|at| (at % 251) as u8).collect();
        for size in [1, 7, 64, 1_400, 10_000] {
            let mut waiting = PendingChunks::default();
            for piece in sent.chunks(size) {
                waiting.add([Bytes::new(), Bytes::copy_from_slice(piece)].into_iter());
                assert!(waiting.pieces.len() <= WAITING_MAX);
            }
            let (mut read, mut at) = (Vec::new(), 0);
            for len in [8, 0, 50, 4_096, 1, 5_845] {
                assert_eq!(waiting.first(len), &sent[at..at + len]);
                waiting.consume(len, |part| read.extend_from_slice(part));
                at += len;
                assert_eq!(waiting.bytes, sent.len() - at);
            }
            assert!(read == sent && waiting.pieces.is_empty());
        }
    }
}
