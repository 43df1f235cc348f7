//! Plans the changes to this host's links by comparing the desired configuration with the existing links. No I/O.

use super::link::{Link, LinkOwner, Vlan, own_bridge};
use super::{link_name::interface_name, nat::NatPolicy, overlay::DesiredOverlay, tap};
use crate::supervisor::{ProcessKey, Subject};
use pool_state::{PoolState, state::NetworkLink};
use proto::{Ipv4Subnet, MacAddress, NetworkId};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

/// A problem that prevents a network from being set up on this host. Each message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The network uses a bridge that the operator must create, and it doesn't exist on this host.
    #[error(
        "there is no bridge {0}; create it with `poold bridge create {0} --uplink INTERFACE`, or with `ip link add {0} type bridge` \
         for VMs of this host alone"
    )]
    NoBridge(String),
    /// A link with the bridge's name exists but is not a bridge.
    #[error("{0} is not a bridge; delete the network and create it with another bridge")]
    NotABridge(String),
    /// The uplink of a VLAN network does not exist.
    #[error("there is no interface {0}; add it or delete the network")]
    NoUplink(String),
    /// The host already has an interface on this VLAN. A second one on the uplink would steal its traffic, because
    /// Linux passes tagged frames to a port's VLAN interface before the port's bridge or bond.
    #[error(
        "VLAN {tag} on {uplink} would intercept the frames of this host's interface {interface}; make {interface} a port of \
         a bridge and use that with `--bridge`, or choose another VLAN"
    )]
    VlanInUse {
        /// The network's uplink.
        uplink: String,
        /// The network's VLAN id.
        tag: u16,
        /// The interface that receives this VLAN.
        interface: String,
    },
    /// The interface name that the pool needs is taken by an interface that doesn't belong to the pool.
    #[error("{0} exists and does not belong to this pool; remove it with `ip link delete {0}`")]
    Foreign(String),
    /// The guests' subnet contains an address of this host, of its gateway or of another host of the pool.
    #[error(
        "{subnet} contains {address}, which this host needs for itself ({what}); give the network another subnet"
    )]
    SubnetInUse {
        /// The guest subnet that contains `address`.
        subnet: Ipv4Subnet,
        /// An address in the guest subnet that the host needs for itself.
        address: Ipv4Addr,
        /// Description of the host's own use of the conflicting address, for the error message.
        what: String,
    },
    /// A step of the host's network configuration failed.
    #[error("{0}")]
    Failed(String),
}

/// The desired network configuration of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredNetworks {
    bridges: BTreeMap<NetworkId, Bridge>,
    /// The tap devices that should exist, by interface name.
    taps: BTreeMap<String, Tap>,
    /// Addresses of the pool's hosts.
    hosts: BTreeSet<Ipv4Addr>,
    /// The firewall rules for the pool's NAT networks.
    pub nat: NatPolicy,
    pub overlay: DesiredOverlay,
    /// The taps that carry VLANs.
    pub trunks: Vec<(NetworkId, String, Vec<proto::traffic::NumberRange>)>,
}

/// The tap of a VM's NIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Tap {
    network: NetworkId,
    address: MacAddress,
}

/// Returns the tap's own MAC address, which differs from the guest's. A bridge adopts the lowest address of its ports,
/// and a change disconnects the host until its peers relearn it, so taps get high addresses.
fn tap_address(nic: MacAddress) -> MacAddress {
    const HIGHEST: u8 = 0xfe;
    let [_, rest @ ..] = nic.0;
    let [a, b, c, d, e] = rest;
    MacAddress([HIGHEST, a, b, c, d, e])
}

/// The Linux bridge that carries a pool network on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Bridge {
    name: String,
    made_by: BridgeKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum BridgeKind {
    Operator,
    Vlan {
        uplink: String,
        vlan: u16,
        link: String,
    },
    Nat {
        gateway: Ipv4Addr,
        subnet: Ipv4Subnet,
    },
    /// The overlay adds its VXLAN port.
    Private,
}

impl DesiredNetworks {
    /// Derives the host's desired network configuration from the pool state, including the taps of the processes in
    /// `keys`.
    pub fn of(state: &PoolState, keys: &[ProcessKey]) -> Self {
        let own = |id: NetworkId| own_bridge(id.0);
        let mut wanted = Self { nat: NatPolicy::of(state), ..Self::default() };
        let addresses = state.members().filter_map(|host| host.address.parse::<SocketAddr>().ok());
        wanted.hosts = addresses
            .filter_map(|address| match address.ip() {
                IpAddr::V4(ip) if !ip.is_loopback() => Some(ip),
                _ => None,
            })
            .collect();
        for network in state.networks.values() {
            let addressing = network.addressing.as_ref();
            let (name, made_by) = match &network.link {
                NetworkLink::Bridge { bridge } => (bridge.clone(), BridgeKind::Operator),
                NetworkLink::Vlan { uplink, vlan } => {
                    let link = interface_name("pvlan", &network.id.0.to_string());
                    (own(network.id), BridgeKind::Vlan { uplink: uplink.clone(), vlan: *vlan, link })
                }
                NetworkLink::Private => (own(network.id), BridgeKind::Private),
                NetworkLink::Nat => {
                    // `apply` guarantees that a NAT network has addressing and a gateway.
                    let Some(addressing) = addressing else { continue };
                    let Some(gateway) = addressing.gateway else { continue };
                    (own(network.id), BridgeKind::Nat { gateway, subnet: addressing.subnet })
                }
            };
            wanted.bridges.insert(network.id, Bridge { name, made_by });
        }
        for key in keys {
            let Subject::Vm(vm) = key.subject else { continue };
            let nics = state.vms.get(&vm).into_iter().flat_map(|vm| vm.running_spec().plugged_nics());
            for (index, nic) in nics {
                if let (Ok(name), Some(mac)) = (tap::name(*key, index), nic.mac) {
                    wanted.trunks.extend(
                        (!nic.options.vlans.is_empty())
                            .then(|| (nic.network, name.clone(), nic.options.vlans.clone())),
                    );
                    wanted.taps.insert(name, Tap { network: nic.network, address: tap_address(mac) });
                }
            }
        }
        wanted
    }

    /// Adds the parts that differ between hosts: tunnels, transit links and forwards.
    pub fn at_host(mut self, state: &PoolState, host: proto::HostId) -> Self {
        self.overlay = DesiredOverlay::of(state, host);
        self.nat.add_local(state, host);
        for (id, nat) in &self.nat.networks {
            self.bridges.insert(
                *id,
                Bridge {
                    name: nat.bridge.clone(),
                    made_by: BridgeKind::Nat { gateway: nat.gateway, subnet: nat.subnet },
                },
            );
        }
        self
    }

    /// Returns whether no bridge or tap is needed.
    pub fn is_empty(&self) -> bool {
        self.bridges.is_empty() && self.taps.is_empty()
    }

    /// Returns each network with the name of its bridge and, for a VLAN network, of its uplink.
    pub fn carriers(&self) -> impl Iterator<Item = (NetworkId, &str, Option<&str>)> {
        self.bridges.iter().map(|(id, bridge)| {
            let uplink = match &bridge.made_by {
                BridgeKind::Vlan { uplink, .. } => Some(uplink.as_str()),
                BridgeKind::Private | BridgeKind::Operator | BridgeKind::Nat { .. } => None,
            };
            (*id, bridge.name.as_str(), uplink)
        })
    }
}

/// One change to the host's network interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Creates a bridge.
    AddBridge { network: NetworkId, name: String, address: MacAddress },
    /// Creates a VLAN interface on an uplink.
    AddVlan { network: NetworkId, name: String, vlan: Vlan },
    /// Sets the alias that marks a link as the pool's.
    Mark { link: u32, alias: String },
    /// Isolates one of the pool's bridges or VLAN interfaces from the host's IP stack. Disables IPv6, and allows IPv4
    /// only if the host has an address on that link.
    Isolate { network: NetworkId, name: String },
    /// Disables IPv6 on a tap. A failure is harmless, since a bridge port receives nothing for the host.
    DisableIpv6 { name: String },
    /// Sets a tap's MAC address and MTU before it joins its bridge, which would otherwise adopt the tap's smaller MTU.
    SetUpTap { network: NetworkId, link: u32, address: MacAddress, mtu: u32 },
    /// Attaches a link to a bridge.
    Enslave { network: NetworkId, link: u32, bridge: u32 },
    /// Brings a network interface up.
    Up { link: u32 },
    /// Adds an address to a link.
    AddAddress { network: NetworkId, link: u32, address: Ipv4Addr, prefix_len: u8 },
    /// Removes an IP address from a network interface.
    RemoveAddress { link: u32, address: Ipv4Addr, prefix_len: u8 },
    /// Deletes a network interface.
    Remove { link: u32 },
}

/// The planned link changes, and the problems that block networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkPlan {
    /// The steps that change the host's network links, in the order in which to apply them.
    pub steps: Vec<Step>,
    /// The networks that can't be set up on this host, each with the cause.
    pub problems: BTreeMap<NetworkId, Problem>,
}

impl LinkPlan {
    /// Records that an interface configuration step failed. The step's network counts as not ready, unless the next
    /// reconciliation pass finds the step done.
    pub fn note_failure(&mut self, step: &Step, cause: &str) {
        let network = match step {
            Step::AddBridge { network, .. }
            | Step::AddVlan { network, .. }
            | Step::Isolate { network, .. }
            | Step::SetUpTap { network, .. }
            | Step::Enslave { network, .. }
            | Step::AddAddress { network, .. } => *network,
            Step::Mark { .. }
            | Step::DisableIpv6 { .. }
            | Step::Up { .. }
            | Step::Remove { .. }
            | Step::RemoveAddress { .. } => return,
        };
        self.problems.insert(network, Problem::Failed(cause.to_owned()));
    }
}

/// The network interfaces that exist on this host, with lookup by name and by owner.
struct ExistingLinks<'a> {
    links: &'a [Link],
    by_name: BTreeMap<&'a str, &'a Link>,
    /// The links that are not the pool's.
    own: Vec<&'a Link>,
    ours: &'a LinkOwner,
    alias: String,
}

impl<'a> ExistingLinks<'a> {
    fn named(&self, name: &str) -> Option<&'a Link> {
        self.by_name.get(name).copied()
    }

    /// Returns whether a network interface belongs to the pool: it has the pool's alias, or was just created and has no
    /// alias yet.
    fn is_ours(&self, link: &Link) -> bool {
        link.alias == self.alias || link.alias.is_empty()
    }
}

/// Plans the steps that bring the existing links to the desired configuration.
pub fn plan(ours: &LinkOwner, wanted: &DesiredNetworks, links: &[Link]) -> LinkPlan {
    let by_name = links.iter().map(|link| (link.name.as_str(), link)).collect();
    let own = links.iter().filter(|link| !link.is_of_pool(ours)).collect();
    let seen = ExistingLinks { links, by_name, own, ours, alias: ours.alias() };
    let mut planned = LinkPlan::default();
    let mut kept = BTreeSet::new();
    for (&network, bridge) in &wanted.bridges {
        if let Err(problem) =
            reconcile_bridge(&seen, wanted, (network, bridge), &mut kept, &mut planned.steps)
        {
            planned.problems.insert(network, problem);
        }
    }
    for (name, desired) in &wanted.taps {
        let bridge = wanted.bridges.get(&desired.network).and_then(|bridge| seen.named(&bridge.name));
        let (Some(tap), Some(bridge)) = (seen.named(name), bridge) else { continue };
        kept.insert(name.clone());
        planned.steps.extend(tap.has_ipv6.then(|| Step::DisableIpv6 { name: name.clone() }));
        planned.steps.extend(reconcile_tap(tap, *desired, bridge));
    }
    let stale = links.iter().filter(|link| link.alias == seen.alias && !kept.contains(&link.name));
    planned.steps.extend(stale.map(|link| Step::Remove { link: link.index }));
    planned
}

/// Plans the steps for a network's bridge, stopping at the first problem.
fn reconcile_bridge(
    seen: &ExistingLinks<'_>,
    wanted: &DesiredNetworks,
    (network, bridge): (NetworkId, &Bridge),
    kept: &mut BTreeSet<String>,
    steps: &mut Vec<Step>,
) -> Result<(), Problem> {
    let found = seen.named(&bridge.name);
    if let Some(link) = found.filter(|link| !link.is_bridge) {
        return Err(Problem::NotABridge(link.name.clone()));
    }
    if bridge.made_by == BridgeKind::Operator {
        return if found.is_some() { Ok(()) } else { Err(Problem::NoBridge(bridge.name.clone())) };
    }
    let Some(found) = found else {
        let name = bridge.name.clone();
        let address = if let BridgeKind::Nat { subnet, .. } = bridge.made_by {
            check_subnet_is_free(seen, wanted, subnet)?;
            seen.ours.gateway_address(&name)
        } else {
            seen.ours.bridge_address(&name)
        };
        steps.push(Step::AddBridge { network, name, address });
        return Ok(());
    };
    steps.extend(reconcile_own_link(seen, network, found, kept)?);
    let present = found.addresses.iter().map(|&(address, prefix_len)| Step::RemoveAddress {
        link: found.index,
        address,
        prefix_len,
    });
    match &bridge.made_by {
        BridgeKind::Operator => {}
        // A former NAT network still has the gateway's address, which is now the router's.
        BridgeKind::Private => steps.extend(present),
        BridgeKind::Vlan { uplink, vlan, link } => {
            // Keep the network's VLAN interface for as long as the network exists, even if the uplink is missing.
            let port = seen.named(link);
            if let Some(uplink) = seen.named(uplink) {
                // Check for a VLAN conflict before marking the existing bridge port as kept. A conflict then removes
                // the port, so that the host receives that VLAN's frames again.
                check_vlan_is_free(seen, uplink, *vlan, link)?;
            }
            steps.extend(
                port.map(|port| reconcile_own_link(seen, network, port, kept))
                    .transpose()?
                    .unwrap_or_default(),
            );
            let uplink = seen.named(uplink).ok_or_else(|| Problem::NoUplink(uplink.clone()))?;
            let vlan = Vlan { uplink: uplink.index, tag: *vlan };
            match port {
                None => steps.push(Step::AddVlan { network, name: link.clone(), vlan }),
                // The network's uplink or VLAN tag has changed. Remove the VLAN interface; the next reconciliation pass
                // recreates it.
                Some(port) if port.vlan != Some(vlan) => steps.push(Step::Remove { link: port.index }),
                Some(port) => steps.extend(reconcile_port(network, port, found)),
            }
        }
        BridgeKind::Nat { gateway, subnet } => {
            if let Err(problem) = check_subnet_is_free(seen, wanted, *subnet) {
                // The subnet may have become conflicting after the bridge got its addresses, so remove them.
                steps.extend(present);
                return Err(problem);
            }
            let (address, prefix_len) = (*gateway, subnet.prefix_len());
            if !found.addresses.contains(&(address, prefix_len)) {
                // The network's gateway address has changed, so remove the bridge's old addresses before adding the new
                // one.
                steps.extend(present);
                steps.push(Step::AddAddress { network, link: found.index, address, prefix_len });
            }
        }
    }
    Ok(())
}

/// Checks that no interface other than `own` receives this VLAN from the uplink, directly or through the bonds and bridges above it.
fn check_vlan_is_free(seen: &ExistingLinks<'_>, uplink: &Link, tag: u16, own: &str) -> Result<(), Problem> {
    let master = |index: &u32| seen.links.iter().find(|link| link.index == *index)?.master;
    let mut carriers = std::iter::successors(Some(uplink.index), master).take(seen.links.len());
    let user = carriers.find_map(|uplink| {
        seen.links.iter().find(|link| link.vlan == Some(Vlan { uplink, tag }) && link.name != own)
    });
    match user {
        Some(user) => {
            Err(Problem::VlanInUse { uplink: uplink.name.clone(), tag, interface: user.name.clone() })
        }
        None => Ok(()),
    }
}

/// Checks that a guest subnet contains no address of this host, of its gateways or of the pool's other hosts.
fn check_subnet_is_free(
    seen: &ExistingLinks<'_>,
    wanted: &DesiredNetworks,
    subnet: Ipv4Subnet,
) -> Result<(), Problem> {
    let links = || seen.own.iter();
    let own = links().flat_map(|link| {
        link.addresses.iter().map(|(ip, _)| (*ip, format!("it is the address of {}", link.name)))
    });
    let gateways = links().flat_map(|link| {
        let v4 = link.gateways.iter().filter_map(|ip| if let IpAddr::V4(ip) = ip { Some(*ip) } else { None });
        v4.map(|ip| (ip, format!("it is the gateway at {}", link.name)))
    });
    let hosts = wanted.hosts.iter().map(|ip| (*ip, "it is a host of the pool".to_owned()));
    match own.chain(gateways).chain(hosts).find(|(ip, _)| subnet.contains(*ip)) {
        Some((address, what)) => Err(Problem::SubnetInUse { subnet, address, what }),
        None => Ok(()),
    }
}

/// Plans the steps that repair a network interface created by the pool: restore its ownership alias, isolate it from
/// the host's IP stack, and bring it up.
fn reconcile_own_link(
    seen: &ExistingLinks<'_>,
    network: NetworkId,
    link: &Link,
    kept: &mut BTreeSet<String>,
) -> Result<Vec<Step>, Problem> {
    if !seen.is_ours(link) {
        return Err(Problem::Foreign(link.name.clone()));
    }
    kept.insert(link.name.clone());
    let mut steps = Vec::new();
    if link.alias != seen.alias {
        steps.push(Step::Mark { link: link.index, alias: seen.alias.clone() });
    }
    if link.has_ipv6 || !link.filters_ipv4 {
        steps.push(Step::Isolate { network, name: link.name.clone() });
    }
    if !link.is_up {
        steps.push(Step::Up { link: link.index });
    }
    Ok(steps)
}

/// Plans the steps that attach a tap to its bridge. An attached tap is not reconfigured, since the bridge may have
/// adopted its MAC address.
fn reconcile_tap(tap: &Link, desired: Tap, bridge: &Link) -> Vec<Step> {
    /// The kernel's maximum MTU for taps; bridges can have a larger one.
    const MTU_MAX: u32 = 65_521;
    let (Tap { network, address }, mtu) = (desired, bridge.mtu.min(MTU_MAX));
    let is_set_up = tap.mac == Some(address) && tap.mtu == mtu;
    if tap.master.is_none() && !is_set_up {
        // Set the tap's MAC address and MTU first; the next reconciler pass then attaches the tap to the bridge.
        return vec![Step::SetUpTap { network, link: tap.index, address, mtu }];
    }
    reconcile_port(network, tap, bridge)
}

/// Plans the steps that keep a link attached to its bridge and up.
fn reconcile_port(network: NetworkId, port: &Link, bridge: &Link) -> Vec<Step> {
    let mut steps = Vec::new();
    if port.master != Some(bridge.index) {
        steps.push(Step::Enslave { network, link: port.index, bridge: bridge.index });
    }
    if !port.is_up {
        steps.push(Step::Up { link: port.index });
    }
    steps
}

#[cfg(test)]
mod tests;
