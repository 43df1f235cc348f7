//! Workloads: everything that runs as a process on a host, namely VMs and volumes that are open without a VM.
//!
//! [`Vm`] and [`VolumeService`] are stored separately. [`Workload`] is a common view of both: process, host, epoch,
//! desired state and volumes. Code that starts, leases, watches or stops processes uses this view; features of only one
//! kind, such as live migration or snapshot copies, are reached through [`Workload::kind`].
//!
//! Invariant: in each epoch at most one host may run a workload, and only [`PoolState::may_run`] decides which.

use crate::{
    limits::RESTARTS_MAX,
    state::{
        self, Desired, Host, Migration, PoolState, ServiceWanted, StartCause, Vm, Volume, VolumeService,
    },
    timing::Timing,
};
use types::{Epoch, HostId, ProcessKey, StopMode, Subject, VolumeId};

/// A remaining back-off longer than this multiple of the maximum back-off is attributed to a wrong clock, since normal
/// clock skew can't explain it.
const CLOCK_SKEW_FACTOR: u64 = 2;

/// The desired state of the process of a VM or volume.
#[derive(Debug, Clone, Copy)]
pub struct Workload<'a> {
    /// The only host that may run the VM's or volume's process.
    pub host: HostId,
    /// Identifies the VM's or volume's process. If a migration returned the VM to its source, the process's epoch is
    /// older than the placement's.
    pub process: ProcessKey,
    /// Whether the workload's process should be running or stopped.
    pub wanted: DesiredRunState,
    /// Whether the host has reported the process as running since the workload's current placement began.
    pub is_reported: bool,
    /// Unix time before which no process may be started (back-off).
    pub not_before_ms: u64,
    /// The VM or volume behind the workload.
    pub kind: WorkloadKind<'a>,
}

/// The desired state of a workload's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DesiredRunState {
    /// The workload's process should be running, and not paused.
    Running,
    /// The process should exist with paused vCPUs.
    Paused,
    /// The process should stop in the given mode.
    Ended(StopMode),
}

/// The kind of a workload: a VM, or a volume that is served without a VM.
#[derive(Debug, Clone, Copy)]
pub enum WorkloadKind<'a> {
    Vm(&'a Vm),
    /// A volume without a VM, and the service that has it open.
    Volume(&'a Volume, &'a VolumeService),
}

/// The back-off before a process that has ended may be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retry {
    /// Number of consecutive process failures, including the one that caused this back-off.
    pub(crate) failures: u32,
    /// Unix time before which the replacement process must not start.
    pub(crate) not_before_ms: u64,
}

/// How many consecutive failures of a workload's process the pool tolerates before it stops restarting it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryLimit {
    /// The workload's first start, which is never retried: an operator is waiting and gets the error at once.
    FirstStart,
    /// The workload is restarted at most [`RESTARTS_MAX`] times.
    Limited,
    /// The start is retried without limit, because the workload did not cause the failure.
    Unlimited,
}

impl Retry {
    /// Computes the restart back-off after a VM or volume process has failed. Returns `None` if it gets no further
    /// retry.
    pub(crate) fn after(timing: &Timing, now_ms: u64, failures: u32, patience: RetryLimit) -> Option<Self> {
        let gives_up = match patience {
            RetryLimit::FirstStart => true,
            RetryLimit::Limited => failures > RESTARTS_MAX,
            RetryLimit::Unlimited => false,
        };
        let not_before_ms = now_ms.saturating_add(timing.restart_pause_ms(failures));
        (!gives_up).then_some(Self { failures, not_before_ms })
    }
}

impl<'a> Workload<'a> {
    /// Returns a VM's workload, or `None` if the VM is not placed.
    fn of_vm(vm: &'a Vm) -> Option<Self> {
        let wanted = match (vm.desired, vm.reboot) {
            (Desired::Stopped, _) => DesiredRunState::Ended(vm.stop_mode.into()),
            (_, Some(mode)) => DesiredRunState::Ended(mode.into()),
            (Desired::Running, None) => DesiredRunState::Running,
            (Desired::Paused, None) => DesiredRunState::Paused,
        };
        Some(Self {
            host: vm.placement?,
            process: ProcessKey::vm(vm.id, vm.process_epoch()),
            wanted,
            is_reported: vm.is_reported_running(),
            not_before_ms: vm.not_before_ms,
            kind: WorkloadKind::Vm(vm),
        })
    }

    /// Returns the workload that describes a volume's standalone owner process, or `None` if the volume has no such
    /// process.
    fn of_volume(volume: &'a Volume) -> Option<Self> {
        let service = volume.service.as_ref()?;
        let wanted = match service.wanted {
            ServiceWanted::Open => DesiredRunState::Running,
            ServiceWanted::Closed => DesiredRunState::Ended(StopMode::PowerOff),
        };
        Some(Self {
            host: service.host,
            process: ProcessKey::volume(volume.id, volume.epoch),
            wanted,
            is_reported: service.serving_epoch == Some(volume.epoch),
            not_before_ms: service.not_before_ms,
            kind: WorkloadKind::Volume(volume, service),
        })
    }

    /// Returns the VM, if the workload is one.
    #[must_use]
    pub fn vm(&self) -> Option<&'a Vm> {
        match self.kind {
            WorkloadKind::Vm(vm) => Some(vm),
            WorkloadKind::Volume(..) => None,
        }
    }

    /// Returns the workload's disks in device order, then its firmware volume.
    #[must_use]
    pub fn disks(&self) -> Vec<VolumeId> {
        match self.kind {
            WorkloadKind::Vm(vm) => {
                vm.running_spec().plugged_volumes().chain(vm.running_spec().firmware_volume()).collect()
            }
            WorkloadKind::Volume(volume, _) => vec![volume.id],
        }
    }

    /// Returns the volumes that the workload's process has open: its disks and its memory volume.
    #[must_use]
    pub fn volumes(&self) -> Vec<VolumeId> {
        match self.kind {
            WorkloadKind::Vm(vm) => vm.open_volumes().collect(),
            WorkloadKind::Volume(volume, _) => vec![volume.id],
        }
    }

    /// Returns whether the back-off has expired. A back-off far longer than any real delay was set by a leader with a
    /// wrong clock, and counts as expired.
    #[must_use]
    pub fn is_due(&self, timing: &Timing, now_ms: u64) -> bool {
        let left_ms = self.not_before_ms.saturating_sub(now_ms);
        left_ms == 0 || left_ms > timing.restart_pause_ms(u32::MAX).saturating_mul(CLOCK_SKEW_FACTOR)
    }

    /// Returns whether the workload is a VM that needs no lease, because the pool never starts it elsewhere without an
    /// operator's request.
    #[must_use]
    pub fn is_lease_exempt(&self) -> bool {
        self.vm().is_some_and(Vm::is_lease_exempt)
    }

    /// Returns whether the pool state shows that a process has already run at the workload's current epoch. If so, no
    /// new process may be started at that epoch.
    pub(crate) fn has_begun(&self) -> bool {
        // A guest that arrived by live migration must have had a process here, even if none was reported yet.
        self.is_reported || self.vm().is_some_and(|vm| vm.start_cause.is_live())
    }

    /// Returns whether this is the workload's first start, for which an operator is waiting. If it fails, the failure
    /// is reported at once instead of being retried.
    pub(crate) fn is_at_first_start(&self) -> bool {
        match self.kind {
            WorkloadKind::Vm(vm) => vm.start_cause == StartCause::Operator && !self.is_reported,
            WorkloadKind::Volume(_, service) => service.nbd.is_some() && service.served_ms.is_none(),
        }
    }
}

/// Converts the stop mode that an operator requested, as stored in the pool state, to the mode sent to the VM process.
impl From<state::StopMode> for StopMode {
    fn from(mode: state::StopMode) -> Self {
        match mode {
            state::StopMode::Clean => Self::Shutdown,
            state::StopMode::Force => Self::Kill,
        }
    }
}

impl PoolState {
    /// Returns the workload of a VM or volume, or `None` if the pool has not assigned it to any host.
    #[must_use]
    pub fn workload(&self, subject: Subject) -> Option<Workload<'_>> {
        match subject {
            Subject::Vm(vm) => Workload::of_vm(self.vms.get(&vm)?),
            Subject::Volume(volume) => Workload::of_volume(self.volumes.get(&volume)?),
        }
    }

    /// Returns a host's workloads: first VMs, then volumes.
    pub fn workloads_on(&self, host: HostId) -> impl Iterator<Item = Workload<'_>> {
        let vms = self.vms_on(host).filter_map(Workload::of_vm);
        vms.chain(self.services_on(host).filter_map(|(volume, _)| Workload::of_volume(volume)))
    }

    /// Returns the workload (VM or volume) that `process` serves. Returns `None` if the process's epoch is outdated or
    /// the workload is not placed on `host`.
    #[must_use]
    pub fn served_by(&self, host: HostId, process: ProcessKey) -> Option<Workload<'_>> {
        self.workload(process.subject).filter(|it| it.host == host && it.process == process)
    }

    /// Returns the process that owns a volume at the given epoch.
    #[must_use]
    pub fn owner_process(&self, volume: VolumeId, epoch: Epoch) -> Option<ProcessKey> {
        let owner = self.volumes.get(&volume).filter(|volume| volume.epoch == epoch)?.owner?;
        let subject = owner.vm().map_or(Subject::Volume(volume), Subject::Vm);
        self.workload(subject).map(|workload| workload.process)
    }

    /// Returns whether a process may run on a host; `false` if the host was declared down. A new or fenced process
    /// needs this answer from a linearizable read before it runs.
    #[must_use]
    pub fn may_run(&self, host: HostId, process: ProcessKey) -> bool {
        self.hosts.get(&host).is_some_and(Host::is_up) && self.served_by(host, process).is_some()
    }
}

impl Migration {
    /// Returns the key of the migration's source process.
    #[must_use]
    pub fn source_key(&self) -> ProcessKey {
        ProcessKey::vm(self.vm, self.source_process)
    }

    /// Returns the key of the migration's target process.
    #[must_use]
    pub fn target_key(&self) -> ProcessKey {
        ProcessKey::vm(self.vm, self.to_epoch())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command,
        command::{HostCommand, VolumeCommand},
        fixture::Pool,
        state::HaPolicy,
    };

    #[test]
    fn only_the_present_process_at_its_host_may_run_and_only_while_the_host_is_up() {
        let mut pool = Pool::new(2);
        let (host, elsewhere) = (pool.hosts()[0], pool.hosts()[1]);
        let vm = pool.running_vm("web", host, HaPolicy::Restart);
        let volume = pool.volume("data");
        assert!(pool.state.workload(Subject::Volume(volume)).is_none(), "nobody has it open");
        let listen = "127.0.0.1:10809".parse().expect("an address");
        pool.accept(Command::Volume(VolumeCommand::ServeVolume { volume, host, listen }));
        let epoch = pool.state.volume(volume).expect("it exists").epoch;
        let keys = [ProcessKey::vm(vm, pool.epoch(vm)), ProcessKey::volume(volume, epoch)];
        assert_eq!(pool.state.workloads_on(host).map(|it| it.process).collect::<Vec<_>>(), keys);
        for key in keys {
            assert!(pool.state.may_run(host, key), "{key}");
            assert!(!pool.state.may_run(elsewhere, key), "{key}");
            assert!(!pool.state.may_run(host, ProcessKey { epoch: key.epoch.next(), ..key }), "{key}");
        }
        pool.accept(Command::Host(HostCommand::HostLost { host }));
        assert!(keys.iter().all(|key| !pool.state.may_run(host, *key)));
    }

    #[test]
    fn failures_in_a_row_wait_longer_each_time_until_patience_ends() {
        let timing = Timing::default();
        let wait = |failures, patience| {
            Retry::after(&timing, 1_000, failures, patience).map(|retry| retry.not_before_ms - 1_000)
        };
        let backoff = timing.restart_backoff_ms;
        assert_eq!([1, 2, 3].map(|it| wait(it, RetryLimit::Limited)), [0, backoff, 2 * backoff].map(Some));
        assert!(wait(RESTARTS_MAX, RetryLimit::Limited).is_some());
        assert_eq!(wait(RESTARTS_MAX + 1, RetryLimit::Limited), None);
        assert!(wait(RESTARTS_MAX + 1, RetryLimit::Unlimited).is_some());
        assert_eq!(wait(1, RetryLimit::FirstStart), None);
    }

    #[test]
    fn a_pause_that_was_counted_from_a_wrong_clock_is_over() {
        let mut pool = Pool::new(1);
        let vm = pool.running_vm("web", pool.hosts()[0], HaPolicy::Restart);
        let timing = pool.state.settings.timing;
        let longest = timing.restart_pause_ms(u32::MAX);
        let is_due = |not_before_ms| {
            let workload = pool.state.workload(Subject::Vm(vm)).expect("it runs");
            Workload { not_before_ms, ..workload }.is_due(&timing, 1_000)
        };
        let year = 365 * 24 * 3_600_000;
        assert_eq!([1_000, 1_001, 1_000 + longest, year].map(is_due), [true, false, false, true]);
    }
}
