//! Tests of the guest agent: file-system consistent snapshots of all disks and reverting to them, start order of
//! groups, and agents that misbehave without blocking anything.

use anyhow::{Context, Result, ensure};
use tests::nbd::qemu_io;
use tests::vms::{BOOT_DEADLINE, PROBE_LIGHT, VmSpec};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me@here";

/// Runs a qemu-io command on a volume over NBD. Used for the second disk, which the guest does not touch.
fn at_data(pool: &Pool, volume: &str, command: &str) -> Result<()> {
    let uri = pool.serve_nbd(volume, "h1")?;
    let done = qemu_io(&uri, &[command, "flush"]);
    pool.json(&["volume", "nbd", volume, "--stop"])?;
    done.map(drop)
}

/// Creates and starts the VM `web` with two disks; the disk `data` is filled with the byte 1.
fn with_two_disks(pool: &Pool, agent: u8) -> Result<()> {
    pool.import_probe()?;
    let replicas = u32::try_from(pool.hosts().len())?;
    pool.create_volume("web-disk", "16MiB", replicas)?;
    pool.create_volume("data", "16MiB", replicas)?;
    at_data(pool, "data", "write -P 1 0 16M")?;
    let cmdline = format!("{PROBE_LIGHT} agent={agent}");
    let disks = &["web-disk", "data"];
    pool.create_vm(&VmSpec { name: "web", memory: "64MiB", disks, cmdline: &cmdline, ha: "restart" })?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", BOOT_DEADLINE, "boots and writes", |now| now.acked >= 10).map(drop)
}

fn wait_agent(pool: &Pool, vm: &str, state: &str) -> Result<()> {
    wait_for(PATIENCE, &format!("the agent of {vm} is {state}"), || {
        Ok(pool.vm(vm)?["guest"]["agent"] == state)
    })
}

/// Returns whether both of the test VM's disks have the snapshot `name`. Fails if only one of them has it.
fn disks_have_snapshot(pool: &Pool, name: &str) -> Result<bool> {
    let shown = pool.items(&["snapshot", "list"])?;
    let has =
        |volume: &str| shown.iter().any(|snapshot| snapshot["volume"] == volume && snapshot["name"] == name);
    ensure!(has("web-disk") == has("data"), "only one disk has {name}: {shown:?}");
    Ok(has("data"))
}

#[test]
fn a_vm_goes_back_to_one_instant_of_all_its_disks() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    with_two_disks(&pool, 1)?;
    wait_agent(&pool, "web", "connected")?;
    pool.json(&["vm", "ssh-key", "web", "admin", KEY])?;
    let taken = pool.json(&["vm", "snapshot", "web", "early"])?;
    ensure!(taken["frozen"] == true && taken["not_frozen"] == "", "{taken}");
    ensure!(disks_have_snapshot(&pool, "early")?);
    wait_for(PATIENCE, "its files go on", || {
        let said = pool.console("web")?;
        Ok(said.contains("agent changed=2")
            && said.contains("agent frozen=1")
            && said.contains("agent frozen=0"))
    })?;
    let then = pool.probe("web")?;
    pool.wait_probe("web", PATIENCE, "writes on", |now| now.acked > then.acked + 5)?;

    // A single disk's part of a VM snapshot can't be deleted, and a running VM can't be reverted.
    for refused in [&["snapshot", "delete", "data@early"][..], &["vm", "revert", "web@early"]] {
        pool.poolctl(refused)?.expect_code(4)?;
    }
    pool.json(&["vm", "stop", "web"])?;
    // A VM snapshot must be refused while one of the VM's two disks is served over NBD, because a client could write
    // between the snapshots of the two.
    pool.serve_nbd("data", "h1")?;
    let refused = pool.poolctl(&["vm", "snapshot", "web", "torn"])?.expect_code(4)?;
    ensure!(refused.stderr.contains("poolctl volume nbd data --stop"), "{refused:?}");
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    at_data(&pool, "data", "write -P 2 0 16M")?;
    pool.json(&["vm", "revert", "web@early"])?;
    at_data(&pool, "data", "read -P 1 0 16M")?;
    let kept = pool.items(&["vm", "snapshots", "web"])?;
    ensure!(kept.len() == 2, "the state before the revert is kept: {kept:?}");
    pool.json(&["vm", "start", "web"])?;
    pool.wait_probe("web", PATIENCE, "verifies its old disk", |now| {
        now.disk_counter > 0 && now.acked > now.disk_counter
    })?;

    // Clone the snapshot that the revert took automatically into a new VM, which must have the data from before the
    // revert.
    let before = kept.iter().find(|snapshot| snapshot["name"] != "early").context("another snapshot")?;
    let before = format!("web@{}", before["name"].as_str().context("a name")?);
    pool.json(&["vm", "clone", &before, "twin"])?;
    let disks = pool.vm("twin")?["disks"].clone();
    at_data(&pool, disks[1].as_str().context("a second disk")?, "read -P 2 0 16M")?;
    pool.json(&["vm", "delete-snapshot", "web@early"])?;
    ensure!(!disks_have_snapshot(&pool, "early")?);
    Ok(())
}

#[test]
#[ignore = "the tests of `poold-vm` have such agents, too: `cargo xtask test --long`"]
fn agents_that_hang_or_babble_keep_no_snapshot_from_being_taken() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    with_two_disks(&pool, 2)?;
    wait_agent(&pool, "web", "connected")?;
    let taken = pool.json(&["vm", "snapshot", "web", "hung"])?;
    ensure!(taken["frozen"] == false && taken["not_frozen"] != "", "{taken}");
    wait_for(PATIENCE, "its files go on", || Ok(pool.console("web")?.contains("agent frozen=0")))?;
    pool.wait_beats("web", 3, PATIENCE)?;
    pool.json(&["vm", "stop", "web", "--force"])?;
    pool.json(&["vm", "set", "web", "--cmdline", &format!("{PROBE_LIGHT} agent=3")])?;
    pool.json(&["vm", "start", "web"])?;
    pool.wait_beats("web", 3, BOOT_DEADLINE)?;
    pool.json(&["vm", "snapshot", "web", "nonsense"])?;
    let shown = pool.poolctl(&["vm", "list", "-o", "wide"])?.ok()?.stdout;
    ensure!(!shown.contains('\u{1b}'), "{shown:?}");
    ensure!(disks_have_snapshot(&pool, "hung")? && disks_have_snapshot(&pool, "nonsense")?);
    Ok(())
}

#[test]
fn a_snapshot_is_of_all_disks_or_none_when_the_daemon_dies() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    with_two_disks(&pool, 1)?;
    wait_agent(&pool, "web", "connected")?;
    let host = pool.host_named("h1")?;
    for name in ["one", "two", "three"] {
        let begun = pool.json(&["vm", "snapshot", "web", name, "--async"])?;
        let task = begun["id"].as_str().context("a task")?.to_owned();
        host.kill9_daemon()?;
        host.start_daemon()?;
        pool.wait_host_state("h1", "up", PATIENCE)?;
        wait_for(PATIENCE, "its task has ended", || {
            disks_have_snapshot(&pool, name)?;
            Ok(pool.json(&["task", "show", &task])?["state"] != "running")
        })?;
        let is_done = pool.json(&["task", "show", &task])?["state"] == "done";
        ensure!(disks_have_snapshot(&pool, name)? == is_done, "{name}");
    }
    wait_for(PATIENCE, "its files go on", || {
        let said = pool.console("web")?;
        Ok(said.matches("agent frozen=1").count() == said.matches("agent frozen=0").count())
    })?;
    let last = pool.wait_beats("web", 3, PATIENCE)?;
    ensure!(last.boots == 1, "{last:?}");
    Ok(())
}

#[test]
#[ignore = "the tests of the state show it without guests: `cargo xtask test --long`"]
fn a_group_starts_in_order_and_stops_the_other_way_round() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    let with_agent = format!("{PROBE_LIGHT} agent=1");
    for (name, cmdline) in [("web", PROBE_LIGHT), ("db", with_agent.as_str())] {
        pool.create_vm(&VmSpec { name, memory: "32MiB", disks: &[], cmdline, ha: "restart" })?;
    }
    pool.json(&["group", "create", "shop", "--rule", "in-order", "--vm", "db,web", "--delay", "2s"])?;
    pool.poolctl(&["group", "start", "shop"])?.ok()?;
    let since = |name: &str| pool.vm(name)?["since_ms"].as_u64().context("it runs");
    ensure!(since("db")? < since("web")?, "{} {}", since("db")?, since("web")?);
    wait_agent(&pool, "db", "connected")?;
    pool.poolctl(&["group", "stop", "shop"])?.ok()?;
    let events = pool.items(&["event", "list"])?;
    let stopped = |name: &str| {
        let object = format!("vm {name}");
        events.iter().rposition(|event| event["event"] == "vm.stopped" && event["object"] == object.as_str())
    };
    ensure!(stopped("web").is_some() && stopped("web") < stopped("db"), "{events:?}");
    Ok(())
}
