//! The measurements that need Linux guests, and therefore run in the lab.

use super::references::References;
use super::{Options, medians, seconds};
use crate::bench::threads::ThreadTimes;
use crate::containers::testbed::{PATIENCE, Testbed};
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use tests::containers::{INSTALLED, Image};
use tests::debian::systems;
use tests::wait::wait_for;

const MIB: f64 = (1 << 20) as f64;
const COPY_BYTES: u64 = 64 << 20;

/// Idle time before memory is measured. Linux reports a sixteenth of its free pages every two seconds.
const IDLE: Duration = Duration::from_secs(45);

/// Makes the lab's small initramfs start the ordinary VM's systemd, with the kernel argument `address`.
const BOOT: &str = "/bin/busybox --install -s /bin; for m in $(cat /lab/modules); do insmod /lab/$m; done; \
    mount -t devtmpfs dev /dev; mount -t ext4 -o noinit_itable /dev/vda /tmp; \
    ip address add $address/24 dev eth0; ip link set eth0 up; exec switch_root /tmp /sbin/init";

/// The results from the lab.
#[derive(Debug, Serialize, Deserialize)]
pub struct Figures {
    pub container_mib: f64,
    pub vm_mib: f64,
    pub crun_mib: f64,
    pub small_kernel_mib: Option<f64>,
    pub start_seconds: f64,
    pub microvm_seconds: f64,
    pub crun_seconds: f64,
    pub copy_seconds: f64,
    pub write_seconds: f64,
}

/// Runs the measurements, with one guest at a time.
pub fn measure(testbed: &Testbed, options: &Options) -> Result<Figures> {
    let references = References::new(testbed)?;
    let (crun_seconds, crun_bytes) = references.crun()?;
    let crun_mib = crun_bytes as f64 / MIB;
    testbed.say(&format!("crun answers after {crun_seconds:.2} s, and holds {crun_mib:.1} MiB"));
    let address = testbed.run("web", Image::Systemd, "--memory 512MiB")?;
    let container_mib = idle_mib(testbed, "web")?;
    let [start_seconds, microvm_seconds] = medians(|| {
        testbed.poolctl("vm stop web")?;
        let theirs = references.microvm()?;
        Ok([start(testbed, address)?, theirs])
    })?;
    let [copy_seconds, write_seconds] = copy(testbed)?;
    testbed.poolctl("vm stop web")?;
    if options.small_kernel {
        // The daemon imports the new kernel during the next measurement.
        fs::copy(systems::build("small-kernel")?.join("vmlinux"), format!("/{INSTALLED}/vmlinux"))?;
    }
    let vm_mib = ordinary_vm(testbed)?;
    let small_kernel_mib = options.small_kernel.then(|| small_kernel(testbed)).transpose()?;
    Ok(Figures {
        container_mib,
        vm_mib,
        crun_mib,
        small_kernel_mib,
        start_seconds,
        microvm_seconds,
        crun_seconds,
        copy_seconds,
        write_seconds,
    })
}

/// Returns the seconds from `vm start` to the first HTTP answer, and prints the busiest threads.
fn start(testbed: &Testbed, address: Ipv4Addr) -> Result<f64> {
    let host = testbed.pool.host(0);
    let times = || ThreadTimes::of(host.vm_processes().into_iter().map(|it| it.process).chain(host.daemon()));
    let before = times();
    let started = seconds(|| testbed.poolctl("vm start web"))?;
    let total = started + seconds(|| testbed.page(address))?;
    let mut threads = times().since(&before, &[""]);
    threads.truncate(10);
    testbed
        .say(&format!("started after {started:.2} s, answered after {total:.2} s; CPU in ms: {threads:.0?}"));
    Ok(total)
}

/// Returns all memory that a VM's process holds, [`IDLE`] after nginx has answered.
fn idle_mib(testbed: &Testbed, name: &str) -> Result<f64> {
    testbed.page(testbed.address(name)?)?;
    let began = Instant::now();
    wait_for(PATIENCE, "the idle time ends", || Ok(began.elapsed() >= IDLE))?;
    let [guest, process] = testbed.pool.vm_process(name)?.held_bytes()?.map(|bytes| bytes as f64 / MIB);
    testbed.say(&format!("{name} holds {guest:.1} MiB of guest memory, and {process:.1} MiB for poold-vm"));
    Ok(guest + process)
}

/// Times a copy of random bytes into the container, and a copy from its page cache. Both end with a flush.
fn copy(testbed: &Testbed) -> Result<[f64; 2]> {
    let file = testbed.pool.dir().join("random");
    io::copy(&mut File::open("/dev/urandom")?.take(COPY_BYTES), &mut File::create(&file)?)?;
    let ours = seconds(|| {
        testbed.poolctl(&format!("container cp {file:?} web:/root/"))?;
        testbed.exec("web", "sync")
    })?;
    Ok([ours, seconds(|| testbed.exec("web", "cp /root/random /root/copy && sync"))?])
}

/// Measures a VM that boots a clone of the container's root with Debian's compressed kernel.
fn ordinary_vm(testbed: &Testbed) -> Result<f64> {
    let web = testbed.pool.vm("web")?;
    let root = web["disks"][0].as_str().with_context(|| format!("no disk in {web}"))?;
    testbed.poolctl(&format!("volume snapshot {root} same"))?;
    testbed.poolctl("volume clone same plain")?;
    testbed.poolctl("image import kernel /lab/guest/vmlinuz")?;
    testbed.poolctl("image import initrd /lab/guest/initrd")?;
    testbed.poolctl(
        "vm create plain --vcpus 1 --memory 512MiB --disk plain --net lan --kernel kernel --initrd initrd",
    )?;
    let address = testbed.address("plain")?;
    testbed.poolctl(&format!("vm set plain --cmdline 'console=ttyS0 quiet net.ifnames=0 address={address} rdinit=/bin/sh -- -c \"{BOOT}\"'"
    ))?;
    testbed.poolctl("vm start plain")?;
    let mib = idle_mib(testbed, "plain")?;
    testbed.poolctl("vm stop plain --force")?;
    Ok(mib)
}

/// Measures a new container, after the lab machine's guest kernel has been replaced.
fn small_kernel(testbed: &Testbed) -> Result<f64> {
    testbed.poolctl("container run small systemd:test --net lan --memory 512MiB")?;
    let mib = idle_mib(testbed, "small")?;
    anyhow::ensure!(
        !testbed.exec("small", "uname -r")?.contains("cloud"),
        "the container booted the old kernel"
    );
    Ok(mib)
}
