//! The identity of a process: its VM or volume, and its epoch.

use crate::{Epoch, VmId, VolumeId};
use std::{fmt, str::FromStr};

/// The VM or volume that a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// The process runs a VM.
    Vm(VmId),
    /// The process serves a volume without a VM.
    Volume(VolumeId),
}

impl Subject {
    /// Returns the VM's id, if the subject is a VM.
    #[must_use]
    pub const fn vm(self) -> Option<VmId> {
        match self {
            Self::Vm(vm) => Some(vm),
            Self::Volume(_) => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vm(vm) => vm.fmt(f),
            Self::Volume(volume) => volume.fmt(f),
        }
    }
}

/// Identifies a process. A VM or volume may briefly have several processes, each with its own epoch.
///
/// The key's text form, such as `vm-17-e3`, is the name of the process's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessKey {
    /// The VM or volume that the process runs.
    pub subject: Subject,
    /// The epoch of the placement that the process was started for.
    pub epoch: Epoch,
}

impl ProcessKey {
    /// Returns the key of a VM's process.
    #[must_use]
    pub const fn vm(vm: VmId, epoch: Epoch) -> Self {
        Self { subject: Subject::Vm(vm), epoch }
    }

    /// Returns the key of a volume's process.
    #[must_use]
    pub const fn volume(volume: VolumeId, epoch: Epoch) -> Self {
        Self { subject: Subject::Volume(volume), epoch }
    }

    /// Returns whether the key is that of a process of the given VM.
    #[must_use]
    pub fn is_of(&self, vm: VmId) -> bool {
        self.subject == Subject::Vm(vm)
    }
}

impl fmt::Display for ProcessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-e{}", self.subject, self.epoch)
    }
}

/// Error for a string that is not a valid name of a process directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not of the form vm-NUMBER-eNUMBER or vol-NUMBER-eNUMBER")]
pub struct ParseKeyError(String);

impl FromStr for ProcessKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error = || ParseKeyError(text.to_owned());
        let (subject, epoch) = text.rsplit_once("-e").ok_or_else(error)?;
        let vm = subject.parse().map(Subject::Vm).ok();
        let subject = vm.or_else(|| subject.parse().map(Subject::Volume).ok()).ok_or_else(error)?;
        let key = Self { subject, epoch: Epoch(epoch.parse().map_err(|_| error())?) };
        // Accept only the canonical spelling: with leading zeros or a plus sign, one process could have several names.
        if key.to_string() == text { Ok(key) } else { Err(error()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_names_of_directories_and_back() {
        let key = ProcessKey::vm(VmId(17), Epoch(3));
        assert_eq!(key.to_string(), "vm-17-e3");
        assert_eq!("vm-17-e3".parse(), Ok(key));
        assert_eq!("vol-17-e3".parse(), Ok(ProcessKey::volume(VolumeId(17), Epoch(3))));
        for bad in ["vm-17", "vm-17-e", "vm-17-e03", "vm-17-e+3", "vm-017-e3", "lost+found"] {
            assert!(bad.parse::<ProcessKey>().is_err(), "{bad}");
        }
    }
}
