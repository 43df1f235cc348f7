//! The tunnels that a host should have.

use pool_state::PoolState;
use pool_state::state::{NetworkFault, Tunnel};
use proto::{HostId, NetworkId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredOverlay {
    pub segments: BTreeMap<NetworkId, Segment>,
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
    /// The names of the peers whose probes should arrive.
    pub probing: BTreeMap<HostId, String>,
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
        let segments = state.private_networks.iter().map(|(id, it)| {
            let probing = peers().filter(|host| {
                state.is_responsive(host.id)
                    && host.unready(*id).is_none_or(|it| it.fault != NetworkFault::Missing)
            });
            (
                *id,
                Segment {
                    vni: it.vni,
                    plain: it.plain,
                    mtu: it.mtu,
                    probing: probing.map(|host| (host.id, host.name.clone())).collect(),
                },
            )
        });
        let of_links = hosts().flat_map(|host| state.links_of(host.id)).map(|link| link.address.ip());
        Self {
            segments: segments.collect(),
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
