//! Finds the obstacle that blocks a running task, so that an operator can remove it.

use super::owners::OwnerReports;
use crate::state::{
    ClonedDisk, Migration, MigrationOutcome, PoolState, Task, TaskKind, TransferPurpose, Vm, VmSnapshot,
    Volume,
};
use types::{HostId, SnapshotId, StoreId, VolumeId};

#[cfg(test)]
mod tests;

impl PoolState {
    /// Returns the reason why a running task is blocked, as far as the state alone shows it.
    #[must_use]
    pub fn obstacle_of_task(&self, task: &Task) -> Option<String> {
        // Use the task's deadline as the current time, so that a temporary wait for a group's start order is not
        // reported as an obstacle.
        self.reported_obstacle(task, &OwnerReports::new(), task.deadline_ms)
    }

    /// Returns why a running task is blocked, based on the pool state and on `reports` from the owners of
    /// [`volumes_of_task`](Self::volumes_of_task). `now_ms` is Unix time.
    #[must_use]
    pub fn reported_obstacle(&self, task: &Task, reports: &OwnerReports, now_ms: u64) -> Option<String> {
        if !task.is_running() {
            return None;
        }
        let of_volumes = || self.work_obstacle(task, reports);
        let of_vm = || self.vm_obstacle(self.vms.get(&task.vm?)?, now_ms);
        match task.kind {
            TaskKind::VmStart | TaskKind::VmStop | TaskKind::VmReboot => of_vm().or_else(of_volumes),
            TaskKind::VmMigrate { migration } => {
                self.migration_obstacle(self.migrations.get(&migration)?).or_else(of_volumes)
            }
            TaskKind::HostDrain { host } => self.migrations_obstacle(self.vms_on(host), None),
            TaskKind::HostRestore { host } => self.migrations_obstacle(self.vms_at_home_on(host), Some(host)),
            TaskKind::PoolBalance => {
                let planned = crate::apply::placement::balance::plan(self);
                let vms = planned.iter().filter_map(|next| self.vms.get(&next.vm));
                let moving = self.vms.values().filter(|vm| vm.intent.is_some());
                self.migrations_obstacle(vms.chain(moving), None)
            }
            TaskKind::HostRemove { host, .. } => self
                .removal_obstacle(task, reports)
                .or_else(|| self.migrations_obstacle(self.vms_on(host), None))
                .or_else(|| self.host_obstacle(host)),
            TaskKind::DiskRemove { disk, .. } => {
                self.removal_obstacle(task, reports).or_else(|| self.inventory_obstacle(disk))
            }
            TaskKind::VolumeMove { .. } => self
                .removal_obstacle(task, reports)
                .or_else(|| self.absent_replica(self.volumes_of_task(task).first()?)),
            TaskKind::Backup { .. } => self.job_obstacle(task.id, now_ms),
            TaskKind::VmCreate | TaskKind::ContainerUpdate => of_volumes().or_else(of_vm),
            TaskKind::VolumeServe { .. }
            | TaskKind::VolumeClose { .. }
            | TaskKind::VolumeImport { .. }
            | TaskKind::VolumeExport { .. }
            | TaskKind::VolumeCopy { .. }
            | TaskKind::VolumeScrub { .. }
            | TaskKind::VolumeRewrite { .. }
            | TaskKind::SnapshotTake { .. }
            | TaskKind::SnapshotDelete { .. }
            | TaskKind::VmClone { .. }
            | TaskKind::VmSnapshot { .. }
            | TaskKind::VmRevert { .. }
            | TaskKind::VmSuspend
            | TaskKind::TemplateCreate
            | TaskKind::TemplateCopy => of_volumes(),
        }
    }

    /// Returns the volumes that a task depends on.
    #[must_use]
    pub fn volumes_of_task(&self, task: &Task) -> Vec<&Volume> {
        let of_snapshot = |id: SnapshotId| Some(self.snapshots.get(&id)?.volume);
        let of_vm = |vm| {
            let vm: Option<&Vm> = self.vms.get(&vm);
            vm.into_iter().flat_map(|vm| vm.open_volumes().chain(vm.memory_volume())).collect()
        };
        let own_disks = || task.vm.map(of_vm).unwrap_or_default();
        let ids: Vec<VolumeId> = match task.kind {
            TaskKind::HostDrain { .. }
            | TaskKind::HostRestore { .. }
            | TaskKind::Backup { .. }
            | TaskKind::PoolBalance => Vec::new(),
            TaskKind::HostRemove { host, .. } => {
                return self.volumes.values().filter(|it| self.replica_at(it, host).is_some()).collect();
            }
            TaskKind::DiskRemove { disk, .. } => {
                return self.volumes.values().filter(|volume| volume.replicas.contains(&disk)).collect();
            }
            TaskKind::VmStart
            | TaskKind::VmStop
            | TaskKind::VmReboot
            | TaskKind::VmSuspend
            | TaskKind::VmMigrate { .. } => own_disks(),
            TaskKind::VmSnapshot { snapshot } | TaskKind::VmRevert { before: snapshot } => {
                self.vm_snapshots.get(&snapshot).map(|it: &VmSnapshot| of_vm(it.vm)).unwrap_or_default()
            }
            TaskKind::VmClone { source } => {
                let disks = self.clonings.get(&task.id).into_iter().flat_map(|cloning| &cloning.disks);
                disks.copied().filter_map(ClonedDisk::volume).chain(of_vm(source)).collect()
            }
            TaskKind::TemplateCreate
            | TaskKind::TemplateCopy
            | TaskKind::VmCreate
            | TaskKind::ContainerUpdate => {
                let disks =
                    self.provisionings.get(&task.id).into_iter().flat_map(|provisioning| &provisioning.disks);
                let parts =
                    disks.flat_map(|disk| [disk.volume, disk.source, disk.origin.and_then(of_snapshot)]);
                parts.flatten().chain(own_disks()).collect()
            }
            TaskKind::SnapshotTake { snapshot } | TaskKind::SnapshotDelete { snapshot } => {
                of_snapshot(snapshot).into_iter().collect()
            }
            TaskKind::VolumeCopy { volume } => {
                [Some(volume), self.copied_snapshot(volume).and_then(of_snapshot)]
                    .into_iter()
                    .flatten()
                    .collect()
            }
            TaskKind::VolumeServe { volume }
            | TaskKind::VolumeClose { volume }
            | TaskKind::VolumeImport { volume }
            | TaskKind::VolumeExport { volume }
            | TaskKind::VolumeScrub { volume }
            | TaskKind::VolumeMove { volume, .. }
            | TaskKind::VolumeRewrite { volume, .. } => vec![volume],
        };
        ids.iter().filter_map(|id| self.volumes.get(id)).collect()
    }

    /// Returns the snapshot from which a full clone is being copied.
    fn copied_snapshot(&self, id: VolumeId) -> Option<SnapshotId> {
        match self.volumes.get(&id)?.service.as_ref()?.transfer_session?.purpose {
            TransferPurpose::Copy { snapshot } => Some(snapshot),
            TransferPurpose::Import | TransferPurpose::Export | TransferPurpose::Update => None,
        }
    }

    /// Returns the reason why the owners of a task's volumes can't make progress, if there is one.
    fn work_obstacle(&self, task: &Task, reports: &OwnerReports) -> Option<String> {
        let volumes = self.volumes_of_task(task);
        let only_reads = matches!(task.kind, TaskKind::VolumeExport { .. } | TaskKind::VolumeScrub { .. });
        let obstacle = |volume: &&Volume| {
            let writes = !only_reads && volume.owner.is_some();
            self.owner_obstacle(volume)
                .or_else(|| self.concurrency_obstacle(volume))
                .or_else(|| writes.then(|| self.write_obstacle(volume, reports))?)
        };
        volumes.iter().find_map(obstacle).or_else(|| {
            // A full clone may also be waiting for another task that reads its origin, since a volume has only one
            // transfer session at a time.
            let TaskKind::VolumeCopy { volume: copy } = task.kind else { return None };
            let origin = volumes.iter().find(|volume| volume.id != copy)?;
            let service = origin.service.as_ref()?;
            let reader = self.tasks.get(&service.transfer_session?.task)?;
            let is_own = reader.principal == task.executor?.to_string();
            (!is_own).then(|| format!("volume {} is being read by {}", origin.name, reader.id))
        })
    }

    /// Returns the reason why replicas can't be relocated from a disk or host that is being removed.
    fn removal_obstacle(&self, task: &Task, reports: &OwnerReports) -> Option<String> {
        let volumes = self.volumes_of_task(task);
        let obstacle = |volume: &&Volume| {
            self.owner_obstacle(volume)
                .or_else(|| self.stalled_resync(volume, reports))
                .or_else(|| self.placement_obstacle(volume))
        };
        volumes.iter().find_map(obstacle).or_else(|| {
            // The pool resyncs only a few volumes at a time. Report that limit as the obstacle only if none of the
            // task's volumes is being resynced.
            let is_copied = |volume: &&Volume| volume.owner.is_some() && self.has_work(volume);
            let waiting = volumes.iter().find_map(|volume| self.concurrency_obstacle(volume));
            waiting.filter(|_| !volumes.iter().any(is_copied))
        })
    }

    /// Explains why a volume's replica can't be removed yet, if the cause is that too few other replicas are available.
    fn placement_obstacle(&self, volume: &Volume) -> Option<String> {
        let name = &volume.name;
        let staying = self.staying_replicas(volume);
        if staying.len() >= self.replicas_needed(volume) {
            let is_up =
                |id: &StoreId| self.store(*id).is_some_and(|it| it.is_up() && it.incarnation().is_some());
            return self.absent_replica(volume).filter(|_| !staying.iter().all(is_up));
        }
        if self.settings.ha_braked {
            return Some(format!(
                "recovery is on hold, so volume {name} gets no new replica: run `poolctl ha resume`"
            ));
        }
        self.next_replica_store(volume, None).is_none().then(|| {
            let is_old = volume.owner.is_some() && !volume.finds_disks && !self.disks.is_empty();
            let hint =
                if is_old { "; its process predates additional disks, so restart or migrate it" } else { "" };
            format!("no other disk can take the replica of volume {name}{hint}")
        })
    }

    /// Returns the reason why a host without replicas and VMs can't be removed yet.
    fn host_obstacle(&self, host: HostId) -> Option<String> {
        let name = self.host_name(host);
        let serves = || {
            let (volume, _) = self.services_on(host).find(|(_, service)| service.is_kept())?;
            Some(format!("host {name} serves or transfers volume {}", volume.name))
        };
        let has_image = || {
            let image = self.images.values().find(|image| image.holders == [host])?;
            Some(format!("host {name} has the only copy of image {}", image.name))
        };
        let awaits_inventory = || self.stores_of(host).find_map(|store| self.inventory_obstacle(store.id()));
        serves().or_else(has_image).or_else(awaits_inventory)
    }

    fn inventory_obstacle(&self, store: StoreId) -> Option<String> {
        let volume = *self.inventory_volumes_on(store).first()?;
        let (store, why) = (self.store_name(store), self.inventory_wait_reason(volume)?);
        Some(format!("{store} may have the newest replica of volume {}: {why}", volume.name))
    }

    /// Returns what currently keeps a VM's pending start or stop from completing, if anything.
    fn vm_obstacle(&self, vm: &Vm, now_ms: u64) -> Option<String> {
        let name = &vm.name;
        if let Some(host) = vm.placement.and_then(|host| self.hosts.get(&host)).filter(|host| !host.is_up()) {
            return Some(format!("host {} of vm {name} is {}", host.name, host.state_word()));
        }
        if let Some(other) = self.start_order_blocker(vm, now_ms) {
            return Some(format!("vm {name} waits for vm {}, by the start order of their group", other.name));
        }
        let problem = vm.problem.as_ref().filter(|_| !vm.is_reported_running())?;
        Some(format!("vm {name} does not start: {problem}"))
    }

    fn migration_obstacle(&self, migration: &Migration) -> Option<String> {
        self.waits_for(migration).map(|limit| limit.to_string()).or_else(|| self.absent_end(migration))
    }

    fn absent_end(&self, migration: &Migration) -> Option<String> {
        let mut ends =
            [migration.source, migration.target].into_iter().filter_map(|host| self.hosts.get(&host));
        let host = ends.find(|host| !host.is_up())?;
        Some(format!("host {} of {} is {}", host.name, migration.id, host.state_word()))
    }

    /// Returns the reason why one of `vms` does not migrate. If `target` is `None`, the pool chooses the host.
    fn migrations_obstacle<'a>(
        &self,
        mut vms: impl Iterator<Item = &'a Vm>,
        target: Option<HostId>,
    ) -> Option<String> {
        vms.find_map(|vm| {
            // Fall back to the error of the VM's last failed migration. Otherwise that error would disappear whenever a
            // retry is in progress.
            let ended = self.migrations.values().rfind(|it| it.vm == vm.id && !it.is_running());
            let failed = ended.filter(|it| it.outcome == MigrationOutcome::Failed);
            let failed =
                || Some(format!("the last migration of vm {} failed: {}", vm.name, failed?.error.as_ref()?));
            match vm.intent.and_then(|intent| self.migrations.get(&intent.migration)) {
                Some(migration) => self.absent_end(migration).or_else(failed),
                None => {
                    let blocker = self.migration_blockers(vm.id, target).into_iter().next();
                    blocker.map(|blocker| blocker.to_string()).or_else(failed)
                }
            }
        })
    }
}
