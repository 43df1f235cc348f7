//! Turns fencing off while the pool would not restart a host's guests elsewhere.
//!
//! ```text
//!  fenced ── recovery is off ──▶ Active ── recovery is on ──▶ Ending ── all processes confirm ──▶ fenced
//! ```
//! The record precedes the first guest that ignores the lease, and outlasts the last. `tests/models/lease.pml` checks this.

use crate::apply::{Applied, Change, placement::search::check_up};
use crate::state::{Desired, EventKind, PoolState, Unfenced, Vm};
use crate::{outcome::Outcome, rejection::Rejection};
use types::HostId;

impl PoolState {
    /// Returns whether `UpdateFencing` would change anything for `host`.
    #[must_use]
    pub fn is_fencing_outdated(&self, host: HostId) -> bool {
        let is_alone = self.members().all(|other| other.id == host || other.is_witness());
        let recovers = !self.settings.ha_disarmed && !is_alone;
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
