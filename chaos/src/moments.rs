//! Finds the moments at which a power failure is most dangerous. Random faults rarely hit a resync, which is over quickly.

use crate::fault::{Fault, Victim};
use anyhow::Result;
use std::time::Duration;
use tests::{Pool, wait::wait_until};

/// Time to wait for such a moment. The pool may still be recovering from the last fault.
const PATIENCE: Duration = Duration::from_secs(15);

/// Returns a power failure of one of two hosts or of all, by turns.
fn power_cut(pool: &Pool, hosts: [&serde_json::Value; 2], round: u64, away_ms: u64) -> Result<Fault> {
    Ok(match hosts.get(round as usize % 3).and_then(|host| host.as_str()) {
        Some(name) => Fault::CutPower { victim: Victim::Host(pool.host_named(name)?.index()), away_ms },
        None => Fault::CutAllPower { order: round, away_ms },
    })
}

/// Waits until a migration copies memory, and returns a power failure for it.
pub fn during_migration(pool: &Pool, round: u64, away_ms: u64) -> Result<Fault> {
    let migration = wait_until(PATIENCE, "a migration copies", || {
        let mut migrations = pool.items(&["migration", "list"])?.into_iter();
        Ok(migrations.find(|it| it["outcome"] == "running" && it["phase"] == "copying"))
    })?;
    power_cut(pool, [&migration["source"], &migration["target"]], round, away_ms)
}

/// Waits until a replica has copied part of its data, and returns a power failure for it or its source.
pub fn during_resync(pool: &Pool, round: u64, away_ms: u64) -> Result<Fault> {
    let [target, source] = wait_until(PATIENCE, "a replica resyncs", || {
        Ok(pool.items(&["volume", "list"])?.iter().find_map(|volume| {
            let replicas = volume["replicas"].as_array()?;
            let target = replicas.iter().find(|it| it["sync"]["copied_bytes"].as_u64() > Some(0))?;
            let source = replicas.iter().find(|it| it["state"] == "in-sync")?;
            Some([target["host"].clone(), source["host"].clone()])
        }))
    })?;
    power_cut(pool, [&target, &source], round, away_ms)
}
