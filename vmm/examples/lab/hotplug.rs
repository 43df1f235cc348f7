//! Measures how soon an unmodified kernel sees a hot-plugged disk, compared with `device_add` in Debian's QEMU (`q35`).

use crate::guest::{FileDisk, Guest, GuestSpec, lab_file};
use anyhow::{Context as _, Result, ensure};
use guest_io::{MachineBus, PciPositions};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

/// Number of disks hot-plugged in sequence into each VM. The median latency is reported.
const DISKS: u8 = 5;
const DISK_MIB: u64 = 16;
const MEMORY_MIB: u64 = 256;

/// Returns a guest command that prints a marker once the disk appears. The shell assembles the marker, so that an echo
/// of the command doesn't match it.
fn waiting(disk: u8) -> String {
    format!("until [ -e /sys/block/{} ]; do usleep 1000; done; echo HERE\"{disk}.\"", name(disk))
}

fn mark(disk: u8) -> String {
    format!("HERE{disk}.")
}

fn name(disk: u8) -> String {
    format!("vd{}", char::from(b'a' + disk))
}

/// Runs the benchmark and returns the median hot-plug latencies in seconds.
pub fn run() -> Result<Value> {
    let (ours, theirs) = (ours()?, theirs()?);
    println!("ours {ours:?}, qemu {theirs:?}");
    Ok(json!({"ours_seconds": median(ours), "qemu_seconds": median(theirs), "disks": DISKS}))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn ours() -> Result<Vec<f64>> {
    let bus = MachineBus::Pci(PciPositions::default());
    let mut guest =
        Guest::small(&GuestSpec { vcpus: 1, memory_mib: MEMORY_MIB, bus, ..GuestSpec::default() })?;
    let mut taken = Vec::new();
    for disk in 0..DISKS {
        let file = FileDisk::scratch(DISK_MIB)?;
        guest.type_line(&waiting(disk));
        let began = Instant::now();
        guest.machine.plug_disk(disk, &name(disk), file)?;
        guest.expect(&mark(disk))?;
        taken.push(began.elapsed().as_secs_f64());
    }
    Ok(taken)
}

/// A QEMU process that is killed on drop.
struct Qemu {
    child: Child,
    console: ChildStdout,
    text: Vec<u8>,
}

impl Drop for Qemu {
    fn drop(&mut self) {
        // Ignore errors, since QEMU may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Qemu {
    /// Waits until the guest prints `wanted`. Only the scenario's overall timeout bounds the wait.
    fn expect(&mut self, wanted: &str) -> Result<()> {
        let mut buffer = [0; 4096];
        while !self.text.windows(wanted.len()).any(|window| window == wanted.as_bytes()) {
            let len = self.console.read(&mut buffer)?;
            let text = || String::from_utf8_lossy(&self.text).into_owned();
            ensure!(len > 0, "qemu ended before its guest printed {wanted:?}:\n{}", text());
            self.text.extend_from_slice(&buffer[..len]);
        }
        Ok(())
    }
}

fn theirs() -> Result<Vec<f64>> {
    let monitor = std::env::temp_dir().join("plug.monitor");
    let mut command = Command::new(lab_file("tools/qemu-system-x86_64"));
    command.args(["-M", "q35", "-accel", "kvm", "-cpu", "host", "-smp", "1", "-nodefaults"]);
    command.args(["-no-user-config", "-nographic", "-serial", "stdio", "-L"]).arg(lab_file("qemu"));
    command.arg("-m").arg(MEMORY_MIB.to_string());
    command.arg("-monitor").arg(format!("unix:{},server=on,wait=off", monitor.display()));
    for disk in 0..DISKS {
        let file = std::env::temp_dir().join(name(disk));
        File::create(&file)?.set_len(DISK_MIB << 20)?;
        let drive = format!("id=drive{disk},if=none,format=raw,file={}", file.display());
        let port = format!("pcie-root-port,id=port{disk},chassis={}", disk + 1);
        command.args(["-drive", &drive, "-device", &port]);
    }
    let boot = Guest::small_boot();
    command.arg("-kernel").arg(boot.kernel).args(["-append", &boot.cmdline]);
    command.arg("-initrd").arg(boot.initrd.context("the small guest has an initrd")?);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("start qemu")?;
    let mut keyboard = child.stdin.take().context("it has an input")?;
    let console = child.stdout.take().context("it has an output")?;
    let mut qemu = Qemu { child, console, text: Vec::new() };
    qemu.expect("GUEST ready")?;
    let mut monitor = UnixStream::connect(&monitor).context("reach qemu's monitor")?;
    let mut taken = Vec::new();
    for disk in 0..DISKS {
        writeln!(keyboard, "{}", waiting(disk))?;
        let began = Instant::now();
        writeln!(monitor, "device_add virtio-blk-pci,drive=drive{disk},bus=port{disk}")?;
        qemu.expect(&mark(disk))?;
        taken.push(began.elapsed().as_secs_f64());
    }
    Ok(taken)
}
