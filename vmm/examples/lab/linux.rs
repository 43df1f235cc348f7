//! Scenario with an unmodified Debian kernel and busybox: exercises every device, and every way to stop the guest.

use crate::guest::{FileDisk, Guest, GuestSpec};
use crate::seed;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use vmm::GuestExit;

/// Allowed difference between guest and host clocks, which covers the console round trip.
const CLOCK_TOLERANCE_SECONDS: u64 = 5;

const DISKS_MIB: [u64; 3] = [8, 16, 24];

/// Size to which the last disk is resized while the guest runs.
const GROWN_MIB: u64 = 40;

fn scratch_disks() -> Result<Vec<Arc<FileDisk>>> {
    DISKS_MIB.into_iter().map(FileDisk::scratch).collect()
}

fn shape(disks: &[Arc<FileDisk>]) -> GuestSpec {
    let named = disks.iter().zip(DISKS_MIB).map(|(disk, mib)| (format!("disk-{mib}"), disk.clone() as _));
    let seed = Some(seed::disk("linux"));
    GuestSpec { vcpus: 2, memory_mib: 256, disks: named.collect(), seed, ..GuestSpec::default() }
}

/// Boots the guest, checks all devices, and tests reboot, power button and power-off.
pub fn run() -> Result<Value> {
    let disks_here = scratch_disks()?;
    let shape = shape(&disks_here);
    let began = Instant::now();
    let mut guest = Guest::small(&shape)?;
    let boot_seconds = began.elapsed().as_secs_f64();
    let cpus = guest.command("nproc")?;
    ensure!(cpus == "2", "the guest sees {cpus} CPUs instead of 2:\n{}", guest.text());
    processor(&mut guest)?;
    disks(&mut guest)?;
    requests(&mut guest)?;
    entropy(&mut guest)?;
    clock(&mut guest)?;
    online_resize(&mut guest, &disks_here[2])?;
    seed::check(&mut guest, "vdd", "linux")?;
    println!("{:.1} s: devices work", began.elapsed().as_secs_f64());
    let complaints = guest.kernel_errors()?;
    ensure!(complaints.is_empty(), "the kernel complains:\n{complaints}");
    guest.command("dmesg -n 8")?;
    guest.type_line("reboot -f");
    guest.wait_end(&GuestExit::Reboot)?;
    println!("{:.1} s: rebooted", began.elapsed().as_secs_f64());

    let mut guest = Guest::small(&shape)?;
    disks_again(&mut guest)?;
    println!("{:.1} s: booted again", began.elapsed().as_secs_f64());
    power_button(&mut guest)?;
    println!("{:.1} s: power button", began.elapsed().as_secs_f64());
    guest.type_line("poweroff -f");
    guest.wait_end(&GuestExit::Poweroff)?;
    Ok(json!({"boot_seconds": boot_seconds}))
}

/// Boots and powers off the guest `count` times, to catch rare boot failures.
pub fn boots(count: u32) -> Result<Value> {
    let shape = shape(&scratch_disks()?);
    let mut failed = Vec::new();
    for number in 1..=count {
        match Guest::small(&shape) {
            Ok(guest) => {
                guest.type_line("poweroff -f");
                guest.wait_end(&GuestExit::Poweroff)?;
            }
            Err(error) => failed.push(format!("boot {number}: {error:#}")),
        }
    }
    ensure!(failed.is_empty(), "{} of {count} boots failed:\n{}", failed.len(), failed.join("\n"));
    Ok(json!({"boots": count}))
}

/// Checks the CPU features of machine version 3: a brand string, and MTRRs that allow write-combining.
fn processor(guest: &mut Guest) -> Result<()> {
    let name = guest.command("grep -m1 'model name' /proc/cpuinfo")?;
    ensure!(name.contains("QEMU"), "the processor does not have its host's name: {name:?}");
    let pat = guest.command("dmesg | grep 'PAT: Configuration'")?;
    ensure!(pat.contains("WC"), "the kernel does not use PAT: {pat:?}");
    Ok(())
}

fn disks(guest: &mut Guest) -> Result<()> {
    for (name, mib) in ["vda", "vdb", "vdc"].into_iter().zip(DISKS_MIB) {
        let sectors = guest.command(&format!("cat /sys/block/{name}/size"))?;
        ensure!(sectors == (mib * 2048).to_string(), "{name} has {sectors} sectors instead of {mib} MiB");
        guest.command(&random_file(&format!("/tmp/{name}"), 2))?;
        guest.command(&format!("echo {name} | dd of=/tmp/{name} conv=notrunc 2>&1"))?;
        guest.command(&format!("dd if=/tmp/{name} of=/dev/{name} bs=64k conv=fsync 2>&1"))?;
    }
    guest.command("echo 3 > /proc/sys/vm/drop_caches")?;
    disks_again(guest)
}

/// Checks that the block driver uses the advertised request limits and sees each disk's serial number.
fn requests(guest: &mut Guest) -> Result<()> {
    for (name, mib) in ["vda", "vdb", "vdc"].into_iter().zip(DISKS_MIB) {
        let serial = guest.command(&format!("cat /sys/block/{name}/serial"))?;
        ensure!(serial == format!("disk-{mib}"), "{name} has the serial number {serial:?}");
    }
    let limits = guest.command("cd /sys/block/vdc/queue; cat max_segments max_segment_size; cd /")?;
    let product = limits.lines().map(str::parse::<u64>).product::<Result<u64, _>>();
    ensure!(product.as_ref().is_ok_and(|bytes| *bytes == 1 << 20), "segments and their size: {limits:?}");
    // Write and read back 4 MiB with direct I/O, so that the guest's driver issues block requests of the maximum size.
    guest.command(&random_file("/tmp/long", 4))?;
    guest.command("dd if=/tmp/long of=/dev/vdc bs=4M seek=1 oflag=direct 2>&1")?;
    guest.command("dd if=/dev/vdc bs=4M skip=1 count=1 iflag=direct 2> /tmp/dd | cmp - /tmp/long")?;
    Ok(())
}

/// Returns a command that fills a file with random data in few system calls. A million calls occasionally crash the
/// guest kernel in the lab.
pub fn random_file(path: &str, mib: u64) -> String {
    format!("dd if=/dev/urandom of={path} bs=64k count={} 2>&1", mib * 16)
}

/// Resizes a disk online, and checks that the guest sees the new size and can use the new space.
fn online_resize(guest: &mut Guest, disk: &FileDisk) -> Result<()> {
    disk.grow(GROWN_MIB)?;
    guest.machine.refresh_disk_sizes();
    let sectors = GROWN_MIB * 2048;
    // Wait for the guest's driver, which updates the disk size asynchronously through an interrupt and a work queue.
    guest.command(&format!("until [ $(cat /sys/block/vdc/size) = {sectors} ]; do usleep 10000; done"))?;
    let last = GROWN_MIB - 1;
    guest.command(&random_file("/tmp/grown", 1))?;
    guest.command(&format!("dd if=/tmp/grown of=/dev/vdc bs=1M seek={last} conv=fsync 2>&1"))?;
    guest.command("echo 3 > /proc/sys/vm/drop_caches")?;
    guest.command(&format!("dd if=/dev/vdc bs=1M skip={last} 2> /tmp/dd | cmp - /tmp/grown"))?;
    Ok(())
}

/// Checks that each disk holds the data that `disks` wrote to it.
fn disks_again(guest: &mut Guest) -> Result<()> {
    for name in ["vda", "vdb", "vdc"] {
        let start = guest.command(&format!("head -n 1 /dev/{name}"))?;
        ensure!(start == name, "{name} begins with {start:?}");
        guest
            .command(&format!("test ! -f /tmp/{name} || head -c 2097152 /dev/{name} | cmp - /tmp/{name}"))?;
    }
    Ok(())
}

fn entropy(guest: &mut Guest) -> Result<()> {
    let device = guest.command("cat /sys/class/misc/hw_random/rng_current")?;
    ensure!(device == "virtio_rng.0", "the random number generator is {device:?}");
    let first = guest.command("head -c 32 /dev/hwrng | md5sum")?;
    let second = guest.command("head -c 32 /dev/hwrng | md5sum")?;
    ensure!(first != second, "the random numbers are not");
    Ok(())
}

fn clock(guest: &mut Guest) -> Result<()> {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map(|since| since.as_secs());
    for source in ["cat /sys/class/rtc/rtc0/since_epoch", "date +%s"] {
        let text = guest.command(source)?;
        let there: u64 = text.parse().with_context(|| format!("`{source}` says {text:?}"))?;
        let here = now()?;
        ensure!(here.abs_diff(there) <= CLOCK_TOLERANCE_SECONDS, "`{source}` says {there} at {here}");
    }
    Ok(())
}

/// Checks that a power button press reaches the guest as a 24-byte input event.
fn power_button(guest: &mut Guest) -> Result<()> {
    guest.command("test -c /dev/input/event0")?;
    // Start the process that reads the button event in a subshell. As a job of the main shell, its exit would interrupt
    // that shell's read of the next command.
    guest.command("(head -c 24 /dev/input/event0 | wc -c | sed 's/^/PRESSED /' &)")?;
    // Wait until the background `head` has opened the input device, so that it doesn't miss the button press.
    guest.command("until ls -l /proc/[0-9]*/fd 2>/dev/null | grep -q event0; do usleep 10000; done")?;
    guest.machine.press_power_button()?;
    guest.expect("PRESSED 24")?;
    Ok(())
}
