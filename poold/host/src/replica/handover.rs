//! Returns a migrated VM to its source if the target does not take over its disks.
//!
//! The target can't run the guest until every in-sync replica has admitted it or was evicted. A host whose replica has
//! not admitted it therefore refuses it from then on, and reports the reclaim. The pool rejects that report after an
//! eviction. `tests/models/handover.pml` checks this.
//!
//! A restarted daemon forgets its refusal. Should the target then run, the source finds that out from the replicas and
//! fences it.

use pool_state::state::Migration;
use pool_state::{PoolState, command::MigrationCommand};
use poold_core::context::NodeContext;
use proto::{Epoch, MigrationId, StoreId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Only intervals with a quorum count as waiting time, so that the target can have learned of the commit.
const INTERVAL_MS: u64 = 500;

/// This host's decision on the target of each committed migration. Clones share their state.
#[derive(Clone, Default)]
pub struct Handovers {
    admitted: Arc<Mutex<BTreeMap<MigrationId, bool>>>,
}

impl Handovers {
    /// Returns whether the current owner of `volume` may attach, and records that.
    pub fn admit(&self, state: &PoolState, volume: VolumeId) -> bool {
        let migration = || {
            state.migrations.get(&state.vms.get(&state.volumes.get(&volume)?.attached_to?)?.intent?.migration)
        };
        let Some(migration) = migration().filter(|it| it.is_committed()) else { return true };
        let mut admitted = self.admitted.lock().unwrap_or_else(PoisonError::into_inner);
        admitted.retain(|id, _| {
            id.0 > state.revision || state.migrations.get(id).is_some_and(Migration::is_running)
        });
        let is_admitted = admitted.entry(migration.id).or_insert(true);
        *is_admitted |= state.obstacle_of_reclaim(migration).is_some();
        *is_admitted
    }

    /// Refuses a migration's target from now on. Returns `false` if it has been admitted.
    fn refuse(&self, migration: MigrationId) -> bool {
        !*self.admitted.lock().unwrap_or_else(PoisonError::into_inner).entry(migration).or_insert(false)
    }

    /// Watches the committed migrations. `promised` returns the epoch that a local replica has promised.
    pub async fn watch(&self, context: &NodeContext, promised: impl Fn(StoreId, VolumeId) -> Option<Epoch>) {
        let (mut states, mut intervals) = (context.consensus.watch(), BTreeMap::new());
        let pending = |state: &PoolState| -> Vec<MigrationId> {
            let all = state
                .running_migrations()
                .filter(|it| it.target != context.host && state.obstacle_of_reclaim(it).is_none());
            all.map(|it| it.id).collect()
        };
        // The running migrations whose target has been the leader.
        let mut led = BTreeSet::new();
        loop {
            let is_due = |state: &Arc<PoolState>| {
                let leader = context.consensus.leader();
                let all =
                    state.running_migrations().filter(|it| Some(it.target) == leader || led.contains(&it.id));
                led = all.map(|it| it.id).collect();
                !pending(state).is_empty()
            };
            if states.wait_for(is_due).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
            let Ok(state) = context.consensus.read_linearizable().await else { continue };
            intervals = pending(&state)
                .into_iter()
                .map(|id| (id, intervals.get(&id).map_or(1, |count| count + 1)))
                .collect();
            for (id, count) in &intervals {
                let Some(migration) = state.migrations.get(id) else { continue };
                let is_deposed = led.contains(id) && context.consensus.leader() != Some(migration.target);
                let timeout_ms = state.handover_timeout_ms(migration, context.host, is_deposed);
                let is_overdue = timeout_ms.is_some_and(|ms| count * INTERVAL_MS >= ms);
                let is_untouched =
                    migration.handed.iter().filter_map(|it| state.volumes.get(&it.volume)).any(|volume| {
                        state
                            .serving_members(volume)
                            .any(|it| promised(it.store, volume.id).is_some_and(|epoch| epoch < volume.epoch))
                    });
                if is_overdue && is_untouched && self.refuse(migration.id) {
                    tracing::warn!(migration = %migration.id, "the target does not take over; returning the VM");
                    context
                        .report(MigrationCommand::MigrationReclaim { migration: migration.id }.into())
                        .await;
                }
            }
        }
    }
}
