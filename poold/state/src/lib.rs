//! The pure core of the control plane: the replicated pool state, the only function that changes it, and the decisions
//! derived from it. No I/O, no clock, no randomness, no async: time arrives in log entries and arguments.
//!
//! ```text
//!  API, hosts, planner ──Command──▶ Entry ──log──▶ PoolState::apply ──▶ Outcome | Rejection
//!                                                        │
//!          lease (who is alive) ─────────────────────────┤ reads
//!          planner (what the leader proposes) ───────────┤
//!          reconcile (what one host must do) ────────────┘
//! ```
//! - [`state`]: the replicated data. [`spec`]: object settings and their valid ranges.
//! - [`command`], [`entry`], [`outcome`], [`rejection`]: the inputs and outputs of the state machine.
//! - [`workload`]: a common view of VMs and served volumes, each of which runs as a process.
//! - [`lease`], [`planner`], [`reconcile`](mod@reconcile): failure detection and the decisions of the leader and of
//!   each host. [`invariants`]: conditions that tests check after each entry.
//! - [`alerts`]: conditions that need an operator's attention. [`redundancy`]: how many replicas volumes should have.
//! - [`recovery`]: disaster recovery after a permanent loss of quorum. [`stored`]: a host's decisions about the data on
//!   its disks.
//! - [`safety`]: the rules that keep data safe, by name.
//! - [`features`]: feature levels, which hide newer commands from older daemons. [`form`]: state encodings that older
//!   daemons can read. [`replay`]: the rules of older releases, and the conversion of their pools.
//! - [`balance`], [`capacity`], [`quorum`], [`explain`]: answers to operators' questions about placement and host
//!   failures. [`timing`], [`limits`]: intervals and bounds.
//!
//! Invariants: `apply` is deterministic; a rejected entry changes nothing but the revision; cloning the state is cheap.
//! Heartbeats, statistics and progress deliberately never enter the log.

mod analysis;
pub(crate) mod apply;
mod common;
mod derived;
#[cfg(test)]
mod fixture;
pub mod replay;
pub mod resolve;

pub mod alerts;
pub mod command;
mod differences;
pub mod entry;
pub mod features;
pub mod form;
pub mod invariants;
pub mod lease;
pub mod outcome;
pub mod planner;
pub mod reconcile;
pub mod recovery;
pub mod rejection;
pub mod scope;
pub mod spec;
pub mod state;
pub mod storage_link;
pub mod stored;

pub use analysis::{capacity, consequences, explain, quorum, shutdown};
pub use apply::placement::balance;
pub use apply::{DrainBlocker, DrainPlan, PlacementPurpose, Rank, Reserved};
pub use command::Command;
pub use common::{limits, plural, safety, timing};
pub use derived::{redundancy, workload, zones};
pub use entry::{Entry, EntryError, EntryForm, Seed};
pub use outcome::Outcome;
pub use rejection::{GovernRejection, Rejection, RejectionClass};
pub use state::PoolState;
pub use timing::Timing;
