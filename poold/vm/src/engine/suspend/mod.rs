//! The course of a suspend ([`save`]) and a resume ([`load`]). Each engine has its own format in the memory volume.

pub mod load;
pub mod save;

use crate::volumes::LastSequences;
use proto::process::MemoryPhase;
use std::sync::atomic::AtomicU64;

/// Progress of saving or loading a VM's memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    pub phase: MemoryPhase,
    /// Reason why saving or loading the VM's memory was abandoned, or why the VM can't continue.
    pub error: String,
    /// Last write sequence number of each disk; set once the VM is saved.
    pub disks: LastSequences,
}

impl Progress {
    fn of(phase: MemoryPhase) -> Self {
        Self { phase, error: String::new(), disks: Vec::new() }
    }

    fn with_error(phase: MemoryPhase, error: String) -> Self {
        Self { error, ..Self::of(phase) }
    }
}

/// Bytes of memory transferred so far and bytes known to remain.
#[derive(Debug, Default)]
pub struct TransferCounts {
    pub done: AtomicU64,
    pub left: AtomicU64,
}
