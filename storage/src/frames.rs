//! Batched framing for the block store protocol. A frame is `header length · data length · header (postcard) · data`.
//!
//! ```text
//!  frames ─▶ [FrameWriter: headers coalesced, blocks not copied] ─one write─▶ stream
//!  stream ─one read─▶ [FrameReader] ─▶ frames; large data is read directly into its final buffer
//! ```
//! Many small frames share one system call. Lengths are validated before any memory is allocated, and data buffers are
//! aligned for direct I/O.

use crate::incoming::Incoming;
use crate::log::disk::{aligned, freeze_buffer};
use crate::wire::{DATA_BYTES_MAX, HEADER_BYTES_MAX, HELLO_BYTES_MAX};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use postcard::ser_flavors::Flavor;
use serde::{Serialize, de::DeserializeOwned};
use std::convert::Infallible;
use std::io::{self, IoSlice};
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use types::limits::BLOCK_BYTES;

/// Maximum number of frames processed as one batch; bounds how long the first frame waits for the last.
pub const FRAMES_MAX: usize = 64;

/// Data of at least this size is sent as its own chunk, which is cheaper than copying it. Each chunk has a cost too:
/// for every packet, QUIC scans the chunks from the oldest unacknowledged one, and there are as many as requests in
/// flight.
const PIECE_BYTES: usize = BLOCK_BYTES;

/// Maximum number of chunks in one vectored write: a header and a data chunk per frame.
const CHUNKS_MAX: usize = 2 * FRAMES_MAX;

/// Size of the buffer in which small pieces of outgoing frames are coalesced. It holds the headers of a few dozen
/// frames until they are sent or acknowledged.
const SMALL_BYTES: usize = 8 << 10;

/// Size of the frame prefix, which holds the header length and the data length.
const PREFIX_BYTES: usize = 8;

/// A protocol frame: a header and optional block data.
#[derive(Debug, Clone)]
pub struct Frame<H> {
    /// The frame's decoded header: a request or a response.
    pub header: H,
    /// Block data that follows the header; may be empty.
    pub data: Bytes,
}

/// A stream that accepts a batch of byte chunks in one call.
pub trait WriteChunks: Send + Unpin {
    /// Writes all chunks to the stream.
    fn write_chunks(&mut self, chunks: &mut [Bytes]) -> impl Future<Output = io::Result<()>> + Send;
}

impl<S: AsyncWrite + Send> WriteChunks for WriteHalf<S> {
    async fn write_chunks(&mut self, chunks: &mut [Bytes]) -> io::Result<()> {
        write_vectored(self, chunks).await
    }
}

impl WriteChunks for quinn::SendStream {
    async fn write_chunks(&mut self, chunks: &mut [Bytes]) -> io::Result<()> {
        Ok(self.write_all_chunks(chunks).await?)
    }
}

/// Writes chunks to a stream with as few system calls as possible.
pub async fn write_vectored(stream: &mut (impl AsyncWrite + Unpin), chunks: &[Bytes]) -> io::Result<()> {
    for chunks in chunks.chunks(CHUNKS_MAX) {
        let mut slices = [IoSlice::new(&[]); CHUNKS_MAX];
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            *slice = IoSlice::new(chunk);
        }
        let mut rest = &mut slices[..chunks.len()];
        while rest.iter().any(|slice| !slice.is_empty()) {
            match stream.write_vectored(rest).await? {
                0 => return Err(io::Error::from(io::ErrorKind::WriteZero)),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
    }
    Ok(())
}

/// A queue of outgoing bytes that coalesces small pieces and passes large ones on without copying.
#[derive(Default)]
pub struct ChunkQueue {
    chunks: Vec<Bytes>,
    /// Buffer that coalesces small writes; its bytes follow `chunks` in the stream.
    small: BytesMut,
}

impl ChunkQueue {
    /// Returns the buffer in which small writes are coalesced, with space for at least a frame prefix.
    pub fn small(&mut self) -> &mut BytesMut {
        if self.small.capacity() - self.small.len() < PREFIX_BYTES {
            self.small.reserve(SMALL_BYTES);
        }
        &mut self.small
    }

    /// Appends data to the queue, copying it only if it is small.
    pub fn push(&mut self, data: &Bytes) {
        if data.len() < PIECE_BYTES {
            self.small().extend_from_slice(data);
        } else {
            self.close_small();
            self.chunks.push(data.clone());
        }
    }

    /// Returns all queued chunks in order.
    pub fn chunks(&mut self) -> &mut [Bytes] {
        self.close_small();
        &mut self.chunks
    }

    /// Empties the queue after its chunks have been written.
    pub fn clear(&mut self) {
        self.chunks.clear();
    }

    fn close_small(&mut self) {
        if !self.small.is_empty() {
            self.chunks.push(self.small.split().freeze());
        }
    }
}

/// Writes frames to a stream.
pub struct FrameWriter<S> {
    stream: S,
    queue: ChunkQueue,
}

impl<S: WriteChunks> FrameWriter<S> {
    /// Creates a writer for a stream that is at a frame boundary.
    pub fn new(stream: S) -> Self {
        Self { stream, queue: ChunkQueue::default() }
    }

    /// Queues a frame for the next flush.
    pub fn push<H: Serialize>(&mut self, header: &H, data: &Bytes) {
        put_header(self.queue.small(), header, data.len());
        self.queue.push(data);
    }

    /// Writes all queued frames and returns the number of bytes written.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub async fn flush(&mut self) -> io::Result<u64> {
        let chunks = self.queue.chunks();
        let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        self.stream.write_chunks(chunks).await?;
        self.queue.clear();
        Ok(bytes)
    }
}

/// Appends a frame's length prefix and header to `out`. The caller appends the data.
///
/// # Panics
/// Panics if the header or data exceeds its size limit. Lists in headers are bounded so that this can't happen.
pub fn put_header<H: Serialize>(out: &mut BytesMut, header: &H, data_len: usize) {
    let lengths = out.len();
    out.put_bytes(0, PREFIX_BYTES);
    postcard::serialize_with_flavor(header, AppendTo(out)).expect("plain data can be written");
    let header_len = out.len() - lengths - PREFIX_BYTES;
    assert!(header_len <= HEADER_BYTES_MAX && data_len <= DATA_BYTES_MAX, "a frame within its limits");
    let mut prefix = &mut out[lengths..lengths + PREFIX_BYTES];
    for len in [header_len, data_len] {
        prefix.put_u32_le(u32::try_from(len).expect("bounded above"));
    }
}

/// A postcard flavor that serializes directly onto the end of a buffer, without an intermediate copy.
struct AppendTo<'a>(&'a mut BytesMut);

impl Flavor for AppendTo<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.put_u8(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Reads frames from a stream.
pub struct FrameReader<I> {
    incoming: I,
    header_max: usize,
}

/// The header and data lengths from a frame's prefix.
#[derive(Clone, Copy)]
struct Lengths {
    header: usize,
    data: usize,
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl<I: Incoming> FrameReader<I> {
    /// Creates a reader for an unauthenticated peer, which may send only short frames without data.
    pub fn new(incoming: I) -> Self {
        Self { incoming, header_max: HELLO_BYTES_MAX }
    }

    /// Raises the frame size limits once the peer is authenticated.
    pub fn trust(&mut self) {
        self.header_max = HEADER_BYTES_MAX;
    }

    /// Waits for the next frame and returns it.
    ///
    /// # Errors
    /// Fails if the connection is lost or the frame is malformed.
    pub async fn next<H: DeserializeOwned>(&mut self) -> io::Result<Frame<H>> {
        let lengths = loop {
            match self.lengths()? {
                Some(lengths) if self.incoming.buffered_len() >= PREFIX_BYTES + lengths.header => {
                    break lengths;
                }
                _ => self.incoming.fill().await?,
            }
        };
        let header = self.take_header(lengths)?;
        let mut data = data_buffer(lengths.data);
        self.incoming.read(lengths.data, &mut data).await?;
        Ok(Frame { header, data: freeze_buffer(data) })
    }

    /// Returns the next frame without waiting, if it has been received completely.
    ///
    /// # Errors
    /// Fails if the received frame is malformed.
    pub fn next_ready<H: DeserializeOwned>(&mut self) -> io::Result<Option<Frame<H>>> {
        let Some(lengths) = self.lengths()? else { return Ok(None) };
        if self.incoming.buffered_len() < PREFIX_BYTES + lengths.header + lengths.data {
            return Ok(None);
        }
        let header = self.take_header(lengths)?;
        let mut data = data_buffer(lengths.data);
        self.incoming.take(lengths.data, &mut data);
        Ok(Some(Frame { header, data: freeze_buffer(data) }))
    }

    fn lengths(&mut self) -> io::Result<Option<Lengths>> {
        if self.incoming.buffered_len() < PREFIX_BYTES {
            return Ok(None);
        }
        let mut prefix = self.incoming.first(PREFIX_BYTES);
        let (header, data) = (prefix.get_u32_le() as usize, prefix.get_u32_le() as usize);
        if header > self.header_max || data > DATA_BYTES_MAX {
            return Err(invalid(format!("frame too large: {header} header bytes and {data} data bytes")));
        }
        if self.header_max <= HELLO_BYTES_MAX && data > 0 {
            return Err(invalid("an unauthenticated peer sent data".to_owned()));
        }
        Ok(Some(Lengths { header, data }))
    }

    fn take_header<H: DeserializeOwned>(&mut self, lengths: Lengths) -> io::Result<H> {
        let len = PREFIX_BYTES + lengths.header;
        let header = postcard::from_bytes_exact(&self.incoming.first(len)[PREFIX_BYTES..])
            .map_err(|error| invalid(error.to_string()))?;
        self.incoming.skip(len);
        Ok(header)
    }
}

/// Allocates an aligned buffer for the data of a frame.
fn data_buffer(len: usize) -> BytesMut {
    if len == 0 { BytesMut::new() } else { aligned(len) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incoming::{Buffered, LARGE_BYTES, READ_BYTES};
    use crate::log::disk::is_aligned;
    use crate::types::Tail;
    use crate::wire::{Request, RequestId};
    use proptest::prelude::*;
    use tokio::net::UnixStream;
    use types::{Epoch, Sequence};

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    fn trusted(bytes: &[u8]) -> FrameReader<Buffered<&[u8]>> {
        let mut reader = FrameReader::new(Buffered::new(bytes));
        reader.trust();
        reader
    }

    fn encoded(data: &[u8]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        put_header(&mut bytes, &Request::Flush, data.len());
        bytes.extend_from_slice(data);
        bytes.to_vec()
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(runtime().block_on(trusted(&bytes).next::<Request>()));
        }

        #[test]
        fn no_header_makes_the_decoder_panic(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut bytes = u32::try_from(body.len()).unwrap().to_le_bytes().to_vec();
            bytes.extend([0; 4]);
            bytes.extend(body);
            drop(runtime().block_on(trusted(&bytes).next::<Request>()));
        }
    }

    #[test]
    fn a_position_from_which_nothing_can_follow_is_refused() {
        let begin = |sequence| {
            let last = Tail { epoch: Epoch(4), sequence };
            let mut bytes = BytesMut::new();
            put_header(&mut bytes, &Request::Begin { id: RequestId(1), last }, 0);
            runtime().block_on(trusted(&bytes).next::<Request>())
        };
        assert!(begin(Sequence::MAX).is_ok());
        assert_eq!(begin(Sequence(u64::MAX)).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn a_huge_frame_is_refused_and_a_stranger_sends_no_data() {
        let runtime = runtime();
        let bytes = encoded(b"data");
        let frame: Frame<Request> = runtime.block_on(trusted(&bytes).next()).unwrap();
        assert!(matches!(frame.header, Request::Flush) && &frame.data[..] == b"data");
        assert!(runtime.block_on(FrameReader::new(Buffered::new(&bytes[..])).next::<Request>()).is_err());
        assert!(runtime.block_on(trusted(&[0xff; 64]).next::<Request>()).is_err());
        assert!(runtime.block_on(trusted(&bytes[..bytes.len() - 1]).next::<Request>()).is_err(), "cut off");
    }

    #[test]
    fn frames_of_all_sizes_come_out_as_they_went_in() {
        let sizes = [0, 4096, 4096, LARGE_BYTES - 1, LARGE_BYTES, READ_BYTES + 1, DATA_BYTES_MAX, 1, 0];
        let contents: Vec<Bytes> =
            sizes.iter().enumerate().map(|(index, &size)| Bytes::from(vec![index as u8; size])).collect();
        runtime().block_on(async {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let (_, write) = tokio::io::split(ours);
            let sent = contents.clone();
            let sending = tokio::spawn(async move {
                let mut writer = FrameWriter::new(write);
                for data in &sent {
                    writer.push(&Request::Flush, data);
                }
                writer.flush().await.unwrap();
                writer.push(&Request::Flush, &Bytes::new());
                writer.flush().await.unwrap();
            });
            let mut reader = FrameReader::new(Buffered::new(theirs));
            reader.trust();
            for content in &contents {
                let frame: Frame<Request> = reader.next().await.unwrap();
                assert_eq!(frame.data, content);
                assert!(frame.data.is_empty() || is_aligned(&frame.data));
            }
            reader.next::<Request>().await.unwrap();
            sending.await.unwrap();
            assert!(reader.next_ready::<Request>().unwrap().is_none());
            assert!(reader.next::<Request>().await.is_err(), "the end");
        });
    }

    #[test]
    fn what_has_come_already_is_read_without_waiting() {
        let bytes = [encoded(b"first"), encoded(b"second"), encoded(b"third")[..9].to_vec()].concat();
        runtime().block_on(async {
            let mut reader = trusted(&bytes);
            assert_eq!(&reader.next::<Request>().await.unwrap().data[..], b"first");
            assert_eq!(&reader.next_ready::<Request>().unwrap().unwrap().data[..], b"second");
            assert!(reader.next_ready::<Request>().unwrap().is_none());
        });
    }
}
