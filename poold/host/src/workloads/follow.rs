//! Subscribes to the migration status streams of local processes, so that each phase is seen immediately instead of at
//! the next poll.

use crate::supervisor::{ProcessKey, Supervisor};
use futures::StreamExt as _;
use proto::MigrationId;
use std::collections::HashMap;
use tokio::task::JoinHandle;

/// The tasks that currently follow a migration's status stream.
#[derive(Default)]
pub struct Followers {
    tasks: HashMap<(ProcessKey, MigrationId), JoinHandle<()>>,
}

impl Drop for Followers {
    fn drop(&mut self) {
        for task in self.tasks.values() {
            task.abort();
        }
    }
}

impl Followers {
    /// Spawns a task that watches the status of each running migration that has no such task yet.
    pub fn keep(&mut self, supervisor: &Supervisor) {
        self.tasks.retain(|_, task| !task.is_finished());
        for process in supervisor.processes() {
            let migration = process.status.as_ref().and_then(|status| status.migration.as_ref());
            let Some(migration) = migration.filter(|migration| !migration.part.is_final()) else { continue };
            let id = migration.id;
            self.tasks
                .entry((process.key, id))
                .or_insert_with(|| tokio::spawn(follow(supervisor.clone(), process.key, id)));
        }
    }
}

async fn follow(supervisor: Supervisor, key: ProcessKey, migration: MigrationId) {
    let Some(machine) = supervisor.machine(key) else { return };
    match machine.watch_migration(migration).await {
        Ok(mut statuses) => {
            while let Some(Ok(status)) = statuses.next().await {
                supervisor.record(key, status);
            }
        }
        Err(error) => tracing::debug!(process = %key, %error, "can't monitor the migration"),
    }
    // The status stream ends when the migration or the process does, so poll for the final status.
    supervisor.poke(key);
}
