//! QEMU's migration stream, which live migration and suspend both use.
//!
//! A live migration takes the RAM records out of it and sends pages, as the built-in engine does: see [`outgoing_pages`] and
//! [`incoming_pages`]. Suspend uses the plain stream, and so does a migration where pages can't be sent.
//!
//! ```text
//!  source   migrate ─▶ pre-switchover ─▶ hold the gate ─▶ migrate-continue ─▶ completed ─▶ drain
//!  target   launch ─▶ migrate-incoming ─────────────────────────────────────▶ completed, still paused
//! ```
//! `late-block-activate` is not used. Activating an NBD disk causes no request, and QEMU 7.2 aborts if a VM that has
//! stayed paused since its arrival migrates with inactive disks.

mod dirty_log;
mod incoming;
mod incoming_pages;
mod mobility;
mod monitor;
mod outgoing;
mod outgoing_pages;
mod write_through;

pub use incoming::IncomingStream;
pub use incoming_pages::IncomingPages;
pub(super) use outgoing::OutgoingStream;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The first message of a migration by pages. It is MessagePack with field names, as is the last.
#[derive(Serialize, Deserialize)]
struct Description {
    layout: Bytes,
    /// The start of the stream, up to its first RAM record.
    head: Bytes,
    may_post_copy: bool,
}

/// The last message of a migration by pages.
#[derive(Serialize, Deserialize)]
struct SavedState {
    /// The end of the stream, after its last RAM record.
    devices: Bytes,
    host: Bytes,
}
