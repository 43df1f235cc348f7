//! `cargo xtask bench control`: measures the control plane of three local hosts against its performance targets.
//!
//! The benchmark runs optimised daemons that share one disk. A durable write to that disk is the
//! lower bound for a Raft commit. It is measured in the same run, and commit latency is shown as a multiple of it.

mod growth;
mod limits;
mod networks;
mod snapshots;
mod stress;

use super::storage::servers::cpu_of;
use crate::bench::Environment;
use crate::{build, machine};
use ::tests::vms::PROBE_LIGHT;
use ::tests::{Host, Pool, PoolBuilder, VmSpec, output, pool::Timing, wait_until};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use comfy_table::{Table, presets};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Divisor for the number of Raft commits measured under guest write load, where each commit takes longer.
const UNDER_LOAD_DIVISOR: usize = 5;

/// Number of VMs for which the goals for list latency and memory use are stated. The goals grow linearly with the VMs.
const VMS: usize = 2_000;

/// Number of VMs on the host that the recovery benchmark kills.
const FAILOVER_VMS: usize = 10;

/// Time for a new pool to settle, and duration of the idle CPU measurement. The kernel accounts CPU time in ticks of 10
/// ms.
const SETTLE: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(30);

/// Timeout for one run of the load generator.
pub const LOAD_DEADLINE: Duration = Duration::from_secs(900);

/// Options of the control plane benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of sequential commits, measured at the leader and at a follower
    #[arg(long, default_value_t = 1000)]
    commits: usize,
    /// Number of clients that create VMs concurrently
    #[arg(long, default_value_t = 32)]
    clients: usize,
    /// Number of VMs in the pool while list latency and memory use are measured
    #[arg(long, default_value_t = VMS)]
    vms: usize,
    /// Measures only the creation and listing of VMs, and memory use
    #[arg(long, conflicts_with = "idle")]
    lists: bool,
    /// Skips the host failure measurements, which take most of the time
    #[arg(long)]
    no_recovery: bool,
    /// Measures only the CPU use of idle daemons
    #[arg(long)]
    idle: bool,
    /// Measures instead how costs grow up to the manual's limits, for these objects
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["idle", "lists"])]
    growth: Vec<Objects>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Objects {
    Vms,
    Networks,
    Hosts,
    Volumes,
    Snapshots,
    Templates,
    LargestVm,
}

/// A benchmark result and its optional upper or lower bound.
struct Measurement {
    what: String,
    measured: f64,
    unit: &'static str,
    aim: Option<Aim>,
}

enum Aim {
    AtMost(f64),
    AtLeast(f64),
}

impl Measurement {
    fn most(what: impl Into<String>, measured: f64, unit: &'static str, most: f64) -> Self {
        Self { what: what.into(), measured, unit, aim: Some(Aim::AtMost(most)) }
    }

    fn shown(what: impl Into<String>, measured: f64, unit: &'static str) -> Self {
        Self { what: what.into(), measured, unit, aim: None }
    }

    /// Returns the result as a ratio to its goal, if it has one. A ratio below 1 meets the goal.
    fn ratio(&self) -> Option<f64> {
        match self.aim {
            Some(Aim::AtMost(most)) => Some(self.measured / most),
            Some(Aim::AtLeast(least)) => Some(least / self.measured),
            None => None,
        }
    }
}

struct Bench {
    pool: Pool,
    load: PathBuf,
    vms: usize,
    figures: Vec<Measurement>,
}

/// Runs the control plane benchmark and prints a table of results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    // The guests of the growth measurements only pause, so they may be emulated.
    if options.growth.is_empty() { machine::prepare_run() } else { machine::prepare_emulation() }?;
    let load = build::load_program(environment.profile())?;
    let start = |builder: PoolBuilder| -> Result<Bench> {
        Ok(Bench { pool: builder.start()?, load: load.clone(), vms: options.vms, figures: Vec::new() })
    };
    if options.growth.is_empty() {
        let mut bench = start(environment.pool()?.hosts(1))?;
        bench.joins()?;
        bench.measure(options)?;
        bench.print();
    }
    for objects in &options.growth {
        let builder = environment.pool()?.timing(Timing::Default);
        let (builder, measure): (_, fn(&mut Bench) -> Result<()>) = match objects {
            Objects::Vms => (builder.emulated_without_kvm().vm_memory_bytes(8 << 30), Bench::grow_vms),
            Objects::Networks => (builder.hosts(1), Bench::grow_networks),
            Objects::Hosts => (builder, Bench::grow_hosts),
            Objects::Volumes => (builder, Bench::grow_volumes),
            Objects::Snapshots => (builder.emulated_without_kvm(), Bench::grow_snapshots),
            Objects::Templates => (builder, Bench::grow_templates),
            Objects::LargestVm => {
                (builder.hosts(5).vm_memory_bytes(snapshots::LARGE_HOST_BYTES), Bench::largest_vm)
            }
        };
        let run = || {
            let mut bench = start(builder)?;
            // The rows before a failure took minutes, and show where it began.
            let result = measure(&mut bench);
            bench.print();
            result
        };
        if matches!(objects, Objects::LargestVm) { snapshots::on_large_machine(run) } else { run() }?;
    }
    Ok(())
}

impl Bench {
    fn measure(&mut self, options: &Options) -> Result<()> {
        if options.idle {
            return self.idle();
        }
        if !options.lists {
            self.idle()?;
            self.commits(options.commits)?;
        }
        self.storm(options.clients)?;
        self.lists()?;
        self.memory()?;
        if options.lists {
            return Ok(());
        }
        self.pool.import_probe()?;
        self.under_load(options.commits.div_ceil(UNDER_LOAD_DIVISOR))?;
        if !options.no_recovery {
            self.recovery()?;
            self.recovery_with_flapping_voter()?;
        }
        Ok(())
    }

    /// Scales a goal that is stated for [`VMS`] VMs to the size of this pool.
    fn scaled(&self, goal: f64) -> f64 {
        goal * (self.vms as f64 / VMS as f64).max(1.0)
    }

    /// Runs the load generator and returns its JSON output.
    fn load(&self, arguments: &[&str]) -> Result<Value> {
        let mut command = self.pool.operator_command(&self.load);
        command.arg(self.pool.admin_config()).args(arguments);
        output::run(&mut command, LOAD_DEADLINE)?.ok()?.json()
    }

    /// Measures the time from `poold join` until the pool reports the host as up.
    fn joins(&mut self) -> Result<()> {
        let mut slowest = Duration::ZERO;
        for index in 1..3 {
            self.pool.prepare_host()?;
            let token = self.pool.create_token(&[])?;
            let start = Instant::now();
            self.pool.join(index, &token)?.ok()?;
            self.pool.host(index).start_daemon()?;
            let name = self.pool.host(index).name().to_owned();
            self.pool.wait_host_state(&name, "up", Duration::from_secs(30))?;
            slowest = slowest.max(start.elapsed());
        }
        self.figures.push(Measurement::most(
            "host join, until the host is up",
            slowest.as_secs_f64(),
            "s",
            3.0,
        ));
        wait_until(Duration::from_secs(30), "the pool has three voters", || {
            let status = self.pool.json(&["pool", "status"])?;
            Ok(status["voters"].as_array().filter(|voters| voters.len() == 3).map(|_| ()))
        })
    }

    /// Measures the CPU use of daemons without VMs, volumes or clients. The leader's is the highest.
    fn idle(&mut self) -> Result<()> {
        // The two pauses in this function are fixed settling and measurement periods, not waits for a condition.
        std::thread::sleep(SETTLE);
        let used = cpu_ms(&self.daemons()?, || rest(IDLE))?;
        let mut most = 0.0_f64;
        for (host, ms) in self.pool.hosts().iter().zip(used) {
            let percent = core_percent(ms, IDLE);
            println!("the idle daemon on {} uses {percent:.2} % of a core", host.name());
            most = most.max(percent);
        }
        self.figures.push(Measurement::most("idle daemon CPU use, share of a core", most, "%", 0.3));
        Ok(())
    }

    fn commits(&mut self, count: usize) -> Result<()> {
        let floor = durable_write_ms(self.pool.dir())?;
        let measured = self.load(&["commits", &count.to_string()])?;
        let of = |host: &str, key: &str| number(&measured[host], key);
        let (leader, follower) = (of("leader", "p99_ms")?, of("follower", "p99_ms")?);
        let p50 = of("leader", "p50_ms")?;
        self.figures.extend([
            Measurement::shown("durable 4 KiB write on this disk, p50", floor, "ms"),
            Measurement::shown("commit at the leader, p50", p50, "ms"),
            Measurement::shown("… as a multiple of the durable write", p50 / floor, "×"),
            Measurement::shown("commit at a follower, p50", of("follower", "p50_ms")?, "ms"),
            Measurement::most("commit at the leader, p99", leader, "ms", 20.0),
            Measurement::most("commit at a follower, p99", follower, "ms", 20.0),
        ]);
        Ok(())
    }

    fn storm(&mut self, clients: usize) -> Result<()> {
        let measured = self.load(&["storm", &self.vms.to_string(), &clients.to_string()])?;
        let per_s = number(&measured, "per_s")?;
        let (what, unit) = ("commits per second, concurrent VM creation", "/s");
        self.figures.push(Measurement {
            what: what.to_owned(),
            measured: per_s,
            unit,
            aim: Some(Aim::AtLeast(500.0)),
        });
        self.figures.push(Measurement::shown("… latency, p99", number(&measured["each"], "p99_ms")?, "ms"));
        Ok(())
    }

    fn lists(&mut self) -> Result<()> {
        let measured = self.load(&["list", "200"])?;
        ensure!(measured["vms"] == self.vms, "not all VMs are listed: {measured}");
        let over_api = number(&measured["each"], "p99_ms")?;
        let mut whole = Vec::new();
        for _ in 0..21 {
            let start = Instant::now();
            self.pool.poolctl(&["vm", "list", "-o", "json"])?.ok()?;
            whole.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        whole.sort_by(f64::total_cmp);
        self.figures.extend([
            Measurement::shown(
                "list of all VMs over the API, p50",
                number(&measured["each"], "p50_ms")?,
                "ms",
            ),
            Measurement::most("… p99", over_api, "ms", self.scaled(50.0)),
            Measurement::most("`poolctl vm list`, p50", whole[whole.len() / 2], "ms", self.scaled(50.0)),
        ]);
        Ok(())
    }

    /// Returns the highest value of a field in the daemons' `/proc/PID/status`.
    fn memory_mib(&self, field: &str) -> Result<f64> {
        let mut most = 0;
        for pid in self.daemons()? {
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix(field));
            let kib: u64 = line
                .and_then(|line| line.split_whitespace().next()?.parse().ok())
                .context("no such field")?;
            most = most.max(kib);
        }
        Ok(most as f64 / 1024.0)
    }

    fn daemons(&self) -> Result<Vec<i32>> {
        let pid = |host: &Host| {
            Ok(host.daemon().with_context(|| format!("poold is not running on {}", host.name()))?.pid)
        };
        self.pool.hosts().iter().map(pid).collect()
    }

    /// Sends a change for each request, from `clients` concurrent clients.
    fn calls(&self, method: &str, requests: impl Iterator<Item = Value>, clients: usize) -> Result<()> {
        let file = self.pool.dir().join("requests.jsonl");
        fs::write(&file, requests.map(|request| format!("{request}\n")).collect::<String>())?;
        self.load(&["calls", method, &file.to_string_lossy(), &clients.to_string()]).map(drop)
    }

    fn memory(&mut self) -> Result<()> {
        let mib = self.memory_mib("VmRSS:")?;
        self.figures.push(Measurement::most("memory use of poold", mib, "MiB", self.scaled(200.0)));
        Ok(())
    }

    /// Measures the time from a host failure until all its VMs run on other hosts.
    fn recovery(&mut self) -> Result<()> {
        for number in 0..FAILOVER_VMS {
            let (name, disk) = (format!("ha{number}"), format!("ha{number}-disk"));
            self.pool.create_volume(&disk, "16MiB", 3)?;
            let disks = [disk.as_str()];
            let spec =
                VmSpec { name: &name, memory: "64MiB", disks: &disks, cmdline: PROBE_LIGHT, ha: "restart" };
            self.pool.create_vm(&spec)?;
            self.pool.start_vm(&name, Some("h3"))?;
        }
        self.pool.host(2).kill9_host()?;
        let start = Instant::now();
        wait_until(Duration::from_secs(90), "all VMs of the dead host run elsewhere", || {
            self.all_vms_recovered()
        })?;
        let took = start.elapsed().as_secs_f64();
        self.figures.push(Measurement::most("restart of ten VMs after a host failure", took, "s", 25.0));
        Ok(())
    }

    /// Returns `Some` once all VMs of the failover benchmark run on hosts other than the killed one, `h3`.
    fn all_vms_recovered(&self) -> Result<Option<()>> {
        let vms = self.pool.items(&["vm", "list"])?;
        let ours = vms.iter().filter(|vm| vm["name"].as_str().is_some_and(|name| name.starts_with("ha")));
        let back = ours.filter(|vm| vm["state"] == "running" && vm["host"] != "h3").count();
        Ok((back == FAILOVER_VMS).then_some(()))
    }

    fn print(&self) {
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header(["", "measured", "goal", "ratio to goal"]);
        for figure in &self.figures {
            let aim = match figure.aim {
                Some(Aim::AtMost(most)) => format!("< {most} {}", figure.unit),
                Some(Aim::AtLeast(least)) => format!("> {least} {}", figure.unit),
                None => String::new(),
            };
            let ratio = figure.ratio().map(|ratio| format!("{ratio:.2}")).unwrap_or_default();
            table.add_row([
                figure.what.clone(),
                format!("{:.2} {}", figure.measured, figure.unit),
                aim,
                ratio,
            ]);
        }
        println!("{table}\na ratio below 1.00 meets the goal");
    }
}

/// Returns the CPU time of each process during `work`.
fn cpu_ms(pids: &[i32], work: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
    let before = pids.iter().map(|pid| cpu_of(*pid)).collect::<Result<Vec<_>>>()?;
    work()?;
    pids.iter().zip(before).map(|(pid, before)| Ok((cpu_of(*pid)? - before).as_secs_f64() * 1000.0)).collect()
}

/// Returns the share of a core, in per cent, that `cpu_ms` within `period` amount to.
fn core_percent(cpu_ms: f64, period: Duration) -> f64 {
    cpu_ms / period.as_secs_f64() / 10.0
}

fn highest(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}

/// Lets a period of measurement pass, as the work of [`cpu_ms`].
fn rest(time: Duration) -> Result<()> {
    std::thread::sleep(time);
    Ok(())
}

fn number(value: &Value, key: &str) -> Result<f64> {
    value[key].as_f64().with_context(|| format!("no {key} in {value}"))
}

/// Returns the median latency of a durable 4 KiB write in milliseconds, which is the lower bound for a Raft commit.
fn durable_write_ms(dir: &Path) -> Result<f64> {
    const WRITES: usize = 300;
    let path = dir.join("durable-write");
    let mut file = File::create(&path)?;
    let mut taken = Vec::new();
    for _ in 0..WRITES {
        let start = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        taken.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    fs::remove_file(&path)?;
    taken.sort_by(f64::total_cmp);
    Ok(taken[WRITES / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn below_one_is_good_whichever_way_the_aim_points() {
        let ratio = |measured, aim| Measurement { what: String::new(), measured, unit: "", aim }.ratio();
        assert_eq!(ratio(10.0, Some(Aim::AtMost(20.0))), Some(0.5));
        assert_eq!(ratio(1000.0, Some(Aim::AtLeast(500.0))), Some(0.5));
        assert_eq!(ratio(250.0, Some(Aim::AtLeast(500.0))), Some(2.0));
        assert_eq!(ratio(1.0, None), None);
    }
}
