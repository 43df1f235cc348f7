//! Write payloads with a checksum for each block, for end-to-end data integrity.
//!
//! The process that submits a block hashes it once, and the checksum travels with the block to every replica and into
//! the log. Corruption in the network, the kernel or any host's memory is therefore detected on read. An owner that
//! sends wrong checksums makes only its own volume unreadable.

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, VolumeId};

/// Returns a 64-bit BLAKE3 checksum over volume, block index and content, so that misplaced blocks are detected too.
#[must_use]
pub fn block_checksum(volume: VolumeId, block: BlockIndex, data: &[u8]) -> u64 {
    // Use volume and block index as the hash key rather than as a prefix, so that the content stays aligned to BLAKE3's
    // chunks, which are hashed in parallel.
    let mut place = [0; 32];
    place[..8].copy_from_slice(&volume.0.to_le_bytes());
    place[8..16].copy_from_slice(&block.0.to_le_bytes());
    let mut short = [0; 8];
    short.copy_from_slice(&blake3::keyed_hash(&place, data).as_bytes()[..8]);
    u64::from_le_bytes(short)
}

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// The per-block checksums of a write; empty for a write of zeros. Cloning is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checksums(Arc<[u64]>);

impl Checksums {
    /// Computes the checksums of `data`, whose blocks have the indexes `blocks` in `volume`.
    pub(crate) fn of(volume: VolumeId, blocks: impl Iterator<Item = u64>, data: &[u8]) -> Self {
        let blocks = blocks.zip(data.chunks_exact(BLOCK_BYTES));
        Self(blocks.map(|(block, content)| block_checksum(volume, BlockIndex(block), content)).collect())
    }

    /// Returns whether there are no checksums, which denotes a write of zeros.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn to_vec(&self) -> Vec<u64> {
        self.0.to_vec()
    }

    /// Returns the checksums of a subrange of the blocks.
    pub(crate) fn part(&self, blocks: Range<usize>) -> Self {
        Self(self.0[blocks].into())
    }
}

/// Serializes checksums as raw bytes, because varints would be larger and slower.
impl Serialize for Checksums {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::with_capacity(self.0.len() * CHECKSUM_BYTES);
        self.0.iter().for_each(|checksum| bytes.extend_from_slice(&checksum.to_le_bytes()));
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Checksums {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl Visitor<'_> for Bytes {
            type Value = Checksums;

            fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
                to.write_str("checksums of 8 bytes each")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Checksums, E> {
                let (checksums, rest) = bytes.as_chunks::<CHECKSUM_BYTES>();
                if !rest.is_empty() {
                    return Err(E::invalid_length(bytes.len(), &self));
                }
                Ok(Checksums(checksums.iter().copied().map(u64::from_le_bytes).collect()))
            }
        }
        deserializer.deserialize_bytes(Bytes)
    }
}

/// Whole data blocks with their checksums. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HashedBlocks {
    data: Bytes,
    checksums: Checksums,
}

impl HashedBlocks {
    /// Hashes whole blocks that are to be written to a volume.
    #[must_use]
    pub fn new(volume: VolumeId, first: BlockIndex, data: Bytes) -> Self {
        let checksums = Checksums::of(volume, first.0.., &data);
        Self { data, checksums }
    }

    /// Wraps blocks that were already hashed; returns `None` unless there is exactly one checksum per block. The
    /// checksums are verified only when the blocks are read.
    #[must_use]
    pub fn hashed(data: Bytes, checksums: Checksums) -> Option<Self> {
        (data.len() == checksums.len() * BLOCK_BYTES).then_some(Self { data, checksums })
    }

    #[must_use]
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// Returns the checksum of each block.
    #[must_use]
    pub fn checksums(&self) -> &Checksums {
        &self.checksums
    }

    /// Returns the wire payload for blocks fetched from another replica: the data and its checksums, or empty values
    /// for zeros.
    pub(crate) fn on_the_wire(
        volume: VolumeId,
        first: BlockIndex,
        zero: bool,
        data: Bytes,
    ) -> (Bytes, Checksums) {
        let content = (!zero).then(|| Self::new(volume, first, data));
        content.map(Self::into_parts).unwrap_or_default()
    }

    /// Returns a subrange of the blocks with their checksums.
    pub(crate) fn part(&self, blocks: Range<usize>) -> Self {
        let data = self.data.slice(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES);
        Self { data, checksums: self.checksums.part(blocks) }
    }

    pub(crate) fn into_parts(self) -> (Bytes, Checksums) {
        (self.data, self.checksums)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_come_out_as_they_went_in_and_parts_of_one_are_refused() {
        let content = HashedBlocks::new(VolumeId(3), BlockIndex(9), Bytes::from(vec![7; 2 * BLOCK_BYTES]));
        let bytes = postcard::to_vec(content.checksums()).unwrap();
        assert_eq!(bytes.len(), 1 + 2 * CHECKSUM_BYTES);
        let checksums: Checksums = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(HashedBlocks::hashed(content.data().clone(), checksums.clone()), Some(content));
        assert_eq!(HashedBlocks::hashed(Bytes::from(vec![7; BLOCK_BYTES]), checksums), None);
        assert!(postcard::from_bytes::<Checksums>(&[1, 5]).is_err());
    }
}
