//! Scrub: verifies the replicas of a volume in parallel, and repairs their damaged blocks.
//!
//! A replica's snapshots advance together, lowest block first. So when a snapshot operation moves blocks from one view to
//! another, the changed views continue at the lowest cursor, and no block is skipped.

use super::config::VolumeError;
use super::core::{BlockQuery, QueryResult};
use super::handle::{BLOCK, VolumeHandle};
use super::task::Message;
use crate::types::{Lineage, View};
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::time::Duration;
use tokio::time::Instant;
use types::{BlockIndex, SnapshotId, StoreId};

/// Time for which a scrub waits for a replica that can't be read; it covers a restart of the daemon.
const PATIENCE: Duration = Duration::from_secs(if cfg!(test) { 8 } else { 60 });

const RETRY: Duration = Duration::from_millis(200);

/// Progress of a scrub, summed over all replicas and snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubProgress {
    /// Number of blocks read and verified against their checksums.
    pub checked: u64,
    /// Number of damaged blocks found.
    pub damaged: u64,
    /// Number of damaged blocks repaired from another replica.
    pub repaired: u64,
    /// Share of the volume's blocks that the scrub has passed so far, in permille.
    pub permille: u32,
}

/// The part of a replica that a scrub has found intact or repaired, so that another owner can continue after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubCursor {
    pub store: StoreId,
    /// The first block after that part, in all snapshots.
    pub next: BlockIndex,
    pub checked: u64,
    pub repaired: u64,
}

/// Scope and pace of a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScrubOptions {
    /// Restricts the scrub to this store's replica; `None` scrubs all in-sync replicas.
    pub store: Option<StoreId>,
    /// Minimum time for every 256 scrubbed blocks of a replica, which limits the scrub's rate.
    pub pace: Duration,
    /// The progress under an earlier owner. These replicas must be read to the end, even if they are not in sync now.
    pub resume: Vec<ScrubCursor>,
}

/// A view with its parent, and the next block to verify of those that they don't share; `None` after the last.
type Cursor = ((View, Option<SnapshotId>), Option<BlockIndex>);

/// The scrub of one replica.
struct ReplicaScrub {
    store: StoreId,
    lineage: Lineage,
    cursors: Vec<Cursor>,
    progress: ScrubProgress,
}

impl ReplicaScrub {
    /// Returns the lowest cursor and its index. Among equals, the newest view goes first: it is often empty, and would
    /// otherwise stay behind, so that a snapshot operation repeats a step.
    fn next(&self) -> Option<(BlockIndex, usize)> {
        let cursors = self.cursors.iter().enumerate().rev();
        cursors.filter_map(|(index, (_, next))| Some(((*next)?, index))).min_by_key(|(next, _)| *next)
    }

    /// Adopts a lineage. Its new and changed views begin at block `from`.
    fn follow(&mut self, lineage: Lineage, from: BlockIndex) {
        let snapshots = lineage.snapshots.iter().map(|info| (View::Snapshot(info.snapshot), info.parent));
        let cursor =
            |key| self.cursors.iter().copied().find(|(old, _)| *old == key).unwrap_or((key, Some(from)));
        self.cursors = snapshots.chain([(View::Live, lineage.parent)]).map(cursor).collect();
        self.lineage = lineage;
    }
}

impl VolumeHandle {
    /// Scrubs the volume and its snapshots: verifies all data on the in-sync replicas against its checksums, and
    /// repairs damaged blocks from intact replicas. Calls `progress` after each step.
    ///
    /// # Errors
    /// Fails if the volume is fenced or closed, or a replica can't be read in full. Unrepairable blocks are only counted.
    pub async fn scrub(
        &self,
        options: ScrubOptions,
        mut progress: impl FnMut(ScrubProgress, &[ScrubCursor]),
    ) -> Result<ScrubProgress, VolumeError> {
        let (lineage, mut members) = self.lineage().await?;
        members.extend(options.resume.iter().map(|cursor| cursor.store));
        members.sort_unstable();
        members.dedup();
        if let Some(store) = options.store {
            members.retain(|member| *member == store);
            if members.is_empty() {
                return Err(VolumeError::NoReplica { store });
            }
        }
        let step = |index: usize, mut scrub: ReplicaScrub| async move {
            let due = Instant::now() + options.pace;
            let result = self.scrub_patiently(&mut scrub).await;
            if Instant::now() < due {
                tokio::time::sleep_until(due).await;
            }
            (index, scrub, result)
        };
        let (mut steps, mut parts, mut outcome) = (FuturesUnordered::new(), Vec::new(), Ok(()));
        let mut cursors = Vec::new();
        for store in members {
            let resumed = options.resume.iter().copied().find(|cursor| cursor.store == store);
            let cursor =
                resumed.unwrap_or(ScrubCursor { store, next: BlockIndex(0), checked: 0, repaired: 0 });
            let ScrubCursor { next, checked, repaired, .. } = cursor;
            let progress =
                ScrubProgress { checked, damaged: repaired, repaired, permille: self.permille(next) };
            let mut scrub =
                ReplicaScrub { store, lineage: Lineage::default(), cursors: Vec::new(), progress };
            scrub.follow(lineage.clone(), next);
            steps.push(step(parts.len(), scrub));
            parts.push(progress);
            cursors.push(cursor);
        }
        while let Some((index, scrub, result)) = steps.next().await {
            parts[index] = scrub.progress;
            let ScrubProgress { checked, damaged, repaired, .. } = scrub.progress;
            // The next owner has to find unrepaired damage again, because only the finder knows where it is.
            if let Some((next, _)) = scrub.next().filter(|_| damaged == repaired) {
                cursors[index] = ScrubCursor { store: scrub.store, next, checked, repaired };
            }
            progress(sum(&parts), &cursors);
            if result.is_ok() && scrub.next().is_some() {
                steps.push(step(index, scrub));
            }
            outcome = outcome.and(result);
        }
        outcome.map(|()| sum(&parts))
    }

    async fn scrub_patiently(&self, scrub: &mut ReplicaScrub) -> Result<(), VolumeError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.scrub_some(scrub).await {
                end @ (Ok(()) | Err(VolumeError::Fenced { .. } | VolumeError::Closed)) => return end,
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY).await,
                Err(_) => return Err(VolumeError::ScrubIncomplete { store: scrub.store }),
            }
        }
    }

    async fn scrub_some(&self, scrub: &mut ReplicaScrub) -> Result<(), VolumeError> {
        let Some((from, index)) = scrub.next() else { return Ok(()) };
        let (store, ((view, _), _)) = (scrub.store, scrub.cursors[index]);
        let verified = self.query(BlockQuery::Verify { store, view, from }).await;
        let (lineage, _) = self.lineage().await?;
        if lineage != scrub.lineage {
            scrub.follow(lineage, from);
            // Wait until the replica has applied the operation.
            return self.flush().await;
        }
        let QueryResult::Verified { checked, damaged, next } = verified? else {
            unreachable!("an answer to another query")
        };
        self.repair(store, view, damaged, &mut scrub.progress).await;
        scrub.cursors[index].1 = next;
        scrub.progress.checked += checked;
        scrub.progress.permille = scrub.next().map_or(1000, |(next, _)| self.permille(next));
        Ok(())
    }

    fn permille(&self, next: BlockIndex) -> u32 {
        (next.0.saturating_mul(1000) / self.size_bytes().div_ceil(BLOCK).max(1)).min(999) as u32
    }

    async fn repair(&self, store: StoreId, view: View, damaged: Vec<BlockIndex>, total: &mut ScrubProgress) {
        for first in damaged {
            total.damaged += 1;
            // A replica may learn of a resize before the owner does, so the block can lie beyond the size that the
            // owner knows.
            let len = BLOCK.min(self.size_bytes().saturating_sub(first.0.saturating_mul(BLOCK)));
            let len = usize::try_from(len).expect("a block is small");
            let Ok(data) = self.read_view(view, first.0 * BLOCK, len).await else {
                if view != View::Live {
                    // The live volume may share the snapshot's damaged block. Read the block from the live volume too,
                    // so that it is recorded as unreadable if that read fails.
                    let _ = self.read_view(View::Live, first.0 * BLOCK, len).await;
                }
                continue;
            };
            let mut block = data.to_vec();
            block.resize(usize::try_from(BLOCK).expect("a block is small"), 0);
            let data = block.into();
            let repaired =
                self.ask(VolumeError::Closed, |answer| Message::Repair { store, first, data, answer }).await;
            total.repaired += u64::from(repaired.is_ok());
        }
    }
}

fn sum(parts: &[ScrubProgress]) -> ScrubProgress {
    ScrubProgress {
        checked: parts.iter().map(|part| part.checked).sum(),
        damaged: parts.iter().map(|part| part.damaged).sum(),
        repaired: parts.iter().map(|part| part.repaired).sum(),
        permille: parts.iter().map(|part| part.permille).min().unwrap_or(1000),
    }
}
