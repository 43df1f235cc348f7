//! The store's write engine, which has no thread of its own: it turns operations into log batches and completes their
//! waiters.
//!
//! ```text
//!  gather(op) ──▶ checked by `Replica`, added to the batch ──▶ commit: append, sync if asked, index, complete ──▶ upkeep
//!  attach     ──▶ commit the pending batch, promise the epoch durably, new session
//! ```
//! Invariants: a request is completed only after its record is in the log. Operations gathered before an attach are in
//! the log before the attach is answered. After any error other than `NoSpace` the engine must not be used again.

use super::admission::{Admission, write_class};
use super::catalog::Catalog;
use super::checkpoint::{CheckpointError, Checkpoints};
use super::clone::resync::Clones;
use super::op::{Attached, CopiedRun, Op, OpCompletion, OpError, OpKind, Refused, Watermark};
use super::pending_batch::PendingBatch;
use super::promise::Promises;
use super::read::reader::Reader;
use super::space::SpaceWatch;
use super::state::{Replica, WriteRefused};
use super::upkeep_state::{GcState, ScanSchedule, UpkeepBudget};
use crate::limits::SNAPSHOTS_HELD_MAX;
use crate::log::format::{BATCH_BLOCKS_MAX, BATCH_RECORDS_MAX};
use crate::log::{
    AppendedBatch, Disk, Location, LogEnd, LogError, LogWriter, Record, RecordKind, ReplayedRecord,
    SegmentId, Survives, WriteClass,
};
use crate::map::TreeId;
use crate::safety::Rule;
use crate::types::{ReplicaHistory, Tail, VolumeOp};
use crate::wire::{DATA_BYTES_MAX, FETCH_BLOCKS_MAX};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, SnapshotId, VolumeId};

/// Maximum number of blocks in one operation.
pub(super) const OP_BLOCKS_MAX: usize = DATA_BYTES_MAX / BLOCK_BYTES;

/// Default size of the map page cache: 256 MiB including bookkeeping, independent of the volumes.
pub const MAP_PAGES_MAX: usize = 60_000;

/// Maximum total number of blocks that one log batch may discard. Tombstones for this many blocks dirty 8 MiB of block
/// map pages, plus one or two pages per discard request.
const BATCH_DISCARD_BLOCKS_MAX: u64 = 1 << 18;

const _: () = assert!(OP_BLOCKS_MAX <= BATCH_BLOCKS_MAX);

/// The write engine of a store. `T` identifies the waiter of an operation.
pub struct Engine<T> {
    pub(super) log: LogWriter,
    promises: Promises,
    pub(super) checkpoints: Checkpoints,
    pub(super) reader: Reader,
    gathered: PendingBatch<T>,
    pub(super) space: SpaceWatch,
    pub(super) admission: Admission,
    /// All log segments on disk, except those queued for removal.
    pub(super) segments: BTreeSet<SegmentId>,
    /// Log segments queued for removal. They hold no live data and aren't needed for crash recovery.
    pub(super) dead_segments: VecDeque<SegmentId>,
    pub(super) gc: GcState,
    /// The log segment in which the last checkpoint ended, or `None` if there is no checkpoint.
    pub(super) checkpointed_at: Option<SegmentId>,
    pub(super) scans: ScanSchedule,
    pub(super) clones: Clones,
    /// While a checkpoint is due, the number of background steps left for writing dirty map pages ahead of it.
    pub(super) writeback_steps_left: Option<usize>,
}

impl<T> Engine<T> {
    /// Loads the last checkpoint and replays the log after it.
    ///
    /// # Errors
    /// Fails if the log, the promises or the checkpoint can't be read.
    pub fn open(
        disk: Arc<dyn Disk>,
        promises: Promises,
        checkpoints: Checkpoints,
    ) -> Result<Self, OpenError> {
        let loaded = checkpoints.load(MAP_PAGES_MAX)?;
        let (from, next_segment, catalog, journals) = match loaded {
            Some(loaded) => (loaded.end, loaded.next_segment, loaded.catalog, loaded.journals),
            None => (LogEnd::BEGIN, 1, Catalog::new(MAP_PAGES_MAX), Vec::new()),
        };
        let checkpointed_at = from.segment;
        let reader = Reader::new(catalog, disk.clone());
        let mut must_save = reader.change(Catalog::invalidate_entangled);
        must_save |= reader.read_journals(journals);
        let (found, suspects) = reader.replay_log(from)?;
        for damage in &found.damage {
            tracing::error!(%damage, "the log is damaged; its replicas will be resynced from that point");
        }
        reader.change(|catalog| catalog.merged.begin(TreeId::before_merged(found.end.lsn)));
        for (volume, epoch) in promises.load().map_err(OpenError::Promises)? {
            match epoch {
                Some(epoch) => reader.change(|catalog| catalog.volume(volume).replica.promise(epoch)),
                None => {
                    tracing::error!(%volume, "the file with the promised epoch is damaged; the replica needs a full resync");
                    must_save = true;
                    reader.change(|catalog| {
                        catalog.volume(volume);
                        catalog.invalidate(volume);
                    });
                }
            }
        }
        // Mark the replicas that a gap in the log may have affected as untrusted. This must follow loading the promised
        // epochs, which also reveals volumes whose log records were all lost in the gap.
        must_save |= suspects.is_some();
        if let Some(suspects) = suspects {
            reader.change(|catalog| catalog.distrust(&suspects));
        }
        let segments = disk.list().map_err(LogError::List)?.into_iter().collect();
        let log = LogWriter::new(disk, found.end, found.next_segment.max(next_segment));
        let mut engine = Self {
            log,
            promises,
            checkpoints,
            reader,
            gathered: PendingBatch::default(),
            space: SpaceWatch::default(),
            admission: Admission::default(),
            segments,
            dead_segments: VecDeque::new(),
            gc: GcState::default(),
            checkpointed_at,
            scans: ScanSchedule::default(),
            clones: Clones::default(),
            writeback_steps_left: None,
        };
        engine.gc.victims_left = engine.segments.len();
        engine.gc.empty.clone_from(&engine.segments);
        engine.account_segments();
        engine.space.measure(engine.reader.disk());
        if must_save {
            // Checkpoint the replicas that were invalidated while opening, before any new epoch is promised or write
            // accepted.
            engine.checkpoint()?;
        }
        Ok(engine)
    }

    /// Returns the handle through which other threads read the store while the engine runs.
    #[must_use]
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Whether another operation fits into the pending batch.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.gathered.blocks + OP_BLOCKS_MAX <= BATCH_BLOCKS_MAX
            && self.gathered.discarded < BATCH_DISCARD_BLOCKS_MAX
            && self.gathered.records.len() + FETCH_BLOCKS_MAX <= BATCH_RECORDS_MAX
    }

    /// Validates an operation and adds its records to the pending batch. Operations other than writes, copies and
    /// flushes must not mix with their neighbours, so each gets a batch of its own.
    ///
    /// # Errors
    /// Fails if the log can't be written.
    pub fn gather(&mut self, op: Op<T>, tell: &mut impl FnMut(T, OpCompletion)) -> Result<(), LogError> {
        let Op { volume, session, kind, waiter } = op;
        let is_alone = !matches!(kind, OpKind::Write { .. } | OpKind::Flush | OpKind::Copy { .. });
        // On a full disk, give each discard a batch of its own, because a batch that contains any data is refused as a
        // whole.
        let is_alone = is_alone || (self.is_full() && matches!(kind, OpKind::Write { content: None, .. }));
        if is_alone || !self.has_capacity() {
            self.commit(tell)?;
        }
        let mut replica = self.replica(volume);
        if let Some(tail) = self.gathered.tails.get(&volume) {
            replica.wrote(*tail);
        }
        let allowed = match &kind {
            OpKind::Write { tail, .. } | OpKind::Op { tail, .. } => {
                replica.check_write(session, tail.sequence)
            }
            _ => replica.check(session),
        };
        let allowed = allowed.and_then(|()| self.check_snapshots(volume, &kind));
        if let Err(refused) = allowed.and_then(|()| self.check_unverified(volume, replica, &kind)) {
            tell(waiter, refusal(&kind, refused));
            return Ok(());
        }
        if self.is_full() && matches!(kind, OpKind::Copy { .. } | OpKind::CopyDamaged { .. }) {
            // On a full disk, refuse resync data: the remaining space is reserved for the guests' writes in flight.
            tell(waiter, OpCompletion::Done(Err(OpError::NoSpace)));
            return Ok(());
        }
        let starts_empty = kind.starts_empty();
        match self.compare_with_base(volume, kind)? {
            Ok(kind) => self.take(volume, kind, waiter),
            Err(error) => tell(waiter, OpCompletion::Done(Err(error))),
        }
        if is_alone {
            self.commit(tell)?;
        }
        if starts_empty { self.start_on_relative(volume) } else { Ok(()) }
    }

    /// Refuses an operation that would exceed the volume's snapshot limit.
    fn check_snapshots(&self, volume: VolumeId, kind: &OpKind) -> Result<(), WriteRefused> {
        let makes_one =
            matches!(kind, OpKind::Freeze { .. } | OpKind::Op { op: VolumeOp::Snapshot { .. }, .. });
        let count =
            |catalog: &Catalog| catalog.volumes.get(&volume).map_or(0, |volume| volume.snapshots.len());
        if makes_one && self.reader.look(count) >= SNAPSHOTS_HELD_MAX {
            return Err(WriteRefused::TooManySnapshots);
        }
        Ok(())
    }

    fn take(&mut self, volume: VolumeId, kind: OpKind, waiter: T) {
        let fresh = || self.reader.change(Catalog::fresh_tree);
        match kind {
            OpKind::Write { tail, first, count, content } => {
                self.gathered.tails.insert(volume, tail);
                self.gathered.push(
                    volume,
                    tail,
                    first..BlockIndex(first.0 + u64::from(count)),
                    content,
                    false,
                );
                self.gathered.marks.push((volume, waiter));
            }
            OpKind::Op { tail, op } => {
                let sync = self.gathered.sync;
                self.gathered.record(volume, tail, RecordKind::Op(op), fresh());
                // Sync immediately: the owner waits for the volume operation to be durable but sends no flush.
                self.gathered.sync = sync || Rule::SnapshotIsDurable.holds();
                self.gathered.marks.push((volume, waiter));
            }
            OpKind::Flush => {
                self.gathered.sync = true;
                self.gathered.marks.push((volume, waiter));
            }
            OpKind::Copy { runs } => {
                for CopiedRun { first, count, version, content } in runs {
                    let tail = Tail { epoch: version.epoch, sequence: version.sequence };
                    let blocks = first..BlockIndex(first.0 + u64::from(count));
                    self.gathered.push(volume, tail, blocks, content, true);
                }
                self.gathered.dones.push(waiter);
            }
            OpKind::CopyDamaged { block, version, checksum } => {
                self.gathered.records.push(Record::damaged(volume, block, version, checksum));
                self.gathered.data.push(vec![0; BLOCK_BYTES].into());
                self.gathered.blocks += 1;
                self.gathered.dones.push(waiter);
            }
            OpKind::Repair { first, data } => {
                self.repair(volume, first, &data);
                self.gathered.dones.push(waiter);
            }
            OpKind::Begin { last } => {
                self.reader.change(|catalog| catalog.volume(volume).replica.begin(last));
                self.gathered.dones.push(waiter);
            }
            OpKind::Truncate { cut } => {
                self.gathered.mark(volume, cut, RecordKind::Truncate, fresh(), waiter)
            }
            OpKind::Rebase { parent, begun } => {
                let kind = RecordKind::Rebase { parent, begun };
                self.gathered.mark(volume, Tail::default(), kind, fresh(), waiter);
            }
            OpKind::Freeze { snapshot, tail } => {
                self.gathered.mark(volume, tail, RecordKind::Freeze { snapshot }, fresh(), waiter);
            }
            OpKind::Forget { snapshot } => {
                let kind = RecordKind::Forget { snapshot };
                self.gathered.mark(volume, Tail::default(), kind, TreeId(0), waiter);
            }
            OpKind::Bookmark { bookmark, written } => {
                self.gathered
                    .records
                    .extend(self.reader.look(|it| it.bookmark_record(volume, bookmark, written)));
                self.gathered.dones.push(waiter);
            }
            OpKind::Resume { upto } => {
                self.gathered.mark(volume, upto, RecordKind::Resume, TreeId(0), waiter)
            }
            OpKind::Complete { tail } => {
                self.gathered.mark(volume, tail, RecordKind::Complete, TreeId(0), waiter);
            }
        }
    }

    /// Adds records that replace corrupt blocks with the intact content in `data`.
    fn repair(&mut self, volume: VolumeId, first: BlockIndex, data: &Bytes) {
        for (at, block) in (0..data.len()).step_by(BLOCK_BYTES).zip(first.0..) {
            let content = data.slice(at..at + BLOCK_BYTES);
            for found in self.reader.repair_records(volume, BlockIndex(block), &content) {
                self.gathered.blocks += 1;
                self.gathered.records.push(found);
                self.gathered.data.push(content.clone());
                self.gathered.sync = true;
                self.reader.count_repair();
            }
        }
    }

    /// Attaches a volume's owner and promises it `epoch`, which fences the owners of older epochs. `history` is what
    /// the pool knows about this replica.
    ///
    /// # Errors
    /// The outer error means that the log can't be written. The inner error means that a newer epoch was promised, or
    /// that the promise can't be made durable.
    pub fn attach(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        history: ReplicaHistory,
        tell: &mut impl FnMut(T, OpCompletion),
    ) -> Result<Result<Attached, OpError>, LogError> {
        if Rule::PromiseIsABarrier.holds() {
            self.commit(tell)?;
        }
        self.space.poll_now(self.reader.disk());
        self.watch_headroom();
        let is_new = match self.replica(volume).check_attach(epoch) {
            Err(refused) => return Ok(Err(refused.into())),
            Ok(is_new) => is_new,
        };
        if let Err(error) = self.prepare_clone(volume, history)? {
            return Ok(Err(error));
        }
        let is_lost = history != ReplicaHistory::Blank
            && self.reader.look(|catalog| !catalog.volumes.contains_key(&volume))
            && Rule::LostIsNotEmpty.holds();
        if is_lost {
            // Record that the replica's data is lost before accepting the owner's epoch. An accepted epoch alone would
            // make the replica look like a volume that was never written.
            match self.record_loss(volume) {
                Err(LogError::NoSpace) => return Ok(Err(OpError::NoSpace)),
                written => written?,
            }
        }
        if history == ReplicaHistory::ChosenIncomplete && self.replica(volume).is_incomplete() {
            match self.force_complete(volume) {
                Err(LogError::NoSpace) => return Ok(Err(OpError::NoSpace)),
                written => written?,
            }
        }
        if is_new && let Err(error) = self.with_reserve(|| self.promises.save(volume, epoch)) {
            return Ok(Err(OpError::Failed { cause: error.to_string() }));
        }
        let full = self.is_full();
        Ok(Ok(self.reader.change(|catalog| {
            let replica = &mut catalog.volume(volume).replica;
            let before = replica.promised();
            replica.promise(epoch);
            let (tail, incomplete, session) = (replica.tail(), replica.is_incomplete(), replica.attach());
            Attached { session, tail, incomplete, full, before, lineage: catalog.lineage(volume) }
        })))
    }

    /// Marks an incomplete replica as complete, when no source is left to finish its resync and an operator has
    /// accepted the data loss. A replica that has received nothing is left unchanged, since it would become an empty
    /// volume. The replica's write position is advanced to at least its newest block, because later resyncs from it
    /// copy only the writes up to that position.
    fn force_complete(&mut self, volume: VolumeId) -> Result<(), LogError> {
        // Scan the replica's block map for its most recently written block. This scan stalls the I/O of all guests on
        // the host.
        let found =
            self.reader.describe(volume).and_then(|copy| Ok((copy, self.reader.newest_block(volume)?)));
        let (copy, newest) = match found {
            Ok((Some(copy), newest)) => (copy, newest),
            Ok((None, _)) => return Ok(()),
            Err(error) => {
                tracing::error!(%error, %volume, "the incomplete replica can't be used: its map can't be read");
                return Ok(());
            }
        };
        tracing::warn!(%volume, "an operator has chosen an incomplete replica; it now counts as complete");
        let Tail { epoch, sequence } = self.replica(volume).last_write();
        // Take the highest known sequence, including the start of the top layer: a revert may be newer than the last
        // write.
        let lineage = self.reader.lineage(volume);
        let (layer, first, count, sequence) =
            (TreeId(0), BlockIndex(0), 0, sequence.max(newest).max(lineage.begun));
        let record = |kind| Record { volume, layer, epoch, sequence, first, count, kind };
        // Drop the snapshots that were taken while the replica was missing blocks, because they will never be complete.
        let is_whole = |id: SnapshotId| copy.lineage.snapshots.iter().any(|whole| whole.snapshot == id);
        let snapshots = lineage.snapshots.into_iter().map(|info| info.snapshot);
        let partial = snapshots.filter(|id| !is_whole(*id)).map(|snapshot| RecordKind::Forget { snapshot });
        let records: Vec<Record> = partial.chain([RecordKind::Complete]).map(record).collect();
        let written = self.append(records.clone(), &[], WriteClass::Unrestricted, Survives::Power)?;
        self.index(records, written.data);
        // Also mark the replica as usable in the catalog, because the `Complete` record doesn't undo an invalidation.
        // The mark survives a restart, which starts from a checkpoint later than the corruption.
        self.reader.change(|catalog| catalog.volume(volume).replica.accept());
        Ok(())
    }

    /// Logs that the store has lost a volume's data, by appending a truncation to sequence 0. The replica then needs a
    /// full resync.
    fn record_loss(&mut self, volume: VolumeId) -> Result<(), LogError> {
        tracing::error!(
            %volume,
            "the store has no data for a volume that was in sync here: its disk was replaced, emptied or is not mounted"
        );
        let layer = self.reader.change(Catalog::fresh_tree);
        let Tail { epoch, sequence } = Tail::default();
        let (first, count, kind) = (BlockIndex(0), 0, RecordKind::Truncate);
        let records = vec![Record { volume, layer, epoch, sequence, first, count, kind }];
        let written = self.append(records.clone(), &[], WriteClass::Unrestricted, Survives::Power)?;
        self.index(records, written.data);
        Ok(())
    }

    /// Deletes a volume's replica.
    ///
    /// # Errors
    /// Fails if the log can't be written. Lack of space for the deletion record is reported to the waiter instead.
    pub fn delete(
        &mut self,
        volume: VolumeId,
        waiter: T,
        tell: &mut impl FnMut(T, OpCompletion),
    ) -> Result<(), LogError> {
        self.commit(tell)?;
        self.clones.forget(volume);
        self.gathered.mark(volume, Tail::default(), RecordKind::Delete, TreeId(0), waiter);
        self.commit(tell)?;
        let is_gone = self.reader.look(|catalog| !catalog.volumes.contains_key(&volume));
        if is_gone && let Err(error) = self.promises.remove(volume) {
            // A warning suffices: the store removes the deleted volume's leftover promise file at its next start.
            tracing::warn!(%error, %volume, "the promise file of a deleted volume can't be removed");
        }
        Ok(())
    }

    /// Writes the pending batch to the log, reports its operations as complete through `tell`, and then does a portion
    /// of the store's background work.
    ///
    /// # Errors
    /// Fails if the log can't be written.
    pub fn commit(&mut self, tell: &mut impl FnMut(T, OpCompletion)) -> Result<(), LogError> {
        let share = self.write(tell)?;
        self.upkeep(share)
    }

    /// Writes the pending batch, syncs if requested, and completes its waiters. Returns the background work due
    /// afterwards.
    ///
    /// # Errors
    /// Fails if the log can't be written.
    pub(super) fn write(&mut self, tell: &mut impl FnMut(T, OpCompletion)) -> Result<UpkeepBudget, LogError> {
        self.space.poll(self.reader.disk());
        let PendingBatch { records, data, marks, dones, sync, blocks, .. } =
            std::mem::take(&mut self.gathered);
        let is_idle = records.is_empty() && marks.is_empty() && dones.is_empty();
        if !records.is_empty() {
            let parts: Vec<&[u8]> = data.iter().map(|part| &part[..]).collect();
            let room = write_class(&records);
            let survives = if sync { Survives::Power } else { Survives::Process };
            match self.append(records.clone(), &parts, room, survives) {
                Ok(written) => self.index(records, written.data),
                Err(LogError::NoSpace) => {
                    self.space.refused(self.reader.disk());
                    no_space(marks, dones, tell);
                    return Ok(UpkeepBudget { blocks: 0, is_idle: false });
                }
                Err(error) => return Err(error),
            }
        }
        if sync {
            self.sync()?;
        }
        self.watch_headroom();
        let full = self.is_full();
        for (volume, waiter) in marks {
            let (replica, durable) = self.reader.position(volume);
            let written = replica.last_write().sequence;
            // Refuse to acknowledge the writes if the replica was marked broken while the batch was applied.
            let refused = (replica.is_broken()).then_some(Refused::Broken);
            tell(waiter, OpCompletion::Mark(Watermark { written, durable, full, refused }));
        }
        dones.into_iter().for_each(|waiter| tell(waiter, OpCompletion::Done(Ok(()))));
        Ok(UpkeepBudget { blocks, is_idle })
    }

    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        self.log.sync()?;
        self.reader.change(Catalog::mark_durable);
        Ok(())
    }

    fn replica(&self, volume: VolumeId) -> Replica {
        self.reader.position(volume).0
    }

    pub(super) fn append(
        &mut self,
        records: Vec<Record>,
        data: &[&[u8]],
        room: WriteClass,
        survives: Survives,
    ) -> Result<AppendedBatch, LogError> {
        let blocks = data.iter().map(|part| (part.len() / BLOCK_BYTES) as u64).sum();
        if !self.admits(room, blocks) {
            return Err(LogError::NoSpace);
        }
        let written = self.log.append(records, data, room, survives);
        if self.log.segment().is_some_and(|segment| self.segments.insert(segment)) {
            self.gc.empty.extend(self.log.segment());
            self.space.measure(self.reader.disk());
        }
        written
    }

    pub(super) fn index(&mut self, records: Vec<Record>, first: Location) {
        self.reader.prepare(&records);
        self.reader.change(|catalog| {
            let mut location = first;
            for record in records {
                let data = location;
                let bytes = record.kind.checksums().len() * BLOCK_BYTES;
                location.offset += u32::try_from(bytes).expect("a batch is small");
                catalog.apply(self.reader.pages(), ReplayedRecord { record, data });
            }
        });
    }
}

/// The reason why a store can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The block store's log can't be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The files that record each volume's promised epoch can't be read.
    #[error("the promised epochs can't be read: {0}")]
    Promises(#[source] std::io::Error),
    /// The block store's checkpoint can't be read.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// Builds the result that tells the volume's owner that the replica refused an operation.
fn refusal(kind: &OpKind, refused: WriteRefused) -> OpCompletion {
    let is_marked = matches!(kind, OpKind::Write { .. } | OpKind::Op { .. } | OpKind::Flush);
    match refused {
        WriteRefused::Fenced { promised } if is_marked => OpCompletion::Mark(Watermark {
            refused: Some(Refused::Fenced { promised }),
            ..Watermark::default()
        }),
        WriteRefused::Superseded | WriteRefused::Gap { .. } | WriteRefused::TooManySnapshots if is_marked => {
            OpCompletion::Mark(Watermark { refused: Some(Refused::Broken), ..Watermark::default() })
        }
        refused => OpCompletion::Done(Err(refused.into())),
    }
}

/// Fails all operations of a batch that didn't fit on the disk. Each affected volume's write stream is reported as
/// broken, since accepting its later writes would leave a gap.
fn no_space<T>(marks: Vec<(VolumeId, T)>, dones: Vec<T>, tell: &mut impl FnMut(T, OpCompletion)) {
    let mark = Watermark { full: true, refused: Some(Refused::Broken), ..Watermark::default() };
    marks.into_iter().for_each(|(_, waiter)| tell(waiter, OpCompletion::Mark(mark)));
    dones.into_iter().for_each(|waiter| tell(waiter, OpCompletion::Done(Err(OpError::NoSpace))));
}
