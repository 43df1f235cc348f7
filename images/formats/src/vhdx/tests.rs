//! Test helper that turns a cleanly closed vhdx image into one with an unreplayed log.

use super::{HEADERS, checksum::checksum};
use crate::bytes::{index, little};

/// File offset at which QEMU places the vhdx log.
pub const LOG_AT: usize = 1 << 20;

const SECTOR: usize = 4096;
const ID: [u8; 16] = [7; 16];
const SEQUENCE: u64 = (3 << 32) | 5;

fn sign(structure: &mut [u8]) {
    let sum = checksum(structure);
    structure[4..8].copy_from_slice(&sum.to_le_bytes());
}

/// Builds a VHDX log entry with at most one data sector.
fn entry(sequence: u64, tail: usize, sector: Option<(usize, &[u8])>, file_bytes: usize) -> Vec<u8> {
    let mut entry = vec![0; if sector.is_some() { 2 * SECTOR } else { SECTOR }];
    let len = entry.len();
    let mut put = |at: usize, bytes: &[u8]| entry[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, b"loge");
    put(8, &(len as u32).to_le_bytes());
    put(12, &(tail as u32).to_le_bytes());
    put(16, &sequence.to_le_bytes());
    put(32, &ID);
    put(48, &(file_bytes as u64).to_le_bytes());
    put(56, &(file_bytes as u64).to_le_bytes());
    if let Some((at, bytes)) = sector {
        put(24, &1_u32.to_le_bytes());
        put(64, b"desc");
        put(68, &bytes[SECTOR - 4..]);
        put(72, &bytes[..8]);
        put(80, &(at as u64).to_le_bytes());
        put(88, &sequence.to_le_bytes());
        put(SECTOR, b"data");
        put(SECTOR + 4, &((sequence >> 32) as u32).to_le_bytes());
        put(SECTOR + 8, &bytes[8..SECTOR - 4]);
        put(2 * SECTOR - 4, &(sequence as u32).to_le_bytes());
    }
    sign(&mut entry);
    entry
}

/// Moves the first sector of the block allocation table into the log, in an entry that wraps around the end of the log.
pub fn move_table_to_log(file: &mut [u8]) {
    let log_bytes = index(little(file, index(HEADERS[0]) + 68, 4));
    let regions = &file[192 << 10..256 << 10];
    let table = super::entry_of(&regions[16..], super::TABLE).map(|entry| index(little(entry, 16, 8)));
    let table = table.expect("the table of blocks");
    let sector = file[table..table + SECTOR].to_vec();
    file[table..table + SECTOR].fill(0);

    let (len, last) = (file.len(), log_bytes - SECTOR);
    // Write three VHDX log entries: a stale one with wrong table data, an empty one that begins the active sequence,
    // and the newest, which holds the table sector and wraps around the end of the log.
    let old = entry(SEQUENCE - 2, 4 * SECTOR, Some((table, &[0xff; SECTOR][..])), len);
    let first = entry(SEQUENCE - 1, last - SECTOR, None, len);
    let newest = entry(SEQUENCE, last - SECTOR, Some((table, &sector[..])), len);
    file[LOG_AT + 4 * SECTOR..][..old.len()].copy_from_slice(&old);
    file[LOG_AT + last - SECTOR..][..first.len()].copy_from_slice(&first);
    file[LOG_AT + last..][..SECTOR].copy_from_slice(&newest[..SECTOR]);
    file[LOG_AT..][..SECTOR].copy_from_slice(&newest[SECTOR..]);
    for at in HEADERS.map(index) {
        let header = &mut file[at..at + SECTOR];
        header[48..64].copy_from_slice(&ID);
        sign(header);
    }
}
