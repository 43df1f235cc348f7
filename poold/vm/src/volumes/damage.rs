//! Reports a volume's damaged blocks and stalled resyncs to the daemon.
//!
//! A check uses only reads to determine which suspect blocks are still unreadable, and in which snapshots.

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use proto::limits::BLOCK_BYTES;
use proto::v1::{self, BlockRange, VolumeChecked};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use storage::View;
use storage::owner::{ResyncObstacle, StalledResync, VolumeError, VolumeFaults, VolumeHandle};
use tonic::Status;

/// Maximum number of blocks (32 MiB) that a damage check reads from the live volume or from each snapshot. This is
/// twice the number of unreadable blocks that an owner remembers.
const SUSPECTS_MAX: usize = 8192;

/// Maximum number of concurrent reads. A read of a damaged block tries all replicas in turn.
const READS_MAX: usize = 16;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Re-reads the blocks in `suspects` and those that the volume's owner knows to be unreadable, and reports which are
/// still damaged.
///
/// # Errors
/// Fails if the volume is fenced or closed.
pub async fn check(volume: &VolumeHandle, suspects: &[BlockRange]) -> Result<VolumeChecked, Status> {
    let aborted = |error: VolumeError| Status::aborted(error.to_string());
    let end = volume.size_bytes().div_ceil(BLOCK);
    let given =
        suspects.iter().flat_map(|range| range.first..range.first.saturating_add(range.count).min(end));
    let known = volume.unreadable_blocks().await.map_err(aborted)?;
    let mut blocks = BTreeSet::new();
    // The owner's `is_partial` flag may be one tick out of date, so also assume that a long list of unreadable blocks
    // is incomplete.
    let mut partial = volume.faults().unreadable.is_partial || known.len() >= SUSPECTS_MAX / 2;
    for block in known.iter().map(|block| block.0).filter(|block| *block < end).chain(given) {
        if blocks.len() == SUSPECTS_MAX && !blocks.contains(&block) {
            partial = true;
            break;
        }
        blocks.insert(block);
    }
    if blocks.is_empty() {
        return Ok(VolumeChecked { partial, ..VolumeChecked::default() });
    }
    let unreadable: BTreeSet<u64> =
        damaged(volume, View::Live, &blocks).try_collect().await.map_err(aborted)?;
    let (lineage, _) = volume.lineage().await.map_err(aborted)?;
    let mut snapshot_ids = Vec::new();
    for snapshot in lineage.snapshots.iter().map(|info| info.snapshot) {
        let mut found = damaged(volume, View::Snapshot(snapshot), &blocks);
        if found.try_next().await.map_err(aborted)?.is_some() {
            snapshot_ids.push(snapshot.0);
        }
    }
    let others = blocks.difference(&unreadable).filter(|_| !snapshot_ids.is_empty());
    let snapshot_ranges = ranges(others);
    Ok(VolumeChecked { ranges: ranges(&unreadable), snapshot_ids, snapshot_ranges, partial })
}

/// Streams those of `blocks` that are unreadable in the given view.
fn damaged<'a>(
    volume: &'a VolumeHandle,
    view: View,
    blocks: &'a BTreeSet<u64>,
) -> BoxStream<'a, Result<u64, VolumeError>> {
    let read = move |block: u64| async move {
        match volume.read_view(view, block * BLOCK, 1).await {
            // A block isn't damaged if it can be read, or if its snapshot was deleted during the check.
            Ok(_) | Err(VolumeError::UnknownSnapshot { .. }) => None,
            Err(VolumeError::Damaged { .. }) => Some(Ok(block)),
            Err(error) => Some(Err(error)),
        }
    };
    stream::iter(blocks.iter().copied()).map(read).buffered(READS_MAX).filter_map(std::future::ready).boxed()
}

/// Merges ascending block numbers into ranges.
fn ranges<'a>(blocks: impl IntoIterator<Item = &'a u64>) -> Vec<BlockRange> {
    let mut ranges: Vec<BlockRange> = Vec::new();
    for block in blocks {
        match ranges.last_mut() {
            Some(last) if last.first + last.count == *block => last.count += 1,
            _ => ranges.push(BlockRange { first: *block, count: 1 }),
        }
    }
    ranges
}

/// Returns the faults that the volume's owner knows of, for the process status.
pub fn faults(volume: &VolumeHandle) -> v1::VolumeFaults {
    let VolumeFaults { unreadable, stalled } = volume.faults();
    let mut hasher = DefaultHasher::new();
    unreadable.hash(&mut hasher);
    let message = |stalled: &StalledResync| {
        let obstacle = match stalled.obstacle {
            ResyncObstacle::Unreachable => "unreachable",
            ResyncObstacle::Refused => "refused",
            ResyncObstacle::NoSpace => "no-space",
            ResyncObstacle::NoSource => "no-source",
            ResyncObstacle::AwaitsOrigin => "awaits-origin",
            ResyncObstacle::TooSlow => "too-slow",
            ResyncObstacle::Failed => "failed",
        };
        v1::StalledResync { store_id: stalled.store.0, obstacle: obstacle.to_owned() }
    };
    v1::VolumeFaults {
        // The digest must not return to an earlier value, not even to 0. A check is stamped with the digest from before
        // its reads, so its findings would appear current after the blocks have been overwritten.
        damage_digest: if unreadable.revision > 0 { hasher.finish() | 1 } else { 0 },
        lacks_space: volume.status().lacks_space,
        stalled: stalled.iter().map(message).collect(),
    }
}
