//! Records which hosts have stopped renewing their lease, so that the next leader can declare them down on time.

use crate::apply::{Applied, Change, placement::search::check_up};
use crate::features::Feature;
use crate::outcome::Outcome;
use crate::state::{Event, EventCause, Host, PoolState, Silence};
use std::collections::BTreeSet;
use types::HostId;

impl PoolState {
    /// Returns whether a host is up and renews its lease.
    #[must_use]
    pub fn is_responsive(&self, host: HostId) -> bool {
        self.hosts.get(&host).is_some_and(Host::is_up) && !self.silences.contains(&host)
    }

    /// Returns whether VMs and replicas go to a host only as a last resort, because it is silent.
    pub(crate) fn is_avoided(&self, host: HostId) -> bool {
        self.silences.contains(&host) && self.has_feature(Feature::SilentHosts)
    }

    /// Returns why a host that is up may not protect or manage its VMs.
    #[must_use]
    pub fn lease_problem(&self, host: &Host) -> Option<&'static str> {
        if self.silences.contains(&host.id) {
            Some("it does not renew its lease, and is declared down after the recovery time")
        } else {
            (host.is_up() && self.lacks_fencing(host.id)).then_some(
                "its VMs would not restart elsewhere, since not all its processes follow its lease yet",
            )
        }
    }

    /// Returns the hosts that went down well before the recovery hold was set, if its event still exists.
    #[must_use]
    pub fn down_before_hold(&self) -> BTreeSet<HostId> {
        let is_hold = |it: &&Event| self.cause_of(it) == Some(EventCause::HoldSet);
        let held_ms = self.events.iter().rfind(is_hold).map_or(0, |event| event.time_ms);
        let is_earlier = |lost_ms: u64| lost_ms + self.settings.timing.brake_window_ms < held_ms;
        self.members().filter(|host| host.lost_ms.is_some_and(is_earlier)).map(|host| host.id).collect()
    }
}

impl Change<'_> {
    /// Records that a host has stopped renewing its lease. An existing record is kept, because the host has not been
    /// granted a lease since.
    pub(crate) fn host_silent(&mut self, id: HostId, silent_ms: u64) -> Applied {
        check_up(self.state.host(id)?)?;
        if !self.state.silences.contains(&id) {
            self.state.silences.insert(id, Silence { noted_at: self.index, silent_ms });
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn host_heard(&mut self, id: HostId) -> Applied {
        self.state.silences.remove(&id);
        Ok(Outcome::Host(id))
    }
}
