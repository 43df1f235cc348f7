//! Alerts as stored in the state, so that they survive a leader change. [`alerts`](crate::alerts) defines each kind.
//!
//! ```text
//!  seen ── persists ─▶ raised (notified) ── resolved ─▶ ended (notified) ─▶ removed
//!   └── resolved ─▶ removed
//! ```

use serde::{Deserialize, Serialize};

/// The kind of problem that an alert reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlertKind {
    /// A host can't reach a quorum. The affected host reports this alert itself; it is never stored in the pool state.
    NoQuorum,
    /// A host is down.
    HostLost,
    /// Automatic recovery from host failures is on hold until an operator lifts the hold.
    RecoveryHeld,
    /// The failure of one more voter would cost the pool its quorum.
    #[serde(rename = "MajorityAtRisk")]
    QuorumAtRisk,
    /// A VM that should be running is not.
    VmDown,
    /// A volume can't be opened, or its writes are blocked.
    VolumeDown,
    /// A volume has fewer in-sync replicas than it should.
    VolumeShort,
    /// A host is up, but one of its storage disks is unusable.
    DiskFailed,
    /// A disk is filling up and will soon get no new replicas.
    DiskFilling,
    /// A disk is almost full.
    DiskFull,
    /// A certificate expires within weeks.
    CertificateEnds,
    /// A certificate has expired or expires within days.
    CertificateEnded,
    /// A host's wall clock differs from those of the other hosts.
    ClockOff,
    /// A VM's memory failed verification after a migration.
    MemoryDiffers,
    /// The operator's event command is missing, fails or hangs.
    ProgramFailed,
    /// A volume is close to its snapshot limit.
    SnapshotsFull,
    /// Lost-found data, which no volume claims, will soon be deleted.
    UnclaimedEnds,
    /// A host that was drained for maintenance is now offline.
    HostMaintenance,
    /// A volume has blocks that no replica can read.
    VolumeDamaged,
    /// The last scrub of a volume did not complete.
    ScrubFailed,
    /// A task is waiting because something blocks its progress.
    TaskWaiting,
    /// Some volumes have a replica count below the pool's default that no operator chose explicitly.
    ReplicasBelowDefault,
    /// A backup task or a planned snapshot failed, or a target is unusable.
    BackupFailed,
    /// A plan has not backed up a VM or volume for two intervals.
    BackupOld,
    /// Backups are damaged or missing.
    BackupDamaged,
    /// A notification channel does not accept messages.
    NotificationFailed,
    /// A host that is up lags behind the Raft log.
    HostLagging,
    /// A host that is up can't reach the other hosts' block stores.
    StorageCutOff,
    /// The pool had no quorum. This is a notice about the past, so its end is not announced.
    Outage,
    /// Guests run on a host whose daemon is silent.
    HostUnmanaged,
    /// Hosts that share several links do not reach each other on one of them.
    LinkDown,
    /// The quorum or a volume depends on one zone.
    ZoneAtRisk,
    /// The router of a private network does not work.
    RouterDown,
    /// A container's file system is nearly full.
    ContainerVolumeFull,
    /// A VM's process does not enforce its firewall or NIC options as they are set.
    PolicyUnenforced,
    /// VMs have a machine type that a later QEMU will drop.
    MachineTypeDeprecated,
    /// Volumes acknowledge writes that only one replica has, against their settings.
    SingleCopy,
    /// Recovery is on, but the guests of a host don't follow its lease.
    HostUnfenced,
    /// A host does not renew its lease, and the recovery time has not passed yet.
    HostSilent,
    /// A VM's process hangs, or a change of it keeps failing.
    ProcessStuck,
}

/// An alert: a problem that is still present, or whose end has not been notified yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub kind: AlertKind,
    /// The object that the alert concerns, such as `host h2`.
    pub object: String,
    /// One-sentence description of the problem that caused the alert.
    pub message: String,
    /// Unix time at which the problem was first seen.
    pub since_ms: u64,
    /// Unix time at which the problem had lasted long enough to raise the alert.
    pub raised_ms: Option<u64>,
    /// Unix time at which the problem ended. The alert is kept until the notification of its end has been sent.
    pub ended_ms: Option<u64>,
    /// Whether the operator's event command has been notified that the alert is raised.
    #[serde(rename = "is_told")]
    pub is_notified: bool,
}

impl Alert {
    /// Returns the remedy of the alert's rule, with the name of the object in each command that takes that kind of object.
    #[must_use]
    pub fn remedy(&self) -> String {
        let (kind, name) = self.object.rsplit_once(' ').unwrap_or(("", &self.object));
        let source = if kind == "pool" { "pool/".to_owned() } else { format!("{kind}/{name}") };
        let remedy = match (self.kind, kind) {
            (AlertKind::BackupFailed, "backup target") => {
                "`poolctl backup target check NAME`; remove the cause, and repeat what failed".to_owned()
            }
            (AlertKind::BackupFailed, "backup plan") => {
                "remove the cause, then run `poolctl backup plan run NAME`".to_owned()
            }
            (AlertKind::BackupFailed | AlertKind::BackupOld, _) => {
                format!(
                    "`poolctl task list` shows waiting and failed runs; remove the cause, then run `poolctl backup run {source}`"
                )
            }
            (AlertKind::BackupDamaged, _) => self.kind.rule().remedy.replace("NAME", &source),
            (AlertKind::ReplicasBelowDefault, _) => return self.kind.rule().remedy.replace("NAME", "VOLUME"),
            _ => self.kind.rule().remedy.to_owned(),
        };
        remedy.replace("NAME", name)
    }

    /// Returns whether the alert has been raised and has not ended.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        self.raised_ms.is_some() && self.ended_ms.is_none()
    }
}
