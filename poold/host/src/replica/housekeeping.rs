//! Periodic housekeeping for each served store: reports its status to the pool and frees the data of deleted volumes.
//!
//! Invariant: the pool state that justifies freeing a volume's data is read after the store's volumes were listed.

use super::labels::Labels;
use super::lost_found;
use super::stores::StoreFacts;
use super::unclaimed::Unclaimed;
use pool_state::{
    PoolState,
    command::{Command, DiskCommand, DiskServes, HostCommand, ReportInventory, UpdateHost, VolumeCommand},
    state::{HostState, StoreSpace, Volume},
    stored::{IsrCorrection, StoreContents},
};
use poold_core::context::NodeContext;
use poold_core::polling;
use proto::{ByteCount, StoreId, VolumeId};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use storage::{ReplicaServer, Usage};
use store_adapter::inventory::{contents, reported};
use tokio::{task::spawn_blocking, time::sleep_until};

/// Interval between housekeeping passes while the pool state does not change. It is also the retry delay if announcing
/// the store or removing a volume's data fails.
pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of replica reports that are sent to the pool concurrently. A drained disk may have had thousands of
/// replicas.
const CONCURRENT_REPORTS_MAX: usize = 32;

/// Maximum number of volume names in one warning.
const NAMES_MAX: usize = 5;

/// Runs the housekeeping of one store.
pub struct Housekeeper {
    context: NodeContext,
    store: StoreId,
    server: ReplicaServer,
    unclaimed: Unclaimed,
    labels: Labels,
    boot_id: String,
    is_upgraded: bool,
    /// The last pool state whose changes were examined.
    seen: Arc<PoolState>,
}

/// The parts of the pool state whose change triggers a housekeeping pass, as the deletion of a volume does.
type Interests = (Option<HostState>, u32, bool, usize);

impl Housekeeper {
    pub fn new(context: NodeContext, store: StoreId, server: ReplicaServer, boot_id: String) -> Self {
        // Use the directory that the replica server holds open, since another disk may have been mounted at its path
        // since.
        let dir = server.folder().path();
        let (unclaimed, labels) = (Unclaimed::open(dir), Labels::open(dir));
        let seen = context.consensus.local();
        Self { context, store, server, unclaimed, labels, boot_id, is_upgraded: false, seen }
    }

    /// Runs one housekeeping pass and returns the store's statistics.
    pub async fn pass(&mut self) -> StoreFacts {
        if !self.is_upgraded {
            self.server.upgrade_format().await;
            self.is_upgraded = true;
        }
        let freed = self.settle().await;
        if self.account().await && self.report_replicas().await {
            self.report_snapshots().await;
            self.announce().await;
        }
        // Read the store's statistics on a blocking thread, so that a hung disk does not stall other tasks.
        let server = self.server.clone();
        let facts = spawn_blocking(move || StoreFacts::of(&server)).await.unwrap_or_default();
        match facts.usage {
            Some(usage) => self.report_space(usage).await,
            None => tracing::warn!(store = %self.store, "can't read the usage of the block store's disk"),
        }
        if facts.usage.is_some_and(Usage::needs_watching) {
            self.server.check_space().await;
        }
        self.free(freed).await;
        self.note_labels().await;
        lost_found::report(&self.context, (self.store, &facts.used_bytes), &self.unclaimed, &self.labels)
            .await;
        facts
    }

    /// Waits until the next housekeeping pass is due, and records the names of volumes meanwhile. Returns `false` if the
    /// daemon is shutting down.
    pub async fn wait_for_work(&mut self) -> bool {
        let (mut states, due) = (self.context.consensus.watch(), polling::due(HOUSEKEEPING_INTERVAL));
        loop {
            let state = states.borrow_and_update().clone();
            let before = std::mem::replace(&mut self.seen, state.clone());
            let (mut has_left, mut is_unnamed) = (false, false);
            before.volumes.changes(&state.volumes, |id, old, new| {
                let is_here = |volume: &&Volume| volume.replicas.contains(&self.store);
                has_left |=
                    new.is_none() && (old.filter(is_here).is_some() || self.labels.get(*id).is_some());
                is_unnamed |=
                    new.filter(is_here).is_some_and(|it| it.was_opened() && !self.labels.describes(it));
            });
            if has_left || self.interests(&state) != self.interests(&before) {
                return true;
            }
            // A recovered pool has no other source of a volume's name and size, so they don't wait for the next pass.
            if is_unnamed {
                self.note_labels().await;
            }
            tokio::select! {
                biased;
                () = self.context.shutdown.cancelled() => return false,
                () = sleep_until(due) => return true,
                changed = states.changed() => if changed.is_err() { return false },
            }
        }
    }

    /// Frees the remaining data of a disk that the pool has removed. Returns whether the store is now empty.
    pub async fn leave(&mut self) -> bool {
        let freed = self.settle().await;
        self.free(freed).await;
        self.stored().await.is_empty()
    }

    fn interests(&self, state: &PoolState) -> Interests {
        let host = state.hosts.get(&self.context.host).map(|host| host.state);
        let has_problem = state.store(self.store).is_some_and(|store| store.problem().is_some());
        (host, state.settings.feature_level, has_problem, state.inventory.volumes.len())
    }

    /// Updates the store's own record of its volumes' names and sizes from the pool state, and saves it.
    async fn note_labels(&mut self) {
        let (server, state) = (self.server.clone(), self.context.consensus.local());
        let mut labels = self.labels.clone();
        let noted = spawn_blocking(move || {
            labels.note(&state, &server);
            labels
        });
        if let Ok(labels) = noted.await {
            self.labels = labels;
        }
    }

    async fn stored(&self) -> BTreeSet<VolumeId> {
        self.listed(|server| server.volumes()).await
    }

    async fn listed(&self, list: fn(&ReplicaServer) -> Vec<VolumeId>) -> BTreeSet<VolumeId> {
        let server = self.server.clone();
        let listed = spawn_blocking(move || list(&server)).await;
        listed.unwrap_or_default().into_iter().collect()
    }

    /// Returns the stored volumes that the pool has deleted or that no longer have a replica here.
    async fn settle(&mut self) -> Vec<VolumeId> {
        // List the store's volumes before reading the pool state. Every listed volume then predates that state, so one
        // that is missing from it must have been deleted.
        let stored: Vec<VolumeId> = self.stored().await.into_iter().collect();
        let settled = self.unclaimed.settle(&self.context.consensus.local(), self.store, &stored);
        settled.unwrap_or_else(|error| {
            tracing::warn!(%error, "can't write the record of unclaimed data; no data is freed");
            Vec::new()
        })
    }

    async fn present(&self) -> StoreContents {
        StoreContents {
            store: self.store,
            incarnation: self.server.incarnation(),
            stored: self.stored().await,
            half_made: self.listed(|server| server.incomplete_volumes()).await,
            unclaimed: self.unclaimed.volumes().clone(),
        }
    }

    async fn unreported_mismatches(&self) -> (Vec<IsrCorrection>, Arc<PoolState>) {
        // Read the pool state before listing the store's replicas. Otherwise a replica created in between would appear
        // in the state but not in the list, and look lost.
        let state = self.context.consensus.local();
        (self.present().await.account(&state), state)
    }

    /// After a pool recovery, reports the write position of each replica in this store to the pool. Returns whether no
    /// report remains to be sent.
    async fn report_replicas(&self) -> bool {
        let state = self.context.consensus.local();
        if !state.wants_report(self.store, &self.server.incarnation()) {
            return true;
        }
        let (present, server, labels) = (self.present().await, self.server.clone(), self.labels.clone());
        let reports = spawn_blocking(move || {
            present.reports(&state, |volume| {
                let size = labels.get(volume).map(|label| label.size).unwrap_or_default();
                Some(reported(volume, server.reach(volume)?, size))
            })
        });
        let reports: Vec<ReportInventory> = match reports.await {
            Ok(reports) => reports,
            Err(error) => {
                tracing::error!(%error, store = %self.store, "inspecting the store's replicas failed");
                return false;
            }
        };
        for report in reports {
            let command = Command::Volume(VolumeCommand::ReportInventory(report));
            if let Err(error) = self.context.try_report(command).await {
                tracing::warn!(%error, store = %self.store, "reporting the positions of this store's replicas failed");
                return false;
            }
        }
        true
    }

    /// Reports the snapshots that this store's in-sync replicas hold, if they differ from those in a recovered pool
    /// state.
    async fn report_snapshots(&self) {
        let state = self.context.consensus.local();
        let (present, server) = (self.present().await, self.server.clone());
        let reports = spawn_blocking(move || {
            present
                .snapshot_reports(&state, |volume| contents(server.reach(volume)?, &server.lineage(volume)))
        });
        let reports = futures::stream::iter(reports.await.unwrap_or_default());
        let report = |report| self.context.report(Command::Unclaimed(report));
        futures::StreamExt::for_each_concurrent(reports, CONCURRENT_REPORTS_MAX, report).await;
    }

    /// Reports replicas that are missing or differ from the pool state. Returns whether the store may be announced to
    /// the pool.
    async fn account(&self) -> bool {
        let (statements, _) = self.unreported_mismatches().await;
        if statements.is_empty() {
            return true;
        }
        let say = |IsrCorrection { change, .. }| {
            tracing::warn!(volume = %change.volume, "this host's store does not match the replica recorded in the pool's state");
            self.context.report(Command::Volume(VolumeCommand::RemoveFromIsr(change)))
        };
        futures::StreamExt::for_each_concurrent(
            futures::stream::iter(statements),
            CONCURRENT_REPORTS_MAX,
            say,
        )
        .await;
        let (statements, state) = self.unreported_mismatches().await;
        let due = statements.iter().filter(|statement| statement.is_due_first);
        let due: Vec<VolumeId> = due.map(|statement| statement.change.volume).collect();
        if due.is_empty() {
            return true;
        }
        let names = due.iter().take(NAMES_MAX).filter_map(|id| Some(state.volumes.get(id)?.name.as_str()));
        tracing::warn!(
            store = %self.store,
            count = due.len(),
            volumes = names.collect::<Vec<_>>().join(", "),
            "this host's block store stays out of the pool for now: its replicas of these volumes do not match the pool's \
             state, which has not recorded that yet"
        );
        false
    }

    /// Reports the store's incarnation and certificate to the pool, unless the pool state already has them. For the
    /// host's first store, the report also carries the host's own details.
    async fn announce(&self) {
        let state = self.context.consensus.local();
        let Some(known) = state.hosts.get(&self.context.host).filter(|host| host.is_member()) else { return };
        let (incarnation, replica_fingerprint) =
            (self.server.incarnation(), self.server.certificate_fingerprint());
        if let Some(disk) = state.disks.get(&self.store) {
            let is_known = disk.incarnation.as_ref() == Some(&incarnation)
                && disk.replica_fingerprint == Some(replica_fingerprint)
                && disk.problem.is_none();
            if !is_known {
                let serves = DiskServes { disk: self.store, incarnation, replica_fingerprint };
                self.context.report(Command::Disk(DiskCommand::DiskServes(serves))).await;
            }
            return;
        }
        if self.store != self.context.host.into() {
            // An additional disk that the pool state doesn't list has just been removed, so there is nothing to
            // announce.
            return;
        }
        let facts = UpdateHost {
            host: self.context.host,
            incarnation,
            replica_fingerprint,
            boot_id: self.boot_id.clone(),
            address: self.context.address.to_string(),
            vm_memory: ByteCount(self.context.vm_memory_bytes),
        };
        let is_known = known.state != HostState::Joining
            && known.incarnation.as_ref() == Some(&facts.incarnation)
            && known.replica_fingerprint == Some(facts.replica_fingerprint)
            && known.boot_id == facts.boot_id
            && known.address == facts.address
            && known.vm_memory == facts.vm_memory;
        if !is_known {
            self.context.report(Command::Host(HostCommand::UpdateHost(facts))).await;
        }
    }

    /// Reports the disk's usage, but only after a significant change, since each report is a Raft entry.
    async fn report_space(&self, usage: Usage) {
        let space = StoreSpace { used: ByteCount(usage.used), capacity: ByteCount(usage.capacity) };
        let state = self.context.consensus.local();
        let Some(known) = state.store(self.store).filter(|store| store.host.state == HostState::Up) else {
            return;
        };
        if known.space().is_some_and(|before| !differs(before, space)) {
            return;
        }
        let command = match known.disk {
            Some(disk) => Command::Disk(DiskCommand::SetDiskSpace { disk: disk.id, space }),
            None => Command::Host(HostCommand::SetHostStore { host: self.context.host, store: space }),
        };
        self.context.report(command).await;
    }

    async fn free(&self, volumes: Vec<VolumeId>) {
        for volume in volumes {
            match self.server.delete_volume(volume).await {
                Ok(()) => tracing::info!(%volume, "freed the data of a deleted volume"),
                Err(error) => tracing::warn!(%volume, %error, "can't free the data of a deleted volume yet"),
            }
        }
    }
}

/// Returns whether a usage change is worth reporting: 2%, or 0.2% if it changes whether the disk accepts new replicas.
fn differs(before: StoreSpace, now: StoreSpace) -> bool {
    let change = before.used.0.abs_diff(now.used.0).max(before.capacity.0.abs_diff(now.capacity.0));
    let permille = change.saturating_mul(1000) / now.capacity.0.max(1);
    permille >= 20 || (permille >= 2 && before.has_space() != now.has_space())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(used: u64) -> StoreSpace {
        StoreSpace { used: ByteCount(used), capacity: ByteCount(100_000) }
    }

    #[test]
    fn the_pool_hears_of_a_disk_when_it_matters() {
        assert!(!differs(space(50_000), space(51_900)));
        assert!(differs(space(50_000), space(52_000)));
        assert!(!differs(space(84_950), space(85_050)), "to and fro around the limit");
        assert!(differs(space(84_900), space(85_200)));
        assert!(differs(space(85_200), space(84_900)));
    }

    /// The pool state and the block store must use the same disk usage limit for accepting new volumes.
    #[test]
    fn the_pool_and_the_store_have_one_limit() {
        assert_eq!(pool_state::limits::STORE_REPLICAS_PERCENT_MAX, storage::replica::NO_NEW_VOLUMES_PERCENT);
    }
}
