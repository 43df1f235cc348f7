//! The command line of `poolctl vm import`.

use crate::reference;
use clap::{ArgGroup, Args, ValueHint};
use ovf::Network;
use std::path::PathBuf;

/// `poolctl vm import …`
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("pass").args(["warm", "cutover"])))]
#[command(group(ArgGroup::new("later").args(["test", "cutover"]).conflicts_with_all(["nets", "firewall", "replicas", "keep_models", "dry_run", "plan", "warm"])))]
pub struct ImportArguments {
    /// An appliance (.ova, .ovf), a Proxmox backup (.vma, or `-` for standard input), a descriptor with its disks beside it
    /// (.conf, .vmx, libvirt XML), or ssh://HOST/VM on a Proxmox or libvirt host
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath, required_unless_present_any = ["test", "cutover"])]
    pub(super) sources: Vec<PathBuf>,
    /// Name of the new VM. For several VMs: name of their group, and prefix for their names if these are taken
    /// [default: the name in the source]
    #[arg(long, value_parser = reference::name)]
    pub(super) name: Option<String>,
    /// Map a network of the source to one of the pool, such as "VM Network=lan", or vmbr0.20=dmz for a VLAN; may be
    /// repeated. `lan` alone maps all other networks, and `NAME=` omits the NICs on that network
    #[arg(long = "net", value_name = "NAME=NETWORK")]
    pub(super) nets: Vec<Network>,
    /// Firewall rule sets, or `none`; required if the source has a firewall, whose rules are not imported
    #[arg(long, value_name = "RULESET", value_delimiter = ',', value_parser = reference::name)]
    pub(super) firewall: Option<Vec<String>>,
    /// Read a disk from this file, block device or NBD URI, such as scsi0=/dev/pve/vm-100-disk-0; may be repeated.
    /// `DISK=` omits the disk
    #[arg(long = "disk", value_name = "DISK=IMAGE")]
    pub(super) disks: Vec<String>,
    /// Number of replicas of the disks [default: the pool's replicas-default]
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    pub(super) replicas: Option<u32>,
    /// For an appliance, use the q35 machine with the original disk controller and NIC model
    #[arg(long)]
    pub(super) keep_models: bool,
    /// Only print the plan, with what is dropped or still missing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Take the VM's settings from the edited output of `--dry-run -o yaml`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with_all = ["name", "nets", "dry_run"])]
    pub(super) plan: Option<PathBuf>,
    /// Copy the disks, or their changes, while the source runs; the VM stays in the state `importing`
    #[arg(long)]
    pub(super) warm: bool,
    /// Start a clone of the last pass as VM-test, without NICs
    #[arg(long, value_name = "VM", value_parser = reference::name, conflicts_with_all = ["sources", "disks"])]
    pub(super) test: Option<String>,
    /// Shut down the source if it is on ssh://, copy the last changes, and start the VM
    #[arg(long, value_name = "VM", value_parser = reference::name, conflicts_with = "name")]
    pub(super) cutover: Option<String>,
    /// Compare all blocks instead of relying on the source's record of changes; in a cutover, this adds to the downtime
    #[arg(long, requires = "pass")]
    pub(super) verify: bool,
}
