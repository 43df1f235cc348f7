//! The name, severity, delay and remedy of each kind of alert.

use crate::state::AlertKind;

/// The urgency of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The alert's problem has caused an outage, or soon will.
    Critical,
    /// The problem is not urgent and can wait until working hours.
    Warning,
}

impl Severity {
    /// Returns the severity's name in the API and in Prometheus labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// The definition of one kind of alert.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    pub kind: AlertKind,
    /// Stable name of the alert, such as `no-quorum`.
    pub word: &'static str,
    pub severity: Severity,
    /// Seconds that the condition must last before the alert is raised.
    pub after_s: u64,
    /// Description of the problem that the alert reports, for the manual.
    pub meaning: &'static str,
    /// The action that the operator should take when this alert is raised.
    pub remedy: &'static str,
}

const fn rule(
    kind: AlertKind,
    word: &'static str,
    (severity, after_s): (Severity, u64),
    meaning: &'static str,
    remedy: &'static str,
) -> Rule {
    Rule { kind, word, severity, after_s, meaning, remedy }
}

use Severity::{Critical, Warning};

/// All alert rules, in the order of the [`AlertKind`] variants.
pub const RULES: [Rule; 40] = [
    rule(
        AlertKind::NoQuorum,
        "no-quorum",
        (Critical, 120),
        "a host has no quorum: nothing can be changed, and VMs are paused",
        "check the network and the other hosts; if they are lost for good, see `poold recover --help`",
    ),
    rule(
        AlertKind::HostLost,
        "host-lost",
        (Critical, 0),
        "a host is lost; its VMs restart elsewhere, except those with `--ha none`",
        "`poolctl host list`; bring the host back, or remove it with `poolctl host forget`",
    ),
    rule(
        AlertKind::RecoveryHeld,
        "recovery-held",
        (Critical, 0),
        "most hosts disappeared at once, so recovery waits for an operator",
        "check the hosts, then run `poolctl ha resume`",
    ),
    rule(
        AlertKind::QuorumAtRisk,
        "majority-at-risk",
        (Warning, 300),
        "a voter is missing: if one more fails, highly available VMs pause and nothing can be changed",
        "`poolctl host list`; bring the host back, or add another one",
    ),
    rule(
        AlertKind::VmDown,
        "vm-down",
        (Critical, 120),
        "a VM should run and does not, is paused for lack of disk space, has lost its network, waits for a migration's target, is an unhealthy container, or crashes or reboots repeatedly",
        "`poolctl vm explain NAME` names the reason",
    ),
    rule(
        AlertKind::VolumeDown,
        "volume-down",
        (Critical, 60),
        "a volume can't be opened, or its writes wait for replicas",
        "`poolctl volume health` names the missing hosts and disks",
    ),
    rule(
        AlertKind::VolumeShort,
        "volume-short",
        (Warning, 900),
        "a volume has fewer replicas in sync than it should",
        "`poolctl volume health`; add a host or disk if there is no capacity for another replica",
    ),
    rule(
        AlertKind::DiskFailed,
        "disk-failed",
        (Critical, 60),
        "a disk can't be used",
        "`poolctl disk list` names the problem; replace the disk with `poolctl disk replace`",
    ),
    rule(
        AlertKind::DiskFilling,
        "disk-filling",
        (Warning, 300),
        "a disk is at least 75 % full; from 85 % on it gets no further replicas",
        "`poolctl volume list`; delete volumes and snapshots, or add a disk",
    ),
    rule(
        AlertKind::DiskFull,
        "disk-full",
        (Critical, 60),
        "a disk is at least 90 % full: soon guests can't write",
        "delete volumes and snapshots now, or add a disk with `poolctl disk add`",
    ),
    rule(
        AlertKind::CertificateEnds,
        "certificate-ends",
        (Warning, 0),
        "a certificate expires within 30 days, that of the pool's authority within 90",
        "`poolctl user renew`, or for the authority `poolctl pool ca rotate`",
    ),
    rule(
        AlertKind::CertificateEnded,
        "certificate-ended",
        (Critical, 0),
        "a certificate has expired or expires within 7 days",
        "`poolctl user renew`; if it has expired, `poolctl user rotate --keep-access` or `poold admin` on a host",
    ),
    rule(
        AlertKind::ClockOff,
        "clock-off",
        (Warning, 60),
        "the clock of a host differs by more than 10 s from most others",
        "synchronise it with NTP: `timedatectl status`",
    ),
    rule(
        AlertKind::MemoryDiffers,
        "memory-differs",
        (Critical, 0),
        "the memory of a VM differed after a migration; the VM stayed where it was",
        "test the memory of both hosts, and report it: `poolctl support bundle FILE`",
    ),
    rule(
        AlertKind::ProgramFailed,
        "event-command-failed",
        (Warning, 0),
        "the program of `event_command` is missing, fails or hangs",
        "run it by hand on the leader with the object of `poolctl alert list -o json` as its input",
    ),
    rule(
        AlertKind::SnapshotsFull,
        "snapshots-full",
        (Warning, 300),
        "a volume has 112 snapshots or more; at 128 it takes no further ones",
        "delete old ones with `poolctl snapshot delete`, or `poolctl vm delete-snapshot` if they belong to a VM; `poolctl snapshot list --volume NAME` has their dates",
    ),
    rule(
        AlertKind::UnclaimedEnds,
        "unclaimed-ends",
        (Warning, 0),
        "data that no volume claims will soon be deleted",
        "`poolctl volume lost-found list`; keep it with `poolctl volume lost-found restore`",
    ),
    rule(
        AlertKind::HostMaintenance,
        "host-maintenance",
        (Warning, 3600),
        "a drained host is switched off",
        "when the maintenance is over, start the host and return it to service with `poolctl host restore`",
    ),
    rule(
        AlertKind::VolumeDamaged,
        "volume-damaged",
        (Critical, 0),
        "a volume or one of its snapshots has blocks that no replica can read",
        "`poolctl volume explain NAME`; overwrite the blocks, revert, restore a backup, or export with `--skip-damaged`",
    ),
    rule(
        AlertKind::ScrubFailed,
        "scrub-failed",
        (Warning, 0),
        "the last scrub of a volume did not complete, so damage may go unnoticed",
        "remove the cause, then run `poolctl volume scrub NAME`",
    ),
    rule(
        AlertKind::TaskWaiting,
        "task-waiting",
        (Warning, 600),
        "a task does not advance, for example because a disk is full or a host is lost",
        "`poolctl task show ID` names the obstacle; remove it, or end the task with `poolctl task cancel`",
    ),
    rule(
        AlertKind::ReplicasBelowDefault,
        "replicas-below-default",
        (Warning, 900),
        "volumes want fewer replicas than the pool's default, for example since the pool has grown",
        "`poolctl volume raise-replicas`, or confirm the number with `poolctl volume set NAME --replicas N`",
    ),
    rule(
        AlertKind::BackupFailed,
        "backup-failed",
        (Warning, 0),
        "a backup, planned snapshot, verification, prune or test restore failed, or a target is unreachable or was taken over",
        "`poolctl backup target check NAME`; remove the cause and repeat what failed, such as `poolctl backup run NAME`",
    ),
    rule(
        AlertKind::BackupOld,
        "backup-old",
        (Warning, 0),
        "a VM or volume has had no backup for two intervals of its plan",
        "`poolctl task list` shows waiting and failed runs; remove the cause, then run `poolctl backup plan run NAME`",
    ),
    rule(
        AlertKind::BackupDamaged,
        "backup-damaged",
        (Critical, 0),
        "backups are damaged or missing from their target, or a full read found changes that incremental backups missed",
        "`poolctl backup run NAME --full`, then `poolctl backup verify NAME --all`; remove what stays lost with `poolctl backup delete`",
    ),
    rule(
        AlertKind::NotificationFailed,
        "notification-failed",
        (Warning, 60),
        "a notification channel does not accept messages; the other channels get this alert",
        "repair the receiver or correct the channel with `poolctl notification set`, then run `poolctl notification test NAME`",
    ),
    rule(
        AlertKind::HostLagging,
        "host-lagging",
        (Warning, 0),
        "a host is up but has not followed the Raft log for 10 s; it gets no VMs, and its vote can't commit changes",
        "check the disk of its data directory and its TCP port: `poolctl host check NAME`",
    ),
    rule(
        AlertKind::StorageCutOff,
        "storage-cut-off",
        (Critical, 0),
        "a host can't reach the other hosts' block stores; its VMs migrate or restart elsewhere",
        "check its storage link and UDP port: `poolctl host check NAME`",
    ),
    rule(
        AlertKind::Outage,
        "outage",
        (Critical, 0),
        "the pool had no quorum for 10 s or more; sent once afterwards, with the guests that paused or restarted",
        "check these guests, and find the cause in `poolctl event list` and the hosts' logs",
    ),
    rule(
        AlertKind::HostUnmanaged,
        "host-unmanaged",
        (Critical, 10),
        "a host's daemon does not respond, but its VMs still run",
        "start poold there, or restart its VMs elsewhere with `poolctl ha recover NAME`",
    ),
    rule(
        AlertKind::LinkDown,
        "link-down",
        (Warning, 0),
        "hosts don't reach each other on one of their links, so their traffic uses another",
        "`poolctl host link list`; check the cable, the switch and the firewall of that link",
    ),
    rule(
        AlertKind::ZoneAtRisk,
        "zone-at-risk",
        (Warning, 300),
        "the pool has zones, but the loss of one would cost it its quorum, or stop the writes to a volume",
        "`poolctl ha plan --fail-zone ZONE` lists the VMs and volumes; add a witness, hosts or replicas",
    ),
    rule(
        AlertKind::RouterDown,
        "router-down",
        (Critical, 30),
        "The router of a private network does not run, or another machine has its address.",
        "`poolctl net show` names the cause.",
    ),
    rule(
        AlertKind::ContainerVolumeFull,
        "container-volume-full",
        (Warning, 60),
        "A file system of a container is at least 90 % full.",
        "Grow it with `poolctl volume resize`, which works while the container runs.",
    ),
    rule(
        AlertKind::PolicyUnenforced,
        "policy-unenforced",
        (Critical, 0),
        "A VM's firewall or NIC options are not in force as they are set.",
        "Follow the problem that `poolctl vm show` names. Without one, migrate the VM.",
    ),
    rule(
        AlertKind::MachineTypeDeprecated,
        "machine-type-deprecated",
        (Warning, 60),
        "VMs have a machine type that the QEMU of a host has deprecated.",
        "Before you upgrade QEMU again, run `poolctl vm set --machine-type` and reboot them; suspend BitLocker first.",
    ),
    rule(
        AlertKind::SingleCopy,
        "single-copy",
        (Critical, 60),
        "Volumes that should have several replicas write to only one.",
        "Bring back the host or disk that `poolctl volume health` names, or add one.",
    ),
    rule(
        AlertKind::HostUnfenced,
        "host-unfenced",
        (Critical, 60),
        "HA is armed, but a host's VMs would not restart if it failed, because a process there does not follow its lease.",
        "The host's log names the VM or router. Restart that VM with `poolctl vm reboot --force`, or move that router.",
    ),
    rule(
        AlertKind::HostSilent,
        "host-silent",
        (Critical, 30),
        "A host has stopped responding, and a recovery time above 30 s delays the restart of its VMs.",
        "Bring the host back, or wait until it is declared down.",
    ),
    rule(
        AlertKind::ProcessStuck,
        "process-stuck",
        (Critical, 60),
        "A VM's process does not respond, or its host keeps failing to put a change in force.",
        "`poolctl vm explain NAME` names the cause and the command that ends the process.",
    ),
];

impl AlertKind {
    /// Returns the entry of [`RULES`] for this kind of alert.
    #[must_use]
    pub fn rule(self) -> &'static Rule {
        &RULES[self as usize]
    }
}
