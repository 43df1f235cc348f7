//! Saves QEMU's migration stream to a memory volume, and loads it from one.

mod header;
mod load;
mod save;

pub use load::restore;

/// Size of one read or write of the memory volume.
const CHUNK_BYTES: usize = proto::limits::CHUNK_BYTES;

/// Number of concurrent reads or writes. It hides the latency to the replicas and bounds the buffers.
const CHUNKS_IN_FLIGHT: usize = 8;

/// Time after which a QEMU that neither writes nor reads its stream counts as hung.
const STALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
