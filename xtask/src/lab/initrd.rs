//! Builds the initramfs of the lab machine and that of the small Linux guest inside it.
//!
//! ```text
//!  init            init.sh             lab/bin            the scenarios' programs
//!  bin/busybox                         lab/tools          programs of Debian, before busybox' own
//!  lib*, usr/lib*  libraries           lab/target/debug   programs of a pool, where the harness looks for them
//!  lab/modules     in order of loading lab/guest          kernel and initrd of the Linux guest
//! ```

use super::WITHOUT_KVM;
use super::debian::Debian;
use super::programs::{self, Kind, Program, Programs};
use super::scenarios::{Need, SCENARIOS, Scenario};
use crate::build::Profile;
use crate::install::install;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use tests::containers::{GUEST_FILES, INSTALLED, guest_files_of};
use tests::debian::cpio::Archive;
use tests::debian::kernel::Kernel;
use tests::debian::systems;

/// Kernel modules of the lab machine: KVM, its own disks, loop devices for host disks, and networking between and out
/// of namespaces.
const LAB_MODULES: [&str; 16] = [
    "kvm_amd",
    "virtio_pci",
    "virtio_blk",
    "ext4",
    "loop",
    "tun",
    "veth",
    "bridge",
    "8021q",
    "sch_tbf",
    "nft_chain_nat",
    "nft_masq",
    "nft_nat",
    "nft_ct",
    "nft_reject_ipv4",
    "nf_conntrack_netlink",
];

/// Kernel modules for private networks.
const OVERLAY_MODULES: [&str; 3] = ["vxlan", "wireguard", "nft_fib_ipv4"];
/// Kernel modules of the Linux guest: its device drivers and the file system of its seed disk.
pub const GUEST_MODULES: [&str; 10] = [
    "virtio_mmio",
    "virtio_pci",
    "virtio_blk",
    "virtio_rng",
    "virtio_net",
    "virtio_balloon",
    "virtio_mem",
    "button",
    "evdev",
    "isofs",
];

pub const BUSYBOX: &str = "/bin/busybox";

/// Debian tools that a pool and its test harness run, and that busybox cannot replace.
const TOOLS: [&str; 5] = ["ip", "tc", "nsenter", "nft", "mkfs.ext4"];

/// Debian tools that the VMM's tests run. The `mke2fs` of busybox can't fill a file system from a directory.
const VMM_TEST_TOOLS: [&str; 1] = ["mke2fs"];

/// Debian tools that tests need to log in to guests over SSH.
const LOGIN_TOOLS: [&str; 2] = ["ssh", "ssh-keygen"];

/// Contents of /etc/passwd; SSH requires the current user to have a name.
const USERS: &[u8] = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n";

/// Debian tools that the end-to-end tests run.
const TEST_TOOLS: [&str; 2] = ["qemu-io", "nbdcopy"];

/// Debian's qemu and the firmware files for its `microvm` and standard machine types.
const QEMU: [&str; 1] = ["qemu-system-x86_64"];
const QEMU_FOLDER: &str = "/usr/share/qemu";
const QEMU_FILES: [&str; 5] =
    ["bios-microvm.bin", "qboot.rom", "pvh.bin", "linuxboot_dma.bin", "kvmvapic.bin"];
const QEMU_BIOS: &str = "/usr/share/seabios/bios-256k.bin";

/// The programs of a q35 VM, and the directories with its key maps and BIOS.
const Q35_PROGRAMS: [&str; 2] = ["qemu-system-x86_64", "swtpm"];
const Q35_FOLDERS: [&str; 2] = ["/usr/share/qemu/keymaps", "/usr/share/seabios"];

/// Names of the poold executables that are packed into the initramfs.
const POOL: [&str; 4] = ["poold", "poold-vm", "poold-backup", "poolctl"];

/// Directory in which the test harness looks for prebuilt programs.
const BUILT: &str = "lab/target/debug";

/// The inputs that determine the contents of the lab machine's initramfs.
pub struct Contents<'a> {
    pub kernel: &'a Kernel,
    pub scenarios: &'a [&'static Scenario],
    pub debian: Option<&'a Debian>,
    /// Build profile of the packed programs.
    pub profile: Profile,
}

impl Contents<'_> {
    /// Builds all programs, packs the initramfs, and returns its path.
    pub fn pack(&self, cache: &Path) -> Result<PathBuf> {
        let guest = cache.join("guest-initrd");
        pack_guest(&guest, self.kernel)?;
        let path = cache.join("initrd");
        let mut archive = Archive::create(&path)?;
        for folder in ["proc", "sys", "dev", "tmp", "run", "root"] {
            archive.folder(folder)?;
        }
        archive.character_device("dev/console", 5, 1)?;
        pack_busybox(&mut archive, include_str!("init.sh"))?;
        let overlay = OVERLAY_MODULES.iter().filter(|_| self.needs(Need::Overlay));
        pack_modules(
            &mut archive,
            self.kernel,
            &LAB_MODULES.iter().chain(overlay).copied().collect::<Vec<_>>(),
        )?;
        self.pack_programs(&mut archive, cache)?;
        self.pack_container_files(&mut archive)?;
        archive.copy("lab/target/guests/x86_64-unknown-linux-gnu/release/probe", &::tests::build_probe()?)?;
        archive.copy("lab/guest/vmlinuz", &self.kernel.image)?;
        archive.copy("lab/guest/initrd", &guest)?;
        archive.file("etc/passwd", USERS)?;
        archive.file("lab/tests.sh", include_bytes!("tests.sh"))?;
        // Add the scripts of all lab scenarios to the initrd; the kernel command line selects the ones to run.
        for scenario in &SCENARIOS {
            archive.file(&format!("lab/scenarios/{}", scenario.name), scenario.script.as_bytes())?;
        }
        archive.finish()?;
        Ok(path)
    }

    fn needs(&self, need: Need) -> bool {
        self.scenarios.iter().any(|scenario| scenario.needs(need))
    }

    fn pack_container_files(&self, archive: &mut Archive) -> Result<()> {
        if self.needs(Need::GuestFiles) {
            let files = guest_files_of(&self.profile.directory())?;
            for name in GUEST_FILES {
                archive.copy(&format!("{INSTALLED}/{name}"), &files.join(name))?;
            }
            archive.copy("sbin/mke2fs", &programs::find("mke2fs")?)?;
        }
        for need in self.scenarios.iter().flat_map(|scenario| scenario.needs) {
            if let Need::Built(recipe, file) = need {
                crate::machine::prepare_recipe(recipe)?;
                archive.copy(&format!("lab/systems/{recipe}/{file}"), &systems::build(recipe)?.join(file))?;
            }
        }
        Ok(())
    }

    fn pack_programs(&self, archive: &mut Archive, cache: &Path) -> Result<()> {
        let stripped = cache.join("bin");
        fs::create_dir_all(&stripped)?;
        let mut packed = Vec::new();
        for (place, program) in self.programs()? {
            let small = stripped.join(&program.name);
            programs::strip(&program.path, &small)?;
            archive.copy(&format!("{place}/{}", program.name), &small)?;
            packed.push(small);
        }
        let tools = [
            (&TOOLS[..], Need::Pool),
            (&LOGIN_TOOLS, Need::Cloud),
            (&TEST_TOOLS, Need::Tests),
            (&QEMU, Need::Qemu),
            (&["crun"], Need::Crun),
            (&["bridge", "dnsmasq", "wg", "iperf3"], Need::Overlay),
        ];
        let needed = tools.iter().filter(|(_, need)| self.needs(*need)).flat_map(|(tools, _)| *tools);
        for tool in needed.chain(&VMM_TEST_TOOLS) {
            install(&[tool])?;
            let path = programs::find(tool)?;
            archive.copy(&format!("lab/tools/{tool}"), &path)?;
            packed.push(path);
        }
        if self.needs(Need::Qemu) {
            for file in QEMU_FILES {
                archive.copy(&format!("lab/qemu/{file}"), &Path::new(QEMU_FOLDER).join(file))?;
            }
            archive.copy("lab/qemu/bios-256k.bin", Path::new(QEMU_BIOS))?;
        }
        if self.needs(Need::Q35) {
            packed.extend(pack_q35(archive)?);
        }
        if let Some(debian) = self.debian.filter(|_| self.needs(Need::Qemu)) {
            archive.copy("lab/debian/vmlinuz", &debian.kernel)?;
            archive.copy("lab/debian/initrd", &debian.initrd)?;
        }
        for library in programs::libraries(&packed)? {
            let inside = library.to_str().context("the library path is not valid UTF-8")?;
            archive.copy(inside.trim_start_matches('/'), &library)?;
        }
        Ok(())
    }

    /// Returns each program to pack, with its directory in the initramfs.
    fn programs(&self) -> Result<Vec<(String, Program)>> {
        let built = Programs::build(self.profile, self.scenarios)?;
        let tests = format!("{BUILT}/build/tests/lab/out");
        let mut all = vec![
            (tests.clone(), built.get(Kind::Test, "vmm-machine")?),
            ("lab/bin".to_owned(), built.get(Kind::Program, "test-runner")?),
            ("lab/bin".to_owned(), built.get(Kind::Example, "vmm-lab")?),
        ];
        if self.needs(Need::Pool) {
            for name in POOL {
                all.push((BUILT.to_owned(), built.get(Kind::Program, name)?));
            }
            let path = std::env::current_exe().context("find the running program")?;
            all.push((BUILT.to_owned(), Program { name: "xtask".to_owned(), path }));
            all.push((BUILT.to_owned(), built.get(Kind::Example, "tests-stock_guest")?));
        }
        if self.needs(Need::Process) {
            all.push((tests.clone(), built.get(Kind::Test, "vm-process")?));
        }
        if self.needs(Need::Tests) {
            let of_pools = built.tests_of("tests").into_iter();
            let with_vms = of_pools
                .filter(|program| program.name.strip_prefix("tests-").is_none_or(|name| name != WITHOUT_KVM));
            all.extend(with_vms.map(|program| (tests.clone(), program)));
        }
        Ok(all)
    }
}

/// Adds QEMU, swtpm and the firmware at the paths where poold looks for them. Returns the programs' paths on the host.
fn pack_q35(archive: &mut Archive) -> Result<Vec<PathBuf>> {
    install(&[skip::tools::Q35])?;
    let programs = Q35_PROGRAMS.into_iter().map(programs::find).collect::<Result<Vec<_>>>()?;
    let mut files = QEMU_FILES.map(|file| Path::new(QEMU_FOLDER).join(file)).to_vec();
    for folder in Q35_FOLDERS {
        files.extend(fs::read_dir(folder)?.flatten().map(|entry| entry.path()));
    }
    let roms = fs::read_dir(programs::find("efi-virtio.rom")?.with_file_name(""))?.flatten();
    files.extend(roms.map(|entry| entry.path()).filter(|path| path.to_string_lossy().contains("/efi-")));
    for path in programs.iter().chain(&files) {
        archive.copy(path.to_string_lossy().trim_start_matches('/'), path)?;
    }
    Ok(programs)
}

/// Packs the initramfs of the small Linux guest: busybox, modules, and an init that runs commands from the serial
/// console.
fn pack_guest(path: &Path, kernel: &Kernel) -> Result<()> {
    let mut archive = Archive::create(path)?;
    for folder in ["proc", "sys", "dev", "tmp"] {
        archive.folder(folder)?;
    }
    archive.character_device("dev/console", 5, 1)?;
    pack_busybox(&mut archive, include_str!("guest-init.sh"))?;
    pack_modules(&mut archive, kernel, &GUEST_MODULES)?;
    archive.finish()
}

/// Adds busybox, its `sh` link and the `init` script to the archive.
pub fn pack_busybox(archive: &mut Archive, init: &str) -> Result<()> {
    archive.copy("bin/busybox", Path::new(BUSYBOX))?;
    archive.link("bin/sh", "busybox")?;
    archive.file("init", init.as_bytes())
}

/// Adds the named kernel modules and their dependencies to the archive, with a list in load order.
pub fn pack_modules(archive: &mut Archive, kernel: &Kernel, names: &[&str]) -> Result<()> {
    let mut list = String::new();
    for module in kernel.modules(names)? {
        let name =
            module.file_name().and_then(|name| name.to_str()).context("the module has no file name")?;
        archive.copy(&format!("lab/ko/{name}"), &module)?;
        list.push_str(&format!("ko/{name}\n"));
    }
    archive.file("lab/modules", list.as_bytes())
}
