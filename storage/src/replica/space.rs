//! Tracks the usage of the store's disk and derives the space pressure level. Garbage counts as free.
//!
//! | percent | |
//! |---|---|
//! | 75 | a warning |
//! | 85 | no new volumes |
//! | 90 | a disk that was full stays so |
//! | 95 | guests get ENOSPC for data writes; discards, deletions, garbage collection and checkpoints use the rest |
//!
//! The last few free segments have their own rules; see [`headroom`](super::headroom).

use crate::log::Disk;
use crate::log::disk::DiskUsage;

/// Disk usage in percent at which operators are warned.
pub const WARN_PERCENT: u64 = 75;

/// Disk usage in percent at or above which the disk receives no replicas of new volumes.
pub const NO_NEW_VOLUMES_PERCENT: u64 = 85;

/// Disk usage in percent below which a full disk accepts writes again, so that a resync doesn't refill it at once.
const NEARLY_FULL_PERCENT: u64 = 90;

/// Disk usage in percent at which volume owners start returning ENOSPC to their guests. The remaining space is kept for
/// writes in flight, garbage collection and checkpoints.
pub const FULL_PERCENT: u64 = 95;

/// Number of commits between two polls of the disk's usage, each of which costs a system call.
const POLL_INTERVAL_COMMITS: u32 = 64;

/// Number of disk usage polls for which a disk still counts as full after a write failed with ENOSPC, unless its free
/// space grows. These polls take a few seconds while volume owners keep sending requests.
const POLLS_AFTER_REFUSAL: u32 = 8;

/// The space pressure level of a store's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Pressure {
    /// The disk has enough free space.
    #[default]
    Low,
    /// The disk is filling up, which only raises a warning.
    Warn,
    /// The disk accepts no replicas of new volumes.
    NoNewVolumes,
    /// The disk is nearly full, and garbage collection makes writes slow.
    NearlyFull,
    /// The disk is full: writes that carry data are refused.
    Full,
}

impl Pressure {
    /// Returns the pressure level for a disk's used bytes and capacity.
    #[must_use]
    pub fn of(used: u64, capacity: u64) -> Self {
        let is_above = |percent: u64| used.saturating_mul(100) >= capacity.saturating_mul(percent);
        match () {
            () if is_above(FULL_PERCENT) => Self::Full,
            () if is_above(NEARLY_FULL_PERCENT) => Self::NearlyFull,
            () if is_above(NO_NEW_VOLUMES_PERCENT) => Self::NoNewVolumes,
            () if is_above(WARN_PERCENT) => Self::Warn,
            () => Self::Low,
        }
    }

    /// Returns the name of the disk space pressure level, as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Low => "ok",
            Self::Warn => "filling",
            Self::NoNewVolumes => "no-new-volumes",
            Self::NearlyFull => "nearly-full",
            Self::Full => "full",
        }
    }
}

/// Polls a disk's usage and tracks its pressure level.
#[derive(Debug, Default)]
pub struct SpaceWatch {
    /// Live bytes in the log, which the engine keeps up to date.
    pub live: u64,
    pressure: Pressure,
    percent: u64,
    /// Free space on the disk at the last poll, in bytes.
    free: u64,
    full: bool,
    until_look: u32,
    refusal: Option<Refusal>,
}

/// The record of a write that failed with ENOSPC, kept while the disk's reported free space is distrusted.
#[derive(Debug)]
struct Refusal {
    /// Number of free bytes that the disk reported when it refused the write for lack of space.
    free: u64,
    looks: u32,
}

impl SpaceWatch {
    /// Returns the disk usage in percent at the last poll, garbage included.
    pub fn percent(&self) -> u64 {
        self.percent
    }

    /// Returns the disk's free space in bytes at the last poll.
    pub fn free(&self) -> u64 {
        self.free
    }

    /// Re-reads the disk's free space, without updating the space pressure level.
    pub fn measure(&mut self, disk: &dyn Disk) {
        // Keep the previous free byte count if the disk usage can't be read; the next poll logs the error.
        self.free = disk.usage().map_or(self.free, DiskUsage::free);
    }

    /// Returns whether the disk is so full that writes carrying data are refused.
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Marks the disk as full after a write failed with ENOSPC. The reported usage is ignored, because a quota or an
    /// overcommitting file system can make it misleading.
    pub fn refused(&mut self, disk: &dyn Disk) {
        self.full = true;
        self.pressure = Pressure::Full;
        self.until_look = POLL_INTERVAL_COMMITS;
        let free = disk.usage().map_or(0, DiskUsage::free);
        self.refusal = Some(Refusal { free, looks: POLLS_AFTER_REFUSAL });
    }

    /// Polls the disk's usage if a poll is due.
    pub fn poll(&mut self, disk: &dyn Disk) {
        // A deletion can end the full state without freeing any segment.
        match self.until_look.checked_sub(1).filter(|_| !self.full || self.refusal.is_some()) {
            Some(left) => self.until_look = left,
            None => self.poll_now(disk),
        }
    }

    /// Polls the disk's usage immediately.
    pub fn poll_now(&mut self, disk: &dyn Disk) {
        self.until_look = POLL_INTERVAL_COMMITS;
        match disk.usage() {
            Ok(usage) => self.update(usage),
            Err(error) => tracing::warn!(%error, "the disk's usage can't be read"),
        }
    }

    fn update(&mut self, usage: DiskUsage) {
        let (used, capacity) = (usage.used - usage.garbage(self.live), usage.capacity);
        self.free = usage.free();
        if let Some(refusal) = &mut self.refusal {
            let has_more = self.free > refusal.free;
            if !has_more && refusal.looks > 0 {
                refusal.looks -= 1;
                return;
            }
            self.refusal = None;
        }
        let pressure = Pressure::of(used, capacity);
        if pressure != self.pressure && pressure.max(self.pressure) > Pressure::Low {
            tracing::warn!(
                used,
                capacity,
                pressure = pressure.as_str(),
                "the space pressure of the block store's disk has changed"
            );
        }
        let limit = if self.full { Pressure::NearlyFull } else { Pressure::Full };
        self.full = pressure >= limit;
        self.pressure = pressure;
        self.percent = usage.used.saturating_mul(100) / capacity.max(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(watch: &mut SpaceWatch, used: u64) -> (Pressure, bool) {
        watch.update(DiskUsage { used, log: 0, capacity: 1_000 });
        (watch.pressure, watch.is_full())
    }

    #[test]
    fn a_full_disk_has_space_again_only_well_below() {
        let mut watch = SpaceWatch::default();
        assert_eq!(after(&mut watch, 749), (Pressure::Low, false));
        assert_eq!(after(&mut watch, 750), (Pressure::Warn, false));
        assert_eq!(after(&mut watch, 850), (Pressure::NoNewVolumes, false));
        assert_eq!(after(&mut watch, 940), (Pressure::NearlyFull, false));
        assert_eq!(after(&mut watch, 950), (Pressure::Full, true));
        assert_eq!(after(&mut watch, 910), (Pressure::NearlyFull, true));
        assert_eq!(after(&mut watch, 899), (Pressure::NoNewVolumes, false));
    }

    #[test]
    fn a_disk_that_refused_is_full_until_it_has_more_or_was_left_alone_for_a_while() {
        let disk = crate::replica::testing::RamDisk::default();
        disk.segments_max.store(10, std::sync::atomic::Ordering::Relaxed);
        let mut watch = SpaceWatch::default();
        let free = disk.usage().unwrap().capacity;
        watch.refused(&disk);
        for _ in 0..POLLS_AFTER_REFUSAL {
            watch.poll_now(&disk);
            assert!(watch.is_full(), "it says that it has {free} bytes, as it did then");
        }
        watch.poll_now(&disk);
        assert!(!watch.is_full(), "a write may try it");
        watch.refused(&disk);
        disk.segments_max.store(11, std::sync::atomic::Ordering::Relaxed);
        watch.poll_now(&disk);
        assert!(!watch.is_full());
    }

    #[test]
    fn garbage_counts_as_free() {
        let mut watch = SpaceWatch { live: 500, ..SpaceWatch::default() };
        watch.update(DiskUsage { used: 990, log: 700, capacity: 1_000 });
        assert_eq!((watch.pressure, watch.is_full(), watch.free()), (Pressure::Warn, false, 10));
    }
}
