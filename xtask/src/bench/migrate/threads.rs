//! The distribution of a migration's work over its threads.

use super::testbed::{Testbed, VM, number};
use crate::bench::{
    Environment,
    guest::GuestSpec,
    report::{Report, quantile},
    threads::{ThreadTimes, busiest_percent, total_ms},
};
use ::tests::Pool;
use anyhow::{Result, anyhow};
use std::time::Duration;

/// Interval between readings, and thus the most that is missed of a thread that ends.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);

/// The migration's own threads with their blocking pool, and those in which QEMU saves and loads.
const NAMES: [&str; 5] = ["migrate-", "tokio-", "live_migration", "mig/", "qemu-system"];

/// Migrates `runs` new guests with each number of connections.
pub(super) fn run(
    environment: &Environment,
    guest: &GuestSpec<'_>,
    runs: u32,
    report: &mut Report,
) -> Result<()> {
    let (mut stage, mut shares) = (Testbed::prepare(environment, guest, 3)?, Vec::new());
    for connections in (0..runs).flat_map(|_| [1, 2, 4]) {
        stage.boot(guest)?;
        environment.memory.prepare(super::TARGET_MEMORY_BYTES)?;
        let share = measure(&stage.pool, connections)?;
        shares.extend((connections == 4).then_some(share));
        stage.end()?;
    }
    report.figure("busiest thread of a host, with four connections", quantile(shares, 0.5), "%", 35.0);
    Ok(())
}

/// Returns the busiest thread's share in percent, on the host where that is larger.
fn measure(pool: &Pool, connections: u8) -> Result<f64> {
    let processes = |index| pool.host(index).vm_processes().into_iter().flat_map(|it| it.process.family());
    let before = [0, 1].map(|index| ThreadTimes::of(processes(index)));
    let mut after = before.clone();
    let record = std::thread::scope(|scope| {
        let migration =
            scope.spawn(|| pool.run(&format!("vm migrate {VM} --to h2 --connections {connections}")));
        while !migration.is_finished() {
            std::thread::sleep(SAMPLE_INTERVAL);
            after.iter_mut().enumerate().for_each(|(index, times)| times.update(processes(index)));
        }
        migration.join().map_err(|_| anyhow!("the migration's thread has panicked"))
    })??;
    println!("{connections} connections: {} ms, downtime {} ms", record["total_ms"], record["blackout_ms"]);
    let gib = number(&record, "bytes_sent")? / f64::from(1 << 30);
    let [source, target] = [(0, "source"), (1, "target")].map(|(index, end)| {
        let threads = after[index].since(&before[index], &NAMES);
        let busiest: Vec<_> =
            threads.iter().take(6).map(|(name, ms)| format!("{name} {:.0}", ms / gib)).collect();
        println!("  {end}: {:.0} ms of CPU per GiB: {}", total_ms(&threads) / gib, busiest.join(", "));
        busiest_percent(&threads)
    });
    Ok(source.max(target))
}
