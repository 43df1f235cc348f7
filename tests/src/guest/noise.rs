//! Fills a probe guest's memory with pseudo-random data from outside. On emulated CPUs the guest itself would need
//! hours for this.
//!
//! The fill covers all memory that a guest with `light=1` or `sweep=1` and a large working set walks. The guest owns
//! and checks the first word of each page; the test checks the rest.

use crate::GuestMemory;
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;

const PAGE: u64 = 4096;
/// Bytes of noise per page: all but the first 8-byte word, which the probe guest uses.
const NOISE_BYTES: usize = 4088;

/// Start of the guest's working set, upper bound of low memory, and the reserve that the guest leaves unused at the end
/// of low memory (`guests/probe/src/memory.rs`).
const START: u64 = 16 << 20;
const LOW_END: u64 = 3 << 30;
const RESERVE: u64 = 1 << 20;

/// A range of guest pages, and the virtual address of the first page in the VM process.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    pages: Range<u64>,
    at: u64,
}

/// Guest memory that a test fills with pseudo-random data and verifies later.
#[derive(Debug)]
pub struct Noise {
    memory: File,
    parts: Vec<Part>,
}

impl Noise {
    /// Locates the guest's memory in process `pid`.
    ///
    /// # Errors
    /// Fails in the same cases as [`GuestMemory::of`].
    pub fn of(pid: i32) -> Result<Self> {
        let start = GuestMemory::of(pid)?.start();
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).context("look for the guest's memory")?;
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"));
        let parts = parts(&maps, start);
        if parts.is_empty() {
            bail!("the guest's memory is in no file");
        }
        Ok(Self { memory: memory.context("open the guest's memory")?, parts })
    }

    /// Returns the number of guest pages to fill with noise, which covers the guest's largest possible working set.
    #[must_use]
    pub fn pages(&self) -> u64 {
        self.parts.iter().map(|part| part.pages.end - part.pages.start).sum()
    }

    /// Fills all covered guest pages with pseudo-random data.
    ///
    /// # Errors
    /// Fails if the VM process has exited.
    pub fn write(&self) -> Result<()> {
        let mut noise = [0; NOISE_BYTES];
        for (page, at) in self.places() {
            fill(page, &mut noise);
            self.memory.write_all_at(&noise, at).context("write to the guest's memory")?;
        }
        Ok(())
    }

    /// Verifies that every page still holds its pseudo-random data.
    ///
    /// # Errors
    /// Fails if a page differs or the process has exited.
    pub fn check(&self) -> Result<()> {
        let (mut noise, mut found) = ([0; NOISE_BYTES], [0; NOISE_BYTES]);
        for (page, at) in self.places() {
            fill(page, &mut noise);
            self.memory.read_exact_at(&mut found, at).context("read the guest's memory")?;
            if found != noise {
                bail!("page {page} of the guest's memory holds something else");
            }
        }
        Ok(())
    }

    /// Returns each page's number and the virtual address at which its pseudo-random data starts.
    fn places(&self) -> impl Iterator<Item = (u64, u64)> {
        let of = |part: &Part| {
            let Part { pages, at } = part.clone();
            pages.clone().map(move |page| (page, at + (page - pages.start) * PAGE + 8))
        };
        self.parts.iter().flat_map(of)
    }
}

/// Generates the pseudo-random data for a page with Marsaglia's xorshift.
fn fill(page: u64, noise: &mut [u8]) {
    let mut number = page.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    for word in noise.chunks_exact_mut(8) {
        number ^= number << 13;
        number ^= number >> 7;
        number ^= number << 17;
        word.copy_from_slice(&number.to_le_bytes());
    }
}

/// Returns the parts of guest memory that the probe guest's workload walks. `maps` is the VM process's
/// `/proc/PID/maps`, and `start` an address in its mapping of the memory file.
fn parts(maps: &str, start: u64) -> Vec<Part> {
    let mappings = maps.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let (from, to) = words.first()?.split_once('-')?;
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        // Device and inode number identify the mapped file.
        Some((number(from)?..number(to)?, number(words.get(2)?)?, (*words.get(3)?, *words.get(4)?)))
    });
    let mappings: Vec<_> = mappings.collect();
    let Some((.., file)) = mappings.iter().find(|(range, ..)| range.contains(&start)) else { return vec![] };
    // Index the memory file's mappings by file offset, since the process may map the same part more than once.
    let own = mappings.iter().filter(|(.., of)| of == file);
    let own: BTreeMap<u64, Range<u64>> = own.map(|(range, offset, _)| (*offset, range.clone())).collect();
    let end = own.iter().map(|(offset, range)| offset + range.end - range.start).max().unwrap_or(0);
    let walked = [START..end.min(LOW_END).saturating_sub(RESERVE), LOW_END..end.max(LOW_END)];
    let mut parts = Vec::new();
    for (offset, range) in own {
        for place in &walked {
            let from = place.start.max(offset);
            let to = place.end.min(offset + range.end - range.start);
            if from < to {
                parts.push(Part { pages: from / PAGE..to / PAGE, at: range.start + from - offset });
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_a_guest_walks_gets_noise_on_either_side_of_its_devices() {
        let maps = "7f0000000000-7f00c0000000 rw-s 00000000 00:01 5 /memfd:guest (deleted)\n\
            7f1000000000-7f1040000000 rw-s c0000000 00:01 5 /memfd:guest (deleted)\n\
            7f2000000000-7f2040000000 rw-s 00000000 00:01 6 /memfd:other (deleted)\n\
            7f3000000000-7f3000001000 rw-p 00000000 00:00 0\n";
        let low = Part { pages: START / PAGE..(LOW_END - RESERVE) / PAGE, at: 0x7f00_0000_0000 + START };
        let high = Part { pages: LOW_END / PAGE..(4 << 30) / PAGE, at: 0x7f10_0000_0000 };
        assert_eq!(parts(maps, 0x7f00_0000_0000), [low, high]);
        let small = "7f0000000000-7f0004000000 rw-s 00000000 00:01 5 /memfd:guest (deleted)\n";
        let only = Part { pages: START / PAGE..(63 << 20) / PAGE, at: 0x7f00_0000_0000 + START };
        assert_eq!(parts(small, 0x7f00_0000_0000), [only]);
        assert_eq!(parts(small, 0x7f10_0000_0000), []);
    }

    #[test]
    fn no_two_pages_have_the_same_noise() {
        let noise = |page| {
            let mut noise = [0; NOISE_BYTES];
            fill(page, &mut noise);
            noise
        };
        assert!(noise(0) != noise(1) && noise(1) != noise(2) && noise(7) == noise(7));
    }
}
