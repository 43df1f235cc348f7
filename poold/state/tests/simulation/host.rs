//! A simulated host: its power, daemon, lease and VM processes.

use super::{leases::Fencing, post_copy::MissingPages, routers::Router, storage_links::CUT_OFF_AFTER_MS};
use pool_state::{
    PoolState, Timing,
    lease::{HostLease, LeaseEvent, LeaseTable},
    reconcile::{
        DevicesDigest, ObservedHandover, ObservedMemory, ObservedMigration, ObservedProcess, VolumesDigest,
    },
    state::CertificateFingerprint,
    storage_link::StorageLink,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};
use types::{
    Epoch, HostId, NetworkId, ProcessKey, ProcessState, VmId,
    process::{HandoverPhase, MemoryPhase, SourcePhase, TargetPhase},
};

/// Identifies a VM process by its VM and epoch.
pub type Key = (VmId, Epoch);

/// A simulated VM process.
pub struct Process {
    /// State of the VM process; `None` if the process is gone and only its directory remains.
    pub state: Option<ProcessState>,
    pub migration: Option<ObservedMigration>,
    pub digest: Option<VolumesDigest>,
    pub devices: Option<DevicesDigest>,
    /// Time at which the vCPUs are fenced: the lease's end plus the time that a vCPU takes to stop. A lease-exempt VM
    /// is never fenced.
    pub fence_ms: u64,
    /// Whether the process is fenced because its lease expired. It resumes only once the pool confirms its placement.
    pub fenced: bool,
    pub operator_paused: bool,
    /// Whether the vCPUs are paused for a migration.
    pub held_by_migration: bool,
    /// Progress of saving or restoring the guest's memory.
    pub memory: Option<ObservedMemory>,
    /// Whether the vCPUs are paused for saving or restoring memory.
    pub held_by_memory: bool,
    /// Set once the process has released or accepted the guest.
    pub handover: Option<HandoverPhase>,
    pub fencing: Fencing,
    /// The times at which the process has stopped, and at which it goes on if faults are still being repaired.
    pub hang: Option<Range<u64>>,
    /// On the target of a post-copy migration, the memory pages that have not arrived.
    pub missing: Option<MissingPages>,
    /// Whether this process is a post-copy source that still holds those pages.
    pub has_missing_pages: bool,
}

impl Process {
    pub fn new(state: impl Into<Option<ProcessState>>, fence_ms: u64) -> Self {
        Self {
            state: state.into(),
            migration: None,
            digest: None,
            devices: None,
            fence_ms,
            fenced: false,
            operator_paused: false,
            held_by_migration: false,
            memory: None,
            held_by_memory: false,
            handover: None,
            fencing: Fencing::default(),
            hang: None,
            missing: None,
            has_missing_pages: false,
        }
    }

    /// Returns whether the process is executing guest code.
    pub fn executes(&self, now_ms: u64) -> bool {
        (self.state == Some(ProcessState::Running)
            || (self.state == Some(ProcessState::Incoming) && self.handover.is_some()))
            && !self.operator_paused
            && !self.held_by_migration
            && !self.held_by_memory
            && !self.fenced
            && now_ms < self.fence_ms
            && self.hang.is_none()
            && !matches!(self.migration, Some(ObservedMigration::Target { phase: TargetPhase::Starved, .. }))
    }

    /// Returns whether the process is sending, fetching or saving pages, which is progress that the pool state does not show.
    pub fn moves_memory(&self) -> bool {
        let migrates = matches!(
            self.migration,
            Some(
                ObservedMigration::Source { phase: SourcePhase::Copying, .. }
                    | ObservedMigration::Target { phase: TargetPhase::Filling, .. }
            )
        );
        self.hang.is_none()
            && (migrates || self.memory.as_ref().is_some_and(|it| it.phase == MemoryPhase::Saving))
    }

    fn seen_migration(&self) -> Option<ObservedMigration> {
        let mut migration = self.migration.clone()?;
        match &mut migration {
            ObservedMigration::Source { phase: phase @ SourcePhase::Done, .. } if self.has_missing_pages => {
                *phase = SourcePhase::Committed;
            }
            ObservedMigration::Target { phase: phase @ TargetPhase::Resumed, .. }
                if self.missing.is_some() =>
            {
                *phase = TargetPhase::Filling;
            }
            _ => {}
        }
        Some(migration)
    }

    fn seen_state(&self) -> Option<ProcessState> {
        match self.state {
            Some(ProcessState::Running) if self.fenced => Some(ProcessState::Fenced),
            Some(ProcessState::Running)
                if self.operator_paused || self.held_by_migration || self.held_by_memory =>
            {
                Some(ProcessState::Paused)
            }
            state => state,
        }
    }
}

/// A simulated host.
pub struct Host {
    pub id: HostId,
    /// Number of times that the host has rebooted.
    pub boot: u32,
    /// Whether the daemon runs, provided that the host has power.
    pub daemon: bool,
    pub power: bool,
    /// Whether the host is partitioned from all others.
    pub cut: bool,
    /// Whether only its link to the other block stores is lost.
    pub is_storage_cut: bool,
    pub link: StorageLink,
    /// Whether the data directory was last used on another machine, whose guests may still run.
    pub awaits_former_machine: bool,
    pub routers: BTreeMap<NetworkId, Router>,
    /// Whether its routers can't be set up.
    pub lacks_bridge: bool,
    /// Time until which the daemon is starved of CPU. The host's VMs keep running.
    pub stalled_until_ms: u64,
    /// Time at which the host's current fault is repaired.
    pub repair_ms: u64,
    /// The host's local pool state, built from the Raft entries that it has applied so far.
    pub state: Arc<PoolState>,
    pub lease: HostLease,
    /// The table of all hosts' leases, which this host uses while it is leader or believes that it is.
    pub table: LeaseTable,
    pub leads: bool,
    /// Time at which a quorum last confirmed the host's leadership.
    pub proof_ms: u64,
    pub processes: BTreeMap<Key, Process>,
    /// The reconciler actions in progress.
    pub busy: BTreeSet<String>,
    /// Whether anything has changed since the reconciler's last pass.
    pub dirty: bool,
    pub last_pass_ms: u64,
}

impl Host {
    pub fn new(id: HostId, timing: &Timing, state: Arc<PoolState>) -> Self {
        Self {
            id,
            boot: 0,
            daemon: true,
            power: true,
            cut: false,
            is_storage_cut: false,
            link: StorageLink::new(id, CUT_OFF_AFTER_MS),
            awaits_former_machine: false,
            routers: BTreeMap::new(),
            lacks_bridge: false,
            stalled_until_ms: 0,
            repair_ms: 0,
            state,
            lease: HostLease::new(timing),
            table: LeaseTable::new(*timing),
            leads: false,
            proof_ms: 0,
            processes: BTreeMap::new(),
            busy: BTreeSet::new(),
            dirty: true,
            last_pass_ms: 0,
        }
    }

    /// Returns whether the host's daemon is running and not stalled.
    pub fn works(&self, now_ms: u64) -> bool {
        self.power && self.daemon && now_ms >= self.stalled_until_ms
    }

    /// Returns whether other hosts can reach this host's daemon.
    pub fn is_connected(&self, now_ms: u64) -> bool {
        self.works(now_ms) && !self.cut
    }

    pub fn hangs(&self, key: Key) -> bool {
        self.processes.get(&key).is_some_and(|process| process.hang.is_some())
    }

    /// Applies the log up to `state`. Every host follows the silences, in case it becomes the leader.
    pub fn adopt(&mut self, now_ms: u64, state: &Arc<PoolState>) {
        self.dirty |= self.state.revision != state.revision;
        self.state = state.clone();
        self.table.handle(
            now_ms,
            LeaseEvent::Silences(state.silences.iter().map(|(host, it)| (*host, *it)).collect()),
        );
    }

    pub fn observe(&self) -> Vec<ObservedProcess> {
        let observed = self.processes.iter().map(|(&(vm, epoch), process)| ObservedProcess {
            certificate: Some(CertificateFingerprint([7; 32])),
            migration: process.seen_migration(),
            volumes: process.digest,
            // The other VMs stand for processes of an older release.
            can_hand_over: !(vm.0 + epoch.0).is_multiple_of(4),
            handover: process.handover.map(|phase| ObservedHandover { phase, last_sequences: Vec::new() }),
            devices: process.devices,
            stored: process.memory.clone(),
            ..ObservedProcess::new(ProcessKey::vm(vm, epoch), process.seen_state())
        });
        observed.collect()
    }

    /// Simulates a power loss: processes are killed, and their directories stay.
    pub fn lose_power(&mut self) {
        self.power = false;
        self.leads = false;
        self.busy.clear();
        self.routers.clear();
        for process in self.processes.values_mut() {
            *process = Process::new(None, 0);
        }
    }

    /// Restores power and restarts the daemon.
    pub fn start(&mut self, timing: &Timing) {
        if !self.power {
            self.boot += 1;
        }
        self.power = true;
        self.daemon = true;
        self.lease = HostLease::new(timing);
        self.table = LeaseTable::new(*timing);
        self.link = StorageLink::new(self.id, CUT_OFF_AFTER_MS);
        self.routers
            .values_mut()
            .for_each(|router| *router = Router { kernel: router.kernel, ..Router::default() });
        self.dirty = true;
    }

    /// Sets the migration phase of a target process on this host.
    pub fn target_phase(&mut self, key: Key, phase: TargetPhase) {
        if let Some(process) = self.processes.get_mut(&key) {
            process.held_by_migration |= phase == TargetPhase::Failed;
        }
        if let Some(ObservedMigration::Target { phase: seen, .. }) =
            self.processes.get_mut(&key).and_then(|process| process.migration.as_mut())
        {
            *seen = phase;
        }
    }
}
