//! A hash of the whole content of a disk. Blocks of zeros are left out, so it is the same for every format and costs nothing for holes.

use crate::{
    ImageError,
    bytes::index,
    disk::{Disk, Run},
    qcow2::Identity,
    sparse::runs,
};
use std::ops::Range;
use types::limits::BLOCK_BYTES;

/// Size of the buffer for reading a disk to hash it.
const BUFFER_BYTES: u64 = 1 << 20;

/// Incremental hasher for a disk's content.
#[derive(Default)]
pub struct Digest(blake3::Hasher);

impl Digest {
    /// Hashes the data at `offset`. Offsets must be block-aligned and ascending.
    pub fn update(&mut self, offset: u64, data: &[u8]) {
        for (at, block) in (offset..).step_by(BLOCK_BYTES).zip(data.chunks(BLOCK_BYTES)) {
            if runs(block).next().is_some() {
                self.0.update(&at.to_le_bytes()).update(block);
            }
        }
    }

    /// Returns the hash of the content added so far.
    pub fn finish(&self) -> Identity {
        let mut identity = Identity::default();
        self.0.finalize_xof().fill(&mut identity);
        identity
    }
}

/// Hashes a whole disk.
///
/// # Errors
/// The image can't be read.
pub fn digest(disk: &mut Disk) -> Result<Identity, ImageError> {
    let mut digest = Digest::default();
    let end = disk.size().next_multiple_of(BLOCK_BYTES as u64);
    for_data(disk, 0..end, |offset, data| {
        digest.update(offset, data);
        Ok(())
    })?;
    Ok(digest.finish())
}

/// Calls `visit` for the data in a range that starts on a block boundary, skipping blocks that the image marks as
/// zeros.
///
/// # Errors
/// The image can't be read, or `visit` fails.
pub fn for_data(
    disk: &mut Disk,
    range: Range<u64>,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let (mut at, mut buffer) = (range.start, Vec::new());
    while at < range.end {
        let (run, len) = disk.run(at)?;
        let blocks = len - len % BLOCK_BYTES as u64;
        if run == Run::Zeros && blocks > 0 {
            at = at.saturating_add(blocks);
            continue;
        }
        let len = blocks.clamp(BLOCK_BYTES as u64, BUFFER_BYTES).min(range.end - at);
        buffer.resize(index(len), 0);
        disk.read(at, &mut buffer)?;
        visit(at, &buffer)?;
        at += len;
    }
    Ok(())
}
