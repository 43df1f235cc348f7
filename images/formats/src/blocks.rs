//! Shared reader for image formats with a block allocation table that maps disk blocks to file offsets (VirtualBox and
//! Hyper-V).

use crate::{
    ImageError,
    bytes::index,
    disk::{Content, Disk, Run},
    patched::{Patched, cut_off, damaged},
};

/// Maximum number of blocks in a disk image. That allows 8 TiB at the smallest block size in common use, and limits the
/// block table to 64 MiB.
const BLOCKS_MAX: u64 = 1 << 23;

/// Smallest and largest block size accepted in a disk image's block allocation table.
const BLOCK_BYTES_MIN: u64 = 64 << 10;
const BLOCK_BYTES_MAX: u64 = 256 << 20;

/// Virtual size and block size of a disk.
#[derive(Debug, Clone, Copy)]
pub struct BlockGeometry {
    /// Virtual disk size in bytes.
    pub size: u64,
    /// Size in bytes of the image format's allocation blocks. The last block may extend past the end of the disk.
    pub block_bytes: u64,
}

impl BlockGeometry {
    /// Returns the number of blocks in the disk.
    ///
    /// # Errors
    /// Fails if the block size or block count is outside the accepted range.
    pub fn blocks(self) -> Result<u64, ImageError> {
        let is_block = self.block_bytes.is_power_of_two()
            && (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&self.block_bytes);
        let blocks = if is_block { self.size.div_ceil(self.block_bytes) } else { 0 };
        let is_usual = (1..=BLOCKS_MAX).contains(&blocks);
        is_usual.then_some(blocks).ok_or_else(|| damaged("its header has an invalid size"))
    }
}

struct Blocks {
    file: Patched,
    block_bytes: u64,
    /// File offset of each block; 0 means that the block is unallocated and reads as zeros.
    offsets: Vec<u64>,
}

/// Creates a disk whose blocks are at the given file offsets. An offset of 0 marks an unallocated block.
///
/// # Errors
/// Fails if a block extends past the end of the file.
pub fn disk(file: Patched, shape: BlockGeometry, places: Vec<u64>) -> Result<Disk, ImageError> {
    let BlockGeometry { size, block_bytes } = shape;
    for (number, place) in places.iter().enumerate().filter(|(_, place)| **place != 0) {
        let needed = size.saturating_sub(number as u64 * block_bytes).min(block_bytes);
        if place.saturating_add(needed) > file.len() {
            return Err(cut_off());
        }
    }
    Ok(Disk::new(size, Blocks { file, block_bytes, offsets: places }))
}

impl Content for Blocks {
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let rest = self.offsets.get(index(offset / self.block_bytes)..).unwrap_or_default();
        let is_data = rest.first().is_some_and(|place| *place != 0);
        let alike = rest.iter().take_while(|place| (**place != 0) == is_data).count() as u64;
        let run = if is_data { Run::Data } else { Run::Zeros };
        Ok((run, alike.max(1) * self.block_bytes - offset % self.block_bytes))
    }

    fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> Result<(), ImageError> {
        while !buffer.is_empty() {
            let within = offset % self.block_bytes;
            let len = index(self.block_bytes - within).min(buffer.len());
            let (part, rest) = buffer.split_at_mut(len);
            match self.offsets.get(index(offset / self.block_bytes)) {
                None | Some(0) => part.fill(0),
                Some(place) => self.file.read_at(part, place + within)?,
            }
            buffer = rest;
            offset += len as u64;
        }
        Ok(())
    }
}
