//! Validates an owner's requests, translates them into store operations, and encodes the results for the wire.
//! Independent of the transport.

use crate::hashed::{Checksums, HashedBlocks};
use crate::limits::ZERO_BLOCKS_MAX;
use crate::replica::{
    BlockVersion, Blocks, Changes, CopiedRun, OpError, OpKind, ReadMode, ReadOutcome, Reader, Refused,
    ScrubResult, Session, Watermark, WritePayload, WriteRefused,
};
use crate::types::{Tail, View, VolumeProposal};
use crate::wire::{
    Answer, CHANGED_MAX, DATA_BYTES_MAX, FETCH_BLOCKS_MAX, Request, RequestId, Response, VERIFY_MAX, WireRun,
    WireVersion,
};
use bytes::{Bytes, BytesMut};
use std::io;
use std::ops::Range;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

/// The replica server's record of the volume owner that has attached on a connection.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    /// The volume that the owner has attached to.
    pub volume: VolumeId,
    /// Identifies this attachment of the owner to the replica.
    pub session: Session,
    /// Size of the volume in blocks.
    pub blocks: u64,
}

/// The work that a replica server performs for a validated request from an owner.
#[derive(Debug)]
pub enum Work {
    /// An operation that runs in the order of the owner's write stream. It gets no response of its own; the replica
    /// acknowledges it by advancing its watermark.
    Stream(OpKind),
    /// An operation that starts in order with the owner's writes, but is acknowledged by its own response instead of
    /// the watermark.
    Op { id: RequestId, kind: OpKind },
    /// A block read. It needs no ordering with other requests.
    ReadBlocks { id: RequestId, view: View, blocks: Range<BlockIndex>, detail: ReadMode },
    /// A read-only query other than a block read. It needs no ordering with other requests.
    Read { id: RequestId, reading: ReadQuery },
    /// A volume owner's proposal, to be forwarded to the pool. It may run in any order relative to other requests.
    Propose { id: RequestId, proposal: VolumeProposal },
}

/// A read-only request to a replica, other than reading block data.
#[derive(Debug)]
pub enum ReadQuery {
    /// Verifies blocks against their checksums.
    Verify { view: View, from: BlockIndex },
    /// Lists the blocks of `view` in `from..end` that hold data.
    Allocated { view: View, from: BlockIndex, end: BlockIndex },
    /// Lists the blocks in which `view` differs from snapshot `since`, counting only writes with a sequence number in
    /// `(after, upto]`.
    Changed { view: View, since: Option<SnapshotId>, after: Sequence, upto: Sequence, from: BlockIndex },
    /// Lists the blocks whose writes were invalidated when the replica was truncated.
    Voided { from: BlockIndex },
    /// Reads the replica's next write after sequence number `after`.
    NextWrite { after: Sequence },
    /// Reads the version and checksum of a block.
    Inspect { view: View, block: BlockIndex },
    /// Reads the progress of an interrupted resync.
    Bookmark,
}

/// A protocol violation by an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The volume's owner sent a second `Hello` or `Attach` request on one connection.
    #[error("duplicate greeting or attach request")]
    Twice,
    /// The requested blocks lie outside the volume or exceed the size limit of a request.
    #[error("blocks outside of the volume")]
    OutOfRange,
    /// The frame's payload does not have the length that its request header implies.
    #[error("the data length does not match the request")]
    WrongData,
    /// The owner's proposal names a different volume or epoch than its attachment.
    #[error("the proposal is for a different volume or epoch than the attachment")]
    ForeignProposal,
}

impl Owner {
    /// Validates a request from the attached volume owner and converts it into work for the replica server.
    ///
    /// # Errors
    /// Fails if the request violates the protocol.
    pub fn plan(&self, request: Request, data: Bytes) -> Result<Work, ProtocolError> {
        Ok(match request {
            Request::Hello { .. } | Request::Attach { .. } | Request::RenewLease { .. } => {
                return Err(ProtocolError::Twice);
            }
            Request::Write { sequence, first, count, checksums } => {
                let content = self.check_content(first, count, checksums, data)?;
                let tail = Tail { epoch: self.session.epoch, sequence };
                Work::Stream(OpKind::Write { tail, first, count, content })
            }
            Request::Op { sequence, op } => {
                Work::Stream(OpKind::Op { tail: Tail { epoch: self.session.epoch, sequence }, op })
            }
            Request::Flush => Work::Stream(OpKind::Flush),
            Request::Propose { id, proposal } => {
                if proposal.of() != (self.volume, self.session.epoch) {
                    return Err(ProtocolError::ForeignProposal);
                }
                Work::Propose { id, proposal }
            }
            Request::Read { .. }
            | Request::Fetch { .. }
            | Request::Verify { .. }
            | Request::Allocated { .. }
            | Request::Changed { .. }
            | Request::Voided { .. }
            | Request::Inspect { .. }
            | Request::GetBookmark { .. }
            | Request::NextWrite { .. } => self.plan_reading(request)?,
            Request::Extend { .. }
            | Request::ExtendOp { .. }
            | Request::Copy { .. }
            | Request::CopyDamaged { .. }
            | Request::Repair { .. }
            | Request::Truncate { .. }
            | Request::Rebase { .. }
            | Request::Freeze { .. }
            | Request::Forget { .. }
            | Request::Begin { .. }
            | Request::SetBookmark { .. }
            | Request::Resume { .. }
            | Request::Complete { .. } => self.plan_op(request, data)?,
        })
    }

    fn plan_op(&self, request: Request, data: Bytes) -> Result<Work, ProtocolError> {
        let (id, kind) = match request {
            Request::Extend { id, tail, first, count, checksums } => {
                let content = self.check_content(first, count, checksums, data)?;
                (id, OpKind::Write { tail, first, count, content })
            }
            Request::ExtendOp { id, tail, op } => (id, OpKind::Op { tail, op }),
            Request::Copy { id, runs, checksums } => {
                (id, OpKind::Copy { runs: self.check_runs(&runs, &checksums, &data)? })
            }
            Request::CopyDamaged { id, block, version, checksum } => {
                self.check_range(block, 1)?;
                (id, OpKind::CopyDamaged { block, version: stored_version(version), checksum })
            }
            Request::Repair { id, first } => {
                let count = u32::try_from(data.len() / BLOCK_BYTES).map_err(|_| ProtocolError::WrongData)?;
                self.check_range(first, count)?;
                if data.len() != count as usize * BLOCK_BYTES {
                    return Err(ProtocolError::WrongData);
                }
                (id, OpKind::Repair { first, data })
            }
            Request::Truncate { id, cut } => (id, OpKind::Truncate { cut }),
            Request::Rebase { id, parent, begun } => (id, OpKind::Rebase { parent, begun }),
            Request::Freeze { id, snapshot, tail } => (id, OpKind::Freeze { snapshot, tail }),
            Request::Forget { id, snapshot } => (id, OpKind::Forget { snapshot }),
            Request::SetBookmark { id, bookmark, written } => (id, OpKind::Bookmark { bookmark, written }),
            Request::Resume { id, upto } => (id, OpKind::Resume { upto }),
            Request::Begin { id, last } => (id, OpKind::Begin { last }),
            Request::Complete { id, tail } => (id, OpKind::Complete { tail }),
            _ => return Err(ProtocolError::Twice),
        };
        Ok(Work::Op { id, kind })
    }

    fn plan_reading(&self, request: Request) -> Result<Work, ProtocolError> {
        let (id, reading) = match request {
            Request::Read { id, view, first, count } => {
                let end = self.check_range(first, count)?;
                if count as usize * BLOCK_BYTES > DATA_BYTES_MAX {
                    return Err(ProtocolError::OutOfRange);
                }
                return Ok(Work::ReadBlocks { id, view, blocks: first..end, detail: ReadMode::Data });
            }
            Request::Fetch { id, view, first, count } => {
                let end = self.check_range(first, count)?;
                if count as usize > FETCH_BLOCKS_MAX {
                    return Err(ProtocolError::OutOfRange);
                }
                return Ok(Work::ReadBlocks { id, view, blocks: first..end, detail: ReadMode::Versions });
            }
            Request::Verify { id, view, from } => (id, ReadQuery::Verify { view, from }),
            Request::Allocated { id, view, from, end } => {
                (id, ReadQuery::Allocated { view, from, end: BlockIndex(end.0.min(self.blocks)) })
            }
            Request::Changed { id, view, since, after, upto, from } => {
                (id, ReadQuery::Changed { view, since, after, upto, from })
            }
            Request::GetBookmark { id } => (id, ReadQuery::Bookmark),
            Request::Voided { id, from } => (id, ReadQuery::Voided { from }),
            Request::NextWrite { id, after } => (id, ReadQuery::NextWrite { after }),
            Request::Inspect { id, view, block } => {
                self.check_range(block, 1)?;
                (id, ReadQuery::Inspect { view, block })
            }
            _ => return Err(ProtocolError::Twice),
        };
        Ok(Work::Read { id, reading })
    }

    /// Returns whether a request lies within the cached volume size. If not, the caller reloads the owner's attachment,
    /// which includes the current size, before handling the request.
    pub fn fits_known_size(&self, request: &Request) -> bool {
        let (first, count) = match request {
            Request::Write { first, count, .. }
            | Request::Read { first, count, .. }
            | Request::Fetch { first, count, .. }
            | Request::Extend { first, count, .. } => (first, *count),
            Request::Copy { runs, .. } => {
                return runs.iter().all(|run| run.end().is_some_and(|end| end.0 <= self.blocks));
            }
            Request::Inspect { block, .. } => (block, 1),
            Request::Changed { .. }
            | Request::Allocated { .. }
            | Request::Verify { .. }
            | Request::CopyDamaged { .. }
            | Request::Begin { .. } => {
                // Always reload the attachment for these rare requests, instead of checking their range.
                return false;
            }
            _ => return true,
        };
        first.0.checked_add(u64::from(count)).is_none_or(|end| end <= self.blocks)
    }

    fn check_range(&self, first: BlockIndex, count: u32) -> Result<BlockIndex, ProtocolError> {
        match first.0.checked_add(u64::from(count)) {
            Some(end) if count > 0 && end <= self.blocks => Ok(BlockIndex(end)),
            _ => Err(ProtocolError::OutOfRange),
        }
    }

    /// Validates a write request's block range, checksums and data, and returns its blocks. Returns `None` for a write
    /// of zeros.
    fn check_content(
        &self,
        first: BlockIndex,
        count: u32,
        checksums: Checksums,
        data: Bytes,
    ) -> Result<Option<HashedBlocks>, ProtocolError> {
        self.check_range(first, count)?;
        if checksums.is_empty() && data.is_empty() {
            return if count <= ZERO_BLOCKS_MAX { Ok(None) } else { Err(ProtocolError::OutOfRange) };
        }
        if checksums.len() != count as usize {
            return Err(ProtocolError::WrongData);
        }
        HashedBlocks::hashed(data, checksums).map(Some).ok_or(ProtocolError::WrongData)
    }

    /// Validates the block runs that a resync copies to this replica, and gives each run its slice of `data` and
    /// `checksums`.
    fn check_runs(
        &self,
        runs: &[WireRun],
        checksums: &Checksums,
        data: &Bytes,
    ) -> Result<Vec<CopiedRun>, ProtocolError> {
        let (mut blocks, mut hashed) = (0, 0);
        let mut copied = Vec::new();
        for run in runs {
            self.check_range(run.first, run.count)?;
            blocks += run.count as usize;
            if blocks > FETCH_BLOCKS_MAX {
                return Err(ProtocolError::OutOfRange);
            }
            let content = if run.zero {
                None
            } else {
                let end = hashed + run.count as usize;
                if end > checksums.len() || end * BLOCK_BYTES > data.len() {
                    return Err(ProtocolError::WrongData);
                }
                let data = data.slice(hashed * BLOCK_BYTES..end * BLOCK_BYTES);
                let content = HashedBlocks::hashed(data, checksums.part(hashed..end));
                hashed = end;
                Some(content.ok_or(ProtocolError::WrongData)?)
            };
            let version = stored_version(run.version);
            copied.push(CopiedRun { first: run.first, count: run.count, version, content });
        }
        if hashed != checksums.len() || hashed * BLOCK_BYTES != data.len() {
            return Err(ProtocolError::WrongData);
        }
        Ok(copied)
    }

    /// Executes a read-only request other than a block read. Blocks on I/O.
    pub fn read(&self, reader: &Reader, reading: ReadQuery) -> (Answer, Bytes) {
        let result =
            match reading {
                ReadQuery::NextWrite { after } => self.read_next_write(reader, after),
                ReadQuery::Bookmark => {
                    Ok((Answer::Bookmark(reader.position(self.volume).0.progress), Bytes::new()))
                }
                ReadQuery::Verify { view, from } => self.verify(reader, view, from),
                ReadQuery::Inspect { view, block } => self.inspect(reader, view, block),
                ReadQuery::Allocated { view, from, end } => {
                    Ok(self.listed(reader, reader.allocated(self.volume, view, from..end, CHANGED_MAX)))
                }
                ReadQuery::Changed { view, since, after, upto, from } => {
                    let written = Sequence(after.0.saturating_add(1))..=upto;
                    let range = from..BlockIndex(self.blocks);
                    let changes = Changes { view, since, written, range, limit: CHANGED_MAX };
                    Ok(self.listed(reader, reader.changed(self.volume, &changes)))
                }
                ReadQuery::Voided { from } => Ok(self
                    .listed(reader, reader.voided(self.volume, from..BlockIndex(self.blocks), CHANGED_MAX))),
            };
        match result {
            Err(refused) => (of_refusal(refused), Bytes::new()),
            Ok(answer) => answer,
        }
    }

    /// Reads blocks asynchronously and calls `done`, either inline or on a disk thread. `done` must not block that
    /// thread by building the response.
    pub fn read_async(
        &self,
        reader: &Reader,
        view: View,
        (blocks, detail): (Range<BlockIndex>, ReadMode),
        done: impl FnOnce(BlocksRead) + Send + 'static,
    ) {
        let (owner, first, of) = (*self, blocks.start, reader.clone());
        reader.read_async(self.volume, self.session.epoch, view, (blocks, detail), move |found| {
            done(BlocksRead { owner, reader: of, first, detail, found });
        });
    }

    fn read_next_write(&self, reader: &Reader, after: Sequence) -> Result<(Answer, Bytes), WriteRefused> {
        Ok(match reader.next_write(self.volume, self.session.epoch, after)? {
            Ok(Some((write, data))) => {
                let (tail, first, count) = (write.tail, write.first, write.count);
                let answer = match write.payload {
                    WritePayload::Op(op) => Answer::Op { tail, op },
                    WritePayload::Data { .. } | WritePayload::Zeros => {
                        Answer::Write { tail, first, count, zero: data.is_none() }
                    }
                };
                (answer, data.unwrap_or_default())
            }
            Ok(None) => {
                let cause = format!("the write after {after} is not among the retained recent writes");
                (Answer::Failed { cause }, Bytes::new())
            }
            Err(error) => self.damaged(reader, &error),
        })
    }

    fn verify(&self, reader: &Reader, view: View, from: BlockIndex) -> Result<(Answer, Bytes), WriteRefused> {
        let range = from..BlockIndex(self.blocks);
        Ok(match reader.verify(self.volume, self.session.epoch, view, range, VERIFY_MAX)? {
            Ok(ScrubResult { checked, damaged, next }) => {
                (Answer::Verified { checked, damaged, next }, Bytes::new())
            }
            Err(error) => self.damaged(reader, &error),
        })
    }

    fn inspect(
        &self,
        reader: &Reader,
        view: View,
        block: BlockIndex,
    ) -> Result<(Answer, Bytes), WriteRefused> {
        Ok(match reader.inspect(self.volume, self.session.epoch, view, block)? {
            Ok((BlockVersion { epoch, sequence }, checksum)) => {
                (Answer::Inspected { version: WireVersion { epoch, sequence }, checksum }, Bytes::new())
            }
            Err(error) => self.damaged(reader, &error),
        })
    }

    fn listed(&self, reader: &Reader, blocks: io::Result<Vec<BlockIndex>>) -> (Answer, Bytes) {
        match blocks {
            Ok(blocks) => (of_blocks(blocks), Bytes::new()),
            Err(error) => self.damaged(reader, &error),
        }
    }

    fn damaged(&self, reader: &Reader, error: &io::Error) -> (Answer, Bytes) {
        tracing::error!(%error, volume = %self.volume, "a block of this replica is damaged");
        // If the whole replica is lost rather than one block, tell the volume owner now, without waiting for its next
        // write.
        let is_lost = reader.is_lost(self.volume);
        (if is_lost { Answer::Broken } else { Answer::Damaged }, Bytes::new())
    }
}

/// Blocks that a replica has read for the volume's owner, and whose checksums have not been verified yet.
pub struct BlocksRead {
    owner: Owner,
    reader: Reader,
    first: BlockIndex,
    detail: ReadMode,
    found: ReadOutcome,
}

impl BlocksRead {
    /// Verifies the checksums of the blocks that were read, and builds the response to the read request.
    pub fn answer(self) -> (Answer, Bytes) {
        match self.found.verified() {
            Ok(Ok(Blocks { data, .. })) if self.detail != ReadMode::Versions => (Answer::Data, data),
            Ok(Ok(blocks)) => of_versions(self.first, blocks),
            Ok(Err(error)) => self.owner.damaged(&self.reader, &error),
            Err(refused) => (of_refusal(refused), Bytes::new()),
        }
    }
}

/// Converts a block version from the wire protocol to its stored form. Epoch 0 becomes 1, because a block map can't
/// hold epoch 0. Older releases send it for the inherited blocks of a clone whose first epoch they have forgotten.
fn stored_version(WireVersion { epoch, sequence }: WireVersion) -> BlockVersion {
    BlockVersion { epoch: epoch.max(Epoch(1)), sequence }
}

/// Builds a fetch response: merges adjacent blocks of the same version into runs, and omits the data of zero runs.
fn of_versions(first: BlockIndex, Blocks { data, versions }: Blocks) -> (Answer, Bytes) {
    let mut runs = Vec::<WireRun>::new();
    for (block, (BlockVersion { epoch, sequence }, zero)) in (first.0..).zip(versions) {
        let version = WireVersion { epoch, sequence };
        match runs.last_mut() {
            Some(run) if run.version == version && run.zero == zero => run.count += 1,
            _ => runs.push(WireRun { first: BlockIndex(block), count: 1, version, zero }),
        }
    }
    if runs.iter().all(|run| !run.zero) {
        return (Answer::Runs(runs), data);
    }
    let mut kept = BytesMut::with_capacity(data.len());
    for run in runs.iter().filter(|run| !run.zero) {
        let at = (run.first.0 - first.0) as usize * BLOCK_BYTES;
        kept.extend_from_slice(&data[at..at + run.data_bytes()]);
    }
    (Answer::Runs(runs), kept.freeze())
}

fn of_blocks(blocks: Vec<BlockIndex>) -> Answer {
    let full = blocks.len() == CHANGED_MAX;
    Answer::Blocks { blocks, full }
}

fn of_refusal(refused: WriteRefused) -> Answer {
    match refused {
        WriteRefused::Fenced { promised } => Answer::Fenced { promised },
        WriteRefused::Superseded | WriteRefused::Gap { .. } => Answer::Broken,
        WriteRefused::TooManySnapshots => Answer::Failed { cause: refused.to_string() },
    }
}

/// Converts the result of a store operation into its response.
pub fn of_result(done: Result<(), OpError>) -> Answer {
    match done {
        Ok(()) => Answer::Done,
        Err(OpError::Refused(refused)) => of_refusal(refused),
        Err(error) => Answer::Failed { cause: error.to_string() },
    }
}

/// Converts a replica's write progress into the response for the volume's owner, or into a refusal if the owner's
/// session has ended.
pub fn of_mark(mark: Watermark) -> Response {
    match mark.refused {
        Some(Refused::Fenced { promised }) => Response::Fenced { promised },
        Some(Refused::Broken) => Response::Broken,
        None => Response::Watermark { written: mark.written, durable: mark.durable, full: mark.full },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Replica;

    fn version(sequence: u64) -> BlockVersion {
        BlockVersion { epoch: Epoch(1), sequence: Sequence(sequence) }
    }

    fn run(first: u64, count: u32, sequence: u64, zero: bool) -> WireRun {
        let version = WireVersion { epoch: Epoch(1), sequence: Sequence(sequence) };
        WireRun { first: BlockIndex(first), count, version, zero }
    }

    fn blocks(fills: &[u8]) -> Bytes {
        fills.iter().flat_map(|fill| vec![*fill; BLOCK_BYTES]).collect::<Vec<_>>().into()
    }

    #[test]
    fn neighbours_of_one_version_go_together_and_zeros_without_data() {
        let versions = [(4, false), (4, false), (9, false), (3, true), (3, true), (9, false)];
        let versions = versions.map(|(sequence, zero)| (version(sequence), zero)).to_vec();
        let (answer, data) =
            of_versions(BlockIndex(7), Blocks { data: blocks(&[1, 2, 3, 0, 0, 4]), versions });
        let Answer::Runs(runs) = answer else { panic!("{answer:?}") };
        let expected = [run(7, 2, 4, false), run(9, 1, 9, false), run(10, 2, 3, true), run(12, 1, 9, false)];
        assert_eq!((&runs[..], &data), (&expected[..], &blocks(&[1, 2, 3, 4])));
    }

    #[test]
    fn zeros_and_proposals_beyond_what_an_owner_may_ask_for_are_refused() {
        let (volume, epoch) = (VolumeId(1), Epoch(3));
        let mut replica = Replica::default();
        replica.promise(epoch);
        let owner = Owner { volume, session: replica.attach(), blocks: 1 << 34 };
        let zeros = |count| {
            let (sequence, first, checksums) = (Sequence(1), BlockIndex(0), Checksums::default());
            owner.plan(Request::Write { sequence, first, count, checksums }, Bytes::new()).map(drop)
        };
        assert_eq!(zeros(ZERO_BLOCKS_MAX), Ok(()));
        assert_eq!(zeros(u32::MAX), Err(ProtocolError::OutOfRange), "an entry in the map for each block");
        let propose = |volume, epoch| {
            let proposal = VolumeProposal::RecordStart { volume, epoch, start: Sequence(1) };
            owner.plan(Request::Propose { id: RequestId(1), proposal }, Bytes::new()).map(drop)
        };
        assert_eq!(propose(volume, epoch), Ok(()));
        for (volume, epoch) in [(VolumeId(2), epoch), (volume, Epoch(4)), (volume, Epoch::MAX)] {
            assert_eq!(propose(volume, epoch), Err(ProtocolError::ForeignProposal));
        }
    }

    #[test]
    fn a_copy_is_taken_whole_or_not_at_all() {
        let volume = VolumeId(1);
        let mut replica = Replica::default();
        replica.promise(Epoch(1));
        let owner = Owner { volume, session: replica.attach(), blocks: 100 };
        let plan = |runs: &[WireRun], hashed: &[u8], data: &[u8]| {
            let checksums = HashedBlocks::new(volume, BlockIndex(0), blocks(hashed)).checksums().clone();
            owner.plan(Request::Copy { id: RequestId(1), runs: runs.to_vec(), checksums }, blocks(data))
        };
        let runs = [run(7, 1, 4, false), run(20, 3, 2, true), run(9, 2, 5, false)];
        let Ok(Work::Op { kind: OpKind::Copy { runs: copied }, .. }) = plan(&runs, &[1, 2, 3], &[1, 2, 3])
        else {
            panic!("it is refused")
        };
        let data = copied.iter().map(|run| run.content.as_ref().map(|content| content.data().clone()));
        assert_eq!(data.collect::<Vec<_>>(), [Some(blocks(&[1])), None, Some(blocks(&[2, 3]))]);
        assert_eq!(copied.iter().map(|run| run.version.sequence.0).collect::<Vec<_>>(), [4, 2, 5]);
        for (hashed, data) in [(&[1, 2][..], &[1, 2, 3][..]), (&[1, 2, 3], &[1, 2]), (&[1; 4], &[1; 4])] {
            let refused = plan(&runs, hashed, data);
            assert!(matches!(refused, Err(ProtocolError::WrongData)), "{refused:?}");
        }
        for run in [run(99, 2, 4, true), run(0, 17, 4, true), run(u64::MAX, 1, 4, true), run(3, 0, 4, true)] {
            let refused = plan(&[run], &[], &[]);
            assert!(matches!(refused, Err(ProtocolError::OutOfRange)), "{refused:?}");
        }
    }
}
