//! Guest memory: a single in-memory file, mapped once, with the PC's physical address layout.
//!
//! ```text
//!  guest physical   0 ........ low end (≤ 3 GiB)      4 GiB ........ 4 GiB + rest
//!  file offset      0 ........ low end                low end ...... size
//!  page index       0, 1, …                           continues without a gap
//! ```
//! The hot-plug region follows from the next multiple of 2 GiB, divided into parts. A page index is the page's position
//! in the file, so indices are dense and in guest-physical order. The range from 3 to 4 GiB is reserved for devices.
//!
//! Invariant: every write through [`GuestRam`] sets the page's bit in the region's own bitmap. KVM's dirty log sees
//! only vCPU writes, so device writes would otherwise be missed.

mod device_writes;

pub use device_writes::DeviceWrites;

use crate::error::MemoryError;
use crate::{huge_pages, memory_file};
use bytes::Bytes;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::uio::pwritev;
use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::sync::{Arc, Mutex, PoisonError};
use types::limits::BLOCK_BYTES;
use types::page::{PART_BYTES_MIN, size_with_hotplug, whole_size};
use types::{ByteCount, MemoryPages, PageIndex};
use vm_memory::bitmap::Bitmap as _;
use vm_memory::{Bytes as _, GuestRegionMmap};
use vm_memory::{
    FileOffset, GuestAddress, GuestMemoryBackend, GuestMemoryMmap, GuestMemoryRegion, MemoryRegionAddress,
};

/// Guest memory with the bitmap of device writes.
pub type GuestRam = GuestMemoryMmap<DeviceWrites>;

/// End of low memory. The range from here to 4 GiB is reserved for devices.
pub const LOW_MEMORY_END: u64 = 3 << 30;

/// Guest-physical address at which RAM continues above the address range reserved for devices.
pub const HIGH_MEMORY_START: u64 = 4 << 30;

const PAGE: u64 = BLOCK_BYTES as u64;

/// Alignment of the hot-plug region, because Linux adds memory in blocks of up to this size.
const HOTPLUG_ALIGNMENT: u64 = 2 << 30;

/// Maximum number of parts into which the memory hot-plug region is split. Each part needs a KVM memory slot and a
/// dirty log.
const PARTS_MAX: u64 = 64;

/// Unit of `st_blocks` in bytes, regardless of the file's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// Number of guest pages released to the host kernel at a time. Releasing 16 MiB takes about a millisecond.
const STEP_PAGES: u64 = (16 << 20) / PAGE;

/// Maximum number of buffers in one vectored write (Linux's `IOV_MAX`).
const IOVECS_MAX: usize = 1024;

/// The guest memory of one machine.
pub struct Memory {
    ram: GuestRam,
    file: File,
    size: ByteCount,
    boot: ByteCount,
    pages: MemoryPages,
    /// Whether the file comes from [`memory_file`] and therefore uses transparent huge pages.
    uses_transparent_huge_pages: bool,
    /// Cached byte range of the memory file that is known to hold data. `SEEK_HOLE` scans page by page, so repeating
    /// that call for every chunk of a large range would dominate the time of a migration.
    known_data: Mutex<Range<u64>>,
    /// While any clone of this `Arc` exists, no unused guest pages are returned to the host.
    holds: Arc<()>,
}

/// Guard that keeps freed guest pages from being returned to the host, until it is dropped.
pub struct ReportsHeld {
    _hold: Arc<()>,
}

impl Memory {
    /// Allocates zeroed guest memory with the given page size.
    ///
    /// # Errors
    /// The size is not a whole number of pages, the host has too few huge pages, or the allocation fails.
    pub fn with_pages(size: ByteCount, pages: MemoryPages) -> Result<Self, MemoryError> {
        match pages {
            MemoryPages::Small => Self::new(size),
            MemoryPages::Huge => Ok(Self { pages, ..Self::adopt(huge_pages::file(size)?, size)? }),
        }
    }

    /// Allocates `boot` bytes of guest memory plus a hot-plug region, rounded up so that the total is at least `max`.
    /// Memory backed by huge pages gets no hot-plug region.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::with_pages`].
    pub fn with_hotplug_region(
        boot: ByteCount,
        max: ByteCount,
        pages: MemoryPages,
    ) -> Result<Self, MemoryError> {
        let size = whole_size(boot, max, pages);
        if size == boot {
            return Self::with_pages(boot, pages);
        }
        Self::allocate(size, boot)
    }

    /// Allocates guest memory in small pages, without touching it.
    ///
    /// # Errors
    /// The size is not a whole number of pages, or the allocation fails.
    pub fn new(size: ByteCount) -> Result<Self, MemoryError> {
        Self::allocate(size, size)
    }

    fn allocate(size: ByteCount, boot: ByteCount) -> Result<Self, MemoryError> {
        let allocate = |source: io::Error| MemoryError::Allocate { size, source };
        let large = memory_file::take();
        let takes_large_pieces = large.is_some();
        let file = match large {
            Some(file) => file,
            None => File::from(
                memfd_create("guest", MFdFlags::MFD_CLOEXEC).map_err(|errno| allocate(errno.into()))?,
            ),
        };
        file.set_len(size.0).map_err(allocate)?;
        Ok(Self { uses_transparent_huge_pages: takes_large_pieces, ..Self::map(file, size, boot)? })
    }

    /// Maps an existing memory file that [`Self::new`] created, possibly in another process. Its content is preserved.
    ///
    /// # Errors
    /// The size is not a whole number of pages or differs from the file's, or the mapping fails.
    pub fn adopt(file: File, size: ByteCount) -> Result<Self, MemoryError> {
        Self::map(file, size, size)
    }

    /// Like [`Self::adopt`], for a file created by [`Self::with_hotplug_region`].
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::adopt`].
    pub fn adopt_with_hotplug_region(
        file: File,
        boot: ByteCount,
        max: ByteCount,
    ) -> Result<Self, MemoryError> {
        Self::map(file, size_with_hotplug(boot, max), boot)
    }

    fn map(file: File, size: ByteCount, boot: ByteCount) -> Result<Self, MemoryError> {
        let allocate = |source: io::Error| MemoryError::Allocate { size, source };
        let length = file.metadata().map_err(allocate)?.len();
        if size.0 == 0 || !size.0.is_multiple_of(PAGE) || length != size.0 {
            return Err(MemoryError::BadSize { size });
        }
        let map = |cause: String| MemoryError::Map { cause };
        let mut ranges = Vec::new();
        for (start, offset, len) in layout(size, boot) {
            let len = usize::try_from(len).map_err(|error| map(error.to_string()))?;
            let file = file.try_clone().map_err(allocate)?;
            ranges.push((GuestAddress(start), len, Some(FileOffset::new(file, offset))));
        }
        let ram = GuestRam::from_ranges_with_files(ranges).map_err(|error| map(error.to_string()))?;
        for region in ram.iter() {
            keep_faults_small(region);
        }
        let (known_data, holds) = (Mutex::new(0..0), Arc::default());
        Ok(Self {
            ram,
            file,
            size,
            boot,
            pages: MemoryPages::Small,
            uses_transparent_huge_pages: false,
            known_data,
            holds,
        })
    }

    /// Returns the memory as a mapping by guest physical address, which devices and kernel loaders use.
    #[must_use]
    pub fn ram(&self) -> &GuestRam {
        &self.ram
    }

    /// Returns the file that backs guest memory.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the guest's memory size at boot.
    #[must_use]
    pub fn boot_size(&self) -> ByteCount {
        self.boot
    }

    /// Returns the guest address range for hot-plugged memory, which may be empty.
    #[must_use]
    pub fn hotplug_region(&self) -> Range<u64> {
        let start = hotplug_start(self.boot);
        start..start + (self.size.0 - self.boot.0)
    }

    /// Returns the size of each part of the hot-plug region. The last part may be smaller.
    #[must_use]
    pub fn part_bytes(&self) -> u64 {
        part_bytes(self.size.0 - self.boot.0)
    }

    /// Returns the index of the first memory region that belongs to hot-plug memory.
    #[must_use]
    pub fn first_part(&self) -> usize {
        layout(self.boot, self.boot).len()
    }

    /// Returns the total memory size, including the hot-plug region.
    #[must_use]
    pub fn size(&self) -> ByteCount {
        self.size
    }

    /// Returns the page size that backs the memory.
    #[must_use]
    pub fn pages(&self) -> MemoryPages {
        self.pages
    }

    /// Returns whether the memory file is known to use transparent huge pages.
    pub(crate) fn uses_transparent_huge_pages(&self) -> bool {
        self.uses_transparent_huge_pages
    }

    /// Returns the number of 4 KiB pages, regardless of the backing page size.
    #[must_use]
    pub fn page_count(&self) -> u64 {
        self.size.0 / PAGE
    }

    /// Iterates over the memory regions, each with the index of its first page.
    pub fn regions(&self) -> impl Iterator<Item = (&GuestRegionMmap<DeviceWrites>, PageIndex)> {
        let mut next = 0;
        self.ram.iter().map(move |region| {
            let first = PageIndex(next);
            next += region.len() / PAGE;
            (region, first)
        })
    }

    /// Returns the resident parts of `range` in ascending order. All other pages are unallocated and read as zero.
    ///
    /// # Errors
    /// The memory file can't be examined.
    pub fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, MemoryError> {
        let end = (range.end.0.min(self.page_count())) * PAGE;
        let mut at = range.start.0 * PAGE;
        let mut found = Vec::new();
        while at < end {
            let Some(data) = self.data_within(at..end)? else { break };
            found.push(PageIndex(data.start / PAGE)..PageIndex(data.end.div_ceil(PAGE)));
            at = data.end;
        }
        Ok(found)
    }

    /// Returns the first resident page of `range`. Unlike [`Self::resident`], it does not scan resident memory.
    ///
    /// # Errors
    /// The memory file can't be examined.
    pub fn first_resident(&self, range: Range<PageIndex>) -> Result<Option<PageIndex>, MemoryError> {
        let found = self.seek(range.start.0 * PAGE, libc::SEEK_DATA)?;
        Ok(found.map(|offset| PageIndex(offset / PAGE)).filter(|page| *page < range.end))
    }

    /// Returns the first data extent of the file within a byte range.
    fn data_within(&self, range: Range<u64>) -> Result<Option<Range<u64>>, MemoryError> {
        // `known_data` caches the last data extent found, and stays valid until `zero_pages` resets it. Holes are never
        // cached.
        let mut known = self.known_data.lock().unwrap_or_else(PoisonError::into_inner);
        let mut data = range.start;
        if !known.contains(&data) {
            match self.seek(data, libc::SEEK_DATA)?.filter(|found| *found < range.end) {
                Some(found) => data = found,
                None => return Ok(None),
            }
        }
        // The verification in a migration's pause asks for single pages, and must not wait for a scan.
        if range.end - data == PAGE {
            return Ok(Some(data..range.end));
        }
        if !known.contains(&data) {
            *known = data..self.seek(data, libc::SEEK_HOLE)?.unwrap_or(self.size.0);
        }
        Ok(Some(data..known.end.min(range.end)))
    }

    fn seek(&self, offset: u64, whence: i32) -> Result<Option<u64>, MemoryError> {
        let offset = i64::try_from(offset).map_err(|error| MemoryError::Examine(io::Error::other(error)))?;
        // SAFETY: the descriptor is valid, and `lseek` accesses no memory. No other code depends on the file position.
        let found = unsafe { libc::lseek(self.file.as_raw_fd(), offset, whence) };
        match Errno::result(found) {
            Ok(found) => Ok(u64::try_from(found).ok()),
            // `ENXIO` means that there is no data after the offset.
            Err(Errno::ENXIO) => Ok(None),
            Err(errno) => Err(MemoryError::Examine(errno.into())),
        }
    }

    /// Copies whole pages out of guest memory. While the guest runs, a page may be torn; it is then marked dirty.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    pub fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), MemoryError> {
        self.each_part(first, out.len(), |region, address, part| {
            region
                .read_slice(&mut out[part], address)
                .map_err(|error| MemoryError::Map { cause: error.to_string() })
        })
    }

    /// Like [`Self::read_pages`], but through the file. That is faster for pages that this process has not mapped yet, and
    /// does not allocate the pages that are absent.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    pub fn read_file(&self, first: PageIndex, out: &mut [u8]) -> Result<(), MemoryError> {
        self.check(first, (out.len() as u64).div_ceil(PAGE))?;
        self.file.read_exact_at(out, first.0 * PAGE).map_err(MemoryError::Examine)
    }

    /// Copies whole pages into guest memory. The write is recorded in the device bitmap, not in KVM's dirty log.
    ///
    /// # Errors
    /// The range is outside of guest memory.
    pub fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), MemoryError> {
        self.each_part(first, data.len(), |region, address, part| {
            region
                .write_slice(&data[part], address)
                .map_err(|error| MemoryError::Map { cause: error.to_string() })
        })
    }

    /// Writes pages of guest memory before the guest uses them, without marking them dirty. The data goes through the
    /// memory's backing file, which spares the kernel faulting in and zeroing each page. Huge pages are already
    /// allocated, so they are written through the mapping instead.
    ///
    /// # Errors
    /// The range is outside guest memory, or the write fails.
    pub fn fill_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), MemoryError> {
        self.check(first, (data.len() as u64).div_ceil(PAGE))?;
        if self.pages.is_huge() {
            return self.copy_in(first.0 * PAGE, data);
        }
        self.file.write_all_at(data, first.0 * PAGE).map_err(MemoryError::Fill)
    }

    /// Like [`Self::fill_pages`], for data in buffers of arbitrary lengths, such as packet payloads.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::fill_pages`].
    pub fn fill_pages_vectored(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), MemoryError> {
        let length: usize = pieces.iter().map(Bytes::len).sum();
        self.check(first, (length as u64).div_ceil(PAGE))?;
        if self.pages.is_huge() {
            let mut at = first.0 * PAGE;
            for piece in pieces {
                self.copy_in(at, piece)?;
                at += piece.len() as u64;
            }
            return Ok(());
        }
        let mut slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let mut slices = &mut slices[..];
        let mut at = first.0 * PAGE;
        while !slices.is_empty() {
            let count = slices.len().min(IOVECS_MAX);
            let offset = i64::try_from(at).map_err(|error| MemoryError::Fill(io::Error::other(error)))?;
            match pwritev(&self.file, &slices[..count], offset) {
                Ok(0) => return Err(MemoryError::Fill(io::ErrorKind::WriteZero.into())),
                Ok(written) => {
                    IoSlice::advance_slices(&mut slices, written);
                    at += written as u64;
                }
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(MemoryError::Fill(errno.into())),
            }
        }
        Ok(())
    }

    /// Copies bytes into memory that is not in use yet, bypassing the device write bitmap.
    fn copy_in(&self, mut at: u64, mut data: &[u8]) -> Result<(), MemoryError> {
        for (region, first) in self.regions() {
            let start = first.0 * PAGE;
            let end = start + region.len();
            if data.is_empty() || !(start..end).contains(&at) {
                continue;
            }
            let part = usize::try_from(end - at).unwrap_or(usize::MAX).min(data.len());
            let map = |error: vm_memory::GuestMemoryError| MemoryError::Map { cause: error.to_string() };
            let slice = region.get_slice(MemoryRegionAddress(at - start), part).map_err(map)?;
            let guard = slice.ptr_guard_mut();
            // SAFETY: both the slice and `data` have at least `part` bytes, and no Rust reference into guest memory
            // exists.
            unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), guard.as_ptr(), part) };
            data = &data[part..];
            at += part as u64;
        }
        Ok(())
    }

    /// Zeroes pages by returning them to the kernel. Huge pages stay allocated and are overwritten with zeros.
    ///
    /// # Errors
    /// The range is outside guest memory, or `fallocate` fails.
    pub fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), MemoryError> {
        let count = range.end.0.saturating_sub(range.start.0);
        self.check(range.start, count)?;
        if self.pages.is_huge() {
            let zeros = [0; BLOCK_BYTES];
            return (range.start.0..range.end.0).try_for_each(|page| self.copy_in(page * PAGE, &zeros));
        }
        let part =
            |pages: u64| i64::try_from(pages * PAGE).map_err(|e| MemoryError::Examine(io::Error::other(e)));
        let mode = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let (offset, len) = (part(range.start.0)?, part(count)?);
        let mut known = self.known_data.lock().unwrap_or_else(PoisonError::into_inner);
        *known = 0..0;
        fallocate(&self.file, mode, offset, len).map_err(|errno| MemoryError::Examine(errno.into()))
    }

    /// Returns the amount of host memory allocated to the file.
    ///
    /// # Errors
    /// The memory file can't be examined.
    pub fn allocated_size(&self) -> Result<ByteCount, MemoryError> {
        let metadata = self.file.metadata().map_err(MemoryError::Examine)?;
        Ok(ByteCount(metadata.blocks() * STAT_BLOCK_BYTES))
    }

    /// Returns whether a hold currently prevents guest pages from being released to the host.
    #[must_use]
    pub fn is_held(&self) -> bool {
        Arc::strong_count(&self.holds) > 1
    }

    /// Suspends returning pages to the host until the guard is dropped. Used while pages are still arriving by demand
    /// paging.
    #[must_use]
    pub fn hold_reports(&self) -> ReportsHeld {
        ReportsHeld { _hold: self.holds.clone() }
    }

    /// Returns unused guest memory to the host. The pages then read as zero and count as dirty. Only whole pages are
    /// returned, and none if the memory uses huge pages or pages are still arriving.
    ///
    /// # Errors
    /// The range doesn't start in guest memory, or `fallocate` fails.
    pub fn return_to_host(&self, address: GuestAddress, bytes: u64) -> Result<(), MemoryError> {
        self.return_to_host_while(address, bytes, || true)?;
        Ok(())
    }

    /// Like [`Self::return_to_host`], in steps while `may_go_on` holds. Returns `false` if it stopped early.
    /// Idempotent.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::return_to_host`].
    pub fn return_to_host_while(
        &self,
        address: GuestAddress,
        bytes: u64,
        may_go_on: impl Fn() -> bool,
    ) -> Result<bool, MemoryError> {
        let outside = || MemoryError::Map { cause: format!("{:#x} is outside of guest memory", address.0) };
        let within = |region: &GuestRegionMmap<DeviceWrites>| {
            address.0.checked_sub(region.start_addr().0).filter(|offset| *offset < region.len())
        };
        let mut regions = self.regions().filter_map(|(region, first)| Some((within(region)?, region, first)));
        let (offset, region, first) = regions.next().ok_or_else(outside)?;
        let end = offset.saturating_add(bytes).min(region.len()) / PAGE;
        let mut next = offset.div_ceil(PAGE);
        if self.pages.is_huge() || self.is_held() {
            return Ok(true);
        }
        let bytes = |pages: u64| usize::try_from(pages * PAGE).expect("the region is mapped");
        while next < end {
            if !may_go_on() {
                return Ok(false);
            }
            let start = next;
            next = end.min(start + STEP_PAGES);
            self.zero_pages(PageIndex(first.0 + start)..PageIndex(first.0 + next))?;
            region.get_mmap().bitmap().mark_dirty(bytes(start), bytes(next - start));
        }
        Ok(true)
    }

    fn check(&self, first: PageIndex, count: u64) -> Result<(), MemoryError> {
        let pages = self.page_count();
        match first.0.checked_add(count) {
            Some(end) if end <= pages => Ok(()),
            _ => Err(MemoryError::OutOfRange { first, count, pages }),
        }
    }

    /// Splits `len` bytes of guest memory, starting at page `first`, at memory region boundaries and calls `act` for
    /// each part.
    fn each_part(
        &self,
        first: PageIndex,
        len: usize,
        mut act: impl FnMut(
            &GuestRegionMmap<DeviceWrites>,
            MemoryRegionAddress,
            Range<usize>,
        ) -> Result<(), MemoryError>,
    ) -> Result<(), MemoryError> {
        self.check(first, (len as u64).div_ceil(PAGE))?;
        let (mut at, mut done) = (first.0 * PAGE, 0);
        for (region, region_first) in self.regions() {
            let start = region_first.0 * PAGE;
            let end = start + region.len();
            if done == len || at >= end || at < start {
                continue;
            }
            let part = usize::try_from(end - at).unwrap_or(usize::MAX).min(len - done);
            act(region, MemoryRegionAddress(at - start), done..done + part)?;
            done += part;
            at += part as u64;
        }
        Ok(())
    }
}

/// Disables transparent huge pages for faults on this mapping, so that a guest occupies only the host memory that it
/// touches.
fn keep_faults_small(region: &GuestRegionMmap<DeviceWrites>) {
    let length = usize::try_from(region.len()).expect("it is mapped");
    // SAFETY: the range is exactly one of our mappings, and the advice changes no content.
    let advised = unsafe { libc::madvise(region.as_ptr().cast(), length, libc::MADV_NOHUGEPAGE) };
    if let Err(errno) = Errno::result(advised) {
        // The kernel has no transparent huge page support.
        tracing::debug!(%errno, "madvise failed for guest memory");
    }
}

fn part_bytes(room: u64) -> u64 {
    PART_BYTES_MIN * room.div_ceil(PART_BYTES_MIN * PARTS_MAX).max(1)
}

fn hotplug_start(boot: ByteCount) -> u64 {
    (HIGH_MEMORY_START + boot.0.saturating_sub(LOW_MEMORY_END)).next_multiple_of(HOTPLUG_ALIGNMENT)
}

/// Returns the guest address, file offset and length of each memory region.
fn layout(size: ByteCount, boot: ByteCount) -> Vec<(u64, u64, u64)> {
    let low = boot.0.min(LOW_MEMORY_END);
    let mut regions = vec![(0, 0, low)];
    if boot.0 > low {
        regions.push((HIGH_MEMORY_START, low, boot.0 - low));
    }
    let (room, mut offset) = (size.0 - boot.0, boot.0);
    while offset < size.0 {
        let len = part_bytes(room).min(size.0 - offset);
        regions.push((hotplug_start(boot) + (offset - boot.0), offset, len));
        offset += len;
    }
    regions
}

#[cfg(test)]
mod tests;
