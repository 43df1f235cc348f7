//! Raft consensus for the pool's replicated state, using openraft with its log stored in sled.
//!
//! ```text
//!  Consensus (handle) ──propose──▶ openraft ──append──▶ LogStore ──▶ Flusher (one thread: flush, fdatasync) ──▶ Durability
//!        ▲                           │ apply
//!        └──── watch: PoolState ── StateStore ──▶ snapshot files (checked by blake3, written by rename)
//! ```
//!
//! Invariants: no entry is sent, acknowledged or applied before it is on disk ([`durability`]), and nothing else waits
//! for the disk; a vote is durable before it is answered; an fsync error ends the daemon; a message addressed to
//! another node ID is rejected.
//!
//! The pool's rules are deliberately not here; they are in `pool_state`.

pub mod backup;
mod clients;
mod codec;
mod contact;
mod durability;
mod election;
mod flusher;
mod fresh;
mod handle;
mod heartbeats;
mod high_water;
mod log_store;
mod membership;
mod network;
mod pledge;
mod propose;
mod purge;
mod quorum;
mod quorum_check;
mod read;
pub mod recover;
mod relay;
mod service;
pub mod snapshot_file;
mod state_store;
mod status;
mod step_down;
mod store_reports;
mod sync_writes;

#[cfg(test)]
mod tests;

pub use clients::{ClientError, HostClients};
pub use contact::with_age;
pub use fresh::Gap;
pub use handle::{Consensus, StartError, StartOptions};
pub use log_store::LogOpenError;
pub use membership::MembershipTask;
pub use network::SnapshotHeader;
pub use propose::{ProposeError, ProposeMeta};
pub use quorum_check::QuorumLost;
pub use read::ReadError;
pub use service::RaftApi;
pub use store_reports::await_store_reports;

use pool_state::{Entry, Outcome, Rejection};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The result of applying a Raft log entry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Applied {
    /// A blank or membership entry, which changes nothing in the pool's state.
    Nothing,
    /// The result of `PoolState::apply`.
    Entry(Result<Outcome, Rejection>),
}

openraft::declare_raft_types!(
    /// The type configuration for openraft.
    pub TypeConfig:
        D = Entry,
        R = Applied,
        NodeId = u64,
        Node = openraft::BasicNode,
        SnapshotData = std::io::Cursor<Vec<u8>>,
        AsyncRuntime = Runtime,
);

/// The async runtime for openraft's tasks and timers.
#[cfg(not(test))]
type Runtime = openraft::TokioRuntime;
#[cfg(test)]
type Runtime = tests::runtime::TestRuntime;

#[cfg(not(test))]
use crate::clock::boottime as now;
#[cfg(test)]
use tests::runtime::now;

/// openraft's Raft handle with the pool's types.
pub type PoolRaft = openraft::Raft<TypeConfig>;

/// Decodes the postcard payload of a `RaftService` message. Trailing bytes are an error: they come from a newer release,
/// whose message this release can't fully understand.
fn payload<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, impl std::error::Error + use<T>> {
    postcard::from_bytes_exact(bytes)
}
