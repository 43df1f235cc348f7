//! The on-disk side of volumes: a host's [`Store`] holds one [`Replica`] for each volume.
//!
//! ```text
//!  connections ──Op──▶ [worker] ────── Engine ── LogWriter ──▶ segments
//!                        │   └── Replica: checks epochs     Catalog: volumes, layers, maps (shared with readers)
//!                        └── small files: checkpoints, and one epoch promise per volume, durable before the reply
//! ```
//! Only [`Store`] uses threads, so the simulation runs the same code.
//!
//! Writes: [`worker`] schedules them, [`engine`] appends them to the log, [`catalog`] applies the records, [`discards`]
//! handles tombstones, and [`checkpoint`] bounds the [`recovery`] at startup.
//!
//! Reads: [`views`] resolves blocks, [`page_misses`] loads map pages, [`read::lists`] lists blocks, and [`merged`] and
//! [`merging`] speed up lookups through many layers.
//!
//! Snapshots and clones: [`layers`] is the model, [`sharing`] bases a clone's new replica on related volumes,
//! [`clone::shadowed`] frees overwritten blocks of deleted origins, and [`clone::entangled`] invalidates layers that
//! release 0.1 mixed up.
//!
//! Space: [`gc`], [`layer_work`] and [`upkeep`] reclaim it, with their state in [`upkeep_state`]; [`space`] and [`headroom`] handle
//! full disks; [`usage`] accounts for each volume. [`inventory`] describes a replica to an operator.

mod admission;
mod catalog;
mod checkpoint;
mod clone;
mod discards;
mod engine;
mod files;
mod gc;
mod headroom;
mod inventory;
mod journals;
mod layer_work;
mod layers;
mod live;
mod merged;
mod merging;
mod op;
mod page_misses;
mod page_waiters;
mod pending_batch;
mod promise;
mod read;
mod recent;
mod recovery;
mod sharing;
mod space;
mod state;
mod store;
mod upkeep;
mod upkeep_state;
mod usage;
mod views;
mod volume;
mod worker;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use crate::map::BlockVersion;
pub use checkpoint::{CheckpointError, Checkpoints};
pub use engine::{Engine, MAP_PAGES_MAX, OpenError};
pub use files::{Folder, SmallFiles};
pub use inventory::{COMPARED_BYTES, Condition, PIECE_BYTES, ReplicaProgress, StoredReplica};
pub use op::{Attached, CopiedRun, Op, OpCompletion, OpError, OpKind, ReadBlock, Refused, Watermark};
pub use promise::Promises;
pub use read::async_reads::{Blocks, ReadMode, ReadOutcome, ReadResult};
pub use read::reader::{Reader, RepairCounts, ScrubResult};
pub use recent::{RecentWrite, WritePayload};
pub use space::{FULL_PERCENT, NO_NEW_VOLUMES_PERCENT, Pressure, WARN_PERCENT};
pub use state::{Replica, Session, WriteRefused};
pub use store::{Store, StoreError, WatermarkSink};
pub use usage::Usage;
pub use views::Changes;
