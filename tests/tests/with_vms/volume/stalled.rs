//! Tests of a VM whose writes wait for a new replica while another operation waits for those writes.

use anyhow::{Context, Result};
use tests::vms::BOOT_DEADLINE;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, Timing, VmProcess, VmSpec, in_turn};

const VOLUME: &str = "web-firmware";

/// A q35 guest that waits for a write to its TPM, because two of three replicas are lost. QEMU can't pause it.
struct Stalled {
    pool: Pool,
    process: VmProcess,
    lost: String,
    /// A host without a replica.
    spare: String,
}

impl Stalled {
    fn start() -> Result<Self> {
        // With the default timing, the pool does not replace the replicas during the test.
        let pool = Pool::builder().hosts(5).timing(Timing::Default).emulated().start()?;
        pool.import_probe()?;
        let cmdline = "wss=1M rate=20M disk=0 tpm=1";
        pool.create_vm(&VmSpec { name: "web", memory: "64MiB", disks: &[], cmdline, ha: "restart" })?;
        pool.run("vm set web --tpm --stop-timeout 10m")?;
        let hosts = pool.replica_hosts(VOLUME)?;
        let names: Vec<_> = hosts.iter().map(|host| host.name()).collect();
        pool.start_vm("web", Some(names[0]))?;
        pool.wait_beats("web", 1, BOOT_DEADLINE)?;
        let process = pool.vm_process("web")?;
        hosts[1..].iter().try_for_each(|host| host.kill9_host())?;
        names[1..].iter().try_for_each(|name| pool.wait_host_state(name, "lost", PATIENCE))?;
        let (lost, spare) = (names[1].to_owned(), pool.host_besides(&names)?.name().to_owned());
        Ok(Self { pool, process, lost, spare })
    }

    fn wait_log(&self, text: &str) -> Result<()> {
        wait_for(PATIENCE, text, || Ok(self.process.log()?.contains(text)))
    }

    fn abort_switchover(&self) -> Result<()> {
        self.pool.run(&format!("vm migrate web --to {} --policy must-finish --async", self.spare))?;
        self.wait_log("phase=Stopping")?;
        let migration = self.pool.items(&["migration", "list"])?.pop().context("no migration")?;
        self.pool.json(&["migration", "cancel", migration["id"].as_str().context("no ID")?])?;
        self.wait_log("outcome=Aborted")
    }

    /// Replaces a lost replica, and checks that the guest continues in the same process.
    fn replace_replica(&self) -> Result<()> {
        self.pool
            .run(&format!("volume move {VOLUME} --from {} --to {} --timeout 60s", self.lost, self.spare))?;
        let guest = self.pool.wait_beats("web", 3, PATIENCE)?;
        assert!(guest.errors.is_empty() && self.process.process.alive(), "{guest:?}");
        Ok(())
    }
}

#[test]
fn the_source_of_an_aborted_migration_gets_a_new_replica() -> Result<()> {
    let _turn = in_turn();
    let stalled = Stalled::start()?;
    stalled.abort_switchover()?;
    stalled.replace_replica()
}

#[test]
#[ignore = "waits until two hosts are declared down: `cargo xtask test --long`"]
fn the_source_of_an_aborted_migration_can_be_stopped_by_force() -> Result<()> {
    let _turn = in_turn();
    let stalled = Stalled::start()?;
    stalled.abort_switchover()?;
    stalled.pool.run("vm stop web --force --timeout 60s")?;
    stalled.process.process.wait_gone(PATIENCE)
}

#[test]
#[ignore = "waits until two hosts are declared down: `cargo xtask test --long`"]
fn a_guest_that_is_asked_to_shut_down_gets_a_new_replica() -> Result<()> {
    let _turn = in_turn();
    let stalled = Stalled::start()?;
    stalled.pool.run("vm stop web --async")?;
    stalled.wait_log("mode=Shutdown")?;
    stalled.replace_replica()
}
