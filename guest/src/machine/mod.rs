//! The VM around the container: its boot, clock, disks, devices and network.

pub mod clock;
pub mod devices;
pub mod disks;
pub mod network;
pub mod usage;

use crate::sys;
use anyhow::{Context as _, Result};
use devices::Devices;
use disks::Disks;
use guest_protocol::Settings;
use network::Network;
use nix::kmod::{ModuleInitFlags, finit_module};
use nix::mount::MsFlags;
use nix::sys::resource::{Resource, setrlimit};
use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::os::unix::fs::symlink;

/// Kernel settings. A kernel that lacks one of them still works.
const TUNING: [(&str, &str); 5] = [
    ("/proc/sys/kernel/modprobe", "/modprobe"),
    ("/proc/self/oom_score_adj", "-1000"),
    // Return single free pages to the host. The balloon driver overrides a value from the kernel command line.
    ("/sys/module/page_reporting/parameters/page_reporting_order", "0"),
    // As in Docker, every user may ping and listen on any port.
    ("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
    ("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
];

/// Soft and hard limit of open files. Databases need more than the kernel's 1,024 and 4,096.
const OPEN_FILES_MAX: (u64, u64) = (1 << 16, 1 << 20);

pub struct Machine {
    pub corrector: clock::Corrector,
    pub devices: Devices,
    pub disks: Disks,
    pub network: Network,
    /// The result of mounting the disks. After a failure, the agent only reports it.
    pub mounted: Result<()>,
}

impl Machine {
    /// Sets up the VM from its initramfs, and returns it with the settings and the port.
    pub fn boot() -> Result<(Self, Settings, File)> {
        for (kind, target) in
            [("devtmpfs", "dev"), ("proc", "proc"), ("sysfs", "sys"), ("cgroup2", "sys/fs/cgroup")]
        {
            sys::mount_virtual(kind, target, "")?;
        }
        for name in sys::names("modules") {
            let path = format!("modules/{name}");
            let loaded = finit_module(File::open(&path)?, c"", ModuleInitFlags::empty());
            sys::tolerate(loaded.with_context(|| format!("can't load {path}")));
            fs::remove_file(path)?;
        }
        let (seed, settings) = disks::find_seed()?;
        sys::mount("squashfs", &seed, "tools", MsFlags::MS_RDONLY, "")?;
        for name in ["bin", "sbin", "lib", "lib64", "usr", "etc"] {
            symlink(format!("tools/{name}"), name)?;
        }
        symlink("bin/busybox", "modprobe")?;
        for (path, value) in TUNING {
            let _ = fs::write(path, value);
        }
        setrlimit(Resource::RLIMIT_NOFILE, OPEN_FILES_MAX.0, OPEN_FILES_MAX.1)?;
        let machine = Self::new(Devices::open()?, clock::correct, &settings)?;
        Ok((machine, settings, devices::open_port()?))
    }

    /// Runs without a VM, in namespaces and a working directory that a test has prepared. Standard input is the port.
    pub fn prepared() -> Result<(Self, Settings, File)> {
        let settings = serde_json::from_slice(&fs::read("settings.json")?)?;
        let port = std::io::stdin().as_fd().try_clone_to_owned()?;
        sys::set_nonblocking(&port)?;
        Ok((Self::new(Devices::default(), clock::record, &settings)?, settings, port.into()))
    }

    fn new(devices: Devices, corrector: clock::Corrector, settings: &Settings) -> Result<Self> {
        devices::populate()?;
        // DHCP proceeds while the disks are mounted.
        let network = Network::start(settings)?;
        let mut disks = Disks::default();
        let mounted = disks.mount(settings);
        Ok(Self { corrector, devices, disks, network, mounted })
    }
}

/// Frees the page cache of the programs that only the boot has needed.
pub fn drop_caches() {
    let _ = fs::write("proc/sys/vm/drop_caches", "1");
}
