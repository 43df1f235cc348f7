//! Builds the rows of the live view once for all watchers on this host, and only while there are watchers.
//!
//! ```text
//!  state ────────────────────────────┐
//!  hosts: facts, metrics, migrations ┴─▶ rows ─▶ watchers
//!        polled at most once a second        at most twice a second
//! ```
//! Hosts are polled in a separate loop, so an unresponsive host delays no rows.

use super::rows::{Rows, reuse_if_equal, table};
use crate::agent::{Agents, Facts};
use crate::views::host::{HostViews, add_metrics};
use crate::{
    admin::pool,
    monitoring::alerts,
    views::{self, progress},
    vm::guest_info,
};
use pool_state::PoolState;
use pool_state::scope::HIDDEN;
use pool_state::state::{Host, Migration, Task};
use poold_core::clock::pool_ms;
use poold_core::context::NodeContext;
use poold_core::scope;
use poold_host::lease::LeaderHandle;
use proto::HostId;
use proto::labels::Labels;
use proto::v1::{self, AgentFigures, MigrationRecord, VmFigures};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Minimum interval between two rebuilds of the live view's rows.
const ROWS_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which the live view polls the hosts. Each polling round queries migration progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Host metrics are queried once in this many polling rounds; hosts sample them every 5 s.
const METRICS_ROUNDS: u32 = 5;

/// Number of polling rounds between queries of volume and guest status. The first value applies while data is being
/// copied, the second when the pool is idle.
const FACTS_ROUNDS_BUSY: u32 = 2;
const FACTS_ROUNDS_IDLE: u32 = 10;

/// How long finished tasks and migrations remain in the live view.
const ENDED_MS: u64 = 10 * 60_000;

/// Number of significant bits to which a volume's used space is rounded in the live view. This is more precise than the
/// web console shows, but coarse enough that most writes cause no update.
const USED_BITS: u32 = 10;

/// The latest facts, metrics and migration progress polled from the hosts.
#[derive(Debug, Default)]
struct PolledData {
    facts: Arc<Facts>,
    figures: Arc<BTreeMap<HostId, AgentFigures>>,
    /// Progress records of running migrations, by migration ID.
    records: Arc<BTreeMap<u64, MigrationRecord>>,
}

/// Builds and publishes the table rows of the live view. All clones of a `Board` share the same rows.
#[derive(Clone)]
pub struct Board {
    shared: Arc<Shared>,
}

struct Shared {
    context: NodeContext,
    agents: Agents,
    hosts: HostViews,
    /// The current rows of the live view; `None` until they have been built for the first time.
    rows: watch::Sender<Option<Arc<Rows>>>,
    /// Whether the background task that keeps `rows` up to date is running.
    is_running: Mutex<bool>,
    /// The latest answers of the hosts.
    polled: watch::Sender<Arc<PolledData>>,
}

impl Board {
    /// Creates the shared builder of the web console's live view. It stays idle until a client watches it.
    #[must_use]
    pub fn new(context: NodeContext, agents: Agents, leader: LeaderHandle) -> Self {
        let hosts = HostViews::new(context.consensus.clone(), leader);
        let (rows, is_at_work) = (watch::Sender::new(None), Mutex::new(false));
        Self {
            shared: Arc::new(Shared {
                context,
                agents,
                hosts,
                rows,
                is_running: is_at_work,
                polled: watch::Sender::default(),
            }),
        }
    }

    /// Subscribes to the rows of the live view, and starts the task that builds them if it is not running.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Option<Arc<Rows>>> {
        let mut rows = self.shared.rows.subscribe();
        // Mark the current rows as changed, so that a new subscriber receives them too.
        rows.mark_changed();
        let mut is_at_work = self.shared.is_running.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::mem::replace(&mut *is_at_work, true) {
            let shared = self.shared.clone();
            tokio::spawn(async move {
                let known = &shared.polled;
                tokio::select! {
                    () = shared.build_rows(known.subscribe()) => {}
                    () = shared.poll_hosts(known) => {}
                    () = shared.context.shutdown.cancelled() => {}
                }
            });
        }
        rows
    }

    /// Returns the rows as `scope` sees them. `before` is the previous result for the same watcher.
    pub(super) fn limited(&self, rows: Arc<Rows>, scope: &Labels, before: Option<&Rows>) -> Arc<Rows> {
        if scope.is_empty() {
            return rows;
        }
        let polled = self.shared.polled.borrow().clone();
        Arc::new(self.shared.rows(scope::view(scope, rows.state.clone()), &polled, before))
    }
}

impl Shared {
    /// Rebuilds the live view's rows whenever the pool state or polled data changes, until no watcher is left.
    async fn build_rows(&self, mut known: watch::Receiver<Arc<PolledData>>) {
        let mut states = self.context.consensus.watch();
        let mut last: Option<Arc<Rows>> = None;
        loop {
            let (state, said) = (states.borrow_and_update().clone(), known.borrow_and_update().clone());
            let rows = Arc::new(self.rows(state, &said, last.as_deref()));
            last = Some(rows.clone());
            self.rows.send_replace(Some(rows));
            tokio::time::sleep(ROWS_INTERVAL).await;
            {
                // Check for watchers under the lock, so that none can subscribe between the check and the task's exit.
                let mut is_at_work = self.is_running.lock().unwrap_or_else(PoisonError::into_inner);
                if self.rows.receiver_count() == 0 {
                    *is_at_work = false;
                    self.rows.send_replace(None);
                    self.polled.send_replace(Arc::default());
                    return;
                }
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = known.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Polls the hosts for facts, metrics and migration progress.
    async fn poll_hosts(&self, known: &watch::Sender<Arc<PolledData>>) {
        let mut rounds = tokio::time::interval(POLL_INTERVAL);
        rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for round in (0..=u32::MAX).cycle() {
            rounds.tick().await;
            let state = self.context.consensus.local();
            // Normally poll only hosts that are up. Without quorum that information is stale, so poll every member.
            let is_cut_off = !self.context.consensus.is_in_contact();
            let hosts = || state.members().filter(|host| is_cut_off || host.is_up()).map(|host| host.id);
            let facts_rounds = if is_busy(&state) { FACTS_ROUNDS_BUSY } else { FACTS_ROUNDS_IDLE };
            let before = known.borrow().clone();
            let facts = async {
                match round % facts_rounds {
                    0 => Arc::new(self.agents.facts_of(hosts()).await),
                    _ => before.facts.clone(),
                }
            };
            let figures = async {
                match round % METRICS_ROUNDS {
                    0 => Arc::new(self.agents.metrics_of(hosts()).await),
                    _ => before.figures.clone(),
                }
            };
            let (facts, figures, records) = tokio::join!(facts, figures, self.records(&state));
            known.send_replace(Arc::new(PolledData { facts, figures, records: Arc::new(records) }));
        }
    }

    /// Queries the source hosts for the progress of running migrations.
    async fn records(&self, state: &PoolState) -> BTreeMap<u64, MigrationRecord> {
        let runs = state.migrations.values().filter(|it| it.is_under_way() && it.record.is_none());
        let asked = runs.map(|it| async move {
            let record = self.agents.migration_progress(it.source, it.vm);
            Some((it.id.0, tokio::time::timeout(POLL_INTERVAL, record).await.ok()?.ok()?))
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    fn rows(&self, state: Arc<PoolState>, known: &PolledData, before: Option<&Rows>) -> Rows {
        let consensus = &self.context.consensus;
        let now_ms = pool_ms();
        let is_recent = |ended_ms: Option<u64>| ended_ms.is_none_or(|ended_ms| ended_ms + ENDED_MS > now_ms);
        let ended_ms = |it: &Migration| state.tasks.get(&it.task).and_then(|task| task.ended_ms);
        let hosts = self.hosts.list(&state).hosts.into_iter().map(|mut host| {
            add_metrics(&mut host, &known.figures);
            host.lease_age_ms = 0;
            (host.id, host)
        });
        let vms = state.vms.values().filter(|it| it.name != HIDDEN).map(|vm| {
            let mut row = views::vm(&state, vm);
            guest_info::add_known(&known.facts, vm, &mut row);
            (row.spec, row.revision) = (None, 0);
            for text in [&mut row.kernel, &mut row.initrd, &mut row.cmdline] {
                text.clear();
            }
            (row.id, row)
        });
        let volumes = state.listed_volumes().filter(|it| it.name != HIDDEN).map(|volume| {
            let mut row = progress::volume(&state, volume, &known.facts);
            (row.io, row.revision) = (None, 0);
            let replicas = row.replicas.iter_mut().map(|replica| &mut replica.used_bytes);
            for bytes in replicas.chain([&mut row.used_bytes, &mut row.physical_bytes]).flatten() {
                *bytes = rounded(*bytes);
            }
            (row.id, row)
        });
        let tasks = state.tasks.values().filter(|task| is_recent(task.ended_ms));
        let tasks = tasks.map(|task| (task.id.0, progress::task(&state, task, &known.facts)));
        let migrations = state
            .migrations
            .values()
            .filter(|it| it.is_running() || ended_ms(it).is_some_and(|ended_ms| is_recent(Some(ended_ms))));
        let migrations = migrations.map(|it| {
            let mut row = views::migration(&state, it);
            row.record = row.record.or_else(|| known.records.get(&it.id.0).cloned());
            if let Some(record) = &mut row.record {
                record.per_round.clear();
            }
            row.revision = 0;
            (row.id, row)
        });
        let silent = |host: &&Host| host.id != self.context.host && !known.figures.contains_key(&host.id);
        let missing_hosts = match consensus.is_in_contact() {
            true => Vec::new(),
            false => state.members().filter(silent).map(|host| host.name.clone()).collect(),
        };
        let mut figures = vm_metrics(&known.figures);
        figures.retain(|it| state.vms.get(&proto::VmId(it.vm_id)).is_some_and(|vm| vm.name != HIDDEN));
        let pool = v1::Pool { revision: 0, ..pool::view(consensus, &state) };
        Rows {
            missing_hosts,
            pool: reuse_if_equal(pool, before.map(|it| &it.pool)),
            hosts: table(hosts, before.map(|it| &it.hosts)),
            vms: table(vms, before.map(|it| &it.vms)),
            volumes: table(volumes, before.map(|it| &it.volumes)),
            tasks: table(tasks, before.map(|it| &it.tasks)),
            migrations: table(migrations, before.map(|it| &it.migrations)),
            alerts: reuse_if_equal(alerts::active_alerts(&self.context, &state), before.map(|it| &it.alerts)),
            figures: reuse_if_equal(figures, before.map(|it| &it.figures)),
            state: state.clone(),
        }
    }
}

fn rounded(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(USED_BITS);
    bytes >> dropped << dropped
}

/// Collects the metrics of all VMs. If two hosts report a VM that has just migrated, the newer sample wins.
fn vm_metrics(hosts: &BTreeMap<HostId, AgentFigures>) -> Vec<VmFigures> {
    let mut newest: BTreeMap<u64, (u64, VmFigures)> = BTreeMap::new();
    for host in hosts.values() {
        for vm in &host.vms {
            let figures = VmFigures { vm_id: vm.vm_id, figures: vm.figures };
            let known = newest.entry(vm.vm_id).or_insert((host.time_ms, figures));
            if known.0 < host.time_ms {
                *known = (host.time_ms, figures);
            }
        }
    }
    newest.into_values().map(|(_, figures)| figures).collect()
}

/// Returns whether a copy, resync or scrub is running, whose progress changes every second.
fn is_busy(state: &PoolState) -> bool {
    let is_work = |task: &Task| progress::hosts_of(state, task).is_some();
    let is_behind = || {
        state
            .listed_volumes()
            .any(|volume| volume.replicas.iter().any(|store| state.is_behind(volume, *store)))
    };
    state.tasks.values().any(is_work) || is_behind()
}

#[cfg(test)]
mod tests {
    use super::rounded;

    #[test]
    fn used_space_keeps_the_digits_that_a_page_shows() {
        for bytes in [0, 4096, 2_936_013, 20 << 20, (7 << 40) + 12_345, u64::MAX] {
            assert!(bytes - rounded(bytes) <= bytes / 500, "{bytes}");
        }
        assert_eq!(rounded((100 << 30) + 4096), rounded(100 << 30));
    }
}
