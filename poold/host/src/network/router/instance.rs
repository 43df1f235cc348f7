//! The namespace, interfaces and programs of one router. Calls block, except for those about its gate and `is_intact`.

use super::config::{EXIT, INSIDE, Interface, RouterConfig, Topology};
use super::{dns, gate};
use crate::network::link::{Link, LinkOwner, ROUTER_MARK};
use crate::network::namespace::{Namespace, link_index, set_sysctls};
use crate::network::programs::{batch, nft};
use crate::network::{arp, link_name::interface_name, netfilter, udp_flows::UdpFlows};
use guest_net::frame::{TYPE_ARP, announcements};
use pool_state::lease::Gate;
use proto::{MacAddress, NetworkId};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Holds a folder for each router, named like its namespace.
const FOLDERS: &str = "/run/poold-routers";

pub struct Instance {
    id: NetworkId,
    alias: String,
    namespace: Namespace,
    folder: PathBuf,
    /// The loaded NAT rules.
    ruleset: Option<String>,
    flows: UdpFlows,
    /// `None` while it is as an earlier daemon left it.
    pub gate: Option<Gate>,
    gate_socket: Option<File>,
}

/// Returns the routers that an earlier daemon left.
pub fn existing(ours: &LinkOwner) -> Vec<NetworkId> {
    let (prefix, entries) =
        (Namespace::new(ours, "").name, fs::read_dir(FOLDERS).into_iter().flatten().flatten());
    entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok()).collect()
}

impl Instance {
    pub fn new(ours: &LinkOwner, id: NetworkId) -> Self {
        let namespace = Namespace::new(ours, &id.to_string());
        let folder = Path::new(FOLDERS).join(&namespace.name);
        Self {
            id,
            alias: ours.alias() + ROUTER_MARK,
            namespace,
            ruleset: None,
            flows: UdpFlows::load(&folder),
            folder,
            gate: None,
            gate_socket: None,
        }
    }

    /// Returns the name of the host's end of an interface.
    fn port(&self, interface: &str) -> String {
        interface_name(&format!("pr{interface:.2}"), &self.id.0.to_string())
    }

    fn has_ports(&self, topology: &Topology, links: &[Link]) -> bool {
        let named = |name: &str| links.iter().find(|link| link.name == name);
        topology.interfaces().all(|interface| {
            let ends = named(&self.port(interface.name)).zip(named(&interface.bridge));
            ends.is_some_and(|(port, bridge)| port.is_up && port.master == Some(bridge.index))
        })
    }

    /// Returns whether the namespace, ports and DNS server of the last [`Self::apply`] still exist.
    pub fn is_intact(&self, topology: &Topology, links: &[Link]) -> bool {
        self.namespace.exists() && self.has_ports(topology, links) && dns::process(&self.folder).is_some()
    }

    /// Creates, adopts or updates the router. A new one has its gate closed.
    pub fn apply(&mut self, config: &RouterConfig, links: &[Link]) -> io::Result<()> {
        let (topology, stamp) = (&config.topology, self.folder.join("topology"));
        let description = format!("{topology:?}");
        let mtus = topology.interfaces().map(|Interface { bridge, .. }| {
            let found = links.iter().find(|link| link.name == *bridge);
            found.map(|link| link.mtu).ok_or_else(|| io::Error::other(format!("there is no bridge {bridge}")))
        });
        let mtus = mtus.collect::<io::Result<Vec<u32>>>()?;
        let is_intact = fs::read_to_string(&stamp).is_ok_and(|it| it == description)
            && self.namespace.has_link(INSIDE)
            && self.has_ports(topology, links);
        if !is_intact {
            self.destroy()?;
            self.create(topology, &mtus)?;
            fs::write(stamp, description)?;
            self.flows.forget_record();
        }
        self.flows.set(config.forwards.iter().copied());
        let ruleset = config.ruleset(&self.flows);
        if self.ruleset.as_ref() != Some(&ruleset) {
            self.namespace.enter(|| {
                nft(&ruleset)?;
                set_sysctls(&[("netfilter/nf_conntrack_tcp_be_liberal", 1), ("ipv4/ip_forward", 1)])?;
                self.flows.delete_stale(|ip| topology.inside.subnet.contains(ip), &BTreeSet::new());
                Ok(())
            })?;
        }
        self.ruleset = Some(ruleset);
        dns::apply(&self.namespace, &self.folder, &config.dnsmasq(), &config.hosts)
    }

    /// Creates the namespace. Like taps, its ports change neither the MTU nor the address of their bridges.
    fn create(&self, topology: &Topology, bridge_mtus: &[u32]) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        self.folder
            .ancestors()
            .take(2)
            .try_for_each(|it| fs::set_permissions(it, fs::Permissions::from_mode(0o755)))?;
        self.namespace.recreate(&[
            ("ipv4/ip_forward", 0),
            ("ipv4/conf/all/arp_ignore", 1),
            ("ipv4/conf/all/rp_filter", 1),
            ("ipv4/conf/all/send_redirects", 0),
            ("ipv4/conf/default/send_redirects", 0),
            ("ipv6/conf/default/disable_ipv6", 1),
            ("ipv6/conf/default/accept_dad", 0),
            ("ipv6/conf/all/forwarding", 1),
        ])?;
        let (mac, Self { namespace, alias, .. }, mut attach) = (topology.mac, self, String::new());
        let mut port_mac = mac;
        port_mac.0[0] = 0xfe;
        for (Interface { name, bridge, mtu, .. }, port_mtu) in topology.interfaces().zip(bridge_mtus) {
            let (port, inner) = (self.port(name), &namespace.name);
            batch(
                "ip",
                &format!(
                    "link add {port} address {port_mac} mtu {} type veth peer name {name} address {mac} mtu {mtu} netns {inner}\n",
                    port_mtu.max(mtu)
                ),
            )?;
            set_sysctls(&[(&format!("ipv6/conf/{port}/disable_ipv6"), 1)])?;
            attach += &format!("link set {port} alias \"{alias}\" master {bridge} up\n");
        }
        namespace.enter(|| {
            nft(&gate::create(topology.interfaces().map(|it| it.name)))?;
            set_sysctls(&[
                ("ipv6/conf/inside/disable_ipv6", topology.ipv6_prefix.is_none().into()),
                ("ipv6/conf/exit/accept_ra", 2),
                ("ipv6/conf/exit/disable_ipv6", (!topology.routes_ipv6).into()),
            ])?;
            batch("ip", &topology.commands())
        })?;
        batch("ip", &attach)
    }

    pub fn set_gate(&mut self, gate: Gate) -> io::Result<()> {
        if self.gate != Some(gate) {
            let socket = self.gate_socket.take().map_or_else(|| self.namespace.enter(netfilter::open), Ok)?;
            gate::set(&socket, gate)?;
            (self.gate, self.gate_socket) = (Some(gate), Some(socket));
        }
        Ok(())
    }

    pub fn follows_lease(&self) -> bool {
        Gate::follows_lease(self.gate, || {
            [INSIDE, EXIT].iter().any(|name| link_index(&self.port(name)).is_ok())
        })
    }

    /// Tells the bridges and switches where the router is.
    pub fn announce(&self, topology: &Topology) -> io::Result<()> {
        self.namespace.enter(|| {
            // Closing a packet socket takes milliseconds, so all stay open until the end.
            let mut sockets = Vec::new();
            for interface in topology.interfaces().filter(|it| it.is_claimed) {
                let mut socket = File::from(arp::open(link_index(interface.name)?, TYPE_ARP)?);
                announcements(topology.mac, Some(interface.ip))
                    .iter()
                    .try_for_each(|frame| socket.write_all(frame))?;
                sockets.push(socket);
            }
            Ok(())
        })
    }

    /// Returns another machine that has the exit's address.
    pub fn probe(&self, topology: &Topology) -> io::Result<Option<MacAddress>> {
        let Some(exit) = &topology.exit else { return Ok(None) };
        self.namespace
            .enter(|| Ok(arp::who_has(link_index(EXIT)?, topology.mac, &[exit.ip])?.into_values().next()))
    }

    pub fn destroy(&mut self) -> io::Result<()> {
        let ports = [INSIDE, EXIT].map(|it| self.port(it));
        batch(
            "ip",
            &ports
                .iter()
                .filter(|it| link_index(it).is_ok())
                .map(|it| format!("link delete {it}\n"))
                .collect::<String>(),
        )?;
        (self.ruleset, self.gate, self.gate_socket) = (None, Some(Gate::Closed), None);
        dns::stop(&self.folder);
        self.namespace.delete()?;
        if self.folder.exists() { fs::remove_dir_all(&self.folder) } else { Ok(()) }
    }
}
