//! The number of replicas that volumes should have, and warnings about volumes that have fewer.
//!
//! The wanted number depends on the members of the pool, not on which of them are available. A volume that is created while a host is
//! drained or lost starts degraded, and the planner adds the missing replicas later.

use crate::{
    limits::STORE_REPLICAS_PERCENT_MAX,
    state::{DiskMaintenance, Host, HostState, PoolState, StoreSpace, Volume},
};

/// Maximum number of volumes listed by name in a warning; further volumes are only counted.
const NAMED_VOLUMES_MAX: usize = 3;

impl PoolState {
    /// Returns a volume's place in the order of resyncs: 0 if it is below its write minimum, else the number of replicas
    /// that it has left. A volume that lacks none, as during a move, comes last.
    #[must_use]
    pub fn resync_rank(&self, volume: &Volume) -> usize {
        match self.serving_members(volume).count() {
            serving if serving < volume.min_isr() => 0,
            serving if serving < volume.replicas_wanted as usize => serving,
            _ => usize::MAX,
        }
    }

    /// Returns the members that store replicas, whether they are available or not.
    pub(crate) fn replica_hosts(&self) -> impl Iterator<Item = &Host> {
        self.members().filter(|host| {
            host.state != HostState::Joining
                && !host.is_witness()
                && self.host_removal_policy(host.id).is_none()
                && self.stores_of(host.id).any(|store| store.duty() == DiskMaintenance::Active)
        })
    }

    /// Returns how much volume data fits with the default number of replicas before the disks refuse new replicas: in
    /// all, and in addition to what they hold.
    #[must_use]
    pub fn usable_bytes(&self) -> [u64; 2] {
        [false, true].map(|counts_used| {
            let room = |space: StoreSpace| {
                (space.capacity.0 / 100 * STORE_REPLICAS_PERCENT_MAX).saturating_sub(if counts_used {
                    space.used.0
                } else {
                    0
                })
            };
            let of_host = |host: &Host| {
                let disks = self
                    .stores_of(host.id)
                    .filter(|it| it.duty() == DiskMaintenance::Active && it.problem().is_none());
                disks.filter_map(|disk| disk.space()).map(room).fold(0, u64::saturating_add)
            };
            let mut hosts: Vec<u64> = self.replica_hosts().map(of_host).collect();
            hosts.sort_unstable();
            // The largest hosts hold one replica each at most, so the others must have room for the rest.
            let replicas = self.default_replicas() as usize;
            let limit = |largest: usize| {
                hosts.iter().rev().skip(largest).copied().fold(0, u64::saturating_add)
                    / (replicas - largest) as u64
            };
            (0..replicas).map(limit).min().unwrap_or(0)
        })
    }

    /// Returns the pool's `replicas-default`, limited to one replica per host.
    #[must_use]
    pub fn default_replicas(&self) -> u32 {
        let hosts = u32::try_from(self.replica_hosts().count()).unwrap_or(u32::MAX);
        hosts.min(self.settings.replicas_default).max(1)
    }

    /// Returns the volumes that want fewer replicas than the default, although no operator chose their number.
    pub fn volumes_below_default(&self) -> impl Iterator<Item = &Volume> {
        let default = self.default_replicas();
        self.listed_volumes().filter(move |volume| volume.is_below(default))
    }

    fn is_absent(&self, host: &Host) -> bool {
        !self.stores_of(host.id).any(|store| store.may_have_replicas())
    }
}

impl Volume {
    /// Returns whether the volume's replica count is below `default` without an operator having set it explicitly.
    #[must_use]
    pub fn is_below(&self, default: u32) -> bool {
        !self.replicas_explicit && self.replicas_wanted < default
    }
}

/// Returns a message that lists the volumes configured with fewer replicas than the pool's default, or `None` if there
/// are none.
#[must_use]
pub fn below_default(state: &PoolState) -> Option<String> {
    let mut volumes = state.volumes_below_default();
    let names: Vec<&str> = volumes.by_ref().take(NAMED_VOLUMES_MAX).map(|it| it.name.as_str()).collect();
    let subject = match (names.as_slice(), volumes.count()) {
        ([], _) => return None,
        ([name], _) => format!("volume {name} has"),
        (_, 0) => format!("volumes {} have", names.join(", ")),
        (_, more) => format!("volumes {} and {more} more have", names.join(", ")),
    };
    Some(format!("{subject} fewer replicas than the default of {}", state.default_replicas()))
}

/// Returns whether an open volume acknowledges writes that only one replica has, although it should have more.
#[must_use]
pub fn writes_single_copy(state: &PoolState, volume: &Volume) -> bool {
    let is_writable = volume.owner.is_some() && volume.min_isr() == 1;
    is_writable && volume.replicas_wanted > 1 && state.serving_members(volume).count() == 1
}

/// Returns the warning about volumes with too few replicas ([`below_default`]), with its remedy.
#[must_use]
pub fn warning(state: &PoolState) -> Option<String> {
    below_default(state).map(|problem| format!("{problem}; run `poolctl volume raise-replicas`"))
}

/// Explains why a new volume can't get the default number of replicas now, if it can't.
#[must_use]
pub fn shortage(state: &PoolState) -> Option<String> {
    let (absent, available): (Vec<&Host>, Vec<&Host>) =
        state.replica_hosts().partition(|host| state.is_absent(host));
    let (available, wanted) = (available.len(), state.default_replicas());
    if absent.is_empty() || available >= wanted as usize {
        return None;
    }
    let hosts = unavailable(&absent);
    Some(format!(
        "new volumes have only {available} of {wanted} replicas while {hosts}; the pool adds the others afterwards"
    ))
}

/// Names the absent hosts that could take a volume's missing replicas, as a clause: `host h2 is unavailable`.
#[must_use]
pub fn awaited_hosts(state: &PoolState, volume: &Volume) -> Option<String> {
    let is_awaited = |host: &&Host| state.is_absent(host) && state.replica_at(volume, host.id).is_none();
    let hosts: Vec<&Host> = state.replica_hosts().filter(is_awaited).collect();
    (!hosts.is_empty()).then(|| unavailable(&hosts))
}

fn unavailable(hosts: &[&Host]) -> String {
    match hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().as_slice() {
        [name] => format!("host {name} is unavailable"),
        names => format!("hosts {} are unavailable", names.join(", ")),
    }
}
