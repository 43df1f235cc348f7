//! The wire format between source and target.
//!
//! The first QUIC connection carries everything, further ones only bulk streams or stripes:
//! ```text
//! control  (bidi, opened by the source)  u32 length │ postcard of ToTarget / ToSource
//! bulk × n (uni)                         u8 1 │ u8 stream │ batch … batch        batch = u32 length │ frame … frame
//! state    (uni)                         u8 2 │ u64 length │ bytes
//! urgent   (uni)                         u8 3 │ batch … batch        faulted post-copy pages
//! opaque   (uni)                         u8 4 │ u64 length │ layout │ a hypervisor's stream        replaces bulk
//! stripe × n (uni)                       u8 5 │ u8 stream │ (u32 length │ bytes) …    the same stream, on n > 1 connections
//! index    (uni, opened by the target)   u64 length │ index of the retained image, if the welcome announces one
//! ```
//! All numbers are little-endian. Every length is checked against its limit before memory is allocated for it.
//!
//! - [`batch`]: page frames, grouped into batches in reusable buffers ([`BatchBuffers`]).
//! - [`scattered`]: reads a batch directly from the packets in which it arrived.
//! - [`control`]: the messages of the two state machines.
//! - `version`: negotiation of the newest version that both ends support.
//!
//! The format deliberately has no per-batch acknowledgements (the target confirms whole rounds) and no frame checksums
//! (QUIC authenticates every packet).

pub mod batch;
mod buffers;
pub mod control;
pub mod scattered;
mod sizes;

pub use super::version::WireVersion;
pub use batch::{BatchReader, BatchWriter, PageFrame};
pub use buffers::BatchBuffers;
pub use control::{FinalTransfer, Kept, PageWords, Refusal, ToSource, ToTarget};
pub(crate) use scattered::headers;
pub use scattered::{ScatteredFrame, ScatteredReader};
pub use sockets::Pieces;

/// Maximum size of the saved VM state in bytes. The state of 64 vCPUs and 32 devices is below 2 MiB; the rest is
/// headroom.
pub const STATE_BYTES_MAX: usize = 16 << 20;

/// Maximum size of a control message in bytes. It must fit a memory hash with 1024 groups of 36 bytes, or the list of
/// volumes.
pub const CONTROL_BYTES_MAX: usize = 256 << 10;

/// Maximum size of the description from which a target launches its hypervisor, in bytes.
pub const LAUNCH_BYTES_MAX: usize = CONTROL_BYTES_MAX - 16;

/// Maximum number of volumes in a control message.
pub const VOLUMES_MAX: usize = 64;

/// Maximum number of bulk streams per migration. On one connection, more streams add frames in flight but no speed.
pub const BULK_STREAMS_MAX: u8 = 16;

/// Maximum number of connections per migration. Each keeps a thread busy on both sides.
pub const CONNECTIONS_MAX: u8 = 4;

/// A hypervisor's stream counts as a single round, which the target confirms once it has loaded all of it.
pub const STREAM_ROUND: batch::Round = batch::Round(1);

/// Kind of a unidirectional stream, encoded in its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    /// Carries batches of guest memory pages.
    Bulk,
    /// Carries the VM's saved vCPU and device state.
    State,
    /// Post-copy pages on which the VM has faulted.
    Urgent,
    /// Carries a hypervisor's own migration stream. Since version 6.
    Hypervisor,
    /// Carries every nth piece of a hypervisor's stream. Since version 7.
    Stripe,
}

impl StreamKind {
    /// Returns the wire encoding of the stream kind.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        match self {
            Self::Bulk => 1,
            Self::State => 2,
            Self::Urgent => 3,
            Self::Hypervisor => 4,
            Self::Stripe => 5,
        }
    }

    /// Decodes the first byte of a stream.
    ///
    /// # Errors
    /// [`WireError::StreamKind`] for any other byte.
    pub fn from_byte(byte: u8) -> Result<Self, WireError> {
        match byte {
            1 => Ok(Self::Bulk),
            2 => Ok(Self::State),
            3 => Ok(Self::Urgent),
            4 => Ok(Self::Hypervisor),
            5 => Ok(Self::Stripe),
            _ => Err(WireError::StreamKind { byte }),
        }
    }
}

/// Violations of the wire format by the peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// An announced length exceeds its limit.
    #[error("{what} of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        /// Name of the protocol element whose announced length exceeds the limit.
        what: &'static str,
        /// The length that the peer announced, in bytes.
        length: u64,
        /// Maximum allowed length of the oversized item, in bytes.
        limit: u64,
    },
    /// A batch of page frames is truncated in the middle of a frame.
    #[error("a batch ends within a frame: {needed} bytes needed, {left} left")]
    Truncated {
        /// Number of bytes that the truncated frame needs.
        needed: usize,
        /// Number of bytes that were left in the batch for the truncated frame.
        left: usize,
    },
    /// A frame header has an unknown kind or inconsistent fields.
    #[error("frame of kind {kind} with {count} pages and {payload} bytes is malformed")]
    Frame {
        /// The kind byte at the start of the malformed frame.
        kind: u8,
        /// Page count in the frame header.
        count: u32,
        /// Payload length in bytes that the invalid frame's header declares.
        payload: u32,
    },
    /// A unidirectional stream starts with an unknown kind byte.
    #[error("stream of unknown kind {byte}")]
    StreamKind {
        /// The stream's first byte, which matches no known stream kind.
        byte: u8,
    },
    /// The index of the memory image that the target kept from an earlier migration is malformed, or is for a different
    /// memory size.
    #[error("malformed index of the retained memory image")]
    Index,
    /// One end transfers pages, and the other a hypervisor's stream.
    #[error("the source and the target run the VM on different engines")]
    OtherEngine,
    /// A control message can't be decoded.
    #[error("malformed control message")]
    Control,
    /// A stream index is out of range or used twice.
    #[error("bulk stream {index} is out of range or was opened twice")]
    StreamIndex {
        /// Index of the bulk stream that is out of range or duplicated.
        index: u8,
    },
}

/// Checks a received length against `limit` and converts it to `usize`.
///
/// # Errors
/// [`WireError::TooLong`] above `limit`.
pub fn check_length(what: &'static str, length: u64, limit: usize) -> Result<usize, WireError> {
    match usize::try_from(length) {
        Ok(length) if length <= limit => Ok(length),
        _ => Err(WireError::TooLong { what, length, limit: limit as u64 }),
    }
}
