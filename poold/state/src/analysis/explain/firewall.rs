//! Explains whether one endpoint may connect to a port of another.

use crate::state::{Exit, PoolState, Vm};
use std::net::{IpAddr, SocketAddr};
use types::{NetworkId, traffic::Direction};

/// One end of a connection: a VM's NIC, or an address outside the pool.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    nic: Option<(&'a Vm, NetworkId)>,
    /// `None` if the pool does not assign the address.
    ip: Option<IpAddr>,
}

impl<'a> Endpoint<'a> {
    #[must_use]
    pub fn of_vm(vm: &'a Vm) -> Vec<Self> {
        vm.running_spec()
            .nics
            .iter()
            .map(|nic| Self { nic: Some((vm, nic.network)), ip: nic.ip.map(IpAddr::V4) })
            .collect()
    }

    /// Returns the visible NICs with this address, or else an outside endpoint.
    #[must_use]
    pub fn of_address(state: &'a PoolState, ip: IpAddr) -> Vec<Self> {
        let vms = state.vms.values().filter(|vm| vm.name != crate::scope::HIDDEN);
        let nics: Vec<_> = vms.flat_map(Self::of_vm).filter(|it| it.ip == Some(ip)).collect();
        if nics.is_empty() { vec![Self { nic: None, ip: Some(ip) }] } else { nics }
    }
}

/// The steps of a connection, each with whether it passes.
type Steps = Vec<(bool, String)>;

/// Returns whether a connection is allowed between any two of the endpoints, and the reasons.
#[must_use]
pub fn explain(
    state: &PoolState,
    from: &[Endpoint<'_>],
    to: &[Endpoint<'_>],
    protocol: u8,
    port: u16,
) -> (bool, Vec<String>) {
    let query = &Query { state, protocol, port };
    let paths = from.iter().flat_map(|from| to.iter().map(move |to| query.follow(*from, *to)));
    let best = paths.min_by_key(|steps| (steps.iter().any(|it| !it.0), !steps[0].0, steps.len()));
    let steps = best.unwrap_or_else(|| vec![(false, "one of the VMs has no NIC".to_owned())]);
    (steps.iter().all(|it| it.0), steps.into_iter().map(|it| it.1).collect())
}

#[derive(Clone, Copy)]
struct Query<'a> {
    state: &'a PoolState,
    protocol: u8,
    port: u16,
}

impl Query<'_> {
    /// Returns the private or NAT network of an endpoint, unless the other end is inside it too.
    fn translating(&self, end: Endpoint<'_>, other: Endpoint<'_>) -> Option<NetworkId> {
        let network = self.state.networks.get(&end.nic?.1).filter(|it| !it.link.is_lan())?;
        let is_inside = match (other.nic, other.ip) {
            (Some((_, id)), _) => id == network.id,
            (None, Some(IpAddr::V4(ip))) => network.addressing.iter().any(|it| it.subnet.contains(ip)),
            (None, ip) => self.state.private_networks.get(&network.id).is_some_and(|it| {
                it.routes_ipv6 || it.ipv6_prefix.zip(ip).is_some_and(|(own, ip)| own.contains(ip))
            }),
        };
        (!is_inside).then_some(network.id)
    }

    fn follow(&self, from: Endpoint<'_>, to: Endpoint<'_>) -> Steps {
        let (state, mut steps, mut source, mut destination, mut sent) =
            (self.state, Steps::new(), from.ip, to.ip, *self);
        if let Some((network, (vm, _))) = self.translating(to, from).zip(to.nic) {
            let name = state.network_name(network);
            let found = state.forwards_on(network).find(|(to, _, it)| {
                to.id == vm.id && it.protocol == self.protocol && it.guest.contains(self.port)
            });
            let Some((.., forward)) = found else {
                return vec![(
                    false,
                    format!(
                        "the client is outside network {name}, and no forward leads to this port of vm {}",
                        vm.name
                    ),
                )];
            };
            (destination, sent.port) = (
                state.outside_address(network, Some(vm)),
                forward.public.first + (self.port - forward.guest.first),
            );
            steps.push((true, format!("the connection enters network {name} by the forward {forward}")));
        }
        if let Some((network, (vm, _))) = self.translating(from, to).zip(from.nic) {
            source = state.outside_address(network, Some(vm));
            steps.insert(0, self.leave(network, source, destination));
        }
        if steps.is_empty() {
            steps.push((true, "no router of the pool is on the path".to_owned()));
        }
        steps.extend(from.nic.map(|nic| sent.decide(nic, Direction::Out, destination)));
        steps.extend(to.nic.map(|nic| self.decide(nic, Direction::In, source)));
        steps
    }

    fn leave(&self, id: NetworkId, source: Option<IpAddr>, destination: Option<IpAddr>) -> (bool, String) {
        let (name, exit) =
            (self.state.network_name(id), self.state.private_networks.get(&id).map(|it| it.exit));
        let open = self.state.networks.get(&id).and_then(|it| it.addressing.as_ref()?.open.as_ref());
        let is_open = matches!(destination, Some(IpAddr::V4(ip)) if open.map_or(exit.is_none(), |it| it.iter().any(|it| it.contains(ip))));
        let is_host = self
            .state
            .members()
            .flat_map(|host| &host.network.addresses)
            .any(|it| Some(it.ip) == destination);
        match (exit.unwrap_or_default(), source) {
            (Exit::None, _) => (false, format!("network {name} has no exit")),
            (Exit::Host, _) if is_host && !is_open => {
                (false, format!("network {name} is isolated from the addresses of hosts"))
            }
            (_, Some(source)) => {
                (true, format!("the connection leaves network {name} with the address {source}"))
            }
            (_, None) => (true, format!("the connection leaves network {name} with the address of a host")),
        }
    }

    fn decide(
        &self,
        (vm, network): (&Vm, NetworkId),
        direction: Direction,
        peer: Option<IpAddr>,
    ) -> (bool, String) {
        let (state, name, way) = (self.state, &vm.name, direction.as_str());
        if !state.is_filtered(vm, direction) {
            return (
                true,
                format!(
                    "vm {name} lets everything {way}: it has no {}",
                    if direction == Direction::In { "rule set" } else { "--out rule" }
                ),
            );
        }
        let mut rules = state.rule_sets_of(vm).flat_map(|set| set.rules.iter().map(move |rule| (set, rule)));
        let found = rules.find(|(set, rule)| {
            rule.direction == direction
                && rule.service.matches(self.protocol, self.port)
                && state
                    .peer_prefixes(set, &rule.peer, network)
                    .prefixes()
                    .iter()
                    .any(|it| peer.map_or(it.length() == 0, |ip| it.contains(ip)))
        });
        if let Some((set, rule)) = found {
            return (true, format!("vm {name} lets it {way} by rule set {}: --{way} {rule}", set.name));
        }
        let sets: Vec<&str> = state.rule_sets_of(vm).map(|set| set.name.as_str()).collect();
        let peer =
            peer.map_or_else(|| "an address that the pool does not know".to_owned(), |ip| ip.to_string());
        (false, format!("vm {name} drops it: no --{way} rule of {} allows it for {peer}", sets.join(", ")))
    }
}

impl PoolState {
    /// Returns the outside address of a private network, or that of a VM behind NAT.
    #[must_use]
    pub fn outside_address(&self, network: NetworkId, vm: Option<&Vm>) -> Option<IpAddr> {
        let host = match self.private_networks.get(&network) {
            Some(private) if private.exit == Exit::Host => private.router.host?,
            Some(private) => return private.exit.lan().map(|(_, ip)| ip.into()),
            None => vm?.placement?,
        };
        self.hosts.get(&host)?.address.parse::<SocketAddr>().ok().map(|it| it.ip())
    }
}
