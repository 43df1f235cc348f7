//! Reader for VirtualBox disk images (vdi): a header, a table that maps each disk block to a block of the file, and the
//! blocks.

use crate::{
    ImageError,
    blocks::{self, BlockGeometry},
    bytes::{index, little},
    detect::{Conversion, Foreign, MERGE},
    disk::Disk,
    patched::{Patched, damaged},
};
use std::fs::File;

const HEADER_BYTES: usize = 512;

/// Entries of the VDI block table at or above this value denote an unallocated or discarded block.
const UNUSED: u64 = 0xffff_fffe;

/// Opens a vdi image in a file range.
///
/// # Errors
/// Fails if the image is damaged or truncated, or is a snapshot.
pub fn open(file: File, start: u64, len: u64) -> Result<Disk, ImageError> {
    let file = Patched::new(file, start, len);
    let mut header = [0; HEADER_BYTES];
    file.read_at(&mut header, 0)?;
    let field = |at, len| little(&header, at, len);
    if field(0x46, 2) != 1 {
        let old = Foreign::from(("a VirtualBox disk (vdi) of an unusual version", Conversion::Convert));
        return Err(ImageError::Foreign(old));
    }
    // Accept only vdi image types 1 (dynamic) and 2 (fixed). All other types need a parent image.
    if !matches!(field(0x4c, 4), 1 | 2) {
        let snapshot =
            Foreign::from(("a VirtualBox snapshot (vdi), which holds only what has changed", MERGE));
        return Err(ImageError::Foreign(snapshot));
    }
    let (table, data) = (field(0x154, 4), field(0x158, 4));
    let shape = BlockGeometry { size: field(0x170, 8), block_bytes: field(0x178, 4) };
    let blocks = shape.blocks()?;
    // Reject a VDI header that declares per-block extra data, which no known writer uses, or a block table too small
    // for the disk.
    if field(0x17c, 4) != 0 || field(0x180, 4) < blocks {
        return Err(damaged("its header describes an unsupported block table"));
    }
    let mut bytes = vec![0; index(blocks) * 4];
    file.read_at(&mut bytes, table)?;
    let place = |entry: &[u8]| match little(entry, 0, 4) {
        UNUSED.. => 0,
        number => data + number * shape.block_bytes,
    };
    let places = bytes.chunks_exact(4).map(place).collect();
    blocks::disk(file, shape, places)
}
