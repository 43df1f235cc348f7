//! Replays the log of a vhdx image that was not closed cleanly. Ignoring the log would lose the image's most recent
//! changes.
//!
//! ```text
//!  [entry 7][entry 8][entry 5][entry 6]      circular; the newest entry points to the oldest active one
//!     └ descriptors │ sectors
//! ```
//! The replay happens in memory; the file is never modified.

use super::checksum::has_valid_checksum;
use crate::{
    ImageError,
    bytes::{index, little},
    patched::{Patched, Write, cut_off, damaged},
};
use std::collections::BTreeMap;

/// Maximum log size. Windows and QEMU write 1 MiB.
const LOG_BYTES_MAX: u64 = 16 << 20;

/// Size of a log sector. Entries consist of whole sectors.
const SECTOR: usize = 4096;

/// Limit on the total length of all VHDX log entries, as a multiple of the log's size. It bounds the work for a corrupt
/// log with overlapping entries.
const LAPS_MAX: usize = 4;

/// Sizes of a VHDX log entry's header and of each of its descriptors.
const HEADER_BYTES: usize = 64;
const DESCRIPTOR_BYTES: usize = 32;

struct Entry {
    sequence: u64,
    /// Offset in the vhdx log of the first entry of the entry sequence that this one ends.
    tail: usize,
    /// Size of the VHDX file that was durable when this log entry was written; `last` is the size after the entry is
    /// applied.
    flushed: u64,
    last: u64,
    bytes: Vec<u8>,
}

/// Returns a view of the file with its log replayed. `header` is the current vhdx header.
///
/// # Errors
/// Fails if the log is damaged or the file is shorter than the log requires.
pub fn replay(file: Patched, header: &[u8]) -> Result<Patched, ImageError> {
    let id = &header[48..64];
    if id.iter().all(|byte| *byte == 0) {
        return Ok(file);
    }
    let (len, at) = (little(header, 68, 4), little(header, 72, 8));
    if len == 0 || len > LOG_BYTES_MAX || !index(len).is_multiple_of(SECTOR) {
        return Err(damaged("its log has an invalid length"));
    }
    let mut log = vec![0; index(len)];
    file.read_at(&mut log, at)?;
    let entries = entries(&log, id)?;
    let mut newest: Vec<usize> = entries.keys().copied().collect();
    newest.sort_unstable_by_key(|at| std::cmp::Reverse(entries[at].sequence));
    let current = newest.into_iter().find_map(|head| sequence(&entries, head, log.len()));
    let current = current.ok_or_else(|| damaged("its log can't be read"))?;
    let (mut writes, mut end) = (Vec::new(), 0);
    for entry in current {
        if file.len() < entry.flushed {
            return Err(cut_off());
        }
        end = entry.last;
        add(entry, &mut writes)?;
    }
    Ok(file.with(writes, end))
}

/// Returns all log entries with a valid checksum, keyed by log offset.
fn entries(log: &[u8], id: &[u8]) -> Result<BTreeMap<usize, Entry>, ImageError> {
    let (mut entries, mut read) = (BTreeMap::new(), 0);
    for at in (0..log.len()).step_by(SECTOR) {
        let header = &log[at..at + HEADER_BYTES];
        let field = |at, len| little(header, at, len);
        let len = index(field(8, 4));
        let is_entry = header.starts_with(b"loge")
            && header[32..48] == *id
            && (SECTOR..=log.len()).contains(&len)
            && len.is_multiple_of(SECTOR);
        if !is_entry {
            continue;
        }
        read += len;
        if read > log.len() * LAPS_MAX {
            return Err(damaged("its log is inconsistent"));
        }
        let behind = len.min(log.len() - at);
        let bytes = [&log[at..at + behind], &log[..len - behind]].concat();
        if has_valid_checksum(&bytes) {
            let (sequence, tail) = (field(16, 8), index(field(12, 4)));
            entries.insert(at, Entry { sequence, tail, flushed: field(48, 8), last: field(56, 8), bytes });
        }
    }
    Ok(entries)
}

/// Returns the VHDX log entries from the tail that `head` records up to `head` itself, or `None` if one is missing.
fn sequence(entries: &BTreeMap<usize, Entry>, head: usize, log_bytes: usize) -> Option<Vec<&Entry>> {
    let newest = entries.get(&head)?;
    let mut at = newest.tail;
    let mut sequence: Vec<&Entry> = Vec::new();
    while sequence.len() < entries.len() {
        let entry = entries.get(&at)?;
        let is_next = sequence.last().is_none_or(|last| last.sequence.checked_add(1) == Some(entry.sequence));
        if !is_next {
            return None;
        }
        sequence.push(entry);
        if at == head {
            return Some(sequence);
        }
        at = (at + entry.bytes.len()) % log_bytes;
    }
    None
}

/// Appends a log entry's writes to `writes`.
fn add(entry: &Entry, writes: &mut Vec<Write>) -> Result<(), ImageError> {
    let wrong = || damaged("an entry of its log is inconsistent");
    let count = index(little(&entry.bytes, 24, 4));
    let end = count.checked_mul(DESCRIPTOR_BYTES).and_then(|len| len.checked_add(HEADER_BYTES));
    let end = end.filter(|end| *end <= entry.bytes.len()).ok_or_else(wrong)?;
    // In a VHDX log, a data sector's first 8 and last 4 bytes hold a signature and the sequence number. The payload
    // bytes that they displace are stored in the sector's descriptor.
    let mut sectors = entry.bytes[end.next_multiple_of(SECTOR)..].chunks_exact(SECTOR);
    for descriptor in entry.bytes[HEADER_BYTES..end].chunks_exact(DESCRIPTOR_BYTES) {
        let at = little(descriptor, 16, 8);
        if little(descriptor, 24, 8) != entry.sequence {
            return Err(wrong());
        }
        writes.push(match &descriptor[..4] {
            b"zero" => Write { at, len: little(descriptor, 8, 8), data: None },
            b"desc" => {
                let belongs = |sector: &&[u8]| {
                    let sequence = little(sector, 4, 4) << 32 | little(sector, SECTOR - 4, 4);
                    sector.starts_with(b"data") && sequence == entry.sequence
                };
                let sector = sectors.next().filter(belongs).ok_or_else(wrong)?;
                let data = [&descriptor[8..16], &sector[8..SECTOR - 4], &descriptor[4..8]].concat();
                Write { at, len: SECTOR as u64, data: Some(data) }
            }
            _ => return Err(wrong()),
        });
    }
    Ok(())
}
