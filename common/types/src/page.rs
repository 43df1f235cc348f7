//! Page sizes of guest memory, and the size of the region reserved for memory hot-plug.

use crate::{ByteCount, limits};
use serde::{Deserialize, Serialize};

/// The kind of host pages that back guest memory. Dirty tracking, verification and migration always work in 4 KiB
/// pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum MemoryPages {
    /// 4 KiB pages, allocated on first touch.
    #[default]
    Small,
    /// 2 MiB pages from the host's huge page pool, all allocated before the guest runs.
    Huge,
}

impl MemoryPages {
    /// Returns the page size, of which the memory size must be a multiple.
    #[must_use]
    pub fn bytes(self) -> ByteCount {
        match self {
            Self::Small => ByteCount(limits::BLOCK_BYTES as u64),
            Self::Huge => ByteCount(limits::HUGE_PAGE_BYTES),
        }
    }

    /// Converts the huge page flag of an API message.
    #[must_use]
    pub fn of_flag(huge: bool) -> Self {
        if huge { Self::Huge } else { Self::Small }
    }

    /// Returns whether guest memory uses huge pages; API messages carry this as a boolean.
    #[must_use]
    pub fn is_huge(self) -> bool {
        self == Self::Huge
    }
}

/// Granularity in bytes of the region reserved for memory hot-plug.
pub const PART_BYTES_MIN: u64 = 128 << 20;

/// Returns the size of a VM's memory including its hot-plug region up to `max`, rounded up to [`PART_BYTES_MIN`]. Huge
/// page memory has no such region. The result must never change between releases, because migration and suspend cover
/// the whole size.
#[must_use]
pub fn whole_size(boot: ByteCount, max: ByteCount, pages: MemoryPages) -> ByteCount {
    if pages.is_huge() { boot } else { size_with_hotplug(boot, max) }
}

/// Returns the total size of guest memory that uses small pages: `boot` plus a hot-plug region large enough to reach
/// `max`.
#[must_use]
pub fn size_with_hotplug(boot: ByteCount, max: ByteCount) -> ByteCount {
    // Add no hot-plug region unless boot memory is a multiple of 64 pages, because a word of the dirty bitmap must not
    // span both.
    if !boot.0.is_multiple_of(64 * limits::BLOCK_BYTES as u64) {
        return boot;
    }
    ByteCount(boot.0 + max.0.saturating_sub(boot.0).next_multiple_of(PART_BYTES_MIN))
}
