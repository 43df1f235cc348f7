//! What the machine lacks: installed as root, named otherwise.

use crate::{build, speed};
use anyhow::{Result, bail};
use nix::sys::stat::{major, minor, stat};
use nix::unistd::{AccessFlags, Uid, access};
use std::path::Path;
use std::process::{Command, Stdio};

/// A program and Debian's package with it.
const BUILD_TOOLS: [(&str, &str); 1] = [("cc", "gcc libc6-dev")];
const RUN_TOOLS: [(&str, &str); 4] =
    [("ip", "iproute2"), ("nsenter", "util-linux"), ("nft", "nftables"), ("iptables-nft", "iptables")];

/// An HTTP proxy; clients of NBD and makers of disk images, against which volumes are tested; GRUB, with which reading of boot menus is compared; what
/// makes signatures, reads seed disks and makes a guest that is set up by them; and what the scripts in `tests/released` are written in.
const CLIENT_TOOLS: [(&str, &str); 11] = [
    ("tinyproxy", "tinyproxy-bin"),
    ("nbdinfo", "libnbd-bin"),
    ("qemu-img", "qemu-utils"),
    ("fio", "fio"),
    ("bsdtar", "libarchive-tools"),
    ("mmdebstrap", "mmdebstrap"),
    ("jq", "jq"),
    ("zstd", "zstd"),
    ("python3", "python3"),
    ("grub-emu", "grub-emu"),
    ("gpg-agent", "gnupg"),
];

/// For programs in Python that read what we write.
const LONG_TOOLS: [(&str, &str); 1] = [("virtualenv", "virtualenv")];

/// Makers of the file systems and volumes that a disk's kernel is read from.
const DISK_TOOLS: [(&str, &str); 5] = [
    ("debugfs", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("lvm", "lvm2"),
    ("sfdisk", "fdisk"),
];

const BENCH_TOOLS: [(&str, &str); 4] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("fio", "fio"),
    ("nbdcopy", "libnbd-bin"),
];

const BENCH_STORAGE_TOOLS: [(&str, &str); 2] = [("fio", "fio"), ("nbdkit", "nbdkit")];

const BENCH_CEPH_TOOLS: [(&str, &str); 4] =
    [("ceph-mon", "ceph-mon"), ("ceph-osd", "ceph-osd"), ("ceph-mgr", "ceph-mgr"), ("rbd", "ceph-common")];

const LAB_TOOLS: [(&str, &str); 7] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("/bin/busybox", "busybox-static"),
    ("dpkg-deb", "dpkg"),
    ("strip", "binutils"),
    ("ldd", "libc-bin"),
    ("mkfs.ext4", "e2fsprogs"),
    ("sfdisk", "fdisk"),
];

/// For packages of the programs; a tarball is also made where Debian's tools are unknown.
const PACKAGE_TOOLS: [(&str, &str); 2] = [("strip", "binutils"), ("gzip", "gzip")];
const DEBIAN_PACKAGE_TOOLS: [(&str, &str); 2] = [("dpkg-deb", "dpkg"), ("dpkg-shlibdeps", "dpkg-dev")];

/// For a Debian in which packages are installed, and the checker of packages.
const PACKAGE_TEST_TOOLS: [(&str, &str); 5] = [
    ("mmdebstrap", "mmdebstrap"),
    ("systemd-nspawn", "systemd-container"),
    ("lintian", "lintian"),
    ("zstd", "zstd"),
    ("ip", "iproute2"),
];

/// All of the above, of which an installation must remove none.
const ALL_TOOLS: [&[(&str, &str)]; 14] = [
    &BUILD_TOOLS,
    &RUN_TOOLS,
    &CLIENT_TOOLS,
    &LONG_TOOLS,
    &DISK_TOOLS,
    &BENCH_TOOLS,
    &BENCH_STORAGE_TOOLS,
    &BENCH_CEPH_TOOLS,
    &LAB_TOOLS,
    &PACKAGE_TOOLS,
    &DEBIAN_PACKAGE_TOOLS,
    &PACKAGE_TEST_TOOLS,
    &LOGIN_TOOLS,
    &BROWSER_TOOLS,
];

/// Makes sure that everything needed for a build is there.
pub fn prepare_build() -> Result<()> {
    install(&BUILD_TOOLS)
}

/// Makes sure that everything needed to pack the programs is there.
pub fn prepare_package() -> Result<()> {
    install(&PACKAGE_TOOLS)
}

/// Makes sure that everything needed to make Debian packages of them is there.
pub fn prepare_debian_package() -> Result<()> {
    install(&DEBIAN_PACKAGE_TOOLS)
}

/// Makes sure that everything needed to install packages in a Debian of their own is there.
pub fn prepare_package_test() -> Result<()> {
    install(&PACKAGE_TEST_TOOLS)
}

/// For the pages of the web console. `CHROMIUM` may name another one.
const BROWSER_TOOLS: [(&str, &str); 1] = [("chromium", "chromium")];

const LOGIN_TOOLS: [(&str, &str); 1] = [("ssh-keygen", "openssh-client")];

const LAB_DEBIAN_TOOLS: [(&str, &str); 1] = [("mmdebstrap", "mmdebstrap")];

/// The second one stands for the files beside it.
const GRUB_TOOLS: [(&str, &str); 2] =
    [("grub-mkimage", "grub-common"), ("/usr/lib/grub/i386-pc/grub-bios-setup", "grub-pc-bin")];

/// Makes sure that there is a browser.
pub fn prepare_browser() -> Result<()> {
    if std::env::var_os("CHROMIUM").is_some() { Ok(()) } else { install(&BROWSER_TOOLS) }
}

/// Makes sure that everything needed for builds and for pools of real processes is there.
pub fn prepare_run() -> Result<()> {
    prepare_build_and_run()?;
    check_kvm()
}

/// Makes sure that everything needed for the tests is there, but for a KVM, for which the lab may stand in.
pub fn prepare_test() -> Result<()> {
    prepare_build_and_run()?;
    if build::is_prebuilt() {
        return Ok(());
    }
    install(&CLIENT_TOOLS)?;
    install(&DISK_TOOLS)
}

/// The same for a machine that may have no KVM.
pub fn prepare_build_and_run() -> Result<()> {
    // In the lab everything is there.
    if build::is_prebuilt() {
        return Ok(());
    }
    install(&BUILD_TOOLS)?;
    install(&RUN_TOOLS)
}

/// Makes sure that everything needed for benches beside qemu is there.
pub fn prepare_bench() -> Result<()> {
    prepare_run()?;
    install(&BENCH_TOOLS)
}

/// Makes sure that everything needed for the bench of the block store is there; it needs no KVM.
pub fn prepare_bench_storage() -> Result<()> {
    prepare_build_and_run()?;
    install(&BENCH_STORAGE_TOOLS)
}

/// Makes sure that Ceph is there, which the block store is measured beside.
pub fn prepare_ceph() -> Result<()> {
    install(&BENCH_CEPH_TOOLS)
}

/// Makes sure that everything needed for the nested lab is there; it needs no KVM.
pub fn prepare_lab() -> Result<()> {
    install(&BUILD_TOOLS)?;
    install(&RUN_TOOLS)?;
    install(&LAB_TOOLS)
}

/// Makes sure that everything needed to make the lab's disk with Debian is there.
pub fn prepare_lab_debian() -> Result<()> {
    install(&LAB_DEBIAN_TOOLS)
}

/// Makes sure that everything needed to copy that disk onto an XFS is there.
pub fn prepare_lab_xfs() -> Result<()> {
    install(&DISK_TOOLS)
}

/// Makes sure that GRUB can be put onto a disk.
pub fn prepare_grub() -> Result<()> {
    install(&GRUB_TOOLS)
}

/// Makes sure that somebody can log in to guests.
pub fn prepare_logins() -> Result<()> {
    install(&LOGIN_TOOLS)
}

/// Makes sure that everything needed for the long tests is there, too.
pub fn prepare_long_tests() -> Result<()> {
    install(&LONG_TOOLS)
}

fn install(tools: &[(&str, &str)]) -> Result<()> {
    let missing = lacking(tools);
    if missing.is_empty() {
        return Ok(());
    }
    let packages = missing.join(" ");
    if !Uid::effective().is_root() {
        bail!("packages are missing; run `sudo apt-get install {packages}`");
    }
    if !is_there("apt-get") {
        bail!("packages are missing and there is no apt-get; install what Debian calls {packages}");
    }
    let before: Vec<(&str, &str)> =
        ALL_TOOLS.iter().copied().flatten().copied().filter(|(program, _)| is_there(program)).collect();
    // The lists of a fresh machine may be empty or old.
    apt_get(&["update", "-qq"])?;
    apt_get_install(&missing)?;
    // A package from elsewhere, such as backports, gives way to one that it does not fit. Its program is still needed.
    let removed = lacking(&before);
    if removed.is_empty() {
        return Ok(());
    }
    apt_get_install(&removed)?;
    match lacking(tools).as_slice() {
        [] => Ok(()),
        clash => bail!(
            "the packages {} and {} remove each other; install both from one release of Debian",
            clash.join(" "),
            removed.join(" ")
        ),
    }
}

/// The packages of those tools that are not there.
fn lacking<'a>(tools: &[(&'a str, &'a str)]) -> Vec<&'a str> {
    tools
        .iter()
        .filter(|(program, _)| !is_there(program))
        .flat_map(|(_, packages)| packages.split(' '))
        .collect()
}

fn apt_get_install(packages: &[&str]) -> Result<()> {
    apt_get(&[&["install", "-qq", "-y", "--no-install-recommends"], packages].concat())
}

fn apt_get(arguments: &[&str]) -> Result<()> {
    build::run(Command::new("apt-get").env("DEBIAN_FRONTEND", "noninteractive").args(arguments))
}

fn is_there(program: &str) -> bool {
    let mut command = Command::new(program);
    let asked =
        command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    // Whatever it says of the option: it was found.
    asked.is_ok()
}

/// Makes this machine count as one without KVM, so that everything that needs it runs in the lab.
pub const NO_KVM: &str = "POOL_NO_KVM";

/// Major and minor number of the true /dev/kvm.
const KVM_DEVICE: (u64, u64) = (10, 232);

/// Why this machine has no KVM that can be used; `None` if it has one.
pub fn kvm_is_missing() -> Option<String> {
    if std::env::var_os(NO_KVM).is_some() {
        return Some(format!("{NO_KVM} is set"));
    }
    let device = Path::new("/dev/kvm");
    match access(device, AccessFlags::R_OK | AccessFlags::W_OK) {
        Ok(()) => {}
        Err(nix::errno::Errno::ENOENT) => return Some(
            "/dev/kvm is missing (turn on virtualisation in the firmware, or `modprobe kvm-intel` or `kvm-amd`)".to_owned(),
        ),
        Err(error) => return Some(format!(
            "/dev/kvm can't be used: {error} (run as root or `usermod -aG kvm $USER`, then log in anew)"
        )),
    }
    let number = stat(device).map(|found| (major(found.st_rdev), minor(found.st_rdev)));
    (number != Ok(KVM_DEVICE)).then(|| "/dev/kvm is another device".to_owned())
}

/// Why this machine can't run a whole Linux as a guest; `None` if it can.
pub fn linux_guests_are_missing() -> Result<Option<String>> {
    if let Some(why) = kvm_is_missing() {
        return Ok(Some(why));
    }
    let why = "/dev/kvm interprets its guests, which is too slow for Linux";
    Ok(speed::is_interpreted()?.then(|| why.to_owned()))
}

fn check_kvm() -> Result<()> {
    match kvm_is_missing() {
        None => Ok(()),
        Some(why) => bail!("{why}; `cargo xtask test`, `demo` and `lab` do without"),
    }
}
