//! This host's content-addressed image store: kernels, initrds, CDs and firmware, named by their BLAKE3 hash.
//!
//! ```text
//!  import stream ─▶ tmp-N ─fsync─▶ images/<blake3> ─push─▶ the other hosts ─▶ entry in the pool's state
//!  pool's state names an image that is not here ─fetch─▶ tmp-N ─▶ images/<blake3>
//!  no longer referenced, and too old to be an import in progress ─▶ removed
//! ```
//!
//! - [`store`]: the image files.
//! - [`firmware`]: creates firmware images from a host's packages.
//! - [`guest`]: does the same for the kernel, agent and tools of containers.
//! - [`replication`]: transfers to and from other hosts, and the task that fetches missing images and collects garbage.
//!
//! Invariants: a file named by its digest is complete and was durable before it got that name; a failed import leaves
//! nothing behind; content is verified against the digest whenever it arrives and whenever a VM starts from it.

pub mod firmware;
pub mod guest;
mod replication;
mod store;
#[cfg(test)]
mod tests;

pub use replication::{ImageTransferError, chunks, push, receive, store_and_push, sync_task};
pub use store::{ImageError, ImageStore};
