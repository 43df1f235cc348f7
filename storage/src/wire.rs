//! Messages of the protocol between owner and replica. See `frames` for their encoding on a stream.
//!
//! Each stream serves the owner of one volume. A request with an id gets exactly one answer; writes and flushes are
//! acknowledged by watermarks. An unknown or malformed frame closes the connection.

use crate::LeaseGrant;
use crate::hashed::Checksums;
use crate::types::{
    AttachRefused, Bookmark, Lineage, ProposalError, Tail, View, VolumeOp, VolumeProposal, VolumeView,
};
use serde::{Deserialize, Serialize};
use types::limits::BLOCK_BYTES;
use types::{AttachmentSecret, BlockIndex, Epoch, Incarnation, Sequence, SnapshotId, VolumeId};

/// Protocol version in the greeting, which must match on both sides. The protocol is at version 7, but release 0.4 closes
/// the connection on any other greeting, and learns of later versions from the offers that follow it.
pub const WIRE_VERSION: u32 = 5;

/// Request id of the unsolicited answer with which a replica offers protocol version 6, right after its `Welcome`. An
/// owner of release 0.4 sends no request of that version without it.
pub const VERSION_6_OFFER: RequestId = RequestId(u64::MAX);

/// Like [`VERSION_6_OFFER`], which it follows.
pub const VERSION_7_OFFER: RequestId = RequestId(u64::MAX - 1);

/// Request id of all answers to [`Request::RenewLease`].
pub const LEASE_RENEWAL: RequestId = RequestId(u64::MAX - 2);

/// Cause of [`AttachRefused::Unavailable`] while a new replica of a linked clone waits for its origin.
pub const AWAITS_ORIGIN: &str = "the clone waits until its origin has been copied to this disk";

/// Maximum size of a frame header in bytes; the largest header is a list of changed blocks.
pub const HEADER_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a frame's data in bytes, which matches the largest guest request.
pub const DATA_BYTES_MAX: usize = 1 << 20;

/// Maximum header size before a peer has attached; limits what an unauthenticated peer can make the server allocate.
pub const HELLO_BYTES_MAX: usize = 1 << 10;

/// Maximum number of blocks in one answer to `Changed`, `Voided` or `Allocated`.
pub const CHANGED_MAX: usize = 4096;

/// Maximum number of blocks that one `Verify` reads; takes a few milliseconds of disk time.
pub const VERIFY_MAX: usize = 256;

/// Maximum number of blocks in one `Fetch` or `Copy`. Large enough to amortize the request overhead, yet a few such
/// requests delay a guest write no more than one large guest write would.
pub const FETCH_BLOCKS_MAX: usize = 16;

const _: () = assert!(FETCH_BLOCKS_MAX * BLOCK_BYTES <= DATA_BYTES_MAX);
const _: () = assert!(CHANGED_MAX * 10 < HEADER_BYTES_MAX);
const _: () = assert!(DATA_BYTES_MAX.is_multiple_of(BLOCK_BYTES));

/// Id of a request, unique within its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u64);

/// Wire form of a block's version, which identifies the write that produced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WireVersion {
    /// Epoch of the write that produced the block.
    pub epoch: Epoch,
    /// Sequence number of the write.
    pub sequence: Sequence,
}

/// A run of adjacent blocks with the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRun {
    pub first: BlockIndex,
    pub count: u32,
    /// Epoch and sequence of the write that produced the run's blocks; zero if they were never written.
    pub version: WireVersion,
    /// Whether all blocks of the run are zero, in which case no data is sent for them.
    pub zero: bool,
}

impl WireRun {
    /// Returns the index after the last block of the run, or `None` on overflow.
    #[must_use]
    pub fn end(&self) -> Option<BlockIndex> {
        self.first.0.checked_add(u64::from(self.count)).map(BlockIndex)
    }

    /// Returns the size of this block run's payload in bytes; a run of zeros has none.
    #[must_use]
    pub fn data_bytes(&self) -> usize {
        if self.zero { 0 } else { self.count as usize * BLOCK_BYTES }
    }
}

/// A request from an owner to a replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// The first request on a connection; carries the protocol version.
    Hello { version: u32 },
    /// Attaches to a replica as the volume's owner at `epoch`. The replica then promises to reject owners of older
    /// epochs.
    Attach { id: RequestId, volume: VolumeId, epoch: Epoch, secret: AttachmentSecret },
    /// Writes blocks; writes are sent in sequence order. `checksums` has one entry per block, or is empty for a request
    /// that writes zeros and carries no data.
    Write { sequence: Sequence, first: BlockIndex, count: u32, checksums: Checksums },
    /// A snapshot, revert or clone operation that takes the next sequence number in the volume's write order.
    Op { sequence: Sequence, op: VolumeOp },
    /// Makes all earlier writes durable.
    Flush,
    /// Reads blocks of the live volume or of a snapshot.
    Read { id: RequestId, view: View, first: BlockIndex, count: u32 },
    /// Reads blocks with their versions, for a resync.
    Fetch { id: RequestId, view: View, first: BlockIndex, count: u32 },
    /// Replaces damaged blocks with intact data, which follows the frame header.
    Repair { id: RequestId, first: BlockIndex },
    /// Verifies the blocks that a view doesn't share with its parent snapshot against their checksums, starting at
    /// `from`.
    Verify { id: RequestId, view: View, from: BlockIndex },
    /// Lists the blocks of a view in `from..end` that hold data.
    Allocated { id: RequestId, view: View, from: BlockIndex, end: BlockIndex },
    /// Stores blocks copied by a resync, with a checksum for each non-zero block.
    Copy { id: RequestId, runs: Vec<WireRun>, checksums: Checksums },
    /// Lists the blocks in which `view` differs from snapshot `since` (or from an empty volume), starting at block
    /// `from`. Includes only blocks whose write sequence number is above `after` and at most `upto`.
    Changed {
        id: RequestId,
        view: View,
        since: Option<SnapshotId>,
        after: Sequence,
        upto: Sequence,
        from: BlockIndex,
    },
    /// Lists the replica's void blocks, whose content was invalidated and must be copied again, starting at block
    /// `from`.
    Voided { id: RequestId, from: BlockIndex },
    /// Fetches from the replica the write that follows sequence number `after`.
    NextWrite { id: RequestId, after: Sequence },
    /// Appends a write that a previous owner of the volume made and that this replica lacks, advancing the replica's
    /// tail.
    Extend { id: RequestId, tail: Tail, first: BlockIndex, count: u32, checksums: Checksums },
    /// Replays a previous owner's next snapshot, revert or clone operation on a replica that lacks it.
    ExtendOp { id: RequestId, tail: Tail, op: VolumeOp },
    /// Discards the replica's live data and starts a new top layer, based on snapshot `parent` or, without one, on an
    /// empty volume. `begun` is the sequence number at which the new layer begins: that of `parent`, or of a later
    /// revert.
    Rebase { id: RequestId, parent: Option<SnapshotId>, begun: Sequence },
    /// Freezes the data that a resync has copied to the replica so far, and records it as snapshot `snapshot`.
    Freeze { id: RequestId, snapshot: SnapshotId, tail: Tail },
    /// Deletes a snapshot that the replica being resynced has but the in-sync replicas don't.
    Forget { id: RequestId, snapshot: SnapshotId },
    /// Invalidates all of the replica's writes after position `cut`.
    Truncate { id: RequestId, cut: Tail },
    /// Tells a replica under resync that it will now also receive the volume's new writes, starting after position
    /// `last`.
    Begin { id: RequestId, last: Tail },
    /// Completes a resync: the replica holds all writes up to `tail`.
    Complete { id: RequestId, tail: Tail },
    /// Asks the replica's host to forward a proposal to the pool.
    Propose { id: RequestId, proposal: VolumeProposal },
    /// Reads the version and checksum of a block without its data. Since version 6.
    Inspect { id: RequestId, view: View, block: BlockIndex },
    /// Stores a block that no replica can read, without data, so that reads of it fail. Used by a resync. Since version
    /// 6.
    CopyDamaged { id: RequestId, block: BlockIndex, version: WireVersion, checksum: u64 },
    /// Reads the progress of an interrupted resync. Since version 7.
    GetBookmark { id: RequestId },
    /// Records the progress of a resync, if the replica has the live writes up to `written`. Since version 7.
    SetBookmark { id: RequestId, bookmark: Bookmark, written: Sequence },
    /// Continues an interrupted resync: invalidates only the blocks written after `upto`. Since version 7.
    Resume { id: RequestId, upto: Tail },
    /// Asks the replica's host to renew the lease of the owner's VM. Only a grant is answered. Since version 7.
    RenewLease { process: Epoch, sent_ns: u64 },
}

impl Request {
    /// Returns the request with its id replaced; requests without an id are unchanged.
    #[must_use]
    pub fn with_id(mut self, new: RequestId) -> Self {
        match &mut self {
            Self::Hello { .. }
            | Self::Write { .. }
            | Self::Op { .. }
            | Self::RenewLease { .. }
            | Self::Flush => {}
            Self::Attach { id, .. }
            | Self::Read { id, .. }
            | Self::Fetch { id, .. }
            | Self::Repair { id, .. }
            | Self::Verify { id, .. }
            | Self::Allocated { id, .. }
            | Self::ExtendOp { id, .. }
            | Self::Rebase { id, .. }
            | Self::Freeze { id, .. }
            | Self::Forget { id, .. }
            | Self::Copy { id, .. }
            | Self::Changed { id, .. }
            | Self::Voided { id, .. }
            | Self::NextWrite { id, .. }
            | Self::Extend { id, .. }
            | Self::Truncate { id, .. }
            | Self::Begin { id, .. }
            | Self::Complete { id, .. }
            | Self::Inspect { id, .. }
            | Self::CopyDamaged { id, .. }
            | Self::GetBookmark { id }
            | Self::SetBookmark { id, .. }
            | Self::Resume { id, .. }
            | Self::Propose { id, .. } => *id = new,
        }
        self
    }
}

/// A message from a replica to an owner.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Response {
    /// The replica's handshake reply to `Hello`, with its protocol version and incarnation.
    Welcome { version: u32, incarnation: Incarnation },
    /// The replica's answer to the owner's request `id`.
    Answer { id: RequestId, answer: Answer },
    /// The highest write sequences that the replica has logged and made durable, and whether its disk is full.
    Watermark { written: Sequence, durable: Sequence, full: bool },
    /// The replica refuses this owner's writes, because it has promised a newer epoch to another owner.
    Fenced { promised: Epoch },
    /// The replica refuses further writes until the owner attaches again.
    Broken,
}

/// A replica's response to a request that carries a request id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Answer {
    /// The owner is now attached to the replica. The fields describe the replica's state.
    Attached {
        tail: Tail,
        incomplete: bool,
        full: bool,
        /// The highest epoch that the replica had promised before this attach request. It equals the owner's epoch if
        /// the response to an earlier attempt was lost.
        before: Epoch,
        /// The replica's snapshot lineage.
        lineage: Lineage,
    },
    /// The replica refused the owner's attach request.
    AttachRefused(AttachRefused),
    /// The request succeeded and has no result to return.
    Done,
    /// The read succeeded, and the data follows the response header in the frame.
    Data,
    /// The fetched blocks as ordered runs; the data of the non-zero runs follows the header.
    Runs(Vec<WireRun>),
    /// One batch of a listing of changed, voided or allocated blocks. If `full` is set, more blocks may follow the last
    /// one.
    Blocks { blocks: Vec<BlockIndex>, full: bool },
    /// Answers a `NextWrite` request with a write. The write's data follows this header, unless it is a write of zeros.
    Write { tail: Tail, first: BlockIndex, count: u32, zero: bool },
    /// The snapshot, revert or clone operation requested by `NextWrite`.
    Op { tail: Tail, op: VolumeOp },
    /// Result of a checksum verification: the number of blocks checked, the damaged ones, and where to continue.
    Verified { checked: u64, damaged: Vec<BlockIndex>, next: Option<BlockIndex> },
    /// Reply to `Propose`: the volume's resulting pool state, or the reason why the proposal failed.
    Proposed(Result<VolumeView, ProposalError>),
    /// The data is damaged on this replica; the owner should try another one.
    Damaged,
    /// The request is refused because a newer owner exists.
    Fenced { promised: Epoch },
    /// The replica failed to execute the request; `cause` says why.
    Failed { cause: String },
    /// The owner's session is out of sync, or the replica has lost its data; the owner must attach again.
    Broken,
    /// Reply to `Inspect`: the block's version and checksum. A block of zeros has no checksum.
    Inspected { version: WireVersion, checksum: Option<u64> },
    /// Reply to `GetBookmark`.
    Bookmark(Option<Bookmark>),
    /// Reply to the `RenewLease` with this `sent_ns`.
    Lease { sent_ns: u64, grant: LeaseGrant },
}
