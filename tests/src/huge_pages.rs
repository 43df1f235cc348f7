//! Reserves huge pages on this machine for the duration of a test.

use anyhow::{Context, Result};
use std::fs;

/// The sysfs file that holds the number of reserved 2 MiB huge pages.
const COUNT: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages";

/// A huge page reservation. Dropping it restores the original count.
#[derive(Debug)]
pub struct HugePages {
    before: u64,
    /// Current number of huge pages reserved by the kernel.
    pub count: u64,
}

impl HugePages {
    /// Asks the kernel to reserve `more` additional huge pages. It may reserve fewer, or none if it lacks huge page
    /// support or the caller lacks permission.
    ///
    /// # Errors
    /// Fails if the kernel's count can't be parsed.
    pub fn add(more: u64) -> Result<Self> {
        let before = read()?;
        let mut pages = Self { before, count: before };
        pages.set(more)?;
        Ok(pages)
    }

    /// Sets the number of reserved huge pages to `more` above the original count.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::add`].
    pub fn set(&mut self, more: u64) -> Result<()> {
        // Ignore write errors, since the count read back afterwards shows how many huge pages the kernel has actually
        // reserved.
        let _ = fs::write(COUNT, (self.before + more).to_string());
        self.count = read()?;
        Ok(())
    }

    /// Returns whether at least `more` huge pages are reserved above the original count.
    #[must_use]
    pub fn has(&self, more: u64) -> bool {
        self.count >= self.before + more
    }
}

impl Drop for HugePages {
    fn drop(&mut self) {
        // Restore the original huge page count. Pages that are still in use are released when their processes exit.
        let _ = fs::write(COUNT, self.before.to_string());
    }
}

fn read() -> Result<u64> {
    // Treat an unreadable `COUNT` file as zero huge pages: it is missing on kernels without huge page support.
    let text = fs::read_to_string(COUNT).unwrap_or_else(|_| "0".to_owned());
    text.trim().parse().with_context(|| format!("`{text}` of {COUNT} is no number"))
}
