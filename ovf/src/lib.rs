//! Descriptors of appliances (OVF, DMTF DSP0243), read as their makers write them, and written as most of them read: what machines there
//! are, with which disks and networks.
//!
//! ```text
//!  text ─▶ XML ─┬─ files, disks, configurations ─┐
//!               ├─ virtual systems ─▶ items ─────┴─▶ machines
//!               └─ startup section ──────────────▶ their order
//! ```
//! Always holds:
//! - Names of elements count without their namespaces, since makers use old, new and wrong ones.
//! - Of several configurations the default one counts, and nothing that belongs to another one.
//! - No input panics or takes more than the text's own size many times over; entities are not expanded.
//!
//! Deliberately absent: files and archives. Whoever reads a descriptor finds its disks.

mod items;
mod read;
#[cfg(test)]
mod tests;
mod units;
mod write;

pub use read::parse;
pub use write::{Hardware, write};

/// Longest descriptor in bytes; those of large appliances have some 100 KiB.
pub const TEXT_BYTES_MAX: usize = 4 << 20;

/// Most machines of an appliance.
pub const MACHINES_MAX: usize = 64;

/// What a descriptor says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Appliance {
    /// As they stand in the file.
    pub machines: Vec<Machine>,
    /// Files that no disk names: NVRAM, installation media, or disks that somebody forgot.
    pub unused: Vec<String>,
}

/// A virtual machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Its name, or else its id.
    pub name: String,
    /// Processors in all.
    pub vcpus: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// It boots by UEFI only.
    pub is_uefi: bool,
    /// In their order.
    pub disks: Vec<Disk>,
    /// In their order.
    pub nics: Vec<Nic>,
    /// Other devices, in words.
    pub others: Vec<String>,
    /// When it starts among the others; none: whenever it likes.
    pub start: Option<Start>,
}

/// A disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// The file with its content; none: it is empty.
    pub file: Option<String>,
    /// Its size, if the descriptor says it; the image is right where they differ.
    pub capacity_bytes: Option<u64>,
}

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nic {
    /// The network's name at whoever wrote the file.
    pub network: String,
    /// Its hardware address, where the file has one.
    pub mac: Option<String>,
}

/// The turn of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Start {
    /// Lower ones start first.
    pub order: u64,
    /// Seconds until the next one.
    pub delay_s: u64,
}

/// Why a text is no descriptor that can be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OvfError {
    /// No XML, or with a document type.
    #[error("it is no XML: {0}")]
    NotXml(String),
    /// Something else.
    #[error("it describes no virtual machine")]
    NoMachine,
    /// More than anybody starts at once.
    #[error("it has {0} virtual machines; at most {MACHINES_MAX} can be imported together")]
    TooMany(usize),
    /// Something that each machine has.
    #[error("virtual machine {machine} has no {what}")]
    Missing {
        /// The machine.
        machine: String,
        /// What is not there.
        what: &'static str,
    },
    /// A value that is none.
    #[error("virtual machine {machine}: `{text}` is no {what}")]
    BadValue {
        /// The machine.
        machine: String,
        /// What it should be.
        what: &'static str,
        /// What stands there.
        text: String,
    },
    /// A disk that is not in the file.
    #[error("virtual machine {machine} has a disk `{disk}`, which the file does not describe")]
    NoSuchDisk {
        /// The machine.
        machine: String,
        /// As the machine names it.
        disk: String,
    },
}
