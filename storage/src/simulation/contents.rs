//! Block contents in simulations: each block holds the number of its write and its own index.

use crate::hashed::HashedBlocks;
use crate::owner::core::Command;
use std::ops::Range;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, VolumeId};

/// Builds a test block that is stamped with its write number `content` and its block index `block`.
#[must_use]
pub fn block_of(content: u64, block: u64) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK_BYTES];
    bytes[..8].copy_from_slice(&content.to_le_bytes());
    bytes[8..16].copy_from_slice(&block.to_le_bytes());
    bytes
}

/// Returns the number in a test block's first eight bytes, which identifies the write that produced the block.
#[must_use]
pub fn content_of(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |first| u64::from_le_bytes(*first))
}

/// Builds a command that writes `content` to all of `blocks`; content 0 writes zeros.
#[must_use]
pub fn write_command(id: VolumeId, blocks: Range<u64>, content: u64) -> Command {
    let (first, count) = (BlockIndex(blocks.start), (blocks.end - blocks.start) as u32);
    let data: Vec<u8> = blocks.flat_map(|block| block_of(content, block)).collect();
    let content = (content > 0).then(|| HashedBlocks::new(id, first, data.into()));
    Command::Write { first, count, content }
}
