//! Explains placement failures: why no host can take a VM, and which VMs would block the drain of a host.
//!
//! All explanations use the same list of obstacles ([`PoolState::obstacles`]), so a drain, a migration, a restart and
//! `vm explain` never contradict each other. This module doesn't change the pool state.

use crate::{
    apply::{PlacementPurpose, Reserved},
    plural::counted,
    rejection::{PlacementRejection, Rejection},
    state::{Desired, HostMaintenance, PoolState, Vm},
};
use std::{cmp::Reverse, collections::BTreeMap};
use types::{HostId, VmId};

/// Maximum number of hosts or VMs that a rejection lists; the rest are only counted.
const LISTED_MAX: usize = 3;

/// A VM that can't be migrated off a host during a drain, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainBlocker {
    pub vm: VmId,
    /// The reason why the VM can't leave the host.
    pub obstacle: Rejection,
    /// Whether the VM could leave the draining host once hosts that are currently down come back.
    pub is_transient: bool,
}

/// The predicted outcome of draining a host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DrainPlan {
    /// VMs that would be migrated, in order, each with its target host.
    pub migrations: Vec<(VmId, HostId)>,
    /// VMs that can't be migrated.
    pub blockers: Vec<DrainBlocker>,
}

impl PoolState {
    /// Builds the rejection for a VM that no host can take, listing the obstacles on each host.
    pub(crate) fn no_host_rejection(
        &self,
        vm: &Vm,
        search: PlacementPurpose,
        reserved: &BTreeMap<HostId, Reserved>,
    ) -> Rejection {
        let mut hosts = self.obstacles_elsewhere(vm, search, reserved);
        hosts.sort_by_key(Vec::len);
        let remedy = hosts.first().and_then(|obstacles| obstacles.first()).map(Rejection::remedy);
        let sentence = |obstacles: &Vec<Rejection>| {
            obstacles.iter().map(|it| it.to_string()).collect::<Vec<_>>().join(", and ")
        };
        let mut obstacles = abbreviate(hosts.iter().map(sentence), "host");
        if obstacles.is_empty() {
            obstacles.push("there is none".to_owned());
        }
        PlacementRejection::NoHost {
            vm: vm.name.clone(),
            moves: matches!(search, PlacementPurpose::Migration { .. }),
            obstacles,
            remedy: remedy.unwrap_or_else(|| "add a host: `poolctl host token create`".to_owned()),
        }
        .into()
    }

    /// Returns a VM's placement obstacles on each host except the migration source. Witnesses never run VMs and are
    /// skipped.
    fn obstacles_elsewhere(
        &self,
        vm: &Vm,
        search: PlacementPurpose,
        reserved: &BTreeMap<HostId, Reserved>,
    ) -> Vec<Vec<Rejection>> {
        let leaves = |host| matches!(search, PlacementPurpose::Migration { source } if source == host);
        let others = self.members().filter(|host| !host.is_witness() && !leaves(host.id));
        others.map(|host| self.obstacles(vm, host, search, reserved)).collect()
    }

    /// Returns a host's VMs in drain order: largest first, because a large VM that goes last may find the free memory
    /// fragmented across hosts.
    #[must_use]
    pub fn drain_order(&self, host: HostId) -> Vec<VmId> {
        let mut vms: Vec<&Vm> = self.vms_on(host).collect();
        vms.sort_by_key(|vm| (Reverse(Reserved::of(vm).memory), vm.id));
        vms.into_iter().map(|vm| vm.id).collect()
    }

    /// Returns the VMs that would block a drain of `host` now, each with its reason.
    #[must_use]
    pub fn drain_blockers(&self, host: HostId) -> Vec<DrainBlocker> {
        self.plan_drain(host).blockers
    }

    /// Simulates a drain of `host`. VMs are placed one at a time, so that no capacity is counted twice. VMs that are
    /// migrating or stopping don't block the drain; a starting VM blocks it only if a disk or image is unreachable.
    #[must_use]
    pub fn plan_drain(&self, host: HostId) -> DrainPlan {
        let mut draft = self.clone();
        if let Some(host) = draft.hosts.get_mut(&host)
            && host.duty == HostMaintenance::Active
        {
            host.duty = HostMaintenance::Cordoned;
        }
        let mut plan = DrainPlan::default();
        for id in self.drain_order(host) {
            let Some(vm) =
                draft.vms.get(&id).filter(|vm| vm.intent.is_none() && vm.desired != Desired::Stopped)
            else {
                continue;
            };
            if !vm.is_reported_running() {
                let obstacle = draft.unreachable_boot_data(vm);
                plan.blockers.extend(obstacle.map(|obstacle| DrainBlocker {
                    vm: id,
                    obstacle,
                    is_transient: true,
                }));
                continue;
            }
            match draft.migration_target(id) {
                Ok(target) => {
                    if let Some(vm) = draft.vms.get_mut(&id) {
                        vm.placement = Some(target);
                    }
                    plan.migrations.push((id, target));
                }
                Err(obstacle) => {
                    let search = PlacementPurpose::Migration { source: host };
                    let others = draft.obstacles_elsewhere(vm, search, &draft.reserved());
                    let is_away = |it: &Rejection| matches!(it, Rejection::HostNotUp { .. });
                    let may_pass = others.iter().any(|obstacles| obstacles.iter().all(is_away));
                    plan.blockers.push(DrainBlocker { vm: id, obstacle, is_transient: may_pass });
                }
            }
        }
        plan
    }

    /// Returns a rejection if a disk or image that the VM needs to boot is on no host that is up.
    #[must_use]
    pub fn unreachable_boot_data(&self, vm: &Vm) -> Option<Rejection> {
        let name = || vm.name.clone();
        if let Some(volume) = self.missing_disk(vm) {
            let volume = volume.name.clone();
            return Some(PlacementRejection::DiskOutOfReach { vm: name(), volume }.into());
        }
        let is_up = |host: &HostId| self.hosts.get(host).is_some_and(crate::state::Host::is_up);
        let mut images = vm.spec.images().filter_map(|image| self.images.get(&image));
        let missing = images.find(|image| !image.holders.iter().any(is_up))?;
        Some(PlacementRejection::ImageOutOfReach { vm: name(), image: missing.name.clone() }.into())
    }

    /// Checks that every VM could be migrated off `host` by a drain.
    ///
    /// # Errors
    /// Fails if some VMs would block the drain; the error lists the reasons for the first few.
    pub fn check_drainable(&self, host: HostId) -> Result<(), Rejection> {
        match self.drain_rejection(host, &self.drain_blockers(host)) {
            Some(rejection) => Err(rejection),
            None => Ok(()),
        }
    }

    /// Combines the VMs that block a host's drain into one rejection.
    pub(crate) fn drain_rejection(&self, host: HostId, stays: &[DrainBlocker]) -> Option<Rejection> {
        let first = stays.first()?;
        let reasons = abbreviate(stays.iter().map(|stay| stay.obstacle.to_string()), "VM");
        let remedy = first.obstacle.remedy();
        Some(PlacementRejection::Stays { host: self.host_name(host), reasons, remedy }.into())
    }
}

/// Returns the first `LISTED_MAX` sentences, followed by a count of the omitted ones.
fn abbreviate(sentences: impl ExactSizeIterator<Item = String>, kind: &str) -> Vec<String> {
    let more = sentences.len().saturating_sub(LISTED_MAX);
    let mut listed: Vec<String> = sentences.take(LISTED_MAX).collect();
    if more > 0 {
        listed.push(format!("{} not listed", counted(more, &format!("more {kind}"))));
    }
    listed
}
