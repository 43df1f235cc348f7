//! The probe guest's disk journal: a ring of stamped blocks, written in order and flushed in groups.
//!
//! Block `counter % ring` holds the stamp of `counter`. Writes are issued sequentially, so at any instant the disk
//! holds all stamps up to some counter and none beyond. After a crash the blocks must show such a prefix, and it must
//! include the last counter reported as acknowledged.

use crate::serial::say;
use crate::virtio::{BLOCK, Device, Kind, TRANSFER};

/// Maximum number of blocks in the disk journal's ring (4 MiB).
const RING_MAX: u64 = 1024;
/// Number of blocks written between two flushes.
const GROUP: u64 = 8;
const MAGIC: u64 = 0x706f_6f6c_7072_6f62;
/// Only every `STRIDE`th word of a block is stamped and checked, to stay cheap on an emulated CPU.
const STRIDE: usize = 32;
const WORDS: usize = BLOCK / 8;
const BLOCKS_PER_READ: u64 = (TRANSFER / BLOCK) as u64;

/// The probe guest's journal: a ring of stamped disk blocks, which it uses to detect lost writes.
pub struct Journal {
    ring: u64,
    counter: u64,
    verified: u64,
}

fn word_at(counter: u64, index: usize) -> u64 {
    (counter ^ (index as u64) << 48).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn fill(block: &mut [u8], counter: u64) {
    let head = [MAGIC, counter];
    for (at, value) in head.into_iter().enumerate() {
        block[at * 8..at * 8 + 8].copy_from_slice(&value.to_le_bytes());
    }
    for index in (STRIDE..WORDS).step_by(STRIDE) {
        block[index * 8..index * 8 + 8].copy_from_slice(&word_at(counter, index).to_le_bytes());
    }
}

fn word(block: &[u8], index: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&block[index * 8..index * 8 + 8]);
    u64::from_le_bytes(bytes)
}

/// The decoded content of a journal block.
enum Content {
    Empty,
    Stamp(u64),
    Damaged,
}

fn content(block: &[u8]) -> Content {
    let (magic, counter) = (word(block, 0), word(block, 1));
    let intact = |index: usize, value: u64| word(block, index) == value;
    let mut indices = (STRIDE..WORDS).step_by(STRIDE);
    match magic {
        0 if counter == 0 && indices.all(|index| intact(index, 0)) => Content::Empty,
        MAGIC if indices.all(|index| intact(index, word_at(counter, index))) => Content::Stamp(counter),
        _ => Content::Damaged,
    }
}

impl Journal {
    /// Reads and verifies all blocks of the guest's on-disk ring journal at boot.
    pub fn recover(device: &mut Device, errors: &mut u64) -> Result<Self, u8> {
        let ring = device.blocks().min(RING_MAX) / BLOCKS_PER_READ * BLOCKS_PER_READ;
        let mut newest = 0;
        let (mut oldest_ok, mut is_blank) = (true, true);
        // Read the journal's ring of blocks twice: pass 0 finds the newest write counter, and pass 1 verifies each
        // block against it.
        for round in 0..2 {
            for first in (0..ring).step_by(BLOCKS_PER_READ as usize) {
                device.transfer(Kind::Read, first, TRANSFER)?;
                for (at, block) in (first..).zip(device.buffer().chunks_exact(BLOCK)) {
                    match (round, content(block)) {
                        (0, Content::Stamp(counter)) => (newest, is_blank) = (newest.max(counter), false),
                        (0, Content::Damaged) => is_blank = false,
                        (0, Content::Empty) => {}
                        (_, found) => oldest_ok &= judge(at, &found, ring, newest, errors),
                    }
                }
            }
            // A blank ring is consistent, so pass 1 could find nothing.
            if is_blank {
                break;
            }
        }
        let verified = if oldest_ok { newest.min(ring) } else { 0 };
        Ok(Self { ring, counter: newest, verified })
    }

    /// Returns the counter value of the newest journal write that is known to be durable on the disk.
    pub fn counter(&self) -> u64 {
        self.counter
    }

    /// Returns the number of blocks verified at boot.
    pub fn verified(&self) -> u64 {
        self.verified
    }

    /// Writes and flushes one group of journal blocks, and reads one of them back. Returns the write counter up to
    /// which the disk has acknowledged.
    pub fn turn(&mut self, device: &mut Device, errors: &mut u64) -> Result<u64, u8> {
        if self.ring == 0 {
            return Ok(0);
        }
        for counter in self.counter + 1..=self.counter + GROUP {
            fill(&mut device.buffer()[..BLOCK], counter);
            device.transfer(Kind::Write, counter % self.ring, BLOCK)?;
        }
        device.transfer(Kind::Flush, 0, 0)?;
        self.counter += GROUP;
        let check = self.counter - self.counter / GROUP % GROUP;
        device.buffer()[..BLOCK].fill(0);
        device.transfer(Kind::Read, check % self.ring, BLOCK)?;
        if !matches!(content(&device.buffer()[..BLOCK]), Content::Stamp(found) if found == check) {
            *errors += 1;
            say!("PROBE ERROR disk block=", check % self.ring, " counter=", check, " read back wrong");
        }
        Ok(self.counter)
    }
}

/// Writes, flushes and reads back the last block of a resized disk, unless it lies in the workload's ring of blocks.
pub fn check_edge(device: &mut Device, errors: &mut u64) -> Result<(), u8> {
    let last = device.blocks().saturating_sub(1);
    if last < RING_MAX {
        return Ok(());
    }
    fill(&mut device.buffer()[..BLOCK], last);
    device.transfer(Kind::Write, last, BLOCK)?;
    device.transfer(Kind::Flush, 0, 0)?;
    device.buffer()[..BLOCK].fill(0);
    device.transfer(Kind::Read, last, BLOCK)?;
    if !matches!(content(&device.buffer()[..BLOCK]), Content::Stamp(found) if found == last) {
        *errors += 1;
        say!("PROBE ERROR disk block=", last, " read back wrong");
    }
    Ok(())
}

/// Returns whether disk block `at` holds the write counter expected there, given that `newest` is the last counter
/// written. Reports and counts a mismatch.
fn judge(at: u64, found: &Content, ring: u64, newest: u64, errors: &mut u64) -> bool {
    // Compute the last counter at or below `newest` that maps to this block; counter 0 is never written.
    let behind = (newest % ring + ring - at) % ring;
    let wanted = newest.checked_sub(behind).filter(|&counter| counter != 0);
    let right = match (found, wanted) {
        (Content::Stamp(counter), Some(wanted)) => *counter == wanted,
        (Content::Empty, None) => true,
        _ => false,
    };
    if !right {
        *errors += 1;
        let counter = if let Content::Stamp(counter) = found { *counter } else { 0 };
        let wanted = wanted.unwrap_or(0);
        say!("PROBE ERROR disk block=", at, " counter=", counter, " wanted=", wanted, " newest=", newest);
    }
    right
}
