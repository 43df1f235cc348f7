//! The settings of a router, and the scripts for its interfaces, NAT and DNS server.

use crate::network::link::{Transit, own_bridge};
use crate::network::nat::{dnat, set};
use crate::network::udp_flows::UdpFlows;
use pool_state::PoolState;
use pool_state::state::{Exit, NetworkLink};
use proto::traffic::{IpPrefix, TCP, protocol_name};
use proto::{HostId, Ipv4Subnet, MacAddress, NetworkId, nic::Forward};
use std::net::{IpAddr, Ipv4Addr};

/// Names of the interfaces in the router's namespace.
pub const INSIDE: &str = "inside";
pub const EXIT: &str = "exit";
/// Matches a FIN or RST of an unknown connection, from which the kernel starts no tracking.
const CLOSING: &str = "ct state invalid tcp flags & (fin | rst) != 0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub name: &'static str,
    pub bridge: String,
    pub ip: Ipv4Addr,
    pub subnet: Ipv4Subnet,
    pub mtu: u32,
    /// Whether the address is known to be free, so that the interface may have it.
    pub is_claimed: bool,
}

/// The settings whose change needs a new namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    pub mac: MacAddress,
    pub inside: Interface,
    pub exit: Option<Interface>,
    pub gateway: Option<Ipv4Addr>,
    pub ipv6_prefix: Option<IpPrefix>,
    pub routes_ipv6: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterConfig {
    pub topology: Topology,
    pub forwards: Vec<(Ipv4Addr, Forward)>,
    /// With `--exit host`, the host's addresses, at which guests reach the forwards too.
    host_addresses: Vec<IpAddr>,
    domain: String,
    upstream: Vec<Ipv4Addr>,
    pub hosts: String,
}

impl Topology {
    pub fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        std::iter::once(&self.inside).chain(&self.exit)
    }

    /// Returns the `ip` commands that configure the interfaces in the namespace.
    pub fn commands(&self) -> String {
        let mut commands = "link set lo up\n".to_owned();
        for Interface { name, ip, subnet, is_claimed, .. } in self.interfaces() {
            commands += &format!("link set {name} up\n");
            commands
                .extend(is_claimed.then(|| format!("address add {ip}/{} dev {name}\n", subnet.prefix_len())));
        }
        commands.extend(
            self.gateway
                .filter(|_| self.interfaces().all(|it| it.is_claimed))
                .map(|ip| format!("route add default via {ip}\n")),
        );
        commands.extend(
            self.ipv6_prefix.map(|prefix| format!("address add {}1/64 dev {INSIDE}\n", prefix.address())),
        );
        commands
    }
}

impl RouterConfig {
    pub fn of(state: &PoolState, id: NetworkId, host: HostId, own_dns: Vec<Ipv4Addr>) -> Option<Self> {
        let (network, private, host) =
            (state.networks.get(&id)?, state.private_networks.get(&id)?, state.hosts.get(&host)?);
        let (addressing, mac, mtu) = (network.addressing.as_ref()?, state.router_mac(id), private.mtu);
        let inside = Interface {
            name: INSIDE,
            bridge: own_bridge(id.0),
            ip: addressing.gateway?,
            subnet: addressing.subnet,
            mtu,
            is_claimed: true,
        };
        let (exit, gateway) = match private.exit {
            Exit::None => (None, None),
            Exit::Host => {
                let Transit { id, subnet, host, router } = Transit::new(id, private.vni);
                (
                    Some(Interface { name: EXIT, bridge: own_bridge(id.0), ip: router, subnet, ..inside }),
                    Some(host),
                )
            }
            Exit::Lan { network: lan, ip, subnet, gateway } => {
                let bridge = if let NetworkLink::Bridge { bridge } = &state.networks.get(&lan)?.link {
                    bridge.clone()
                } else {
                    own_bridge(lan.0)
                };
                let mtu = state.network_mtu(lan).unwrap_or(1500);
                (
                    Some(Interface {
                        name: EXIT,
                        bridge,
                        ip,
                        subnet,
                        mtu,
                        is_claimed: private.probed == Some((ip, mac)),
                    }),
                    gateway,
                )
            }
        };
        let mut upstream = if addressing.dns.is_empty() { own_dns } else { addressing.dns.clone() };
        upstream.retain(|ip| exit.is_some() || addressing.subnet.contains(*ip));
        Some(Self {
            topology: Topology {
                mac,
                inside,
                exit,
                gateway,
                ipv6_prefix: private.ipv6_prefix,
                routes_ipv6: private.routes_ipv6,
            },
            forwards: state
                .forwards_on(id)
                .filter_map(|(_, nic, forward)| Some((nic.ip?, forward)))
                .collect(),
            host_addresses: host
                .network
                .addresses
                .iter()
                .map(|it| it.ip)
                .filter(|ip| ip.is_ipv4() && private.exit == Exit::Host)
                .collect(),
            domain: network.domain(),
            upstream,
            hosts: state.host_lines(network, |_| true).concat(),
        })
    }

    /// Returns the nftables script for NAT. A new router picks connections up from their next packet, so it never
    /// answers an unknown segment with a reset, and each forward has a reverse rule.
    pub fn ruleset(&self, flows: &UdpFlows) -> String {
        let Some(Interface { ip: outside, .. }) = self.topology.exit else { return String::new() };
        let Interface { ip: gateway, subnet, .. } = self.topology.inside;
        let public = set(self.host_addresses.iter().copied().chain([outside.into()])).unwrap_or_default();
        let (mut published, mut reverse, mut admitted) = (String::new(), String::new(), String::new());
        for &(ip, forward) in &self.forwards {
            let (protocol, guest) = (protocol_name(forward.protocol), forward.guest);
            published += &format!("{}; ", dnat(forward, ip));
            reverse += &format!(
                "oifname {EXIT:?} ip saddr {ip} {protocol} sport {guest} snat to {outside}:{}; ",
                forward.public
            );
            admitted += &format!("ip daddr {ip} {protocol} dport {guest} ct status dnat accept; ");
        }
        let ended = flows.rules(subnet);
        let [closing_in, closing_out] = self.closing_rules(outside);
        format!(
            "add table ip router; delete table ip router
            table ip router {{
            chain published {{ {published}}}
            chain closing_in {{ {closing_in}}}
            chain closing_out {{ {closing_out}}}
            chain closing {{ type filter hook prerouting priority mangle
                {CLOSING} iifname {EXIT:?} ip daddr {outside} jump closing_in; }}
            chain prerouting {{ type nat hook prerouting priority dstnat; ip daddr {public} jump published; }}
            chain postrouting {{ type nat hook postrouting priority srcnat
                {reverse}{ended}oifname {EXIT:?} snat to {outside}
                ip saddr {subnet} ct status dnat snat to {gateway}; }}
            chain input {{ type filter hook input priority filter
                ct direction reply accept; iifname {EXIT:?} ip protocol != icmp drop; }}
            chain forward {{ type filter hook forward priority filter; policy drop
                {CLOSING} jump closing_out
                ct state invalid drop; tcp flags syn tcp option maxseg size set rt mtu
                ct direction reply accept; ct state related accept
                {admitted}iifname {INSIDE:?} oifname {EXIT:?} accept; }}
            }}\n"
        )
    }

    /// Returns the rules that translate [`CLOSING`] segments of forwards without state, before and after routing.
    fn closing_rules(&self, outside: Ipv4Addr) -> [String; 2] {
        let (mut before, mut after) = (String::new(), String::new());
        for (ip, Forward { public, guest, .. }) in self.forwards.iter().filter(|it| it.1.protocol == TCP) {
            // A range keeps its port numbers.
            let port =
                |field, to| if public == guest { String::new() } else { format!("tcp {field} set {to}") };
            before += &format!("tcp dport {public} ip daddr set {ip} {} accept; ", port("dport", guest));
            after += &format!("iifname {EXIT:?} ip daddr {ip} tcp dport {guest} accept; ");
            after += &format!(
                "oifname {EXIT:?} ip saddr {ip} tcp sport {guest} ip saddr set {outside} {} accept; ",
                port("sport", public)
            );
        }
        [before, after]
    }

    /// Returns the configuration of dnsmasq, without its files. DHCP stays in the NICs.
    pub fn dnsmasq(&self) -> String {
        let mut text = format!(
            "interface={INSIDE}\nuser=nobody\nno-resolv\nno-hosts\ndomain-needed\ncache-size=1000\nlocal=/{}/\n",
            self.domain
        );
        text.extend(self.upstream.iter().map(|ip| format!("server={ip}\n")));
        if let Some(prefix) = self.topology.ipv6_prefix {
            // With a lifetime of 0, guests get no default route.
            let lifetime_s = if self.topology.routes_ipv6 { 1800 } else { 0 };
            text += &format!(
                "leasefile-ro\nquiet-ra\ndhcp-range={},ra-only,64\nra-param={INSIDE},60,{lifetime_s}\n",
                prefix.address()
            );
        }
        text
    }
}
