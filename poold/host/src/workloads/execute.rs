//! Executes the actions of `pool_state::reconcile`.
//!
//! Each step reads the newest applied state, which may have changed since the decision. An outdated step is either
//! refused by the process or planned again in the next pass.

use super::{
    attach::{attachments, disks_of, machine_config, nics_of},
    container,
    error::ActionError,
    files::{ImageFiles, remove_ejected},
    observe,
};
use crate::health::storage_link::unreachable_volume;
use crate::{
    images::ImageStore,
    lease::LeaseClient,
    network::Networks,
    supervisor::{
        CachedMemory, Inherited, Machine, MachineError, MemoryCache, ProcessKey, StopMode, Subject,
        Supervisor, kept_budget, qemu_ability::QemuPrograms, raise_oom_score,
    },
};
use pool_state::state::StartCause;
use pool_state::{
    Command, PoolState,
    limits::STOP_TIMEOUT_S_DEFAULT,
    reconcile::{
        DestroyReason, DevicesDigest, HostAction, ObservedProcess, ObservedScrub, VolumesDigest, start_failed,
    },
    state::Vm,
    workload::{Workload, WorkloadKind},
};
use poold_core::context::NodeContext;
use proto::{
    VolumeId,
    v1::{self, MachineConfig, MachineStatus},
};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Executes reconciler actions, and holds the components that they need.
pub struct Executor {
    pub(super) context: NodeContext,
    pub(super) supervisor: Supervisor,
    pub(super) images: ImageStore,
    pub(super) lease: LeaseClient,
    networks: Networks,
    /// Digest of the volume attachments last sent to each process.
    digests: Mutex<BTreeMap<ProcessKey, VolumesDigest>>,
    /// Digest of the device list last sent to each process.
    devices: Mutex<BTreeMap<ProcessKey, DevicesDigest>>,
    /// Cached memory of VMs that have migrated away.
    pub(super) memory_cache: MemoryCache,
}

impl Executor {
    pub fn new(
        context: NodeContext,
        supervisor: Supervisor,
        images: ImageStore,
        lease: LeaseClient,
        networks: Networks,
    ) -> Self {
        let (digests, devices, kept) = (Mutex::default(), Mutex::default(), MemoryCache::default());
        Self { context, supervisor, images, lease, networks, digests, devices, memory_cache: kept }
    }

    /// Returns this host's node context.
    pub fn context(&self) -> &NodeContext {
        &self.context
    }

    /// Returns the supervisor of this host's processes.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Returns the running and exited processes as input for the reconciler.
    pub fn observe(&self) -> Vec<ObservedProcess> {
        let processes = self.supervisor.processes();
        let mut digests = self.digests();
        digests.retain(|key, _| processes.iter().any(|process| process.key == *key));
        let mut devices = self.devices();
        devices.retain(|key, _| processes.iter().any(|process| process.key == *key));
        let own = self.context.address.ip();
        let present = processes.iter().map(|process| ObservedProcess {
            devices: devices.get(&process.key).copied(),
            ..observe::present(process, digests.get(&process.key).copied(), own)
        });
        let gone = self.supervisor.gone_processes().into_iter().map(|(key, end)| observe::gone(key, &end));
        present.chain(gone).collect()
    }

    /// Returns the scrub status of all processes as input for the reconciler.
    pub fn observe_scrubs(&self) -> Vec<ObservedScrub> {
        let statuses = self.supervisor.processes().into_iter().filter_map(|process| process.status);
        statuses.flat_map(|status| status.volumes).filter_map(|volume| observe::scrub(&volume)).collect()
    }

    /// Executes one action that the reconciler has planned for this host.
    ///
    /// # Errors
    /// See [`ActionError`]. The next reconciler pass plans the work again.
    pub async fn execute(&self, action: &HostAction) -> Result<(), ActionError> {
        let state = self.context.consensus.local();
        match action {
            HostAction::Start { process } => self.start(*process).await,
            HostAction::Stop { process, mode } => {
                let vm = state.workload(process.subject).and_then(|workload| workload.vm());
                let seconds = vm.map_or(STOP_TIMEOUT_S_DEFAULT, Vm::stop_timeout_s);
                self.before_stop(*process, *mode).await;
                self.supervisor.stop_within(*process, *mode, Duration::from_secs(seconds.into())).await;
                Ok(())
            }
            HostAction::Destroy { process, reason } => {
                self.destroy(*process, *reason).await;
                Ok(())
            }
            HostAction::Pause { process } => {
                self.record_status(*process, self.machine(*process)?.pause().await)
            }
            HostAction::Resume { process } => {
                self.record_status(*process, self.machine(*process)?.resume().await)
            }
            HostAction::UpdateVolumes { process, .. } => self.update_volumes(&state, *process).await,
            HostAction::SetDevices { process, .. } => self.set_devices(&state, *process).await,
            HostAction::PrepareIncoming { migration } => {
                self.prepare_incoming(&state, state.migration(*migration)?).await
            }
            HostAction::StartOutgoing { migration } => {
                self.start_outgoing(&state, state.migration(*migration)?).await
            }
            HostAction::ProposeCommit { migration, last_sequences } => {
                self.propose_commit(state.migration(*migration)?, last_sequences).await
            }
            HostAction::ReportCommitted { migration } => {
                self.tell_committed(state.migration(*migration)?).await
            }
            HostAction::ResumeAfterAbort { migration } => {
                self.tell_aborted(state.migration(*migration)?).await
            }
            HostAction::WithdrawMigration { process, migration } => {
                self.record_status(*process, self.machine(*process)?.withdraw_migration(*migration).await)
            }
            HostAction::TakeBack { migration } => self.take_back(&state, state.migration(*migration)?).await,
            HostAction::ActivateIncoming { migration } => {
                self.activate_incoming(&state, state.migration(*migration)?).await
            }
            HostAction::Work { volume, epoch, work } => self.work(&state, (*volume, *epoch), *work).await,
            HostAction::SaveMemory { process } => self.save_memory(&state, *process).await,
            HostAction::EndSave { process } => {
                self.record_status(*process, self.machine(*process)?.end_save().await)
            }
            HostAction::UseMemory { process } => {
                self.record_status(*process, self.machine(*process)?.use_memory().await)
            }
            HostAction::SnapshotVm { process, snapshot } => {
                self.snapshot_vm(&state, *process, *snapshot).await
            }
            HostAction::CopySnapshot { volume, epoch, transfer_session } => {
                self.copy_snapshot((*volume, *epoch), *transfer_session).await
            }
            HostAction::Scrub { volume, epoch, scrub } => {
                self.scrub(&state, (*volume, *epoch), Some(scrub)).await
            }
            HostAction::EndScrub { volume, epoch } => self.scrub(&state, (*volume, *epoch), None).await,
            HostAction::Report(command) => self.report(command).await,
        }
    }

    /// Starts a VM or volume process. If it can't be started at this epoch, reports that to the pool.
    async fn start(&self, key: ProcessKey) -> Result<(), ActionError> {
        let started = self.begin(key).await;
        let Some((failure, problem)) =
            started.as_ref().err().and_then(|error| Some((error.start_failure()?, error.to_string())))
        else {
            // A process that failed to start reports that in its status, which the next reconciler pass acts on.
            self.supervisor.poke(key);
            return started;
        };
        let state = self.context.consensus.local();
        // If the pool has moved on to another epoch, there is nothing to report.
        let Some(workload) = state.workload(key.subject).filter(|it| it.process == key) else {
            return started;
        };
        let failed = match workload.vm().and_then(|vm| relocate_for_network(&state, vm, &started)) {
            Some(way) => way.ok_or_else(|| ActionError::NotHere { key, problem })?,
            None => start_failed(&workload, failure, problem),
        };
        self.context.try_report(failed).await?;
        started
    }

    async fn begin(&self, key: ProcessKey) -> Result<(), ActionError> {
        // Confirm with a linearizable read that the process may run on this host. Once spawned, it accepts its first
        // lease unconditionally.
        let state = self.context.consensus.read_linearizable().await?;
        if !state.may_run(self.context.host, key) {
            return Err(ActionError::NotPlaced { key });
        }
        let workload = state.workload(key.subject).ok_or(ActionError::NotPlaced { key })?;
        check_available(&state, &workload.volumes())?;
        if let Some(vm) = workload.vm().filter(|vm| state.is_cut_off(vm, self.context.host)) {
            let problem = state.why_stranded(vm).unwrap_or_default();
            let relocation = state.relocate_stranded(vm).ok_or(ActionError::NotHere { key, problem })?;
            return Ok(self.context.try_report(relocation).await?);
        }
        self.check_reachable(&state, &workload).await?;
        let files = match workload.vm() {
            Some(vm) if vm.memory_to_load().is_some() => {
                ImageFiles::for_restore(&self.images, &state, vm.running_spec()).await?
            }
            Some(vm) => ImageFiles::for_boot(&self.images, &state, vm.running_spec()).await?,
            None => ImageFiles::default(),
        };
        let machine = self.spawn(&state, &workload, key, None).await?;
        // Check whether other machines use the VM's IP addresses. This needs the bridges, which `spawn` has set up.
        let state = self.networks.settle_addresses(state.clone(), key).await?;
        let workload = state.workload(key.subject).ok_or(ActionError::NotPlaced { key })?;
        self.configure(&state, &workload, key, &machine, files).await?;
        self.lease.pass_on(&self.context, &self.supervisor, key).await;
        self.record_status(key, machine.start().await)
    }

    /// Checks that this host reaches enough replicas of the workload's volumes to activate them.
    pub(super) async fn check_reachable(
        &self,
        state: &PoolState,
        workload: &Workload<'_>,
    ) -> Result<(), ActionError> {
        let Some(volume) = unreachable_volume(state, self.context.host, &workload.volumes()).await else {
            return Ok(());
        };
        let problem = format!("host {} can't reach its replicas", state.host_name(self.context.host));
        Err(ActionError::Unavailable { volume, problem })
    }

    /// Spawns the process, with a tap for each NIC and any cached memory of the VM.
    pub(super) async fn spawn(
        &self,
        state: &PoolState,
        workload: &Workload<'_>,
        key: ProcessKey,
        kept: Option<CachedMemory>,
    ) -> Result<Machine, ActionError> {
        let taps = match workload.kind {
            // Create taps only for a new VM process; an existing one already has them.
            WorkloadKind::Vm(vm) if self.supervisor.machine(key).is_none() => {
                self.networks.taps(state, vm, key).await?
            }
            WorkloadKind::Vm(_) | WorkloadKind::Volume(..) => Vec::new(),
        };
        let needs_qemu = matches!(workload.kind, WorkloadKind::Vm(vm) if vm.running_spec().pc.is_some());
        let qemu = needs_qemu.then(|| QemuPrograms::find(&self.context.qemu)).transpose()?;
        Ok(self.supervisor.spawn(key, Inherited { taps, kept, qemu }).await?)
    }

    /// Gives the process its images and its configuration, unless it is already configured.
    pub(super) async fn configure(
        &self,
        state: &PoolState,
        workload: &Workload<'_>,
        key: ProcessKey,
        machine: &Machine,
        files: ImageFiles,
    ) -> Result<(), ActionError> {
        let status = self.supervisor.process(key).and_then(|process| process.status);
        if status.is_some_and(|status| status.is_configured) {
            return Ok(());
        }
        let files = files.give(key, self.supervisor.directory(key)).await?;
        let mut config: MachineConfig =
            machine_config(&self.context, state, workload, key.epoch, &files, &self.networks.defaults());
        if let Some(vm) = workload.vm() {
            container::complete(state, vm, &files, &mut config);
            let kept =
                self.supervisor.take_reboot_state(key).filter(|_| vm.start_cause == StartCause::Restart);
            if let Some(pc) = &mut config.pc {
                pc.reboot_state = kept.unwrap_or_default();
            }
        }
        let is_container = config.container.is_some();
        self.record_status(key, machine.configure(config).await)?;
        if let Some(process) = self.supervisor.process(key).filter(|_| is_container) {
            raise_oom_score(key, process.pid);
        }
        self.remember(key, VolumesDigest::of(state, &workload.volumes()));
        Ok(())
    }

    async fn destroy(&self, key: ProcessKey, reason: DestroyReason) {
        tracing::info!(process = %key, ?reason, "destroying a process");
        self.cache_memory(key).await;
        self.supervisor.destroy(key, StopMode::Kill).await;
        let (supervisor, state) = (self.supervisor.clone(), self.context.consensus.local());
        // Ignore the join error: the blocking task is cancelled only when the daemon shuts down.
        let _ = tokio::task::spawn_blocking(move || {
            supervisor.trim_consoles(|vm| state.vms.contains(&vm));
        })
        .await;
    }

    /// Caches the memory of a VM that has migrated away. A failure does not prevent destroying the process.
    async fn cache_memory(&self, key: ProcessKey) {
        let Subject::Vm(vm) = key.subject else { return };
        let process = self.supervisor.process(key).zip(self.supervisor.machine(key));
        let Some((view, machine)) = process.filter(|(view, _)| view.responsive) else { return };
        let migration = view.status.as_ref().and_then(|status| status.migration.as_ref());
        let Some(migration) = migration.filter(|migration| migration.has_left()) else { return };
        if let Err(error) = self.memory_cache.keep(vm, &machine, view.pid, migration.id).await {
            tracing::debug!(process = %key, %error, "the VM's memory is not cached, so a return migration will transfer all of it");
        }
        self.trim_memory_cache(&self.context.consensus.local());
    }

    /// Evicts cached memory images of VMs that migrated away, if this host's own VMs need the space or the VM was
    /// deleted.
    pub fn trim_memory_cache(&self, state: &PoolState) {
        if self.memory_cache.is_empty() {
            return;
        }
        let host =
            state.hosts.get(&self.context.host).filter(|host| !state.low_memory_hosts.contains(&host.id));
        let budget =
            host.map(|host| kept_budget(host.vm_memory, state.free_memory(host))).unwrap_or_default();
        self.memory_cache.trim(budget, |vm| state.vms.contains(&vm));
    }

    async fn update_volumes(&self, state: &PoolState, key: ProcessKey) -> Result<(), ActionError> {
        let workload = state.served_by(self.context.host, key).ok_or(ActionError::NotPlaced { key })?;
        let volumes = attachments(state, &workload.volumes(), self.context.host);
        self.record_status(key, self.machine(key)?.update_volumes(volumes).await)?;
        self.remember(key, VolumesDigest::of(state, &workload.volumes()));
        Ok(())
    }

    async fn set_devices(&self, state: &PoolState, key: ProcessKey) -> Result<(), ActionError> {
        let workload = state.served_by(self.context.host, key).ok_or(ActionError::NotPlaced { key })?;
        let vm = workload.vm().ok_or(ActionError::NotPlaced { key })?;
        let present = self.supervisor.processes().into_iter().find(|process| process.key == key);
        let present =
            present.and_then(|process| process.status).map(|status| status.nic_macs).unwrap_or_default();
        for (nic, tap) in self.networks.hotplug_taps(state, vm, key, &present).await? {
            self.supervisor
                .hand_tap(key, nic, tap)
                .await
                .map_err(|source| ActionError::Tap { key, source })?;
        }
        let (disks, nics) =
            (disks_of(state, vm, self.context.host), nics_of(state, vm, &self.networks.defaults()));
        let (spec, directory) = (vm.running_spec(), self.supervisor.directory(key));
        let cdroms = ImageFiles::of_cdroms(&self.images, state, spec)?.give(key, directory.clone()).await?;
        let cdrom_paths = cdroms.cdrom_paths(spec);
        let request = v1::SetDevicesRequest { disks, nics, memory_bytes: vm.memory_now().0, cdrom_paths };
        self.record_status(key, self.machine(key)?.set_devices(request).await)?;
        if spec.pc.is_some()
            && let Err(error) = remove_ejected(&directory, spec).await
        {
            tracing::warn!(process = %key, %error, "an ejected CD keeps its disk space until the VM stops");
        }
        self.devices().insert(key, DevicesDigest::of(vm));
        Ok(())
    }

    fn devices(&self) -> MutexGuard<'_, BTreeMap<ProcessKey, DevicesDigest>> {
        // Ignore lock poisoning: the map is changed only by single insertions, so it stays consistent after a panic.
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the gRPC client for a VM or volume process, or an error if the process does not exist.
    pub(super) fn machine(&self, key: ProcessKey) -> Result<Machine, ActionError> {
        self.supervisor.machine(key).ok_or(ActionError::NoProcess { key })
    }

    /// Records the status that a process returned, so that the next reconciler pass sees the action's effect.
    pub(super) fn record_status(
        &self,
        key: ProcessKey,
        answer: Result<MachineStatus, MachineError>,
    ) -> Result<(), ActionError> {
        self.supervisor.record(key, answer?);
        Ok(())
    }

    /// Records the digest of the volume attachments that a process has accepted.
    pub(super) fn remember(&self, key: ProcessKey, digest: VolumesDigest) {
        self.digests().insert(key, digest);
    }

    fn digests(&self) -> MutexGuard<'_, BTreeMap<ProcessKey, VolumesDigest>> {
        // The map is only changed by single insertions, so it is consistent even if the lock is poisoned.
        self.digests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handles a VM start that failed because the pool state shows one of the VM's networks missing on this host. Returns
/// the command that places the VM elsewhere, `Some(None)` if the VM must wait, or `None` for any other result.
fn relocate_for_network(
    state: &PoolState,
    vm: &Vm,
    started: &Result<(), ActionError>,
) -> Option<Option<Command>> {
    let is_missing =
        matches!(started, Err(ActionError::Network(crate::network::NetworkError::NotReady { .. })));
    (is_missing && state.is_stranded(vm)).then(|| state.relocate_stranded(vm))
}

/// Checks that each volume has an available replica. Otherwise its process would wait, fail, and be restarted at one
/// epoch after another.
fn check_available(state: &PoolState, volumes: &[VolumeId]) -> Result<(), ActionError> {
    let mut volumes = volumes.iter().filter_map(|id| state.volumes.get(id));
    let missing = volumes.find_map(|volume| Some((volume.name.clone(), state.why_unavailable(volume)?)));
    missing.map_or(Ok(()), |(volume, problem)| Err(ActionError::Unavailable { volume, problem }))
}
