//! Prefaults free memory before a measurement.
//!
//! If the benchmark machine is itself a VM, its hypervisor may reclaim unused memory and fault it back in page by page.
//! That was measured at 2.5 s per GiB, longer than a migration takes. Without prefaulting, a run that starts just after
//! another one has freed memory would have an unfair advantage.

use anyhow::{Context, Result};
use clap::ValueEnum;
use memmap2::{Advice, MmapMut};

/// Preparation of free memory before a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FreeMemory {
    /// Leaves free memory untouched.
    AsItIs,
    /// Prefaults free memory, in case an outer hypervisor has reclaimed it.
    AtHand,
}

impl FreeMemory {
    /// Prefaults `bytes` of the machine's free memory if the mode is `AtHand`; otherwise does nothing.
    pub fn prepare(self, bytes: usize) -> Result<()> {
        match self {
            Self::AsItIs => Ok(()),
            Self::AtHand => prefault(bytes),
        }
    }
}

/// Page size; prefaulting touches one byte of each page.
const PAGE_BYTES: usize = 4096;

/// Prefaults and frees `bytes` of memory. Call this right before the measurement: an outer hypervisor reclaims the
/// memory again within seconds.
fn prefault(bytes: usize) -> Result<()> {
    let mut memory = MmapMut::map_anon(bytes).context("allocate the memory to prefault")?;
    // Prefault huge pages, because guest memory uses them and the kernel keeps them on separate free lists. If the
    // advice fails, guests get small pages too.
    let _ = memory.advise(Advice::HugePage);
    memory.chunks_mut(PAGE_BYTES).for_each(|page| page[0] = 1);
    Ok(())
}
