//! Finds the volumes of a disk that may hold file systems: partitions, RAID 1 arrays, and LVM logical volumes on
//! either.
//!
//! ```text
//!  partitions ──▶ RAID 1 member? ──▶ its content ──▶ physical volume of LVM? ──▶ logical volumes
//!                     └─ no ───────────────────────────┴─ no ──▶ as it is
//! ```
//! A volume that spans several disks is reported as unreadable unless all its parts are on the disks being read.

mod lvm;
mod lvm_text;
mod raid;
#[cfg(test)]
mod tests;

use crate::DiskBootError;
use crate::partitions::{Partition, Scheme, partitions};
use crate::reader::DiskReader;
use std::cell::RefCell;
use std::rc::Rc;

/// Sector size. Every file system aligns the start of a file's data to it.
const SECTOR: usize = 512;

/// A partition, RAID array or logical volume that may hold a file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// Name of the volume for messages, e.g. `partition 2`.
    pub name: String,
    /// Device path of the volume in the guest.
    pub device: String,
    /// GRUB's device names for the volume, without parentheses, the usual name first.
    pub grub: Vec<String>,
    /// Other names of the device in the guest.
    pub aliases: Vec<String>,
    pub bytes: u64,
    /// The partition table entry, if the volume is a partition.
    pub partition: Option<Partition>,
    /// Segments of the volume, in order and without gaps.
    segments: Vec<Segment>,
}

/// A segment of a volume: either linear, or striped across several disk ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Segment {
    bytes: u64,
    /// Stripe size in bytes. For a linear segment it is the size of the whole segment.
    stripe_bytes: u64,
    /// Disk offset at which each stripe column starts.
    disk_offsets: Vec<u64>,
}

impl Volume {
    /// Creates the `Volume` that describes `partition`. `disk` is the zero-based index of the VM disk that contains it.
    fn of(partition: Partition, disk: usize) -> Self {
        let Partition { number, start, bytes, scheme, .. } = partition;
        // A single letter in `/dev/vdX` suffices, because a VM has only a few disks.
        let letter = u8::try_from(disk).map_or('z', |disk| char::from(b'a' + disk.min(25)));
        let table = match scheme {
            Scheme::None => None,
            Scheme::Mbr => Some("msdos"),
            Scheme::Gpt => Some("gpt"),
        };
        Self {
            name: match (disk, number) {
                (0, _) => partition.name(),
                (_, 0) => format!("disk {}", disk + 1),
                _ => format!("{} of disk {}", partition.name(), disk + 1),
            },
            device: table.map_or_else(|| format!("/dev/vd{letter}"), |_| format!("/dev/vd{letter}{number}")),
            // GRUB Legacy and some menus omit the partition table type, so also accept the form `hd0,1`.
            grub: table.map_or_else(
                || vec![format!("hd{disk}")],
                |table| vec![format!("hd{disk},{table}{number}"), format!("hd{disk},{number}")],
            ),
            aliases: Vec::new(),
            bytes,
            partition: Some(partition),
            segments: vec![Segment { bytes, stripe_bytes: bytes, disk_offsets: vec![start] }],
        }
    }

    /// Returns a volume that covers a byte range of this one and keeps its names, or `None` if the range is out of
    /// bounds or not contiguous on disk.
    fn part(&self, offset: u64, bytes: u64) -> Option<Self> {
        let end = offset.checked_add(bytes).filter(|end| *end <= self.bytes && bytes > 0)?;
        let (start, run) = self.locate(offset)?;
        (offset + run >= end).then(|| Self {
            bytes,
            segments: vec![Segment { bytes, stripe_bytes: bytes, disk_offsets: vec![start] }],
            ..self.clone()
        })
    }

    /// Translates a volume offset into a disk offset and the number of contiguous bytes from there.
    pub fn locate(&self, mut offset: u64) -> Option<(u64, u64)> {
        for piece in &self.segments {
            if offset >= piece.bytes {
                offset -= piece.bytes;
                continue;
            }
            let (turn, within) = (offset / piece.stripe_bytes, offset % piece.stripe_bytes);
            let columns = piece.disk_offsets.len() as u64;
            let place = piece.disk_offsets.get(usize::try_from(turn % columns).ok()?)?;
            let start = place.checked_add(turn / columns * piece.stripe_bytes)?.checked_add(within)?;
            return Some((start, (piece.stripe_bytes - within).min(piece.bytes - offset)));
        }
        None
    }
}

/// Reads one volume of a disk. Clones share the recorded disk error.
#[derive(Clone)]
pub struct VolumeReader {
    disk: Rc<RefCell<DiskReader>>,
    pub volume: Rc<Volume>,
    /// The disk error, if any, that a read made on behalf of a file system library ran into.
    failure: Rc<RefCell<Option<DiskBootError>>>,
    watch: Option<Rc<ContentWatch>>,
}

/// Finds the disk offset of a file by searching all data read from the disk for the file's content.
struct ContentWatch {
    wanted: Vec<u8>,
    /// If set, simulates a write at this disk offset: reads that find the wanted content there return it with its first
    /// byte altered.
    changed: Option<u64>,
    seen: RefCell<Vec<u64>>,
}

/// The error that a file system library gets for a failed read. The `VolumeReader` keeps the details of a disk error.
#[derive(Debug, thiserror::Error)]
pub enum VolumeReadError {
    #[error("{0}")]
    Outside(DiskBootError),
    #[error("the disk can't be read")]
    Failed,
}

impl VolumeReader {
    /// Creates a reader for a volume of `disk`.
    pub fn new(disk: &Rc<RefCell<DiskReader>>, volume: Volume) -> Self {
        Self { disk: disk.clone(), volume: Rc::new(volume), failure: Rc::default(), watch: None }
    }

    /// Returns a reader for the same volume that records the offsets at which it finds the bytes `wanted`. If `changed`
    /// is set, the occurrence at that offset is returned with altered content.
    pub fn watching(&self, wanted: &[u8], changed: Option<u64>) -> Self {
        let watch = ContentWatch { wanted: wanted.to_owned(), changed, seen: RefCell::default() };
        Self { watch: Some(Rc::new(watch)), ..self.clone() }
    }

    /// Returns and clears the disk offsets at which reads found the content that was passed to `watching`.
    pub fn seen(&self) -> Vec<u64> {
        self.watch.as_ref().map_or_else(Vec::new, |watch| watch.seen.take())
    }

    /// Takes the disk error recorded since the last call, if any.
    pub fn take_failure(&self) -> Option<DiskBootError> {
        self.failure.take()
    }

    /// Reads from the volume on behalf of a file system library. If a content watch is set, records the disk offset of
    /// each sector that starts with the watched bytes, and flips a bit in the one that the watch selects.
    ///
    /// # Errors
    /// The range is out of bounds, or the disk can't be read. A disk error is recorded for `take_failure`.
    pub fn serve(&self, start: u64, out: &mut [u8]) -> Result<(), VolumeReadError> {
        match self.read(start, out) {
            Ok(()) => {}
            Err(error @ DiskBootError::OutOfBounds { .. }) => return Err(VolumeReadError::Outside(error)),
            Err(error) => {
                *self.failure.borrow_mut() = Some(error);
                return Err(VolumeReadError::Failed);
            }
        }
        let Some(watch) = &self.watch else { return Ok(()) };
        for at in (0..out.len()).step_by(SECTOR) {
            if out[at..].starts_with(&watch.wanted)
                && let Some((place, run)) = self.volume.locate(start + at as u64)
                && run >= watch.wanted.len() as u64
            {
                watch.seen.borrow_mut().push(place);
                out[at] ^= u8::from(watch.changed == Some(place));
            }
        }
        Ok(())
    }

    /// Fills `out` with the bytes at volume offset `start`.
    ///
    /// # Errors
    /// The range is out of bounds, or the disk can't be read.
    pub fn read(&self, mut start: u64, mut out: &mut [u8]) -> Result<(), DiskBootError> {
        let (offset, len, size) = (start, out.len() as u64, self.volume.bytes);
        let outside = || DiskBootError::OutOfBounds { what: "the file system", offset, len, size };
        if start.checked_add(len).is_none_or(|end| end > size) {
            return Err(outside());
        }
        while !out.is_empty() {
            let (place, run) = self.volume.locate(start).ok_or_else(outside)?;
            let len = usize::try_from(run).map_or(out.len(), |run| run.min(out.len()));
            let (now, rest) = std::mem::take(&mut out).split_at_mut(len);
            self.disk.borrow_mut().read(place, now)?;
            (out, start) = (rest, start + len as u64);
        }
        Ok(())
    }

    /// Reads `N` bytes at `start`, or returns `None` if they are outside the volume.
    ///
    /// # Errors
    /// The disk can't be read.
    pub fn peek<const N: usize>(&self, start: u64) -> Result<Option<[u8; N]>, DiskBootError> {
        let mut bytes = [0; N];
        match self.read(start, &mut bytes) {
            Ok(()) => Ok(Some(bytes)),
            Err(DiskBootError::OutOfBounds { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A partition or logical volume that can't be read, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadableVolume {
    /// Name of the partition or logical volume, as shown in error messages.
    pub name: String,
    pub cause: String,
}

/// The volumes found on a guest's disk, split into readable and unreadable ones.
#[derive(Default)]
pub struct Volumes {
    pub found: Vec<Volume>,
    pub unreadable: Vec<UnreadableVolume>,
}

/// Finds all volumes on the disks of a reader.
///
/// # Errors
/// A disk can't be read, or the first disk's partition table is damaged.
pub fn volumes(disk: &Rc<RefCell<DiskReader>>) -> Result<Volumes, DiskBootError> {
    let mut parts = Vec::new();
    let disks = disk.borrow().per_disk();
    for (number, (first, mut alone)) in disks.into_iter().enumerate() {
        let found = match partitions(&mut alone) {
            // Skip a data disk whose partition table is invalid: raw data may look like a damaged table.
            Err(DiskBootError::Partitions { .. } | DiskBootError::OutOfBounds { .. }) if number > 0 => {
                continue;
            }
            found => found?.into_iter(),
        };
        for part in found {
            let volume = Volume::of(Partition { start: first + part.start, ..part }, number);
            parts.push(Volume { aliases: part.aliases(&mut alone)?, ..volume });
        }
    }
    let window = |volume: &Volume| VolumeReader::new(disk, volume.clone());
    let (mut all, mut contents, mut physical) = (Volumes::default(), Vec::new(), Vec::new());
    for volume in parts {
        match raid::content(&window(&volume))? {
            raid::Member::None => contents.push((volume, 0)),
            raid::Member::Mirror { content, events } => contents.push((content, events)),
            raid::Member::Refused { cause } => {
                all.unreadable.push(UnreadableVolume { name: volume.name, cause })
            }
        }
    }
    for (volume, events) in contents.iter().cloned() {
        // A mirror that has dropped out of its array looks healthy, but has old data.
        if contents.iter().any(|(other, newer)| other.grub == volume.grub && *newer > events) {
            continue;
        }
        match lvm::physical(window(&volume))? {
            lvm::LabelProbe::Nothing => all.found.push(volume),
            lvm::LabelProbe::Physical(found) => physical.push(found),
            lvm::LabelProbe::Damaged { cause } => {
                all.unreadable.push(UnreadableVolume { name: volume.name, cause });
            }
        }
    }
    lvm::logical(&physical, &mut all);
    Ok(all)
}
