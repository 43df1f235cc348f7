//! [`FileDisk`]: log segments stored as files in one directory.
//!
//! Writes use direct I/O where the file system supports it: the data has reached the device when the call returns,
//! nothing is copied, and no later writeback stalls other I/O. Reads use the page cache, the only block cache that
//! yields its memory to guests automatically. A direct write invalidates the cached pages that it replaces. Scrubs,
//! garbage collection and one-time reads bypass the cache.
//!
//! Writes deliberately don't use io_uring: a group commit is a single write while the next one accumulates, so a ring
//! would save no system call.

use super::access::{Access, allocated_bytes, reserve, sync_dir};
use super::aligned::{aligned, is_aligned};
use super::open_files::OpenFiles;
use super::overwrite::Overwrite;
use super::reads::{ReadDone, ReadQueue, ReadRequest};
use super::reserve::{Reserve, STEP_BYTES};
use super::spares::Spares;
use super::{Disk, DiskUsage, is_out_of_space};
use crate::log::{SEGMENT_BYTES, SegmentId};
use crate::pinned::PinnedFolder;
use bytes::BytesMut;
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum number of segments kept open for reading; a store may have more segments than a process has descriptors.
const OPEN_MAX: usize = 512;

/// Maximum number of segments kept open for uncached reads: enough for a scrub, garbage collection and a few VM
/// resumes, each with its current and next segment.
const UNCACHED_OPEN_MAX: usize = 16;

/// Maximum number of buffers in one vectored write (the kernel's `IOV_MAX`).
const PARTS_MAX: usize = 1024;

/// Size of one read-ahead request. The kernel truncates a longer one to the device's limit.
const READ_AHEAD_BYTES: usize = 128 << 10;

/// Delay before retrying a write that failed with `EAGAIN`.
const PAUSE: Duration = Duration::from_millis(1);

/// Free space below which a removed segment is deleted instead of kept as a spare. Capped at a quarter of the file
/// system's size.
const FREE_FOR_SPARES_BYTES: u64 = 8 * SEGMENT_BYTES;

/// A [`Disk`] that stores segments as files in one directory.
pub struct FileDisk {
    dir: PinnedFolder,
    limit: Option<u64>,
    access: Access,
    spares: Spares,
    reserve: Reserve,
    /// Number of segment files in the directory.
    segments: AtomicU64,
    reads: ReadQueue,
    read: OpenFiles,
    /// Open file of the segment that is being written.
    written: OpenFiles,
    /// Open files of the segments that are being read without the page cache.
    uncached: OpenFiles,
}

impl FileDisk {
    /// Opens or creates the segment directory. `limit` caps the total size of the segments in bytes; with `None`, only
    /// the file system limits it.
    ///
    /// # Errors
    /// Fails if the directory can't be created or opened.
    pub fn open(dir: &Path, limit: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let pinned = PinnedFolder::open(dir)?;
        let overwrite = Overwrite::configure(pinned.path())?;
        let access = Access::probe(pinned.path())?;
        tracing::info!(dir = %dir.display(), ?access, ?overwrite, "segments");
        if overwrite == Overwrite::CopyOnWrite {
            let dir = dir.display();
            tracing::warn!(%dir, "the file system copies on write and can't reserve space; XFS or ext4 is recommended");
        }
        let spares = Spares::open(pinned.clone(), access, overwrite)?;
        let (reads, read) = (ReadQueue::new()?, OpenFiles::new(OPEN_MAX));
        let (written, uncached) = (OpenFiles::new(1), OpenFiles::new(UNCACHED_OPEN_MAX));
        let (reserve, segments) = (Reserve::open(pinned.clone()), AtomicU64::new(0));
        let disk =
            Self { dir: pinned, limit, access, spares, reserve, segments, reads, read, written, uncached };
        disk.count_segments(disk.list()?.len() as i64);
        Ok(disk)
    }

    /// Adds `added` to the segment count and resizes the disk space reserve to match.
    fn count_segments(&self, added: i64) {
        let segments = self.segments.load(Ordering::Relaxed).saturating_add_signed(added);
        self.segments.store(segments, Ordering::Relaxed);
        self.reserve.adjust(segments, self.space().map_or(0, |space| space.available));
    }

    fn space(&self) -> io::Result<Space> {
        let stat = nix::sys::statvfs::statvfs(self.dir.path())?;
        let unit = stat.fragment_size();
        Ok(Space {
            total: stat.blocks() * unit,
            free: stat.blocks_free() * unit,
            available: stat.blocks_available() * unit,
        })
    }

    /// Returns whether to keep the file of a removed log segment for reuse: it must be fully allocated, and free space
    /// ample.
    fn is_worth_keeping(&self, path: &Path) -> bool {
        let is_ample = |space: Space| space.available >= FREE_FOR_SPARES_BYTES.min(space.total / 4);
        let is_whole = |file: fs::Metadata| allocated_bytes(&file) >= SEGMENT_BYTES;
        self.space().is_ok_and(is_ample) && fs::metadata(path).is_ok_and(is_whole)
    }

    /// Creates a segment file from a spare, from free space, or from the reserve, in that order of preference.
    fn create_file(&self, path: &Path) -> io::Result<()> {
        if let Some(spare) = self.spares.take() {
            return fs::rename(spare, path);
        }
        match self.create_fresh(path, reserve) {
            Err(error) if is_out_of_space(&error) && self.reserve.bytes() >= SEGMENT_BYTES => {
                self.reserve.release(SEGMENT_BYTES);
                // Retry with the space released from the reserve. If that doesn't also cover the file's metadata, fall
                // back to a sparse file.
                self.create_fresh(path, reserve).or_else(|_| self.create_fresh(path, sparse))
            }
            created => created,
        }
    }

    /// Makes the directory entry of a new segment durable.
    fn publish(&self, path: &Path) -> io::Result<()> {
        if let Err(error) = sync_dir(self.dir.path()) {
            // The directory sync failed. Remove the segment file, so that a retry can create it under the same name.
            fs::remove_file(path)?;
            return Err(error);
        }
        Ok(())
    }

    fn path(&self, segment: SegmentId) -> PathBuf {
        self.dir.path().join(format!("{:016x}.seg", segment.0))
    }

    fn file_to_read(&self, segment: SegmentId) -> io::Result<Arc<File>> {
        self.read.get(segment, || {
            let file = File::open(self.path(segment))?;
            advise(&file, 0..0, libc::POSIX_FADV_RANDOM)?;
            Ok(file)
        })
    }

    fn file_to_read_uncached(&self, segment: SegmentId) -> io::Result<Arc<File>> {
        self.uncached.get(segment, || self.access.open(&self.path(segment)))
    }

    fn file_to_write(&self, segment: SegmentId) -> io::Result<Arc<File>> {
        self.written.get(segment, || self.access.open(&self.path(segment)))
    }

    fn queue_read(&self, file: io::Result<Arc<File>>, offset: u64, len: usize, done: ReadDone) {
        match file {
            Ok(file) => self.reads.read(ReadRequest { file, offset, len, done }),
            Err(error) => done(Err(error)),
        }
    }

    /// Writes `parts` contiguously, passing `flags` to `pwritev2`.
    fn write_with(
        &self,
        segment: SegmentId,
        offset: u64,
        parts: &[&[u8]],
        flags: libc::c_int,
    ) -> io::Result<()> {
        let file = self.file_to_write(segment)?;
        // Direct I/O requires aligned memory, so unaligned parts are copied.
        let copies: Vec<Option<BytesMut>> = parts.iter().map(|part| copy_if_unaligned(part)).collect();
        let pairs = parts.iter().zip(&copies);
        let mut slices: Vec<IoSlice<'_>> =
            pairs.map(|(part, copy)| IoSlice::new(copy.as_deref().unwrap_or(part))).collect();
        let _busy = self.spares.begin_write();
        write_all(&file, offset, &mut slices, flags)
    }

    fn create_fresh(&self, path: &Path, extend: fn(&File) -> io::Result<()>) -> io::Result<()> {
        let file = self.access.create(path)?;
        if let Err(error) = extend(&file).and_then(|()| file.sync_all()) {
            // Delete the partly allocated segment file: it is useless, and its space is needed.
            fs::remove_file(path)?;
            return Err(error);
        }
        Ok(())
    }
}

/// Extends a file to the size of a segment without allocating space.
fn sparse(file: &File) -> io::Result<()> {
    file.set_len(SEGMENT_BYTES)
}

/// Calls `posix_fadvise` for a byte range of a file; `0..0` means the whole file.
fn advise(file: &File, part: Range<u64>, advice: libc::c_int) -> io::Result<()> {
    let offset = libc::off_t::try_from(part.start).map_err(io::Error::other)?;
    let len = libc::off_t::try_from(part.end - part.start).map_err(io::Error::other)?;
    // SAFETY: the descriptor is valid, and the call accesses no memory.
    let result = unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, len, advice) };
    if result == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(result)) }
}

impl Disk for FileDisk {
    fn list(&self) -> io::Result<Vec<SegmentId>> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(self.dir.path())? {
            let name = entry?.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(".seg"));
            if let Some(id) = id.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
                segments.push(SegmentId(id));
            }
        }
        segments.sort_unstable();
        Ok(segments)
    }

    fn create(&self, segment: SegmentId) -> io::Result<()> {
        if let Some(limit) = self.limit
            && self.usage()?.used + SEGMENT_BYTES > limit
        {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        let path = self.path(segment);
        self.create_file(&path)?;
        self.publish(&path)?;
        self.count_segments(1);
        if let Some(limit) = self.limit
            && self.usage()?.used + self.spares.bytes() + SEGMENT_BYTES > limit
        {
            return self.spares.release_one();
        }
        self.spares.prepare();
        Ok(())
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        let path = self.path(segment);
        let removed =
            if self.is_worth_keeping(&path) { self.spares.keep(&path) } else { fs::remove_file(&path) };
        // Close the segment's cached file handles only after its path is gone. Otherwise a late reader could reopen the
        // file and keep its space allocated.
        for files in [&self.read, &self.written, &self.uncached] {
            files.close(segment);
        }
        removed.inspect(|()| self.count_segments(-1))
    }

    fn create_in_emergency(&self, segment: SegmentId) -> io::Result<()> {
        let path = self.path(segment);
        match self.create_file(&path) {
            Err(error) if is_out_of_space(&error) => self.create_fresh(&path, sparse)?,
            created => created?,
        }
        self.publish(&path)?;
        self.count_segments(1);
        Ok(())
    }

    fn release_reserve(&self) -> bool {
        // Free space from the reserve file first. Delete a spare file only as a last resort: each is a whole
        // preallocated segment that the next write may need.
        self.reserve.release(STEP_BYTES) || (self.spares.bytes() > 0 && self.spares.release_one().is_ok())
    }

    fn available(&self) -> io::Result<u64> {
        Ok(self.space()?.available + self.spares.bytes() + self.reserve.bytes())
    }

    fn write(&self, segment: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_parts(segment, offset, &[bytes])
    }

    fn write_parts(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.write_with(segment, offset, parts, 0)
    }

    /// Writes and syncs in one system call (`RWF_DSYNC`), which saves a thread wakeup compared with a separate sync.
    fn write_through(&self, segment: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.spares.count_sync();
        self.write_with(segment, offset, parts, libc::RWF_DSYNC)
    }

    fn read(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file_to_read(segment)?.read_exact_at(out, offset)
    }

    fn read_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        self.queue_read(self.file_to_read(segment), offset, len, done);
    }

    fn read_ahead(&self, segment: SegmentId, offset: u64, len: usize) {
        // The read itself reports any error.
        let Ok(file) = self.file_to_read(segment) else { return };
        let end = offset + len as u64;
        for from in (offset..end).step_by(READ_AHEAD_BYTES) {
            drop(advise(&file, from..end.min(from + READ_AHEAD_BYTES as u64), libc::POSIX_FADV_WILLNEED));
        }
    }

    fn sync(&self, segment: SegmentId) -> io::Result<()> {
        self.spares.count_sync();
        let _busy = self.spares.begin_write();
        self.file_to_write(segment)?.sync_data()
    }

    fn read_device(&self, segment: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let file = self.file_to_read_uncached(segment)?;
        if self.access == Access::Cached {
            // Without `O_DIRECT`, drop the cached pages so that the read reaches the device.
            advise(&file, offset..offset + out.len() as u64, libc::POSIX_FADV_DONTNEED)?;
            return file.read_exact_at(out, offset);
        }
        if is_aligned(out) {
            return file.read_exact_at(out, offset);
        }
        let mut data = aligned(out.len());
        data.resize(out.len(), 0);
        file.read_exact_at(&mut data, offset)?;
        out.copy_from_slice(&data);
        Ok(())
    }

    fn read_device_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        self.queue_read(self.file_to_read_uncached(segment), offset, len, done);
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        let log = self.segments.load(Ordering::Relaxed) * SEGMENT_BYTES;
        if let Some(capacity) = self.limit {
            return Ok(DiskUsage { used: log, log, capacity });
        }
        Ok(DiskUsage { log, ..self.space()?.usage(self.spares.bytes() + self.reserve.bytes()) })
    }
}

/// Size and free space of a file system, in bytes.
struct Space {
    total: u64,
    free: u64,
    /// Free bytes that this process can use, excluding space withheld by a quota or reserved for the system.
    available: u64,
}

impl Space {
    /// Computes disk usage as `df` does. Space withheld by a quota or reserved for the system counts neither as used
    /// nor as capacity; otherwise the disk could wrongly appear full. `spares` is the size of the spare segment files,
    /// which count as free space.
    fn usage(&self, spares: u64) -> DiskUsage {
        let used = self.total.saturating_sub(self.free);
        DiskUsage { used: used.saturating_sub(spares), log: 0, capacity: used + self.available }
    }
}

fn copy_if_unaligned(part: &[u8]) -> Option<BytesMut> {
    if is_aligned(part) {
        return None;
    }
    let mut copy = aligned(part.len());
    copy.extend_from_slice(part);
    Some(copy)
}

fn write_all(file: &File, offset: u64, slices: &mut [IoSlice<'_>], flags: libc::c_int) -> io::Result<()> {
    let mut at = offset;
    let mut rest = slices;
    while !rest.is_empty() {
        let batch = &rest[..rest.len().min(PARTS_MAX)];
        let position = libc::off_t::try_from(at).map_err(io::Error::other)?;
        let count = libc::c_int::try_from(batch.len()).expect("bounded above");
        // SAFETY: `IoSlice` has the layout of `iovec`; the descriptor and the buffers outlive the call.
        let written =
            unsafe { libc::pwritev2(file.as_raw_fd(), batch.as_ptr().cast(), count, position, flags) };
        match usize::try_from(written) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::WriteZero)),
            Ok(written) => {
                at += written as u64;
                IoSlice::advance_slices(&mut rest, written);
            }
            Err(_) => {
                let error = io::Error::last_os_error();
                match error.kind() {
                    io::ErrorKind::Interrupted => {}
                    // The kernel is temporarily out of resources, so pause and retry the write.
                    io::ErrorKind::WouldBlock => std::thread::sleep(PAUSE),
                    _ => return Err(error),
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::aligned::ALIGNMENT;
    use super::*;
    use std::time::Instant;

    fn block(value: u8) -> Vec<u8> {
        vec![value; ALIGNMENT]
    }

    fn spares(dir: &Path) -> usize {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        names.filter(|path| path.extension().is_some_and(|extension| extension == "spare")).count()
    }

    #[test]
    fn segments_stay_on_their_disk_when_another_one_comes_to_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let (place, away) = (dir.path().join("segments"), dir.path().join("away"));
        let disk = FileDisk::open(&place, None).unwrap();
        disk.create(SegmentId(1)).unwrap();
        fs::rename(&place, &away).unwrap();
        fs::create_dir(&place).unwrap();
        disk.create(SegmentId(2)).unwrap();
        disk.write(SegmentId(2), 0, &block(7)).unwrap();
        disk.remove(SegmentId(1)).unwrap();
        assert_eq!(disk.list().unwrap(), [SegmentId(2)]);
        assert_eq!(fs::read_dir(&place).unwrap().count(), 0);
        assert!(away.join("0000000000000002.seg").exists());
    }

    #[test]
    fn parts_lie_one_behind_the_other_whatever_their_alignment() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        disk.create(SegmentId(1)).unwrap();
        let shifted: Vec<u8> = [vec![0], block(2)].concat();
        let many = block(3);
        let parts: Vec<&[u8]> =
            [&shifted[1..]].into_iter().chain(std::iter::repeat_n(&many[..], PARTS_MAX)).collect();
        disk.write_parts(SegmentId(1), 8192, &parts).unwrap();
        disk.sync(SegmentId(1)).unwrap();
        let mut read = vec![0; ALIGNMENT * (PARTS_MAX + 1)];
        disk.read(SegmentId(1), 8192, &mut read).unwrap();
        assert_eq!(read[..ALIGNMENT], block(2));
        assert!(read[ALIGNMENT..].iter().all(|byte| *byte == 3));
    }

    #[test]
    fn a_removed_segment_becomes_a_later_one_and_reads_show_what_is_written_then() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        disk.create(SegmentId(1)).unwrap();
        disk.write(SegmentId(1), 0, &block(1)).unwrap();
        let mut read = block(0);
        disk.read(SegmentId(1), 0, &mut read).unwrap();
        disk.remove(SegmentId(1)).unwrap();
        assert_eq!(spares(dir.path()), 1);
        assert!(disk.list().unwrap().is_empty() && disk.read(SegmentId(1), 0, &mut read).is_err());
        drop(disk);
        let disk = FileDisk::open(dir.path(), None).unwrap();
        disk.create(SegmentId(2)).unwrap();
        assert_eq!(spares(dir.path()), 0, "the file of the removed one is used");
        disk.read(SegmentId(2), 0, &mut read).unwrap();
        assert_eq!(read, block(1), "cached");
        disk.write(SegmentId(2), 0, &block(4)).unwrap();
        disk.read(SegmentId(2), 0, &mut read).unwrap();
        assert_eq!(read, block(4));
    }

    #[test]
    fn a_reader_that_comes_late_keeps_no_removed_segment_open() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        for segment in (1..=20).map(SegmentId) {
            disk.create(segment).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| while disk.read(segment, 0, &mut block(0)).is_ok() {});
                disk.remove(segment).unwrap();
            });
            assert!(
                disk.read.get(segment, || Err(io::ErrorKind::NotFound.into())).is_err(),
                "it is kept open"
            );
        }
    }

    /// Returns the number of pages of a file that are in the page cache.
    fn cached_pages(path: &Path, len: usize) -> usize {
        let file = File::open(path).unwrap();
        let mut pages = vec![0_u8; len / ALIGNMENT];
        // SAFETY: the mapping is local to this block and never accessed, and `pages` has one byte for each of its
        // pages.
        unsafe {
            let flags = libc::MAP_SHARED;
            let memory = libc::mmap(std::ptr::null_mut(), len, libc::PROT_READ, flags, file.as_raw_fd(), 0);
            assert_ne!(memory, libc::MAP_FAILED);
            assert_eq!(libc::mincore(memory, len, pages.as_mut_ptr()), 0);
            assert_eq!(libc::munmap(memory, len), 0);
        }
        pages.into_iter().filter(|page| page & 1 == 1).count()
    }

    #[test]
    fn a_scrub_reads_the_device_and_leaves_the_page_cache_alone() {
        const PAGES: usize = 8;
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        disk.create(SegmentId(1)).unwrap();
        disk.write(SegmentId(1), 0, &block(5).repeat(PAGES)).unwrap();
        disk.sync(SegmentId(1)).unwrap();
        let (path, mut read) = (disk.path(SegmentId(1)), vec![0; PAGES * ALIGNMENT]);
        advise(&File::open(&path).unwrap(), 0..0, libc::POSIX_FADV_DONTNEED).unwrap();
        let before = cached_pages(&path, read.len());
        disk.read_device(SegmentId(1), 0, &mut read).unwrap();
        assert_eq!(read, block(5).repeat(PAGES));
        assert_eq!(cached_pages(&path, read.len()), before, "it was read into the cache");
        let (tell, completion) = std::sync::mpsc::channel();
        disk.read_device_async(SegmentId(1), 0, read.len(), Box::new(move |read| tell.send(read).unwrap()));
        assert_eq!(completion.recv().unwrap().unwrap(), read);
        if disk.access == Access::Direct {
            assert_eq!(cached_pages(&path, read.len()), before, "it was read into the cache, later");
        }
        disk.read(SegmentId(1), 0, &mut read).unwrap();
        assert_eq!(cached_pages(&path, read.len()), PAGES);
    }

    #[test]
    fn a_limit_counts_segments_and_spares_give_way() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), Some(2 * SEGMENT_BYTES)).unwrap();
        disk.create(SegmentId(1)).unwrap();
        disk.create(SegmentId(2)).unwrap();
        assert_eq!(disk.create(SegmentId(3)).unwrap_err().kind(), io::ErrorKind::StorageFull);
        disk.remove(SegmentId(1)).unwrap();
        assert_eq!(disk.usage().unwrap().used, SEGMENT_BYTES, "a spare is free space");
        disk.create(SegmentId(3)).unwrap();
    }

    #[test]
    fn what_a_file_system_keeps_back_does_not_make_it_full() {
        let space = Space { total: 1_000, free: 700, available: 100 };
        assert_eq!(space.usage(0), DiskUsage { used: 300, log: 0, capacity: 400 });
        assert_eq!(space.usage(50), DiskUsage { used: 250, log: 0, capacity: 400 });
        let full = Space { total: 1_000, free: 50, available: 0 };
        assert_eq!(full.usage(0), DiskUsage { used: 950, log: 0, capacity: 950 });
    }

    #[test]
    fn a_spare_is_made_ahead_of_need() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(dir.path(), None).unwrap();
        disk.create(SegmentId(1)).unwrap();
        let begun = Instant::now();
        while spares(dir.path()) == 0 {
            assert!(begun.elapsed() < Duration::from_secs(30), "no spare is made");
            std::thread::yield_now();
        }
        disk.create(SegmentId(2)).unwrap();
        let mut read = block(7);
        disk.read(SegmentId(2), SEGMENT_BYTES - ALIGNMENT as u64, &mut read).unwrap();
        assert_eq!(read, block(0));
    }
}
