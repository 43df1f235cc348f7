//! Rejections concerning guest memory: huge pages and memory hot-plug.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::{ByteCount, limits::HUGE_PAGE_BYTES};

/// The reason why a guest memory configuration is not possible. String fields hold object names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MemoryRejection {
    /// The memory size is not a multiple of the huge page size.
    #[error("{memory} of memory is not a multiple of the huge page size, {}", ByteCount(HUGE_PAGE_BYTES))]
    NotWholeHugePages { memory: ByteCount },
    /// The host has too few unreserved huge pages.
    #[error("host {host} has {free} of {total} in huge pages free, but vm {vm} needs {needed}")]
    HugePagesShort {
        vm: String,
        host: String,
        /// Total size of the host's huge pages.
        total: ByteCount,
        /// Size of the huge pages not reserved by VMs.
        free: ByteCount,
        /// Size of the huge pages that the VM needs.
        needed: ByteCount,
    },
    /// Post-copy does not support huge pages: it fetches 4 KiB pages, and one missing page would block 2 MiB of guest
    /// memory.
    #[error("vm {vm} uses huge pages, which post-copy migration does not support")]
    HugePagesOnDemand { vm: String },
    /// Memory hot-plug requires a PCI bus and normal pages.
    #[error("only the memory of a VM with a PCI bus and without huge pages can grow while it runs")]
    CannotGrow,
}

impl MemoryRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::NotWholeHugePages { .. } => "NOT_WHOLE_HUGE_PAGES",
            Self::HugePagesShort { .. } => "NOT_ENOUGH_HUGE_PAGES",
            Self::HugePagesOnDemand { .. } => "HUGE_PAGES_ON_DEMAND",
            Self::CannotGrow => "MEMORY_CANNOT_GROW",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::NotWholeHugePages { .. } | Self::CannotGrow => RejectionClass::Invalid,
            Self::HugePagesShort { .. } | Self::HugePagesOnDemand { .. } => RejectionClass::Precondition,
        }
    }

    /// Returns the object that the rejection concerns.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::NotWholeHugePages { .. } | Self::CannotGrow => "field memory".into(),
            Self::HugePagesShort { host, .. } => format!("host {host}"),
            Self::HugePagesOnDemand { vm } => format!("vm {vm}"),
        }
    }

    /// Returns advice on how the operator can resolve this rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::CannotGrow => "add `--bus pci --hugepages no`, or `--memory-max 0`".to_owned(),
            Self::NotWholeHugePages { .. } => {
                format!("choose a multiple of {}, or omit --hugepages", ByteCount(HUGE_PAGE_BYTES))
            }
            Self::HugePagesShort { host, total, free, needed, .. } => {
                let short = needed.0.saturating_sub(free.0).div_ceil(HUGE_PAGE_BYTES);
                let pages = total.0 / HUGE_PAGE_BYTES + short;
                format!(
                    "run `sysctl vm.nr_hugepages={pages}` on host {host} and try again in a few seconds, or choose another host"
                )
            }
            Self::HugePagesOnDemand { .. } => "choose another policy, for example must-finish".into(),
        }
    }
}
