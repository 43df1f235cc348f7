//! Damaged blocks and stalled resyncs of a volume, for the daemon.
//!
//! A check relies on nothing but reads: it finds out which of the suspect blocks are still unreadable, and in which snapshots.

use proto::limits::BLOCK_BYTES;
use proto::v1::{self, BlockRange, VolumeChecked};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use storage::View;
use storage::owner::{ResyncObstacle, StalledResync, VolumeError, VolumeFaults, VolumeHandle};
use tonic::Status;

/// Blocks that one check reads in each view: 32 MiB, and twice as many as an owner remembers.
const SUSPECTS_MAX: usize = 8192;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Reads the suspect blocks, and those that the owner knows as unreadable.
///
/// # Errors
/// The volume is fenced or closed.
pub async fn check(volume: &VolumeHandle, suspects: &[BlockRange]) -> Result<VolumeChecked, Status> {
    let aborted = |error: VolumeError| Status::aborted(error.to_string());
    let end = volume.size_bytes().div_ceil(BLOCK);
    let given =
        suspects.iter().flat_map(|range| range.first..range.first.saturating_add(range.count).min(end));
    let known = volume.unreadable_blocks().await.map_err(aborted)?;
    let mut blocks = BTreeSet::new();
    // The summary may be a tick old, so a list that has just filled up counts, too.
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
    let mut unreadable = BTreeSet::new();
    for block in &blocks {
        if is_damaged(volume, View::Live, *block).await.map_err(aborted)? {
            unreadable.insert(*block);
        }
    }
    let (lineage, _) = volume.lineage().await.map_err(aborted)?;
    let mut snapshot_ids = Vec::new();
    for snapshot in lineage.snapshots.iter().map(|info| info.snapshot) {
        for block in &blocks {
            if is_damaged(volume, View::Snapshot(snapshot), *block).await.map_err(aborted)? {
                snapshot_ids.push(snapshot.0);
                break;
            }
        }
    }
    let others = blocks.difference(&unreadable).filter(|_| !snapshot_ids.is_empty());
    let snapshot_ranges = ranges(others);
    Ok(VolumeChecked { ranges: ranges(&unreadable), snapshot_ids, snapshot_ranges, partial })
}

async fn is_damaged(volume: &VolumeHandle, view: View, block: u64) -> Result<bool, VolumeError> {
    match volume.read_view(view, block * BLOCK, 1).await {
        // The snapshot was deleted during the check.
        Ok(_) | Err(VolumeError::UnknownSnapshot { .. }) => Ok(false),
        Err(VolumeError::Damaged { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Joins ascending blocks.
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

/// The faults that the owner knows, for its status.
pub fn faults(volume: &VolumeHandle) -> v1::VolumeFaults {
    let VolumeFaults { unreadable, stalled } = volume.faults();
    let mut hasher = DefaultHasher::new();
    (unreadable.count, unreadable.in_snapshots, unreadable.is_partial, &unreadable.offsets).hash(&mut hasher);
    let knows_damage = unreadable.count + unreadable.in_snapshots > 0;
    let message = |stalled: &StalledResync| {
        let obstacle = match stalled.obstacle {
            ResyncObstacle::Unreachable => "unreachable",
            ResyncObstacle::Refused => "refused",
            ResyncObstacle::NoSpace => "no-space",
            ResyncObstacle::NoSource => "no-source",
            ResyncObstacle::AwaitsOrigin => "awaits-origin",
            ResyncObstacle::TooSlow => "too-slow",
            ResyncObstacle::NeedsUpgrade => "needs-upgrade",
            ResyncObstacle::Failed => "failed",
        };
        v1::StalledResync { store_id: stalled.store.0, obstacle: obstacle.to_owned() }
    };
    v1::VolumeFaults {
        damage_digest: if knows_damage { hasher.finish() | 1 } else { 0 },
        lacks_space: volume.status().lacks_space,
        stalled: stalled.iter().map(message).collect(),
    }
}
