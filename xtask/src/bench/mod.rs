//! `cargo xtask bench`: benchmarks that measure poold and reference software in the same run on the same machine.

mod backup;
mod comparison;
mod console;
mod containers;
mod contention;
mod control;
mod disk;
mod environment;
mod guest;
mod import;
mod life;
mod memory;
mod migrate;
mod network;
mod q35;
mod qemu;
mod report;
mod storage;
mod threads;
mod vmm;

use crate::guard::Guard;
use anyhow::Result;
use clap::Subcommand;
pub use environment::Environment;

/// The available benchmarks.
#[derive(Debug, Subcommand)]
pub enum Bench {
    /// Backups and restores, compared with restic, and their memory use
    Backup(backup::Options),
    /// The web console of a pool with 2,000 VMs, compared with its performance budgets
    Console(console::Options),
    /// Memory, start, pull and copy of a container, compared with a VM, qemu's microvm, crun and skopeo
    Containers(containers::Options),
    /// Flushed writes of a volume while a migration or a resync fills its link, compared with an idle link
    Contention(contention::Options),
    /// The control plane of three local hosts, compared with its performance targets
    Control(control::Options),
    /// Imports from a pipe and from NBD, compared with nbdcopy, and the downtime of a warm import from libvirt
    Import(import::Options),
    /// Time to start a VM from a template, compared with qemu's tools
    Life(life::Options),
    /// Live migration, compared with Debian's qemu running the same guest
    Migrate(migrate::Options),
    /// Guest NICs, the firewall and private networks, compared with qemu and with tunnels that are set up by hand
    Network,
    /// Start, disk reads and live migration of a q35 VM, compared with plain qemu
    Q35(q35::Options),
    /// The block store through NBD, compared with the bare disk and nbdkit
    Storage(storage::Options),
    /// Boot time, disk I/O and memory overhead of a VM, compared with qemu's microvm and NBD
    Vmm(vmm::Options),
}

impl Bench {
    /// Runs the selected benchmark and prints its results.
    pub fn run(&self, environment: &Environment) -> Result<()> {
        let _guard = Guard::start()?;
        match self {
            Self::Backup(options) => backup::run(options, environment),
            Self::Console(options) => console::run(options, environment),
            Self::Containers(options) => containers::run(options, environment),
            Self::Contention(options) => contention::run(options, environment),
            Self::Control(options) => control::run(options, environment),
            Self::Import(options) => import::run(options, environment),
            Self::Life(options) => life::run(options, environment),
            Self::Migrate(options) => migrate::run(options, environment),
            Self::Network => network::run(environment),
            Self::Q35(options) => q35::run(options, environment),
            Self::Storage(options) => storage::run(options, environment),
            Self::Vmm(options) => vmm::run(options, environment),
        }
    }
}
