//! The owner side of a volume. The owner is the single process that has the volume open for writing.
//!
//! ```text
//!  VolumeHandle ──message──▶ VolumeTask ──Input──▶ core::Owner (all state, all decisions, no I/O)
//!                               │  ▲ ◀──Output──
//!                               ▼  │
//!                             LinkTask ⇄ replica, one per store
//! ```
//! See [`core`] for states and invariants, and [`rules`] for the decisions that data safety depends on.

mod config;
pub(crate) mod core;
mod dialer;
mod export;
mod faults;
mod features;
mod handle;
pub(crate) mod lineage;
mod link;
mod meter;
pub(crate) mod rules;
mod scrub;
mod spans;
mod task;

#[cfg(test)]
mod tests;

pub use config::{
    ActivateError, ActivationStart, Continuation, ReplicaEndpoint, ReplicaRoute, ResyncStatus, VolumeConfig,
    VolumeError, VolumeState, VolumeStatus,
};
pub use faults::{ResyncObstacle, StalledResync, UnreadableBlocks, VolumeFaults};
pub use features::Ranges;
pub use handle::VolumeHandle;
pub use meter::{IoCounts, IoStats, LATENCY_US};
pub use scrub::{ScrubCursor, ScrubOptions, ScrubProgress};
