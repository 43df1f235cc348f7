//! QEMU's migration stream, which live migration and suspend both use.
//!
//! ```text
//!  source   migrate ─▶ pre-switchover ─▶ hold the gate ─▶ migrate-continue ─▶ completed ─▶ drain
//!  target   launch ─▶ migrate-incoming ─────────────────────────────────────▶ completed, still paused
//! ```
//! `late-block-activate` is not used. Activating an NBD disk causes no request, and QEMU 7.2 aborts if a VM that has
//! stayed paused since its arrival migrates with inactive disks.

mod incoming;
mod monitor;
mod outgoing;
mod write_through;

pub use incoming::IncomingStream;
pub(super) use outgoing::OutgoingStream;
