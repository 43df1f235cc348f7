//! Test harness that drives a Linux guest through its serial console.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use guest_io::{BlockBackend, BlockCompletion, BlockError, ConsoleRing, MachineBus};
use guest_memory::Memory;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use types::limits::BLOCK_BYTES;
use types::{ByteCount, PageIndex};
use vmm::{BootConfig, GuestExit, Machine, MachineConfig, MachineState};

/// Timeout for expected guest output. Under two levels of emulation, guest work takes seconds, and many times longer on
/// a busy host.
pub const GUEST_TIMEOUT: Duration = Duration::from_secs(180);

/// Console polling interval.
pub const POLL: Duration = Duration::from_millis(5);

/// Harmless kernel errors: a machine without a PCI bus, and blacklisted modules.
const EXPECTED: &str = "PCI: Fatal: No config space access function found|is blacklisted";

/// Number of pre-copy rounds before the guest is paused: all memory, then the pages dirtied meanwhile.
const PRE_COPY_ROUNDS: u32 = 2;

/// Number of pages per word of the dirty bitmap.
const WORD_PAGES: u64 = 64;

/// Number of bitmap words cleared per call. Each call flushes the guest's TLB, which is slow under emulation.
const CHUNK_WORDS: usize = 64;
const CHUNK_PAGES: usize = CHUNK_WORDS * WORD_PAGES as usize;

/// Number of pages compared at a time.
const COPY_PAGES: usize = 256;

/// Number of mismatched pages to report, and bytes shown for each.
const SHOWN_PAGES: usize = 8;
const SHOWN_BYTES: usize = 32;

/// Hardware configuration of a test guest.
#[derive(Default)]
pub struct GuestSpec {
    pub vcpus: u32,
    pub memory_mib: u64,
    /// Maximum memory for hot-plug, in MiB. A value below `memory_mib` disables memory hot-plug.
    pub memory_max_mib: u64,
    pub bus: MachineBus,
    /// Extra kernel arguments for the small guest.
    pub cmdline: &'static str,
    pub disks: Vec<(String, Arc<dyn BlockBackend>)>,
    pub seed: Option<vmm::Seed>,
}

/// A test VM with its serial console.
pub struct Guest {
    pub machine: Machine,
    pub console: ConsoleRing,
    exits: mpsc::Receiver<GuestExit>,
    /// Console offset up to which output has been consumed.
    seen: u64,
    commands: u32,
}

/// Returns the path of a file in the lab directory, which `init.sh` passes in `LAB_DIR`.
pub fn lab_file(name: &str) -> PathBuf {
    let folder = std::env::var_os("LAB_DIR").map_or_else(|| PathBuf::from("/lab"), PathBuf::from);
    folder.join(name)
}

impl Guest {
    /// Creates a paused machine without a kernel.
    pub fn new(shape: &GuestSpec) -> Result<Self> {
        let (console, (sender, exits)) = (ConsoleRing::default(), mpsc::channel());
        let machine = Machine::new(MachineConfig {
            version: types::MachineVersion::NEWEST,
            vcpus: shape.vcpus,
            memory_max: ByteCount(shape.memory_max_mib.max(shape.memory_mib) << 20),
            bus: shape.bus.clone(),
            disks: shape.disks.clone(),
            seed: shape.seed.clone(),
            console: console.clone(),
            ..MachineConfig::bare(ByteCount(shape.memory_mib << 20), sender)
        })?;
        Ok(Self { machine, console, exits, seen: 0, commands: 0 })
    }

    /// Returns the boot configuration for the lab's kernel and small initrd.
    pub fn small_boot() -> BootConfig {
        BootConfig {
            kernel: lab_file("guest/vmlinuz"),
            initrd: Some(lab_file("guest/initrd")),
            cmdline: "console=ttyS0 quiet panic=-1 norandmaps".to_owned(),
        }
    }

    /// Boots the lab's kernel with the small initrd, and waits for the shell.
    pub fn small(shape: &GuestSpec) -> Result<Self> {
        let mut guest = Self::new(shape)?;
        let mut boot = Self::small_boot();
        boot.cmdline.push_str(shape.cmdline);
        guest.machine.boot(&boot)?;
        guest.machine.resume();
        guest.expect("GUEST ready")?;
        // Run a dummy command to consume the shell's greeting.
        guest.command("true")?;
        Ok(guest)
    }

    /// Live-migrates the guest to a new machine with the same configuration: pre-copy rounds while it runs, then the
    /// remaining pages and the machine state while it is paused and drained. Verifies that all memory is equal.
    pub fn migrate(&mut self, shape: &GuestSpec) -> Result<MigrationStats> {
        let next = Self::new(shape)?;
        let (from, to) = (self.machine.memory().clone(), next.machine.memory().clone());
        self.machine.start_dirty_log()?;
        let began = Instant::now();
        let mut pages = 0;
        for _ in 0..PRE_COPY_ROUNDS {
            pages += self.copy_dirty(&from, &to)?;
        }
        let stopped = Instant::now();
        self.machine.pause()?;
        ensure!(self.machine.drain(Instant::now() + GUEST_TIMEOUT), "the devices do not come to rest");
        let state = self.machine.save()?.encode()?;
        let last_pages = self.copy_dirty(&from, &to)?;
        next.machine.load(&MachineState::decode(&state)?)?;
        let downtime = stopped.elapsed();
        let moved = began.elapsed();
        verify_equal(&from, &to)?;
        next.machine.resume();
        *self = Self { seen: self.seen, commands: self.commands, ..next };
        Ok(MigrationStats { total: moved, downtime, pages: pages + last_pages, last_pages })
    }

    /// Copies all dirty pages. Each chunk's dirty bits are cleared before its pages are read.
    fn copy_dirty(&self, from: &Memory, to: &Memory) -> Result<u64> {
        let mut dirty = Vec::new();
        self.machine.fetch_dirty(|first, words| dirty.push((first.0, words.to_vec())))?;
        let mut buffer = vec![0; WORD_PAGES as usize * BLOCK_BYTES];
        let mut copied = 0;
        for (first, words) in dirty {
            for (start, words) in (first..).step_by(CHUNK_PAGES).zip(words.chunks(CHUNK_WORDS)) {
                if words.iter().all(|word| *word == 0) {
                    continue;
                }
                self.machine.clear_dirty(PageIndex(start), words)?;
                let end = PageIndex((start + CHUNK_PAGES as u64).min(from.page_count()));
                // Zero the target's copy of pages that the guest has freed since they were copied, i.e. that are no
                // longer resident on the source.
                for range in to.resident(PageIndex(start)..end)? {
                    for run in runs_of(words, range.start.0 - start..range.end.0 - start) {
                        zero_holes(from, to, start + run.start..start + run.end)?;
                    }
                }
                // Copy only resident pages; untouched pages are zero on both sides.
                for range in from.resident(PageIndex(start)..end)? {
                    for run in runs_of(words, range.start.0 - start..range.end.0 - start) {
                        let page = PageIndex(start + run.start);
                        let bytes = &mut buffer[..(run.end - run.start) as usize * BLOCK_BYTES];
                        from.read_pages(page, bytes)?;
                        to.write_pages(page, bytes)?;
                        copied += run.end - run.start;
                    }
                }
            }
        }
        Ok(copied)
    }

    /// Returns the errors and warnings in the guest's kernel log, or an empty string if there are none.
    pub fn kernel_errors(&mut self) -> Result<String> {
        // Match log levels 0 to 3, and the markers of kernel warnings.
        let signs = "^<[0-3]>|WARNING:|BUG:|Call Trace|soft lockup|nobody cared|I/O error";
        let found = self.command(&format!("dmesg -r | grep -E '{signs}' | grep -vE '{EXPECTED}' || true"))?;
        if found.is_empty() {
            return Ok(found);
        }
        // Return each matching kernel log line with 25 lines of context on either side.
        self.command(&format!("dmesg -r | grep -E -B 25 -A 25 '{signs}'"))
    }

    /// Returns all console output so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.console.read_from(0).0).into_owned()
    }

    /// Waits for `wanted` in the unconsumed console output, and returns the text before it.
    pub fn expect(&mut self, wanted: &str) -> Result<String> {
        self.expect_within(wanted, GUEST_TIMEOUT)
    }

    /// Like `expect`, with a custom timeout.
    pub fn expect_within(&mut self, wanted: &str, patience: Duration) -> Result<String> {
        let deadline = Instant::now() + patience;
        loop {
            let (bytes, from) = self.console.read_from(self.seen);
            if let Some(at) = find(&bytes, wanted.as_bytes()) {
                self.seen = from + (at + wanted.len()) as u64;
                return Ok(String::from_utf8_lossy(&bytes[..at]).into_owned());
            }
            if let Ok(exit) = self.exits.try_recv() {
                bail!("the guest ended ({exit:?}) before it printed {wanted:?}:\n{}", self.text());
            }
            if Instant::now() >= deadline {
                self.machine.pause()?;
                bail!(
                    "the guest never printed {wanted:?}: {:#?}\n{}",
                    self.machine.describe_vcpus(),
                    self.text()
                );
            }
            std::thread::park_timeout(POLL);
        }
    }

    /// Sends a line to the guest's serial console.
    pub fn type_line(&self, line: &str) {
        self.machine.serial_input(format!("{line}\n").as_bytes());
    }

    /// Runs a shell command in the guest and returns its output. Fails if the exit status is not 0.
    pub fn command(&mut self, command: &str) -> Result<String> {
        self.commands += 1;
        let mark = format!("END{}:", self.commands);
        // The guest's shell assembles the end marker, so that an echo of the command line doesn't match it.
        self.type_line(&format!("{command}; echo END\"{}:\"$?.", self.commands));
        let output = self.expect(&mark)?;
        let code = self.expect(".")?;
        ensure!(code == "0", "`{command}` ended with {code}:\n{output}");
        Ok(output.replace('\r', "").trim().to_owned())
    }

    /// Waits for the guest to exit, and checks the exit reason.
    pub fn wait_end(&self, wanted: &GuestExit) -> Result<()> {
        self.wait_end_within(wanted, GUEST_TIMEOUT)
    }

    /// Waits up to `patience` for the guest to exit, and checks the exit reason.
    pub fn wait_end_within(&self, wanted: &GuestExit, patience: Duration) -> Result<()> {
        let Ok(exit) = self.exits.recv_timeout(patience) else {
            self.machine.pause()?;
            bail!("the guest does not end: {:#?}\n{}", self.machine.describe_vcpus(), self.text());
        };
        ensure!(exit == *wanted, "the guest ended with {exit:?} instead of {wanted:?}:\n{}", self.text());
        Ok(())
    }
}

/// Measurements of one live migration.
#[derive(Debug, Clone, Copy)]
pub struct MigrationStats {
    /// Time from the first pre-copy round until the target has loaded the state.
    pub total: Duration,
    pub downtime: Duration,
    /// Number of pages copied in total; `last_pages` counts those copied while the guest was paused.
    pub pages: u64,
    pub last_pages: u64,
}

/// Returns the runs of set bits in a word, within a range of bits.
fn runs(word: u64, within: Range<u64>) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    for bit in within.filter(|bit| word >> bit & 1 == 1) {
        match runs.last_mut() {
            Some(run) if run.end == bit => run.end += 1,
            _ => runs.push(bit..bit + 1),
        }
    }
    runs
}

/// Returns the runs of set bits in several words. Runs are split at word boundaries.
fn runs_of(words: &[u64], within: Range<u64>) -> Vec<Range<u64>> {
    let of_word = |(start, word): (u64, &u64)| {
        let within =
            within.start.clamp(start, start + WORD_PAGES)..within.end.clamp(start, start + WORD_PAGES);
        let runs = runs(*word, within.start - start..within.end - start).into_iter();
        runs.map(move |run| start + run.start..start + run.end)
    };
    (0_u64..).step_by(WORD_PAGES as usize).zip(words).flat_map(of_word).collect()
}

/// Zeroes the target's pages in `run` that are not resident on the source.
fn zero_holes(from: &Memory, to: &Memory, run: Range<u64>) -> Result<()> {
    let mut next = run.start;
    for there in from.resident(PageIndex(run.start)..PageIndex(run.end))? {
        if next < there.start.0 {
            to.zero_pages(PageIndex(next)..there.start)?;
        }
        next = there.end.0;
    }
    if next < run.end {
        to.zero_pages(PageIndex(next)..PageIndex(run.end))?;
    }
    Ok(())
}

/// Compares the guest memory of a migration's source and target, and fails with a list of the pages that differ. Such
/// pages indicate a lost dirty bit, or a write made while the VM state was loaded.
fn verify_equal(from: &Memory, to: &Memory) -> Result<()> {
    let all = PageIndex(0)..PageIndex(from.page_count());
    let mut differing = BTreeMap::new();
    let (mut here, mut there) = (vec![0; COPY_PAGES * BLOCK_BYTES], vec![0; COPY_PAGES * BLOCK_BYTES]);
    // Compare only pages that are resident in at least one of the two memories; all others are zero in both.
    for range in union_of(from.resident(all.clone())?, to.resident(all)?) {
        for first in range.clone().step_by(COPY_PAGES) {
            let bytes = usize::try_from(range.end - first)?.min(COPY_PAGES) * BLOCK_BYTES;
            let (here, there) = (&mut here[..bytes], &mut there[..bytes]);
            from.read_pages(PageIndex(first), here)?;
            to.read_pages(PageIndex(first), there)?;
            // Compare the whole batch first, and individual pages only on a mismatch.
            if here != there {
                let pages = here.chunks(BLOCK_BYTES).zip(there.chunks(BLOCK_BYTES));
                let pages = (first..).zip(pages).filter(|(_, (here, there))| here != there);
                differing.extend(pages.map(|(page, (here, there))| (page, difference(here, there))));
            }
        }
    }
    ensure!(
        differing.is_empty(),
        "pages that differ, {} in all (page, offset, here, there, bytes that differ): {:x?}",
        differing.len(),
        differing.iter().take(SHOWN_PAGES).collect::<Vec<_>>()
    );
    Ok(())
}

/// Returns the union of two lists of page ranges, sorted and merged.
fn union_of(one: Vec<Range<PageIndex>>, other: Vec<Range<PageIndex>>) -> Vec<Range<u64>> {
    let mut all: Vec<_> = one.into_iter().chain(other).map(|range| range.start.0..range.end.0).collect();
    all.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in all {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

/// Returns the offset of the first mismatch between two pages, both sides' bytes at that offset, and the number of
/// differing bytes.
fn difference(here: &[u8], there: &[u8]) -> (usize, Vec<u8>, Vec<u8>, usize) {
    let differs = |(_, (here, there)): &(usize, (&u8, &u8))| here != there;
    let at: Vec<usize> = here.iter().zip(there).enumerate().filter(differs).map(|(at, _)| at).collect();
    let first = at.first().copied().unwrap_or_default() / SHOWN_BYTES * SHOWN_BYTES;
    let shown = first..first + SHOWN_BYTES;
    (first, here[shown.clone()].to_vec(), there[shown].to_vec(), at.len())
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes.windows(wanted.len()).position(|window| window == wanted)
}

/// A block backend on a file or block device.
pub struct FileDisk {
    file: File,
    capacity: AtomicU64,
}

impl FileDisk {
    /// Creates an empty temporary disk that is deleted when the process exits.
    pub fn scratch(mib: u64) -> Result<Arc<Self>> {
        let file = tempfile::tempfile().context("create a disk")?;
        file.set_len(mib << 20)?;
        Ok(Arc::new(Self { file, capacity: AtomicU64::new(mib << 20) }))
    }

    /// Resizes the disk. The guest sees the new size after the machine refreshes its disk capacities.
    pub fn grow(&self, mib: u64) -> Result<()> {
        self.file.set_len(mib << 20).context("make the disk larger")?;
        self.capacity.store(mib << 20, Ordering::SeqCst);
        Ok(())
    }

    /// Opens an existing file or block device.
    pub fn open(path: &Path) -> Result<Arc<Self>> {
        let file = File::options().read(true).write(true).open(path);
        let mut file = file.with_context(|| format!("open {}", path.display()))?;
        // Seek to the end, because a block device's metadata has no length.
        let capacity = file.seek(SeekFrom::End(0)).context("measure the disk")?;
        Ok(Arc::new(Self { file, capacity: AtomicU64::new(capacity) }))
    }
}

fn io(error: std::io::Error) -> BlockError {
    BlockError::Io { cause: error.to_string() }
}

impl BlockBackend for FileDisk {
    fn capacity_bytes(&self) -> u64 {
        self.capacity.load(Ordering::SeqCst)
    }

    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>) {
        let mut data = vec![0; len];
        done(self.file.read_exact_at(&mut data, offset).map(|()| Bytes::from(data)).map_err(io));
    }

    fn write(&self, offset: u64, data: Bytes, done: BlockCompletion<()>) {
        done(self.file.write_all_at(&data, offset).map_err(io));
    }

    fn flush(&self, done: BlockCompletion<()>) {
        done(self.file.sync_data().map_err(io));
    }

    fn discard(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        self.write_zeroes(offset, len, done);
    }

    fn write_zeroes(&self, offset: u64, len: u64, done: BlockCompletion<()>) {
        let zeroes = Bytes::from(vec![0; usize::try_from(len).expect("a request of at most 128 MiB")]);
        self.write(offset, zeroes, done);
    }
}
