//! Lets a new replica of a linked clone share blocks with related volumes in the same store.
//!
//! ```text
//!  attach ──the origin snapshot is here──▶ cloned again; the resync copies only the clone's own writes
//!     ├──── the origin is on its way ────▶ refused for now; the owner asks again
//!     └──▶ the resync starts from nothing ──a relative is here──▶ unverified ──Freeze, Complete──▶ verified
//! ```
//! The store sets up the sharing on its own, using the [`RelatedVolumes`] that the pool provides. The volume's owner
//! just runs an ordinary resync.
//!
//! Without the origin snapshot, no layer is known to equal the clone's initial content. The replica then starts on the
//! current content of a related volume, its *base*, and the owner sends every block. A block that equals the base's is
//! dropped, and every other block of the base is *masked* with zeros unless the clone has its own.
//!
//! Invariant: a block of a related volume is visible in the clone only if the clone's owner has sent the same content.
//! Until the whole base is matched or masked, the replica is *unverified*: it can't be read, and its resync starts over
//! after a restart.

use super::admission::write_class;
use super::catalog::Catalog;
use super::clone::resync::{Comparison, OriginWait};
use super::engine::Engine;
use super::layers::Layer;
use super::merged::Precision;
use super::op::{CopiedRun, OpError, OpKind};
use super::state::{Replica, WriteRefused};
use super::views::{Changes, ResolvedBlock};
use crate::limits::BLOCKS_MAX;
use crate::log::{LogError, Record, RecordKind, Survives, block_checksum};
use crate::map::{Content, TreeId};
use crate::safety::Rule;
use crate::types::{Origin, RelatedVolumes, Relative, ReplicaHistory, Tail, View, VolumeOp};
use std::ops::Range;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Epoch, Sequence, SnapshotId, VolumeId};

#[cfg(test)]
mod tests;

/// Version given to the blocks that a clone's replica inherits from its base or masks with zeros. It is the lowest
/// possible, so any block that a resync copies replaces them.
const INHERITED: Tail = Tail { epoch: Epoch(1), sequence: Sequence(1) };

/// Sentinel in `cloned_at` for a replica whose resync began as a clone of a local base layer. Real epochs are never 0.
const ON_BASE: Tail = Tail { epoch: Epoch(0), ..INHERITED };

/// Number of received block runs that a clone's resync buffers before it masks the base layer up to them. Runs arrive
/// only roughly in order. A run that arrives after more than this many later runs is stored, not shared with the base.
const RUNS_MAX: usize = if cfg!(test) { 4 } else { 1024 };

/// Number of base layer blocks that a resync lists and masks in one batch.
const MASK_BLOCKS: usize = 512;

/// Maximum number of a base's blocks (4 GiB) that one resync operation may mask in a clone, since all writes to the
/// store wait meanwhile. Beyond this, the clone is copied in full instead of sharing the base.
const MASKED_MAX: usize = if cfg!(test) { 4096 } else { 1 << 20 };

/// Cost added for each contiguous run of base volume blocks that a clone's replica must mask with zeros, counted in
/// blocks. Each run may dirty a block map page of its own.
const RUN_COST: usize = 64;

/// The result of one step of a replica operation. The outer error is fatal to the store; the inner error fails only
/// that operation.
type Outcome<R> = Result<Result<R, OpError>, LogError>;

impl OpKind {
    /// Whether the operation leaves the volume with an empty top layer that has no parent.
    pub(super) fn starts_empty(&self) -> bool {
        matches!(
            self,
            Self::Truncate { cut: Tail { sequence: Sequence(0), .. } } | Self::Rebase { parent: None, .. }
        )
    }
}

impl Catalog {
    /// Returns the layer that holds `snapshot` of volume `relative`, or its current content if `snapshot` is `None`.
    /// Returns `None` unless that layer is complete in this store and ends at write position `at`.
    fn base(&self, relative: VolumeId, snapshot: Option<SnapshotId>, at: Tail) -> Option<TreeId> {
        let volume = self.volumes.get(&relative)?;
        let held = volume.replica.tail();
        match snapshot {
            None => (!volume.replica.is_incomplete() && held == at).then_some(volume.top),
            Some(snapshot) => {
                let snapshot = volume.snapshots.get(&snapshot)?;
                (snapshot.tail == at && at.sequence <= held.sequence).then_some(snapshot.tree)
            }
        }
    }

    /// Returns whether neither `base` nor any of its ancestor layers is left over from a former replica of `clone` in
    /// this store. A new replica would mistake such layers for its own.
    fn is_foreign(&self, clone: VolumeId, base: TreeId) -> bool {
        self.layers.chain(base).all(|(_, layer)| layer.volume != clone)
    }

    fn has_origin(&self, clone: VolumeId, origin: &Origin) -> bool {
        let base = self.base(origin.volume, Some(origin.snapshot), origin.at);
        base.is_some_and(|base| self.is_foreign(clone, base))
    }

    /// Returns the last write position of the volume `relative`, provided that the resync of `clone` can share that
    /// volume's current blocks.
    fn position_of(&self, clone: VolumeId, relative: Relative) -> Option<Tail> {
        let volume = self.volumes.get(&relative.volume).filter(|it| self.is_foreign(clone, it.top))?;
        let is_settled = volume.snapshots.keys().next_back().copied() <= relative.newest_snapshot;
        (is_settled && !volume.replica.is_incomplete()).then(|| volume.replica.tail())
    }

    /// Applies [`RecordKind::Share`], which bases a replica on the related volume `relative`. The base must be a
    /// snapshot or the live content of that volume, because its lower layers may be in a different state when the log
    /// is replayed.
    pub(super) fn share(&mut self, record: &Record, relative: VolumeId, snapshot: Option<SnapshotId>) {
        let (id, at) = (record.volume, Tail { epoch: record.epoch, sequence: record.sequence });
        let top = self.volume(id).top;
        let base = self.base(relative, snapshot, at).filter(|_| relative != id);
        let (Some(base), Some(layer)) = (base, self.layers.get(top)) else { return self.invalidate(id) };
        if snapshot.is_none() {
            let next =
                Layer { volume: relative, parent: Some(base), begun: at.sequence, reset_at: Sequence(0) };
            self.layers.add(record.layer, next);
            self.volume(relative).top = record.layer;
        }
        self.layers.add(top, Layer { parent: Some(base), ..layer });
        self.volume(id).cloned_at = Some(ON_BASE);
        self.is_restructured = true;
    }

    /// Returns whether a replica is unwritten and sits on a base layer shared with another volume, so that reads could
    /// still return that volume's blocks.
    pub(super) fn is_unverified(&self, id: VolumeId) -> bool {
        self.volumes.get(&id).is_some_and(|volume| {
            volume.replica.tail().sequence == Sequence(0)
                && volume.cloned_at == Some(ON_BASE)
                && self.layers.chain(volume.top).any(|(_, layer)| layer.volume != id)
        })
    }

    /// Returns whether a volume is a clone whose own layers may contain voided blocks, i.e. writes that a resync has
    /// invalidated.
    fn has_inherited_voids(&self, id: VolumeId) -> bool {
        self.volumes.get(&id).filter(|volume| volume.cloned_at.is_some()).is_some_and(|volume| {
            let layers = self.since_snapshot(id, volume.top);
            layers.iter().any(|(tree, layer)| layer.volume == id && self.maps.voids.contains_key(tree))
        })
    }
}

impl<T> Engine<T> {
    /// Prepares a linked clone's empty replica for an attach: bases it on its origin snapshot, or makes it wait until
    /// this store has that origin.
    pub(super) fn prepare_clone(&mut self, volume: VolumeId, history: ReplicaHistory) -> Outcome<()> {
        let ReplicaHistory::LinkedClone(kin) = history else {
            self.clones.forget(volume);
            if history == ReplicaHistory::ChosenIncomplete && self.reader.look(|it| it.is_unverified(volume))
            {
                let cause = "the partial replica was still being compared with another volume".to_owned();
                return Ok(Err(OpError::Failed { cause }));
            }
            return Ok(Ok(()));
        };
        let kin = if Rule::ResyncKeepsSharing.holds() { kin } else { RelatedVolumes::default() };
        let (replica, origin) = self.reader.look(|catalog| {
            let replica = catalog.volumes.get(&volume).map(|volume| volume.replica);
            (replica, kin.origin.filter(|origin| catalog.has_origin(volume, origin)))
        });
        let clone = self.clones.all.entry(volume).or_default();
        (clone.kin, clone.comparison) = (kin, None);
        if replica.is_some_and(|replica| replica.tail().sequence > Sequence(0)) {
            clone.wait = OriginWait::default();
            return Ok(Ok(()));
        }
        if origin.is_none() && kin.is_awaited && clone.wait.keep_waiting(self.clones.copies) {
            return Ok(Err(OpError::AwaitsOrigin));
        }
        let mut steps = Vec::new();
        if origin.is_some() || replica.is_none() {
            // Truncate the replica first. Without the origin in this store, a clone's replica then needs a full resync,
            // because a clone is never empty.
            steps.push((Tail::default(), RecordKind::Truncate));
        }
        if let Some(Origin { volume: origin, snapshot, at, cloned_in, oldest_epoch }) = origin {
            let first_in = |epoch| Tail { epoch, sequence: Sequence(1) };
            let op = VolumeOp::Clone { origin, snapshot, at };
            steps.push((cloned_in.map_or(INHERITED, first_in), RecordKind::Op(op)));
            // Set the replica's position to an epoch that is in the volume's epoch history; the owner would distrust
            // any other.
            steps.push((first_in(cloned_in.unwrap_or(oldest_epoch)), RecordKind::Truncate));
        }
        self.write_steps(volume, steps)
    }

    /// After an operation that [starts empty](OpKind::starts_empty), makes a clone's replica share the blocks of its
    /// origin or of a related volume, if this store has one.
    pub(super) fn start_on_relative(&mut self, volume: VolumeId) -> Result<(), LogError> {
        let Some(clone) = self.clones.all.get_mut(&volume) else { return Ok(()) };
        clone.comparison = None;
        let (kin, is_too_different) = (clone.kin, clone.is_too_different);
        let step = self.reader.look(|catalog| {
            // Check that the replica really is empty, since the operation that should have emptied it may have failed.
            let own = catalog.volumes.get(&volume)?;
            let is_empty = own.replica.is_incomplete()
                && own.replica.tail().sequence == Sequence(0)
                && catalog.layers.get(own.top)?.parent.is_none();
            if !is_empty || is_too_different {
                return None;
            }
            if let Some(Origin { volume, snapshot, at, .. }) =
                kin.origin.filter(|it| catalog.has_origin(volume, it))
            {
                return Some((at, RecordKind::Share { relative: volume, snapshot: Some(snapshot) }));
            }
            let relative = kin.relative?;
            let share = RecordKind::Share { relative: relative.volume, snapshot: None };
            Some((catalog.position_of(volume, relative)?, share))
        });
        if let Some(step) = step
            && self.write_steps(volume, vec![step])?.is_ok()
        {
            *self.clones.comparison(volume) = Some(Comparison::default());
        }
        Ok(())
    }

    /// Rejects operations on a linked clone's replica that is not yet verified against its base. Allows only those that
    /// are part of the verification or that discard the base.
    pub(super) fn check_unverified(
        &self,
        volume: VolumeId,
        replica: Replica,
        kind: &OpKind,
    ) -> Result<(), WriteRefused> {
        if !replica.is_incomplete() || !self.reader.look(|catalog| catalog.is_unverified(volume)) {
            return Ok(());
        }
        let is_allowed = match kind {
            OpKind::Truncate { .. } | OpKind::Rebase { .. } => kind.starts_empty(),
            OpKind::Forget { .. } | OpKind::Bookmark { .. } => true,
            OpKind::Op { .. } | OpKind::Repair { .. } | OpKind::Resume { .. } => false,
            OpKind::Write { .. }
            | OpKind::Flush
            | OpKind::Copy { .. }
            | OpKind::CopyDamaged { .. }
            | OpKind::Begin { .. }
            | OpKind::Freeze { .. }
            | OpKind::Complete { .. } => self.clones.is_comparing(volume),
        };
        if is_allowed { Ok(()) } else { Err(WriteRefused::Superseded) }
    }

    /// Compares the blocks that a resync copies to a clone with the base that the clone shares, and drops those that
    /// are equal. Base blocks that the clone doesn't have are masked before the replica is marked complete.
    pub(super) fn compare_with_base(&mut self, volume: VolumeId, kind: OpKind) -> Outcome<OpKind> {
        match kind {
            OpKind::Copy { runs } => {
                self.clones.copies += 1;
                if !self.clones.is_comparing(volume) {
                    return Ok(Ok(OpKind::Copy { runs }));
                }
                // Take the comparison out of the clone's state, and put it back only if masking the base succeeds. On a
                // failure it is dropped and the resync restarts.
                let mut comparison = self.clones.comparison(volume).take().unwrap_or_default();
                let runs = runs.iter().flat_map(|run| self.differing(volume, run, &mut comparison)).collect();
                let unmatched = match comparison.runs.len() > 2 * RUNS_MAX {
                    true => comparison.advance(RUNS_MAX),
                    false => Vec::new(),
                };
                Ok(self.mask_base(volume, unmatched)?.map(|()| {
                    *self.clones.comparison(volume) = Some(comparison);
                    OpKind::Copy { runs }
                }))
            }
            OpKind::Freeze { .. } | OpKind::Complete { .. } => {
                let comparison = self.clones.all.get_mut(&volume).and_then(|clone| clone.comparison.take());
                let masked = match comparison {
                    Some(comparison) => self.mask_base(volume, comparison.finish())?,
                    None => self.mask_voids(volume)?,
                };
                Ok(masked.map(|()| kind))
            }
            kind => Ok(Ok(kind)),
        }
    }

    /// Returns the parts of a copied block run that differ from the clone's base layer and so must be stored.
    fn differing(&self, volume: VolumeId, run: &CopiedRun, comparison: &mut Comparison) -> Vec<CopiedRun> {
        let matches = |index: usize| {
            let block = BlockIndex(run.first.0 + index as u64);
            // Compare only blocks that the clone inherited from its origin. A block that the clone wrote itself can't
            // be shared.
            let content = run.content.as_ref().filter(|_| run.version.sequence == INHERITED.sequence)?;
            let (of, checksum) = self.inherited(volume, block).ok()??;
            Some(block_checksum(of, block, &content.data()[index * BLOCK_BYTES..][..BLOCK_BYTES]) == checksum)
        };
        let matches: Vec<bool> = (0..run.count as usize).map(|index| matches(index) == Some(true)).collect();
        let (mut differing, mut from) = (Vec::new(), 0);
        for same in matches.chunk_by(|one, next| one == next) {
            let (first, to) = (run.first.0 + from as u64, from + same.len());
            comparison.runs.insert(first, (first + same.len() as u64, same[0]));
            if !same[0] {
                let content = run.content.as_ref().map(|content| content.part(from..to));
                let (first, count) = (BlockIndex(first), same.len() as u32);
                differing.push(CopiedRun { first, count, version: run.version, content });
            }
            from = to;
        }
        differing
    }

    fn resolved(&self, volume: VolumeId, block: BlockIndex) -> Result<Option<ResolvedBlock>, OpError> {
        let seen = self.reader.look_up(|catalog, pages| {
            let top = catalog.top_of(volume, View::Live);
            top.map(|top| catalog.resolve(pages, volume, top, block, Precision::Exact)).transpose()
        });
        seen.map_err(failed)
    }

    /// If the replica inherits a block's data from another volume, returns that volume and the block's checksum.
    fn inherited(&self, volume: VolumeId, block: BlockIndex) -> Result<Option<(VolumeId, u64)>, OpError> {
        Ok(self.resolved(volume, block)?.and_then(|seen| match seen.content {
            Content::Data { checksum, .. } if seen.volume != volume => Some((seen.volume, checksum)),
            Content::Data { .. } | Content::Zero | Content::Void => None,
        }))
    }

    /// Masks with zeros the blocks in `ranges` that a clone's replica would otherwise inherit from its base volume. If
    /// the base is too different or unreadable, the clone stops sharing blocks with it and gets a full copy.
    fn mask_base(&mut self, volume: VolumeId, ranges: Vec<Range<u64>>) -> Outcome<()> {
        let masked = self.try_mask_base(volume, ranges)?;
        if let Err(OpError::Failed { cause }) = &masked {
            tracing::warn!(%volume, cause, "a clone can't share blocks and gets a full copy");
            self.clones.all.entry(volume).or_default().is_too_different = true;
        }
        Ok(masked)
    }

    fn try_mask_base(&mut self, volume: VolumeId, mut ranges: Vec<Range<u64>>) -> Outcome<()> {
        let mut cost = 0;
        while let Some(range) = ranges.pop() {
            let blocks = match self.visible_base_blocks(volume, &range, &mut ranges) {
                Ok(blocks) => blocks,
                Err(error) => return Ok(Err(error)),
            };
            let masks = masks(volume, &blocks);
            cost += blocks.len() + masks.len() * RUN_COST;
            if cost > MASKED_MAX {
                return Ok(Err(failed("the related volume has too much data that the clone lacks")));
            }
            if let Err(error) = self.write_records(masks, Survives::Process)? {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Returns up to `MASK_BLOCKS` blocks of `range` for which the clone still sees its base volume's data. Pushes the
    /// unexamined remainder of `range` onto `left`.
    fn visible_base_blocks(
        &self,
        volume: VolumeId,
        range: &Range<u64>,
        left: &mut Vec<Range<u64>>,
    ) -> Result<Vec<BlockIndex>, OpError> {
        let changes = Changes {
            view: View::Live,
            since: None,
            written: INHERITED.sequence..=INHERITED.sequence,
            range: BlockIndex(range.start)..BlockIndex(range.end),
            limit: MASK_BLOCKS,
        };
        let listed = self.reader.changed(volume, &changes).map_err(failed)?;
        left.extend(listed.get(MASK_BLOCKS - 1).map(|last| last.0 + 1..range.end));
        let shown = |block| self.inherited(volume, block).map(|found| found.map(|_| block)).transpose();
        listed.into_iter().filter_map(shown).collect()
    }

    /// Masks a clone's blocks whose writes were voided and that the resync did not replace, so they count as never
    /// written. Removing their map entries instead could expose the base's data, since a voided write may have
    /// overwritten a mask.
    fn mask_voids(&mut self, volume: VolumeId) -> Outcome<()> {
        let mut from = self.reader.look(|catalog| catalog.has_inherited_voids(volume)).then_some(0);
        while let Some(first) = from {
            let range = BlockIndex(first)..BlockIndex(BLOCKS_MAX);
            let mut voids = match self.reader.voided(volume, range, MASK_BLOCKS) {
                Ok(voids) => voids,
                Err(error) => return Ok(Err(failed(error))),
            };
            from = voids.get(MASK_BLOCKS - 1).map(|last| last.0 + 1);
            // While two layers are being merged, the upper one may have the copy of a block that is void in the lower.
            voids.retain(
                |block| !matches!(self.resolved(volume, *block), Ok(Some(it)) if it.content != Content::Void),
            );
            if let Err(error) = self.write_records(masks(volume, &voids), Survives::Process)? {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Durably writes one batch of records, each of which may create a layer.
    fn write_steps(&mut self, volume: VolumeId, steps: Vec<(Tail, RecordKind)>) -> Outcome<()> {
        let record = |(Tail { epoch, sequence }, kind)| {
            let layer = self.reader.change(Catalog::fresh_tree);
            Record { volume, layer, epoch, sequence, first: BlockIndex(0), count: 0, kind }
        };
        self.write_records(steps.into_iter().map(record).collect(), Survives::Power)
    }

    fn write_records(&mut self, records: Vec<Record>, survives: Survives) -> Outcome<()> {
        if records.is_empty() {
            return Ok(Ok(()));
        }
        match self.append(records.clone(), &[], write_class(&records), survives) {
            Ok(written) => self.index(records, written.data),
            Err(LogError::NoSpace) => return Ok(Err(OpError::NoSpace)),
            Err(error) => return Err(error),
        }
        Ok(Ok(()))
    }
}

/// Returns the log records that mask a clone's inherited `blocks` with zeros. Blocks that the clone has written are
/// unaffected.
fn masks(volume: VolumeId, blocks: &[BlockIndex]) -> Vec<Record> {
    let Tail { epoch, sequence } = INHERITED;
    let mask = |run: &[BlockIndex]| {
        let (first, count) = (run[0], run.len() as u32);
        Record { volume, layer: TreeId(0), epoch, sequence, first, count, kind: RecordKind::CopyZero }
    };
    blocks.chunk_by(|one, next| one.0 + 1 == next.0).map(mask).collect()
}

fn failed(cause: impl ToString) -> OpError {
    OpError::Failed { cause: cause.to_string() }
}
