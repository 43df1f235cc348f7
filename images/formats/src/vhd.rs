//! Reader for vhd images of Virtual PC, older Hyper-V and XenServer: either raw data with a footer (fixed) or a table
//! and blocks (dynamic). Integers are big-endian.

use crate::{
    ImageError,
    blocks::{self, BlockGeometry},
    bytes::{big, index},
    detect::{TAIL_BYTES, vhd_footer},
    disk::Disk,
    patched::{Patched, cut_off, damaged},
};
use std::fs::File;

/// Disk types in the vhd footer.
pub const FIXED: u64 = 2;
const DYNAMIC: u64 = 3;

/// Sector size. Each block is preceded by a bitmap with one bit per sector, padded to whole sectors.
const SECTOR: u64 = 512;

const UNUSED: u64 = 0xffff_ffff;

/// Opens a vhd image in a file range. Format detection has already rejected snapshots.
///
/// # Errors
/// Fails if the image is damaged or truncated.
pub fn open(file: File, start: u64, len: u64) -> Result<Disk, ImageError> {
    let file = Patched::new(file, start, len);
    let (mut head, mut tail) = ([0; TAIL_BYTES], [0; TAIL_BYTES]);
    file.read_at(&mut head, 0)?;
    file.read_at(&mut tail, len.saturating_sub(TAIL_BYTES as u64))?;
    let footer = vhd_footer(&head, &tail).ok_or_else(cut_off)?;
    let size = big(footer, 48, 8);
    match big(footer, 60, 4) {
        FIXED => {
            let is_there = (1..=len).contains(&size);
            is_there.then(|| Disk::new(size, file)).ok_or_else(cut_off)
        }
        DYNAMIC => open_dynamic(file, size, big(footer, 16, 8)),
        _ => Err(damaged("its disk type is unknown")),
    }
}

fn open_dynamic(file: Patched, size: u64, header_at: u64) -> Result<Disk, ImageError> {
    let mut header = [0; 1024];
    file.read_at(&mut header, header_at)?;
    if !header.starts_with(b"cxsparse") {
        return Err(damaged("its second header is missing"));
    }
    let shape = BlockGeometry { size, block_bytes: big(&header, 32, 4) };
    let blocks = shape.blocks()?;
    if big(&header, 28, 4) < blocks {
        return Err(damaged("its table is shorter than the disk"));
    }
    let bits = (shape.block_bytes / SECTOR / 8).next_multiple_of(SECTOR);
    let mut bytes = vec![0; index(blocks) * 4];
    file.read_at(&mut bytes, big(&header, 16, 8))?;
    let place = |entry: &[u8]| match big(entry, 0, 4) {
        UNUSED => 0,
        sector => sector * SECTOR + bits,
    };
    let places = bytes.chunks_exact(4).map(place).collect();
    blocks::disk(file, shape, places)
}
