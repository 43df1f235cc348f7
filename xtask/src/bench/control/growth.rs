//! Measures the CPU time of single changes while a pool grows to its limit of VMs.

use super::{Bench, Measurement, cpu_ms, highest, rest};
use anyhow::Result;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;
use types::limits::pool::VMS_MAX;

/// Number of times that each change is repeated.
const CREATIONS: usize = 100;
const APPLIES: usize = 20;
const LABELS: usize = 10;
/// Pause after each label, so that the host deals with it on its own.
const LABEL_INTERVAL: Duration = Duration::from_millis(500);
const RULES: usize = 64;
/// One in so many VMs runs, and all of those on one host.
const VMS_PER_GUEST: usize = 100;

fn vm(number: usize) -> Value {
    json!({
        "name": format!("v{number}"),
        "vcpus": 1,
        "memory_bytes": 32 << 20,
        "nets": ["back"],
        "metadata": { "labels": { "env": "prod", "app": format!("a{}", number % RULES) } },
    })
}

impl Bench {
    pub(super) fn grow_vms(&mut self) -> Result<()> {
        self.pool.import_probe()?;
        self.pool.run("net create back --private 10.128.0.0/16 --plain --exit none")?;
        let (mut count, mut guests) = (0, 0);
        let (mut creations, mut applies) = (Vec::new(), Vec::new());
        for size in [VMS_MAX / 500, VMS_MAX / 100, VMS_MAX / 50, VMS_MAX / 10, VMS_MAX] {
            let single = size.saturating_sub(CREATIONS).max(count)..size;
            self.calls("VmService/Create", (count..single.start).map(vm), 16)?;
            creations.push((size, self.create_ms(single)?));
            applies.push((size, self.apply_ms()?));
            count = size;
            if size >= VMS_MAX / 10 {
                self.start_guests(guests..size / VMS_PER_GUEST)?;
                guests = size / VMS_PER_GUEST;
                self.labels(size, guests)?;
            }
        }
        self.compare("`vm create` on a follower", &creations, 10);
        self.compare("`apply` of one unchanged VM", &applies, 50);
        Ok(())
    }

    /// Adds rows for the costs at each size, and for their ratio to those in a pool that is `factor` times smaller.
    fn compare(&mut self, what: &str, costs_ms: &[(usize, f64)], factor: usize) {
        for (size, ms) in costs_ms {
            self.figures.push(Measurement::shown(format!("{what}, {size} VMs"), *ms, "ms"));
            if let Some((small, small_ms)) = costs_ms.iter().find(|(small, _)| small * factor == *size) {
                self.figures.push(Measurement::most(format!("… ÷ {small} VMs"), ms / small_ms, "×", 2.0));
            }
        }
    }

    /// Returns the CPU time that each of these VMs costs the busiest follower beyond its idle time.
    fn create_ms(&self, numbers: Range<usize>) -> Result<f64> {
        let mut followers = self.daemons()?;
        followers.remove(self.pool.leader()?.index());
        let count = numbers.len();
        Ok(highest(extra_cpu_ms(&followers, || self.calls("VmService/Create", numbers.map(vm), 1))?)
            / count as f64)
    }

    /// Returns the CPU time of `poolctl` and the daemons together.
    fn apply_ms(&self) -> Result<f64> {
        let file = self.pool.dir().join("vm.yaml");
        std::fs::write(&file, self.pool.poolctl(&["vm", "show", "v19", "-o", "yaml"])?.ok()?.stdout)?;
        let of_clients_ms = || -> Result<f64> {
            let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
            Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1000.0)
        };
        let before_ms = of_clients_ms()?;
        let apply = |_| self.pool.json(&["apply", "-f", &file.to_string_lossy()]).map(drop);
        let of_daemons = extra_cpu_ms(&self.daemons()?, || (0..APPLIES).try_for_each(apply))?;
        Ok((of_daemons.iter().sum::<f64>() + of_clients_ms()? - before_ms) / APPLIES as f64)
    }

    /// Starts guests on the second host, and pauses them so that they use no CPU time.
    fn start_guests(&self, numbers: Range<usize>) -> Result<()> {
        for name in numbers.map(|number| format!("v{number}")) {
            let boot =
                ["vm", "set", &name, "--kernel", "probe", "--cmdline", "wss=260K rate=1K light=1 disk=0"];
            self.pool.json(&[&boot, self.pool.probe_machine()].concat())?;
            self.pool.start_vm(&name, Some("h2"))?;
            self.pool.json(&["vm", "pause", &name])?;
        }
        Ok(())
    }

    /// Measures label changes of a stopped VM on the guests' host: its daemon and VM processes together.
    fn labels(&mut self, size: usize, guests: usize) -> Result<()> {
        let mut processes = vec![self.daemons()?[1]];
        processes.extend(self.pool.host(1).vm_processes().iter().map(|vm| vm.process.pid));
        let cost_ms = |key: &str| -> Result<f64> {
            let change = |round| {
                self.pool.run(&format!("vm label v{} {key}=a{round}", size - 1))?;
                rest(LABEL_INTERVAL)
            };
            Ok(extra_cpu_ms(&processes, || (0..LABELS).try_for_each(change))?.iter().sum::<f64>()
                / LABELS as f64)
        };
        // The start of the guests must not raise the reference.
        rest(super::SETTLE)?;
        let plain_ms = cost_ms("note")?;
        let rules = Vec::from_iter((0..RULES).map(|rule| format!("tcp/{},from=app=a{rule}", 1000 + rule)));
        let set = json!({ "name": "base", "selector": "env=prod", "inbound": rules });
        self.calls("FirewallService/Create", [set].into_iter(), 1)?;
        rest(super::SETTLE)?;
        let (unread_ms, read_ms) = (cost_ms("remark")?, cost_ms("app")?);
        self.pool.run("firewall set base --selector env=none")?;
        self.pool.run("firewall delete base")?;
        let pool = format!("{size} VMs, {guests} on the host");
        self.figures.extend([
            Measurement::shown(format!("a label without rules; {pool}"), plain_ms, "ms"),
            Measurement::most(
                format!("… that none of {RULES} rules reads"),
                unread_ms,
                "ms",
                (2.0 * plain_ms).round(),
            ),
            Measurement::most("… that changes a rule's peers", read_ms, "ms", 100.0),
        ]);
        Ok(())
    }
}

/// Returns the CPU time of each process during `work`, less that of an equally long idle period afterwards.
pub(super) fn extra_cpu_ms(pids: &[i32], work: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
    let start = std::time::Instant::now();
    let busy = cpu_ms(pids, work)?;
    let time = start.elapsed();
    // Some work follows a change only after a pause.
    rest(Duration::from_secs(1))?;
    let idle = cpu_ms(pids, || rest(time))?;
    Ok(busy.into_iter().zip(idle).map(|(busy, idle)| (busy - idle).max(0.0)).collect())
}
