//! Simulated VM processes: hosts start, stop and migrate them according to the pool state, and let them run while the
//! lease is valid.
//!
//! ```text
//!  host ──renewal──▶ LeaseTable ──lease──▶ host ──deadline──▶ machine: running or fenced
//!  state ──reconcile──▶ start, stop, migrate ──▶ machine ──▶ owners of its disks, through which its guest writes
//! ```
//! Invariant, checked on every time step: at most one instance of each VM runs (no split brain). See
//! [`crate::migrations`] for live migration.

use crate::memory::PAGES;
use crate::processes::config_of;
use crate::vm::{Key, Machine, MigrationRole, Stage, key_of};
use crate::world::World;
use migrate::{ResumedParts, source::SourceEvent, target::TargetEvent};
use pool_state::{
    Command, Outcome,
    command::{CreateVm, MigrationCommand, VmCommand},
    lease::{HostLeaseEvent, LeaseCommand, LeaseEvent},
    reconcile::{HostAction, ObservedProcess, reconcile, reconcile_vm_snapshots},
    spec::VmSpec,
    state::{
        CertificateFingerprint, Desired, MigrationOptions, MigrationPolicy, StopMode, TargetEndpoint, Vm,
    },
};
use std::collections::BTreeSet;
use storage::owner::ActivationStart;
use storage::simulation::owner::Reply;
use types::{ByteCount, HostId, MigrationId, ProcessKey, ProcessState, VmId, VolumeId};

/// Maximum number of VMs that exist at the same time.
const VMS_MAX: usize = 2;

/// Choices for the downtime limit of a migration, in milliseconds: one that some migrations exceed, and a generous one.
const DOWNTIMES_MS: [u32; 2] = [20, 300];

/// Downtime limit of a post-copy migration, in milliseconds: too short to send any of the remaining dirty pages.
const POST_COPY_DOWNTIME_MS: u32 = 1;

const FINGERPRINT: CertificateFingerprint = CertificateFingerprint([7; 32]);

impl World {
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.now.as_nanos()).unwrap_or(u64::MAX)
    }

    /// Renews the leases of running hosts and lets the leader detect silent hosts.
    pub(crate) fn renew_leases(&mut self) {
        let now_ns = self.now_ns();
        let now_ms = now_ns / 1_000_000;
        for (id, host) in self.hosts.iter_mut().filter(|(_, host)| host.down_since.is_none()) {
            if host.lease.handle(now_ns, HostLeaseEvent::Tick).is_empty() {
                continue;
            }
            let state = self.state.hosts.get(id).map(|host| host.state);
            let renewal = LeaseEvent::Renewal { host: *id, state, quorum_age_ms: 0 };
            for answer in self.leases.handle(now_ms, renewal) {
                if let LeaseCommand::Answer { ttl_ms, .. } = answer {
                    host.lease.handle(now_ns, HostLeaseEvent::Answered { sent_ns: now_ns, ttl_ms });
                }
            }
        }
        let members = self.state.members().map(|host| (host.id, host.state)).collect();
        let tick = LeaseEvent::Tick { members, recovery_on_hold: self.state.settings.ha_braked };
        for command in self.leases.handle(now_ms, tick) {
            if let LeaseCommand::Propose(command) = command {
                let _ = self.apply("leader", command);
            }
        }
    }

    /// # Panics
    /// Panics if two instances of the same VM are running (split brain).
    pub(crate) fn check_no_split_brain(&self) {
        let (now, now_ns) = (self.now, self.now_ns());
        let mut running = BTreeSet::new();
        for ((vm, epoch), machine) in &self.machines {
            assert!(
                !(machine.runs(now_ns) || machine.runs_without_disks(now_ns)) || running.insert(*vm),
                "{vm} runs twice at {now:?}, also at epoch {epoch}"
            );
        }
    }

    /// Reconciles the VM processes of each running host with the pool state.
    pub(crate) fn run_machines(&mut self) {
        if self.state.vms.is_empty() && self.machines.is_empty() {
            return;
        }
        for key in self.machines.keys().copied().collect::<Vec<_>>() {
            self.open_disks(key);
        }
        let up = self.hosts.iter().filter(|(_, host)| host.down_since.is_none());
        for host in up.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.extend_leases(host);
            self.offer_handovers(host);
            let observed = self.observe(host);
            let mut actions = reconcile(&self.state, host, self.now_ms(), &observed);
            actions.extend(reconcile_vm_snapshots(&self.state, host));
            self.check_start_order(&actions);
            for action in actions {
                self.act(host, action);
            }
        }
        for (vm, epoch) in self.machines.keys().copied().collect::<Vec<_>>() {
            let Some(machine) = self.machines.get(&(vm, epoch)).filter(|it| it.runs(self.now_ns())) else {
                continue;
            };
            let (disks, host) = (machine.disks.clone(), machine.host);
            if self.hosts[&host].down_since.is_some() {
                continue;
            }
            for disk in disks {
                let epoch = self.processes.get(&disk).filter(|it| it.host == host).map(|it| it.epoch);
                if let Some(epoch) = epoch {
                    self.work_on(disk, host, epoch);
                }
            }
        }
    }

    fn observe(&self, host: HostId) -> Vec<ObservedProcess> {
        let now_ns = self.now_ns();
        let here = self.machines.iter().filter(|(_, machine)| machine.host == host);
        let observed = here.map(|((vm, epoch), machine)| ObservedProcess {
            certificate: Some(FINGERPRINT),
            migration: machine.part.as_ref().map(MigrationRole::observed),
            volumes: machine.volumes,
            can_hand_over: true,
            handover: machine.part.as_ref().and_then(MigrationRole::handover),
            error: machine.error.clone(),
            ..ObservedProcess::new(ProcessKey::vm(*vm, *epoch), machine.seen_state(now_ns))
        });
        observed.collect()
    }

    /// Extends the leases of a host's VMs. A VM whose lease has expired resumes only if it is still placed on this
    /// host.
    fn extend_leases(&mut self, host: HostId) {
        let (now_ns, deadline_ns) = (self.now_ns(), self.hosts[&host].lease.deadline_ns());
        for ((vm, epoch), machine) in self.machines.iter_mut().filter(|(_, machine)| machine.host == host) {
            if now_ns < machine.deadline_ns || self.state.may_run(host, ProcessKey::vm(*vm, *epoch)) {
                machine.deadline_ns = deadline_ns;
            }
        }
    }

    fn act(&mut self, host: HostId, action: HostAction) {
        match action {
            HostAction::Report(Command::Volume(_)) => {}
            HostAction::Report(command) => _ = self.apply(&host.to_string(), command),
            HostAction::Start { process } => {
                if let Some(key) = key_of(process).filter(|_| self.state.may_run(host, process)) {
                    self.start_machine(host, key);
                }
            }
            HostAction::Stop { process, .. } | HostAction::Destroy { process, .. } => {
                if let Some(key) = key_of(process) {
                    self.end_machine(key);
                    self.machines.remove(&key);
                }
            }
            HostAction::UpdateVolumes { process, digest } => {
                let machine = key_of(process).and_then(|key| self.machines.get_mut(&key));
                let Some(machine) = machine else { return };
                machine.volumes = Some(digest);
                for disk in machine.disks.clone() {
                    if let Some(config) = self.state.volumes.get(&disk).map(|volume| config_of(self, volume))
                    {
                        self.update(disk, config);
                    }
                }
            }
            // Simulated VMs have no PCI bus.
            HostAction::SetDevices { .. } => {}
            HostAction::PrepareIncoming { migration } => self.prepare(host, migration),
            HostAction::StartOutgoing { migration } => self.start_outgoing(migration),
            HostAction::ProposeCommit { migration, last_sequences } => {
                if self.agrees_to_commit(migration) {
                    let commit = MigrationCommand::MigrationCommit { migration, last_sequences };
                    let _ = self.apply(&host.to_string(), commit.into());
                }
            }
            HostAction::ReportCommitted { migration } => {
                self.tell_source(migration, SourceEvent::Outcome(migrate::Outcome::Committed));
            }
            HostAction::ResumeAfterAbort { migration } => {
                self.tell_source(migration, SourceEvent::Outcome(migrate::Outcome::Aborted));
            }
            HostAction::ActivateIncoming { migration } => self.arrive(host, migration),
            HostAction::WithdrawMigration { process, migration } => self.withdraw(process, migration),
            HostAction::TakeBack { migration } => self.take_back(host, migration),
            HostAction::SnapshotVm { process, snapshot } => {
                if let Some(key) = key_of(process) {
                    self.snapshot_disks(host, key, snapshot);
                }
            }
            // The simulation doesn't run these actions here: it never pauses a VM, and it simulates the processes of
            // volumes without a VM separately.
            HostAction::Pause { .. }
            | HostAction::Resume { .. }
            | HostAction::Work { .. }
            | HostAction::SaveMemory { .. }
            | HostAction::EndSave { .. }
            | HostAction::UseMemory { .. }
            | HostAction::CopySnapshot { .. }
            | HostAction::Scrub { .. }
            | HostAction::EndScrub { .. } => {}
        }
    }

    fn withdraw(&mut self, process: ProcessKey, id: MigrationId) {
        let now = migrate::moment::Moment(self.now);
        match key_of(process).and_then(|key| self.machines.get_mut(&key)?.incoming(id)) {
            // A target has no link until its source has started.
            Some(part) if !self.links.contains_key(&id) => {
                drop(part.target.handle(now, TargetEvent::Withdraw))
            }
            Some(_) => self.tell_target(id, TargetEvent::Withdraw),
            None => self.tell_source(id, SourceEvent::Cancel),
        }
    }

    fn disks_of(&self, vm: VmId) -> Vec<VolumeId> {
        self.state.vms.get(&vm).into_iter().flat_map(|vm| vm.running_spec().volumes()).collect()
    }

    fn start_machine(&mut self, host: HostId, key: Key) {
        let disks = self.disks_of(key.0);
        // The daemon starts no VM until the replica inventory has identified the newest replica of each disk.
        let awaits_inventory = disks.iter().any(|disk| self.state.awaits_inventory(*disk));
        if disks.is_empty() || awaits_inventory || self.machines.contains_key(&key) {
            return;
        }
        let deadline_ns = self.hosts[&host].lease.deadline_ns();
        let mut machine = Machine::new(host, disks.clone(), ProcessState::Starting, deadline_ns);
        machine.start_opening_disks();
        self.machines.insert(key, machine);
        disks.into_iter().for_each(|disk| self.own_disk(host, disk, ActivationStart::Recover));
    }

    pub(crate) fn own_disk(&mut self, host: HostId, disk: VolumeId, start: ActivationStart) {
        let Some(config) = self.state.volumes.get(&disk).map(|volume| config_of(self, volume)) else {
            return;
        };
        self.end(disk);
        self.begin(disk, host, config, start);
    }

    /// Stops the owners of a VM's disks when the VM process ends.
    fn end_machine(&mut self, key: Key) {
        let Some(machine) = self.machines.get(&key) else { return };
        let (disks, host) = (machine.disks.clone(), machine.host);
        let is_its = machine.state != Some(ProcessState::Incoming)
            && self.state.vms.get(&key.0).is_none_or(|vm| vm.process_epoch() == key.1);
        for disk in disks.into_iter().filter(|_| is_its) {
            if self.processes.get(&disk).is_some_and(|process| process.host == host) {
                self.end(disk);
            }
        }
    }

    /// Polls the activation of a VM's disks, and runs the guest once all of them are open.
    fn open_disks(&mut self, key: Key) {
        let Some(machine) = self.machines.get_mut(&key).filter(|machine| !machine.closed.is_empty()) else {
            return;
        };
        let host = machine.host;
        for disk in machine.closed.clone() {
            let process = self.processes.get_mut(&disk).filter(|process| process.host == host);
            let Some(process) = process else { return machine.fail("its disk has a newer owner") };
            match process.replies.remove(&process.opening) {
                Some(Reply::Activated(Ok(_))) => _ = machine.closed.remove(&disk),
                Some(Reply::Activated(Err(error))) => return machine.fail(&error.to_string()),
                _ => {}
            }
        }
        if machine.closed.is_empty() {
            self.begin_to_run(key);
        }
    }

    /// Runs a guest after a boot, an incoming migration, or a rollback to the migration source.
    fn begin_to_run(&mut self, key: Key) {
        let number = self.fresh() * PAGES;
        let Some(machine) = self.machines.get_mut(&key) else { return };
        match &mut machine.part {
            Some(MigrationRole::Source(part)) => {
                let id = part.migration;
                self.tell_source(id, SourceEvent::Reclaimed);
            }
            Some(MigrationRole::Target(part)) => {
                let id = part.migration;
                part.stage = Stage::Resumed;
                machine.state = Some(ProcessState::Running);
                self.tell_target(id, TargetEvent::Resumed(ResumedParts::default()));
            }
            None => {
                self.boots += 1;
                machine.memory.boot(number);
                machine.state = Some(ProcessState::Running);
            }
        }
    }

    fn prepare(&mut self, host: HostId, id: MigrationId) {
        let Some(migration) = self.state.migrations.get(&id) else { return };
        let Some(key) = key_of(migration.target_key()) else { return };
        let vm = migration.vm;
        let disks = self.disks_of(vm);
        let deadline_ns = self.hosts[&host].lease.deadline_ns();
        self.machines.entry(key).or_insert_with(|| Machine {
            part: Some(MigrationRole::target(id, vm)),
            ..Machine::new(host, disks, ProcessState::Incoming, deadline_ns)
        });
        let endpoint = TargetEndpoint { address: "10.0.0.9:9".to_owned(), fingerprint: FINGERPRINT };
        let prepared = MigrationCommand::MigrationPrepared { migration: id, endpoint };
        let _ = self.apply(&host.to_string(), prepared.into());
    }

    /// Waits until the guest of a VM can write to `disk`. Returns `false` on timeout.
    pub(crate) fn guest_runs(&mut self, vm: VmId, disk: VolumeId) -> bool {
        // A VM starts only when all its disks are available, so if one of them is stuck, wait for that disk instead of
        // `disk`.
        let stuck = self.disks_of(vm).into_iter().find(|other| self.is_stuck(*other));
        self.wait_for_volume(stuck.unwrap_or(disk), |world| {
            let known = world.state.vms.get(&vm);
            let machine = known.and_then(|known| world.machines.get(&(vm, known.process_epoch())));
            machine.is_some_and(|machine| machine.runs(world.now_ns()) && world.processes.contains_key(&disk))
        })
    }

    /// If volume `id` belongs to a VM that can't run because some disk is unavailable, stops that VM and verifies the
    /// volume. Returns whether it was verified.
    pub(crate) fn check_without_vm(&mut self, id: VolumeId) -> Result<bool, String> {
        let is_missing = |disk: &VolumeId| {
            let volume = self.state.volumes.get(disk);
            self.may_be_damaged(*disk) || volume.is_some_and(|it| self.state.why_unavailable(it).is_some())
        };
        let Some(vm) = self.user_of(id).filter(|vm| self.disks_of(*vm).iter().any(is_missing)) else {
            return Ok(false);
        };
        Ok(self.has_stopped(vm) && self.check(id)?)
    }

    /// Returns the hosts of all running guests.
    #[must_use]
    pub fn hosts_of_vms(&self) -> Vec<HostId> {
        let now_ns = self.now_ns();
        self.machines.values().filter(|machine| machine.runs(now_ns)).map(|machine| machine.host).collect()
    }

    /// Returns the total number of guest boots.
    #[must_use]
    pub fn boots(&self) -> usize {
        self.boots
    }

    /// Returns the VM that has a volume open or is about to open it.
    pub(crate) fn user_of(&self, volume: VolumeId) -> Option<VmId> {
        let vm = self.state.vms.get(&self.state.volumes.get(&volume)?.attached_to?)?;
        (vm.placement.is_some() || vm.desired != Desired::Stopped).then_some(vm.id)
    }

    /// Starts the VM that `disk` is attached to. If there is none, first creates a VM with `disk` and the optional
    /// second disk.
    pub(crate) fn start_vm(&mut self, disk: VolumeId, other: Option<VolumeId>) {
        let known = self.state.volumes.get(&disk).and_then(|volume| volume.attached_to);
        if known.is_none() && self.state.vms.len() >= VMS_MAX {
            return;
        }
        let disks = match known {
            Some(vm) => self.disks_of(vm),
            None => [disk].into_iter().chain(other).collect(),
        };
        disks.iter().for_each(|disk| self.close_volume(*disk));
        let vm = known.or_else(|| {
            let disks = disks.into_iter().map(Into::into).collect();
            let spec = VmSpec { vcpus: 1, memory: ByteCount(1 << 30), disks, ..VmSpec::default() };
            let name = format!("vm{}", self.fresh());
            match self.ask_pool(VmCommand::CreateVm(Box::new(CreateVm { name, spec }))) {
                Some(Outcome::Vm(vm)) => Some(vm),
                _ => None,
            }
        });
        if let Some(vm) = vm {
            self.ask_pool(VmCommand::start(vm, None));
        }
    }

    /// Stops a running VM, or deletes a stopped VM and keeps its disks.
    pub(crate) fn stop_vm(&mut self, vm: VmId, mode: StopMode) {
        if self.ask_pool(VmCommand::DeleteVm { vm }).is_none()
            && self.ask_pool(VmCommand::stop(vm, mode)).is_some()
        {
            self.wait_for(|world| world.state.vms.get(&vm).is_none_or(|vm| vm.placement.is_none()));
        }
    }

    pub(crate) fn migrate_vm(&mut self, vm: VmId) {
        let policy = *self.random.pick(&[MigrationPolicy::Default, MigrationPolicy::MustFinish]);
        let downtime_ms = *self.random.pick(&DOWNTIMES_MS);
        self.request_migration(vm, policy, downtime_ms);
    }

    /// Starts a post-copy migration of a VM.
    pub(crate) fn migrate_vm_post_copy(&mut self, vm: VmId) {
        self.request_migration(vm, MigrationPolicy::PostCopy, POST_COPY_DOWNTIME_MS);
    }

    fn request_migration(&mut self, vm: VmId, policy: MigrationPolicy, downtime_ms: u32) {
        let (target, options) = (None, MigrationOptions { policy, downtime_ms, ..Default::default() });
        self.ask_pool(MigrationCommand::StartMigration { vm, target, options });
    }

    /// Kills the process of a VM.
    pub(crate) fn kill_vm(&mut self, vm: VmId) {
        let Some(key) = self.state.vms.get(&vm).map(|known| (vm, known.process_epoch())) else { return };
        self.end_machine(key);
        if let Some(machine) = self.machines.get_mut(&key) {
            machine.die();
        }
    }

    /// Starts all VMs without a placement, such as those that the pool gave up on because their disks were unavailable
    /// for too long.
    pub(crate) fn start_all_vms(&mut self) {
        let idle = |vm: &&Vm| vm.placement.is_none();
        let disks = self.state.vms.values().filter(idle).filter_map(|vm| vm.spec.volumes().next());
        disks.collect::<Vec<_>>().into_iter().for_each(|disk| self.start_vm(disk, None));
    }
}
