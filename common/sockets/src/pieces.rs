//! Keeps the bytes of a QUIC stream in the packets in which they arrived. Another buffer would only add a copy.

use bytes::Bytes;
use quinn::RecvStream;
use std::collections::VecDeque;
use std::io;

/// Maximum number of pieces that are taken from a stream at once.
const READ_PIECES: usize = 64;

/// Number of buffered pieces above which they are joined, because even a one-byte piece keeps its whole packet alive.
/// The limit leaves 256 KiB in minimum-size packets alone.
const BUFFERED_PIECES_MAX: usize = 5 * READ_PIECES;

/// A byte sequence in scattered buffers. Methods that take a length panic if the sequence is shorter.
#[derive(Debug, Clone, Default)]
pub struct Pieces {
    /// None is empty.
    pieces: VecDeque<Bytes>,
    length: usize,
}

impl Pieces {
    /// Appends a buffer without copying it.
    pub fn push(&mut self, piece: Bytes) {
        self.length += piece.len();
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.length
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Iterates over the buffers.
    pub fn buffers(&self) -> impl Iterator<Item = &Bytes> {
        self.pieces.iter()
    }

    /// Removes the first `bytes` bytes and passes them to `take`, piece by piece, without copying them.
    ///
    /// # Panics
    /// The sequence is shorter.
    pub fn consume(&mut self, mut bytes: usize, mut take: impl FnMut(Bytes)) {
        self.length -= bytes;
        while bytes > 0 {
            let mut piece = self.pieces.pop_front().expect("the length is that of all pieces");
            if piece.len() > bytes {
                self.pieces.push_front(piece.split_off(bytes));
            }
            bytes -= piece.len();
            take(piece);
        }
    }

    /// Removes and returns the first `bytes` bytes, without copying them.
    #[must_use]
    pub fn split_to(&mut self, bytes: usize) -> Self {
        let mut front = Self::default();
        self.consume(bytes, |piece| front.push(piece));
        front
    }

    /// Returns the first `bytes` bytes as one slice. Joins pieces if necessary.
    pub fn first(&mut self, bytes: usize) -> &[u8] {
        if self.pieces.front().map_or(0, Bytes::len) < bytes {
            let mut joined = Vec::with_capacity(bytes);
            self.consume(bytes, |piece| joined.extend_from_slice(&piece));
            self.pieces.push_front(joined.into());
            self.length += bytes;
        }
        self.pieces.front().map_or(&[], |piece| &piece[..bytes])
    }

    /// Appends received buffers, and keeps their number bounded.
    fn receive(&mut self, pieces: &mut [Bytes]) {
        pieces.iter_mut().for_each(|piece| self.push(std::mem::take(piece)));
        if self.pieces.len() > BUFFERED_PIECES_MAX {
            self.first(self.length);
        }
    }
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        vec![bytes].into()
    }
}

impl From<Vec<Bytes>> for Pieces {
    fn from(buffers: Vec<Bytes>) -> Self {
        let mut pieces = Self::default();
        buffers.into_iter().for_each(|piece| pieces.push(piece));
        pieces
    }
}

/// The receive side of a QUIC stream, with the bytes that have been read from it but not consumed.
#[derive(Debug)]
pub struct StreamReader {
    stream: RecvStream,
    pub received: Pieces,
    slots: Vec<Bytes>,
}

impl StreamReader {
    #[must_use]
    pub fn new(stream: RecvStream) -> Self {
        Self { stream, received: Pieces::default(), slots: vec![Bytes::new(); READ_PIECES] }
    }

    /// Waits until at least `bytes` bytes have been received. Cancelling the wait loses none.
    ///
    /// # Errors
    /// Fails if the stream ends or breaks first.
    pub async fn fill_to(&mut self, bytes: usize) -> io::Result<()> {
        while self.received.len() < bytes {
            let count =
                self.stream.read_chunks(&mut self.slots).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.received.receive(&mut self.slots[..count]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_of_any_size_are_read_in_order_and_keep_few_packets_alive() {
        let sent: Vec<u8> = (0..10_000_u32).map(|at| (at % 251) as u8).collect();
        for size in [1, 7, 64, 1_400, 10_000] {
            let mut received = Pieces::default();
            for piece in sent.chunks(size) {
                received.receive(&mut [Bytes::new(), Bytes::copy_from_slice(piece)]);
                assert!(received.pieces.len() <= BUFFERED_PIECES_MAX);
            }
            let (mut read, mut at) = (Vec::new(), 0);
            for bytes in [8, 0, 50, 4_096, 1, 5_845] {
                assert_eq!(received.clone().first(bytes), &sent[at..at + bytes]);
                received.split_to(bytes).buffers().for_each(|piece| read.extend_from_slice(piece));
                at += bytes;
                assert_eq!(received.len(), sent.len() - at);
            }
            assert!(read == sent && received.pieces.is_empty());
        }
    }
}
