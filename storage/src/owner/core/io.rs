//! Inputs and outputs of the owner state machine.

use crate::hashed::HashedBlocks;
use crate::owner::config::{ActivateError, ActivationStart, ReplicaRoute, VolumeConfig, VolumeError};
use crate::types::{Lineage, Tail, View, VolumeOp};
use crate::wire::{Request, Response};
use bytes::Bytes;
use types::{BlockIndex, Incarnation, Sequence, SnapshotId, StoreId};

/// Identifies one connection to a store. Events from older connections are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// Identifies a command and its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandId(pub u64);

/// An event that the owner state machine handles.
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
    /// Takes over the volume. Answered by `Activated`.
    Activate { config: VolumeConfig, start: ActivationStart },
    /// Updates the replicas or their addresses within the same epoch. Has no reply.
    Update { config: VolumeConfig },
    /// Reads at most one frame of blocks. Answered by `Read`.
    Read { view: View, first: BlockIndex, count: u32 },
    /// Writes blocks, or zeros if there is no content. Answered by `Done`.
    Write { first: BlockIndex, count: u32, content: Option<HashedBlocks> },
    /// Runs a snapshot, clone or revert operation in write order. Answered by `Operated` once it is durable on all
    /// in-sync replicas.
    Op { op: VolumeOp },
    /// Runs a block query on a replica. Answered by `Queried`.
    Query { look: BlockQuery },
    /// Replaces damaged blocks on a replica with intact data. Answered by `Done`.
    Repair { store: StoreId, first: BlockIndex, data: Bytes },
    /// Makes all acknowledged writes durable. Answered by `Done`.
    Flush,
    /// Completes pending writes and rejects new ones. Answered by `Drained`.
    Drain,
    /// Accepts writes again after `Drain`. Has no reply.
    Resume,
    /// Closes the volume and fails all pending commands. Has no reply itself.
    Close,
}

/// A query about a volume's blocks or snapshots, for any in-sync replica or a specific one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockQuery {
    /// Lists the blocks in a range that hold data.
    Allocated { view: View, from: BlockIndex, end: BlockIndex },
    /// Lists the blocks in which a view differs from a snapshot.
    Changed { view: View, since: SnapshotId, from: BlockIndex },
    /// Verifies the blocks of one store's replica against their checksums.
    Verify { store: StoreId, view: View, from: BlockIndex },
    /// Lists the snapshots and the in-sync stores.
    Lineage,
}

/// The result of a block query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryResult {
    /// A page of block indexes. If `full` is set, more may follow after the last one.
    Blocks { blocks: Vec<BlockIndex>, full: bool },
    /// The volume's snapshots and its in-sync set.
    Lineage { lineage: Lineage, members: Vec<StoreId> },
    /// The number of verified blocks, the damaged blocks, and the block at which to continue.
    Verified { checked: u64, damaged: Vec<BlockIndex>, next: Option<BlockIndex> },
}

/// An action for the owner's task to perform. Outputs must be executed in order.
#[derive(Debug)]
pub enum Output {
    /// Maintains a connection to a replica over this route, replacing any other route.
    Connect { store: StoreId, route: ReplicaRoute },
    /// Closes the connection to a replica and stops reconnecting.
    Disconnect { store: StoreId },
    /// Closes the current connection to a replica; the link then reconnects.
    Drop { store: StoreId, generation: Generation },
    /// Sends a frame to a replica.
    Send { store: StoreId, generation: Generation, request: Request, data: Bytes },
    /// Replies to a command.
    Reply { id: CommandId, reply: Reply },
}

/// The owner's reply to a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// Result of an activation: the sequence of the last write before this owner.
    Activated(Result<Sequence, ActivateError>),
    /// Result of a write, flush or repair.
    Done(Result<(), VolumeError>),
    /// Result of a read.
    Read(Result<Bytes, VolumeError>),
    /// Result of a snapshot, clone or revert operation: its position in the write order, once it is durable.
    Operated(Result<Tail, VolumeError>),
    /// Result of a block query.
    Queried(Result<QueryResult, VolumeError>),
    /// Result of a drain: the sequence of this owner's last write.
    Drained(Result<Sequence, VolumeError>),
}
