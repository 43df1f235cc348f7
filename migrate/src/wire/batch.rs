//! Wire format of page frames and of the batches that group them.
//!
//! ```text
//! frame = u8 kind │ 3 × 0 │ u32 payload bytes │ u32 round │ u32 pages │ u64 first page │ payload
//! kind 1 zero run   no payload, `pages` zero pages
//! kind 2 raw        pages × 4096 bytes
//! kind 3 lz4        one lz4 block that unpacks to pages × 4096 bytes
//! kind 4 round end  no payload, `first page` holds how many pages this stream carried in the round
//! kind 5 delta      1 page: u32 round of its base │ lz4 block of new XOR base, 4096 bytes unpacked
//! kind 6 reference  1 page: u64 page that holds the same content │ its blake3 hash
//! kind 7 kept       no payload, `pages` pages are what the target's index says; in the first round only
//! kind 8 zstd       one zstd frame that unpacks to pages × 4096 bytes; from protocol version 6
//! ```
//! Every frame carries its round, so that the target can tell an older copy of a page from a newer one.

use super::{
    WireError,
    buffers::{BatchBuffers, Buffer},
};
use crate::{compression::Compression, machine::PAGE_BYTES, proof::MemoryHash};
use bytes::Bytes;
use types::PageIndex;

pub use super::sizes::{BATCH_BYTES_MAX, BATCH_PREFIX_BYTES, FRAME_HEADER_BYTES, RUN_PAGES_MAX};

/// Maximum frame payload, the size of a raw run. Pages are compressed only if that makes them smaller.
const PAYLOAD_BYTES_MAX: usize = RUN_PAGES_MAX * PAGE_BYTES;

const _: () = assert!(PAYLOAD_BYTES_MAX + FRAME_HEADER_BYTES <= BATCH_BYTES_MAX);

const KIND_ZERO: u8 = 1;
const KIND_RAW: u8 = 2;
const KIND_LZ4: u8 = 3;
const KIND_ROUND_END: u8 = 4;
const KIND_DELTA: u8 = 5;
const KIND_REFERENCE: u8 = 6;
const KIND_KEPT: u8 = 7;
const KIND_ZSTD: u8 = 8;

/// Size of a delta frame's `base` round number, which precedes its lz4 block.
const DELTA_HEAD_BYTES: usize = 4;

/// Payload size of a reference frame: source page and hash.
const REFERENCE_BYTES: usize = 8 + 32;

/// Sequence number of a migration's memory copy round. Round 1 carries all memory; each later round carries the pages
/// dirtied since the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Round(pub u32);

/// A page frame whose payload is borrowed from its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageFrame<'a> {
    /// A run of `count` zero pages, starting at `first`.
    Zero {
        /// Pre-copy round in which the zero pages were sent.
        round: Round,
        /// First page of the range of zero pages.
        first: PageIndex,
        /// Number of pages, at least 1.
        count: u32,
    },
    /// A run of uncompressed pages.
    Raw {
        /// Pre-copy round in which this frame's pages were sent.
        round: Round,
        /// Index of the first guest page in the frame.
        first: PageIndex,
        /// Content of 1 to [`RUN_PAGES_MAX`] whole pages.
        data: &'a [u8],
    },
    /// A run of pages compressed as one block.
    Compressed {
        /// Format of the block.
        compression: Compression,
        /// Pre-copy round in which the pages were sent.
        round: Round,
        /// Index of the first guest page in the compressed run.
        first: PageIndex,
        /// Number of pages in the compressed run, from 1 to [`RUN_PAGES_MAX`].
        count: u32,
        /// Compressed page contents.
        block: &'a [u8],
    },
    /// One page, encoded as a delta against the older content of that page that the target holds.
    Delta {
        /// Migration round in which this delta was sent.
        round: Round,
        /// Page that the delta applies to.
        page: PageIndex,
        /// The pre-copy round in which the page's base version, to which this delta applies, was sent.
        base: Round,
        /// lz4-compressed XOR of the page's new content and its base version; smaller than a page.
        block: &'a [u8],
    },
    /// One page that duplicates a page sent earlier on the same stream.
    Reference {
        /// Migration round in which this frame was sent.
        round: Round,
        /// The guest page to fill with a copy of page `source`.
        page: PageIndex,
        /// The page on the target that already holds the same content.
        source: PageIndex,
        /// blake3 hash of the content that the `source` page must hold.
        hash: MemoryHash,
    },
    /// A run of `count` pages, starting at `first`, that are unchanged from the memory image that the target has
    /// retained.
    Kept {
        /// Migration round in which the frame was sent.
        round: Round,
        /// First page of the range of unchanged pages.
        first: PageIndex,
        /// Number of consecutive pages that are unchanged in the target's retained memory image; at least 1.
        count: u32,
    },
    /// Marks the end of a pre-copy round on this stream.
    RoundEnd {
        /// Number of the pre-copy round that has ended.
        round: Round,
        /// Number of pages that this bulk stream carried in the round that has ended.
        pages: u64,
    },
}

pub(crate) struct Header {
    kind: u8,
    pub(super) payload: u32,
    pub(crate) round: Round,
    count: u32,
    first: u64,
}

impl Header {
    fn write(&self, out: &mut Buffer) {
        out.extend(&[self.kind, 0, 0, 0]);
        out.extend(&self.payload.to_le_bytes());
        out.extend(&self.round.0.to_le_bytes());
        out.extend(&self.count.to_le_bytes());
        out.extend(&self.first.to_le_bytes());
    }

    pub(super) fn read(bytes: &[u8; FRAME_HEADER_BYTES]) -> Self {
        let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let first = u64::from(word(16)) | u64::from(word(20)) << 32;
        Self { kind: bytes[0], payload: word(4), round: Round(word(8)), count: word(12), first }
    }

    pub(crate) fn is_round_end(&self) -> bool {
        self.kind == KIND_ROUND_END
    }

    /// Returns the first page and the page count if the frame writes content to guest memory.
    pub(crate) fn written_pages(&self) -> Option<(PageIndex, u64)> {
        let has_content = self.payload > 0 && (1..=RUN_PAGES_MAX).contains(&(self.count as usize));
        has_content.then_some((PageIndex(self.first), u64::from(self.count)))
    }

    /// Returns the first page and the page count if this is the header of a well-formed raw frame.
    pub(super) fn raw_pages(&self) -> Option<(PageIndex, u64)> {
        let is_run = (1..=RUN_PAGES_MAX).contains(&(self.count as usize));
        let is_raw =
            self.kind == KIND_RAW && is_run && self.payload as usize == self.count as usize * PAGE_BYTES;
        is_raw.then_some((PageIndex(self.first), u64::from(self.count)))
    }
}

/// A page frame split into its parts, in wire order.
struct Split<'a> {
    header: Header,
    head: [u8; REFERENCE_BYTES],
    head_bytes: usize,
    payload: &'a [u8],
}

impl<'a> PageFrame<'a> {
    /// Returns the pre-copy round that the frame belongs to.
    #[must_use]
    pub fn round(&self) -> Round {
        match self {
            Self::Zero { round, .. }
            | Self::Raw { round, .. }
            | Self::Compressed { round, .. }
            | Self::Delta { round, .. }
            | Self::Reference { round, .. }
            | Self::Kept { round, .. }
            | Self::RoundEnd { round, .. } => *round,
        }
    }

    fn split(&self) -> Split<'a> {
        let mut head = [0; REFERENCE_BYTES];
        let (header, payload) = self.header_and_payload();
        let head_bytes = match self {
            Self::Delta { base, .. } => {
                head[..DELTA_HEAD_BYTES].copy_from_slice(&base.0.to_le_bytes());
                DELTA_HEAD_BYTES
            }
            Self::Reference { source, hash, .. } => {
                head[..8].copy_from_slice(&source.0.to_le_bytes());
                head[8..].copy_from_slice(hash);
                REFERENCE_BYTES
            }
            _ => 0,
        };
        Split { header, head, head_bytes, payload }
    }

    fn header_and_payload(&self) -> (Header, &'a [u8]) {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a payload is at most 64 KiB");
        match *self {
            Self::Zero { round, first, count } => {
                (Header { kind: KIND_ZERO, payload: 0, round, count, first: first.0 }, &[])
            }
            Self::Kept { round, first, count } => {
                (Header { kind: KIND_KEPT, payload: 0, round, count, first: first.0 }, &[])
            }
            Self::Raw { round, first, data } => {
                let count = length(data) / PAGE_BYTES as u32;
                (Header { kind: KIND_RAW, payload: length(data), round, count, first: first.0 }, data)
            }
            Self::Compressed { compression, round, first, count, block } => {
                let kind = if compression == Compression::Lz4 { KIND_LZ4 } else { KIND_ZSTD };
                (Header { kind, payload: length(block), round, count, first: first.0 }, block)
            }
            Self::Delta { round, page, block, .. } => {
                let payload = length(block) + DELTA_HEAD_BYTES as u32;
                (Header { kind: KIND_DELTA, payload, round, count: 1, first: page.0 }, block)
            }
            Self::Reference { round, page, .. } => {
                let payload = REFERENCE_BYTES as u32;
                (Header { kind: KIND_REFERENCE, payload, round, count: 1, first: page.0 }, &[])
            }
            Self::RoundEnd { round, pages } => {
                (Header { kind: KIND_ROUND_END, payload: 0, round, count: 0, first: pages }, &[])
            }
        }
    }
}

/// Accumulates page frames in a buffer until they fill a batch.
#[derive(Debug, Default)]
pub struct BatchWriter {
    buffers: BatchBuffers,
    buffer: Option<Buffer>,
}

impl BatchWriter {
    /// Creates a writer that allocates its batches from `buffers`.
    #[must_use]
    pub fn new(buffers: BatchBuffers) -> Self {
        Self { buffers, buffer: None }
    }

    fn buffer(&mut self) -> &mut Buffer {
        self.buffer.get_or_insert_with(|| {
            let mut buffer = self.buffers.take();
            buffer.extend(&[0; BATCH_PREFIX_BYTES]);
            buffer
        })
    }

    /// Ensures capacity for a frame of `bytes` bytes. Returns the previous batch if it had to be closed for that.
    fn reserve(&mut self, bytes: usize) -> Option<Bytes> {
        let used = self.buffer.as_ref().map_or(0, |buffer| buffer.len() - BATCH_PREFIX_BYTES);
        if used + bytes > BATCH_BYTES_MAX { self.take() } else { None }
    }

    /// Appends a frame. If it does not fit, the current batch is first closed and returned.
    ///
    /// # Panics
    /// The payload is larger than a frame may be.
    #[must_use]
    pub fn push(&mut self, frame: &PageFrame<'_>) -> Option<Bytes> {
        let Split { header, head, head_bytes, payload } = frame.split();
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a frame of {} bytes", payload.len());
        let full = self.reserve(FRAME_HEADER_BYTES + head_bytes + payload.len());
        let buffer = self.buffer();
        header.write(buffer);
        buffer.extend(&head[..head_bytes]);
        buffer.extend(payload);
        full
    }

    /// Ensures capacity for a raw frame of `pages` pages. Returns the previous batch if it had to be closed for that.
    ///
    /// # Panics
    /// `pages` is zero or exceeds [`RUN_PAGES_MAX`].
    #[must_use]
    pub fn reserve_raw(&mut self, pages: usize) -> Option<Bytes> {
        assert!((1..=RUN_PAGES_MAX).contains(&pages), "a frame of {pages} pages");
        self.reserve(FRAME_HEADER_BYTES + pages * PAGE_BYTES)
    }

    /// Returns the buffer space for the pages of the next raw frame, so that they can be read in place without another
    /// copy. They become part of the batch only with [`Self::push_raw_in_place`]; nothing else may be appended before
    /// that.
    ///
    /// # Panics
    /// The batch has no capacity for the pages: call [`Self::reserve_raw`] first.
    pub fn raw_space(&mut self, pages: usize) -> &mut [u8] {
        self.buffer().spare_mut(FRAME_HEADER_BYTES, pages * PAGE_BYTES)
    }

    /// Appends a raw frame whose pages have already been written to [`Self::raw_space`].
    ///
    /// # Panics
    /// The pages don't fit into the batch.
    pub fn push_raw_in_place(&mut self, round: Round, first: PageIndex, pages: usize) {
        let count = u32::try_from(pages).expect("at most RUN_PAGES_MAX");
        let payload = count * PAGE_BYTES as u32;
        let buffer = self.buffer();
        Header { kind: KIND_RAW, payload, round, count, first: first.0 }.write(buffer);
        buffer.advance(pages * PAGE_BYTES);
    }

    /// Closes the batch and returns it with its length prefix, or `None` if it holds no frame.
    #[must_use]
    pub fn take(&mut self) -> Option<Bytes> {
        let mut full = self.buffer.take_if(|buffer| buffer.len() > BATCH_PREFIX_BYTES)?;
        let length = u32::try_from(full.len() - BATCH_PREFIX_BYTES).expect("a batch is below 4 GiB");
        full.prefix().copy_from_slice(&length.to_le_bytes());
        Some(Bytes::from_owner(full))
    }
}

/// Iterator over the frames of one batch (without its length prefix). It stops at the first malformed frame.
#[derive(Debug)]
pub struct BatchReader<'a> {
    rest: &'a [u8],
}

impl<'a> BatchReader<'a> {
    /// Creates a reader for the frames of `batch`.
    #[must_use]
    pub fn new(batch: &'a [u8]) -> Self {
        Self { rest: batch }
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], WireError> {
        let left = self.rest.len();
        let (head, tail) =
            self.rest.split_at_checked(bytes).ok_or(WireError::Truncated { needed: bytes, left })?;
        self.rest = tail;
        Ok(head)
    }

    fn frame(&mut self) -> Result<PageFrame<'a>, WireError> {
        let bytes = self.take(FRAME_HEADER_BYTES)?;
        let header = Header::read(bytes.try_into().expect("just cut to this length"));
        let Header { kind, payload, round, count, .. } = header;
        let malformed = WireError::Frame { kind, count, payload };
        let first = PageIndex(header.first);
        let length = payload as usize;
        let is_run = (1..=RUN_PAGES_MAX).contains(&(count as usize));
        match kind {
            KIND_ZERO if length == 0 && count > 0 => Ok(PageFrame::Zero { round, first, count }),
            KIND_KEPT if length == 0 && count > 0 => Ok(PageFrame::Kept { round, first, count }),
            KIND_RAW if is_run && length == count as usize * PAGE_BYTES => {
                Ok(PageFrame::Raw { round, first, data: self.take(length)? })
            }
            KIND_LZ4 | KIND_ZSTD if is_run && length < count as usize * PAGE_BYTES => {
                let compression = if kind == KIND_LZ4 { Compression::Lz4 } else { Compression::Zstd };
                Ok(PageFrame::Compressed { compression, round, first, count, block: self.take(length)? })
            }
            KIND_DELTA if count == 1 && (DELTA_HEAD_BYTES..PAGE_BYTES).contains(&length) => {
                let (base, block) = self.take(length)?.split_at(DELTA_HEAD_BYTES);
                let base = Round(u32::from_le_bytes(base.try_into().expect("cut to this length")));
                Ok(PageFrame::Delta { round, page: first, base, block })
            }
            KIND_REFERENCE if count == 1 && length == REFERENCE_BYTES => {
                let (source, hash) = self.take(length)?.split_at(8);
                let source = PageIndex(u64::from_le_bytes(source.try_into().expect("cut to this length")));
                let hash = hash.try_into().expect("the rest is a hash");
                Ok(PageFrame::Reference { round, page: first, source, hash })
            }
            KIND_ROUND_END if length == 0 && count == 0 => {
                Ok(PageFrame::RoundEnd { round, pages: header.first })
            }
            _ => Err(malformed),
        }
    }
}

impl<'a> Iterator for BatchReader<'a> {
    type Item = Result<PageFrame<'a>, WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let frame = self.frame();
        if frame.is_err() {
            self.rest = &[];
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn frames_come_back_as_they_were_written() {
        let data = vec![7; 2 * PAGE_BYTES];
        let frames = [
            PageFrame::Zero { round: Round(1), first: PageIndex(0), count: 9 },
            PageFrame::Raw { round: Round(1), first: PageIndex(9), data: &data },
            PageFrame::Compressed {
                compression: Compression::Lz4,
                round: Round(2),
                first: PageIndex(1 << 40),
                count: 16,
                block: &[1, 2, 3],
            },
            PageFrame::Delta { round: Round(3), page: PageIndex(4), base: Round(2), block: &[7; 30] },
            PageFrame::Reference { round: Round(3), page: PageIndex(5), source: PageIndex(9), hash: [8; 32] },
            PageFrame::Kept { round: Round(1), first: PageIndex(7), count: 300 },
            PageFrame::RoundEnd { round: Round(2), pages: u64::MAX },
        ];
        let mut writer = BatchWriter::default();
        assert!(frames.iter().all(|frame| writer.push(frame).is_none()));
        let batch = writer.take().unwrap();
        let read: Vec<_> = BatchReader::new(&batch[BATCH_PREFIX_BYTES..]).collect::<Result<_, _>>().unwrap();
        assert_eq!(read, frames);
        assert!(writer.take().is_none());
    }

    #[test]
    fn pages_that_are_put_in_place_are_a_frame_like_any_other() {
        let mut writer = BatchWriter::default();
        let zero = PageFrame::Zero { round: Round(2), first: PageIndex(0), count: 3 };
        assert!(writer.push(&zero).is_none());
        assert!(writer.reserve_raw(2).is_none());
        writer.raw_space(2).fill(7);
        writer.push_raw_in_place(Round(2), PageIndex(3), 1);
        let data = [8; PAGE_BYTES];
        assert!(writer.push(&PageFrame::Raw { round: Round(2), first: PageIndex(4), data: &data }).is_none());
        let batch = writer.take().unwrap();
        let read: Vec<_> = BatchReader::new(&batch[BATCH_PREFIX_BYTES..]).collect::<Result<_, _>>().unwrap();
        let seven = [7; PAGE_BYTES];
        let in_place = PageFrame::Raw { round: Round(2), first: PageIndex(3), data: &seven };
        assert_eq!(
            read,
            [zero, in_place, PageFrame::Raw { round: Round(2), first: PageIndex(4), data: &data }]
        );
        let mut batches = 0;
        for first in 0..9 {
            batches += usize::from(writer.reserve_raw(RUN_PAGES_MAX).is_some());
            writer.raw_space(RUN_PAGES_MAX).fill(1);
            writer.push_raw_in_place(Round(2), PageIndex(first), RUN_PAGES_MAX);
        }
        assert_eq!(batches, 2);
    }

    #[test]
    fn a_batch_never_exceeds_its_limit() {
        let data = vec![7; RUN_PAGES_MAX * PAGE_BYTES];
        let mut writer = BatchWriter::default();
        let mut batches = 0;
        for first in 0..40 {
            let frame = PageFrame::Raw { round: Round(1), first: PageIndex(first), data: &data };
            if let Some(batch) = writer.push(&frame) {
                assert!(batch.len() <= BATCH_PREFIX_BYTES + BATCH_BYTES_MAX);
                batches += 1;
            }
        }
        assert_eq!(batches, 9);
    }

    proptest! {
        /// Arbitrary bytes are parsed or rejected without a panic, and a frame never claims more data than it contains.
        #[test]
        fn any_bytes_are_read_without_a_panic(kind in 0u8..9, count in 0u32..40, bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let _ = BatchReader::new(&bytes).count();
            let mut shaped = vec![kind, 0, 0, 0];
            shaped.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
            shaped.extend_from_slice(&[1, 0, 0, 0]);
            shaped.extend_from_slice(&count.to_le_bytes());
            shaped.extend_from_slice(&[0; 8]);
            shaped.extend_from_slice(&bytes);
            for frame in BatchReader::new(&shaped).flatten() {
                if let PageFrame::Raw { data, .. } = frame {
                    prop_assert_eq!(data.len() % PAGE_BYTES, 0);
                }
            }
        }
    }
}
