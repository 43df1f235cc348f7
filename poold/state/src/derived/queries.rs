//! Lookups and values derived from the pool state, such as a VM's displayed state and reserved memory.

use crate::{
    rejection::{ObjectKind, Rejection, VmRejection},
    state::{Desired, HaPolicy, Host, HostState, Key, PoolState, StartCause, Vm, VmState},
};
use std::collections::BTreeMap;
use types::{
    BackupPlanId, BackupTargetId, ByteCount, ClusterId, GroupId, HostId, ImageId, MigrationId, NetworkId,
    SnapshotId, TaskId, TemplateId, TokenId, VmId, VmSnapshotId, VolumeId,
};

macro_rules! lookup {
    ($(#[$doc:meta])* $name:ident, $table:ident, $id:ty, $object:ty, $kind:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Fails with [`Rejection::NotFound`] if no object has this id.
        pub fn $name(&self, id: $id) -> Result<&$object, Rejection> {
            self.$table
                .get(&id)
                .ok_or_else(|| Rejection::NotFound { kind: ObjectKind::$kind, text: id.to_string() })
        }
    };
}

impl PoolState {
    lookup!(
        /// Looks up a host by id, including removed hosts.
        host,
        hosts,
        HostId,
        Host,
        Host
    );
    lookup!(
        /// Looks up a VM by id.
        vm,
        vms,
        VmId,
        Vm,
        Vm
    );
    lookup!(
        /// Looks up a volume by id.
        volume,
        volumes,
        VolumeId,
        crate::state::Volume,
        Volume
    );
    lookup!(
        /// Looks up a volume snapshot by id.
        snapshot,
        snapshots,
        SnapshotId,
        crate::state::Snapshot,
        Snapshot
    );
    lookup!(
        /// Looks up a VM snapshot by id.
        vm_snapshot,
        vm_snapshots,
        VmSnapshotId,
        crate::state::VmSnapshot,
        Snapshot
    );
    lookup!(
        /// Looks up an image by id.
        image,
        images,
        ImageId,
        crate::state::Image,
        Image
    );
    lookup!(
        /// Looks up a task by id.
        task,
        tasks,
        TaskId,
        crate::state::Task,
        Task
    );
    lookup!(
        /// Looks up a migration by id.
        migration,
        migrations,
        MigrationId,
        crate::state::Migration,
        Migration
    );
    lookup!(
        /// Looks up a join token by id.
        token,
        tokens,
        TokenId,
        crate::state::Token,
        Token
    );
    lookup!(
        /// Looks up a group by id.
        group,
        groups,
        GroupId,
        crate::state::Group,
        Group
    );
    lookup!(
        /// Looks up a template by id.
        template,
        templates,
        TemplateId,
        crate::state::Template,
        Template
    );
    lookup!(
        /// Looks up a cluster by id.
        cluster,
        clusters,
        ClusterId,
        crate::state::Cluster,
        Cluster
    );
    lookup!(
        /// Looks up a network by id.
        network,
        networks,
        NetworkId,
        crate::state::Network,
        Network
    );
    lookup!(
        /// Looks up a backup target by id.
        backup_target,
        backup_targets,
        BackupTargetId,
        crate::state::BackupTarget,
        BackupTarget
    );
    lookup!(
        /// Looks up a backup plan by id.
        backup_plan,
        backup_plans,
        BackupPlanId,
        crate::state::BackupPlan,
        BackupPlan
    );

    /// Returns the hosts that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.values().filter(|host| host.is_member())
    }

    /// Returns a host's name, or its id if the host is unknown.
    #[must_use]
    pub fn host_name(&self, id: HostId) -> String {
        self.hosts.get(&id).map_or_else(|| id.to_string(), |host| host.name.clone())
    }

    /// Returns a network's name, or its id if the network is unknown.
    #[must_use]
    pub fn network_name(&self, id: NetworkId) -> String {
        self.networks.get(&id).map_or_else(|| id.to_string(), |network| network.name.clone())
    }

    /// Returns a cluster's name; `None` stands for the default cluster.
    #[must_use]
    pub fn cluster_name(&self, id: Option<ClusterId>) -> String {
        let Some(id) = id else { return crate::state::DEFAULT_CLUSTER.to_owned() };
        self.clusters.get(&id).map_or_else(|| id.to_string(), |cluster| cluster.name.clone())
    }

    /// Returns the rejection for an operation on a VM without a host, naming the VM's displayed state: suspended,
    /// failed or stopped.
    #[must_use]
    pub fn without_host(&self, vm: &Vm) -> Rejection {
        let name = vm.name.clone();
        match (self.vm_state(vm), &vm.problem) {
            (VmState::Importing, _) => VmRejection::Importing { vm: name }.into(),
            (VmState::Suspended, _) => VmRejection::Suspended { vm: name }.into(),
            (VmState::Failed, Some(problem)) => {
                VmRejection::HasFailed { vm: name, problem: problem.clone() }.into()
            }
            _ => Rejection::VmIsStopped { vm: name },
        }
    }

    /// Returns a VM's state as shown to operators.
    #[must_use]
    pub fn vm_state(&self, vm: &Vm) -> VmState {
        let Some(placement) = vm.placement else {
            return match vm.problem {
                _ if vm.is_suspended() => VmState::Suspended,
                _ if vm.import.is_some() => VmState::Importing,
                Some(_) => VmState::Failed,
                None => VmState::Stopped,
            };
        };
        let lost = self.hosts.get(&placement).is_none_or(|host| host.state != HostState::Up)
            && self.guest_lease(vm).is_none_or(|lease| lease.is_revoked);
        match (vm.desired, vm.ha()) {
            (Desired::Stopped, _) => VmState::Stopping,
            (_, HaPolicy::Restart) if lost => VmState::Recovering,
            (_, HaPolicy::None) if lost => VmState::Failed,
            _ if self.is_migrating(vm) => VmState::Migrating,
            _ if !vm.is_reported_running()
                && matches!(vm.start_cause, StartCause::Recovery | StartCause::Reclaim) =>
            {
                VmState::Recovering
            }
            _ if !vm.is_reported_running() => VmState::Starting,
            (Desired::Paused, _) => VmState::Paused,
            _ if !vm.short_of_space.is_empty() => VmState::Paused,
            (Desired::Running, _) => VmState::Running,
        }
    }

    /// Returns whether a VM has a migration that has left the queue.
    fn is_migrating(&self, vm: &Vm) -> bool {
        let migration = vm.intent.and_then(|intent| self.migrations.get(&intent.migration));
        migration.is_some_and(crate::state::Migration::is_under_way)
    }

    /// Returns a volume's snapshots, oldest first.
    pub fn snapshots_of(&self, volume: VolumeId) -> impl Iterator<Item = &crate::state::Snapshot> {
        let ids = self.volumes.get(&volume).map(|volume| &volume.snapshots);
        ids.into_iter().flatten().filter_map(|id| self.snapshots.get(id))
    }

    /// Returns the next operation that a volume's owner must perform, if any.
    #[must_use]
    pub fn work_for(&self, volume: &crate::state::Volume) -> Option<crate::state::VolumeWork> {
        use crate::state::{SnapshotState, VolumeWork};
        if let Some(rewriting) = volume.rewriting {
            return Some(rewriting.work);
        }
        self.snapshots_of(volume.id).find_map(|snapshot| match snapshot.state {
            SnapshotState::Taking { .. } if self.is_taken_with_others(snapshot) => None,
            SnapshotState::Taking { .. } => Some(VolumeWork::Snapshot { snapshot: snapshot.id }),
            SnapshotState::Deleting { .. } if self.is_deletion_deferred(volume, snapshot) => None,
            SnapshotState::Deleting { .. } => Some(VolumeWork::DeleteSnapshot { snapshot: snapshot.id }),
            SnapshotState::Ready { .. } => None,
        })
    }

    /// Returns whether a VM process takes this snapshot together with those of the VM's other disks.
    fn is_taken_with_others(&self, snapshot: &crate::state::Snapshot) -> bool {
        let of_vm = snapshot.of_vm.and_then(|id| self.vm_snapshots.get(&id));
        of_vm.and_then(|of| self.vms.get(&of.vm)).is_some_and(|vm| vm.placement.is_some())
    }

    /// Returns whether a volume snapshot is visible to operators. Part of a VM snapshot is hidden until all parts are
    /// taken, and the snapshots of templates and backups are always hidden.
    #[must_use]
    pub fn is_whole(&self, snapshot: &crate::state::Snapshot) -> bool {
        let is_there = snapshot.of_vm.is_none_or(|id| {
            let of_vm = self.vm_snapshots.get(&id).filter(|of_vm| of_vm.is_ready());
            of_vm.is_some_and(|of_vm| of_vm.parts().any(|part| part == snapshot.id))
        });
        !snapshot.purpose.is_held() && is_there && !self.template_disks.contains(&snapshot.volume)
    }

    /// Returns a VM's snapshots, oldest first.
    pub fn snapshots_of_vm(&self, vm: VmId) -> impl Iterator<Item = &crate::state::VmSnapshot> {
        self.vm_snapshots_with(crate::state::Key::Vm(vm))
    }

    /// Returns a VM snapshot's name as `VM@NAME`, or its id if the snapshot is unknown.
    #[must_use]
    pub fn vm_snapshot_name(&self, id: VmSnapshotId) -> String {
        let Some(snapshot) = self.vm_snapshots.get(&id) else { return id.to_string() };
        let vm = self.vms.get(&snapshot.vm).map_or("", |vm| vm.name.as_str());
        format!("{vm}@{}", snapshot.name)
    }

    /// Returns the volumes whose volume process is placed on `host`.
    pub fn services_on(
        &self,
        host: HostId,
    ) -> impl Iterator<Item = (&crate::state::Volume, &crate::state::VolumeService)> {
        self.volumes_with(Key::Host(host)).filter_map(move |volume| {
            let service = volume.service.as_ref()?;
            (service.host == host).then_some((volume, service))
        })
    }

    /// Returns the memory reserved on each host by placed and migrating VMs.
    #[must_use]
    pub fn reserved_memory(&self) -> BTreeMap<HostId, ByteCount> {
        self.reserved().into_iter().map(|(host, reserved)| (host, reserved.memory)).collect()
    }

    /// Returns the VMs placed on a host.
    pub fn vms_on(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        self.vms_with(Key::Host(host))
    }

    /// Returns the migrations that are queued or in progress.
    pub fn running_migrations(&self) -> impl Iterator<Item = &crate::state::Migration> {
        self.migrations.values().filter(|migration| migration.is_running())
    }

    /// Returns the volumes that a VM has open or, if it is stopped, opens at its next boot.
    pub(crate) fn disks_of<'a>(&'a self, vm: &Vm) -> impl Iterator<Item = &'a crate::state::Volume> {
        vm.open_volumes().filter_map(|id| self.volumes.get(&id))
    }

    /// Returns how many of a VM's disks have a current in-sync replica on a host.
    #[must_use]
    pub fn local_disks(&self, vm: &Vm, host: &Host) -> usize {
        self.disks_of(vm)
            .filter(|volume| Some(volume.id) != vm.firmware_volume)
            .filter(|volume| {
                let is_there = |member: &crate::state::IsrMember| self.host_of_store(member.store) == host.id;
                volume.isr.iter().any(|member| is_there(member) && self.is_current(member))
            })
            .count()
    }

    /// Returns whether an in-sync set entry names the current incarnation of a member host's store.
    #[must_use]
    pub fn is_current(&self, member: &crate::state::IsrMember) -> bool {
        self.store(member.store)
            .is_some_and(|store| store.host.is_member() && store.incarnation() == Some(&member.incarnation))
    }
}
