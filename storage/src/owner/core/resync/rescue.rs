//! Resync of blocks from a fetch that hit damaged data: each block is read from any member that has it intact, or else
//! stored as damaged.
//!
//! ```text
//!  Rescue at one member after the other ──intact──▶ Copy to the target, Repair at the members that failed
//!      └──all members failed──▶ Inspect at a member ──version, checksum──▶ CopyDamaged to the target
//! ```
//! A block stored as damaged keeps the version and checksum of the lost data, so it can be repaired like any other
//! damaged block if a replica with the data returns.

use super::{Recipient, Resync, SyncError, SyncRequest, SyncRequestKind, copy};
use crate::owner::core::copy_queue::{BlockRun, FetchMismatch};
use crate::owner::core::io::Generation;
use crate::types::View;
use crate::wire::{Answer, Request, RequestId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{BlockIndex, StoreId};

type Source = (StoreId, Generation);

/// The in-sync replicas from which a resync can currently re-read a damaged block.
#[derive(Debug, Default)]
pub struct Sources {
    pub usable: Vec<Source>,
    /// Whether `usable` contains every in-sync replica. If not, an unreachable or lagging replica might still have an
    /// intact copy of the damaged block.
    pub are_all: bool,
}

/// Outcome of re-reading a damaged block from other replicas during a resync.
#[derive(Debug)]
pub enum RescueOutcome {
    /// An in-sync replica returned the block intact; the replicas in `damaged_at` have a damaged copy and need a
    /// repair.
    Intact { block: BlockIndex, data: Bytes, damaged_at: BTreeSet<StoreId> },
    /// No member of the in-sync set can read the block.
    Unreadable { view: View, block: BlockIndex },
}

/// The blocks that a resync couldn't read from its source replica and is fetching from other replicas. The resync's
/// in-flight limit bounds their number.
#[derive(Debug, Default)]
pub(super) struct Rescues {
    blocks: BTreeMap<BlockIndex, Rescue>,
    sources: Sources,
    finding: Option<RescueOutcome>,
}

#[derive(Debug, Default)]
struct Rescue {
    damaged_at: BTreeSet<StoreId>,
    /// The replica with an outstanding request to read or store this block, if any.
    asked: Option<Recipient>,
}

impl Rescues {
    pub(super) fn add(&mut self, blocks: BlockRun) {
        self.blocks.extend(blocks.blocks().map(|block| (BlockIndex(block), Rescue::default())));
    }
}

impl Resync {
    /// Sets the in-sync replicas from which the resync may re-read damaged blocks. Requests pending on any other
    /// replica are reissued.
    pub fn set_rescue_sources(&mut self, sources: Sources) {
        let is_gone = |whom: &mut Recipient| match *whom {
            Recipient::Source(store, generation) => !sources.usable.contains(&(store, generation)),
            Recipient::Target => false,
        };
        for rescue in self.rescues.blocks.values_mut() {
            rescue.asked.take_if(is_gone);
        }
        self.rescues.sources = sources;
    }

    /// Takes the outcome of the last response concerning a block that the resync's source could not read, if there is
    /// one.
    pub fn take_finding(&mut self) -> Option<RescueOutcome> {
        self.rescues.finding.take()
    }

    pub(super) fn next_rescue(&mut self) -> Option<SyncRequest> {
        let (id, view) = (RequestId(0), self.pass.view);
        let Rescues { blocks, sources, .. } = &mut self.rescues;
        blocks.iter_mut().find_map(|(&block, rescue)| {
            if rescue.asked.is_some() {
                return None;
            }
            let untried = sources.usable.iter().find(|(store, _)| !rescue.damaged_at.contains(store));
            let (&(store, generation), ask, request) = match untried {
                Some(source) => (
                    source,
                    SyncRequestKind::Rescue(block),
                    Request::Fetch { id, view, first: block, count: 1 },
                ),
                None => {
                    let source = sources.usable.first().filter(|_| sources.are_all)?;
                    (source, SyncRequestKind::Inspect(block), Request::Inspect { id, view, block })
                }
            };
            let whom = *rescue.asked.insert(Recipient::Source(store, generation));
            Some(SyncRequest { recipient: whom, ask, request, data: Bytes::new() })
        })
    }

    pub(super) fn rescue_answered(
        &mut self,
        ask: SyncRequestKind,
        block: BlockIndex,
        from: Option<Source>,
        answer: Answer,
        data: &Bytes,
    ) -> Result<Option<SyncRequest>, SyncError> {
        let whom = from.map_or(Recipient::Target, |(store, generation)| Recipient::Source(store, generation));
        let (is_wanted, view) = (self.wanted(), self.pass.view);
        let Rescues { blocks, finding, .. } = &mut self.rescues;
        let Some(rescue) = blocks.get_mut(&block).filter(|rescue| rescue.asked == Some(whom)) else {
            return Ok(None);
        };
        rescue.asked = None;
        match (ask, answer, from) {
            (SyncRequestKind::Rescue(_), Answer::Damaged, Some((store, _))) => {
                _ = rescue.damaged_at.insert(store)
            }
            (SyncRequestKind::Rescue(_), Answer::Runs(runs), _) => {
                let asked = BlockRun { first: block, count: 1 };
                match self.copies.fetched(self.volume, asked, &runs, data, is_wanted) {
                    Ok(stored) => {
                        let damaged_at = std::mem::take(&mut rescue.damaged_at);
                        if stored.is_some() && !data.is_empty() {
                            *finding = Some(RescueOutcome::Intact { block, data: data.clone(), damaged_at });
                        }
                        blocks.remove(&block);
                        return Ok(stored.map(|stored| copy(asked, stored)));
                    }
                    Err(FetchMismatch) => self.give_up_source(from),
                }
            }
            // The block was overwritten in the meantime, so the resync needn't copy it.
            (SyncRequestKind::Inspect(_), Answer::Inspected { version, .. }, _) if !is_wanted(version) => {
                self.end_rescue(block);
            }
            (SyncRequestKind::Inspect(_), Answer::Inspected { version, checksum: Some(checksum) }, _) => {
                *finding = Some(RescueOutcome::Unreadable { view, block });
                let whom = *rescue.asked.insert(Recipient::Target);
                let request = Request::CopyDamaged { id: RequestId(0), block, version, checksum };
                let ask = SyncRequestKind::CopyDamaged(block);
                return Ok(Some(SyncRequest { recipient: whom, ask, request, data: Bytes::new() }));
            }
            (SyncRequestKind::CopyDamaged(_), Answer::Done, _) => {
                tracing::error!(volume = %self.volume, ?view, %block, "a lost block was copied as damaged");
                self.end_rescue(block);
            }
            (_, _, Some(_)) => self.give_up_source(from),
            (ask, answer, None) => return Err(SyncError::new(ask, &answer)),
        }
        Ok(None)
    }

    fn end_rescue(&mut self, block: BlockIndex) {
        self.rescues.blocks.remove(&block);
        self.copies.settle_aside(block);
    }
}
