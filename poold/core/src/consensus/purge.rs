//! Replaces the Raft log by a snapshot whenever the feature level rises, so that the rules of a level are applied once.
//! A start that replays such a rise does the same.

use super::PoolRaft;
use std::{fs, path::PathBuf, time::Duration};
use tokio::sync::watch;

/// File in the data directory that exists from a rise until its purge. Once the snapshot is written, no start replays the
/// rise, so only this file shows that the purge is still due.
const DUE: &str = "purge-due";

const RETRY: Duration = Duration::from_millis(100);

/// Purges the log up to each index in `rises`, until Raft stops.
pub(super) async fn run(raft: PoolRaft, mut rises: watch::Receiver<u64>, data_dir: PathBuf) -> Option<()> {
    let (due, metrics) = (data_dir.join(DUE), raft.metrics());
    let mut is_due = due.exists();
    loop {
        if !std::mem::take(&mut is_due) {
            rises.changed().await.ok()?;
        }
        if let Err(error) = fs::write(&due, "") {
            tracing::warn!(%error, path = %due.display(), "can't record that a purge of the Raft log is due");
        }
        tracing::info!("the feature level has risen; taking a snapshot");
        let rise = *rises.borrow_and_update();
        // Raft ignores a trigger while it builds an older snapshot, so repeat it.
        let index = loop {
            let snapshot = metrics.borrow().snapshot;
            match snapshot.filter(|it| it.index >= rise) {
                Some(snapshot) => break if rise == 0 { snapshot.index } else { rise },
                None => raft.trigger().snapshot().await.ok()?,
            }
            tokio::time::sleep(RETRY).await;
        };
        tracing::info!(index, "the snapshot is written; purging the older entries");
        while metrics.borrow().purged.is_none_or(|it| it.index < index) {
            raft.trigger().purge_log(index).await.ok()?;
            tokio::time::sleep(RETRY).await;
        }
        tracing::info!(index, "the older entries are purged");
        // If the file stays, the next start only purges again.
        let _ = fs::remove_file(&due);
    }
}
