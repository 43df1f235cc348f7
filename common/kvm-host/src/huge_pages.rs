//! The size of the host's reserved pool of huge pages.

use std::fs;
use std::path::Path;
use types::ByteCount;
use types::limits::HUGE_PAGE_BYTES;

/// sysfs directory of the kernel's pool of 2 MiB pages.
const POOL: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB";

/// The size of a host's huge page pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HugeMemory {
    /// Total memory reserved as huge pages.
    pub total: ByteCount,
    /// Huge page memory that is not allocated.
    pub free: ByteCount,
}

/// Returns the size of this host's huge page pool, which is zero if the kernel has none.
#[must_use]
pub fn huge_memory() -> HugeMemory {
    read(Path::new(POOL))
}

fn read(pool: &Path) -> HugeMemory {
    let count = |name: &str| {
        let text = fs::read_to_string(pool.join(name)).unwrap_or_default();
        ByteCount(text.trim().parse::<u64>().unwrap_or(0).saturating_mul(HUGE_PAGE_BYTES))
    };
    HugeMemory { total: count("nr_hugepages"), free: count("free_hugepages") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counts_are_pages_of_2_mib() {
        let dir = std::env::temp_dir().join(format!("vmm-huge-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("nr_hugepages"), "12\n").unwrap();
        fs::write(dir.join("free_hugepages"), "5\n").unwrap();
        let found = read(&dir);
        assert_eq!(found, HugeMemory { total: ByteCount(24 << 20), free: ByteCount(10 << 20) });
        fs::remove_dir_all(&dir).unwrap();
        assert_eq!(read(&dir), HugeMemory::default(), "a kernel without them");
    }
}
