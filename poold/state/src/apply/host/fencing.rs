//! Turns fencing off while the pool would not restart a host's guests elsewhere.
//!
//! ```text
//!  fenced ── recovery is off ──▶ Active ── recovery is on ──▶ Ending ── all processes confirm ──▶ fenced
//! ```
//! The record precedes the first guest that ignores the lease, and outlasts the last. `tests/models/lease.pml` checks this.

use crate::apply::{Applied, Change, placement::search::check_up};
use crate::state::{Desired, EventKind, PoolState, Unfenced, Vm};
use crate::{outcome::Outcome, rejection::Rejection, safety::Rule};
use types::HostId;

impl PoolState {
    /// Returns whether other hosts are meant to restart the guests of `host`.
    fn recovers_guests_of(&self, host: HostId) -> bool {
        !self.settings.ha_disarmed && self.members().any(|other| other.id != host && !other.is_witness())
    }

    /// Returns whether the failure of `host` would restart no VM, although recovery is on.
    #[must_use]
    pub fn lacks_fencing(&self, host: HostId) -> bool {
        self.unfenced.contains(&host) && self.recovers_guests_of(host)
    }

    /// Returns whether `host` may have a guest or router that outlives its lease. Only the operator can tell that those have ended.
    #[must_use]
    pub fn may_run_without_lease(&self, host: HostId) -> bool {
        let needs_no_lease = |vm: &Vm| vm.is_lease_exempt() || self.unfenced.contains(&host);
        let incoming = self.running_migrations().filter(|it| it.target == host && it.is_armed());
        self.vms_on(host).chain(incoming.filter_map(|it| self.vms.get(&it.vm))).any(needs_no_lease)
            || self.unfenced.contains(&host) && self.routers_on(host).next().is_some()
    }

    /// Returns whether a daemon may act for `host` although its data directory was last used on another machine.
    /// `tests/models/confirmation.pml` checks this.
    #[must_use]
    pub fn is_former_machine_fenced(&self, host: HostId) -> bool {
        self.hosts.get(&host).is_none_or(|host| !host.is_up())
            && self.unmanaged_vms(host).next().is_none()
            && !(self.may_run_without_lease(host) && Rule::OtherMachineAwaitsConfirmation.holds())
    }

    /// Returns whether `UpdateFencing` would change anything for `host`.
    #[must_use]
    pub fn is_fencing_outdated(&self, host: HostId) -> bool {
        let recovers = self.recovers_guests_of(host);
        match self.unfenced.get(&host) {
            Some(Unfenced::Active) => recovers,
            _ => !recovers && (self.vms_on(host).next().is_some() || self.routers_on(host).next().is_some()),
        }
    }

    /// Checks that the end of the lease of `host` has stopped its highly available `vm`.
    pub(crate) fn check_fenced(&self, vm: &Vm, host: HostId) -> Result<(), Rejection> {
        if self.unfenced.contains(&host) && !vm.is_lease_exempt() {
            return Err(Rejection::MayStillRun { vm: vm.name.clone(), host: self.host_name(host) });
        }
        Ok(())
    }
}

impl Change<'_> {
    pub(crate) fn update_fencing(&mut self, id: HostId) -> Applied {
        check_up(self.state.host(id)?)?;
        if self.state.is_fencing_outdated(id) {
            let next = match self.state.unfenced.get(&id) {
                Some(Unfenced::Active) => Unfenced::Ending { since: self.index },
                _ => {
                    self.health_event(
                        id,
                        "its guests run without a lease, because no other host would restart them",
                    );
                    Unfenced::Active
                }
            };
            self.state.unfenced.insert(id, next);
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn fencing_restored(&mut self, id: HostId, since: u64) -> Applied {
        if self.state.unfenced.get(&id) == Some(&Unfenced::Ending { since }) {
            self.state.unfenced.remove(&id);
            self.health_event(id, "its guests depend on its lease again, and restart elsewhere if it fails");
            self.finish_stops_of_lost(id)?;
        }
        Ok(Outcome::Host(id))
    }

    /// Completes the stops that had to wait because the host was unfenced when it went down.
    pub(crate) fn finish_stops_of_lost(&mut self, id: HostId) -> Result<(), Rejection> {
        if self.state.host(id)?.is_up() {
            return Ok(());
        }
        let stopping =
            self.state.vms_on(id).filter(|vm| vm.desired == Desired::Stopped && !vm.is_lease_exempt());
        stopping
            .filter(|vm| self.state.armed_migration(vm).is_none() && self.state.guest_lease(vm).is_none())
            .map(|vm| vm.id)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|vm| self.finish_stop_of_lost(vm))
    }

    pub(crate) fn health_event(&mut self, id: HostId, message: &str) {
        self.event(EventKind::HostHealth, format!("host {}", self.state.host_name(id)), message.to_owned());
    }
}
