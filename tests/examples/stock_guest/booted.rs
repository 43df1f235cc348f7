//! Operations on an already booted Debian image with cloud-init and `qemu-guest-agent`. They share one boot.

use crate::Steps;
use crate::network;
use crate::system::{Identity, System, import};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tests::guest::migrations::MigrationStats;
use tests::guest::ssh::SshClient;
use tests::wait::wait_for;
use tests::{Pool, output};

/// Timeout for the guest to react to a change of its VM. It is long, because the guest runs under two layers of
/// emulation.
const PATIENCE: Duration = Duration::from_secs(300);

/// Timeout for suspending a 512 MiB VM to a volume, or for resuming it.
const SUSPEND_DEADLINE: Duration = Duration::from_secs(900);

/// Size of the hot-plugged disk. It is unique, so the guest can find the disk by its size.
const DATA: &str = "48MiB";
const FIND_DATA: &str = "lsblk -bdno NAME,SIZE | awk '$2 == 48 * 1024 * 1024 { print $1 }'";

/// The VM's memory at boot and after memory hot-plug, and the minimum growth that the guest must report. The guest
/// kernel keeps part of the added memory for itself.
const MEMORY: &str = "512MiB";
const MORE_MEMORY: &str = "768MiB";
const MORE_KIB: u64 = 200 << 10;

/// Command that fills a tmpfs file in the guest, and the minimum memory that the host must get back once the file is
/// deleted. That is less than the file's size, because fragmented free memory is not returned.
const FILL: &str = "sudo dd if=/dev/zero of=/dev/shm/filled bs=1M count=192 status=none";
const FREED_BYTES: u64 = 96 << 20;

/// Tolerated difference between the guest's and the host's clock.
const CLOCK_TOLERANCE_SECONDS: u64 = 2;

/// Boots the Debian guest and runs all operations.
pub fn run(pool: &Pool, disk: &str, steps: &Steps) -> Result<Value> {
    network::create(pool)?;
    let person = SshClient::new(pool)?;
    import(pool, "debian", disk)?;
    steps.say("a template");
    let web = System::create(pool, &person, "web", "debian", &["--memory-max", "1GiB"])?;
    steps.say("logged in");
    agent_answers(pool)?;
    steps.say("its agent answers");
    let mut details = json!({"login_seconds": web.login_seconds});
    let mut record = |name: &'static str, result: Result<Value>| {
        details[name] = result.context(name)?;
        steps.say(name);
        anyhow::Ok(())
    };
    record("changed", changed(&web))?;
    record("suspended", suspended(&web))?;
    record("moved", moved(&web))?;
    let origin = web.identity()?;
    snapshot_and_stop(&web)?;
    record("cloned", cloned(pool, &person, &origin))?;
    record("reverted", reverted(&web))?;
    Ok(details)
}

fn agent_answers(pool: &Pool) -> Result<()> {
    wait_for(PATIENCE, "the guest agent answers", || Ok(pool.vm("web")?["guest"]["agent"] == "connected"))
}

/// Runs `vm set` and waits until the running VM has no pending changes.
fn set(pool: &Pool, changes: &[&str]) -> Result<()> {
    pool.json(&[&["vm", "set", "web"][..], changes].concat())?;
    wait_for(PATIENCE, &format!("the guest has followed {changes:?}"), || {
        Ok(pool.vm("web")?["pending"] == json!([]))
    })
}

fn changed(web: &System<'_>) -> Result<Value> {
    let pool = web.pool;
    pool.create_volume("data", DATA, 1)?;
    set(pool, &["--add-disk", "data", "--add-net", network::NETWORKS[1]])?;
    wait_for(PATIENCE, "the guest sees the disk", || Ok(!web.run(FIND_DATA)?.is_empty()))?;
    let device = format!("/dev/{}", web.run(FIND_DATA)?);
    web.run(&format!("sudo mkfs.ext4 -q {device} && sudo mount {device} /mnt && sudo cp /etc/fstab /mnt"))?;
    wait_for(PATIENCE, "the guest sees its second network interface", || {
        Ok(web.run("ls -d /sys/class/net/e* | wc -l")? == "2")
    })?;
    web.run("sudo umount /mnt")?;
    set(pool, &["--remove-disk", "data", "--remove-net", network::NETWORKS[1]])?;
    ensure!(web.run(FIND_DATA)?.is_empty(), "the guest still has the disk");
    pool.json(&["volume", "delete", "data"])?;

    let memory_kib = || -> Result<u64> {
        let total = web.run("awk '/^MemTotal/ { print $2 }' /proc/meminfo")?;
        total.parse().with_context(|| format!("{total:?} is no size"))
    };
    let before = memory_kib()?;
    set(pool, &["--memory", MORE_MEMORY])?;
    wait_for(PATIENCE, "the guest uses more memory", || Ok(memory_kib()? >= before + MORE_KIB))?;
    set(pool, &["--memory", MEMORY])?;
    wait_for(PATIENCE, "the guest has given it back", || Ok(memory_kib()? < before + MORE_KIB))?;

    let process = pool.vm_process("web")?;
    web.run(FILL)?;
    let full = process.guest_resident_bytes()?;
    web.run("sudo rm /dev/shm/filled")?;
    let freed = Instant::now();
    wait_for(PATIENCE, "the host has what the guest has freed", || {
        Ok(process.guest_resident_bytes()? + FREED_BYTES <= full)
    })?;
    Ok(json!({"freed_memory_back_seconds": freed.elapsed().as_secs_f64()}))
}

fn suspended(web: &System<'_>) -> Result<Value> {
    let pool = web.pool;
    // Compare the boot ID and `/run/mark` to detect a reboot: both exist only in memory.
    let mark = "cat /proc/sys/kernel/random/boot_id /run/mark";
    web.run("echo here | sudo tee /run/mark")?;
    let (before, from) = (web.run(mark)?, pool.vm_host("web")?);
    let began = Instant::now();
    let mut suspend = pool.poolctl_command(&["vm", "suspend", "web"]);
    output::run(&mut suspend, SUSPEND_DEADLINE)?.ok()?;
    let suspend_seconds = began.elapsed().as_secs_f64();
    let vm = pool.vm("web")?;
    ensure!(vm["state"] == "suspended" && vm["host"] == "", "it is not suspended: {vm}");
    let to = pool.host_besides(&[&from])?.name();
    let began = Instant::now();
    let mut resume = pool.poolctl_command(&["vm", "resume", "web", "--to", to]);
    output::run(&mut resume, SUSPEND_DEADLINE)?.ok()?;
    web.wait()?;
    let login_seconds = began.elapsed().as_secs_f64();
    let after = web.run(mark)?;
    ensure!(before == after, "it has booted instead of going on: {before:?}, {after:?}");
    wait_for(PATIENCE, "its agent has set its clock", || {
        let earliest = unix_seconds()?.saturating_sub(CLOCK_TOLERANCE_SECONDS);
        let shown: u64 = web.run("date +%s")?.parse()?;
        Ok((earliest..=unix_seconds()? + CLOCK_TOLERANCE_SECONDS).contains(&shown))
    })?;
    Ok(json!({"suspend_seconds": suspend_seconds, "resume_to_login_seconds": login_seconds}))
}

fn unix_seconds() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())
}

fn moved(web: &System<'_>) -> Result<Value> {
    let mut moved = MigrationStats::default();
    for _ in 0..2 {
        web.migrate_during_login(&mut moved)?;
    }
    agent_answers(web.pool)?;
    frozen_snapshot(web.pool, "moved")?;
    Ok(json!({
        "moves_tried_again": moved.tried_again,
        "slowest_blackout_ms": moved.max_downtime_ms,
    }))
}

/// Takes a VM snapshot and checks that it is file-system consistent.
fn frozen_snapshot(pool: &Pool, name: &str) -> Result<()> {
    let taken = pool.json(&["vm", "snapshot", "web", name])?;
    ensure!(taken["frozen"] == true, "the file systems were not frozen: {taken}");
    Ok(())
}

fn snapshot_and_stop(web: &System<'_>) -> Result<()> {
    // Write a file without syncing it, so that it reaches the snapshot only if the guest agent freezes the file
    // systems.
    web.run("echo early > note")?;
    frozen_snapshot(web.pool, "early")?;
    web.run("echo late > note; sync")?;
    web.stop()
}

fn reverted(web: &System<'_>) -> Result<Value> {
    let pool = web.pool;
    pool.json(&["vm", "revert", "web@early"])?;
    pool.start_vm("web", None)?;
    web.wait()?;
    let note = web.run("cat note")?;
    ensure!(note == "early", "after the revert the file is {note:?}");
    web.stop()?;
    Ok(json!({}))
}

fn cloned<'a>(pool: &'a Pool, person: &'a SshClient<'a>, origin: &Identity) -> Result<Value> {
    let twin = System::clone_of(pool, person, "web@early", "twin")?;
    twin.identity()?.differs(origin)?;
    let note = twin.run("cat note")?;
    ensure!(note == "early", "in the clone of the snapshot the file is {note:?}");
    twin.stop()?;
    Ok(json!({"login_seconds_clone": twin.login_seconds}))
}
