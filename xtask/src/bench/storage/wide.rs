//! Random writes over a large volume, and the restart that follows them.

use super::Options;
use super::aged::{self, Cost};
use super::fio::{self, Target};
use super::report::Row;
use super::servers::{cpu_of, drop_page_cache};
use crate::bench::Environment;
use ::tests::{Pool, wait::wait_for};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::{Duration, Instant};

const SPANS_GIB: [(u64, &str); 3] = [
    (1, "random writes over 1 GiB"),
    (100, "random writes over 100 GiB"),
    (1024, "random writes over 1 TiB"),
];

/// Part of a volume that one page of its block map covers.
const PAGE_SPAN_BYTES: u64 = 512 << 10;

const PATIENCE: Duration = Duration::from_secs(600);

/// Gives a volume all the map pages of a full one, with 1/128 of the data. Scattered writes stay in the map's journal
/// until the deletion of a snapshot merges them into pages.
fn fill_map(pool: &Pool, target: &Target, bytes: u64) -> Result<()> {
    pool.json(&["volume", "snapshot", "bench", "empty"])?;
    fio::write_every(target, bytes, PAGE_SPAN_BYTES)?;
    pool.json(&["snapshot", "delete", "bench@empty"])?;
    let daemon = pool.host(0).daemon().context("the daemon has ended")?.pid;
    wait_for(PATIENCE, "the daemon has merged the snapshot and is idle", || {
        let before = cpu_of(daemon)?;
        std::thread::sleep(Duration::from_secs(2));
        Ok(cpu_of(daemon)?.saturating_sub(before) < Duration::from_millis(50))
    })
}

/// Returns the cost of the last third of the writes.
fn measure(environment: &Environment, options: &Options, gib: u64, released: Option<&Path>) -> Result<Cost> {
    println!("random writes over {gib} GiB{}", released.map_or("", |_| " with the release"));
    let pool = aged::start(environment, options, 1, released)?;
    let (host, target) = (pool.host(0), aged::export(&pool, gib << 10)?);
    if options.full_map {
        fill_map(&pool, &target, gib << 30)?;
    }
    // More than this would start garbage collection over the smallest span.
    let third = (options.mib.min(gib * 1200) / 3) << 20;
    aged::overwrite(&pool, &target, gib << 30, 2 * third)?;
    let cost = aged::overwrite(&pool, &target, gib << 30, third)?;
    let memory_mib = host.daemon().context("the daemon has ended")?.peak_rss_bytes()? >> 20;
    host.kill9_daemon()?;
    drop_page_cache(&host.data_dir().join("store/segments"))?;
    let begun = Instant::now();
    host.start_daemon()?;
    wait_for(PATIENCE, "the store accepts writes", || Ok(fio::overwrite(&target, 4096, 4096).is_ok()))?;
    println!(
        "  at most {memory_mib} MiB of memory; the first write after a kill takes {:.1?}",
        begun.elapsed()
    );
    Ok(cost)
}

pub(super) fn run(environment: &Environment, options: &Options) -> Result<Vec<Row>> {
    let (mut rows, mut narrow) = (Vec::new(), None);
    for (gib, name) in SPANS_GIB {
        let ours = measure(environment, options, gib, None)?;
        rows.push(Row::new(name, "× bytes", "the client's").at_most(ours.amplification, 1.0, 1.3));
        rows.extend(
            narrow.map(|cpu_us| Row::new(name, "µs CPU", "over 1 GiB").at_most(ours.cpu_us, cpu_us, 1.5)),
        );
        narrow.get_or_insert(ours.cpu_us);
        if let Some(dir) = &options.released {
            let theirs = measure(environment, options, gib, Some(dir))?;
            rows.push(Row::new(name, "IOPS", "release").at_least(ours.job.iops, theirs.job.iops, 1.0));
        }
    }
    Ok(rows)
}
