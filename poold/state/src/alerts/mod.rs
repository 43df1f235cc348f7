//! Alert rules and their evaluation. A single table defines the pool's built-in alerts, the Prometheus rules and the
//! manual's list of alerts.
//!
//! ```text
//!  state, and what the leader hears ── conditions ─▶ next ── changes ─▶ log ─▶ `PoolState::alerts`
//!                                                     ▲ time                      └─▶ `alert list`, metrics, events, the operator's program
//! ```
//! An alert for a cause suppresses the alerts for its effects: a host that is down raises one alert, not another for
//! each of its VMs and volumes.

mod backups;
mod channels;
mod damage;
mod hosts;
mod page;

#[cfg(test)]
mod tests;

pub use page::{manual, prometheus_rules};

use crate::{
    explain,
    limits::{TEXT_BYTES_MAX, VOLUME_DEPTH_MAX},
    quorum, redundancy,
    state::{
        Alert, AlertKind, Desired, HostState, MigrationOutcome, PoolState, Table, UnclaimedCopy,
        UnclaimedData, Vm, VmState, Volume,
    },
};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    HostId,
    limits::api::{FILLING_PERCENT, FULL_PERCENT},
    process::MEMORY_DIFFERS,
};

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
pub const RULES: [Rule; 28] = [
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
        "a voter is missing: if one more fails, nothing can be changed and no VM restarts",
        "`poolctl host list`; bring the host back, or add another one",
    ),
    rule(
        AlertKind::VmDown,
        "vm-down",
        (Critical, 120),
        "a VM should run and does not, is paused for lack of disk space, has lost its network, is an unhealthy container, or crashes or reboots repeatedly",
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
        "`poolctl user renew`; if it has expired, `poolctl user rotate` or `poold admin` on a host",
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
];

impl AlertKind {
    /// Returns the entry of [`RULES`] for this kind of alert.
    #[must_use]
    pub fn rule(self) -> &'static Rule {
        &RULES[self as usize]
    }
}

/// The `snapshots-full` alert is raised when a volume can take only this many more snapshots: about two weeks of
/// nightly ones.
const SNAPSHOTS_LEFT_MAX: usize = 16;

/// Largest clock skew between hosts that raises no alert. It is far below the limit for joining a pool, since even half
/// of that limit is too much for certificates and logs.
pub const CLOCK_MS_MAX: u64 = 10_000;

/// How long the alert for a migration that failed memory verification stays raised.
const MEMORY_MS: u64 = 24 * 3_600_000;

/// Maximum number of individual alerts of one kind; further objects share one summary alert.
const EACH_MAX: usize = 50;

/// Inputs to alert evaluation that are not in the pool state, and that only the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AlertView {
    /// Current Unix time in milliseconds.
    pub now_ms: u64,
    /// The Raft voters.
    pub voters: Vec<HostId>,
    /// How far the clock of each host is ahead of the leader's, in milliseconds.
    pub clocks_ms: BTreeMap<HostId, i64>,
    /// The volume owners' reports of what blocks their writes and resyncs.
    pub owners: explain::OwnerReports,
}

/// A currently observed problem, which raises an alert if it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The kind of alert that the condition raises.
    pub kind: AlertKind,
    /// Stable id of the object that has the problem.
    pub subject: String,
    /// Display name of the object that the alert is about.
    pub object: String,
    /// One-sentence description of the problem that raises the alert.
    pub message: String,
}

impl Condition {
    /// Creates an alert condition, truncating `object` and `message` to the length that the pool state can store.
    pub fn new(
        kind: AlertKind,
        subject: impl ToString,
        object: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        let (object, message) = (truncated(object.into()), truncated(message.into()));
        Self { kind, subject: subject.to_string(), object, message }
    }

    /// Returns the key of the condition's alert in the state's alert table.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}/{}", self.kind.rule().word, self.subject)
    }
}

/// Truncates an alert's text to the length that the pool state stores, so that it compares equal to the stored text.
fn truncated(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

/// Returns all current alert conditions, derived from the state and the leader's view.
#[must_use]
pub fn conditions(state: &PoolState, view: &AlertView) -> Vec<Condition> {
    let mut found = Vec::new();
    found.extend(of_hosts(state, view));
    found.extend(state.vms.values().filter_map(|vm| of_vm(state, vm, view.now_ms)));
    found.extend(state.volumes.values().filter_map(|volume| of_volume(state, volume, view)));
    found.extend(state.volumes.values().filter_map(of_snapshots));
    found.extend(state.unclaimed.values().filter_map(|data| of_unclaimed(state, data)));
    found.extend(redundancy::below_default(state).map(|message| {
        Condition::new(
            AlertKind::ReplicasBelowDefault,
            "pool",
            format!("pool {}", state.settings.name),
            message,
        )
    }));
    found.extend(of_disks(state));
    found.extend(of_migrations(state, view.now_ms));
    found.extend(damage::conditions(state, view));
    found.extend(backups::conditions(state, view.now_ms));
    found.extend(channels::conditions(state));
    found.retain(|it| it.kind.level().is_none_or(|level| level <= state.settings.feature_level));
    cap_per_kind(found)
}

fn of_hosts(state: &PoolState, view: &AlertView) -> Vec<Condition> {
    let lost = state.members().filter(|host| host.state == HostState::Lost);
    let mut found: Vec<Condition> =
        lost.filter_map(|host| hosts::of_lost_host(state, host, view.now_ms)).collect();
    found.extend(hosts::of_impairments(state));
    let pool = format!("pool {}", state.settings.name);
    if state.settings.ha_braked {
        let message = "recovery is on hold, since more than half of the hosts disappeared at once";
        found.push(Condition::new(AlertKind::RecoveryHeld, "pool", pool.clone(), message));
    }
    // A single-voter pool is deliberate and raises no alert; `pool status` and `ha plan` explain its risk.
    let at_risk = quorum::warnings(state, &view.voters).into_iter().filter(|_| view.voters.len() > 1);
    found.extend(at_risk.map(|text| Condition::new(AlertKind::QuorumAtRisk, "pool", pool.clone(), text)));
    let mut clocks: Vec<i64> = view.clocks_ms.values().copied().collect();
    clocks.sort_unstable();
    if let Some(usual) = clocks.get(clocks.len() / 2) {
        let off = view.clocks_ms.iter().filter(|(_, ms)| ms.abs_diff(*usual) > CLOCK_MS_MAX);
        found.extend(off.filter_map(|(host, ms)| {
            let name = &state.hosts.get(host).filter(|host| host.is_up())?.name;
            let seconds = ms.abs_diff(*usual) / 1000;
            let way = if ms > usual { "ahead of" } else { "behind" };
            let message = format!("its clock is {seconds} s {way} most others");
            Some(Condition::new(AlertKind::ClockOff, host, format!("host {name}"), message))
        }));
    }
    found
}

fn of_vm(state: &PoolState, vm: &Vm, now_ms: u64) -> Option<Condition> {
    let host = vm.placement.and_then(|host| state.hosts.get(&host));
    let is_covered = host.is_some_and(|host| !host.is_up());
    let word = state.vm_state(vm);
    let problem = explain::problem(state, vm, now_ms);
    // A VM that the pool has given up on has no host and is no longer desired to run; its `problem` gives the reason.
    let is_down = match word {
        VmState::Failed => true,
        VmState::Starting | VmState::Recovering => vm.desired != Desired::Stopped,
        // A running VM counts as down if it has a problem, such as waiting for disk space or crashing after each boot.
        VmState::Running | VmState::Paused => vm.desired == Desired::Running && problem.is_some(),
        _ => false,
    };
    let message = match &problem {
        Some(problem) => format!("the VM is {}: {problem}", word.as_str()),
        None => format!("the VM is {}", word.as_str()),
    };
    (is_down && !is_covered && !state.temporary_vms.contains(&vm.id))
        .then(|| Condition::new(AlertKind::VmDown, vm.id, format!("vm {}", vm.name), message))
}

fn of_volume(state: &PoolState, volume: &Volume, view: &AlertView) -> Option<Condition> {
    let object = format!("volume {}", volume.name);
    if let Some(why) = state.why_unavailable(volume) {
        return Some(Condition::new(
            AlertKind::VolumeDown,
            volume.id,
            object,
            format!("it can't be opened: {why}"),
        ));
    }
    let in_sync = state.serving_members(volume).count();
    if volume.owner.is_some() && in_sync < volume.min_isr() {
        let message =
            format!("its writes wait: {in_sync} of {} required replicas are in sync", volume.min_isr());
        return Some(Condition::new(AlertKind::VolumeDown, volume.id, object, message));
    }
    let wanted = volume.replicas_wanted as usize;
    // Don't alert on too few in-sync replicas while a replica's host is down or its disk has failed. The host or disk
    // has its own alert, which covers the volume until that replica is replaced.
    let is_covered = volume.replicas.iter().any(|id| state.store(*id).is_some_and(|store| !store.is_up()));
    (in_sync < wanted && !is_covered).then(|| {
        let stall = state.stalled_resync(volume, &view.owners).map(|text| format!("; {text}"));
        let message = format!("{in_sync} of {wanted} replicas are in sync{}", stall.unwrap_or_default());
        Condition::new(AlertKind::VolumeShort, volume.id, object, message)
    })
}

/// Returns an alert condition if a volume is near its snapshot limit, at which scripts that never delete snapshots
/// fail.
fn of_snapshots(volume: &Volume) -> Option<Condition> {
    let count = volume.snapshots.len();
    (count + SNAPSHOTS_LEFT_MAX >= VOLUME_DEPTH_MAX).then(|| {
        let message = format!("it has {count} of {VOLUME_DEPTH_MAX} snapshots");
        Condition::new(AlertKind::SnapshotsFull, volume.id, format!("volume {}", volume.name), message)
    })
}

/// Raises an alert for lost-found data that will soon be deleted. The data may be the only copy, and the event that
/// announced the deletion a week earlier is easily missed.
fn of_unclaimed(state: &PoolState, data: &UnclaimedData) -> Option<Condition> {
    let ends = data.copies.iter().filter(|copy| copy.announced_ms.is_some() && !copy.leaves);
    let ends: Vec<&UnclaimedCopy> = ends.collect();
    let name = &ends.first()?.name;
    let object = if name.is_empty() { data.volume.to_string() } else { format!("volume {name}") };
    let stores: Vec<String> = ends.iter().map(|copy| state.store_name(copy.store)).collect();
    let message = format!("no volume claims its data on {}, which will soon be deleted", stores.join(", "));
    Some(Condition::new(AlertKind::UnclaimedEnds, data.volume, object, message))
}

fn of_disks(state: &PoolState) -> Vec<Condition> {
    let mut found = Vec::new();
    for store in state.stores().filter(|store| store.host.is_up()) {
        let object = format!("disk {}", store.name());
        if let Some(problem) = store.problem() {
            found.push(Condition::new(AlertKind::DiskFailed, store.id(), object, problem.text.clone()));
            continue;
        }
        let percent = store.space().map_or(0, |space| space.percent());
        let kind = match percent {
            FULL_PERCENT.. => AlertKind::DiskFull,
            FILLING_PERCENT.. => AlertKind::DiskFilling,
            _ => continue,
        };
        found.push(Condition::new(kind, store.id(), object, format!("the disk is {percent} % full")));
    }
    found
}

fn of_migrations(state: &PoolState, now_ms: u64) -> impl Iterator<Item = Condition> {
    let is_new =
        move |ended_ms: Option<u64>| ended_ms.is_some_and(|end| now_ms < end.saturating_add(MEMORY_MS));
    let failed = state.migrations.values().filter(|it| it.outcome == MigrationOutcome::Failed);
    failed
        .filter(move |it| {
            is_new(it.ended_ms) && it.error.as_ref().is_some_and(|error| error.contains(MEMORY_DIFFERS))
        })
        .map(|it| {
            let vm = state.vms.get(&it.vm).map_or_else(|| it.vm.to_string(), |vm| format!("vm {}", vm.name));
            let (source, target) = (state.host_name(it.source), state.host_name(it.target));
            let error = it.error.as_deref().unwrap_or_default();
            let message = format!("between hosts {source} and {target}: {error}");
            Condition::new(AlertKind::MemoryDiffers, it.id, vm, message)
        })
}

/// Keeps the first [`EACH_MAX`] alert conditions of each kind, and replaces the others of that kind with one summary.
fn cap_per_kind(found: Vec<Condition>) -> Vec<Condition> {
    let mut counts: BTreeMap<AlertKind, usize> = BTreeMap::new();
    let mut kept = Vec::new();
    for condition in found {
        let count = counts.entry(condition.kind).or_default();
        *count += 1;
        if *count <= EACH_MAX {
            kept.push(condition);
        }
    }
    let more = counts.into_iter().filter(|(_, count)| *count > EACH_MAX);
    kept.extend(more.map(|(kind, count)| {
        let message = format!("further objects with this alert: {}", count - EACH_MAX);
        Condition::new(kind, "others", "others", message)
    }));
    kept
}

/// Returns the changes to the alert table that the leader should propose. `present` lists the current alert conditions,
/// each with the time it was first seen. If `tells` is set, an alert program is configured, and an ended alert is kept
/// until that program has been notified.
#[must_use]
pub fn next(
    known: &Table<String, Alert>,
    present: &[(Condition, u64)],
    now_ms: u64,
    tells: bool,
) -> BTreeMap<String, Option<Alert>> {
    let mut changes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (condition, since_ms) in present {
        let key = condition.key();
        let before = known.get(&key);
        let mut alert = before.cloned().unwrap_or_else(|| Alert {
            kind: condition.kind,
            object: condition.object.clone(),
            message: condition.message.clone(),
            since_ms: *since_ms,
            raised_ms: None,
            ended_ms: None,
            is_notified: false,
        });
        // Refresh the alert's text, which can change while the alert is active. For example, a disk that was empty may
        // now be unmounted, which needs a different remedy.
        alert.object.clone_from(&condition.object);
        alert.message.clone_from(&condition.message);
        // Reopen the alert if its condition has recurred before the notification of its end was sent.
        alert.ended_ms = None;
        let is_due = now_ms >= alert.since_ms.saturating_add(condition.kind.rule().after_s * 1000);
        if alert.raised_ms.is_none() && is_due {
            alert.raised_ms = Some(now_ms);
        }
        if before != Some(&alert) {
            changes.insert(key.clone(), Some(alert));
        }
        seen.insert(key);
    }
    for (key, alert) in known.iter().filter(|(key, _)| !seen.contains(*key)) {
        let must_tell = tells && alert.is_notified;
        if !must_tell {
            changes.insert(key.clone(), None);
        } else if alert.ended_ms.is_none() {
            changes.insert(key.clone(), Some(Alert { ended_ms: Some(now_ms), ..alert.clone() }));
        }
    }
    changes
}
