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
    /// A disk is swapped for an empty one.
    DiskReplaced,
    /// Two hosts get each other's disks.
    DisksMixedUp,
    /// A disk is restored from an outdated copy.
    OldDisk,
    /// The block store of a host is deleted.
    StoreEmptied,
    /// A host's data directory is restored from an outdated copy.
    OldDataFolder,
    /// A host's data directory is copied to another machine, which is started with it.
    HostCloned,
    /// A pool is recovered from a backup that lacks later changes.
    OldBackup,
    /// The pool is recovered although all hosts are intact; the recovery is interrupted and then repeated.
    RecoveredTwice,
    /// A recovery names hosts that do not exist.
    RecoveryWithWrongName,
    /// A recovery is started on a machine that is not a host, or on a host whose pool is working.
    RecoveryFromWrongHost,
    /// A host's name is changed in its configuration file.
    HostRenamed,
    /// A host is configured with an address that its machine lacks, then with a new valid one.
    HostReaddressed,
    /// A host joins the pool but is never started.
    HostNeverStarted,
    /// A host is installed while its clock is wrong.
    ClockAtInstallation,
    /// The operator passes commands a name prefix that matches several objects.
    NamesArePrefixes,
    /// A command is interrupted or killed, or its output is closed.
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

    /// Returns the name of the mistake, which is also the name of its scenario.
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
            Self::DiskNotMounted => "A disk is not mounted: it is named, and used again as soon as it is.",
            Self::DiskEmptied => "Somebody deletes everything on a disk: its copies are made anew.",
            Self::DiskReplaced => "An empty disk is used in the place of another one once somebody says so.",
            Self::DisksMixedUp => "Two hosts get each other's disks: neither is served until they are right.",
            Self::OldDisk => "An older copy of a disk is not served for the disk.",
            Self::StoreEmptied => "The block store of a host is deleted: its copies are made anew.",
            Self::OldDataFolder => "A host does not start from an old copy of its data folder.",
            Self::HostCloned => "Of two machines with one data folder only one stays in the pool.",
            Self::OldBackup => "A pool that is recovered from an old backup still has what is newer.",
            Self::RecoveredTwice => "A pool that is recovered twice has lost nothing.",
            Self::RecoveryWithWrongName => "A recovery that names no host is refused and changes nothing.",
            Self::RecoveryFromWrongHost => "A recovery where there is nothing to recover is refused.",
            Self::HostRenamed => "A host whose configuration has another name stays the host that it was.",
            Self::HostReaddressed => "A host gets another address, after one that it doesn't have.",
            Self::HostNeverStarted => "A host that joined and never started is in nobody's way.",
            Self::ClockAtInstallation => {
                "A host that was installed with a wrong clock serves once it is right."
            }
            Self::NamesArePrefixes => "A command hits what it names, whatever else begins like it.",
            Self::ClientInterrupted => "A command that is interrupted anywhere leaves nothing half done.",
        }
    }
}
