//! Provisions templates, and VMs from templates. Each Raft entry performs one step; the stored state is defined in
//! [`template`](crate::state::template::record).
//!
//! Provisioning is all or nothing: a rejected step aborts it, and the volumes and snapshots created for it are deleted.

use crate::{
    apply::{Applied, Change, check_object_limit, find_mut},
    command::CreateVm,
    limits::{CONTAINER_KEEP_MS, PLANNED_WORK_MS, TEMPLATE_VERSIONS_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection},
    spec::{DiskSpec, VmSpec},
    state::{
        AfterProvisioning, DiskProvisioning, EventKind, NewTemplate, NewVm, PoolState, Product, Provisioning,
        SnapshotState, TaskKind, TaskState, Template, TemplateVersion, template_volume_name,
    },
};
use types::{ByteCount, SnapshotId, TaskId, TemplateId, VolumeId};

/// Name of the snapshot on a template's disk.
const TEMPLATE_SNAPSHOT_NAME: &str = "template";

/// The next provisioning step for one disk.
enum DiskStep {
    /// Take a snapshot of the source VM's disk.
    SnapshotSource(VolumeId),
    /// Clone the source snapshot into a new volume.
    Clone(SnapshotId),
    /// Create an empty volume of this size.
    Create(ByteCount),
    /// Snapshot the cloned volume to create the template's disk.
    SnapshotClone(VolumeId),
    /// Wait for the volume's owner to finish a snapshot or clone.
    Wait,
    /// This disk is fully provisioned, so no step is left.
    Done,
    /// Abort the provisioning with this reason.
    Abort(&'static str),
}

/// The next step of the task that provisions a template, or a VM from a template.
enum Step {
    /// Advance the provisioning of one disk, identified by its index, by the given `DiskStep`.
    Disk(usize, DiskStep),
    /// All disks are ready: create the template or VM from them.
    Finish,
    /// Wait for a volume's owner to finish a snapshot or clone.
    Wait,
    /// Abort the provisioning with this reason.
    Abort(&'static str),
}

impl PoolState {
    fn next_disk_step(&self, disk: &DiskProvisioning, product: &Product) -> DiskStep {
        let state = |id: SnapshotId| self.snapshots.get(&id).map(|snapshot| snapshot.state);
        let Some(volume) = disk.volume else {
            return match (disk.origin, disk.source) {
                (Some(origin), _) => match state(origin) {
                    Some(SnapshotState::Ready { .. }) => DiskStep::Clone(origin),
                    Some(SnapshotState::Taking { .. }) => DiskStep::Wait,
                    _ => DiskStep::Abort("a snapshot of a disk could not be taken"),
                },
                (None, Some(source)) => DiskStep::SnapshotSource(source),
                (None, None) => disk.empty.map_or(DiskStep::Abort("a disk has no content"), DiskStep::Create),
            };
        };
        match self.volumes.get(&volume) {
            None => return DiskStep::Abort("a disk could not be made"),
            Some(volume) if volume.rewriting.is_some() || volume.is_being_filled() => return DiskStep::Wait,
            Some(_) => {}
        }
        match (product, disk.kept) {
            (Product::Vm(_) | Product::Update(_), _) => DiskStep::Done,
            (Product::Template(_) | Product::Copy(_), None) => DiskStep::SnapshotClone(volume),
            (Product::Template(_) | Product::Copy(_), Some(kept)) => match state(kept) {
                Some(SnapshotState::Ready { .. }) => DiskStep::Done,
                Some(SnapshotState::Taking { .. }) => DiskStep::Wait,
                _ => DiskStep::Abort("a snapshot of the template could not be taken"),
            },
        }
    }

    fn next_provisioning_step(&self, provisioning: &Provisioning) -> Step {
        if let Product::Copy(copy) = &provisioning.product
            && !self.is_copy_wanted(copy)
        {
            return Step::Abort("the template was deleted");
        }
        let mut waits =
            matches!(&provisioning.product, Product::Update(update) if self.delays_update(update.vm));
        for (position, disk) in provisioning.disks.iter().enumerate() {
            match self.next_disk_step(disk, &provisioning.product) {
                DiskStep::Done => {}
                DiskStep::Wait => waits = true,
                DiskStep::Abort(problem) => return Step::Abort(problem),
                DiskStep::SnapshotSource(source)
                    if !self.source_is_quiescent(source, provisioning.disks.len()) =>
                {
                    return Step::Abort("the VM resumed before all its disks were snapshotted");
                }
                step => return Step::Disk(position, step),
            }
        }
        if waits { Step::Wait } else { Step::Finish }
    }

    fn provisioned_disk_name(&self, provisioning: &Provisioning, position: usize) -> String {
        if let Some(name) = provisioning.chosen_name(position) {
            return name.clone();
        }
        match &provisioning.product {
            Product::Update(update) if provisioning.disks[position].empty.is_some() => self.new_disk_name(
                &update.name,
                position + update.to.mounts.len() + usize::from(update.root.is_some()),
            ),
            Product::Update(update) => self.new_disk_name(&update.name, 0),
            Product::Vm(vm) if provisioning.disks[position].empty.is_some() => {
                self.new_disk_name(&vm.name, position + vm.spec.disks.len())
            }
            Product::Vm(vm) => self.new_disk_name(&vm.name, position),
            Product::Template(template) => template_disk(&template.name, provisioning.task, position),
            Product::Copy(copy) => template_disk(&copy.name, provisioning.task, position),
        }
    }

    /// Returns whether separate snapshots of a source VM's disks are mutually consistent. `disk` is one of those disks.
    fn source_is_quiescent(&self, disk: VolumeId, disks: usize) -> bool {
        let vm = self.volumes.get(&disk).and_then(|volume| self.vms.get(&volume.attached_to?));
        disks < 2 || vm.is_none_or(|vm| self.disks_are_quiescent(vm.id, &vm.spec))
    }
}

impl Change<'_> {
    /// Creates the task that provisions a template, a template copy or a VM. The leader then drives it step by step.
    pub(crate) fn begin_provisioning(
        &mut self,
        kind: TaskKind,
        product: Product,
        disks: Vec<DiskProvisioning>,
    ) -> TaskId {
        let object = match &product {
            Product::Template(template) => format!("template {}", template.name),
            Product::Vm(vm) => format!("vm {}", vm.name),
            Product::Update(update) => format!("vm {}", update.name),
            Product::Copy(copy) => format!("template {}", copy.name),
        };
        // Size the task's deadline as three waits for a volume owner per disk, plus one VM start.
        let steps = 3 * disks.len() as u64 + 1;
        let copies_ms = if kind == TaskKind::TemplateCopy { PLANNED_WORK_MS } else { 0 };
        let ms = self.state.settings.timing.vm_start_ms.saturating_mul(steps).saturating_add(copies_ms);
        let task = self.create_pool_task(kind, object, ms);
        self.state.provisionings.insert(task, Provisioning { task, product, disks, version: None });
        task
    }

    /// Performs the next step of a provisioning task. A rejected step is rolled back and aborts the task.
    pub(crate) fn step_provisioning(&mut self, task: TaskId) -> Applied {
        let provisioning =
            self.state.provisionings.get(&task).cloned().ok_or(Rejection::TaskEnded { task })?;
        let (before, ordinal) = (self.state.clone(), self.ordinal);
        let done = match self.state.next_provisioning_step(&provisioning) {
            Step::Wait => return Err(Rejection::TaskNotFinished { task }),
            Step::Abort(problem) => {
                let end = TaskState::Failed { problem: problem.to_owned() };
                return self.abort_provisioning(task, end);
            }
            Step::Disk(position, step) => self.step_disk(&provisioning, position, &step),
            Step::Finish => match &provisioning.product {
                Product::Template(template) => self.finish_template(&provisioning, template),
                Product::Vm(vm) => self.finish_vm(&provisioning, vm),
                Product::Update(update) => self.finish_update(&provisioning, update),
                Product::Copy(copy) => self.finish_copy(&provisioning, copy),
            },
        };
        match done {
            Ok(()) => Ok(Outcome::Task(task)),
            Err(problem) => {
                *self.state = before;
                self.ordinal = ordinal;
                let problem = problem.to_string();
                self.abort_provisioning(task, TaskState::Failed { problem })
            }
        }
    }

    fn step_disk(
        &mut self,
        provisioning: &Provisioning,
        position: usize,
        step: &DiskStep,
    ) -> Result<(), Rejection> {
        let mut disk = provisioning.disks[position];
        // Extract the ID of a new snapshot or clone from the command's outcome: its task has the same numeric ID.
        let begun = |outcome| match outcome {
            Outcome::Task(task) => Ok(task.0),
            _ => Err(Rejection::TaskEnded { task: provisioning.task }),
        };
        match step {
            DiskStep::SnapshotSource(source) => {
                let name = format!("{TEMPLATE_SNAPSHOT_NAME}-{}", provisioning.task.0);
                disk.origin = Some(SnapshotId(begun(self.take_snapshot(*source, &name)?)?));
            }
            DiskStep::Clone(origin) => {
                let name = self.state.provisioned_disk_name(provisioning, position);
                let outcome = match &provisioning.product {
                    Product::Copy(copy) => {
                        self.copy_snapshot_avoiding(*origin, &name, &self.state.stores_to_avoid(copy))?
                    }
                    Product::Template(_) | Product::Vm(_) | Product::Update(_) => {
                        self.clone_volume(*origin, &name)?
                    }
                };
                let volume = VolumeId(begun(outcome)?);
                if self.state.volume(self.state.snapshot(*origin)?.volume)?.replicas_explicit {
                    self.mark_replicas_explicit(volume)?;
                }
                let template = match &provisioning.product {
                    Product::Template(template) => Some(&template.name),
                    Product::Copy(copy) => Some(&copy.name),
                    Product::Vm(_) | Product::Update(_) => None,
                };
                if let Some(template) = template {
                    self.state.template_disks.insert(volume, template.clone());
                }
                disk.volume = Some(volume);
            }
            DiskStep::Create(size) => {
                self.create_volume(&self.state.provisioned_disk_name(provisioning, position), *size, None)?;
                disk.volume = Some(VolumeId(self.index));
            }
            DiskStep::SnapshotClone(volume) => {
                disk.kept = Some(SnapshotId(begun(self.take_snapshot(*volume, TEMPLATE_SNAPSHOT_NAME)?)?));
            }
            DiskStep::Wait | DiskStep::Done | DiskStep::Abort(_) => {}
        }
        if let Some(provisioning) = self.state.provisionings.get_mut(&provisioning.task) {
            provisioning.disks[position] = disk;
        }
        Ok(())
    }

    fn finish_template(&mut self, provisioning: &Provisioning, new: &NewTemplate) -> Result<(), Rejection> {
        let version = |number| TemplateVersion {
            number,
            created_ms: self.time_ms,
            user: new.user.clone(),
            spec: new.spec.clone(),
            disks: provisioning.disks.iter().filter_map(|disk| disk.kept).collect(),
            copies: Vec::new(),
            copy_not_before_ms: 0,
            source: new.source.clone(),
        };
        let present = self.state.templates.values().find(|template| template.name == new.name);
        let mut number =
            present.map_or(provisioning.version.unwrap_or(1), |template| template.newest().number + 1);
        let version = version(number);
        let expires_ms = new.automatic.then(|| self.time_ms.saturating_add(CONTAINER_KEEP_MS));
        match present.map(|template| template.id) {
            Some(id) => {
                let template = find_mut(&mut self.state.templates, &id, ObjectKind::Template)?;
                // If the new version has no download source, an operator created it. Disable automatic updates then, so
                // that the distributor's image doesn't replace it.
                template.update_at_ms = template.update_at_ms.filter(|_| version.source.is_some());
                template.expires_ms = template.expires_ms.and(expires_ms);
                // Two hosts may have pulled the same image at once. The second disk is then dropped as unneeded.
                let (newest, is_pulled) =
                    (template.newest(), new.spec.container.is_some() && new.source.is_some());
                if is_pulled && (&newest.source, &newest.spec) == (&new.source, &new.spec) {
                    number = newest.number;
                } else {
                    template.versions.push(version);
                }
                if template.versions.len() > TEMPLATE_VERSIONS_MAX {
                    template.versions.remove(0);
                }
            }
            None => {
                check_object_limit(
                    ObjectKind::Template,
                    self.state.templates.len(),
                    self.state.templates_max(),
                )?;
                let (id, name) = (TemplateId(self.index), new.name.clone());
                let template = Template {
                    id,
                    name,
                    versions: vec![version],
                    update_at_ms: None,
                    expires_ms,
                    metadata: Default::default(),
                };
                self.state.templates.insert(id, template);
            }
        }
        self.delete_source_snapshots(provisioning)?;
        self.state.provisionings.remove(&provisioning.task);
        self.end_task(provisioning.task, TaskState::Done);
        self.event(
            EventKind::Template,
            format!("template {}", new.name),
            format!("has version {number} now"),
        );
        Ok(())
    }

    fn finish_vm(&mut self, provisioning: &Provisioning, new: &NewVm) -> Result<(), Rejection> {
        let made = provisioning.disks.iter().filter_map(|disk| disk.volume);
        if let (Some(size), Some(first)) = (new.disk_size, made.clone().next()) {
            self.resize_volume(first, size)?;
        }
        self.mark_own_disks(provisioning.own_volumes())?;
        let mut made: Vec<VolumeId> = made.collect();
        let mounted = made.split_off(made.len() - new.new_mounts.len());
        let mut disks: Vec<DiskSpec> = made.into_iter().map(DiskSpec::from).collect();
        let first_empty = disks.len() - new.empty_disks.len();
        disks.splice(first_empty..first_empty, new.spec.disks.iter().copied());
        let mut create = CreateVm { name: new.name.clone(), spec: VmSpec { disks, ..new.spec.clone() } };
        create.spec.add_mounts(&new.new_mounts, &mounted);
        let Outcome::Vm(vm) = self.create_vm(&create)? else {
            return Err(Rejection::TaskEnded { task: provisioning.task });
        };
        self.state.provisionings.remove(&provisioning.task);
        match new.then {
            AfterProvisioning::Stay => self.end_task(provisioning.task, TaskState::Done),
            AfterProvisioning::Start => {
                let host = self.host_to_start_at(vm, new.host)?;
                let deadline_ms = self.time_ms.saturating_add(self.state.settings.timing.vm_start_ms);
                let task = find_mut(&mut self.state.tasks, &provisioning.task, ObjectKind::Task)?;
                (task.vm, task.executor, task.deadline_ms) = (Some(vm), Some(host), deadline_ms);
                self.begin_start(vm, host, provisioning.task)?;
            }
        }
        Ok(())
    }

    /// Aborts a provisioning task. Volumes created for a template are deleted later by the leader.
    pub(crate) fn abort_provisioning(&mut self, task: TaskId, end: TaskState) -> Applied {
        let provisioning = self.state.provisionings.remove(&task).ok_or(Rejection::TaskEnded { task })?;
        match &provisioning.product {
            Product::Vm(_) | Product::Update(_) => {
                for volume in provisioning.disks.iter().filter_map(|disk| disk.volume) {
                    self.delete_unfinished_disk(volume)?;
                }
            }
            Product::Copy(copy) => self.postpone_template_copy(copy),
            Product::Template(_) => {}
        }
        self.delete_source_snapshots(&provisioning)?;
        self.prune_seed_texts();
        self.end_task(task, end);
        Ok(Outcome::Task(task))
    }

    /// Deletes the temporary snapshots of the source VM's disks, which were needed only for cloning.
    fn delete_source_snapshots(&mut self, provisioning: &Provisioning) -> Result<(), Rejection> {
        let taken = provisioning.disks.iter().filter(|disk| disk.source.is_some());
        taken.filter_map(|disk| disk.origin).try_for_each(|snapshot| self.delete_temporary_snapshot(snapshot))
    }
}

fn template_disk(template: &str, task: TaskId, position: usize) -> String {
    format!("{}-disk{position}", template_volume_name(template, task.0))
}
