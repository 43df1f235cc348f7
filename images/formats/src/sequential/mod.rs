//! Sources that are read once from start to end: pipes, NBD exports and Proxmox backups.

mod chunks;
mod extents;
mod nbd;
mod pipe;
#[cfg(test)]
mod tests;
mod vma;

pub use chunks::{Chunk, ChunkAssembler};
pub use extents::{DiskStream, Extent};
pub use nbd::{NbdDisk, is_nbd_uri};
pub use pipe::Pipe;
pub use vma::Vma;
