//! A simulated disk that loses or tears unsynced writes on power loss.

use super::deferred_reads::{DeferredRead, DeferredReads};
use super::histories::check_time;
use crate::log::disk::{DiskUsage, ReadDone};
use crate::log::{Disk, SegmentId};
use crate::replica::SmallFiles;
use bytes::{Bytes, BytesMut};
use sim_core::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use types::limits::BLOCK_BYTES;

/// Size of a simulated log segment in bytes. It is small, so that segments often fill up and are freed, and torn writes
/// often hit a segment's end.
const SEGMENT_BYTES: u64 = 256 << 10;

/// When the simulated disk lacks the space that it had reserved, one in this many page writes fails. A larger write can
/// thus be cut off at any point, and sometimes succeeds.
const FAILED_PAGE_INTERVAL: u64 = 5;

/// Size of the unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;

/// The simulated disk of one host. Clones share its state.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Pending asynchronous reads; `None` if such reads complete immediately.
    deferred: Option<Arc<Mutex<DeferredReads>>>,
}

#[derive(Default, Clone)]
struct State {
    segments: BTreeMap<SegmentId, Segment>,
    /// Removed segments whose removal is not yet durable, oldest first. Directory changes become durable only in the
    /// order in which they were made.
    removed: Vec<(SegmentId, Segment)>,
    files: Vec<SmallFile>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// Whether the disk reports plenty of free space.
    is_roomy: bool,
    /// Capacity of the disk in segments. If set, the reported usage follows the number of segments instead of being a
    /// fixed value.
    capacity: Option<u64>,
    /// Whether creating a segment fails for lack of space.
    is_full: bool,
    /// Whether the simulated file system fails to honour preallocation, so that writes to existing segments fail after
    /// a few pages.
    is_overcommitted: bool,
    /// Number of page writes attempted while the disk is overcommitted.
    pages_asked: u64,
    /// Number of writes, syncs and directory changes left until the power fails.
    fuse: Option<u64>,
    /// Pages that fail to read until they are overwritten.
    unreadable: BTreeSet<(SegmentId, u64)>,
}

#[derive(Default, Clone)]
struct Segment {
    /// Current contents of the segment's pages.
    pages: BTreeMap<u64, Bytes>,
    /// For each page changed since the last sync, its contents as of that sync; `None` if it had never been written.
    before: BTreeMap<u64, Option<Bytes>>,
}

#[derive(Clone)]
struct SmallFile {
    content: Vec<u8>,
    is_synced: bool,
}

fn missing() -> io::Error {
    io::Error::from(io::ErrorKind::NotFound)
}

impl SimDisk {
    /// Creates a disk whose asynchronous reads complete only when triggered, in random order.
    pub fn with_deferred_reads(seed: u64) -> Self {
        Self { state: Arc::default(), deferred: Some(Arc::new(Mutex::new(DeferredReads::new(seed)))) }
    }

    fn with_deferred<T: Default>(&self, act: impl FnOnce(&mut DeferredReads) -> T) -> T {
        self.deferred.as_ref().map(|late| act(&mut late.lock().unwrap())).unwrap_or_default()
    }

    /// Returns whether any asynchronous reads are pending.
    pub fn is_reading(&self) -> bool {
        self.with_deferred(|late| !late.is_empty())
    }

    /// Completes one random pending read.
    pub fn complete_any_read(&self) {
        self.complete_read(self.with_deferred(DeferredReads::take_any));
    }

    /// Completes pending reads until `completion` receives a result, and returns it.
    ///
    /// # Panics
    /// Panics if no read is pending and no result has arrived.
    pub fn wait_for<T>(&self, completion: &Receiver<T>) -> T {
        loop {
            match completion.try_recv() {
                Ok(completion) => return completion,
                Err(_) => assert!(self.is_reading(), "a read has come to no end"),
            }
            self.complete_any_read();
        }
    }

    /// Fails all pending reads; called when the simulated daemon that issued them stops.
    pub fn end_reads(&self) {
        while let Some(read) = self.with_deferred(DeferredReads::take_any) {
            (read.done)(Err(io::Error::other("nobody wants it any more")));
        }
    }

    /// Occasionally completes a pending read during a write, to check that writers hold no lock that readers need.
    fn maybe_complete_read(&self) {
        self.complete_read(self.with_deferred(DeferredReads::take_now_and_then));
    }

    fn complete_read(&self, read: Option<DeferredRead>) {
        let Some(DeferredRead { segment, offset, len, done }) = read else { return };
        let mut data = BytesMut::zeroed(len);
        done(Disk::read(self, segment, offset, &mut data).map(|()| data));
    }

    /// Gives the disk plenty of free space and larger segments, which reduces garbage collection.
    #[must_use]
    pub fn roomy(self) -> Self {
        self.with(|state| state.is_roomy = true);
        self
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        check_time();
        act(&mut self.state.lock().unwrap())
    }

    /// Makes the power fail after `steps` more writes, syncs and directory changes.
    pub fn set_fuse(&self, steps: Option<u64>) {
        self.with(|state| state.fuse = steps);
    }

    /// Returns whether the simulated power has failed.
    pub fn has_no_power(&self) -> bool {
        self.with(|state| state.fuse == Some(0))
    }

    /// Restores power after a failure. An unsynced page survives if `is_kept` accepts its index in segment and page
    /// order; of the small files, only synced state survives.
    pub fn restore_power(&self, is_kept: impl Fn(usize) -> bool) {
        self.with(|state| {
            state.fuse = None;
            let mut number = 0;
            for segment in state.segments.values_mut() {
                for (page, before) in std::mem::take(&mut segment.before) {
                    if !is_kept(number) {
                        segment.pages.remove(&page);
                        segment.pages.extend(before.map(|content| (page, content)));
                    }
                    number += 1;
                }
            }
            state.names.clone_from(&state.durable_names);
        });
    }

    /// Returns an independent copy of the disk.
    pub fn fork(&self) -> Self {
        Self { state: Arc::new(Mutex::new(self.with(|state| state.clone()))), deferred: None }
    }

    /// Sets whether the disk is full.
    pub fn set_full(&self, is_full: bool) {
        self.with(|state| (state.is_full, state.is_overcommitted) = (is_full, false));
    }

    /// Limits the disk's capacity to `segments` segments, and makes it report their size as its usage. The first call
    /// must precede the creation of any segment, because it also enlarges segments to a realistic size relative to the
    /// owner's write window.
    pub fn set_capacity(&self, segments: u64) {
        self.with(|state| state.capacity = Some(segments));
    }

    /// Makes the disk full, so that even writes to the reserved space of existing segments fail.
    pub fn break_promise(&self) {
        self.with(|state| (state.is_full, state.is_overcommitted) = (true, true));
    }

    /// Corrupts a random page or makes it unreadable. Returns the kind of damage, or `None` if the disk is empty.
    pub fn damage(&self, random: &mut Random) -> Option<&'static str> {
        self.with(|state| {
            let pages =
                state.segments.iter().flat_map(|(id, segment)| segment.pages.keys().map(|page| (*id, *page)));
            let pages: Vec<(SegmentId, u64)> = pages.collect();
            if pages.is_empty() {
                return None;
            }
            let (segment, page) = *random.pick(&pages);
            let (from, from_page) = *random.pick(&pages);
            let other = state.segments[&from].pages[&from_page].clone();
            let here = state.segments.get_mut(&segment)?.pages.get_mut(&page)?;
            Some(match random.below(4) {
                0 => {
                    state.unreadable.insert((segment, page));
                    "page made unreadable"
                }
                1 => {
                    *here = other;
                    "write misdirected"
                }
                2 => {
                    *here = vec![0; BLOCK_BYTES].into();
                    "write lost"
                }
                _ => {
                    let mut bytes = here.to_vec();
                    bytes[random.below(BLOCK_BYTES as u64) as usize] ^= 1 << random.below(8);
                    *here = bytes.into();
                    "bit turned"
                }
            })
        })
    }

    /// Simulates a power cut: each unsynced write is randomly kept, lost or torn.
    pub fn cut_power(&self, random: &mut Random) {
        self.with(|state| {
            state.cut_segments(random);
            state.cut_files(random);
        });
    }
}

impl State {
    /// Counts down one disk modification towards the simulated power failure, and fails once the power is off.
    fn step(&mut self) -> io::Result<()> {
        match &mut self.fuse {
            None => Ok(()),
            Some(0) => Err(io::Error::other("no power")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    fn cut_segments(&mut self, random: &mut Random) {
        let back = random.below(self.removed.len() as u64 + 1) as usize;
        for (id, segment) in self.removed.drain(..).rev().take(back) {
            self.segments.insert(id, segment);
        }
        // Keep all, none or a random subset of the unsynced pages: devices don't order writes between syncs.
        let kept = *random.pick(&[0, 50, 90, 100]);
        for segment in self.segments.values_mut() {
            for (page, before) in std::mem::take(&mut segment.before) {
                if random.percent(kept) {
                    continue;
                }
                let after = segment.pages.remove(&page);
                let torn = random.percent(30).then(|| tear(before.as_ref(), after.as_ref(), random));
                segment.pages.extend(torn.or(before).map(|content| (page, content)));
            }
        }
    }

    fn cut_files(&mut self, random: &mut Random) {
        if random.percent(50) {
            self.names.clone_from(&self.durable_names);
        }
        let named: BTreeSet<usize> = self.names.values().copied().collect();
        for index in named {
            let file = &mut self.files[index];
            if !file.is_synced {
                file.content.truncate(random.below(file.content.len() as u64 + 1) as usize);
            }
        }
        self.durable_names.clone_from(&self.names);
    }
}

fn tear(before: Option<&Bytes>, after: Option<&Bytes>, random: &mut Random) -> Bytes {
    let zeros = || Bytes::from(vec![0; BLOCK_BYTES]);
    let (before, after) = (before.cloned().unwrap_or_else(zeros), after.cloned().unwrap_or_else(zeros));
    let sectors = random.below((BLOCK_BYTES / SECTOR_BYTES) as u64) as usize;
    let mut torn = after.to_vec();
    torn[sectors * SECTOR_BYTES..].copy_from_slice(&before[sectors * SECTOR_BYTES..]);
    torn.into()
}

impl Disk for SimDisk {
    fn segment_bytes(&self) -> u64 {
        self.with(|state| match (state.capacity, state.is_roomy) {
            (Some(_), _) => 16 * SEGMENT_BYTES,
            (None, true) => 2 * SEGMENT_BYTES,
            (None, false) => SEGMENT_BYTES,
        })
    }

    fn list(&self) -> io::Result<Vec<SegmentId>> {
        Ok(self.with(|state| state.segments.keys().copied().collect()))
    }

    fn create(&self, segment: SegmentId) -> io::Result<()> {
        self.maybe_complete_read();
        self.with(|state| {
            state.step()?;
            if state.is_full || state.capacity.is_some_and(|capacity| state.segments.len() as u64 >= capacity)
            {
                return Err(io::Error::from(io::ErrorKind::StorageFull));
            }
            if state.segments.contains_key(&segment) {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            // Creating a segment makes all earlier segment removals durable. The new segment reuses the pages of a
            // removed one, including their stale contents.
            let recycled = std::mem::take(&mut state.removed).pop().map(|(_, old)| old.pages);
            let pages = recycled.unwrap_or_default();
            state.segments.insert(segment, Segment { pages, before: BTreeMap::new() });
            Ok(())
        })
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.maybe_complete_read();
        self.with(|state| {
            state.step()?;
            let removed = state.segments.remove(&segment).ok_or_else(missing)?;
            state.removed.push((segment, removed));
            Ok(())
        })
    }

    fn write(&self, id: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && bytes.len().is_multiple_of(BLOCK_BYTES));
        self.maybe_complete_read();
        let bytes = Bytes::copy_from_slice(bytes);
        self.with(|state| {
            state.step()?;
            let segment = state.segments.get_mut(&id).ok_or_else(missing)?;
            for (index, at) in (0..bytes.len()).step_by(BLOCK_BYTES).enumerate() {
                state.pages_asked += u64::from(state.is_overcommitted);
                if state.is_overcommitted && state.pages_asked.is_multiple_of(FAILED_PAGE_INTERVAL) {
                    return Err(io::Error::from(io::ErrorKind::StorageFull));
                }
                let page = offset / BLOCK_BYTES as u64 + index as u64;
                state.unreadable.remove(&(id, page));
                let old = segment.pages.insert(page, bytes.slice(at..at + BLOCK_BYTES));
                segment.before.entry(page).or_insert(old);
            }
            Ok(())
        })
    }

    fn write_through(&self, id: SegmentId, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.write_parts(id, offset, parts)?;
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let end = offset + bytes as u64;
        self.with(|state| {
            state.step()?;
            let segment = state.segments.get_mut(&id).ok_or_else(missing)?;
            let is_old = |page: &u64| !(offset..end).contains(&(page * BLOCK_BYTES as u64));
            segment.before.retain(|page, _| is_old(page));
            Ok(())
        })
    }

    fn read(&self, id: SegmentId, offset: u64, out: &mut [u8]) -> io::Result<()> {
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && out.len().is_multiple_of(BLOCK_BYTES));
        self.with(|state| {
            let segment = state.segments.get(&id).ok_or_else(missing)?;
            for (index, part) in out.chunks_exact_mut(BLOCK_BYTES).enumerate() {
                let page = offset / BLOCK_BYTES as u64 + index as u64;
                if state.unreadable.contains(&(id, page)) {
                    return Err(io::Error::from_raw_os_error(libc::EIO));
                }
                match segment.pages.get(&page) {
                    Some(page) => part.copy_from_slice(page),
                    None => part.fill(0),
                }
            }
            Ok(())
        })
    }

    fn read_async(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        let read = DeferredRead { segment, offset, len, done };
        match &self.deferred {
            Some(late) => late.lock().unwrap().add(read),
            None => self.complete_read(Some(read)),
        }
    }

    fn sync(&self, segment: SegmentId) -> io::Result<()> {
        self.maybe_complete_read();
        self.with(|state| {
            state.step()?;
            state.segments.get_mut(&segment).ok_or_else(missing)?.before.clear();
            Ok(())
        })
    }

    /// Returns the disk's simulated space usage. By default it is high enough to trigger frequent garbage collection,
    /// unless `is_roomy` or a capacity is set.
    fn usage(&self) -> io::Result<DiskUsage> {
        if let (used, Some(capacity)) = self.with(|state| (state.segments.len() as u64, state.capacity)) {
            let bytes = self.segment_bytes();
            return Ok(DiskUsage {
                used: used * bytes,
                log: used * bytes,
                capacity: capacity.max(used) * bytes,
            });
        }
        let used = self.with(|state| match (state.is_full, state.is_roomy) {
            (true, _) => 96 << 20,
            (false, true) => 40 << 20,
            (false, false) => 70 << 20,
        });
        Ok(DiskUsage { used, log: 0, capacity: 100 << 20 })
    }
}

impl SmallFiles for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.with(|state| state.names.keys().cloned().collect()))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.with(|state| {
            let index = *state.names.get(name).ok_or_else(missing)?;
            Ok(state.files[index].content.clone())
        })
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.with(|state| {
            state.step()?;
            let file = SmallFile { content: content.to_vec(), is_synced: false };
            match state.names.get(name) {
                Some(index) => state.files[*index] = file,
                None => {
                    state.files.push(file);
                    state.names.insert(name.to_owned(), state.files.len() - 1);
                }
            }
            Ok(())
        })
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        self.maybe_complete_read();
        self.with(|state| {
            state.step()?;
            let index = *state.names.get(name).ok_or_else(missing)?;
            state.files[index].is_synced = true;
            Ok(())
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with(|state| {
            state.step()?;
            let index = state.names.remove(from).ok_or_else(missing)?;
            state.names.insert(to.to_owned(), index);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.with(|state| state.names.remove(name).map(drop).ok_or_else(missing))
    }

    fn sync_names(&self) -> io::Result<()> {
        self.with(|state| {
            state.step()?;
            state.durable_names.clone_from(&state.names);
            Ok(())
        })
    }
}
