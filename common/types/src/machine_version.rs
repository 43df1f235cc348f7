//! Machine versions: the versioned device model that a guest sees.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The set of devices, firmware tables and CPU details that a guest sees when it boots.
///
/// A guest keeps its version across migrations until it reboots, because it probes its hardware only once. Any change
/// that could break a running guest therefore needs a new version, which the pool uses only once all hosts support it.
/// Changes that guests of both releases tolerate need none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MachineVersion(pub u32);

impl MachineVersion {
    /// Version 1: up to 8 disks and 8 NICs on virtio-mmio, an entropy source, one serial port, a CMOS clock and reduced
    /// ACPI.
    pub const FIRST: Self = Self(1);

    /// Machine version 2: adds a port for the guest agent.
    pub const AGENT: Self = Self(2);

    /// Machine version 3: adds a consistent CPU model, and NICs that report their network's MTU.
    pub const CONSISTENT_CPU: Self = Self(3);

    /// The newest version that this release supports; it supports all earlier versions too.
    pub const NEWEST: Self = Self::CONSISTENT_CPU;

    /// Decodes the version in an API message. Releases that know only the first version omit it, so 0 means version 1.
    #[must_use]
    pub fn of_message(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }
}

impl Default for MachineVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for MachineVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
