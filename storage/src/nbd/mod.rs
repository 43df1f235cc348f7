//! An NBD server for any [`Export`], which makes volumes accessible to standard NBD tools.
//!
//! ```text
//!  client ⇄ [handshake] options: list, info, go, structured replies, metadata contexts
//!         ⇄ [session]   requests ─▶ one task each, bounded in number and bytes ─▶ Export ─▶ replies, in any order
//! ```
//! Protocol: <https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>, fixed newstyle only. Requests are
//! checked against the export's size before they reach the export, and no client input makes the server allocate more
//! than the maximum request size. TLS is deliberately unsupported: an export listens on a unix socket, or on TCP in a
//! trusted network.

mod handshake;
mod session;
mod wire;

#[cfg(test)]
mod tests;

pub use session::serve;
pub use wire::REQUEST_BYTES_MAX;

use crate::types::BoxFuture;
use bytes::Bytes;
use std::io;

/// A block device that the NBD server can serve.
pub trait Export: Send + Sync + 'static {
    /// Returns the size of the export in bytes, a multiple of 512.
    fn size_bytes(&self) -> u64;
    /// Reads any byte range within the export. Clients that have not negotiated block sizes may read single bytes.
    fn read(&self, offset: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>>;
    /// Writes `data` at byte `offset`.
    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<(), ExportError>>;
    /// Makes every acknowledged write durable.
    fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>>;
    /// Discards a byte range; the export may free its space.
    fn trim(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<(), ExportError>>;
    /// Sets a byte range to zero.
    fn write_zeroes(&self, offset: u64, len: u64, zeroing: Zeroing)
    -> BoxFuture<'_, Result<(), ExportError>>;
    /// Returns the allocation status of a byte range as consecutive extents, starting at `offset`. There is at least
    /// one extent, but they may end before the range does.
    fn extents(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>>;
}

/// Whether a write of zeros may deallocate its range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Zeroing {
    /// The zeroed range may be deallocated.
    MayFree,
    /// The zeroed range stays allocated, so that later writes to it can't run out of space.
    KeepSpace,
}

/// A contiguous byte range with a single allocation status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// Length of the extent in bytes.
    pub len: u64,
    /// Allocation status of the extent.
    pub kind: ExtentKind,
}

/// Allocation status of an extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtentKind {
    /// The extent contains written data.
    Data,
    /// The extent is unwritten or discarded; it reads as zeros and takes no space.
    Hole,
}

/// Error of a request to an NBD export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// The storage behind the export is out of space.
    #[error("no space left")]
    NoSpace,
    /// The NBD request is outside the export's size, or is not supported.
    #[error("the request is out of range or unsupported")]
    Invalid,
    /// The export is shutting down: the volume has another owner or is being closed.
    #[error("the export is shutting down")]
    Shutdown,
    /// Any other I/O error.
    #[error("I/O error")]
    Io,
}

/// Abnormal end of an NBD connection, which should be logged.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The connection failed with an I/O error.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The client violated the NBD protocol.
    #[error("the client violated the NBD protocol: {0}")]
    Protocol(&'static str),
    /// The client did not finish the handshake in time.
    #[error("the client did not finish the handshake")]
    Timeout,
}
