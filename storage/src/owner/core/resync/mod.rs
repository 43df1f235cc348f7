//! Resync: brings one replica up to date with the in-sync set, preserving the version of each block.
//!
//! ```text
//!  Truncating, Forgetting ──▶ for each snapshot that is missing: Rebasing ──▶ Copying ──▶ Freezing
//!                         └─▶ Rebasing ──▶ Ready ──begin: live writes from here on──▶ Beginning ──▶ Copying ──▶ Completing ──▶ done
//! ```
//! A snapshot operation interrupts the resync; the next attempt [`resume`]s it with a new plan. The target is incomplete
//! from the truncation to the completion, both of which are durable. The resync copies the blocks that the truncation
//! voided on the target, and the blocks written on the source after the cut. Both lists are read page by page, so
//! memory use is independent of the volume size.
//!
//! Invariant: a source holds all writes up to the point where live writes began, and stays in sync while it is being
//! read.

mod forecast;
mod rescue;
mod resume;
#[cfg(test)]
mod tests;

pub use rescue::{RescueOutcome, Sources};

use super::copy_queue::{BlockRun, CopyQueue, FetchMismatch, FetchedBlocks};
use super::io::Generation;
use crate::limits::is_list_of_blocks;
use crate::owner::config::ResyncStatus;
use crate::owner::faults::ResyncObstacle;
use crate::owner::lineage::{Plan, ResyncPass};
use crate::safety::Rule;
use crate::types::{Bookmark, Tail, View};
use crate::wire::{Answer, Request, RequestId, WireVersion};
use bytes::Bytes;
use rescue::Rescues;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use types::{BlockIndex, Sequence, SnapshotId, StoreId, VolumeId};

/// The kind of request that a resync sends to the replica being rebuilt or to its source replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncRequestKind {
    GetBookmark,
    SetBookmark,
    Truncate,
    Forget,
    Rebase,
    Freeze,
    Begin,
    Voided,
    Changed,
    /// Lists changed blocks as `Changed` does, but ahead of the copying, just to count how many remain.
    Count,
    /// Counts the blocks of a later pass.
    Forecast,
    Fetch(BlockRun),
    Copy(BlockRun),
    Complete,
    /// Fetches a single block, after fetching the run that contains it failed on damaged data.
    Rescue(BlockIndex),
    /// Fetches only the version and checksum of a block whose data is unreadable on every resync source.
    Inspect(BlockIndex),
    CopyDamaged(BlockIndex),
}

/// The replica that a resync request is sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    Target,
    Source(StoreId, Generation),
}

/// A request that a resync is ready to send, either to its source replica or to the replica being rebuilt.
#[derive(Debug)]
pub struct SyncRequest {
    pub recipient: Recipient,
    pub ask: SyncRequestKind,
    pub request: Request,
    pub data: Bytes,
}

/// Error for a resync step that failed on the target replica; a later attempt may succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the replica answered {ask:?} with {answer}")]
pub struct SyncError {
    pub ask: SyncRequestKind,
    pub answer: String,
    pub obstacle: ResyncObstacle,
}

impl SyncError {
    fn new(ask: SyncRequestKind, answer: &Answer) -> Self {
        let (answer, obstacle) = match answer {
            Answer::Blocks { .. } => ("an invalid block list".to_owned(), ResyncObstacle::Failed),
            Answer::Failed { cause } => (cause.clone(), ResyncObstacle::of_failure(cause)),
            answer => (format!("{answer:?}"), ResyncObstacle::Failed),
        };
        Self { ask, answer, obstacle }
    }
}

/// Cursor into a block list that is read page by page.
#[derive(Debug, Default)]
struct ListCursor {
    from: BlockIndex,
    asked: bool,
    done: bool,
}

#[derive(Debug)]
enum Stage {
    Locating { asked: bool, held: Sequence },
    Truncating { asked: bool },
    Forgetting { asked: bool },
    Rebasing { asked: bool },
    Ready,
    Beginning,
    Copying,
    Freezing { asked: bool },
    Completing { asked: bool },
}

/// State machine for the resync of one replica.
#[derive(Debug)]
pub struct Resync {
    volume: VolumeId,
    cut: Tail,
    forget: VecDeque<SnapshotId>,
    passes: VecDeque<ResyncPass>,
    /// The current resync pass, which rebuilds one snapshot or the live volume.
    pass: ResyncPass,
    stage: Stage,
    /// The position in the volume's write order that divides the resync: earlier writes and this one are copied, and
    /// later ones reach the replica as live writes.
    last: Option<Tail>,
    source: Option<(StoreId, Generation)>,
    /// Replicas that are no longer used as the resync's source, because they failed to list their blocks or sent an
    /// invalid response.
    bad_sources: BTreeSet<StoreId>,
    voided: ListCursor,
    changed: ListCursor,
    count: ListCursor,
    forecast: forecast::Forecast,
    /// Blocks to copy in the resync's current pass.
    copies: CopyQueue,
    /// Blocks that are fetched individually because a source hit damaged data.
    rescues: Rescues,
    begun: Duration,
    copied: u64,
    /// What an earlier attempt has copied of the current pass.
    resumed: Option<Bookmark>,
    /// The value of `copied` at the last bookmark.
    bookmarked: u64,
}

impl Resync {
    /// Creates the resync of a replica that holds all writes up to `cut`, and nothing valid after it.
    pub fn new(volume: VolumeId, cut: Tail, plan: Plan, now: Duration) -> Self {
        let Plan { forget, passes: mut legs } = plan;
        let leg = legs.pop_front().expect("the volume itself is the last one");
        let mut resync = Self {
            volume,
            cut,
            forget,
            passes: legs,
            pass: leg,
            stage: Stage::Forgetting { asked: false },
            last: None,
            source: None,
            bad_sources: BTreeSet::new(),
            voided: ListCursor::default(),
            changed: ListCursor::default(),
            count: ListCursor::default(),
            forecast: forecast::Forecast::default(),
            copies: CopyQueue::default(),
            rescues: Rescues::default(),
            begun: now,
            copied: 0,
            resumed: None,
            bookmarked: 0,
        };
        resync.forget_next();
        resync
    }

    /// Enters the next resync stage: deleting an obsolete snapshot or, once none is left, truncating the replica's
    /// divergent writes. Snapshots go first, so that the truncation doesn't also drop data written on top of them.
    fn forget_next(&mut self) {
        self.stage = match self.forget.front() {
            Some(_) => Stage::Forgetting { asked: false },
            None if Rule::DivergentTailIsCut.holds() => Stage::Truncating { asked: false },
            None => return self.begin_pass(),
        };
    }

    /// Resets the block list cursors and the copy queue, and starts the current resync pass.
    fn begin_pass(&mut self) {
        self.voided = ListCursor::default();
        self.changed = ListCursor::default();
        self.count = ListCursor::default();
        self.copies = CopyQueue::default();
        self.stage = match (self.pass.rebase, self.pass.view) {
            (Some(_), _) => Stage::Rebasing { asked: false },
            (None, View::Live) => Stage::Ready,
            (None, View::Snapshot(_)) => Stage::Copying,
        };
    }

    /// Returns the sequence number of the last write that the current resync pass covers.
    fn upto(&self) -> Option<Sequence> {
        self.pass.tail.or(self.last).map(|tail| tail.sequence)
    }

    /// Returns the request that the current resync stage sends to the replica being resynced. No other request is sent
    /// until it is answered.
    fn step(&mut self) -> Option<(SyncRequestKind, Request)> {
        let id = RequestId(0);
        let (asked, step) = match &mut self.stage {
            Stage::Locating { asked, .. } => {
                (asked, (SyncRequestKind::GetBookmark, Request::GetBookmark { id }))
            }
            Stage::Truncating { asked } => {
                let resume = self.resumed.map(|kept| Request::Resume { id, upto: kept.upto });
                (
                    asked,
                    (SyncRequestKind::Truncate, resume.unwrap_or(Request::Truncate { id, cut: self.cut })),
                )
            }
            Stage::Forgetting { asked } => {
                let snapshot = *self.forget.front()?;
                (asked, (SyncRequestKind::Forget, Request::Forget { id, snapshot }))
            }
            Stage::Rebasing { asked } => {
                let begun = self.pass.rebase?;
                (asked, (SyncRequestKind::Rebase, Request::Rebase { id, parent: self.pass.since, begun }))
            }
            Stage::Freezing { asked } => {
                let (View::Snapshot(snapshot), Some(tail)) = (self.pass.view, self.pass.tail) else {
                    return None;
                };
                (asked, (SyncRequestKind::Freeze, Request::Freeze { id, snapshot, tail }))
            }
            Stage::Completing { asked } => {
                let tail = self.last.expect("the live writes have begun");
                (asked, (SyncRequestKind::Complete, Request::Complete { id, tail }))
            }
            Stage::Ready | Stage::Beginning | Stage::Copying => return None,
        };
        (!std::mem::replace(asked, true)).then_some(step)
    }

    /// Returns whether the replica being resynced already receives new writes directly.
    pub fn is_live(&self) -> bool {
        self.last.is_some()
    }

    /// Returns whether only the completion is left to be requested.
    pub fn is_copied(&self) -> bool {
        matches!(self.stage, Stage::Completing { asked: false })
    }

    /// Returns the number of blocks that this resync has copied so far.
    pub fn copied(&self) -> u64 {
        self.copied
    }

    /// Returns the progress of the resync.
    pub fn status(&self, store: StoreId, now: Duration) -> ResyncStatus {
        let is_counted = match self.stage {
            Stage::Copying => self.voided.done && self.count.done,
            Stage::Freezing { .. } | Stage::Completing { .. } => true,
            _ => false,
        };
        let all = self
            .forecast()
            .and_then(|(later, current)| Some(later + is_counted.then(|| self.copies.left()).or(current)?));
        let (left, counted) = (all.unwrap_or(self.copies.left()), all.is_some());
        ResyncStatus { store, copied: self.copied, left, counted, running: now.saturating_sub(self.begun) }
    }

    /// Returns the reason why the resync can't make progress, if there is one.
    pub fn obstacle(&self) -> Option<ResyncObstacle> {
        (self.needs_source().is_some() && self.source.is_none()).then_some(ResyncObstacle::NoSource)
    }

    /// Returns the request that makes the replica being resynced accept live writes after position `issued`, or `None`
    /// if the resync isn't ready for that. The live writes must follow the request on the same stream.
    pub fn begin(&mut self, issued: Tail) -> Option<SyncRequest> {
        let Stage::Ready = self.stage else { return None };
        self.stage = Stage::Beginning;
        self.last = Some(issued);
        let request = Request::Begin { id: RequestId(0), last: issued };
        Some(SyncRequest {
            recipient: Recipient::Target,
            ask: SyncRequestKind::Begin,
            request,
            data: Bytes::new(),
        })
    }

    /// Returns the sequence number up to which a replica must hold all writes to serve as this resync's source. Returns
    /// `None` if the resync isn't copying blocks now.
    pub fn needs_source(&self) -> Option<Sequence> {
        match self.stage {
            Stage::Copying => self.upto(),
            _ => None,
        }
    }

    /// Returns the replica from which this resync currently reads, if any.
    pub fn source(&self) -> Option<(StoreId, Generation)> {
        self.source
    }

    /// Returns whether `store` may be the source of this resync, i.e. has not already failed as its source.
    pub fn may_use(&self, store: StoreId) -> bool {
        !self.bad_sources.contains(&store)
    }

    /// Sets the resync's source replica (`None` if there is none), and requeues the requests pending on the previous
    /// source.
    pub fn set_source(&mut self, source: Option<(StoreId, Generation)>) {
        if source == self.source {
            return;
        }
        self.source = source;
        self.changed.asked = false;
        self.count.asked = false;
        self.forecast.cursor.asked = false;
        self.copies.source_is_gone();
    }

    /// Returns the next resync request to send, if any.
    pub fn next_request(&mut self) -> Option<SyncRequest> {
        if let Stage::Copying = self.stage {
            return self.next_rescue().or_else(|| self.next_copy());
        }
        let (ask, request) = self.step()?;
        Some(SyncRequest { recipient: Recipient::Target, ask, request, data: Bytes::new() })
    }

    fn next_copy(&mut self) -> Option<SyncRequest> {
        let id = RequestId(0);
        let wants_more = self.copies.wants_more();
        if wants_more && !self.voided.done && !self.voided.asked {
            self.voided.asked = true;
            let request = Request::Voided { id, from: self.voided.from };
            return Some(SyncRequest {
                recipient: Recipient::Target,
                ask: SyncRequestKind::Voided,
                request,
                data: Bytes::new(),
            });
        }
        let (store, generation) = self.source?;
        let whom = Recipient::Source(store, generation);
        if wants_more && self.voided.done && !self.changed.done && !self.changed.asked {
            self.changed.asked = true;
            return Some(self.list_changed(whom, SyncRequestKind::Changed, self.changed.from));
        }
        // Count the changed blocks with a separate query only if listing them takes several replies; otherwise the
        // total is known.
        if self.changed.from > BlockIndex(0) && !self.count.done && !self.count.asked {
            self.count.asked = true;
            return Some(self.list_changed(whom, SyncRequestKind::Count, self.count.from));
        }
        let Some(next) = self.copies.fetch_next() else { return self.next_forecast(whom) };
        let request = Request::Fetch { id, view: self.pass.view, first: next.first, count: next.count };
        Some(SyncRequest { recipient: whom, ask: SyncRequestKind::Fetch(next), request, data: Bytes::new() })
    }

    fn list_changed(&self, whom: Recipient, ask: SyncRequestKind, from: BlockIndex) -> SyncRequest {
        let upto = self.upto().unwrap_or(Sequence::MAX);
        let ResyncPass { view, since, after, .. } = self.pass;
        let after = self
            .kept_at(from)
            .map_or(after, |kept| if Rule::ResumeCopiesChanges.holds() { kept.upto.sequence } else { upto });
        let request = Request::Changed { id: RequestId(0), view, since, after, upto, from };
        SyncRequest { recipient: whom, ask, request, data: Bytes::new() }
    }

    /// Handles a response, and returns an immediate follow-up request, if any. `from` is the responding source, or
    /// `None` for the target.
    ///
    /// # Errors
    /// Fails if the resync can't continue.
    pub fn answered(
        &mut self,
        ask: SyncRequestKind,
        from: Option<(StoreId, Generation)>,
        answer: Answer,
        data: Bytes,
    ) -> Result<Option<SyncRequest>, SyncError> {
        if let SyncRequestKind::Rescue(block)
        | SyncRequestKind::Inspect(block)
        | SyncRequestKind::CopyDamaged(block) = ask
        {
            let follows = self.rescue_answered(ask, block, from, answer, &data)?;
            self.end_copying();
            return Ok(follows);
        }
        if from.is_some() && from != self.source {
            // Ignore a response from a former resync source: its requests have been requeued.
            return Ok(None);
        }
        match (ask, answer) {
            (SyncRequestKind::Truncate, Answer::Done) => self.begin_pass(),
            (SyncRequestKind::Forget, Answer::Done) => {
                self.forget.pop_front();
                self.forget_next();
            }
            (SyncRequestKind::Rebase, Answer::Done) => {
                self.pass.rebase = None;
                self.begin_pass();
            }
            (SyncRequestKind::Freeze, Answer::Done) => {
                self.pass = self.passes.pop_front().expect("the volume itself is the last one");
                self.resumed = None;
                self.begin_pass();
            }
            (SyncRequestKind::Begin, Answer::Done) => self.stage = Stage::Copying,
            // Without a bookmark, a resync starts over.
            (SyncRequestKind::GetBookmark, _) => self.forget_next(),
            (SyncRequestKind::SetBookmark, _) => {}
            (SyncRequestKind::Forecast, answer) => self.forecast.answered(answer),
            (_, Answer::Blocks { blocks, full }) if self.expects_list(ask, &blocks) => {
                self.listed(ask, blocks, full)
            }
            (SyncRequestKind::Fetch(asked), Answer::Runs(runs)) => {
                match self.copies.fetched(self.volume, asked, &runs, &data, self.wanted()) {
                    Ok(Some(stored)) => return Ok(Some(copy(asked, stored))),
                    Ok(None) => {}
                    Err(FetchMismatch) => self.give_up_source(from),
                }
            }
            (SyncRequestKind::Fetch(asked), Answer::Damaged) if Rule::ResyncPassesDamage.holds() => {
                self.copies.set_aside(asked);
                self.rescues.add(asked);
            }
            (SyncRequestKind::Copy(blocks), Answer::Done) => self.copied += self.copies.stored(blocks),
            (SyncRequestKind::Complete, Answer::Done) => return Ok(None),
            (SyncRequestKind::Fetch(_) | SyncRequestKind::Changed | SyncRequestKind::Count, _) => {
                self.give_up_source(from)
            }
            (ask, answer) => return Err(SyncError::new(ask, &answer)),
        }
        self.end_copying();
        Ok(None)
    }

    fn expects_list(&self, ask: SyncRequestKind, blocks: &[BlockIndex]) -> bool {
        let cursor = match ask {
            SyncRequestKind::Voided => &self.voided,
            SyncRequestKind::Changed => &self.changed,
            SyncRequestKind::Count => &self.count,
            _ => return false,
        };
        is_list_of_blocks(cursor.from, blocks)
    }

    fn listed(&mut self, ask: SyncRequestKind, blocks: Vec<BlockIndex>, full: bool) {
        if ask == SyncRequestKind::Voided {
            self.copies.list(blocks.len());
            return self.copies.push(self.voided.take(blocks, full, None));
        }
        // The first batch of changed blocks is counted here; `Count` requests tally the later batches.
        if ask == SyncRequestKind::Count || self.changed.from == BlockIndex(0) {
            let kept = self.kept_at(self.count.from);
            self.copies.list(self.count.take(blocks.clone(), full, kept).len());
        }
        if ask == SyncRequestKind::Changed {
            let kept = self.kept_at(self.changed.from);
            self.copies.push(self.changed.take(blocks, full, kept));
        }
    }

    /// Returns a filter for the block versions that this resync pass copies. Blocks never written on the source are
    /// skipped, because they already read as zero on the target (void or unwritten). So are blocks written since the
    /// target began to receive live writes, because those writes arrive before the resync completes.
    fn wanted(&self) -> impl Fn(WireVersion) -> bool + use<> {
        let upto = self.upto().unwrap_or(Sequence::MAX);
        move |version| (Sequence(1)..=upto).contains(&version.sequence)
    }

    fn give_up_source(&mut self, source: Option<(StoreId, Generation)>) {
        self.bad_sources.extend(source.map(|(store, _)| store));
        self.set_source(None);
    }

    fn end_copying(&mut self) {
        let is_copied = matches!(self.stage, Stage::Copying)
            && self.voided.done
            && self.changed.done
            && self.copies.is_empty();
        if is_copied {
            self.stage = match self.pass.view {
                View::Snapshot(_) => Stage::Freezing { asked: false },
                View::Live => Stage::Completing { asked: false },
            };
        }
    }
}

/// Builds the request that writes blocks fetched from the resync source to the replica being resynced.
fn copy(asked: BlockRun, stored: FetchedBlocks) -> SyncRequest {
    let FetchedBlocks { runs, checksums, data } = stored;
    let request = Request::Copy { id: RequestId(0), runs, checksums };
    SyncRequest { recipient: Recipient::Target, ask: SyncRequestKind::Copy(asked), request, data }
}

impl ListCursor {
    /// Advances past a batch of the list. A list of the changes to what was `kept` ends at its cursor.
    fn take(&mut self, mut blocks: Vec<BlockIndex>, full: bool, kept: Option<Bookmark>) -> Vec<BlockIndex> {
        let next = blocks.last().filter(|_| full).map(|last| BlockIndex(last.0 + 1));
        let next = next.into_iter().chain(kept.map(|kept| kept.cursor)).min();
        blocks.retain(|block| next.is_none_or(|next| *block < next));
        *self = Self { from: next.unwrap_or(self.from), asked: false, done: next.is_none() };
        blocks
    }
}
