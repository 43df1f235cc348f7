//! Stored state of VMs, their snapshots and their clones.

pub mod clone;
pub mod import;
pub mod record;
pub mod snapshot;
pub mod stored_memory;
