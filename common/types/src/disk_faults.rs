//! Disk fault injection for chaos campaigns.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

/// I/O errors and delays that a test injects into a host's disks. The default value injects none.
#[derive(Debug, Default)]
pub struct DiskFaults {
    reads_fail: AtomicBool,
    writes_fail: AtomicBool,
    syncs_fail: AtomicBool,
    sync_delay_ms: AtomicU64,
}

/// A disk operation into which a fault can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskOperation {
    Read,
    Write,
    /// A sync of written data to stable storage.
    Sync,
}

impl DiskFaults {
    /// Makes every later disk operation of type `operation` fail with EIO.
    pub fn fail(&self, operation: DiskOperation) {
        self.flag(operation).store(true, Ordering::SeqCst);
    }

    /// Adds a delay to all later syncs.
    pub fn delay_syncs(&self, delay: Duration) {
        let ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.sync_delay_ms.store(ms, Ordering::SeqCst);
    }

    /// Removes all injected faults.
    pub fn clear(&self) {
        for operation in [DiskOperation::Read, DiskOperation::Write, DiskOperation::Sync] {
            self.flag(operation).store(false, Ordering::SeqCst);
        }
        self.sync_delay_ms.store(0, Ordering::SeqCst);
    }

    /// Checks whether a fault is injected for an operation.
    ///
    /// # Errors
    /// Fails with EIO if a fault is injected.
    pub fn check(&self, operation: DiskOperation) -> io::Result<()> {
        if self.flag(operation).load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    /// Runs `sync` with any injected failure or delay. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if `sync` fails or a sync fault is injected.
    pub fn around_sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check(DiskOperation::Sync)?;
        sync()?;
        // Sleep in steps, so that clearing the fault also ends a long delay.
        let mut slept_ms = 0;
        while let step_ms @ 1.. = self.sync_delay_ms.load(Ordering::SeqCst).saturating_sub(slept_ms).min(100)
        {
            std::thread::sleep(Duration::from_millis(step_ms));
            slept_ms += step_ms;
        }
        Ok(())
    }

    fn flag(&self, operation: DiskOperation) -> &AtomicBool {
        match operation {
            DiskOperation::Read => &self.reads_fail,
            DiskOperation::Write => &self.writes_fail,
            DiskOperation::Sync => &self.syncs_fail,
        }
    }
}
