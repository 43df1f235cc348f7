//! Reads a probe guest's progress directly from its memory. The value is exact at any instant and needs no console
//! output.
//!
//! The guest keeps a magic number and its count of walked pages at a fixed address (`guests/probe/src/memory.rs`). For
//! any process that runs the guest, the harness locates guest memory in `/proc/PID/maps` and reads it through
//! `/proc/PID/mem`.

use anyhow::{Context, Result, bail};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

/// Guest-physical address of the progress record; must match the probe guest.
const PROGRESS: u64 = 15 << 20;
/// Magic number at the start of the record in which the probe guest stores its progress.
const PROGRESS_MARK: u64 = 0x7072_6f62_6520_7761;

/// Memory of a running probe guest.
#[derive(Debug)]
pub struct GuestMemory {
    memory: File,
    progress: u64,
}

impl GuestMemory {
    /// Locates the guest's memory in process `pid`.
    ///
    /// # Errors
    /// Fails if the process has exited or belongs to another user, or the guest has not started walking its memory.
    pub fn of(pid: i32) -> Result<Self> {
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).context("look for the guest's memory")?;
        let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem"));
        let memory = memory.context("open the guest's memory")?;
        let found = candidates(&maps).find(|at| read_word(&memory, *at).is_ok_and(|it| it == PROGRESS_MARK));
        let Some(progress) = found else { bail!("process {pid} has no memory of a probe guest that walks") };
        Ok(Self { memory, progress })
    }

    /// Returns the virtual address at which the process maps the start of guest memory.
    pub(crate) fn start(&self) -> u64 {
        self.progress - PROGRESS
    }

    /// Writes `content` at a guest address, except for the first word of each page, which the guest may be using. No dirty log
    /// sees this, so the guest must not have migrated.
    ///
    /// # Errors
    /// Fails if the process has exited, or the guest is too small.
    pub fn fill(&self, address: u64, content: &[u8]) -> Result<()> {
        for (at, page) in (self.start() + address..).step_by(4096).zip(content.chunks(4096)) {
            self.memory
                .write_all_at(&page[8..], at + 8)
                .with_context(|| format!("write memory at {at:#x}"))?;
        }
        Ok(())
    }

    /// Returns the number of pages that the guest's memory workload has visited since boot, across migrations.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn pages_walked(&self) -> Result<u64> {
        read_word(&self.memory, self.progress + 8)
    }
}

/// Returns candidate addresses of the guest's progress record: one for each writable mapping in `maps` that is large
/// enough to be guest memory.
fn candidates(maps: &str) -> impl Iterator<Item = u64> {
    maps.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let (start, end) = words.next()?.split_once('-')?;
        let start = u64::from_str_radix(start, 16).ok()?;
        let end = u64::from_str_radix(end, 16).ok()?;
        let is_writable = words.next()?.starts_with("rw");
        (is_writable && end - start > PROGRESS + 16).then(|| start + PROGRESS)
    })
}

fn read_word(memory: &File, at: u64) -> Result<u64> {
    let mut word = [0; 8];
    memory.read_exact_at(&mut word, at).with_context(|| format!("read memory at {at:#x}"))?;
    Ok(u64::from_le_bytes(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_writable_mappings_may_be_a_guest() {
        let maps = "7f0000000000-7f0040000000 rw-s 00000000 00:01 5 /memfd:guest (deleted)\n\
            7f1000000000-7f1000001000 rw-p 00000000 00:00 0\n\
            7f2000000000-7f2040000000 ---p 00000000 00:00 0\n\
            ffffffffff600000-ffffffffff601000 --xp 00000000 00:00 0 [vsyscall]\nnonsense\n";
        assert_eq!(candidates(maps).collect::<Vec<_>>(), [0x7f00_0000_0000 + PROGRESS]);
    }

    #[test]
    fn the_count_is_found_by_its_mark() {
        let mut memory = vec![0_u64; usize::try_from(PROGRESS).unwrap() / 8 + 1024];
        // The mapping may start before the `memory` buffer, so write the magic number at the address that the search
        // will check.
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let own = memory.as_ptr_range();
        let inside = |at: &u64| (own.start as u64..own.end as u64 - 16).contains(at);
        let at = candidates(&maps).find(inside).unwrap();
        let word = usize::try_from(at - own.start as u64).unwrap() / 8;
        let pid = nix::unistd::getpid().as_raw();
        (memory[word], memory[word + 1]) = (PROGRESS_MARK, 77);
        assert_eq!(GuestMemory::of(pid).unwrap().pages_walked().unwrap(), 77);
    }
}
