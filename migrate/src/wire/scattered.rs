//! Reads the frames of a batch directly from the packets in which it arrived.
//!
//! Raw pages are not reassembled, because the kernel copies them into guest memory piece by piece.
//! All other frames are small; they are copied into one buffer and parsed as usual.

use super::{
    BatchReader, PageFrame, WireError,
    batch::{FRAME_HEADER_BYTES, Header, Round},
};
use bytes::Bytes;
use sockets::Pieces;
use types::PageIndex;

/// Iterates over the headers of the frames in a batch without validating them, up to the first truncated one.
pub(crate) fn headers(batch: &Pieces) -> impl Iterator<Item = Header> {
    let mut pieces = batch.buffers();
    let (mut piece, mut skip): (&[u8], usize) = (&[], 0);
    std::iter::from_fn(move || {
        let (mut bytes, mut filled) = ([0; FRAME_HEADER_BYTES], 0);
        while filled < FRAME_HEADER_BYTES {
            while skip >= piece.len() {
                skip -= piece.len();
                piece = pieces.next()?;
            }
            let part = (piece.len() - skip).min(FRAME_HEADER_BYTES - filled);
            bytes[filled..filled + part].copy_from_slice(&piece[skip..skip + part]);
            (filled, skip) = (filled + part, skip + part);
        }
        let header = Header::read(&bytes);
        skip += header.payload as usize;
        Some(header)
    })
}

/// A page frame parsed from a migration batch whose bytes are spread over several receive buffers.
#[derive(Debug)]
pub enum ScatteredFrame<'a> {
    /// A run of uncompressed pages whose data is left in the scattered receive buffers instead of being copied.
    Raw {
        /// Migration round in which the pages were sent.
        round: Round,
        /// Index of the first guest page in the frame.
        first: PageIndex,
        /// Number of pages in the run. `pieces` holds exactly this many pages of data.
        count: u64,
        /// Scattered buffers with the page contents.
        pieces: &'a [Bytes],
    },
    /// Any frame other than a run of raw pages, copied into one buffer.
    Whole(PageFrame<'a>),
}

/// Reads the frames of one scattered batch (without its length prefix), and stops at the first malformed frame.
#[derive(Debug)]
pub struct ScatteredReader {
    rest: Pieces,
    whole: Vec<u8>,
    raw: Vec<Bytes>,
}

impl ScatteredReader {
    /// Creates a reader for the frames of `batch`.
    #[must_use]
    pub fn new(batch: Pieces) -> Self {
        Self { rest: batch, whole: Vec::new(), raw: Vec::new() }
    }

    /// Returns the next frame, or `None` at the end of the batch.
    ///
    /// # Errors
    /// The frame is malformed; the rest of the batch is discarded.
    pub fn next_frame(&mut self) -> Result<Option<ScatteredFrame<'_>>, WireError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let frame = self.cut_frame();
        if frame.is_err() {
            self.rest = Pieces::default();
        }
        match frame? {
            Some((round, first, count)) => {
                Ok(Some(ScatteredFrame::Raw { round, first, count, pieces: &self.raw }))
            }
            None => BatchReader::new(&self.whole).next().transpose().map(|it| it.map(ScatteredFrame::Whole)),
        }
    }

    /// Takes the next frame from the input. For a frame of uncompressed pages, puts the pages in `self.raw` and returns
    /// the header fields. Any other frame is copied to `self.whole`.
    fn cut_frame(&mut self) -> Result<Option<(Round, PageIndex, u64)>, WireError> {
        let truncated = |needed, left| WireError::Truncated { needed, left };
        self.whole.clear();
        if self.rest.len() < FRAME_HEADER_BYTES {
            return Err(truncated(FRAME_HEADER_BYTES, self.rest.len()));
        }
        self.rest.consume(FRAME_HEADER_BYTES, |piece| self.whole.extend_from_slice(&piece));
        let header = Header::read(self.whole[..].try_into().expect("just cut to this length"));
        let payload = header.payload as usize;
        if payload > self.rest.len() {
            return Err(truncated(payload, self.rest.len()));
        }
        let Some((first, count)) = header.raw_pages() else {
            self.rest.consume(payload, |piece| self.whole.extend_from_slice(&piece));
            // Validate the frame now, so that reading stops at the first malformed frame.
            BatchReader::new(&self.whole).next().transpose()?;
            return Ok(None);
        };
        self.raw.clear();
        self.rest.consume(payload, |piece| self.raw.push(piece));
        Ok(Some((header.round, first, count)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        compression::Compression,
        machine::PAGE_BYTES,
        wire::{BatchWriter, batch::BATCH_PREFIX_BYTES},
    };
    use proptest::prelude::*;

    /// Splits `bytes` into pieces, cycling through the given lengths.
    fn cut(mut bytes: Bytes, lengths: &[usize]) -> Pieces {
        let mut pieces = Pieces::default();
        for length in lengths.iter().cycle() {
            if bytes.is_empty() {
                break;
            }
            pieces.push(bytes.split_to((*length).min(bytes.len())));
        }
        pieces
    }

    /// Parses a batch with `BatchReader`, the reader for contiguous buffers. Returns its frames as text, and the first
    /// error.
    fn read(batch: &[u8]) -> (Vec<String>, Option<WireError>) {
        let mut frames = Vec::new();
        for frame in BatchReader::new(batch) {
            match frame {
                Ok(frame) => frames.push(format!("{frame:?}")),
                Err(error) => return (frames, Some(error)),
            }
        }
        (frames, None)
    }

    fn read_scattered(batch: Pieces) -> (Vec<String>, Option<WireError>) {
        let (mut frames, mut reader) = (Vec::new(), ScatteredReader::new(batch));
        loop {
            match reader.next_frame() {
                Ok(Some(ScatteredFrame::Raw { round, first, pieces, count })) => {
                    let data = pieces.concat();
                    assert_eq!(data.len() as u64, count * PAGE_BYTES as u64);
                    frames.push(format!("{:?}", PageFrame::Raw { round, first, data: &data }));
                }
                Ok(Some(ScatteredFrame::Whole(frame))) => frames.push(format!("{frame:?}")),
                Ok(None) => return (frames, None),
                Err(error) => return (frames, Some(error)),
            }
        }
    }

    #[test]
    fn frames_are_the_same_wherever_the_batch_is_cut() {
        let data: Vec<u8> = (0..3 * PAGE_BYTES).map(|at| (at % 251) as u8).collect();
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
            PageFrame::Reference { round: Round(3), page: PageIndex(5), source: PageIndex(9), hash: [8; 32] },
            PageFrame::Raw { round: Round(3), first: PageIndex(30), data: &data[..PAGE_BYTES] },
            PageFrame::RoundEnd { round: Round(2), pages: 77 },
        ];
        let mut writer = BatchWriter::default();
        assert!(frames.iter().all(|frame| writer.push(frame).is_none()));
        let batch = writer.take().unwrap().slice(BATCH_PREFIX_BYTES..);
        let whole = read(&batch);
        assert_eq!((whole.0.len(), &whole.1), (6, &None));
        for lengths in [&[1][..], &[23, 1], &[24], &[4096], &[6400, 11], &[1 << 20]] {
            assert_eq!(read_scattered(cut(batch.clone(), lengths)), whole, "{lengths:?}");
        }
        // A batch that is truncated anywhere within a frame is detected.
        for length in (0..batch.len()).step_by(7) {
            let short = batch.slice(..length);
            let (frames, error) = read_scattered(cut(short.clone(), &[1000]));
            assert_eq!((frames, error.is_some()), (read(&short).0, read(&short).1.is_some()), "{length}");
        }
    }

    proptest! {
        /// Arbitrary bytes decode the same whether they arrive in scattered chunks or in one buffer.
        #[test]
        fn any_bytes_are_read_as_in_one_piece(
            kind in 0u8..9, count in 0u32..40, length in 0u32..5000,
            bytes in prop::collection::vec(any::<u8>(), 0..5000),
            lengths in prop::collection::vec(1usize..700, 1..5),
        ) {
            let mut shaped = vec![kind, 0, 0, 0];
            shaped.extend_from_slice(&length.to_le_bytes());
            shaped.extend_from_slice(&[1, 0, 0, 0]);
            shaped.extend_from_slice(&count.to_le_bytes());
            shaped.extend_from_slice(&[0; 8]);
            shaped.extend_from_slice(&bytes);
            for bytes in [shaped, bytes] {
                let (frames, error) = read_scattered(cut(Bytes::from(bytes.clone()), &lengths));
                let whole = read(&bytes);
                prop_assert_eq!((frames, error.is_some()), (whole.0, whole.1.is_some()));
            }
        }
    }
}
