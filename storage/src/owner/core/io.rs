//! Inputs and outputs of the owner state machine.

use crate::hashed::HashedBlocks;
use crate::owner::config::{
    ActivateError, ActivationStart, Continuation, ReplicaRoute, VolumeConfig, VolumeError,
};
use crate::types::{Lineage, Tail, View, VolumeOp};
use crate::wire::{Request, Response};
use bytes::Bytes;
use types::{BlockIndex, Incarnation, Sequence, SnapshotId, StoreId};

/// Identifies one connection to a store. Events from older connections are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// Identifies a command submitted to a volume's owner, and the reply to that command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

/// An input event for the volume owner's state machine.
#[derive(Debug)]
pub enum Input {
    /// A replica has connected and completed the greeting.
    Connected { store: StoreId, generation: Generation, incarnation: Incarnation },
    /// The connection to a replica was lost.
    Disconnected { store: StoreId, generation: Generation },
    /// A frame was received from a replica.
    Received { store: StoreId, generation: Generation, response: Response, data: Bytes },
    /// A user of the volume submitted a command.
    Command { id: CommandId, command: Command },
    /// A periodic timer tick.
    Tick,
}

/// A command from a user of the volume to its owner.
#[derive(Debug)]
pub enum Command {
    /// Makes this owner take over the volume at the epoch in `config`. Answered by `Activated`.
    Activate { config: VolumeConfig, start: ActivationStart },
    /// Restarts the time limit of an activation in progress. Has no reply.
    ProlongActivation,
    /// Updates the replicas or their addresses within the same epoch. Has no reply.
    Update { config: VolumeConfig },
    /// Reads blocks of the live volume or a snapshot, at most as many as fit into one protocol frame. Answered by
    /// `Read`.
    Read { view: View, first: BlockIndex, count: u32 },
    /// Writes blocks, or zeros if there is no content. Answered by `Done`.
    Write { first: BlockIndex, count: u32, content: Option<HashedBlocks> },
    /// Runs a snapshot, clone or revert operation in write order. Answered by `Operated` once it is durable on all
    /// in-sync replicas.
    Op { op: VolumeOp },
    /// Runs a `BlockQuery` on one of the volume's replicas. Answered by `Reply::Queried`.
    Query { look: BlockQuery },
    /// Replaces damaged blocks on a replica with intact data. Answered by `Done`.
    Repair { store: StoreId, first: BlockIndex, data: Bytes },
    /// Makes all acknowledged writes durable. Answered by `Done`.
    Flush,
    /// Waits for the pending writes to complete, and rejects new ones. Answered by `Reply::Drained`.
    Drain,
    /// Makes the owner accept writes again after a `Drain` command stopped them. Has no reply.
    Resume,
    /// Rejects new writes, waits for the pending ones and closes the volume. Answered by `Reply::HandedOver`.
    HandOver,
    /// Closes the volume and fails all pending commands. Has no reply itself.
    Close,
}

/// A query about a volume's blocks or snapshots. `Verify` goes to a specific replica; any in-sync replica can answer
/// the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockQuery {
    /// Lists the blocks in a range that hold data.
    Allocated { view: View, from: BlockIndex, end: BlockIndex },
    /// Lists the blocks in which `view`, the live volume or a snapshot, differs from the snapshot `since`.
    Changed { view: View, since: SnapshotId, from: BlockIndex },
    /// Verifies the blocks of one store's replica against their checksums.
    Verify { store: StoreId, view: View, from: BlockIndex },
    /// Lists the volume's snapshots and the stores that hold its in-sync replicas.
    Lineage,
}

/// The result of a `BlockQuery`, which lists or verifies a volume's blocks or lists its snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryResult {
    /// One page of a block listing. If `full` is set, the listing may continue after the last index in `blocks`.
    Blocks { blocks: Vec<BlockIndex>, full: bool },
    /// The volume's snapshots and its in-sync set.
    Lineage { lineage: Lineage, members: Vec<StoreId> },
    /// Result of a checksum verification: the number of blocks checked, the damaged blocks, and the block at which to
    /// continue.
    Verified { checked: u64, damaged: Vec<BlockIndex>, next: Option<BlockIndex> },
}

/// An I/O action that the volume owner's state machine asks its task to perform. Outputs must be executed in order.
#[derive(Debug)]
pub enum Output {
    /// Connects to the replica on `store` over `route` and keeps reconnecting. Replaces any earlier route to that
    /// store.
    Connect { store: StoreId, route: ReplicaRoute },
    /// Closes the connection to a replica and stops reconnecting.
    Disconnect { store: StoreId },
    /// Closes the current connection to a replica, which is then re-established automatically.
    Drop { store: StoreId, generation: Generation },
    /// Sends a frame to a replica.
    Send { store: StoreId, generation: Generation, request: Request, data: Bytes },
    /// Sends the result of the client command `id` to its caller.
    Reply { id: CommandId, reply: Reply },
}

/// A volume owner's reply to a client command, such as a read or write.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// Result of activating the volume: the sequence number of the last write by earlier owners.
    Activated(Result<Sequence, ActivateError>),
    /// Result of a write, flush or repair.
    Done(Result<(), VolumeError>),
    /// Result of a read.
    Read(Result<Bytes, VolumeError>),
    /// Result of a snapshot, clone or revert operation: its position in the write order, once it is durable.
    Operated(Result<Tail, VolumeError>),
    /// Result of a block query.
    Queried(Result<QueryResult, VolumeError>),
    /// Result of a `Drain` command: the sequence number of this owner's last write.
    Drained(Result<Sequence, VolumeError>),
    /// Result of a `HandOver` command.
    HandedOver(Result<Continuation, VolumeError>),
}
