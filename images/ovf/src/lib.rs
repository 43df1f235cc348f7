//! Reads and writes appliances in the Open Virtualization Format (OVF and OVA, DMTF DSP0243): descriptors and their
//! packages. Both `poolctl` and the daemon use this crate for imports and exports.
//!
//! ```text
//!  .ova, .ovf ─▶ contents ─▶ text ─▶ read (items, references, properties) ─▶ Appliance ─▶ plan: names, networks, group
//!                   └─▶ package: manifest, disks ─▶ images::Source
//!  .conf, .vmx, libvirt XML ─▶ native ─▶ Appliance
//! ```
//! Invariants:
//! - An appliance is complete or refused: no disk is dropped, shortened, or read without its parent.
//! - Elements are matched by local name, because exporters use old, new and incorrect XML namespaces.
//! - If a descriptor has several deployment configurations, only the default is used.
//! - No input panics, and memory and time are bounded. Entities are not expanded.
//! - A descriptor can't refer to a file outside its own directory tree.
//!
//! Out of scope: signatures, encryption, files on web servers, and the OVF environment.

mod contents;
mod excerpts;
pub mod export;
mod items;
mod manifest;
pub mod native;
mod package;
mod plan;
mod platform;
mod properties;
mod read;
mod references;
#[cfg(test)]
mod tests;
mod text;
mod units;
pub mod upload;
mod write;

pub use contents::PackageError;
pub use excerpts::{Inspection, inspect};
pub use package::{OpenDisk, Package};
pub use plan::{
    Network, Options, Plan, PlanError, PlannedDisk, PlannedGroup, PlannedVm, TakenNames, nic_names,
};
pub use platform::Platform;
pub use read::parse;
pub use write::{Hardware, write};

use std::collections::BTreeMap;
use types::pc::{DiskModel, NicModel};

/// Maximum size of an OVF descriptor in bytes. Those of large appliances reach a few hundred KiB.
pub const TEXT_BYTES_MAX: usize = 4 << 20;

/// Maximum number of virtual machines in an appliance.
pub const MACHINES_MAX: usize = 64;

/// Maximum number of disks per machine, equal to the pool's limit for a VM.
pub const DISKS_MAX: usize = types::limits::pool::VM_DISKS_MAX;

/// Maximum number of files that make up one disk: a delta disk and its ancestors. VMware allows 32 snapshots in a
/// chain.
pub const LAYERS_MAX: usize = 33;

/// A parsed OVF descriptor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Appliance {
    /// The appliance's virtual machines, in descriptor order.
    pub machines: Vec<Machine>,
    /// The disk files of all machines, including parents of delta disks, by file name.
    pub files: BTreeMap<String, DiskFile>,
    /// Files that no disk refers to, such as NVRAM and installation media.
    pub unused: Vec<String>,
    /// Messages for the user, one for each setting that the OVF descriptor lacks, stating the default that was assumed.
    pub assumptions: Vec<String>,
}

/// A disk file, as declared in the descriptor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskFile {
    /// Declared file size; for a split file, the total of all chunks.
    pub size_bytes: Option<u64>,
    /// Size of each chunk except the last, if the file is split.
    pub chunk_bytes: Option<u64>,
    /// Whether the file is compressed as a whole.
    pub is_compressed: bool,
    /// The image format that the OVF descriptor declares for the file, if it is a format that has a header.
    pub format: Option<&'static str>,
    /// Name of the parent's file, if this is a delta disk.
    pub parent: Option<String>,
}

/// A virtual machine described by an OVF descriptor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// Name of the VM in the OVF descriptor, or its OVF id if it has no name.
    pub name: String,
    /// Total number of vCPUs.
    pub vcpus: u64,
    /// The virtual machine's memory size in bytes.
    pub memory_bytes: u64,
    pub platform: Platform,
    /// The machine's disks: the boot disk first, then ordered by controller and unit.
    pub disks: Vec<Disk>,
    /// The machine's NICs, in order.
    pub nics: Vec<Nic>,
    /// Descriptions of the machine's devices other than disks and NICs.
    pub others: Vec<String>,
    /// The VM's position in the OVF appliance's start order, or `None` if the descriptor gives it none.
    pub start: Option<Start>,
    /// `None` for OVF.
    pub native: Option<NativeSettings>,
}

/// The settings that only a platform's [own descriptor](native) has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NativeSettings {
    pub is_linux: bool,
    pub has_tpm: bool,
    /// Whether the platform filters the VM's traffic. The rules are not imported.
    pub has_firewall: bool,
    pub serial_number: Option<String>,
    pub tags: Vec<String>,
    pub description: String,
}

/// A disk of a virtual machine in an appliance. OVF sets only the file and the capacity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Disk {
    /// Name of the file with the disk's content, or `None` for an empty disk.
    pub file: Option<String>,
    /// Declared capacity of the disk, if any. The image may be larger.
    pub capacity_bytes: Option<u64>,
    /// The disk's name on its platform, such as `scsi0` or `vda`.
    pub key: String,
    /// The ID of its device in the platform's QEMU.
    pub device_id: String,
    /// QEMU's name of the declared image format.
    pub format: Option<String>,
    pub model: Option<DiskModel>,
    /// Whether it is the store of the UEFI variables, which follows all disks.
    pub is_firmware: bool,
    /// The reason why it is not imported unless the user names its content.
    pub obstacle: Option<&'static str>,
}

/// A NIC of a virtual machine in an appliance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Nic {
    /// Name of the network on the exporting system.
    pub network: String,
    /// MAC address, if the descriptor specifies one.
    pub mac: Option<String>,
    pub model: Option<NicModel>,
    /// The name that udev derives from its place on the platform; empty if that is unknown.
    pub name: String,
}

/// A machine's entry in the appliance's start order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Start {
    /// Position of the VM in the appliance's start order; VMs with lower values start first.
    pub order: u64,
    /// Seconds to wait after starting this virtual machine before starting the next one.
    pub delay_s: u64,
}

/// Error from parsing an OVF descriptor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OvfError {
    /// The descriptor is not well-formed XML or has a document type declaration.
    #[error("its descriptor is not valid XML: {0}")]
    NotXml(String),
    /// The XML exceeds a complexity limit and would take too long to parse.
    #[error("its descriptor has too many {0}")]
    TooComplex(&'static str),
    /// The descriptor uses an unsupported feature of the standard.
    #[error("it has {0}, which can't be imported")]
    Unsupported(&'static str),
    /// The document describes no virtual machine.
    #[error("it describes no virtual machine")]
    NoMachine,
    /// The appliance has more than [`MACHINES_MAX`] machines.
    #[error("it has {0} virtual machines; at most {MACHINES_MAX} can be imported together")]
    TooMany(usize),
    /// A virtual machine in the OVF descriptor lacks a required setting.
    #[error("virtual machine {machine} has no {what}")]
    Missing {
        /// Name of the virtual machine in the OVF descriptor.
        machine: String,
        /// Name of the required setting that the OVF descriptor omits for this virtual machine.
        what: &'static str,
    },
    /// A setting of a virtual machine in the OVF descriptor has an invalid value.
    #[error("virtual machine {machine}: `{text}` is not a valid {what}")]
    BadValue {
        /// Name of the virtual machine in the OVF descriptor.
        machine: String,
        /// Description of the expected value, as shown in the error message.
        what: &'static str,
        /// The invalid value as written in the OVF descriptor.
        text: String,
    },
    /// A machine refers to a disk that the descriptor does not declare.
    #[error("virtual machine {machine} has a disk `{disk}`, which the file does not describe")]
    NoSuchDisk {
        /// Name of the virtual machine that refers to the undeclared disk.
        machine: String,
        /// The reference to the undeclared disk, as written in the OVF descriptor.
        disk: String,
    },
    /// A machine has more than [`DISKS_MAX`] disks.
    #[error("virtual machine {machine} has {count} disks; a VM has at most {DISKS_MAX}")]
    TooManyDisks {
        /// Name of the virtual machine that has too many disks.
        machine: String,
        /// Number of disks that the OVF descriptor declares for this VM.
        count: usize,
    },
    /// The descriptor's entry for a disk or file is invalid.
    #[error("disk `{disk}` {problem}")]
    BadDisk {
        /// OVF id of the disk.
        disk: String,
        /// Description of the problem, worded as the predicate of a sentence that begins with the disk's id.
        problem: String,
    },
}
