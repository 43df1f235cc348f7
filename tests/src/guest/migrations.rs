//! Live migrations through `poolctl`, retried once if the lab machine starved them of CPU time.

#![expect(clippy::print_stdout, reason = "the lab shows its progress")]

use crate::{Pool, output};
use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

/// Timeout for the live migration of a busy guest on one emulated CPU.
const DEADLINE: Duration = Duration::from_secs(300);

/// Error text of a migration in which a process got no CPU time for longer than the peer timeout (5 s). This can happen
/// in the lab, where three daemons, their guests and the migration share one emulated CPU. The guest must then keep
/// running on the source.
const STARVED: &str = "timed out";

/// Statistics of the live migrations in a run.
#[derive(Debug, Default)]
pub struct MigrationStats {
    pub max_downtime_ms: f64,
    pub tried_again: u32,
}

impl MigrationStats {
    /// Live-migrates a VM to another host, retrying once after a timeout.
    pub fn migrate(&mut self, pool: &Pool, name: &str) -> Result<()> {
        let from = pool.vm_host(name)?;
        let to = pool.host_besides(&[&from])?.name();
        if self.try_migrate(pool, name, [&from, to])? {
            return Ok(());
        }
        self.tried_again += 1;
        ensure!(
            self.try_migrate(pool, name, [&from, to])?,
            "{name} did not get from {from} to {to} in two moves"
        );
        Ok(())
    }

    /// Attempts one migration. Returns `false` if it timed out and the VM still runs on the source.
    fn try_migrate(&mut self, pool: &Pool, name: &str, [from, to]: [&str; 2]) -> Result<bool> {
        // Use `must-finish`, because the downtime targets of the policies assume CPUs that are not emulated.
        let how = ["--policy", "must-finish", "-o", "json"];
        let mut migrate = pool.poolctl_command(&[&["vm", "migrate", name, "--to", to][..], &how].concat());
        let output = output::run(&mut migrate, DEADLINE)?;
        let record = output.json().with_context(|| output.stderr.clone())?;
        if record["outcome"] == "failed" && record["error"].as_str().is_some_and(|why| why.contains(STARVED))
        {
            let vm = pool.vm(name)?;
            ensure!(
                vm["host"] == from && vm["state"] == "running",
                "after a move that failed it is not where it was: {vm}"
            );
            println!("{name} stays at {from}: {}", record["error"]);
            return Ok(false);
        }
        ensure!(
            output.code == 0 && record["outcome"] == "done" && record["memory_proved"] == true,
            "{name}'s move from {from} to {to} failed: {record}\n{}",
            output.stderr
        );
        let downtime = record["blackout_ms"].as_f64().context("the record has a blackout")?;
        println!(
            "{name} from {from} to {to}: {} ms, {} bytes, CPU {} + {} ms, downtime {downtime} ms {}",
            record["total_ms"],
            record["bytes_sent"],
            record["source_cpu_ms"],
            record["target_cpu_ms"],
            record["blackout_parts"]
        );
        self.max_downtime_ms = self.max_downtime_ms.max(downtime);
        Ok(true)
    }
}
