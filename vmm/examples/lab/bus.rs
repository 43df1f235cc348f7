//! PCI scenario: a Debian kernel with virtio-mmio disabled, like Red Hat's kernels. The guest finds its devices on the
//! PCI bus, hot-plugs and hot-unplugs devices and memory, and is live-migrated with them.

use crate::guest::{FileDisk, GUEST_TIMEOUT, Guest, GuestSpec, POLL};
use crate::linux::random_file;
use crate::slow::SlowDisk;
use anyhow::{Context as _, Result, ensure};
use guest_io::{BlockBackend, DevicePlugState, DevicePosition, MachineBus, PciPositions};
use guest_net::{Ipv6Use, NetConfig};
use nix::errno::Errno;
use nix::libc;
use serde_json::{Value, json};
use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Instant;
use types::{ByteCount, MacAddress};
use vmm::pci::bus::SlotError;
use vmm::{GuestExit, Machine, MachineError};

/// Kernel arguments that blacklist virtio-mmio, and online hot-plugged memory as movable so that it can be unplugged
/// again.
const CMDLINE: &str = " module_blacklist=virtio_mmio memhp_default_state=online_movable";

const MIB: u64 = 1 << 20;
const MEMORY_MIB: u64 = 256;
const MEMORY_MAX_MIB: u64 = 512;

/// Minimum amount of the hot-plugged memory that must become usable in the guest, in MiB. Linux keeps some for its page
/// metadata.
const USABLE_MIB: u64 = 200;

/// Amount of memory that a guest program allocates and frees, and how much of it must be returned to the host. The
/// second is smaller because Linux's free page reporting covers only large blocks.
const FREED_MIB: u64 = 64;
const REPORTED_MIB: u64 = 48;

/// Unit of `st_blocks` in bytes.
const STAT_BLOCK_BYTES: u64 = 512;

/// The ioctl that attaches a /dev/net/tun descriptor to an interface, and its flags: a tap with virtio headers and no
/// packet information.
const TUNSETIFF: libc::c_ulong = 0x4004_54ca;
const TAP: u16 = 0x5002;

/// Number of forced removals under load. Each races with the guest's requests.
const BUSY_REMOVALS: u32 = 8;

const MAC: MacAddress = MacAddress([2, 0, 0, 0, 0, 1]);

/// Boots the guest, checks its PCI devices, and exercises every kind of hot-plug.
pub fn run() -> Result<Value> {
    let began = Instant::now();
    let second = FileDisk::scratch(16)?;
    let mut shape = GuestSpec {
        vcpus: 2,
        memory_mib: MEMORY_MIB,
        memory_max_mib: MEMORY_MAX_MIB,
        bus: MachineBus::Pci(PciPositions::default()),
        cmdline: CMDLINE,
        disks: vec![("first".to_owned(), FileDisk::scratch(8)? as _)],
        seed: None,
    };
    let mut guest = Guest::small(&shape)?;
    check_devices(&mut guest)?;
    println!("{:.1} s: booted", began.elapsed().as_secs_f64());

    let plugging = Instant::now();
    guest.machine.plug_disk(1, "second", second.clone())?;
    expect_disk(&mut guest, "second")?;
    let plug_seconds = plugging.elapsed().as_secs_f64();
    guest.command(&random_file("/tmp/data", 2))?;
    guest.command("dd if=/tmp/data of=/dev/vdb bs=64k conv=fsync 2>&1")?;
    println!("{:.1} s: a disk has come", began.elapsed().as_secs_f64());

    more_memory(&mut guest)?;
    println!("{:.1} s: memory has come", began.elapsed().as_secs_f64());
    shape.disks.push(("second".to_owned(), second as _));
    let hop = guest.migrate(&shape)?;
    println!("{:.1} s: {hop:?}", began.elapsed().as_secs_f64());
    guest.command("echo 3 > /proc/sys/vm/drop_caches; head -c 2097152 /dev/vdb | cmp - /tmp/data")?;
    let used =
        [(DevicePosition::Disk(0), DevicePlugState::Used), (DevicePosition::Disk(1), DevicePlugState::Used)];
    ensure!(guest.machine.plugged() == used, "after the move: {:?}", guest.machine.plugged());
    less_memory(&mut guest)?;
    println!("{:.1} s: memory has gone", began.elapsed().as_secs_f64());
    let report_seconds = freed_memory(&mut guest)?;

    guest.machine.request_unplug(DevicePosition::Disk(1))?;
    wait(&guest, "the guest to let go of a disk", |machine| machine.plugged() == used[..1])?;
    guest.command("test ! -e /sys/block/vdb")?;
    hotplug_nic(&mut guest)?;
    println!("{:.1} s: a disk and a NIC were hot-unplugged", began.elapsed().as_secs_f64());
    let complaints = guest.kernel_errors()?;
    ensure!(complaints.is_empty(), "the kernel complains:\n{complaints}");

    (0..BUSY_REMOVALS).try_for_each(|_| remove_busy_disk(&mut guest))?;
    pulled_disk(&mut guest)?;
    println!("{:.1} s: a disk was pulled", began.elapsed().as_secs_f64());
    guest.type_line("poweroff -f");
    guest.wait_end(&GuestExit::Poweroff)?;
    Ok(json!({"plug_seconds": plug_seconds, "report_seconds": report_seconds}))
}

/// Polls the VM until the predicate `has_come` returns true, or fails after a timeout.
fn wait(guest: &Guest, what: &str, mut has_come: impl FnMut(&Machine) -> bool) -> Result<()> {
    let deadline = Instant::now() + GUEST_TIMEOUT;
    while !has_come(&guest.machine) {
        let plugged = guest.machine.plugged();
        ensure!(Instant::now() < deadline, "waited in vain for {what}: {plugged:?}\n{}", guest.text());
        std::thread::park_timeout(POLL);
    }
    Ok(())
}

/// Checks that the devices are present, only on the PCI bus, and that each queue has its own interrupt.
fn check_devices(guest: &mut Guest) -> Result<()> {
    guest
        .command("! grep -q virtio_mmio /proc/modules && test ! -e /sys/bus/platform/drivers/virtio-mmio")?;
    let serial = guest.command("cat /sys/block/vda/serial")?;
    ensure!(serial == "first", "the disk has the serial number {serial:?}");
    let queues = guest.command("ls /sys/block/vda/mq | wc -l")?;
    ensure!(queues == "2", "the disk has {queues} queues for two processors");
    // Expect one interrupt per queue, plus one for configuration changes.
    let interrupts = guest.command("grep -c 'PCI-MSI.*virtio0-' /proc/interrupts")?;
    ensure!(interrupts == "3", "the disk has {interrupts} interrupts:\n{}", guest.text());
    guest.command("head -c 32 /dev/hwrng | wc -c | grep 32")?;
    Ok(())
}

/// Waits for the guest's second disk, and checks that its serial number is `name`.
fn expect_disk(guest: &mut Guest, name: &str) -> Result<()> {
    // Linux creates the device node first, then the link in /sys/block, and only then lets the disk be opened.
    guest.command("until true 2> /dev/null < /dev/vdb; do usleep 10000; done")?;
    let serial = guest.command("cat /sys/block/vdb/serial")?;
    ensure!(serial == name, "the disk that came has the serial number {serial:?}");
    Ok(())
}

/// Returns the guest's `MemTotal` in MiB.
fn total_mib(guest: &mut Guest) -> Result<u64> {
    let text = guest.command("grep MemTotal /proc/meminfo | tr -dc 0-9")?;
    Ok(text.parse::<u64>().with_context(|| format!("{text:?} is no size"))? / 1024)
}

fn more_memory(guest: &mut Guest) -> Result<()> {
    let before = total_mib(guest)?;
    guest.machine.set_memory_target(ByteCount(MEMORY_MAX_MIB * MIB));
    wait(guest, "more memory", |machine| machine.memory_in_use().0 == MEMORY_MAX_MIB * MIB)?;
    // Wait until `MemTotal` has grown, since the guest brings the hot-plugged memory online only after a short delay.
    let wanted = (before + USABLE_MIB) * 1024;
    guest.command(&format!(
        "until [ $(grep MemTotal /proc/meminfo | tr -dc 0-9) -ge {wanted} ]; do usleep 10000; done"
    ))?;
    Ok(())
}

fn less_memory(guest: &mut Guest) -> Result<()> {
    guest.machine.set_memory_target(ByteCount(MEMORY_MIB * MIB));
    wait(guest, "less memory", |machine| machine.memory_in_use().0 == MEMORY_MIB * MIB)?;
    let left = total_mib(guest)?;
    ensure!(left < MEMORY_MIB, "the guest still knows of {left} MiB");
    Ok(())
}

/// Returns the host memory allocated to the guest, in bytes.
fn allocated_bytes(machine: &Machine) -> u64 {
    machine.memory().file().metadata().map_or(u64::MAX, |file| file.blocks() * STAT_BLOCK_BYTES)
}

/// Checks that memory freed in the guest returns to the host (free page reporting). Returns the delay in seconds.
fn freed_memory(guest: &mut Guest) -> Result<f64> {
    guest.command(&format!("dd if=/dev/zero of=/tmp/big bs=1M count={FREED_MIB} 2>&1"))?;
    let before = allocated_bytes(&guest.machine);
    let freed = Instant::now();
    guest.command("rm /tmp/big")?;
    wait(guest, "freed memory", |machine| {
        allocated_bytes(machine).saturating_add(REPORTED_MIB * MIB) <= before
    })?;
    Ok(freed.elapsed().as_secs_f64())
}

/// Hot-plugs and hot-unplugs a NIC.
fn hotplug_nic(guest: &mut Guest) -> Result<()> {
    let config =
        NetConfig { mac: MAC, addressing: None, ipv6: Ipv6Use::Off, mtu: None, filter: Default::default() };
    guest.machine.plug_nic(0, config, tap()?)?;
    guest.command(&format!("until grep -q {MAC} /sys/class/net/*/address; do usleep 10000; done"))?;
    guest.machine.request_unplug(DevicePosition::Nic(0))?;
    wait(guest, "the guest to release a NIC", |machine| machine.plugged().len() == 1)?;
    guest.command(&format!("! grep -q {MAC} /sys/class/net/*/address"))?;
    Ok(())
}

/// Creates a tap interface that is deleted when its descriptor is closed.
fn tap() -> Result<OwnedFd> {
    let tap = File::options().read(true).write(true).open("/dev/net/tun").context("open /dev/net/tun")?;
    let mut request = [0_u8; 40];
    request[..4].copy_from_slice(b"lab0");
    request[16..18].copy_from_slice(&TAP.to_le_bytes());
    // SAFETY: `request` has the size of the kernel's `struct ifreq` and outlives the call.
    let made = unsafe { libc::ioctl(tap.as_raw_fd(), TUNSETIFF, request.as_mut_ptr()) };
    Errno::result(made).context("make a tap")?;
    Ok(tap.into())
}

/// Hot-plugs the second disk as soon as the guest has released the previous one.
fn replace_disk(guest: &mut Guest, name: &str, disk: &Arc<impl BlockBackend + 'static>) -> Result<()> {
    let mut plugged = Ok(());
    wait(guest, "the guest to release the slot", |machine| {
        plugged = machine.plug_disk(1, name, disk.clone());
        !matches!(plugged, Err(MachineError::Slot(SlotError::RemovalPending { .. })))
    })?;
    plugged.with_context(|| format!("plug the disk {name}"))?;
    expect_disk(guest, name)
}

/// Removes a disk by force while guest programs keep reading it despite the errors. None of their reads may hang.
fn remove_busy_disk(guest: &mut Guest) -> Result<()> {
    replace_disk(guest, "busy", &FileDisk::scratch(1024)?)?;
    let read = "dd if=/dev/vdb of=/dev/null iflag=direct conv=noerror 2> /dev/null";
    guest.command(&format!("dmesg -n 1; for _ in 1 2 3 4; do ({read} &); done"))?;
    guest.command("until [ $(ls -l /proc/*/fd/0 2>&1 | grep -c vdb) = 4 ]; do usleep 10000; done")?;
    guest.machine.force_unplug(DevicePosition::Disk(1))?;
    guest.command(
        "timeout 20 sh -c 'while [ -e /sys/block/vdb ]; do usleep 10000; done'; killall dd || true",
    )?;
    let ended =
        "timeout 10 sh -c 'while pidof dd > /dev/null; do usleep 10000; done' && test ! -e /sys/block/vdb";
    guest.command(&format!(
        "{ended} || {{ grep -l 'State:.D' /proc/*/status | sed s/status/stack/ | xargs cat; false; }}"
    ))?;
    Ok(())
}

/// Removes a disk without warning while a guest program waits for a read from it. The guest must keep running and
/// accept a new disk in the same PCI slot.
fn pulled_disk(guest: &mut Guest) -> Result<()> {
    let slow = Arc::new(SlowDisk::new(FileDisk::scratch(8)?));
    replace_disk(guest, "slow", &slow)?;
    slow.hold();
    let read = "dd if=/dev/vdb of=/dev/null bs=4k count=1 skip=64 iflag=direct 2> /dev/null; echo READ ENDED";
    guest.command(&format!("(sh -c '{read}' < /dev/null &)"))?;
    wait(guest, "a request", |_| slow.has_requests())?;
    guest.machine.force_unplug(DevicePosition::Disk(1))?;
    // Fail the pending read, as a real volume does when it is closed.
    slow.fail();
    guest.expect("READ ENDED")?;
    guest.command("while [ -e /sys/block/vdb ]; do usleep 10000; done")?;
    replace_disk(guest, "third", &FileDisk::scratch(8)?)?;
    // I/O errors of the removed disk are expected, so check only for warnings, bugs and hangs.
    let complaints =
        guest.command("dmesg -r | grep -E 'WARNING:|BUG:|Call Trace|blocked for more' || true")?;
    ensure!(complaints.is_empty(), "the kernel complains:\n{complaints}");
    Ok(())
}
