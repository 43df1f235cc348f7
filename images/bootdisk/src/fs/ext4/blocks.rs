//! Maps a file's logical blocks to physical blocks, by extents (ext4) or indirect blocks (ext2 and ext3).

use super::geometry::{Geometry, INODE_BYTES, ReadAt, file_bytes};
use crate::fs::OpenError;
use crate::numbers::u32_at;
use std::ops::Range;

/// Inode flag that indicates an extent tree.
const EXTENTS_FLAG: u32 = 0x8_0000;
const EXTENTS_MAGIC: u16 = 0xf30a;
const DEPTH_MAX: u16 = 5;
/// A greater length marks an extent as preallocated, so that it reads as zeros.
const WRITTEN_BLOCKS_MAX: u16 = 1 << 15;

/// Maximum number of block runs in an ext4 file: enough for a fully fragmented 1 GiB journal with the smallest block
/// size.
const RUNS_MAX: usize = 1 << 20;

/// A run of blocks that are contiguous both in the file and on the device.
#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    blocks: u64,
    start: u64,
}

/// The block runs of a file, sorted by logical block.
#[derive(Debug, Default)]
pub struct BlockMap(Vec<Run>);

impl BlockMap {
    /// Reads the block map of an inode.
    pub fn read(read: ReadAt, shape: &Geometry, inode: &[u8; INODE_BYTES]) -> Result<Self, OpenError> {
        let mut map = Self::default();
        let root = &inode[40..100];
        if u32_at(inode, 32) & EXTENTS_FLAG != 0 {
            map.add_extents(read, shape, root, DEPTH_MAX)?;
            return Ok(map);
        }
        let mut left = 0..file_bytes(inode).div_ceil(shape.block_bytes);
        for (index, entry) in root.chunks_exact(4).enumerate() {
            let block = u32_at(entry, 0);
            map.add_blocks(read, shape, block, index.saturating_sub(11), &mut left)?;
        }
        Ok(map)
    }

    /// Returns the physical block that holds logical block `index` of the file, or `None` in a hole.
    pub fn physical_block(&self, index: u64) -> Option<u64> {
        let after = self.0.partition_point(|run| run.first <= index);
        let run = self.0.get(after.checked_sub(1)?)?;
        (index - run.first < run.blocks).then(|| run.start + (index - run.first))
    }

    fn add(&mut self, run: Run) -> Result<(), OpenError> {
        if let Some(last) = self.0.last_mut() {
            let end = last.first + last.blocks;
            if run.first < end {
                return Err(damaged());
            }
            if run.first == end && run.start == last.start + last.blocks {
                last.blocks += run.blocks;
                return Ok(());
            }
        }
        if self.0.len() == RUNS_MAX {
            return Err(damaged());
        }
        self.0.push(run);
        Ok(())
    }

    fn add_extents(
        &mut self,
        read: ReadAt,
        shape: &Geometry,
        node: &[u8],
        depth_max: u16,
    ) -> Result<(), OpenError> {
        let half = |at: usize| u16::from_le_bytes([node[at], node[at + 1]]);
        let word = |at: usize| u32::from(half(at)) | u32::from(half(at + 2)) << 16;
        let (entries, depth) = (usize::from(half(2)), half(6));
        if half(0) != EXTENTS_MAGIC || depth > depth_max || 12 * (entries + 1) > node.len() {
            return Err(damaged());
        }
        for at in (1..=entries).map(|entry| entry * 12) {
            if depth == 0 {
                let start = u64::from(word(at + 8)) | u64::from(half(at + 6)) << 32;
                if half(at + 4) <= WRITTEN_BLOCKS_MAX {
                    self.add(Run { first: word(at).into(), blocks: half(at + 4).into(), start })?;
                }
                continue;
            }
            let child = u64::from(word(at + 4)) | u64::from(half(at + 8)) << 32;
            let child = read_block(read, shape, child)?;
            // Recurse with a lower depth limit, so that even a cyclic extent tree ends the recursion.
            self.add_extents(read, shape, &child, depth - 1)?;
        }
        Ok(())
    }

    /// Maps the next logical blocks of `left`: to `block` itself if `depth` is 0, or else to the data blocks below it.
    fn add_blocks(
        &mut self,
        read: ReadAt,
        shape: &Geometry,
        block: u32,
        depth: usize,
        left: &mut Range<u64>,
    ) -> Result<(), OpenError> {
        if left.is_empty() {
            return Ok(());
        }
        if block == 0 {
            // A hole, as large as all blocks below this entry.
            left.start += (shape.block_bytes / 4).pow(depth as u32);
            return Ok(());
        }
        if depth == 0 {
            left.start += 1;
            return self.add(Run { first: left.start - 1, blocks: 1, start: block.into() });
        }
        for entry in read_block(read, shape, block.into())?.chunks_exact(4) {
            let block = u32_at(entry, 0);
            self.add_blocks(read, shape, block, depth - 1, left)?;
        }
        Ok(())
    }
}

fn read_block(read: ReadAt, shape: &Geometry, block: u64) -> Result<Vec<u8>, OpenError> {
    let mut bytes = vec![0; usize::try_from(shape.block_bytes).expect("at most 64 KiB")];
    read(block.saturating_mul(shape.block_bytes), &mut bytes)?;
    Ok(bytes)
}

fn damaged() -> OpenError {
    OpenError::other("damaged ext4: a block map is invalid or too fragmented")
}
