//! Finds what the loss of a zone would cost. Hosts without the label share one zone.

use crate::plural::listed;
use crate::state::{Host, PoolState, Volume};
use std::collections::BTreeSet;
use types::{HostId, StoreId};

/// Returns the zone that has the most of `hosts`, and how many.
pub(crate) fn largest<'a>(hosts: impl Iterator<Item = &'a Host>) -> (&'a str, usize) {
    let zones: Vec<&str> = hosts.map(Host::zone).collect();
    let sizes = zones.iter().map(|zone| (*zone, zones.iter().filter(|other| *other == zone).count()));
    sizes.max_by_key(|(_, size)| *size).unwrap_or_default()
}

impl PoolState {
    /// Returns whether all hosts with block stores have a zone, and not all the same.
    pub fn has_zones(&self) -> bool {
        let zones: BTreeSet<&str> = self.replica_hosts().map(Host::zone).collect();
        zones.len() > 1 && !zones.contains("")
    }

    /// Returns how many of `stores` are left without the zone that has the most.
    fn outside_largest_zone(&self, stores: impl Iterator<Item = StoreId>) -> usize {
        let hosts: Vec<&Host> = stores.filter_map(|id| Some(self.store(id)?.host)).collect();
        hosts.len() - largest(hosts.iter().copied()).1
    }

    /// Returns whether a replica is in the second zone of a volume that has its write minimum in each of two.
    pub fn is_in_second_zone(&self, volume: &Volume, store: StoreId) -> bool {
        let zone = |id: &StoreId| self.store(*id).map_or("", |store| store.host.zone());
        let zones: BTreeSet<&str> = volume.replicas.iter().map(zone).collect();
        zones.len() == 2
            && !zones.contains("")
            && zones.last() == Some(&zone(&store))
            && self.outside_largest_zone(volume.replicas.iter().copied()) >= volume.min_isr()
    }
}

/// Returns the ways in which a pool with zones still depends on one of them, each with its remedy.
pub fn warnings(state: &PoolState, voters: &[HostId]) -> Vec<String> {
    if !state.has_zones() {
        let (unlabelled, labelled): (Vec<&Host>, Vec<&Host>) =
            state.replica_hosts().partition(|it| it.zone().is_empty());
        let names = listed(&Vec::from_iter(unlabelled.iter().map(|host| host.name.as_str())));
        let text = format!(
            "no replica moves between zones while host {names} has none; set it with `poolctl host label`"
        );
        return Vec::from_iter((!unlabelled.is_empty() && !labelled.is_empty()).then_some(text));
    }
    let mut found = Vec::new();
    let (zone, votes) = largest(voters.iter().filter_map(|id| state.hosts.get(id)));
    if votes > 0 && votes * 2 >= voters.len() {
        found.push(format!(
            "zone {zone} has {votes} of {} votes; the quorum needs a host or witness in a third zone",
            voters.len()
        ));
    }
    let (mut confined, mut stalling) = (Vec::new(), Vec::new());
    let wants_replicas = |volume: &&Volume| volume.replicas_wanted > 1 || !volume.replicas_explicit;
    for volume in state.listed_volumes().filter(wants_replicas) {
        if state.outside_largest_zone(state.serving_members(volume).map(|it| it.store)) == 0 {
            confined.push(volume.name.as_str());
        } else if state.outside_largest_zone(volume.replicas.iter().copied()) < volume.min_isr() {
            stalling.push(volume.name.as_str());
        }
    }
    if !confined.is_empty() {
        found.push(format!(
            "one zone has all in-sync replicas of volume {}; see `poolctl volume health`",
            listed(&confined)
        ));
    }
    if !stalling.is_empty() {
        found.push(format!(
            "losing a zone would stop the writes to volume {}; two zones need 4 replicas, or 2",
            listed(&stalling)
        ));
    }
    found
}
