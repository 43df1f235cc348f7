//! Finds VM and volume processes that are too old for this daemon, without adopting or changing any.

use super::{Machine, ProcessKey, ProcessStatus, machine::SOCKET};
use std::{fs, path::Path, time::Duration};

/// Returns the processes in the directory `vms` that run release 0.3 or older and answer within `limit`.
pub async fn outdated_processes(vms: &Path, limit: Duration) -> Vec<ProcessKey> {
    let outdated = async |entry: fs::DirEntry| {
        let key = entry.file_name().to_str()?.parse().ok()?;
        let machine = Machine::at(entry.path().join(SOCKET), key);
        let status = ProcessStatus::from(tokio::time::timeout(limit, machine.status()).await.ok()?.ok()?);
        // Every configured process of a later release reports this.
        (status.is_configured && status.fenced_revision.is_none()).then_some(key)
    };
    let entries = fs::read_dir(vms).into_iter().flatten().flatten();
    futures::future::join_all(entries.map(outdated)).await.into_iter().flatten().collect()
}
