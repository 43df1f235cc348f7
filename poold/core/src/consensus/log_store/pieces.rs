//! Splits large Raft log entries into small sled values.
//!
//! sled stores anything larger than 128 KiB in separate files, which are never synced and outlive their entries. The
//! same applies to a tree page, which holds up to 17 neighbouring values. So entries are split well below that size:
//!
//! ```text
//!  key: index (8 bytes)                      a whole entry
//!  key: index (8 bytes), number (2 bytes)    one piece; the pieces together are the checksummed entry
//! ```
//! All pieces are written in one batch, and the entry's checksum detects a missing piece. Hosts at feature level 4
//! can't read pieces and may open this log after a downgrade, so entries in their format are never split.

use super::TypeConfig;
use openraft::{Entry, EntryPayload};
use pool_state::EntryForm;
use proto::limits::RAFT_ENTRY_BYTES_MAX;
use sled::IVec;
use std::io;
use std::iter::Peekable;

/// Size in bytes of a Raft log index encoded as a database key.
const INDEX_BYTES: usize = 8;

/// Maximum size of each piece into which a large Raft entry is split. 31 pieces fit into a sled tree page before sled
/// stores that page in a separate file.
const PIECE_BYTES: usize = 4 << 10;

// Check that the number of pieces of a split Raft entry fits in 16 bits; the factor 2 amply covers encoding overhead.
const _: () = assert!(2 * RAFT_ENTRY_BYTES_MAX / PIECE_BYTES < u16::MAX as usize);

/// Returns whether a Raft entry may be stored in pieces. That is allowed only if every daemon version that might open
/// this log can read split entries.
fn may_split(entry: &Entry<TypeConfig>) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(entry) if entry.form == EntryForm::Names)
}

/// Adds an encoded Raft log entry to a sled batch, split into several values if it is large.
pub fn insert(batch: &mut sled::Batch, entry: &Entry<TypeConfig>, sealed: Vec<u8>) {
    let key = entry.log_id.index.to_be_bytes();
    if sealed.len() <= PIECE_BYTES || !may_split(entry) {
        batch.insert(&key, sealed);
        return;
    }
    for (number, piece) in (0_u16..).zip(sealed.chunks(PIECE_BYTES)) {
        batch.insert([&key[..], &number.to_be_bytes()].concat(), piece);
    }
}

/// Iterator that reassembles encoded entries from their pieces.
pub struct Reassembler<I: Iterator> {
    pairs: Peekable<I>,
}

impl<I: Iterator<Item = sled::Result<(IVec, IVec)>>> Reassembler<I> {
    /// Wraps an iterator over the Raft log's key-value pairs in sled. It must start at the first piece of a log entry.
    pub fn of(pairs: I) -> Self {
        Self { pairs: pairs.peekable() }
    }
}

impl<I: Iterator<Item = sled::Result<(IVec, IVec)>>> Iterator for Reassembler<I> {
    type Item = io::Result<IVec>;

    fn next(&mut self) -> Option<io::Result<IVec>> {
        let (key, value) = match self.pairs.next()? {
            Ok(pair) => pair,
            Err(error) => return Some(Err(io::Error::other(error))),
        };
        if key.len() <= INDEX_BYTES {
            return Some(Ok(value));
        }
        let index = &key[..INDEX_BYTES];
        let mut whole = value.to_vec();
        let is_next = |pair: &I::Item| pair.as_ref().is_ok_and(|(key, _)| key.starts_with(index));
        while let Some(Ok((_, piece))) = self.pairs.next_if(is_next) {
            whole.extend_from_slice(&piece);
        }
        Some(Ok(whole.into()))
    }
}
