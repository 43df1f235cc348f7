//! The image catalogue: maps operating system names to their distributors' disk images, and downloads and verifies
//! these images.
//!
//! ```text
//!  catalogue.toml ─▶ entry ─▶ fetch ─┬─ list of checksums ─▶ signature (gpgv, the key has the entry's fingerprint)
//!                                    └─ image ─▶ its checksum ─▶ a file with its final name, and a note of what it is
//!                                        http ─▶ dial ─▶ address: never this host, its neighbours on the link, or a host of the pool
//! ```
//! [`confined`] runs the same download for a host, in a sandboxed process that parses the servers' responses.
//! [`Route`], [`tls`] and [`http_client`] connect to servers that an administrator has configured.
//!
//! Invariants:
//! - A file gets its final name only after its checksum has matched the published one.
//! - No download connects to an address that [`address`] refuses, whichever DNS name or redirect leads to it. The
//!   administrator's [`proxy`] may itself have any address, but is never asked for a refused one. A container registry that an
//!   administrator has added is exempt.
//! - Server responses are bounded: the size of lists in memory and of images on disk, the number of redirects, and the
//!   idle time.
//!
//! Out of scope: checksums in the catalogue (images change monthly), and inspecting the contents of an image.

pub mod address;
pub mod checksums;
pub mod confined;
mod dial;
mod entry;
mod fetch;
mod http;
pub mod http_client;
mod local_image;
mod proof;
pub mod proxy;
mod remote_file;
mod route;
mod signature;
#[cfg(test)]
mod tests;
pub mod tls;

pub use dial::{Connection, Dial, DialError, Resolver};
pub use entry::{Catalogue, CatalogueError, Signature, System};
pub use fetch::{FREE_BYTES_MIN, FetchError, Fetched, Fetcher, IMAGE_BYTES_MAX};
pub use http::{FileResponse, Http, HttpError, Refusal};
pub use local_image::{LocalImage, LocalImageError};
pub use proof::Proof;
pub use remote_file::{FilePart, RemoteFile, RemoteFileError};
pub use route::Route;
pub use signature::{SignatureError, SignatureVerifier, SignedText};
