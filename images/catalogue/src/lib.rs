//! The image catalogue: maps operating system names to their distributors' disk images, and downloads and verifies
//! these images.
//!
//! ```text
//!  catalogue.toml ─▶ entry ─▶ fetch ─┬─ list of checksums ─▶ signature (gpgv, the key has the entry's fingerprint)
//!                                    └─ image ─▶ its checksum ─▶ a file with its final name, and a note of what it is
//! ```
//! [`confined`] runs the same download for a host, in a sandboxed process that parses the servers' responses.
//!
//! Invariants:
//! - A file gets its final name only after its checksum has matched the published one.
//! - No download connects to an address that [`pool_http::address`] refuses.
//! - Server responses are bounded: the size of lists in memory and of images on disk, the number of redirects, and the
//!   idle time.
//!
//! Out of scope: checksums in the catalogue (images change monthly), and inspecting the contents of an image.

pub mod checksums;
pub mod confined;
mod entry;
mod fetch;
mod local_image;
mod proof;
mod remote_file;
mod signature;
#[cfg(test)]
mod tests;

pub use entry::{Catalogue, CatalogueError, Signature, System};
pub use fetch::{FREE_BYTES_MIN, FetchError, Fetched, Fetcher, IMAGE_BYTES_MAX};
pub use local_image::{LocalImage, LocalImageError};
pub use proof::Proof;
pub use remote_file::{FilePart, RemoteFile, RemoteFileError};
pub use signature::{SignatureError, SignatureVerifier, SignedText};
