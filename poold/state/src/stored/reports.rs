//! The reports that a block store sends after a pool recovery: the last write of each of its replicas, and their
//! snapshots.

use super::StoreContents;
use crate::{
    PoolState,
    command::{ReportInventory, ReportedReplica, UnclaimedCommand},
    recovery::JUMP,
    safety::Rule,
    state::{Volume, volume::inventory::CopyContents},
};
use types::VolumeId;

/// Maximum number of replicas per report. Each takes a few hundred bytes at most, and a log entry is limited to 256
/// KiB.
const COPIES_MAX: usize = 1_000;

impl StoreContents {
    /// Returns the replica inventory reports that the pool awaits from this store after a recovery, if any. `describe`
    /// reads the store's replica of a volume.
    pub fn reports(
        &self,
        state: &PoolState,
        describe: impl Fn(VolumeId) -> Option<ReportedReplica>,
    ) -> Vec<ReportInventory> {
        if !state.wants_report(self.store, &self.incarnation) {
            return Vec::new();
        }
        let wanted = self.stored.iter().copied().filter(|volume| state.awaits_inventory(*volume));
        let copies: Vec<ReportedReplica> = wanted.filter_map(describe).collect();
        let report = |copies: &[ReportedReplica]| ReportInventory {
            store: self.store,
            incarnation: self.incarnation.clone(),
            copies: copies.to_vec(),
            is_last: false,
        };
        let mut reports: Vec<ReportInventory> = copies.chunks(COPIES_MAX).map(report).collect();
        if reports.is_empty() {
            // Send an empty report if the store has no replicas to list, because the pool waits for a report from it
            // too.
            reports.push(report(&[]));
        }
        if let Some(last) = reports.last_mut() {
            last.is_last = true;
        }
        reports
    }

    /// Returns a report for each in-sync replica whose snapshots differ from those in `state`; always empty for a pool
    /// that has never been recovered. `read` must return store contents that are no older than `state`.
    pub fn snapshot_reports(
        &self,
        state: &PoolState,
        read: impl Fn(VolumeId) -> Option<CopyContents>,
    ) -> Vec<UnclaimedCommand> {
        let is_wanted = state.revision >= JUMP;
        if !is_wanted || !Rule::RecoveryFindsSnapshots.holds() {
            return Vec::new();
        }
        let is_in_sync = |volume: &&Volume| {
            let member = volume.isr_member(self.store).filter(|_| !state.awaits_inventory(volume.id));
            member.is_some_and(|member| member.after_power_loss(&self.incarnation).is_some())
        };
        let report = |volume: &Volume| {
            let contents = read(volume.id).filter(|contents| state.differs_from(volume, contents))?;
            let (epoch, isr_version, seen) = (volume.epoch, volume.isr_version, state.revision);
            Some(UnclaimedCommand::ReportSnapshots { volume: volume.id, epoch, isr_version, contents, seen })
        };
        let volumes = self.stored.iter().filter_map(|id| state.volumes.get(id));
        volumes.filter(is_in_sync).filter_map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        features::NEWEST,
        state::{CopyCondition, InventoryStore, Position, Volume},
    };
    use std::collections::BTreeSet;
    use types::{ByteCount, Epoch, Incarnation, Sequence, StoreId};

    const ME: StoreId = StoreId(1);

    fn copy(volume: VolumeId) -> Option<ReportedReplica> {
        let (epoch, sequence, size) = (Epoch(u64::MAX), Sequence(u64::MAX), ByteCount(u64::MAX));
        let (last, condition) = (Position { epoch, sequence }, CopyCondition::Damaged);
        Some(ReportedReplica { volume, last, promised: epoch, condition, size })
    }

    #[test]
    fn a_store_reports_what_the_pool_waits_for_in_entries_that_fit_and_nothing_once_it_is_known() {
        let mut state = PoolState::default();
        state.settings.feature_level = NEWEST;
        let volumes: Vec<VolumeId> = (0..2_500).map(|id| VolumeId(u64::MAX - id)).collect();
        let incarnation = Incarnation("boot:log".to_owned());
        let stored = volumes.iter().copied().collect();
        let (half_made, unclaimed) = (BTreeSet::new(), BTreeSet::new());
        let present = StoreContents { store: ME, incarnation, stored, half_made, unclaimed };
        assert_eq!(present.reports(&state, copy), [], "nobody asks");
        for id in &volumes[1..] {
            let volume = Volume::unused(*id, &id.to_string(), ByteCount(1 << 20), vec![ME], 1, Vec::new());
            state.volumes.insert(*id, volume);
            state.inventory.volumes.insert(*id, Vec::new());
        }
        state.inventory.stores.insert(ME, InventoryStore::default());
        let reports = present.reports(&state, copy);
        assert_eq!(reports.iter().map(|report| report.copies.len()).sum::<usize>(), volumes.len() - 1);
        assert_eq!(reports.iter().map(|report| report.is_last).collect::<Vec<_>>(), [false, false, true]);
        let bytes = reports.iter().map(|report| rmp_serde::to_vec_named(report).unwrap().len()).max();
        assert!(bytes.unwrap() < types::limits::RAFT_ENTRY_BYTES_MAX - 1_024, "{bytes:?}");
        let reported =
            InventoryStore { incarnation: Some(present.incarnation.clone()), ..InventoryStore::default() };
        state.inventory.stores.insert(ME, reported);
        assert_eq!(present.reports(&state, copy), []);
    }

    #[test]
    fn a_store_that_has_nothing_says_so() {
        let mut state = PoolState::default();
        state.inventory.volumes.insert(VolumeId(5), Vec::new());
        let (incarnation, stored) = (Incarnation("boot:log".to_owned()), BTreeSet::new());
        let (half_made, unclaimed) = (BTreeSet::new(), BTreeSet::new());
        let present = StoreContents { store: ME, incarnation, stored, half_made, unclaimed };
        let reports = present.reports(&state, copy);
        assert!(reports.len() == 1 && reports[0].is_last && reports[0].copies.is_empty(), "{reports:?}");
    }
}
