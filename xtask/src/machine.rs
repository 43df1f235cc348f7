//! Checks the development machine for KVM, and for the groups of tools that several commands need.

use crate::install::install;
use anyhow::{Result, bail};
use kvm_host::speed;
use tests::debian::systems::{KEYRING, tools_of};
use tests::kvm_is_missing;

/// Tools for network namespaces and for the networks of guests.
pub const NETWORK_TOOLS: &str = "ip nsenter nft iptables-nft dnsmasq wg";

/// Tools that install GRUB. `grub-bios-setup` is not used itself; it shows that GRUB's BIOS images are installed.
pub const GRUB_TOOLS: &str = "grub-mkimage /usr/lib/grub/i386-pc/grub-bios-setup";

/// Tools that create partitions, file systems and LVM volumes.
pub const DISK_TOOLS: &str = "debugfs mkfs.xfs mkfs.btrfs lvm sfdisk";

/// Tools that build and serve container images.
pub const IMAGE_TOOLS: &str = "umoci skopeo docker-registry openssl setcap xz bzip2 zstd";

/// Tools for the web console's tests against real hosts.
pub const BROWSER_TOOLS: &[&str] =
    &[NETWORK_TOOLS, GRUB_TOOLS, skip::tools::Q35, "xorriso qemu-img mke2fs zstd"];

/// Ensures that Chromium is installed, unless `CHROMIUM` names a browser.
pub fn prepare_browser() -> Result<()> {
    if std::env::var_os("CHROMIUM").is_some() { Ok(()) } else { install(&["chromium-headless-shell"]) }
}

/// Ensures that the machine can run a pool of real processes, including KVM.
pub fn prepare_run() -> Result<()> {
    install(&[NETWORK_TOOLS])?;
    check_kvm()
}

/// Ensures that KVM and the tools for benchmarks against qemu are available.
pub fn prepare_bench() -> Result<()> {
    prepare_run()?;
    install(&["iperf3 bsdtar qemu-system-x86_64 qemu-img fio nbdcopy"])
}

/// Ensures that pools can run q35 VMs with an emulated CPU, which needs no KVM.
pub fn prepare_emulation() -> Result<()> {
    install(&[NETWORK_TOOLS, skip::tools::Q35])
}

/// Ensures that a source host for imports can run.
pub fn prepare_hypervisor() -> Result<()> {
    prepare_emulation()?;
    prepare_recipe("debian")?;
    install(&[::tests::hypervisor::TOOLS, "nbdcopy nbdkit"])
}

/// Ensures that a recipe in `tests/systems` has its tools.
pub fn prepare_recipe(name: &str) -> Result<()> {
    install(&[KEYRING, tools_of(name)])
}

/// Ensures that the guest kernel and the BusyBox image for containers can be built.
pub fn prepare_containers() -> Result<()> {
    ["guest", "busybox"].into_iter().try_for_each(prepare_recipe)
}

/// Ensures that the chaos program has the tools that it needs with these arguments.
pub fn prepare_chaos<'a>(mut arguments: impl Iterator<Item = &'a str>) -> Result<()> {
    prepare_emulation()?;
    install(&["mkfs.ext4"])?;
    if arguments.any(|word| matches!(word, "--soak" | "--backups")) { prepare_containers() } else { Ok(()) }
}

/// Ensures that the tools for the nested lab are installed; it needs no KVM.
pub fn prepare_lab() -> Result<()> {
    install(&[
        KEYRING,
        tools_of("guest"),
        NETWORK_TOOLS,
        "qemu-system-x86_64 /bin/busybox dpkg-deb strip ldd mkfs.ext4 sfdisk",
    ])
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
