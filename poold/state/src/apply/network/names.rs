//! The names and port forwards by which the VMs of a network are reached.

use crate::state::{Key, Network, NicSpec, PoolState, Vm};
use std::collections::BTreeSet;
use types::NetworkId;
use types::nic::{Forward, is_dns_label};

/// Maximum size of the lines for a container's `/etc/hosts`, which must fit one frame of its agent.
const CONTAINER_HOSTS_BYTES_MAX: usize = 200 << 10;

impl Network {
    /// Returns the DNS domain of the network's VMs.
    #[must_use]
    pub fn domain(&self) -> String {
        format!("{}.internal", self.name.to_ascii_lowercase().replace('.', "-"))
    }
}

impl PoolState {
    fn running_nics_on(&self, network: NetworkId, key: Key) -> impl Iterator<Item = (&Vm, &NicSpec)> {
        self.vms_with(key).flat_map(move |vm| {
            vm.running_spec().nics.iter().filter(move |nic| nic.network == network).map(move |nic| (vm, nic))
        })
    }

    /// Returns the forwards of a network, with the NIC as its guest has it now.
    pub fn forwards_on(&self, network: NetworkId) -> impl Iterator<Item = (&Vm, &NicSpec, Forward)> {
        self.running_nics_on(network, Key::Extras(network))
            .flat_map(|(vm, nic)| vm.options_of(nic).forwards.iter().map(move |it| (vm, nic, *it)))
    }

    /// Returns a hosts(5) line for each included VM of a network. An alias never shadows the name of a VM.
    pub fn host_lines(&self, network: &Network, includes: impl Fn(&Vm) -> bool) -> Vec<String> {
        let nics: Vec<_> = self
            .running_nics_on(network.id, Key::Network(network.id))
            .filter(|(vm, _)| includes(vm))
            .collect();
        let (taken, domain): (BTreeSet<_>, _) =
            (nics.iter().map(|(vm, _)| vm.name.to_ascii_lowercase()).collect(), network.domain());
        let line = |(vm, nic): (&Vm, &NicSpec)| {
            let aliases =
                vm.options_of(nic).aliases.iter().filter(|it| !taken.contains(&it.to_ascii_lowercase()));
            let names = std::iter::once(&vm.name).chain(aliases).map(|name| {
                if is_dns_label(name) {
                    format!(" {name}.{domain} {name}")
                } else {
                    format!(" {name}.{domain}")
                }
            });
            Some(format!("{}{}\n", nic.ip?, names.collect::<String>()))
        };
        nics.into_iter().filter_map(line).collect()
    }

    /// Returns the lines for a container's `/etc/hosts`: the VMs of the same owner on its networks.
    #[must_use]
    pub fn container_hosts(&self, vm: &Vm) -> String {
        let has_same_owner = |other: &Vm| {
            self.settings
                .access_keys
                .iter()
                .all(|key| other.metadata.labels.get(key) == vm.metadata.labels.get(key))
        };
        let networks = vm
            .running_spec()
            .nics
            .iter()
            .filter(|_| vm.spec.container.is_some())
            .filter_map(|nic| self.networks.get(&nic.network));
        let mut bytes = 0;
        networks
            .flat_map(|network| self.host_lines(network, has_same_owner))
            .take_while(|line| {
                bytes += line.len();
                bytes <= CONTAINER_HOSTS_BYTES_MAX
            })
            .collect()
    }
}
