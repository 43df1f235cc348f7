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
mod guests;
mod hosts;
pub mod outage;
mod page;
mod rules;

#[cfg(test)]
pub(crate) mod tests;

pub use page::{manual, prometheus_rules};
pub use rules::{RULES, Rule, Severity};

use crate::{
    explain,
    features::Feature,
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
    found.extend(state.listed_volumes().filter_map(|volume| of_volume(state, volume, view)));
    found.extend(state.listed_volumes().filter_map(of_snapshots));
    found.extend(state.unclaimed.values().filter_map(|data| of_unclaimed(state, data)));
    found.extend(redundancy::below_default(state).map(|message| {
        Condition::new(
            AlertKind::ReplicasBelowDefault,
            "pool",
            format!("pool {}", state.settings.name),
            message,
        )
    }));
    found.extend(of_single_copies(state));
    found.extend(of_disks(state));
    found.extend(guests::conditions(state));
    found.extend(of_migrations(state, view.now_ms));
    found.extend(damage::conditions(state, view));
    found.extend(backups::conditions(state, view.now_ms));
    found.extend(channels::conditions(state));
    cap_per_kind(found)
}

fn of_hosts(state: &PoolState, view: &AlertView) -> Vec<Condition> {
    let lost = state.members().filter(|host| host.state == HostState::Lost);
    let mut found: Vec<Condition> = lost.map(|host| hosts::of_lost_host(state, host)).collect();
    found.extend(hosts::of_impairments(state));
    found.extend(hosts::of_links(state));
    found.extend(state.members().filter_map(|host| hosts::of_unmanaged(state, host)));
    found.extend(state.members().filter_map(|host| hosts::of_lease(state, host)));
    let pool = format!("pool {}", state.settings.name);
    if state.settings.ha_braked {
        let message = "recovery is on hold, since more than half of the hosts disappeared at once";
        found.push(Condition::new(AlertKind::RecoveryHeld, "pool", pool.clone(), message));
    }
    // A single-voter pool is deliberate and raises no alert; `pool status` and `ha plan` explain its risk.
    let exposed =
        Some(crate::zones::warnings(state, &view.voters).join("; ")).filter(|text| !text.is_empty());
    found.extend(exposed.map(|text| Condition::new(AlertKind::ZoneAtRisk, "pool", pool.clone(), text)));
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
    if host.is_some_and(|host| !host.is_up()) {
        return None;
    }
    if let Some(message) = explain::stuck_process(state, vm)
        .filter(|_| vm.is_reported_running() || vm.desired == Desired::Stopped)
    {
        return Some(Condition::new(AlertKind::ProcessStuck, vm.id, format!("vm {}", vm.name), message));
    }
    let word = state.vm_state(vm);
    let problem = explain::problem(state, vm, now_ms);
    // A VM that the pool has given up on has no host and is no longer desired to run; its `problem` gives the reason.
    let is_down = match word {
        VmState::Failed => true,
        VmState::Starting | VmState::Recovering => vm.desired != Desired::Stopped,
        // A running VM counts as down if it has a problem, such as waiting for disk space or crashing after each boot.
        VmState::Running | VmState::Paused => vm.desired == Desired::Running && problem.is_some(),
        VmState::Migrating | VmState::Stopping => {
            state.lost_target(vm).is_some() || state.stuck_process(vm).is_some()
        }
        _ => false,
    };
    let message = match &problem {
        Some(problem) => format!("the VM is {}: {problem}", word.as_str()),
        None => format!("the VM is {}", word.as_str()),
    };
    (is_down && !state.temporary_vms.contains(&vm.id))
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

/// Returns one alert condition for all volumes that write to a single copy, since one host's failure affects many.
fn of_single_copies(state: &PoolState) -> Option<Condition> {
    let volumes = state.listed_volumes().filter(|volume| redundancy::writes_single_copy(state, volume));
    let names: Vec<&str> = volumes.map(|volume| volume.name.as_str()).collect();
    (!names.is_empty() && state.has_feature(Feature::ProtectionReports)).then(|| {
        let message = format!("only one replica gets the writes to {}", crate::plural::listed(&names));
        Condition::new(AlertKind::SingleCopy, "pool", format!("pool {}", state.settings.name), message)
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
        let is_notice = alert.kind == AlertKind::Outage;
        if is_notice && tells && !alert.is_notified {
            continue;
        }
        let must_tell = tells && alert.is_notified && !is_notice;
        if !must_tell {
            changes.insert(key.clone(), None);
        } else if alert.ended_ms.is_none() {
            changes.insert(key.clone(), Some(Alert { ended_ms: Some(now_ms), ..alert.clone() }));
        }
    }
    changes
}
