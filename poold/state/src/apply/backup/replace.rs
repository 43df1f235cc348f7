//! Replaces a VM with its restored backup.
//!
//! The restored VM is temporary, and can't be started, until the old VM has stopped. One entry then exchanges their
//! addresses, and hands over the name, groups, plans and repositories. No address ever belongs to two VMs.

use crate::{
    apply::Change,
    features::Feature,
    rejection::{BackupRejection, Rejection},
    state::{
        BackupSource, BackupWork, Desired, EventKind, Group, NicSpec, Replacement, StopMode, TaskState, Vm,
        VmSpec,
    },
};
use std::collections::BTreeMap;
use types::{MacAddress, TaskId, VmId, VolumeId, labels::is_claim};

/// Makes cloud-init rewrite a generated network configuration if the NICs no longer have the addresses `before`.
pub(super) fn note_new_macs(vm: &mut Vm, before: &[Option<MacAddress>]) {
    if !vm.spec.nics.iter().map(|nic| &nic.mac).eq(before) {
        vm.note_in_seed(|seed| seed.network_changed |= seed.network_config.is_none());
    }
}

/// Gives the NICs other addresses. Each keeps its slot and model.
fn readdress(spec: &mut VmSpec, nics: Vec<NicSpec>) {
    fn rekey<V: Copy>(map: &mut BTreeMap<MacAddress, V>, from: &[NicSpec], to: &[NicSpec]) {
        *map = from.iter().zip(to).filter_map(|(from, to)| Some((to.mac?, *map.get(&from.mac?)?))).collect();
    }
    spec.pci.iter_mut().for_each(|bus| rekey(&mut bus.nics, &spec.nics, &nics));
    spec.pc.iter_mut().for_each(|pc| rekey(&mut pc.nic_models, &spec.nics, &nics));
    spec.nics = nics;
}

/// Exchanges the UUIDs, and the addresses of NICs on the same network: first of those with the backup's `macs`, then of
/// the others in order.
fn exchange_addresses(old: &mut VmSpec, new: &mut VmSpec, macs: &[Option<MacAddress>]) {
    let (mut of_old, mut of_new) = (old.nics.clone(), new.nics.clone());
    let mut pairs: Vec<(usize, usize)> =
        (0..of_old.len()).flat_map(|from| (0..new.nics.len()).map(move |to| (from, to))).collect();
    pairs.sort_by_key(|(from, to)| macs.get(*to) != Some(&old.nics[*from].mac));
    for (from, to) in pairs {
        let are_unpaired = of_old[from] == old.nics[from] && of_new[to] == new.nics[to];
        if are_unpaired && of_old[from].network == of_new[to].network {
            std::mem::swap(&mut of_old[from], &mut of_new[to]);
        }
    }
    readdress(old, of_old);
    readdress(new, of_new);
    new.firewall.clone_from(&old.firewall);
    if let (Some(old), Some(new)) = (&mut old.pc, &mut new.pc) {
        std::mem::swap(&mut old.uuid, &mut new.uuid);
        std::mem::swap(&mut old.serial_number, &mut new.serial_number);
    }
}

impl Change<'_> {
    pub(super) fn step_replacement(&mut self, task: TaskId) -> Result<(), Rejection> {
        let Replacement { old, new, name, macs, volumes } =
            self.job_mut(task)?.replacement.clone().ok_or(BackupRejection::NotDue)?;
        let before = self.state.vms.get(&old).cloned();
        if !self.state.is_vm_name_free(&name) && before.as_ref().is_none_or(|vm| vm.name != name) {
            return self.fail_job(task, &format!("another VM has been named {name} in the meantime"));
        }
        if before.as_ref().is_some_and(|vm| vm.placement.is_some()) {
            return self.stop_vm(old, StopMode::Clean).map(drop);
        }
        let job = self.job_mut(task)?.clone();
        let is_lost =
            matches!(&job.work, BackupWork::Restore { options, .. } if self.state.replaces_lost(options));
        // The disks have their present metadata only until they are relabelled.
        let returned = self.return_volumes(task, &volumes, Some(old))?;
        let was_present = before.is_some();
        let retired_name = self.state.free_vm_name(&name, "old");
        let index = self.index;
        let firewalls = [old, new].map(|vm| (vm, self.state.rule_set_names(vm)));
        let owners =
            before.as_ref().map(|vm| self.state.access_labels(&vm.metadata.labels)).unwrap_or_default();
        let restored = self.vm_mut(new)?;
        restored.name = name;
        if let Some(mut retired) = before {
            let own_macs: Vec<_> = retired.spec.nics.iter().map(|nic| nic.mac).collect();
            if !is_lost {
                exchange_addresses(&mut retired.spec, &mut restored.spec, &macs);
            }
            note_new_macs(&mut retired, &own_macs);
            // The retired VM keeps only its owners, so that plans and bulk actions no longer select it.
            restored.metadata = std::mem::replace(&mut retired.metadata, owners.into());
            if let (Some(seed), Some(later)) = (&mut restored.spec.seed, &retired.spec.seed) {
                seed.replace_keys_as_in(later, index);
            }
            restored.backed_up_as = retired.backed_up_as.replace(new).or(Some(old));
            self.vm_event(
                EventKind::VmChanged,
                old,
                format!("replaced by its backup, and renamed to {retired_name}"),
            );
            let kept = format!("the former VM is kept as {retired_name}");
            self.state
                .vms
                .insert(old, Vm { name: retired_name, desired: Desired::Stopped, problem: None, ..retired });
            if self.state.has_feature(Feature::FaithfulCopies) {
                // Both VMs have other labels now, and may no longer match a selector.
                firewalls.into_iter().try_for_each(|(vm, former)| self.keep_filtered(vm, former))?;
                if !is_lost {
                    self.note_in_task(task, &kept);
                }
            }
            self.hand_over(old, new)?;
            self.relabel_own_disks(old, &[])?;
            self.relabel_own_disks(new, &returned)?;
        }
        note_new_macs(self.vm_mut(new)?, &macs);
        self.state.temporary_vms.remove(&new);
        if is_lost {
            self.discard_lost(task, BackupSource::Vm(old), &returned);
        } else if !volumes.is_empty() {
            match was_present {
                true => self.move_later_claims(task, old, new)?,
                false => self.rejoin(BackupSource::Vm(new), &job.repository.path)?,
            }
        }
        self.end_job(task, TaskState::Done)
    }

    fn hand_over(&mut self, old: VmId, new: VmId) -> Result<(), Rejection> {
        let replace = |group: &mut Group| {
            group.vms.retain(|vm| *vm != new);
            group.vms.iter_mut().filter(|vm| **vm == old).for_each(|vm| *vm = new);
            if !group.is_in_order() {
                group.vms.sort_unstable();
            }
        };
        self.change_groups(|group| group.vms.contains(&old), replace)?;
        self.replace_in_plans(BackupSource::Vm(old), Some(new))?;
        self.source_keys(BackupSource::Vm(old))
            .iter()
            .try_for_each(|key| self.set_source(key, Some(BackupSource::Vm(new))))
    }

    /// Moves the Kubernetes claims that were attached after the backup, since Kubernetes expects them on the node.
    fn move_later_claims(&mut self, task: TaskId, old: VmId, new: VmId) -> Result<(), Rejection> {
        let claims =
            self.state.disks_of(self.state.vm(old)?).filter(|it| is_claim(&it.name, &it.metadata.labels));
        for (id, name) in claims.map(|it| (it.id, it.name.clone())).collect::<Vec<_>>() {
            let model = self.state.vm(old)?.spec.disk_model(id);
            let moved = self
                .attempt(|it| it.edit_spec(old, |spec| spec.disks.retain(|disk| disk.volume != id)))
                .and_then(|()| {
                    self.attempt(|it| {
                        it.edit_spec(new, |spec| {
                            spec.disks.push(id.into());
                            spec.pc.iter_mut().for_each(|pc| _ = pc.disk_models.insert(id, model));
                        })
                    })
                });
            if let Err(problem) = moved {
                self.note_in_task(
                    task,
                    &format!("volume {name} could not move to the restored VM: {problem}"),
                );
            }
        }
        Ok(())
    }

    fn relabel_own_disks(&mut self, vm: VmId, except: &[VolumeId]) -> Result<(), Rejection> {
        let vm = self.state.vm(vm)?.clone();
        for disk in self
            .state
            .own_disks(&vm)
            .map(|disk| disk.id)
            .filter(|id| !except.contains(id))
            .collect::<Vec<_>>()
        {
            self.volume_mut(disk)?.metadata.labels.clone_from(&vm.metadata.labels);
        }
        Ok(())
    }
}
