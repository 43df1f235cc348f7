//! Finds the replicas of a volume in several stores and compares them with the newest one, for volume recovery.
//!
//! This is read-only and relies only on what the hosts report. The comparison proceeds one GiB at a time and stops at a
//! time limit; the result says how much was compared.

use crate::agent::Agents;
use pool_state::{
    PoolState,
    command::{ChosenCopy, ChosenSnapshot},
    state::Position,
};
use proto::{
    ByteCount, Epoch, Incarnation, Sequence, SnapshotId, StoreId, VolumeId,
    v1::{AgentCopy, AgentCopyRequest, VolumeCopy},
};
use std::time::{Duration, Instant};
use storage::{COMPARED_BYTES, PIECE_BYTES};

/// Time limit for comparing replicas: enough for a few hundred GiB, and short enough for a waiting operator.
const COMPARE_TIME: Duration = Duration::from_secs(15);

/// A host's description of a replica in one of its stores; `copy` is `None` if the host did not answer.
pub struct ReplicaReport {
    pub store: StoreId,
    pub copy: Option<AgentCopy>,
}

impl ReplicaReport {
    /// Returns whether the store holds any data of the volume.
    pub fn has_data(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.state != "none")
    }

    fn last(&self) -> (u64, u64) {
        self.copy.as_ref().map_or((0, 0), |copy| (copy.epoch, copy.sequence))
    }
}

/// Queries these stores for their replicas of a volume. The result is sorted newest first.
pub async fn find(
    agents: &Agents,
    state: &PoolState,
    volume: VolumeId,
    stores: &[StoreId],
) -> Vec<ReplicaReport> {
    let asked = stores.iter().map(|store| async move {
        let is_up = state.store(*store).is_some_and(|found| found.is_up());
        let request = AgentCopyRequest { volume_id: volume.0, store_id: store.0, compare_from: None };
        let copy = match is_up {
            true => agents.describe_copy(state.host_of_store(*store), request).await.ok(),
            false => None,
        };
        ReplicaReport { store: *store, copy }
    });
    let mut found = futures::future::join_all(asked).await;
    found.sort_by_key(|found| std::cmp::Reverse((found.has_data(), found.last())));
    found
}

/// Builds the API messages for a volume's replicas, comparing each one's data with that of the first (newest) replica.
pub async fn compared(
    agents: &Agents,
    state: &PoolState,
    volume: VolumeId,
    found: &[ReplicaReport],
) -> Vec<VolumeCopy> {
    let there: Vec<StoreId> = found.iter().filter(|it| it.has_data()).map(|it| it.store).collect();
    let end = found.iter().filter_map(|it| Some(it.copy.as_ref()?.end_bytes)).max().unwrap_or_default();
    let (mut differing, mut compared, start) = (vec![0; there.len()], 0, Instant::now());
    while there.len() > 1 && compared < end && start.elapsed() < COMPARE_TIME {
        let asked = there.iter().map(|store| {
            let (volume_id, store_id, compare_from) = (volume.0, store.0, Some(compared));
            let request = AgentCopyRequest { volume_id, store_id, compare_from };
            agents.describe_copy(state.host_of_store(*store), request)
        });
        let Ok(pieces) = futures::future::try_join_all(asked).await else { break };
        for (at, copy) in pieces.iter().enumerate() {
            differing[at] += differences(&pieces[0].pieces, &copy.pieces) * PIECE_BYTES;
        }
        compared += COMPARED_BYTES;
    }
    let compared = compared.min(end);
    let view = |found: &ReplicaReport| {
        let at = there.iter().position(|store| *store == found.store);
        let differs_bytes = at.filter(|at| *at > 0 && compared > 0).map(|at| differing[at]);
        let copy = found.copy.clone().unwrap_or_default();
        VolumeCopy {
            host: state.store_name(found.store),
            state: found.copy.as_ref().map_or("unreachable", |copy| copy.state.as_str()).to_owned(),
            written_ms: copy.written_ms,
            epoch: copy.epoch,
            sequence: copy.sequence,
            used_bytes: copy.used_bytes,
            differs_bytes,
            compared_bytes: if differs_bytes.is_some() { compared } else { 0 },
            snapshots: u32::try_from(copy.snapshots.len()).unwrap_or(u32::MAX),
            missing: missing(&copy),
        }
    };
    found.iter().map(view).collect()
}

/// Describes the data that a replica lacks, as far as its host can tell; empty if the replica is complete.
fn missing(copy: &AgentCopy) -> String {
    let surely = ByteCount(copy.missing_bytes);
    match copy.whole_sequence {
        _ if !is_incomplete(copy) => String::new(),
        Some(0) => {
            let held = ByteCount(copy.used_bytes);
            format!("everything but {held}, since it was never complete")
        }
        Some(_) if copy.missing_bytes > 0 => format!("at least {surely}, and some of the latest writes"),
        Some(_) | None => "some of the latest writes".to_owned(),
    }
}

/// Returns whether a replica is partial or damaged.
fn is_incomplete(copy: &AgentCopy) -> bool {
    ["partial", "damaged"].contains(&copy.state.as_str())
}

fn differences(one: &[u32], other: &[u32]) -> u64 {
    let length = one.len().max(other.len());
    let piece = |pieces: &[u32], at: usize| pieces.get(at).copied().unwrap_or_default();
    (0..length).filter(|at| piece(one, *at) != piece(other, *at)).count() as u64
}

/// Describes the replica chosen for a recovery, in the form that the Raft command needs.
pub fn chosen(volume: VolumeId, store: StoreId, copy: &AgentCopy, all: &[ReplicaReport]) -> ChosenCopy {
    let promised =
        all.iter().filter_map(|found| Some(found.copy.as_ref()?.promised)).max().unwrap_or_default();
    let snapshots = copy.snapshots.iter().map(|found| ChosenSnapshot {
        snapshot: SnapshotId(found.snapshot_id),
        at: Position { epoch: Epoch(found.epoch), sequence: Sequence(found.sequence) },
    });
    ChosenCopy {
        volume,
        store,
        incarnation: Incarnation(copy.incarnation.clone()),
        promised: Epoch(promised.max(copy.epoch)),
        snapshots: snapshots.collect(),
        depth: copy.depth,
        is_half_made: is_incomplete(copy),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_is_not_whole_says_what_it_lacks() {
        let copy = |state: &str, whole_sequence, missing_bytes| {
            let (state, used_bytes) = (state.to_owned(), 5 << 20);
            missing(&AgentCopy { state, whole_sequence, missing_bytes, used_bytes, ..AgentCopy::default() })
        };
        assert_eq!(copy("whole", Some(7), 0), "");
        assert!(copy("partial", Some(0), 0).contains("but 5 MiB"));
        assert!(copy("partial", Some(7), 3 << 20).starts_with("at least 3 MiB, "));
        for (state, sequence) in [("damaged", Some(7)), ("partial", None)] {
            assert_eq!(copy(state, sequence, 0), "some of the latest writes");
        }
    }

    #[test]
    fn pieces_differ_by_their_hashes_and_what_is_missing_has_no_data() {
        assert_eq!(differences(&[1, 0, 3], &[1, 2, 0]), 2);
        assert_eq!(differences(&[1, 2], &[1]), 1);
        assert_eq!(differences(&[0, 0], &[]), 0);
    }
}
