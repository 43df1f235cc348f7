//! Creates the VM or volume of a restore in one entry, and discards temporary VMs.

use super::{free_name, jobs::ended, replace::note_new_macs, require};
use crate::replay::OldRule;
use crate::{
    apply::{Change, check_name, check_object_limit, find_mut},
    command::{CreateVm, ImportedDisk, RestoreDetails, RestoredVm, SavedTemplate, TransferEnd},
    entry::Seed,
    features::Feature,
    limits::VMS_MAX,
    rejection::{BackupRejection, ObjectKind, Rejection, VmRejection},
    state::{
        BackupJob, BackupSource, BackupWork, Desired, DiskProvisioning, EventKind, HaPolicy, JobAttempt,
        Metadata, NewTemplate, NicSpec, PoolState, Product, Provisioning, Replacement, RestoreOptions,
        StopMode, TaskKind, VmSpec,
    },
};
use std::net::Ipv4Addr;
use types::{ByteCount, TaskId, VmId, VolumeId, backup::BackupContent};

fn restored_kind(content: BackupContent, options: &RestoreOptions) -> ObjectKind {
    match (content, &options.folder) {
        (BackupContent::Vm, None) => ObjectKind::Vm,
        (BackupContent::Template, None) => ObjectKind::Template,
        _ => ObjectKind::Volume,
    }
}

impl PoolState {
    /// Checks a restore before any data is copied. An empty name stands for a test restore.
    ///
    /// # Errors
    /// Returns the rejection that the restore would meet.
    pub fn check_restore(
        &self,
        content: BackupContent,
        options: &RestoreOptions,
        vm: Option<&RestoredVm>,
        sizes: &[ByteCount],
    ) -> Result<(), Rejection> {
        if !options.name.is_empty() {
            self.check_restored_name(content, options)?;
        }
        let (state, seed) = (&mut self.clone(), &Seed([0; 32]));
        let mut change = Change {
            state,
            index: self.revision + 1,
            time_ms: 0,
            seed,
            principal: "",
            request_id: "",
            ordinal: 0,
        };
        let mut disks = Vec::new();
        for size in sizes {
            change.create_volume(
                &change.state.new_disk_name("restored", disks.len()),
                *size,
                options.replicas,
            )?;
            disks.push(VolumeId(change.index));
            change.index += 1;
        }
        let Some(vm) = vm else { return Ok(()) };
        check_object_limit(ObjectKind::Vm, self.vms.len(), VMS_MAX)?;
        change.store_seed_texts(&vm.seed_texts)?;
        change.free_addresses_of_lost(options)?;
        let mut spec = self.restored_spec(vm, &disks);
        change.restore_network_settings(&options.name, &mut spec, vm)?;
        change.checked_spec(VmId(change.index), &spec).map(drop)
    }

    /// Checks that a restore's name is free, also among the restores in progress.
    pub(super) fn check_new_restore(
        &self,
        content: BackupContent,
        options: &RestoreOptions,
    ) -> Result<(), Rejection> {
        let kind = restored_kind(content, options);
        self.check_restored_name(content, options)?;
        let collides = |job: &&BackupJob| match &job.work {
            BackupWork::Restore { options: other, .. } => {
                other.name == options.name
                    && (!options.discard_lost
                        || self
                            .backup_repository(&job.repository)
                            .is_ok_and(|it| restored_kind(it.content, other) == kind))
            }
            _ => false,
        };
        let Some(job) = self.backup_jobs.values().find(collides) else { return Ok(()) };
        Err(BackupRejection::Busy { object: format!("{kind} {}", options.name), task: job.task }.into())
    }

    fn check_restored_name(&self, content: BackupContent, options: &RestoreOptions) -> Result<(), Rejection> {
        let kind = restored_kind(content, options);
        if kind == ObjectKind::Template {
            let others = self.templates.values().filter(|it| !self.is_lost(BackupSource::Template(it.id)));
            return check_name(kind, &options.name, others.map(|it| it.name.as_str()));
        }
        if kind == ObjectKind::Volume {
            options.replace_volume.map_or(Ok(()), |old| self.check_replaceable(old))?;
            let others = self.volumes.values().filter(|it| Some(it.id) != options.replace_volume);
            check_name(kind, &options.name, others.map(|volume| volume.name.as_str()))?;
            return require(
                options.replace.is_none(),
                &format!("volume {}", options.name),
                "it can't replace a VM",
            );
        }
        if let Some(old) = options.replace.and_then(|old| self.vms.get(&old)) {
            self.check_not_provisional(old.id)?;
            if old.is_suspended() && !self.replaces_lost(options) {
                return Err(VmRejection::Suspended { vm: old.name.clone() }.into());
            }
        }
        if self.vms.values().any(|vm| vm.name == options.name && Some(vm.id) != options.replace) {
            return Err(BackupRejection::VmExists { vm: options.name.clone() }.into());
        }
        check_name(kind, &options.name, self.pending_vm_names())
    }

    /// Checks that a VM does not belong to a test restore, or to an unfinished restore or import.
    pub(crate) fn check_not_provisional(&self, vm: VmId) -> Result<(), Rejection> {
        self.check_not_importing(vm)?;
        let Some(&task) = self.temporary_vms.get(&vm) else { return Ok(()) };
        Err(BackupRejection::Busy { object: format!("vm {}", self.vm(vm)?.name), task }.into())
    }

    /// Returns the temporary VMs whose attempts have ended.
    pub(crate) fn vms_to_discard(&self) -> impl Iterator<Item = VmId> {
        let needed = |task| self.backup_jobs.get(task).and_then(BackupJob::temporary_vm);
        self.temporary_vms.iter().filter(move |(vm, task)| needed(*task) != Some(**vm)).map(|(vm, _)| *vm)
    }

    pub(super) fn is_vm_name_free(&self, name: &str) -> bool {
        self.vms.values().map(|vm| vm.name.as_str()).chain(self.pending_vm_names()).all(|other| other != name)
    }

    /// Returns `NAME-SUFFIX`, with a number if that is taken.
    #[must_use]
    pub fn free_vm_name(&self, name: &str, suffix: &str) -> String {
        free_name(name, suffix, |name| self.is_vm_name_free(name))
    }

    fn restored_spec(&self, vm: &RestoredVm, disks: &[VolumeId]) -> VmSpec {
        let mut spec = vm.spec.clone();
        spec.disks = disks.iter().copied().map(Into::into).collect();
        spec.cluster = spec.cluster.filter(|cluster| self.clusters.contains(cluster));
        // The log indexes of another pool may be ahead of this pool's.
        for record in spec.seed.iter_mut().flat_map(|seed| &mut seed.replaced_keys) {
            record.replaced = record.replaced.min(self.revision);
        }
        if let Some(pc) = &mut spec.pc {
            pc.disk_models = disks.iter().copied().zip(vm.disk_models.iter().copied()).collect();
            pc.firmware_volume = vm.firmware.map(|firmware| firmware.volume);
            if self.vms.values().filter_map(|vm| vm.spec.pc.as_ref()).any(|other| other.uuid == pc.uuid) {
                pc.clear_identity();
            }
        }
        spec
    }

    /// Returns whether the pool may assign an address on a NIC's network.
    #[must_use]
    pub fn is_address_free(&self, nic: &NicSpec, ip: Ipv4Addr) -> bool {
        let Some(network) = self.networks.get(&nic.network) else { return false };
        network.addressing.as_ref().is_some_and(|addressing| {
            self.free_addresses(network, addressing, self.allocated_addresses(network.id)).has(ip)
        })
    }
}

impl Change<'_> {
    pub(super) fn backup_restored(
        &mut self,
        attempt: JobAttempt,
        disks: &[ImportedDisk],
        vm: Option<&RestoredVm>,
        details: &RestoreDetails,
    ) -> Result<(), Rejection> {
        let job = self.running_job(attempt)?;
        for disk in disks.iter().chain(vm.and_then(|vm| vm.firmware.as_ref())) {
            self.end_transfer_session_by_key(disk.volume, disk.key, &TransferEnd::Done)?;
        }
        let disks: Vec<VolumeId> = disks.iter().map(|disk| disk.volume).collect();
        details.notes.iter().for_each(|note| self.note_in_task(job.task, note));
        match (&job.work, vm, &details.template) {
            (BackupWork::Restore { options, .. }, None, _) => self.finish_volume(&job, options, details),
            (BackupWork::Restore { options, .. }, Some(vm), Some(template)) => {
                self.provision_restored(&job, &options.name, (&vm.spec, template), &disks)
            }
            (BackupWork::Restore { options, .. }, Some(vm), None) => {
                let macs: Vec<_> = vm.spec.nics.iter().map(|nic| nic.mac).collect();
                let volumes = if options.is_original { details.volumes.clone() } else { Vec::new() };
                let Some(old) = options.replace else {
                    let new = self.create_restored(job.task, options.name.clone(), vm, &disks)?;
                    note_new_macs(self.vm_mut(new)?, &macs);
                    self.label_as_copies(job.task, details)?;
                    self.return_volumes(job.task, &volumes, None)?;
                    if options.is_original {
                        self.rejoin(BackupSource::Vm(new), &job.repository.path)?;
                        self.rejoin_plan(&job, BackupSource::Vm(new), details.plan)?;
                    }
                    return self.complete_job(&job);
                };
                self.free_addresses_of_lost(options)?;
                let new = self.create_restored(
                    job.task,
                    self.state.free_vm_name(&options.name, "restored"),
                    vm,
                    &disks,
                )?;
                if self.state.has_feature(Feature::AttributedEvents) {
                    self.state.events.edit_revision(self.index, |event| {
                        if event.kind == EventKind::VmCreated {
                            event.object = format!("vm {}", options.name);
                            event.message =
                                "is restored from its backup, and takes over once it has stopped".to_owned();
                        }
                    });
                }
                self.label_as_copies(job.task, details)?;
                self.state.temporary_vms.insert(new, job.task);
                self.job_mut(job.task)?.replacement =
                    Some(Replacement { old, new, name: options.name.clone(), macs, volumes });
                self.set_job_host(job.task, None)
            }
            (BackupWork::Test { .. }, Some(vm), _) if job.test_vm.is_none() => {
                let mut vm = vm.clone();
                (vm.spec.ha, vm.spec.nics) = (HaPolicy::None, Vec::new());
                (vm.spec.firewall, vm.rule_sets, vm.peer_sets) = Default::default();
                let new = self.create_restored(
                    job.task,
                    self.state.free_vm_name("backup-test", &job.task.0.to_string()),
                    &vm,
                    &disks,
                )?;
                self.label_as_copies(job.task, details)?;
                if !self.state.replays(OldRule::PartialRestores) {
                    let task = self.state.task(job.task)?;
                    let description = format!(
                        "Test restore of {}; the pool deletes it when {} ends.",
                        task.object, task.id
                    );
                    self.vm_mut(new)?.metadata = Metadata { description, ..task.metadata.clone() };
                }
                self.start_vm(new, None)?;
                self.state.temporary_vms.insert(new, job.task);
                self.job_mut(job.task)?.test_vm = Some(new);
                Ok(())
            }
            _ => Err(ended(attempt)),
        }
    }

    /// Lets the task of a restore continue as the creation of a template.
    fn provision_restored(
        &mut self,
        job: &BackupJob,
        name: &str,
        (spec, saved): (&VmSpec, &SavedTemplate),
        disks: &[VolumeId],
    ) -> Result<(), Rejection> {
        let present = self.state.templates.values().find(|it| it.name == name).map(|it| it.id);
        if let Some(id) = present {
            require(
                self.state.is_lost(BackupSource::Template(id)),
                &format!("template {name}"),
                "it was created during the restore",
            )?;
            self.delete_template(id, None)?;
        }
        let SavedTemplate { number, user, source } = saved.clone();
        let template = self.checked_template(&NewTemplate {
            name: name.to_owned(),
            user,
            spec: spec.clone(),
            source,
            automatic: false,
        })?;
        for disk in disks {
            self.state.template_disks.insert(*disk, name.to_owned());
        }
        let disks = disks
            .iter()
            .map(|disk| DiskProvisioning { volume: Some(*disk), ..DiskProvisioning::default() })
            .collect();
        let product = Product::Template(Box::new(template));
        self.set_job_host(job.task, None)?;
        self.state.backup_jobs.remove(&job.task);
        self.state
            .provisionings
            .insert(job.task, Provisioning { task: job.task, product, disks, version: Some(number) });
        let task = find_mut(&mut self.state.tasks, &job.task, ObjectKind::Task)?;
        (task.kind, task.object) = (TaskKind::TemplateCreate, format!("template {name}"));
        Ok(())
    }

    /// Creates a VM with the addresses of its backup, as far as they are free.
    fn create_restored(
        &mut self,
        task: TaskId,
        name: String,
        vm: &RestoredVm,
        disks: &[VolumeId],
    ) -> Result<VmId, Rejection> {
        let (id, mut spec) = (VmId(self.index), self.state.restored_spec(vm, disks));
        let selected = self.restore_network_settings(&name, &mut spec, vm)?;
        let kept: Vec<_> =
            spec.nics.iter().map(|nic| nic.ip.filter(|ip| self.state.is_address_free(nic, *ip))).collect();
        self.store_seed_texts(&vm.seed_texts)?;
        self.mark_own_disks(spec.volumes())?;
        self.mark_empty(&vm.empty_volumes);
        self.create_vm(&CreateVm { name, spec })?;
        self.prune_seed_texts();
        // The VM gets the labels of its task at the end of this entry.
        let labels = self.state.task(task)?.metadata.labels.clone();
        self.attach_unselected(id, &labels, selected)?;
        self.vm_mut(id)?.libtpms = vm.libtpms;
        let spec = &mut self.vm_mut(id)?.spec;
        let mut nics = spec.nics.clone();
        for (position, ip) in kept.into_iter().enumerate().filter(|(_, ip)| ip.is_some()) {
            // Another NIC of the VM may just have been given this address.
            let NicSpec { network, ip: given, .. } = nics[position];
            nics.iter_mut()
                .filter(|nic| (nic.network, nic.ip) == (network, ip))
                .for_each(|nic| nic.ip = given);
            nics[position].ip = ip;
        }
        // A NIC keeps its PCI slot, and with it its name in the guest, even if it has a new MAC address.
        if let (Some(bus), Some(saved)) = (&mut spec.pci, &vm.spec.pci) {
            let slots = nics
                .iter()
                .zip(&vm.spec.nics)
                .filter_map(|(new, old)| Some((new.mac?, *saved.nics.get(&old.mac?)?)));
            bus.nics = slots.collect();
            *bus = bus.with(disks.iter().copied(), nics.iter().filter_map(|nic| nic.mac), None);
        }
        spec.nics = nics;
        Ok(id)
    }

    pub(super) fn discard_vm(&mut self, id: VmId) -> Result<(), Rejection> {
        let vm = self.state.vm(id)?;
        let is_stopping =
            vm.placement.is_some() && (vm.desired, vm.stop_mode) == (Desired::Stopped, StopMode::Force);
        if is_stopping || self.state.vms_to_discard().all(|other| other != id) {
            return Err(BackupRejection::NotDue.into());
        }
        let has_machine = vm.placement.is_some() || vm.is_suspended();
        if has_machine { self.stop_vm(id, StopMode::Force) } else { self.delete_vm_with_disks(id) }.map(drop)
    }
}
