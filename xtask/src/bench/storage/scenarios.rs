//! Scenarios that end in one figure each, for this build and for a release.

use super::fio::{self, Pattern, Target};
use super::report::Row;
use super::servers::written_by;
use super::{Job, Options, aged, cold, threads};
use crate::bench::Environment;
use ::tests::vms::{PROBE_LIGHT, VmSpec};
use ::tests::wait::wait_for;
use ::tests::{Host, Pool, pool_disks};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Starts a pool with the given number of hosts.
type Start<'a> = &'a dyn Fn(usize) -> Result<Pool>;
type Scenario = fn(Start<'_>, &Options) -> Result<f64>;

/// Each scenario with its name, unit and upper limit.
const SCENARIOS: [(Job, Scenario, &str, &str, f64); 6] = [
    (Job::Fairness, threads::light_writer, "99th percentile beside a sequential writer", "×", 2.0),
    (Job::Threads, threads::busiest_share, "busiest of four receiving threads", "%", 35.0),
    (Job::Cold, cold::cost, "CPU for a write beside 6.7 TB", "×", 1.2),
    (Job::Interrupted, interrupted_rebuild, "data written by an interrupted rebuild", "×", 1.2),
    (Job::Spread, template_spread, "usage spread with twelve VMs of a template", "points", 15.0),
    (Job::Stalls, stalling_replica, "time with a stalling replica in sync", "s", 30.0),
];

const PATIENCE: Duration = Duration::from_secs(180);

/// Duration of the stalls. It includes the replica's first attempt to return.
const STALLING: Duration = Duration::from_secs(100);

pub(super) fn run(
    environment: &Environment,
    options: &Options,
    wants: impl Fn(&Job) -> bool,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (job, scenario, name, unit, limit) in SCENARIOS.into_iter().filter(|(job, ..)| wants(job)) {
        let measure =
            |released| scenario(&|hosts| aged::start(environment, options, hosts, released), options);
        println!("{name}");
        let ours = measure(None)?;
        rows.push(Row::new(name, unit, "allowed").at_most(ours, limit, 1.0));
        if let Some(dir) = options.released.as_ref().filter(|_| job != Job::Threads) {
            println!("the same with the release");
            match measure(Some(dir)) {
                Ok(theirs) => rows.push(Row::new(name, unit, "release").at_most(ours, theirs, 1.0)),
                Err(error) => println!("the release did not finish: {error:#}"),
            }
        }
    }
    Ok(rows)
}

fn create_vm(pool: &Pool, disks: &[&str]) -> Result<()> {
    pool.import_probe()?;
    pool.create_vm(&VmSpec { name: "guest", memory: "32MiB", disks, cmdline: PROBE_LIGHT, ha: "none" })
        .map(drop)
}

fn fill(pool: &Pool, volume: &str, mib: u64) -> Result<()> {
    fio::fill(&Target::of_uri(&pool.serve_nbd(volume, "h1")?)?, mib << 20)?;
    pool.json(&["volume", "nbd", volume, "--stop"]).map(drop)
}

fn written(host: &Host) -> Result<u64> {
    written_by(host.daemon().context("the daemon has ended")?.pid)
}

/// Rebuilds a VM's disk across five snapshots, a kill of either daemon and a migration. Returns the bytes that the target
/// writes for each byte of data.
fn interrupted_rebuild(start: Start<'_>, options: &Options) -> Result<f64> {
    let (pool, bytes) = (start(2)?, options.mib << 20);
    pool.create_volume("data", &bytes.to_string(), 1)?;
    let first = usize::from(pool_disks::replicas(&pool, "h1")? == 0);
    let (source, target) = (pool.host(first), pool.host(1 - first));
    fill(&pool, "data", options.mib)?;
    pool.create_volume("root", "16MiB", 2)?;
    create_vm(&pool, &["root", "data"])?;
    pool.start_vm("guest", Some(source.name()))?;
    pool.json(&["volume", "set", "data", "--replicas", "2"])?;
    let mut earlier = 0;
    for step in 1..=8 {
        wait_for(PATIENCE, "the rebuild advances", || Ok(earlier + written(target)? > bytes * step / 10))?;
        println!("  interruption {step} after {} MiB", (earlier + written(target)?) >> 20);
        match step {
            2 => drop(pool.json(&["vm", "migrate", "guest", "--to", target.name()])?),
            4 => source.restart_daemon()?,
            6 => {
                earlier = written(target)?;
                target.restart_daemon()?;
            }
            _ => drop(pool.json(&["volume", "snapshot", "data", &format!("s{step}")])?),
        }
    }
    pool.wait_in_sync("data", 2, PATIENCE)?;
    Ok((earlier + written(target)?) as f64 / bytes as f64)
}

/// Returns the difference in usage between the fullest and the emptiest added disk, once the pool has had time to act.
fn settled_spread(pool: &Pool) -> Result<f64> {
    let begun = Instant::now();
    loop {
        // Hosts report their usage every 5 s.
        sleep(Duration::from_secs(6));
        let disks = pool.items(&["disk", "list"])?;
        let added = disks.iter().filter(|disk| disk["name"].as_str().is_some_and(|name| name.contains(':')));
        let usage: Vec<u64> = added
            .filter_map(|disk| {
                (100 * disk["used_bytes"].as_u64()?).checked_div(disk["capacity_bytes"].as_u64()?)
            })
            .collect();
        let spread = usage
            .iter()
            .max()
            .zip(usage.iter().min())
            .map(|(most, least)| most - least)
            .context("no disk reports its usage")?;
        if spread <= 10 || begun.elapsed() > PATIENCE {
            println!("  {usage:?} % after {} s", begun.elapsed().as_secs());
            return Ok(spread as f64);
        }
    }
}

/// Returns the largest spread on four disks, with a fifth disk, and with a sixth on a new host.
fn template_spread(start: Start<'_>, options: &Options) -> Result<f64> {
    let mut pool = start(1)?;
    let add_disk = |pool: &Pool, host| aged::add_disk(pool, options, host, 1500).map(drop);
    (0..4).try_for_each(|_| add_disk(&pool, "h1"))?;
    pool.json(&["disk", "remove", "h1"])?;
    pool.create_volume("root", "256MiB", 1)?;
    fill(&pool, "root", 1)?;
    create_vm(&pool, &["root"])?;
    pool.json(&["template", "create", "gold", "--from-vm", "guest"])?;
    for index in 0..12 {
        pool.json(&["vm", "create", &format!("clone{index}"), "--from", "gold", "--no-start"])?;
    }
    let volumes = pool.items(&["volume", "list"])?;
    let mut clones =
        volumes.iter().filter_map(|volume| volume["name"].as_str()).filter(|name| name.starts_with("clone"));
    clones.try_for_each(|name| fill(&pool, name, 128))?;
    let four = settled_spread(&pool)?;
    let five = add_disk(&pool, "h1").and_then(|()| settled_spread(&pool))?;
    pool.add_host()?;
    add_disk(&pool, "h2")?;
    pool.json(&["disk", "remove", "h2"])?;
    Ok(settled_spread(&pool)?.max(four).max(five))
}

/// Stops a replica's daemon for 150 ms at a time. Returns the last second in which the replica counted as in sync.
fn stalling_replica(start: Start<'_>, _: &Options) -> Result<f64> {
    let pool = start(3)?;
    let (target, daemon) = (aged::export(&pool, 16)?, pool.host(2).daemon().context("the daemon has ended")?);
    let begun = Instant::now();
    let stall = || {
        while begun.elapsed() < STALLING {
            daemon.signal(Signal::SIGSTOP)?;
            sleep(Duration::from_millis(150));
            daemon.signal(Signal::SIGCONT)?;
            sleep(Duration::from_millis(20));
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let (writes, mut last) =
            (scope.spawn(|| fio::run_during(&target, Pattern::WriteFlush, 16 << 20, stall)), 0.0);
        while begun.elapsed() < STALLING {
            if pool.json(&["volume", "show", "bench"])?["health"] == "healthy" {
                last = begun.elapsed().as_secs_f64();
            }
            sleep(Duration::from_secs(1));
        }
        println!("  {}", pool.json(&["volume", "explain", "bench"])?["reasons"]);
        println!("  {:.0} writes/s", writes.join().ok().context("the writer has panicked")??.0.iops);
        Ok(last)
    })
}
