//! The operator mistakes that can be injected, as plain data.

use serde::{Deserialize, Serialize};

/// A kind of operator mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mistake {
    /// A disk is unmounted while in use, or is not mounted when its host starts.
    DiskNotMounted,
    /// All files on a disk are deleted while it is in use.
    DiskEmptied,
    /// An operator replaces a host's disk with an empty one.
    DiskReplaced,
    /// The disks of two hosts are swapped.
    DisksMixedUp,
    /// A disk is restored from an outdated copy.
    OldDisk,
    /// The operator deletes the contents of a host's block store.
    StoreEmptied,
    /// A host's data directory is restored from an outdated copy.
    OldDataFolder,
    /// A host's data directory is copied to another machine, which is started with it.
    HostCloned,
    /// A pool is recovered from a backup that lacks later changes.
    OldBackup,
    /// An operator starts a pool recovery although all hosts are intact, interrupts it, and then runs it again.
    RecoveredTwice,
    /// A recovery names hosts that do not exist.
    RecoveryWithWrongName,
    /// A pool recovery is started on a machine that is not a pool member, or on a host whose pool is healthy.
    RecoveryFromWrongHost,
    /// A host's name is changed in its configuration file.
    HostRenamed,
    /// The operator configures a host with an IP address that its machine doesn't have, and then with a valid new one.
    HostReaddressed,
    /// A host joins the pool but is never started.
    HostNeverStarted,
    /// A host is installed while its clock is wrong.
    ClockAtInstallation,
    /// The operator passes commands a name prefix that matches several objects.
    NamesArePrefixes,
    /// The operator interrupts or kills a `poolctl` command, or closes its output.
    ClientInterrupted,
}

impl Mistake {
    /// Every kind of operator mistake that can be injected.
    pub const ALL: [Self; 18] = [
        Self::DiskNotMounted,
        Self::DiskEmptied,
        Self::DiskReplaced,
        Self::DisksMixedUp,
        Self::OldDisk,
        Self::StoreEmptied,
        Self::OldDataFolder,
        Self::HostCloned,
        Self::OldBackup,
        Self::RecoveredTwice,
        Self::RecoveryWithWrongName,
        Self::RecoveryFromWrongHost,
        Self::HostRenamed,
        Self::HostReaddressed,
        Self::HostNeverStarted,
        Self::ClockAtInstallation,
        Self::NamesArePrefixes,
        Self::ClientInterrupted,
    ];

    /// Returns the name of this operator error, which is also the name of the chaos scenario that injects it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::DiskNotMounted => "disk-not-mounted",
            Self::DiskEmptied => "disk-emptied",
            Self::DiskReplaced => "disk-replaced",
            Self::DisksMixedUp => "disks-mixed-up",
            Self::OldDisk => "old-disk",
            Self::StoreEmptied => "store-emptied",
            Self::OldDataFolder => "old-data-folder",
            Self::HostCloned => "host-cloned",
            Self::OldBackup => "old-backup",
            Self::RecoveredTwice => "recovered-twice",
            Self::RecoveryWithWrongName => "recovery-with-wrong-name",
            Self::RecoveryFromWrongHost => "recovery-from-wrong-host",
            Self::HostRenamed => "host-renamed",
            Self::HostReaddressed => "host-readdressed",
            Self::HostNeverStarted => "host-never-started",
            Self::ClockAtInstallation => "clock-at-installation",
            Self::NamesArePrefixes => "names-are-prefixes",
            Self::ClientInterrupted => "client-interrupted",
        }
    }

    /// Returns a one-line description of how the pool should respond to this operator mistake.
    #[must_use]
    pub fn says(self) -> &'static str {
        match self {
            Self::DiskNotMounted => "An unmounted disk is reported, and used again once it is mounted.",
            Self::DiskEmptied => "The replicas of an erased disk are rebuilt.",
            Self::DiskReplaced => "An empty replacement disk is used once the operator confirms it.",
            Self::DisksMixedUp => {
                "Disks swapped between two hosts are not served until they are swapped back."
            }
            Self::OldDisk => "A stale copy of a disk is not served.",
            Self::StoreEmptied => "The replicas of a deleted block store are rebuilt.",
            Self::OldDataFolder => "A host does not start from an old copy of its data directory.",
            Self::HostCloned => "Only one of two hosts with the same data directory stays in the pool.",
            Self::OldBackup => "A recovery from an old backup keeps the newer data.",
            Self::RecoveredTwice => "A second recovery of a pool loses nothing.",
            Self::RecoveryWithWrongName => "A recovery that names no host is refused and changes nothing.",
            Self::RecoveryFromWrongHost => "A recovery on a host without pool state is refused.",
            Self::HostRenamed => "A host keeps its identity when its configured name changes.",
            Self::HostReaddressed => "A host is given a wrong address, and then a valid new one.",
            Self::HostNeverStarted => "A host that joined and never started does not block the pool.",
            Self::ClockAtInstallation => {
                "A host installed with a wrong clock works once the clock is corrected."
            }
            Self::NamesArePrefixes => {
                "A command affects the named object, not one whose name begins the same way."
            }
            Self::ClientInterrupted => "A command that is interrupted anywhere leaves nothing half done.",
        }
    }
}
