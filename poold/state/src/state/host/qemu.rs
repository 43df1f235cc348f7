//! A host's support for q35 VMs.

use crate::form::is_default;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The QEMU and swtpm that a host has reported. The default value stands for no report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QemuSupport {
    /// QEMU's version; empty if the host has none.
    pub version: String,
    /// The versioned q35 machine types.
    pub machine_types: BTreeSet<String>,
    pub spice: bool,
    /// The version of swtpm's libtpms, such as `0.9.2`, or empty if it is unknown; `None` without swtpm.
    pub libtpms: Option<String>,
    /// The reason why QEMU can't be used; empty if it can.
    pub problem: String,
    /// The machine types that a later QEMU will drop.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deprecated_types: BTreeSet<String>,
}

impl QemuSupport {
    /// Maximum number of machine types in a report. QEMU adds three a year.
    pub const MACHINE_TYPES_MAX: usize = 128;

    /// Returns the reason why the host can run no q35 VM, if there is one.
    #[must_use]
    pub fn why_unusable(&self) -> Option<&str> {
        match (self.problem.as_str(), self.version.as_str()) {
            ("", "") => Some("it has reported no QEMU"),
            ("", _) => None,
            (problem, _) => Some(problem),
        }
    }

    /// Returns the major and minor version of libtpms, which determine the format of a TPM's state.
    #[must_use]
    pub fn libtpms_release(&self) -> Option<LibtpmsRelease> {
        let mut numbers = self.libtpms.as_ref()?.split('.').map(|number| number.parse().ok());
        Some(LibtpmsRelease { major: numbers.next()??, minor: numbers.next()?? })
    }
}

/// A release series of libtpms. It reads the state of older series, but not of newer ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LibtpmsRelease {
    pub major: u16,
    pub minor: u16,
}

impl std::fmt::Display for LibtpmsRelease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
