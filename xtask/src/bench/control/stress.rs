//! Control plane benchmarks under stress: guests saturate the disks that hold the Raft log, and a voter flaps while VMs
//! are recovered.

use super::{Bench, FAILOVER_VMS, Measurement, number};
use ::tests::process::Signal;
use ::tests::{VmSpec, links, wait_until};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};

/// Probe guest command line for random writes with 32 requests in flight.
const WRITES: &str = "load=2";

/// Timeout for operations that take seconds on an idle machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// Length in seconds of each period in which the flapping Raft voter is stopped or running; several election timeouts
/// long.
const FLAP_INTERVAL_S: u64 = 3;

impl Bench {
    /// Measures commit latency while a guest on each host writes at full speed to a volume with three replicas.
    pub(super) fn under_load(&mut self, count: usize) -> Result<()> {
        let first = self.pool.host(0);
        first.configure_metrics()?;
        first.restart_daemon()?;
        self.pool.wait_hosts_up()?;
        let names: Vec<String> =
            self.pool.hosts().iter().map(|host| format!("writer-{}", host.name())).collect();
        for (name, host) in names.iter().zip(self.pool.hosts()) {
            let disk = format!("{name}-disk");
            self.pool.create_volume(&disk, "256MiB", 3)?;
            let disks = [disk.as_str()];
            self.pool.create_vm(&VmSpec {
                name,
                memory: "64MiB",
                disks: &disks,
                cmdline: WRITES,
                ha: "none",
            })?;
            self.pool.start_vm(name, Some(host.name()))?;
            wait_until(PATIENCE, "the guest writes", || {
                Ok(self.pool.console(name)?.contains("PROBE io").then_some(()))
            })?;
        }
        let before = self.term()?;
        let measured = self.load(&["commits", &count.to_string()])?;
        let elections = self.term()?.saturating_sub(before);
        for name in &names {
            self.pool.json(&["vm", "stop", name, "--force"])?;
            self.pool.json(&["vm", "delete", name])?;
            self.pool.json(&["volume", "delete", &format!("{name}-disk")])?;
        }
        let of = |key: &str| number(&measured["leader"], key);
        self.figures.extend([
            Measurement::shown("commit at the leader under full guest write load, p50", of("p50_ms")?, "ms"),
            Measurement::shown("… p99", of("p99_ms")?, "ms"),
            Measurement::most("… elections during the load", elections as f64, "", 1.0),
        ]);
        Ok(())
    }

    /// Returns the current Raft term as reported by the first host.
    fn term(&self) -> Result<u64> {
        let (_, operator) = self.pool.namespaces(0)?;
        links::within(&operator, || self.pool.host(0).metric("pool_raft_term")?.context("the term"))
    }

    /// Measures VM recovery after a host failure again, with five voters of which one is repeatedly paused.
    pub(super) fn recovery_with_flapping_voter(&mut self) -> Result<()> {
        self.pool.host(2).start_daemon()?;
        for _ in 0..2 {
            self.pool.add_host()?;
        }
        self.pool.wait_hosts_up()?;
        wait_until(PATIENCE, "the pool has five voters", || {
            let status = self.pool.json(&["pool", "status"])?;
            Ok(status["voters"].as_array().filter(|voters| voters.len() == 5).map(|_| ()))
        })?;
        for number in 0..FAILOVER_VMS {
            let name = format!("ha{number}");
            self.pool.json(&["vm", "migrate", &name, "--to", "h3"])?;
            self.pool.wait_in_sync(&format!("{name}-disk"), 3, PATIENCE)?;
        }
        // Use the host that joined last as the flapping voter, because it is not the leader.
        let flapping = self.pool.host(4).daemon().context("the last host runs")?;
        self.pool.host(2).kill9_host()?;
        let start = Instant::now();
        let back = wait_until(PATIENCE, "all VMs run elsewhere while a voter is flapping", || {
            let is_away = (start.elapsed().as_secs() / FLAP_INTERVAL_S).is_multiple_of(2);
            flapping.signal(if is_away { Signal::SIGSTOP } else { Signal::SIGCONT })?;
            self.all_vms_recovered()
        });
        let took = start.elapsed().as_secs_f64();
        flapping.signal(Signal::SIGCONT)?;
        back?;
        self.figures.push(Measurement::most("… while one of five voters is flapping", took, "s", 25.0));
        Ok(())
    }
}
