//! Guest leases, with which a VM outlives the daemon of its host.
//!
//! The record precedes the first grant and outlasts the last, and the VM starts nowhere else meanwhile. It can be created
//! only while the host is up, so the log decides between it and a recovery. `tests/models/guest_lease.pml` checks this.

use crate::apply::{Applied, Change};
use crate::command::VmCommand;
use crate::features::Feature;
use crate::outcome::Outcome;
use crate::rejection::{ClusterRejection, Rejection};
use crate::safety::Rule;
use crate::state::{Desired, GuestLease, Host, HostState, PoolState, Vm};
use std::collections::BTreeMap;
use types::{Epoch, HostId, VmId};

impl PoolState {
    /// Returns the record that lets a process of `vm` outlive the lease of its current host.
    pub fn guest_lease(&self, vm: &Vm) -> Option<&GuestLease> {
        self.guest_leases.get(&vm.id).filter(|lease| vm.placement == Some(lease.host))
    }

    /// Returns the VMs that run on `host` although its daemon is silent.
    pub fn unmanaged_vms(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        let here = self
            .guest_leases
            .iter()
            .filter(move |(_, lease)| lease.host == host && !self.is_responsive(host));
        here.filter_map(|(id, _)| self.vms.get(id)).filter(|vm| self.guest_lease(vm).is_some())
    }

    /// Returns the VM if its process of `epoch` is the one that should run it.
    pub(crate) fn leasable_vm(&self, id: VmId, epoch: Epoch) -> Option<&Vm> {
        let vm =
            self.vms.get(&id).filter(|vm| vm.process_epoch() == epoch && vm.desired != Desired::Stopped)?;
        // The source of such a migration takes the VM back when the target goes down.
        let migration = vm.intent.and_then(|intent| self.migrations.get(&intent.migration));
        let may_return = migration.is_some_and(|it| it.is_committed() && it.handover.is_none());
        (vm.is_reported_running() || !may_return).then_some(vm)
    }

    /// Returns the host on which a guest lease may begin for this process.
    pub(crate) fn host_of_new_guest_lease(&self, id: VmId, epoch: Epoch) -> Option<HostId> {
        let vm = self.leasable_vm(id, epoch).filter(|vm| self.guest_lease(vm).is_none())?;
        vm.placement.filter(|host| self.hosts.get(host).is_some_and(Host::is_up))
    }

    /// Checks an operator's word that a host is off against its guest leases, which prove that it is alive.
    pub(crate) fn check_may_be_off(&self, host: HostId) -> Result<(), Rejection> {
        let is_checked =
            self.has_feature(Feature::SilentHosts) && Rule::GuestLeasesRefuteConfirmation.holds();
        let proof = self.unmanaged_vms(host).next().filter(|_| is_checked);
        let Some(vm) = proof else { return Ok(()) };
        Err(ClusterRejection::HostAlive { host: self.host_name(host), vm: vm.name.clone() }.into())
    }

    /// Returns how an operator proves that no guest runs on a host that is down.
    pub(crate) fn confirmation(&self, host: &Host) -> String {
        let name = &host.name;
        match self.unmanaged_vms(host.id).next() {
            Some(_) => format!("only the daemon of {name} is silent, so start poold there"),
            None => format!(
                "bring {name} back, or make sure that it is off, then run `poolctl host confirm-dead {name}`"
            ),
        }
    }

    /// Checks that the VM of a host that is down holds no guest lease.
    pub(crate) fn check_no_guest_lease(&self, vm: &Vm) -> Result<(), Rejection> {
        let Some(lease) = self.guest_lease(vm) else { return Ok(()) };
        Err(ClusterRejection::HostUnmanaged { host: self.host_name(lease.host), vm: vm.name.clone() }.into())
    }
}

impl Change<'_> {
    pub(super) fn begin_guest_leases(&mut self, vms: &BTreeMap<VmId, Epoch>) -> Applied {
        for (id, epoch) in vms {
            if let Some(host) = self.state.host_of_new_guest_lease(*id, *epoch) {
                self.state
                    .guest_leases
                    .insert(*id, GuestLease { host, since: self.index, is_revoked: false });
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn end_guest_leases(&mut self, vms: &BTreeMap<VmId, u64>) -> Applied {
        for (id, since) in vms {
            if self.state.guest_leases.get(id).is_none_or(|lease| lease.since != *since) {
                continue;
            }
            let host =
                self.state.vms.get(id).and_then(|vm| self.state.hosts.get(&self.state.guest_lease(vm)?.host));
            let lost = host.filter(|host| !host.is_up()).map(|host| host.name.clone());
            self.state.guest_leases.remove(id);
            if let Some(host) = lost {
                self.vm_lost_its_host(*id, &host)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Pauses no guest that the pool would not restart.
    pub(super) fn recover_guests(&mut self, id: HostId) -> Applied {
        let host = self.state.host(id)?;
        if host.state != HostState::Lost {
            return Err(Rejection::HostNotLost { host: host.name.clone(), state: host.state });
        }
        if self.state.settings.ha_braked {
            return Err(Rejection::RecoveryOnHold);
        }
        if self.state.settings.ha_disarmed {
            return Err(Rejection::Disarmed);
        }
        let mut foreseen = self.state.clone();
        foreseen.guest_leases = Default::default();
        for vm in self.state.vms_on(id).filter(|vm| !vm.is_lease_exempt() && vm.desired != Desired::Stopped) {
            let recovery =
                VmCommand::RecoverVm { vm: vm.id, expect_epoch: vm.epoch, host: foreseen.host_for(vm)? };
            (foreseen, _) = foreseen.rehearse(recovery.into(), self.time_ms)?;
        }
        self.revoke_guest_leases(id);
        self.health_event(
            id,
            &format!("its VMs are recovered elsewhere, as requested by {}", self.principal),
        );
        Ok(Outcome::Host(id))
    }

    pub(super) fn revoke_guest_leases(&mut self, host: HostId) {
        self.state.guest_leases.update(|lease| lease.host == host, |lease| lease.is_revoked = true);
    }
}
