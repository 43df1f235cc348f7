//! A pool in namespaces, and a writing guest that is observed without its daemon.

use anyhow::{Context as _, Result};
use serde_json::Value;
use std::time::{Duration, Instant};
use test_clients::machine;
use tests::wait::{PATIENCE, wait_for};
use tests::{MemoryVerification, Network, Pool, PoolBuilder, VmProcess};

pub fn builder() -> PoolBuilder {
    Pool::builder().emulated().network(Network::Namespaces).memory_verification(MemoryVerification::Default)
}

/// Waits until the output of a command contains `text`, or no longer does.
pub fn wait_output(pool: &Pool, command: &str, text: &str, contains: bool) -> Result<()> {
    wait_for(PATIENCE, &format!("`{command}` has `{text}`: {contains}"), || {
        let output = pool.run(command)?.to_string();
        anyhow::ensure!(output.contains(text) == contains, "{output}");
        Ok(true)
    })
}

/// Checks that a command fails with the reason code `reason`.
pub fn fails_with(pool: &Pool, command: &str, reason: &str) -> Result<()> {
    let output = pool.poolctl(&Vec::from_iter(command.split(' ').chain(["-o", "json"])))?;
    assert!(output.code != 0 && format!("{output:?}").contains(reason), "{command}: {output:?}");
    Ok(())
}

pub struct Guest<'a> {
    pool: &'a Pool,
    name: &'static str,
    process: VmProcess,
}

impl<'a> Guest<'a> {
    pub fn start(pool: &'a Pool, name: &'static str, host: &str) -> Result<Self> {
        wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
        pool.start_probe(name, "32MiB", "wss=260K rate=1M light=1 disk=1", Some(host))?;
        Self::find(pool, name)
    }

    pub fn find(pool: &'a Pool, name: &'static str) -> Result<Self> {
        Ok(Self { pool, name, process: pool.vm_process(name)? })
    }

    pub fn disk(&self) -> Result<Value> {
        self.pool.run(&format!("volume show {}-disk", self.name))
    }

    pub fn log(&self) -> Result<String> {
        self.process.log()
    }

    pub fn state(&self) -> Result<String> {
        Ok(machine::connect(&self.process)?.status()?.state)
    }

    pub fn acknowledged(&self) -> Result<u64> {
        Ok(machine::probe(&self.process)?.acked)
    }

    /// Checks that the guest has never paused, and completes a write after `seconds`.
    pub fn keeps_writing(&self, seconds: u64, fault: &str) -> Result<()> {
        let (mut client, span) = (machine::connect(&self.process)?, Duration::from_secs(seconds));
        let (began, mut last, mut stall) = (Instant::now(), (0, Instant::now()), Duration::ZERO);
        wait_for(span + PATIENCE, fault, || {
            let status = client.status()?;
            assert_eq!(status.state, "running", "{fault}");
            let written = status.volumes.first().context("the VM has a disk")?.durable_seq;
            if written > last.0 {
                (stall, last) = (stall.max(last.1.elapsed()), (written, Instant::now()));
            }
            Ok(last.1 > began + span)
        })?;
        eprintln!("{fault}: the longest write stall is {stall:.1?}");
        assert!(!self.log()?.contains("the lease has expired"), "{fault}");
        assert_eq!(machine::probe(&self.process)?.errors, [""; 0]);
        Ok(())
    }

    /// Waits until another process has booted the guest, and checks that it has found the `acknowledged` writes.
    pub fn restarted(&self, acknowledged: u64) -> Result<Self> {
        wait_for(PATIENCE, "the VM restarts", || {
            Ok(self.pool.vm(self.name)?["state"] == "running"
                && self.pool.vm_process(self.name)? != self.process)
        })?;
        let now = self.pool.wait_probe(self.name, PATIENCE, "writes again", |now| {
            now.verified > 0 && now.acked > now.disk_counter
        })?;
        assert!(now.errors.is_empty() && now.disk_counter >= acknowledged, "{acknowledged}, then {now:?}");
        Self::find(self.pool, self.name)
    }
}
