//! Network reports of hosts: each host's own addresses and routes, and the readiness of the pool's networks on that
//! host.
//!
//! A VM is placed only on hosts that have all its networks, preferably on those where none is degraded. A running VM is
//! never migrated because of a network fault: when a switch fails, every host would evacuate its VMs.

use crate::{
    apply::{Applied, Change, truncate_text},
    limits::HOST_SUBNETS_MAX,
    outcome::Outcome,
    rejection::{NetworkRejection, Rejection},
    spec::VmSpec,
    state::{EventKind, Host, HostNetwork, NetworkFault, PoolState, Unready},
};
use std::collections::BTreeSet;
use types::{HostId, NetworkId};

impl Host {
    /// Returns the fault that this host reports for a pool network, if any.
    #[must_use]
    pub fn unready(&self, network: NetworkId) -> Option<&Unready> {
        self.network.unready.get(&network)
    }
}

impl PoolState {
    /// Returns the smallest MTU that hosts report for a network, so that a guest can migrate to any of them. Returns
    /// `None` if no host reports an MTU.
    #[must_use]
    pub fn network_mtu(&self, network: NetworkId) -> Option<u32> {
        if let Some(private) = self.private_networks.get(&network) {
            return Some(private.mtu);
        }
        let hosts = self.members().filter(|host| !host.is_witness());
        hosts.filter_map(|host| host.network.mtus.get(&network)).copied().min()
    }

    /// Returns a rejection for each of the VM's networks that is missing on `host`.
    pub(crate) fn missing_networks(&self, spec: &VmSpec, host: &Host) -> Vec<Rejection> {
        let missing = unready_networks(spec, host).filter(|(_, it)| it.fault == NetworkFault::Missing);
        let obstacle = |(network, unready): (NetworkId, &Unready)| {
            let (host, reason) = (host.name.clone(), unready.reason.clone());
            NetworkRejection::Missing { network: self.network_name(network), host, reason }.into()
        };
        missing.map(obstacle).collect()
    }
}

/// Returns the VM's networks that are not ready on `host`, without duplicates.
pub(crate) fn unready_networks<'h>(
    spec: &VmSpec,
    host: &'h Host,
) -> impl Iterator<Item = (NetworkId, &'h Unready)> + use<'h> {
    let networks: BTreeSet<NetworkId> = spec.nics.iter().map(|nic| nic.network).collect();
    networks.into_iter().filter_map(|network| Some((network, host.unready(network)?)))
}

impl Change<'_> {
    pub(crate) fn host_network(&mut self, id: HostId, report: &HostNetwork) -> Applied {
        self.check_member(id)?;
        let mut network = report.clone();
        network.addresses.truncate(HOST_SUBNETS_MAX);
        network.routes.truncate(HOST_SUBNETS_MAX);
        network.gateways.truncate(HOST_SUBNETS_MAX);
        network.dns.truncate(HOST_SUBNETS_MAX);
        // Ignore networks that were deleted after the host made its report.
        network.unready.retain(|id, _| self.state.networks.contains(id));
        network.mtus.retain(|id, _| self.state.networks.contains(id));
        network.unready.values_mut().for_each(|unready| unready.reason = truncate_text(&unready.reason));
        let host = self.host_mut(id)?;
        let name = host.name.clone();
        let before = std::mem::replace(&mut host.network, network.clone());
        let concerned: BTreeSet<NetworkId> =
            before.unready.keys().chain(network.unready.keys()).copied().collect();
        for id in concerned {
            let (old, new) = (before.unready.get(&id), network.unready.get(&id));
            let Some(object) = self.state.networks.get(&id).map(|it| format!("network {}", it.name)) else {
                continue;
            };
            if old.map(|it| it.fault) == new.map(|it| it.fault) {
                continue;
            }
            let message = match new {
                Some(Unready { fault, reason }) => format!("{} at host {name}: {reason}", fault.as_str()),
                None => format!("ready at host {name} again"),
            };
            self.event(EventKind::Network, object, message);
        }
        Ok(Outcome::Host(id))
    }
}
