//! Container images: turns an image from a registry or an archive into an ext4 file system.
//!
//! ```text
//!  reference ─▶ registry ─▶ blobs ─┐
//!  docker save, OCI ─▶ archive ────┼─▶ unpack: digests ─▶ layer: folder ─▶ ext4: mke2fs -d ─▶ sparse file
//!  root archive ───────────────────┘
//! ```
//! [`pull`] and [`unpack`] run in two sandboxed processes, and only the first has connections and credentials.
//!
//! Invariants:
//! - A file system is returned only if all layers match the digests in the image's configuration.
//! - Nothing outside the work folder changes, even without the sandbox.
//! - Memory, bytes and files are bounded, and a reserve of the host's disk stays free.
//!
//! Out of scope: signatures, encrypted layers, and layers that are not in the registry.

mod archive;
mod blob;
mod config;
mod digest;
mod error;
mod ext4;
mod layer;
mod limits;
mod manifest;
mod reference;
mod registry;
mod space;
mod system;
#[cfg(test)]
mod tests;
mod unpack;

pub use error::ImageError;
pub use reference::{Reference, ReferenceError, registry_host};
pub use registry::{PullError, pull};
pub use unpack::{Progress, unpack};
