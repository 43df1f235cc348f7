//! A disk that loses what was not synced, and tears it.

use super::histories::check_time;
use super::late::{LateRead, LateReads};
use super::random::Random;
use crate::log::disk::{DiskUsage, ReadDone};
use crate::log::{Disk, SegmentId};
use crate::replica::SmallFiles;
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use types::limits::BLOCK_BYTES;

/// Bytes of a segment: small, so that segments fill, are given back, and tear at their ends.
const SEGMENT_BYTES: u64 = 256 << 10;

/// A disk that has less space than it promised refuses one page of so many: cut at any place, and now and then not at all.
const PAGES_IN_A_LIE: u64 = 5;

/// Bytes that a device writes as a whole.
const SECTOR_BYTES: usize = 512;

/// The disk of one host; clones share it.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Reads for which nobody waits; none: they come at once.
    late: Option<Arc<Mutex<LateReads>>>,
}

#[derive(Default, Clone)]
struct State {
    segments: BTreeMap<SegmentId, Segment>,
    /// Removed since the last power cut, in this order: names become durable in order, or not at all.
    removed: Vec<(SegmentId, Segment)>,
    files: Vec<SmallFile>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    /// Much of it is free.
    is_roomy: bool,
    /// Segments that fit, if the usage is that of the segments and not a fixed one.
    capacity: Option<u64>,
    /// No further segment can be created.
    is_full: bool,
    /// Nor is there the space that was promised for those that exist: writes are cut off after some pages.
    has_lied: bool,
    /// Pages that were written or refused meanwhile.
    pages_asked: u64,
    /// Writes, syncs and changes of names until the power goes.
    fuse: Option<u64>,
    /// Pages that can't be read until they are written anew.
    unreadable: BTreeSet<(SegmentId, u64)>,
}

#[derive(Default, Clone)]
struct Segment {
    /// Pages as a reader sees them.
    pages: BTreeMap<u64, Bytes>,
    /// Pages as they were at the last sync, where they differ; `None`: not written.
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
    /// One whose reads come when they are let, in any order, if nobody waits for them.
    pub fn late(seed: u64) -> Self {
        Self { state: Arc::default(), late: Some(Arc::new(Mutex::new(LateReads::new(seed)))) }
    }

    fn of_late<T: Default>(&self, act: impl FnOnce(&mut LateReads) -> T) -> T {
        self.late.as_ref().map(|late| act(&mut late.lock().unwrap())).unwrap_or_default()
    }

    /// Whether reads are under way.
    pub fn is_reading(&self) -> bool {
        self.of_late(|late| !late.is_empty())
    }

    /// One of the reads that are under way comes.
    pub fn let_come(&self) {
        self.come(self.of_late(LateReads::take_any));
    }

    /// What somebody is told when all that he has asked for has come.
    ///
    /// # Panics
    /// Nobody tells him.
    pub fn wait_for<T>(&self, told: &Receiver<T>) -> T {
        loop {
            match told.try_recv() {
                Ok(told) => return told,
                Err(_) => assert!(self.is_reading(), "a read has come to no end"),
            }
            self.let_come();
        }
    }

    /// Reads that are under way fail, as the daemon that has asked for them is gone.
    pub fn end_reads(&self) {
        while let Some(read) = self.of_late(LateReads::take_any) {
            (read.done)(Err(io::Error::other("nobody wants it any more")));
        }
    }

    /// Whoever writes here must not hold anything that readers need.
    fn let_readers_go_on(&self) {
        self.come(self.of_late(LateReads::take_now_and_then));
    }

    fn come(&self, read: Option<LateRead>) {
        let Some(LateRead { segment, offset, len, done }) = read else { return };
        let mut data = BytesMut::zeroed(len);
        done(Disk::read(self, segment, offset, &mut data).map(|()| data));
    }

    /// With much space and larger segments, where less is cleaned.
    #[must_use]
    pub fn roomy(self) -> Self {
        self.with(|state| state.is_roomy = true);
        self
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        check_time();
        act(&mut self.state.lock().unwrap())
    }

    /// The power goes after so many more writes, syncs and changes of names.
    pub fn set_fuse(&self, steps: Option<u64>) {
        self.with(|state| state.fuse = steps);
    }

    /// Whether the power has gone.
    pub fn has_no_power(&self) -> bool {
        self.with(|state| state.fuse == Some(0))
    }

    /// The power was gone and is back: of the pages that were not synced those are there that `is_kept` says, by their place in
    /// the order of segments and pages; of the small files only what was synced.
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

    /// A copy that shares nothing.
    pub fn fork(&self) -> Self {
        Self { state: Arc::new(Mutex::new(self.with(|state| state.clone()))), late: None }
    }

    /// Fills the disk, or makes space.
    pub fn set_full(&self, is_full: bool) {
        self.with(|state| (state.is_full, state.has_lied) = (is_full, false));
    }

    /// Limits the disk to so many segments, and reports their space as its usage. The first call must precede the first segment: they
    /// are larger, so that they relate to an owner's window as real ones do.
    pub fn set_capacity(&self, segments: u64) {
        self.with(|state| state.capacity = Some(segments));
    }

    /// The disk is full, and so are the segments that have space left.
    pub fn break_promise(&self) {
        self.with(|state| (state.is_full, state.has_lied) = (true, true));
    }

    /// A page is not what it should be, or can't be read; what was done to it, if there is one.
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

    /// The power goes: of what was not synced some is there, some is not, and some is torn.
    pub fn cut_power(&self, random: &mut Random) {
        self.with(|state| {
            state.cut_segments(random);
            state.cut_files(random);
        });
    }
}

impl State {
    /// One more change of what is stored.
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
        // Everything, nothing, or each page for itself: devices keep no order between syncs.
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
        self.let_readers_go_on();
        self.with(|state| {
            state.step()?;
            if state.is_full || state.capacity.is_some_and(|capacity| state.segments.len() as u64 >= capacity)
            {
                return Err(io::Error::from(io::ErrorKind::StorageFull));
            }
            if state.segments.contains_key(&segment) {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            // Names are durable now, those of removed segments too; one of these becomes the new segment, with what it held.
            let recycled = std::mem::take(&mut state.removed).pop().map(|(_, old)| old.pages);
            let pages = recycled.unwrap_or_default();
            state.segments.insert(segment, Segment { pages, before: BTreeMap::new() });
            Ok(())
        })
    }

    fn remove(&self, segment: SegmentId) -> io::Result<()> {
        self.let_readers_go_on();
        self.with(|state| {
            state.step()?;
            let removed = state.segments.remove(&segment).ok_or_else(missing)?;
            state.removed.push((segment, removed));
            Ok(())
        })
    }

    fn write(&self, id: SegmentId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64) && bytes.len().is_multiple_of(BLOCK_BYTES));
        self.let_readers_go_on();
        let bytes = Bytes::copy_from_slice(bytes);
        self.with(|state| {
            state.step()?;
            let segment = state.segments.get_mut(&id).ok_or_else(missing)?;
            for (index, at) in (0..bytes.len()).step_by(BLOCK_BYTES).enumerate() {
                state.pages_asked += u64::from(state.has_lied);
                if state.has_lied && state.pages_asked.is_multiple_of(PAGES_IN_A_LIE) {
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

    fn read_later(&self, segment: SegmentId, offset: u64, len: usize, done: ReadDone) {
        let read = LateRead { segment, offset, len, done };
        match &self.late {
            Some(late) => late.lock().unwrap().add(read),
            None => self.come(Some(read)),
        }
    }

    fn sync(&self, segment: SegmentId) -> io::Result<()> {
        self.let_readers_go_on();
        self.with(|state| {
            state.step()?;
            state.segments.get_mut(&segment).ok_or_else(missing)?.before.clear();
            Ok(())
        })
    }

    /// Full enough for much to be cleaned, unless it is roomy.
    fn usage(&self) -> io::Result<DiskUsage> {
        if let (used, Some(capacity)) = self.with(|state| (state.segments.len() as u64, state.capacity)) {
            let bytes = self.segment_bytes();
            return Ok(DiskUsage { used: used * bytes, capacity: capacity.max(used) * bytes });
        }
        let used = self.with(|state| match (state.is_full, state.is_roomy) {
            (true, _) => 96 << 20,
            (false, true) => 40 << 20,
            (false, false) => 70 << 20,
        });
        Ok(DiskUsage { used, capacity: 100 << 20 })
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
        self.let_readers_go_on();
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
