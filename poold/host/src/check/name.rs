//! Names of the temporary VM and images of a host check.
//!
//! They are ordinary pool objects, so hosts of older releases can run them too. Only their names mark them as
//! temporary. A name identifies the host that must delete the object, and causes migrations of the VM to verify all of
//! its memory.

use proto::HostId;
use std::fmt;

const PREFIX: &str = "host-check.";

/// Identifies one host check: `host-check.HOST.NUMBER`. Its objects are named by appending a dot and a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunName {
    /// The host that runs the check.
    pub coordinator: HostId,
    /// A random number that distinguishes host checks with the same coordinator.
    pub number: u32,
}

impl RunName {
    /// Returns the name of one of the host check's temporary objects: its VM or an image.
    #[must_use]
    pub fn object(self, word: &str) -> String {
        format!("{self}.{word}")
    }

    /// Parses the name of a temporary VM or image, and returns the host check run that created it, if any.
    #[must_use]
    pub fn of_object(name: &str) -> Option<Self> {
        let mut parts = name.strip_prefix(PREFIX)?.split('.');
        let coordinator = HostId(parts.next()?.parse().ok()?);
        let run = Self { coordinator, number: u32::from_str_radix(parts.next()?, 16).ok()? };
        let word = parts.next().filter(|word| {
            ["vm", "kernel", "initrd", "small-vm", "small-kernel", "q35-vm", "q35-kernel"].contains(word)
        })?;
        (run.object(word) == name).then_some(run)
    }
}

impl fmt::Display for RunName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}.{:08x}", self.coordinator.0, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_belong_to_a_check() {
        let run = RunName { coordinator: HostId(u64::MAX), number: 0xab };
        let name = run.object("small-kernel");
        assert!(proto::limits::is_valid_name(&name), "{name}");
        assert_eq!(RunName::of_object(&name), Some(run));
        for other in [
            "host-check",
            "host-check.1.ab.vm",
            "host-check.1.000000ab",
            "host-check.1.000000ab.vm.copy",
            "host-check.1.000000ab.vm-copy",
        ] {
            assert_eq!(RunName::of_object(other), None, "{other}");
        }
    }
}
