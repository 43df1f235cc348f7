//! Simulated post-copy: the guest runs on the target while the source's process still has some of its pages.
//!
//! Checked: no migration is done while pages are missing (I4), since its source's process is then destroyed.

use super::host::Key;
use super::world::{TICK_MS, World};
use pool_state::{reconcile::ObservedMigration, state::MigrationOutcome};
use types::{MigrationId, ProcessState, process::TargetPhase};

#[derive(Clone, Copy)]
pub struct MissingPages {
    migration: MigrationId,
    source: (usize, Key),
    /// The time that the link needs for them.
    left_ms: u64,
}

impl World {
    pub fn begin_post_copy(&mut self, migration: MigrationId, source: (usize, Key), target: (usize, Key)) {
        let left_ms = self.rng.range(500, 12_000);
        if let Some(process) = self.hosts[source.0].processes.get_mut(&source.1) {
            process.has_missing_pages = true;
        }
        if let Some(process) = self.hosts[target.0].processes.get_mut(&target.1) {
            process.missing = Some(MissingPages { migration, source, left_ms });
        }
    }

    /// Moves pages to the guests that run on a host. That takes no daemon.
    pub fn fill_memory(&mut self, host: usize) {
        let runs =
            self.hosts[host].processes.iter().filter(|(_, it)| it.state == Some(ProcessState::Running));
        for (key, mut missing) in Vec::from_iter(runs.filter_map(|(key, it)| Some((*key, it.missing?)))) {
            if self
                .committed
                .migrations
                .get(&missing.migration)
                .is_some_and(|it| it.outcome == MigrationOutcome::Done)
            {
                return self.violate(format!("I4: {} is done, but {} lacks pages", missing.migration, key.0));
            }
            if self.hosts[host].processes[&key].hang.is_some() {
                continue;
            }
            let (from, source) = missing.source;
            let is_linked = !self.hosts[host].cut && !self.hosts[from].cut;
            let source = self.hosts[from].processes.get_mut(&source);
            let phase = match source.filter(|it| is_linked && it.has_missing_pages && it.hang.is_none()) {
                None => TargetPhase::Starved,
                Some(_) if missing.left_ms > TICK_MS => {
                    missing.left_ms -= TICK_MS;
                    TargetPhase::Filling
                }
                Some(source) => {
                    source.has_missing_pages = false;
                    self.post_copies += 1;
                    TargetPhase::Resumed
                }
            };
            let process = self.hosts[host].processes.get_mut(&key).expect("it was just listed");
            process.missing = (phase != TargetPhase::Resumed).then_some(missing);
            if let Some(ObservedMigration::Target { phase: seen, .. }) = &mut process.migration {
                *seen = phase;
            }
        }
    }
}
