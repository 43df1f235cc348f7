//! The replicated block store library: replicas, volume owners, and the protocol between them.

mod frames;
#[cfg(test)]
mod fuzz;
mod hashed;
pub mod heap;
mod incoming;
mod keys;
pub mod limits;
pub mod log;
pub mod map;
pub mod nbd;
pub mod owner;
mod pinned;
pub mod replica;
pub mod safety;
pub mod server;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod types;
pub mod wire;

pub use hashed::{Checksums, HashedBlocks};
pub use pinned::PinnedFolder;
pub use replica::{
    COMPARED_BYTES, Condition, PIECE_BYTES, Pressure, RepairCounts, ReplicaProgress, StoreError,
    StoredReplica, Usage,
};
pub use server::{
    CLIENT_SOCKETS, ReplicaOptions, ReplicaPort, ReplicaServer, crypto_provider, default_server_threads,
};
pub use types::*;
