//! The table of scenarios that the lab machine can run.

use anyhow::{Context, Result};

/// A prerequisite of a scenario, in addition to the programs that every lab machine has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The disk image with Debian's root file system.
    Debian,
    /// Debian's cloud image, and the SSH client to log in to its VMs.
    Cloud,
    /// Debian's cloud image after its first boot.
    Booted,
    /// Debian's cloud image with an XFS root file system.
    CloudOnXfs,
    /// The small bootable disk image with busybox.
    Small,
    /// The scenario needs the pool's programs, and the tools that set up hosts in network namespaces.
    Pool,
    /// The integration tests of a standalone VM process.
    Process,
    /// All test programs that need KVM.
    Tests,
    /// Debian's qemu, as a reference for benchmarks.
    Qemu,
    /// QEMU, swtpm and firmware at their usual paths, for q35 VMs.
    Q35,
    /// The guest files of containers.
    GuestFiles,
    /// A file that a recipe in `tests/systems` builds: the recipe's name, and the file's.
    Built(&'static str, &'static str),
    /// crun, as a reference for benchmarks.
    Crun,
    /// The modules and programs of private networks.
    Overlay,
    /// Real time instead of the slow clock, for a benchmark.
    RealTime,
}

/// Scenarios that share a lab machine in one step of `cargo xtask test --long`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Machine,
    Boots,
    Pool,
    Hosts,
    Containers,
    Templates,
    Debian,
}

/// A test or benchmark that runs inside the lab machine.
#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    pub about: &'static str,
    /// Timeout of the scenario in seconds of the lab machine, chosen for a busy host.
    pub seconds: u32,
    /// The long step that runs the scenario. Without one, it runs only by name.
    pub group: Option<Group>,
    pub needs: &'static [Need],
    /// Shell script of the scenario. Its exit code is the result, and it may write details as JSON to `$LAB_DETAILS`.
    pub script: &'static str,
}

impl Scenario {
    /// Returns whether the scenario has the prerequisite `need`.
    pub fn needs(&self, need: Need) -> bool {
        self.needs.contains(&need)
    }
}

/// Default field values for the lab's scenario definitions.
const SCENARIO: Scenario =
    Scenario { name: "", about: "", seconds: 300, group: Some(Group::Machine), needs: &[], script: "" };

/// Scenarios that `cargo xtask lab --quick` runs, as does `cargo xtask test --full` before its chaos campaign. They cover what
/// a host whose KVM interprets guest code cannot test. The VMM's own tests are not included, because they also run
/// outside the lab.
pub const QUICK: [&str; 3] = ["linux", "hops", "agent"];

/// Scenarios that `cargo xtask test --full` runs on a host without KVM. They use the development build. `bus` and
/// the scenarios with a pool are left to `--long`, because a release build does not fit into the check's time limit.
pub const STAND_IN: [&str; 5] = ["machine", "process", "linux", "hops", "agent"];

/// Overall timeout of the quick scenarios, including package downloads; twice their duration on a slow host.
pub const QUICK_SECONDS_MAX: u64 = 600;

/// The small kernel, followed by the prerequisites of the container benchmark.
const SMALL_KERNEL_NEEDS: &[Need] = &[
    Need::Built("small-kernel", "vmlinux"),
    Need::Built("systemd", "image.tar"),
    Need::Built("systemd", "disk"),
    Need::Pool,
    Need::GuestFiles,
    Need::Qemu,
    Need::Crun,
    Need::RealTime,
];

/// All lab scenarios, in the order in which they run.
pub static SCENARIOS: [Scenario; 29] = [
    Scenario {
        name: "machine",
        about: "the VMM's tests, with the probe guest on the lab's KVM",
        script: "exec /lab/bin/test-runner /lab/target/debug/build/tests/lab/out/vmm-machine --test-threads 2 --skip malice",
        ..SCENARIO
    },
    Scenario {
        name: "linux",
        about: "an unmodified Debian kernel: ACPI, two vCPUs, disks, clock, RNG, power button, power-off, reboot",
        script: "/lab/bin/vmm-lab linux && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "bus",
        about: "a Debian kernel without virtio-mmio on the PCI bus: hot-plug of disks, a NIC and memory, and live migration",
        seconds: 600,
        script: "/lab/bin/vmm-lab bus && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "hops",
        about: "repeated live migration of a guest with two vCPUs under CPU, timer and disk load",
        script: "/lab/bin/vmm-lab hops 2 && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "agent",
        about: "a container boots from the guest files, and migrates during an exec session",
        needs: &[Need::GuestFiles],
        script: "/lab/bin/vmm-lab container && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "demo",
        about: "`cargo xtask demo`: a pool of three hosts, a live migration, a host failure",
        seconds: 420,
        group: Some(Group::Pool),
        needs: &[Need::Pool],
        script: "exec /lab/target/debug/xtask demo",
    },
    Scenario {
        name: "host-check",
        about: "`poolctl host check` in a pool of two hosts: boots the host's kernel in a VM and migrates it",
        seconds: 900,
        group: Some(Group::Hosts),
        needs: &[Need::Pool, Need::Q35],
        script: concat!(include_str!("two-hosts.sh"), include_str!("host-check.sh")),
    },
    Scenario {
        name: "q35",
        about: "a q35 VM with KVM, a TPM and the CPU of a Windows guest: Linux boots, migrates and is suspended",
        seconds: 1200,
        group: Some(Group::Hosts),
        needs: &[Need::Pool, Need::Q35],
        script: concat!(include_str!("two-hosts.sh"), include_str!("q35.sh")),
    },
    Scenario {
        name: "debian",
        about: "a stock Debian boots the kernel on its disk: login, power button, clean shutdown",
        seconds: 600,
        group: Some(Group::Boots),
        needs: &[Need::Debian],
        script: "/lab/bin/vmm-lab debian && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "pool",
        about: "two guests on three hosts: networks, VLAN, resize, 4 migrations under load, host failures, reboot, power button",
        seconds: 1500,
        group: Some(Group::Pool),
        needs: &[Need::Pool, Need::Small],
        script: "/lab/target/debug/tests-stock_guest small /dev/lab/small 4 && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "containers",
        about: "nginx migrates with an open exec; PostgreSQL migrates and loses its host under a writing client",
        seconds: 3000,
        group: Some(Group::Containers),
        needs: &[
            Need::Pool,
            Need::GuestFiles,
            Need::Built("nginx", "image.tar"),
            Need::Built("postgres", "image.tar"),
        ],
        script: "exec /lab/target/debug/xtask containers applications",
    },
    Scenario {
        name: "podman",
        about: "a whole-system container with systemd runs Podman, and migrates",
        seconds: 3000,
        group: Some(Group::Containers),
        needs: &[
            Need::Pool,
            Need::GuestFiles,
            Need::Built("systemd", "root.tar.gz"),
            Need::Built("busybox", "image.tar"),
        ],
        script: "exec /lab/target/debug/xtask containers system",
    },
    Scenario {
        name: "networks",
        about: "an encrypted private network with the built-in engine: forwards, firewall, migration, drain and suspend",
        seconds: 900,
        group: Some(Group::Hosts),
        needs: &[Need::Pool, Need::Tests, Need::Overlay],
        script: "exec /lab/bin/test-runner /lab/target/debug/build/tests/lab/out/tests-with_vms --nocapture --test-threads 1 private::streams",
    },
    Scenario {
        name: "tunnels",
        about: "WireGuard between hosts: IPv6, a new key, a failed link and a removed host",
        seconds: 900,
        group: Some(Group::Hosts),
        needs: &[Need::Pool, Need::Tests, Need::Overlay],
        script: "exec /lab/bin/test-runner /lab/target/debug/build/tests/lab/out/tests-with_vms --nocapture --test-threads 1 --include-ignored private::tunnels",
    },
    Scenario {
        name: "network-bench",
        about: "`cargo xtask bench network` with the built-in engine and WireGuard",
        seconds: 2400,
        group: None,
        needs: &[
            Need::RealTime,
            Need::Pool,
            Need::Overlay,
            Need::Q35,
            Need::Built("iperf", "linux"),
            Need::Built("iperf", "initrd"),
        ],
        // The lab has the programs of either profile in the directory of the debug build.
        script: "PATH=$PATH:/usr/bin exec /lab/target/debug/xtask bench network --dev",
    },
    Scenario {
        name: "pool-long",
        about: "the same with 50 migrations",
        seconds: 3000,
        group: None,
        needs: &[Need::Pool, Need::Small],
        script: "/lab/target/debug/tests-stock_guest small /dev/lab/small 50 && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "pool-debian",
        about: "a stock Debian in a pool of three hosts: login, live migration under load, reboot, power button",
        seconds: 3600,
        group: None,
        needs: &[Need::Pool, Need::Debian],
        script: "/lab/target/debug/tests-stock_guest debian /dev/lab/debian 1 && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "demo-debian",
        about: "`cargo xtask demo --debian`: cloud image, template, VM, SSH login, live migration",
        seconds: 3600,
        group: None,
        needs: &[Need::Pool, Need::Cloud],
        script: "exec /lab/target/debug/xtask demo --debian",
    },
    Scenario {
        name: "life",
        about: "Debian cloud images on ext4 and XFS: template to SSH login, migration during the session, a clone with new keys",
        seconds: 7200,
        group: Some(Group::Templates),
        needs: &[Need::Pool, Need::Cloud, Need::CloudOnXfs],
        script: "/lab/target/debug/tests-stock_guest life /dev/lab/cloud /dev/lab/cloud-xfs && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "booted",
        about: "Debian with cloud-init and the guest agent: hot-plug, suspend, migrations, and a snapshot's clone and revert",
        seconds: 3600,
        group: Some(Group::Debian),
        needs: &[Need::Pool, Need::Cloud, Need::Booted],
        script: "/lab/target/debug/tests-stock_guest booted /dev/lab/booted && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "boots",
        about: "24 boots of the Debian kernel, each with different timing",
        seconds: 900,
        group: Some(Group::Boots),
        script: "/lab/bin/vmm-lab boots 24 && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "hops-long",
        about: "50 consecutive live migrations",
        seconds: 900,
        group: Some(Group::Boots),
        script: "/lab/bin/vmm-lab hops 50 && test -s $LAB_DETAILS",
        ..SCENARIO
    },
    Scenario {
        name: "process",
        about: "the tests of the VM process in isolation",
        seconds: 450,
        needs: &[Need::Pool, Need::Process],
        script: "exec sh /lab/tests.sh vm-process",
        ..SCENARIO
    },
    Scenario {
        name: "tests",
        about: "all tests that need KVM, run sequentially; takes two hours or more",
        seconds: 14_400,
        group: None,
        needs: &[Need::Pool, Need::Process, Need::Tests],
        script: "exec sh /lab/tests.sh",
    },
    Scenario {
        name: "reboot",
        about: "systemd as PID 1: a guest survives a daemon restart, and shuts down cleanly when its host reboots",
        seconds: 3600,
        group: None,
        needs: &[Need::Pool, Need::Debian, Need::Small],
        script: include_str!("reboot.sh"),
    },
    Scenario {
        name: "bench",
        about: "boot times compared with qemu's microvm; part of `cargo xtask bench vmm`",
        seconds: 1200,
        group: None,
        needs: &[Need::Debian, Need::Qemu, Need::RealTime],
        script: "/lab/bin/vmm-lab bench && test -s $LAB_DETAILS",
    },
    Scenario {
        name: "density",
        about: "memory, start and copy of a container; part of `cargo xtask bench containers`",
        seconds: 3000,
        group: None,
        needs: SMALL_KERNEL_NEEDS.split_at(1).1,
        script: "exec /lab/target/debug/xtask bench containers",
    },
    Scenario {
        name: "small-kernel",
        about: "the same, and a container's memory with a small kernel",
        seconds: 3000,
        group: None,
        needs: SMALL_KERNEL_NEEDS,
        script: "exec /lab/target/debug/xtask bench containers --small-kernel",
    },
    Scenario {
        name: "plug",
        about: "disk hot-plug latency in Linux, compared with qemu's q35; part of `cargo xtask bench life --changes`",
        seconds: 600,
        group: None,
        needs: &[Need::Qemu, Need::RealTime],
        script: "/lab/bin/vmm-lab plug && test -s $LAB_DETAILS",
    },
];

/// Looks up scenarios by name, and fails if a name is unknown.
pub fn named<S: AsRef<str>>(names: &[S]) -> Result<Vec<&'static Scenario>> {
    let find = |name: &str| {
        let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
        found.with_context(|| format!("unknown scenario {name}; see `cargo xtask lab --list`"))
    };
    names.iter().map(|name| find(name.as_ref())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_the_quick_ones_need_nothing_slow() {
        for (index, scenario) in SCENARIOS.iter().enumerate() {
            assert!(SCENARIOS[..index].iter().all(|other| other.name != scenario.name), "{}", scenario.name);
        }
        assert!(named(&STAND_IN).is_ok(), "a listed scenario does not exist");
        for scenario in named(&QUICK).unwrap() {
            assert!(
                scenario.needs.iter().all(|need| *need == Need::GuestFiles),
                "{} is a quick scenario and must have no slow prerequisites",
                scenario.name
            );
        }
    }
}
