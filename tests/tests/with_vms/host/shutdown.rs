//! Tests what happens to VMs when their host shuts down, reboots or loses power.

use anyhow::{Context, Result, ensure};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tests::leftovers::runs_dir;
use tests::process::Signal;
use tests::wait::wait_for;
use tests::{Host, Pool, VmSpec, in_turn, pool::Timing, vms::PROBE_LIGHT};

/// Timeout that covers a host failure, several boots and a live migration, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// The systemd unit that the packages install.
const UNIT: &str = include_str!("../../../../poold/dist/poold.service");

/// Runs the unit's `ExecStop` command for a host, with a fake `systemctl` that prints `systemd`. Returns the command's
/// standard error.
fn stop_command(pool: &Pool, host: &Host, systemd: &str) -> Result<String> {
    let folder = pool.dir().join("systemd");
    fs::create_dir_all(&folder)?;
    let program = folder.join("systemctl");
    fs::write(&program, format!("#!/bin/sh\necho {systemd}\n"))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let line = UNIT
        .lines()
        .find_map(|line| line.strip_prefix("ExecStop=/usr/bin/poold "))
        .context("a stop command")?;
    let words = line.replace("/var/lib/poold", host.data_dir().to_str().context("a path of text")?);
    let mut command = pool.poold_command(host.index(), &words.split(' ').collect::<Vec<_>>());
    let path = std::env::var("PATH").unwrap_or_default();
    let output = command.env("PATH", format!("{}:{path}", folder.display())).output()?;
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{told}");
    Ok(told)
}

/// Simulates a reboot by changing the boot ID recorded for the host's VMs, and starts the daemon.
fn simulate_reboot(host: &Host) -> Result<()> {
    for directory in fs::read_dir(host.data_dir().join("vms"))? {
        fs::write(directory?.path().join("boot"), "another boot")?;
    }
    host.start_daemon()
}

fn vm(pool: &Pool, name: &str, host: &str, ha: &str) -> Result<()> {
    pool.create_vm(&VmSpec { name, memory: "64MiB", disks: &[], cmdline: PROBE_LIGHT, ha })?;
    pool.start_vm(name, Some(host))?;
    pool.wait_probe(name, SOON, "beats", |now| now.beat > 0).map(drop)
}

fn is_empty(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

#[test]
fn a_reboot_moves_guests_away_and_a_restart_of_the_daemon_does_not() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    vm(&pool, "web", "h2", "restart")?;
    let host = pool.host(1);
    let process = pool.vm_process("web")?;
    let told = stop_command(&pool, host, "running")?;
    ensure!(told.contains("VMs keep running"), "{told}");
    ensure!(pool.vm_process("web")? == process, "it was touched");

    let told = stop_command(&pool, host, "stopping")?;
    ensure!(told.contains("vm web has migrated to host h1") && told.contains("no VM is left"), "{told}");
    ensure!(host.vm_processes().is_empty(), "{told}");
    ensure!(pool.probe("web")?.boots == 1, "it was not moved live");
    // Simulate the rest of the reboot: systemd kills the daemon, and the host boots.
    host.kill9_daemon()?;
    simulate_reboot(host)?;
    wait_for(SOON, "the VM is back", || {
        Ok(pool.vm_host("web")? == "h2" && pool.vm("web")?["state"] == "running")
    })?;
    ensure!(pool.probe("web")?.boots == 1, "it did not come back live");
    let duty = pool.json(&["host", "show", "h2"])?["duty"].clone();
    ensure!(duty == "active", "it is {duty}");
    Ok(())
}

#[test]
fn a_shutdown_stops_an_ordered_group_in_reverse() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    for name in ["db", "cache", "app", "web"] {
        vm(&pool, name, "h1", "restart")?;
    }
    pool.json(&["group", "create", "shop", "--rule", "in-order", "--vm", "db,cache,app,web"])?;
    let told = stop_command(&pool, pool.host(0), "stopping")?;
    let stopped = told.lines().filter_map(|line| line.strip_prefix("vm ")?.split([' ', ':']).next());
    ensure!(stopped.eq(["web", "app", "cache", "db"]), "{told}");
    Ok(())
}

#[test]
fn what_ran_runs_again_with_its_machine_after_a_shutdown_and_after_a_power_cut() -> Result<()> {
    let _turn = in_turn();
    // Give each of the two hosts memory for only one VM, so that neither VM can migrate.
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).vm_memory_bytes(100 << 20).start()?;
    pool.import_probe()?;
    vm(&pool, "here", "h1", "restart")?;
    vm(&pool, "there", "h2", "none")?;
    let host = pool.host(1);
    let told = stop_command(&pool, host, "stopping")?;
    // The probe guest ignores the ACPI power button, so it is powered off.
    ensure!(told.contains("vm there: its power was cut"), "{told}");
    ensure!(host.vm_processes().is_empty(), "{told}");
    host.kill9_daemon()?;
    simulate_reboot(host)?;
    pool.wait_probe("there", SOON, "boots after the shutdown", |now| now.beat > 0)?;

    host.kill9_host()?;
    pool.wait_host_state("h2", "lost", SOON)?;
    pool.json(&["vm", "stop", "here", "--force"])?;
    let lost = pool.vm("there")?;
    ensure!(lost["host"] == "h2", "there is room elsewhere, but nobody may start it there: {lost}");
    simulate_reboot(host)?;
    pool.wait_host_state("h2", "up", SOON)?;
    pool.wait_probe("there", SOON, "boots after the power cut", |now| now.beat > 0)?;
    ensure!(pool.vm_host("there")? == "h2", "it runs elsewhere");

    // SIGTERM, which systemd sends to a VM's scope, makes the VM process exit cleanly.
    let process = pool.vm_process("there")?;
    process.process.signal(Signal::SIGTERM)?;
    process.process.wait_gone(SOON)?;
    wait_for(SOON, "its directory is cleaned up", || Ok(is_empty(&host.data_dir().join("vms"))))?;
    Ok(())
}

#[test]
#[ignore = "boots a VM to show what a unit test of `poold` shows without one: `cargo xtask test --long`"]
fn guests_are_reached_without_the_daemon_below_a_path_that_is_too_long_for_sockets() -> Result<()> {
    let _turn = in_turn();
    let root =
        runs_dir().join("a-folder-as-long-as-those-of-people-who-sort-their-machines-by-site-and-by-rack");
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).data_root(&root).start()?;
    pool.import_probe()?;
    vm(&pool, "web", "h1", "restart")?;
    let host = pool.host(0);
    host.kill9_daemon()?;
    let told = stop_command(&pool, host, "stopping")?;
    // The probe guest ignores the ACPI power button, so it must be powered off by force. That is reported only if the
    // command reached the VM process's socket rather than killing the process.
    ensure!(told.contains("the power of 1 was cut"), "{told}");
    ensure!(!told.contains("state can't be read"), "the stop order is not known: {told}");
    ensure!(host.vm_processes().is_empty(), "{told}");
    Ok(())
}
