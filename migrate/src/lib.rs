//! Live migration engine: transfers the memory and state of a running VM to another process, by pre-copy and optionally
//! post-copy.
//!
//! Two pure state machines, [`source::Source`] and [`target::Target`], make all decisions and use no socket, thread or
//! clock. Page data bypasses them: [`encode`] turns guest memory into batches and [`apply`] turns batches into guest
//! memory, both synchronously. The I/O shells run the engine over QUIC; the tests run the same code in memory, in
//! virtual time, with faults injected at every message.
//!
//! - [`machine`]: the traits that a VM implements on the source and on the target. [`stream`]: the alternative for a
//!   hypervisor that copies its own memory.
//! - [`source`], [`target`]: the state machines, with their diagrams. [`handover`]: their usual switchover.
//! - [`wire`]: the wire format of streams, batches and messages.
//! - [`encode`], [`apply`], [`held`], `unsent`, [`codec`], [`compression`], [`rate`], [`bitmap`]: the page data path;
//!   [`index`]: the memory image that a host retains for a return migration.
//! - [`converge`]: pre-copy convergence: when to pause the VM and when to throttle it.
//! - [`throttle`]: selection of the vCPUs to throttle.
//! - [`proof`]: verification that source and target hold the same memory.
//! - [`stats`]: migration statistics.
//! - [`SourceTask`], [`TargetTask`], [`Identity`]: the I/O shells around the state machines.
//!
//! This crate deliberately knows nothing about KVM, volumes or the pool. The process that owns the VM implements
//! [`machine::SourceVm`] and [`machine::TargetVm`], and relays the commit between the daemon and the handles.

pub mod apply;
pub mod bitmap;
pub mod codec;
pub mod compression;
pub mod converge;
pub mod encode;
pub mod handover;
pub mod held;
pub mod index;
pub mod machine;
pub mod moment;
pub mod proof;
pub mod rate;
mod shell;
pub mod source;
mod sparse;
pub mod stats;
pub mod stream;
pub mod target;
pub mod throttle;
mod unsent;
mod version;
pub mod wire;

pub use bitmap::PageBitmap;
pub use converge::{DOWNTIME_LIMIT_DEFAULT, Policy, PolicyError};
pub use handover::{ClosedVolumes, Handover, PauseMode};
pub use machine::{
    FaultSink, PAGE_BYTES, PageSupply, PausedVm, SourceVm, TargetVm, TrackedSince, VcpuActivity, VmError,
};
pub use shell::{
    SpawnError,
    endpoint::SOCKETS,
    identity::{Identity, IdentityError},
    rehash::Rehash,
    source::SourceTask,
    source_handle::{SourceConfig, SourceHandle},
    target::{TargetConfig, TargetHandle, TargetTask},
};
pub use sockets::Path;
pub use source::{
    AbortCause, CancelRefused, CommitRefused, Outcome, OutcomeConflict, Proof, ReclaimRefused, ResumedParts,
    SourcePhase, SourceProgress,
};
pub use stats::MigrationStats;
pub use target::{TargetFailure, TargetPhase};
