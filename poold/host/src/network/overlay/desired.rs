//! The tunnels that a host should have.

use pool_state::state::{Host, NetworkFault, Tunnel};
use pool_state::{PoolState, features::Feature};
use proto::{HostId, NetworkId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredOverlay {
    pub segments: BTreeMap<NetworkId, Segment>,
    /// The networks that carry probes, each with the names of the peers whose probes should arrive.
    pub probing: BTreeMap<NetworkId, BTreeMap<HostId, String>>,
    /// All hosts get broadcasts, so that one without a daemon still finds guests and routers that have moved.
    pub peers: Vec<Peer>,
    pub own: Option<Tunnel>,
    pub is_over_ipv6: bool,
    /// All addresses of all hosts.
    pub hosts: BTreeSet<IpAddr>,
}

/// The VXLAN of one private network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub vni: u32,
    pub plain: bool,
    pub mtu: u32,
    /// The network whose probes take the same path, and so stand for this one's.
    pub probed_by: NetworkId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub address: IpAddr,
    pub tunnel: Option<Tunnel>,
}

impl DesiredOverlay {
    pub fn of(state: &PoolState, me: HostId) -> Self {
        let hosts = || state.members().filter(|host| !host.is_witness());
        if state.private_networks.is_empty() || hosts().all(|host| host.id != me) {
            return Self::default();
        }
        let peers = || hosts().filter(|host| host.id != me);
        let mut segments = BTreeMap::new();
        let mut probing = BTreeMap::new();
        // The first network of each path carries its probes. The state decides, so the hosts agree on it.
        let mut first_of_path = BTreeMap::new();
        for (&id, private) in state.private_networks.iter() {
            let is_missing =
                |host: &&Host| host.unready(id).is_some_and(|it| it.fault == NetworkFault::Missing);
            let absent: BTreeSet<HostId> = hosts().filter(is_missing).map(|host| host.id).collect();
            // A host of the previous release expects probes on every network.
            let alone = (!state.has_feature(Feature::SharedProbes)).then_some(id);
            let probed_by =
                *first_of_path.entry((private.plain, private.mtu, absent.clone(), alone)).or_insert(id);
            segments
                .insert(id, Segment { vni: private.vni, plain: private.plain, mtu: private.mtu, probed_by });
            if probed_by == id {
                let expected =
                    peers().filter(|host| state.is_responsive(host.id) && !absent.contains(&host.id));
                probing.insert(id, expected.map(|host| (host.id, host.name.clone())).collect());
            }
        }
        let of_links = hosts().flat_map(|host| state.links_of(host.id)).map(|link| link.address.ip());
        Self {
            segments,
            probing,
            peers: peers()
                .filter_map(|host| {
                    Some(Peer {
                        address: state.overlay_address(me, host.id)?,
                        tunnel: state.tunnels.get(&host.id).copied(),
                    })
                })
                .collect(),
            own: state.tunnels.get(&me).copied(),
            is_over_ipv6: state.overlay_address(me, me).is_some_and(|ip| ip.is_ipv6()),
            hosts: of_links.chain(hosts().flat_map(|host| &host.network.addresses).map(|it| it.ip)).collect(),
        }
    }
}
