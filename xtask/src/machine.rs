//! Checks the development machine for required tools. Missing ones are installed when run as root, and otherwise listed
//! in an error.

use crate::{build, speed};
use anyhow::{Result, bail};
use nix::sys::stat::{major, minor, stat};
use nix::unistd::{AccessFlags, Uid, access};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Required tools, as pairs of a program or file and the Debian packages that provide it.
const BUILD_TOOLS: [(&str, &str); 1] = [("cc", "gcc libc6-dev")];
const RUN_TOOLS: [(&str, &str); 4] =
    [("ip", "iproute2"), ("nsenter", "util-linux"), ("nft", "nftables"), ("iptables-nft", "iptables")];

/// Tools for the tests: curl, a proxy, Ansible; NBD clients and disk image tools to test volumes against; GRUB as the reference
/// for boot menu parsing; tools that create signatures, read seed disks and build a guest that uses them; and the
/// interpreters of the scripts in `tests/released`.
const CLIENT_TOOLS: [(&str, &str); 13] = [
    ("curl", "curl"),
    ("tinyproxy", "tinyproxy-bin"),
    ("nbdinfo", "libnbd-bin"),
    ("qemu-img", "qemu-utils"),
    ("fio", "fio"),
    ("/usr/bin/ansible-inventory", "ansible-core"),
    ("bsdtar", "libarchive-tools"),
    ("mmdebstrap", "mmdebstrap"),
    ("jq", "jq"),
    ("zstd", "zstd"),
    ("python3", "python3"),
    ("grub-emu", "grub-emu"),
    ("gpg-agent", "gnupg"),
];

/// Programs and firmware of q35 VMs, and the tool that builds their test CDs.
const Q35_TOOLS: [(&str, &str); 6] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("/usr/share/seabios/bios-256k.bin", "seabios"),
    ("/usr/lib/ipxe/qemu/efi-virtio.rom", "ipxe-qemu"),
    ("/usr/share/OVMF/OVMF_CODE_4M.fd", "ovmf"),
    ("swtpm", "swtpm"),
    ("xorriso", "xorriso"),
];
/// Tools for the long tests that run Python programs on our output.
const LONG_TOOLS: [(&str, &str); 1] = [("virtualenv", "virtualenv")];

/// The SMTP server that receives notifications, and the tool that creates its certificate.
const MAIL_TOOLS: [(&str, &str); 2] =
    [("/usr/lib/python3/dist-packages/aiosmtpd", "python3-aiosmtpd"), ("openssl", "openssl")];

/// The reference reader of backups, and the time zones of backup plans.
const BACKUP_TOOLS: [(&str, &str); 2] =
    [("restic", "restic"), ("/usr/share/zoneinfo/Europe/Berlin", "tzdata")];

/// Servers that Debian lacks, as pairs of a program and its conda-forge package.
const GARAGE: (&str, &str) = ("garage", "garage");
const MINIO: (&str, &str) = ("minio", "minio-server");
const KUBERNETES: (&str, &str) = ("kube-apiserver", "kubernetes=1.34");
const NTFY: (&str, &str) = ("ntfy", "ntfy");

/// Timeout for the installation of a server, so that a machine without network access does not stall the check.
const SERVER_INSTALL_LIMIT: Duration = Duration::from_secs(120);

/// Tools for the recipes in `tests/systems`.
const SYSTEMS_TOOLS: [(&str, &str); 2] = [("mcopy", "mtools"), ("dpkg-scanpackages", "dpkg-dev")];

/// Tools that create the file systems and LVM volumes from which the boot disk tests read a kernel.
const DISK_TOOLS: [(&str, &str); 5] = [
    ("debugfs", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("lvm", "lvm2"),
    ("sfdisk", "fdisk"),
];

const BENCH_TOOLS: [(&str, &str); 6] = [
    ("iperf3", "iperf3"),
    ("bsdtar", "libarchive-tools"),
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("fio", "fio"),
    ("nbdcopy", "libnbd-bin"),
];

const BENCH_STORAGE_TOOLS: [(&str, &str); 2] = [("fio", "fio"), ("nbdkit", "nbdkit")];

const BENCH_BACKUP_TOOLS: [(&str, &str); 3] =
    [("restic", "restic"), ("fio", "fio"), ("nbdcopy", "libnbd-bin")];

const BENCH_CONTAINER_TOOLS: [(&str, &str); 2] = [("crun", "crun"), ("docker-registry", "docker-registry")];

/// Tools that compile a kernel.
const KERNEL_TOOLS: [(&str, &str); 6] = [
    ("make", "make"),
    ("flex", "flex"),
    ("bison", "bison"),
    ("bc", "bc"),
    ("xz", "xz-utils"),
    ("/usr/include/libelf.h", "libelf-dev"),
];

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

/// Tools that pack the guest files of containers.
const GUEST_TOOLS: [(&str, &str); 5] = [
    ("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring"),
    ("mksquashfs", "squashfs-tools"),
    ("/sbin/depmod", "kmod"),
    ("lz4", "lz4"),
    ("strip", "binutils"),
];

/// Tools that build and serve container images.
const IMAGE_TOOLS: [(&str, &str); 6] = [
    ("umoci", "umoci"),
    ("skopeo", "skopeo"),
    ("docker-registry", "docker-registry"),
    ("setcap", "libcap2-bin"),
    ("xz", "xz-utils"),
    ("bzip2", "bzip2"),
];

/// Tools for every package format. Debian's tools are listed separately, because the tarball can be built without them.
const PACKAGE_TOOLS: [(&str, &str); 2] = [("strip", "binutils"), ("gzip", "gzip")];
const DEBIAN_PACKAGE_TOOLS: [(&str, &str); 2] = [("dpkg-deb", "dpkg"), ("dpkg-shlibdeps", "dpkg-dev")];

/// Tools that create a clean Debian to install the packages in, and lintian to check them.
const PACKAGE_TEST_TOOLS: [(&str, &str); 5] = [
    ("mmdebstrap", "mmdebstrap"),
    ("systemd-nspawn", "systemd-container"),
    ("lintian", "lintian"),
    ("zstd", "zstd"),
    ("ip", "iproute2"),
];

/// All lists of required tools. Installing a package must not remove any of their programs.
const ALL_TOOLS: &[&[(&str, &str)]] = &[
    &BACKUP_TOOLS,
    &BENCH_BACKUP_TOOLS,
    &Q35_TOOLS,
    &BUILD_TOOLS,
    &RUN_TOOLS,
    &CLIENT_TOOLS,
    &LONG_TOOLS,
    &SYSTEMS_TOOLS,
    &DISK_TOOLS,
    &BENCH_TOOLS,
    &BENCH_STORAGE_TOOLS,
    &BENCH_CONTAINER_TOOLS,
    &KERNEL_TOOLS,
    &BENCH_CEPH_TOOLS,
    &LAB_TOOLS,
    &GUEST_TOOLS,
    &IMAGE_TOOLS,
    &PACKAGE_TOOLS,
    &DEBIAN_PACKAGE_TOOLS,
    &PACKAGE_TEST_TOOLS,
    &LOGIN_TOOLS,
    &BROWSER_TOOLS,
    &LAB_DEBIAN_TOOLS,
    &GRUB_TOOLS,
];

/// Ensures that the tools needed for a build are installed.
pub fn prepare_build() -> Result<()> {
    install(&BUILD_TOOLS)
}

/// Ensures that the tools needed to package the programs are installed.
pub fn prepare_package() -> Result<()> {
    install(&PACKAGE_TOOLS)
}

/// Ensures that the tools needed to pack the guest files of containers are installed.
pub fn prepare_guest_files() -> Result<()> {
    install(&GUEST_TOOLS)
}

/// Ensures that the tools needed to build Debian packages are installed.
pub fn prepare_debian_package() -> Result<()> {
    install(&DEBIAN_PACKAGE_TOOLS)
}

/// Ensures that the tools needed to test the packages in a clean Debian are installed.
pub fn prepare_package_test() -> Result<()> {
    install(&PACKAGE_TEST_TOOLS)
}

/// The browser for the web console's tests. The `CHROMIUM` variable may name a different one.
const BROWSER_TOOLS: [(&str, &str); 1] = [("chromium", "chromium")];

const LOGIN_TOOLS: [(&str, &str); 1] = [("ssh-keygen", "openssh-client")];

const LAB_DEBIAN_TOOLS: [(&str, &str); 1] = [("mmdebstrap", "mmdebstrap")];

/// Tools for installing GRUB. `grub-bios-setup` is not used itself; it shows that GRUB's BIOS images are installed.
const GRUB_TOOLS: [(&str, &str); 2] =
    [("grub-mkimage", "grub-common"), ("/usr/lib/grub/i386-pc/grub-bios-setup", "grub-pc-bin")];

/// Ensures that Chromium is installed, unless `CHROMIUM` names a browser.
pub fn prepare_browser() -> Result<()> {
    if std::env::var_os("CHROMIUM").is_some() { Ok(()) } else { install(&BROWSER_TOOLS) }
}

/// Ensures that the machine can build the programs and run a pool of real processes, including KVM.
pub fn prepare_run() -> Result<()> {
    prepare_build_and_run()?;
    check_kvm()
}

/// Ensures that the tools needed for the tests are installed. KVM is not required, because the lab can replace it.
pub fn prepare_test() -> Result<()> {
    prepare_build_and_run()?;
    if build::is_prebuilt() {
        return Ok(());
    }
    install_server(GARAGE);
    install(&[&CLIENT_TOOLS[..], &BACKUP_TOOLS, &MAIL_TOOLS, &DISK_TOOLS, &Q35_TOOLS, &GRUB_TOOLS].concat())
}

/// Ensures that the machine can build the programs and run a pool, without requiring KVM.
pub fn prepare_build_and_run() -> Result<()> {
    // The lab machine already contains all required tools.
    if build::is_prebuilt() {
        return Ok(());
    }
    install(&BUILD_TOOLS)?;
    install(&RUN_TOOLS)
}

/// Ensures that KVM and the tools for benchmarks against qemu are available.
pub fn prepare_bench() -> Result<()> {
    prepare_run()?;
    install(&BENCH_TOOLS)
}

/// Ensures that the tools for the storage benchmark are installed; it needs no KVM.
pub fn prepare_bench_storage() -> Result<()> {
    prepare_build_and_run()?;
    install(&BENCH_STORAGE_TOOLS)
}

/// Ensures that the tools for the backup benchmark are installed; it needs no KVM.
pub fn prepare_bench_backup() -> Result<()> {
    prepare_build_and_run()?;
    install(&BENCH_BACKUP_TOOLS)
}

/// Ensures that the tools for the container benchmark are installed; it needs no KVM.
pub fn prepare_bench_containers() -> Result<()> {
    prepare_lab()?;
    install(&[&BENCH_CONTAINER_TOOLS[..], &LAB_DEBIAN_TOOLS].concat())
}

/// Ensures that a recipe in `tests/systems` has the tools that it needs besides those of the lab.
pub fn prepare_recipe(name: &str) -> Result<()> {
    match name {
        _ if build::is_prebuilt() => Ok(()),
        "systemd" => install(&LAB_DEBIAN_TOOLS),
        "small-kernel" => install(&KERNEL_TOOLS),
        _ => Ok(()),
    }
}

/// Ensures that Ceph is installed, as a reference for the storage benchmark.
pub fn prepare_ceph() -> Result<()> {
    install(&BENCH_CEPH_TOOLS)
}

/// Ensures that the tools for the nested lab are installed; it needs no KVM.
pub fn prepare_lab() -> Result<()> {
    install(&BUILD_TOOLS)?;
    install(&RUN_TOOLS)?;
    install(&[&LAB_TOOLS[..], &GUEST_TOOLS, &IMAGE_TOOLS].concat())
}

/// Ensures that the tools needed to build the lab's Debian images are installed.
pub fn prepare_lab_debian() -> Result<()> {
    install(&LAB_DEBIAN_TOOLS)
}

/// Ensures that the tools needed to copy a Debian image to XFS are installed.
pub fn prepare_lab_xfs() -> Result<()> {
    install(&DISK_TOOLS)
}

/// Ensures that the tools needed to install GRUB in a disk image are installed.
pub fn prepare_grub() -> Result<()> {
    install(&GRUB_TOOLS)
}

/// Ensures that an SSH client is installed for logins to guests.
pub fn prepare_logins() -> Result<()> {
    install(&LOGIN_TOOLS)
}

/// Ensures that the additional tools for the long tests are installed.
pub fn prepare_long_tests() -> Result<()> {
    install_server(MINIO);
    install_server(NTFY);
    prepare_python()
}

/// Ensures that the tools needed to build the image of the Kubernetes driver are installed.
pub fn prepare_csi_image() -> Result<()> {
    install(&[&BUILD_TOOLS[..], &PACKAGE_TOOLS, &IMAGE_TOOLS].concat())
}

/// Ensures that the machine can run a Kubernetes cluster on a pool.
pub fn prepare_kubernetes() -> Result<()> {
    install_server(KUBERNETES);
    prepare_test()
}

/// Ensures that tests can install Python packages.
pub fn prepare_python() -> Result<()> {
    install(&LONG_TOOLS)
}

/// Ensures that QEMU, swtpm and the firmware are installed.
pub fn prepare_q35() -> Result<()> {
    install(&Q35_TOOLS)
}

/// Ensures that the tools needed to build the guest systems for q35 are installed.
pub fn prepare_systems() -> Result<()> {
    install(&SYSTEMS_TOOLS)
}

/// Installs a server where the tests look for it. A failure is only reported, because the tests can do without it.
fn install_server((program, package): (&str, &str)) {
    let prefix = std::env::home_dir().unwrap_or_default().join(".cache/poold-ci/s3");
    if prefix.join("bin").join(program).exists() || is_installed(program) {
        return;
    }
    let mut command = Command::new("micromamba");
    command.arg(if prefix.join("conda-meta").exists() { "install" } else { "create" });
    command.args(["--yes", "--quiet", "--override-channels", "--channel", "conda-forge", package]);
    let installed = ::tests::output::run(command.arg("--prefix").arg(prefix), SERVER_INSTALL_LIMIT);
    if let Err(error) = installed.and_then(::tests::output::Output::ok) {
        println!("the tests with the server {program} are skipped, since it can't be installed: {error:#}");
    }
}

fn install(tools: &[(&str, &str)]) -> Result<()> {
    let missing = missing_packages(tools);
    if missing.is_empty() {
        return Ok(());
    }
    let packages = missing.join(" ");
    if !Uid::effective().is_root() {
        bail!("packages are missing; run `sudo apt-get install {packages}`");
    }
    if !is_installed("apt-get") {
        bail!(
            "packages are missing and there is no apt-get; install the equivalents of the Debian packages {packages}"
        );
    }
    let before: Vec<(&str, &str)> =
        ALL_TOOLS.iter().copied().flatten().copied().filter(|(program, _)| is_installed(program)).collect();
    // Update apt's package lists first: on a fresh machine they may be empty or outdated.
    apt_get(&["update", "-qq"])?;
    apt_get_install(&missing)?;
    // apt may have removed a required tool's package because of a conflict, e.g. with backports. Reinstall any such
    // package.
    let removed = missing_packages(&before);
    if removed.is_empty() {
        return Ok(());
    }
    apt_get_install(&removed)?;
    match missing_packages(tools).as_slice() {
        [] => Ok(()),
        clash => bail!(
            "the packages {} and {} conflict; install both from the same Debian release",
            clash.join(" "),
            removed.join(" ")
        ),
    }
}

/// Returns the Debian packages of those `tools` that are not installed.
fn missing_packages<'a>(tools: &[(&'a str, &'a str)]) -> Vec<&'a str> {
    tools
        .iter()
        .filter(|(program, _)| !is_installed(program))
        .flat_map(|(_, packages)| packages.split(' '))
        .collect()
}

fn apt_get_install(packages: &[&str]) -> Result<()> {
    apt_get(&[&["install", "-qq", "-y", "--no-install-recommends"], packages].concat())
}

fn apt_get(arguments: &[&str]) -> Result<()> {
    build::run(Command::new("apt-get").env("DEBIAN_FRONTEND", "noninteractive").args(arguments))
}

fn is_installed(program: &str) -> bool {
    if program.starts_with('/') {
        return Path::new(program).exists();
    }
    let mut command = Command::new(program);
    let asked =
        command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    // The exit status is irrelevant: the program exists if it could be started.
    asked.is_ok()
}

/// Environment variable that treats this machine as having no KVM, so that everything that needs KVM runs in the lab.
pub const NO_KVM: &str = "POOL_NO_KVM";

/// Major and minor device number of the real /dev/kvm.
const KVM_DEVICE: (u64, u64) = (10, 232);

/// Returns the reason why KVM is unusable on this machine, or `None` if it is usable.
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
            "/dev/kvm can't be used: {error} (run as root or `usermod -aG kvm $USER`, then log in again)"
        )),
    }
    let number = stat(device).map(|found| (major(found.st_rdev), minor(found.st_rdev)));
    (number != Ok(KVM_DEVICE)).then(|| "/dev/kvm is not the KVM device".to_owned())
}

/// Returns the reason why this machine cannot run full Linux guests, or `None` if it can.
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
        Some(why) => bail!("{why}; `cargo xtask test`, `demo` and `lab` work without KVM"),
    }
}
