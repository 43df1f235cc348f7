//! Reader for Hyper-V vhdx images (MS-VHDX): headers, regions, a block allocation table and blocks. Integers are
//! little-endian.
//!
//! ```text
//!  header ─▶ log, replayed in memory ─▶ regions ─┬─ metadata: sizes
//!                                                └─ table: state and file offset of each block
//! ```
//! After each chunk of blocks, the table has an entry for a sector bitmap, which only snapshots use.

mod checksum;
mod log;
#[cfg(test)]
pub mod tests;

use crate::{
    ImageError,
    blocks::{self, BlockGeometry},
    bytes::{index, little},
    detect::{Foreign, MERGE},
    disk::Disk,
    patched::{Patched, cut_off, damaged},
};
use checksum::has_valid_checksum;
use std::fs::File;

const HEADERS: [u64; 2] = [64 << 10, 128 << 10];
const HEADER_BYTES: usize = 4096;

/// Offsets of the two copies of the region table, and the size of the region and metadata tables.
const REGIONS: [u64; 2] = [192 << 10, 256 << 10];
const TABLE_BYTES: usize = 64 << 10;

/// GUIDs of regions and metadata items, in on-disk byte order.
const TABLE: u128 = 0x6677_c22d_23f6_0042_9d64_115e_9bfd_4a08;
const METADATA: u128 = 0x06a2_7c8b_9047_9a4b_b8fe_575f_050f_886e;
const PARAMETERS: u128 = 0x3767_a1ca_36fa_434d_b3b6_33f0_aa44_e76b;
const SIZE: u128 = 0x2442_a52f_1bcd_7648_b211_5dbe_d83b_f4b8;
const SECTOR: u128 = 0x1dbf_4181_6fa9_0947_ba47_f233_a8fa_ab5f;

/// Flag in the file parameters: the image is a differencing disk.
const HAS_PARENT: u64 = 2;

/// Block table entries: the state of a fully present block, and the masks for state and file offset.
const PRESENT: u64 = 6;
const STATE: u64 = 7;
const OFFSET_MASK: u64 = !0xf_ffff;

/// Finds the 32-byte entry with GUID `id` among the entries of a VHDX table.
fn entry_of(entries: &[u8], id: u128) -> Option<&[u8]> {
    entries.chunks_exact(32).find(|entry| entry.starts_with(&id.to_be_bytes()))
}

/// Opens a vhdx image in a file range.
///
/// # Errors
/// Fails if the image is damaged or truncated, or is a snapshot.
pub fn open(file: File, start: u64, len: u64) -> Result<Disk, ImageError> {
    let file = Patched::new(file, start, len);
    let mut headers = Vec::new();
    for at in HEADERS {
        let mut header = vec![0; HEADER_BYTES];
        file.read_at(&mut header, at)?;
        if header.starts_with(b"head") && has_valid_checksum(&header) {
            headers.push(header);
        }
    }
    // Of the image's two headers, use the valid one with the higher sequence number.
    let header = headers.into_iter().max_by_key(|header| little(header, 8, 8));
    let header = header.ok_or_else(|| damaged("none of its headers has a valid checksum"))?;
    let file = log::replay(file, &header)?;

    let regions = regions(&file)?;
    let region = |id| {
        let entry = entry_of(&regions, id).ok_or_else(|| damaged("a required region is missing"));
        entry.map(|entry| little(entry, 16, 8))
    };
    let (table_at, metadata_at) = (region(TABLE)?, region(METADATA)?);
    let mut metadata = vec![0; TABLE_BYTES];
    file.read_at(&mut metadata, metadata_at)?;
    let item = |id| {
        let entry = metadata.get(32..).and_then(|entries| entry_of(entries, id));
        let entry = entry.ok_or_else(|| damaged("its header does not specify the disk size"))?;
        let mut value = [0; 8];
        let len = index(little(entry, 20, 4)).min(8);
        file.read_at(&mut value[..len], metadata_at.saturating_add(little(entry, 16, 4)))?;
        Ok::<u64, ImageError>(u64::from_le_bytes(value))
    };
    let (parameters, sector_bytes) = (item(PARAMETERS)?, item(SECTOR)?);
    if parameters >> 32 & HAS_PARENT != 0 {
        let snapshot =
            Foreign::from(("a Hyper-V snapshot (avhdx), which holds only what has changed", MERGE));
        return Err(ImageError::Foreign(snapshot));
    }
    let shape = BlockGeometry { size: item(SIZE)?, block_bytes: parameters & 0xffff_ffff };
    let blocks = shape.blocks()?;
    if !matches!(sector_bytes, 512 | 4096) {
        return Err(damaged("its sector size is invalid"));
    }
    // The block allocation table has one sector bitmap entry after every `chunk` block entries. Each bitmap covers 2^23
    // sectors.
    let chunk = ((sector_bytes << 23) / shape.block_bytes).max(1);
    let entries = blocks + (blocks - 1) / chunk;
    let mut table = vec![0; index(entries) * 8];
    file.read_at(&mut table, table_at)?;
    let place = |block: u64| {
        let entry = little(&table, index(block + block / chunk) * 8, 8);
        if entry & STATE == PRESENT { entry & OFFSET_MASK } else { 0 }
    };
    let places = (0..blocks).map(place).collect();
    blocks::disk(file, shape, places)
}

/// Returns the entries of the first valid copy of the region table.
fn regions(file: &Patched) -> Result<Vec<u8>, ImageError> {
    let mut table = vec![0; TABLE_BYTES];
    for at in REGIONS {
        file.read_at(&mut table, at)?;
        if table.starts_with(b"regi") && has_valid_checksum(&table) {
            return Ok(table.split_off(16));
        }
    }
    Err(cut_off())
}
