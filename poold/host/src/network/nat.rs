//! Generates the nftables table for this host's NAT networks. No I/O.
//!
//! | packets | pass |
//! |---|---|
//! | between guests of one network | always |
//! | to a guest from elsewhere | only replies, and ports that the administrator forwards with DNAT |
//! | from a guest to link-local and metadata addresses | only to name servers and opened addresses |
//! | from a guest to the pool's hosts and their storage and migration networks | the same, if the network is isolated |
//! | between other interfaces | not, if only the pool needs IP forwarding: see [`routing`](super::routing) |
//!
//! The table is always replaced whole, in one transaction.

use super::link::{Transit, own_bridge};
use super::udp_flows::UdpFlows;
use pool_state::{
    PoolState,
    limits::DNS_MAX,
    state::{Exit, HostAddresses, HostNetwork, NetworkLink},
};
use proto::{HostId, Ipv4Range, Ipv4Subnet, NetworkId, nic::Forward, traffic::protocol_name};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

/// Cloud metadata addresses: the link-local range, plus those of Azure, Alibaba and Oracle outside it. These services
/// give the host's credentials to any client with the host's address.
const METADATA: &str = "{ 169.254.0.0/16, 168.63.129.16, 100.100.100.200, 192.0.0.192 }";

/// Blocked packets are rejected, not dropped, since cloud-init would otherwise wait minutes for a metadata service.
const REJECT: &str = "reject with icmp type admin-prohibited";

const DNS_PORT: &str = "meta l4proto { tcp, udp } th dport 53";

/// The firewall-relevant settings of a NAT network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatNetwork {
    /// Name of the network's bridge.
    pub bridge: String,
    /// The guests' subnet.
    pub subnet: Ipv4Subnet,
    /// The host's address on the bridge.
    pub gateway: Ipv4Addr,
    /// The network's name servers. If empty, the host's are used.
    pub dns: Vec<Ipv4Addr>,
    /// Address ranges that guests may reach despite the isolation rules, or `None` if the network is not isolated from
    /// the hosts.
    pub open: Option<Vec<Ipv4Range>>,
}

/// The part of the pool state that the NAT table depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NatPolicy {
    /// All NAT networks.
    pub networks: BTreeMap<NetworkId, NatNetwork>,
    /// All addresses of the pool's hosts.
    pub hosts: BTreeSet<Ipv4Addr>,
    /// Subnets dedicated to storage or migration traffic, as address and prefix length.
    pub internal: BTreeSet<(Ipv4Addr, u8)>,
    /// The DNS servers that the pool's hosts offer to their guests, each with its position in the offering host's list.
    pub host_dns: BTreeMap<Ipv4Addr, usize>,
    /// Ports of this host's addresses that lead to a guest or a router.
    pub forwards: Vec<(NetworkId, Ipv4Addr, Forward)>,
}

/// The bridges on which forwarding stays allowed while the pool restricts IP forwarding to its own interfaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForwardingLimit {
    /// All of the host's bridges. They are listed because with `br_netfilter`, bridged frames also pass the forward
    /// hook.
    pub bridges: Vec<String>,
    /// Bridges that belong to other container or VM managers on this host, whose traffic must still be forwarded.
    pub managed: Vec<String>,
}

/// Returns the IPv4 name servers, limited to the number that DHCP offers to guests.
pub fn guest_dns(servers: &[IpAddr]) -> Vec<Ipv4Addr> {
    servers.iter().copied().filter_map(ipv4).take(DNS_MAX).collect()
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(address) = address { Some(address) } else { None }
}

/// Parses the IPv4 address in `IP` or `IP:PORT`.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    text.parse().ok().or_else(|| ipv4(text.parse::<SocketAddr>().ok()?.ip()))
}

impl NatPolicy {
    /// Derives the NAT policy from the pool state. The policy is empty if there are no NAT networks.
    pub fn of(state: &PoolState) -> Self {
        let networks = state.networks.values().filter(|network| network.link == NetworkLink::Nat);
        let networks = networks.filter_map(|network| {
            let addressing = network.addressing.as_ref()?;
            let nat = NatNetwork {
                bridge: own_bridge(network.id.0),
                subnet: addressing.subnet,
                gateway: addressing.gateway?,
                dns: addressing.dns.clone(),
                open: addressing.open.clone(),
            };
            Some((network.id, nat))
        });
        let mut policy = Self { networks: networks.collect(), ..Self::default() };
        if !policy.networks.is_empty() || !state.private_networks.is_empty() {
            state.members().for_each(|host| policy.add_host(&host.address, &host.addresses, &host.network));
        }
        policy
    }

    fn add_host(&mut self, address: &str, further: &HostAddresses, network: &HostNetwork) {
        let main = parse_ipv4(address);
        let dedicated = [&further.storage, &further.migration].map(|text| parse_ipv4(text));
        self.hosts.extend(main.into_iter().chain(dedicated.into_iter().flatten()));
        let gateways = || network.gateways.iter().copied().filter_map(ipv4);
        for address in &network.addresses {
            let Some(ip) = ipv4(address.ip) else { continue };
            self.hosts.insert(ip);
            let subnet = Ipv4Subnet::of(ip, address.prefix_len).filter(|_| dedicated.contains(&Some(ip)));
            // Don't block guests from a storage or migration subnet that is also the LAN (it contains a gateway or the
            // host's main address), since guests must still reach the LAN.
            let subnet = subnet.filter(|subnet| !gateways().chain(main).any(|ip| subnet.contains(ip)));
            self.internal.extend(subnet.map(|subnet| (subnet.address(), subnet.prefix_len())));
        }
        self.host_dns.extend(guest_dns(&network.dns).into_iter().zip(0..));
    }

    /// Returns the nft script that replaces the table. With no networks and no limit, the script only deletes the
    /// table.
    pub fn script(
        &self,
        table: &str,
        own_dns: &[Ipv4Addr],
        limit: Option<&ForwardingLimit>,
        flows: &UdpFlows,
    ) -> String {
        // Delete any old table. Adding it first ensures that the deletion can't fail if there is none.
        let mut lines = vec![format!("add table ip {table}"), format!("delete table ip {table}")];
        if self.networks.is_empty() && limit.is_none() {
            return lines.join("\n") + "\n";
        }
        lines.push(format!("table ip {table} {{"));
        let gateways = self.networks.values().map(|network| network.gateway);
        let hosts: BTreeSet<Ipv4Addr> = self.hosts.iter().copied().chain(gateways).collect();
        let elements = set(&hosts).map(|hosts| format!(" elements = {hosts};")).unwrap_or_default();
        lines.push(format!("set hosts {{ type ipv4_addr;{elements} }}"));
        let mut chain = |name: &str, hook: &str, rules: Vec<String>| {
            lines.push(format!("chain {name} {{ {hook}"));
            lines.extend(rules);
            lines.push("}".to_owned());
        };
        let (mut input, mut prerouting, mut postrouting) = (Vec::new(), Vec::new(), Vec::new());
        for network in self.networks.values() {
            let NatNetwork { bridge, subnet, gateway, .. } = network;
            chain(&format!("{bridge}_out"), "", self.outbound(network, own_dns));
            if network.open.is_some() {
                let mut rules = network.exemptions(own_dns);
                rules
                    .extend([format!("ip daddr {gateway} icmp type echo-request return"), REJECT.to_owned()]);
                chain(&format!("{bridge}_host"), "", rules);
                input.push(format!("iifname \"{bridge}\" jump {bridge}_host"));
            }
            prerouting.extend(self.dns_redirects(network, own_dns));
            postrouting.push(
                flows.rules(*subnet) + &format!("ip saddr {subnet} oifname != \"{bridge}\" masquerade"),
            );
        }
        if !self.forwards.is_empty() {
            // With br_netfilter, this hook also sees the frames that guests send to a router over a bridge.
            prerouting.push("iifname != \"pnet*\" fib daddr type local jump published".to_owned());
            // Migrations use any UDP port.
            let mut rules = vec!["ip saddr @hosts meta l4proto udp return".to_owned()];
            rules.extend(self.forwards.iter().map(|(_, to, forward)| dnat(*forward, *to)));
            chain("published", "", rules);
            chain(
                "output",
                "type nat hook output priority -100;",
                vec!["ip daddr != 127.0.0.0/8 fib daddr type local jump published".to_owned()],
            );
        }
        chain("input", "type filter hook input priority filter;", input);
        chain("forward", "type filter hook forward priority filter;", self.forward(limit));
        chain("prerouting", "type nat hook prerouting priority dstnat;", prerouting);
        chain("postrouting", "type nat hook postrouting priority srcnat;", postrouting);
        lines.join("\n") + "\n}\n"
    }

    fn forward(&self, limit: Option<&ForwardingLimit>) -> Vec<String> {
        // MSS clamping for guests that ignore the MTU, or that learned it before migrating to a host with a smaller
        // one.
        const CLAMP: &str = "tcp flags syn tcp option maxseg size set rt mtu";
        let bridges = || self.networks.values().map(|network| &network.bridge);
        let mut rules = Vec::new();
        for bridge in bridges() {
            rules.push(format!("iifname \"{bridge}\" oifname \"{bridge}\" accept"));
            rules.push(format!("iifname \"{bridge}\" {CLAMP}"));
            rules.push(format!("iifname \"{bridge}\" jump {bridge}_out"));
        }
        for bridge in bridges() {
            rules.push(format!("oifname \"{bridge}\" {CLAMP}"));
            rules.extend(accept_replies(&format!("\"{bridge}\"")));
            rules.push(format!("oifname \"{bridge}\" drop"));
        }
        let Some(ForwardingLimit { bridges, managed }) = limit else { return rules };
        // Accept the traffic of all `pnet*` bridges: another pool on this machine filters its bridges in its own table.
        rules.extend(["iifname \"pnet*\" accept".to_owned(), "oifname \"pnet*\" accept".to_owned()]);
        let pairs = set(bridges.iter().map(|bridge| format!("\"{bridge}\" . \"{bridge}\"")));
        rules.extend(pairs.map(|pairs| format!("iifname . oifname {pairs} accept")));
        if let Some(managed) = set(managed.iter().map(|bridge| format!("\"{bridge}\""))) {
            rules.push(format!("iifname {managed} accept"));
            rules.extend(accept_replies(&managed));
        }
        rules.push("drop".to_owned());
        rules
    }

    /// Returns the rules for packets that the host forwards from guests.
    fn outbound(&self, network: &NatNetwork, own_dns: &[Ipv4Addr]) -> Vec<String> {
        // Drop spoofed and invalid packets, which would not be masqueraded.
        let mut rules =
            vec![format!("ip saddr != {} drop", network.subnet), "ct state invalid drop".to_owned()];
        rules.extend(network.exemptions(own_dns));
        let mut blocked = vec![METADATA.to_owned()];
        if network.open.is_some() {
            blocked.push("@hosts".to_owned());
            blocked.extend(self.internal.iter().map(|(address, bits)| format!("{address}/{bits}")));
        }
        rules.extend(blocked.iter().flat_map(|addresses| to_destination(addresses, REJECT)));
        rules
    }

    /// Returns DNAT rules from other hosts' name servers to this host's. A migrated guest keeps its old name servers
    /// until it renews its DHCP lease, and they may not answer this host.
    fn dns_redirects(&self, network: &NatNetwork, own_dns: &[Ipv4Addr]) -> Vec<String> {
        let foreign = self.host_dns.iter().filter(|(ip, _)| network.dns.is_empty() && !own_dns.contains(ip));
        let redirect = |(server, position): (&Ipv4Addr, &usize)| {
            let own = own_dns.get(position.checked_rem(own_dns.len())?)?;
            Some(format!("iifname \"{}\" ip daddr {server} {DNS_PORT} dnat to {own}", network.bridge))
        };
        foreign.filter_map(redirect).collect()
    }
}

impl NatNetwork {
    /// Returns the nftables rules that exempt traffic from a NAT network's blocking rules. Established connections
    /// aren't exempt, so a newly added blocking rule cuts them.
    fn exemptions(&self, own_dns: &[Ipv4Addr]) -> Vec<String> {
        let mut rules = vec!["ct direction reply return".to_owned(), "ct state related return".to_owned()];
        let dns: BTreeSet<_> = if self.dns.is_empty() { own_dns } else { &self.dns }.iter().collect();
        rules.extend(set(dns).map(|dns| format!("ip daddr {dns} {DNS_PORT} return")));
        rules.extend(self.open.iter().flatten().flat_map(|range| to_destination(range, "return")));
        rules
    }
}

/// Returns two nftables rules that match a packet's destination, one before and one after DNAT. Docker uses DNAT to
/// publish container ports on the host's addresses.
fn to_destination(addresses: impl Display, verdict: &str) -> [String; 2] {
    ["ip daddr", "ct original ip daddr"].map(|field| format!("{field} {addresses} {verdict}"))
}

fn accept_replies(interfaces: &str) -> [String; 3] {
    ["ct direction reply", "ct state related", "ct status dnat"]
        .map(|it| format!("oifname {interfaces} {it} accept"))
}

/// Formats an anonymous nft set, or returns `None` for no elements, since nft has no empty anonymous set.
pub fn set(elements: impl IntoIterator<Item: Display>) -> Option<String> {
    let elements: Vec<String> = elements.into_iter().map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| format!("{{ {} }}", elements.join(", ")))
}

/// Returns the rule that sends a forward's ports to an address.
pub fn dnat(Forward { protocol, public, guest }: Forward, to: Ipv4Addr) -> String {
    let port = if guest == public { String::new() } else { format!(":{guest}") };
    format!("{} dport {public} dnat to {to}{port}", protocol_name(protocol))
}

impl NatPolicy {
    /// Adds the transit links of a host's routers, and the forwards that arrive at its addresses.
    pub fn add_local(&mut self, state: &PoolState, host: HostId) {
        for id in self.networks.keys() {
            let local = state.forwards_on(*id).filter(|(vm, ..)| vm.placement == Some(host));
            self.forwards.extend(local.filter_map(|(_, nic, forward)| Some((*id, nic.ip?, forward))));
        }
        for (id, private) in state.private_networks.iter() {
            let is_local = private.exit == Exit::Host
                && [private.router.host, private.router.next].contains(&Some(host));
            let Some(addressing) =
                state.networks.get(id).and_then(|it| it.addressing.clone()).filter(|_| is_local)
            else {
                continue;
            };
            let transit = Transit::new(*id, private.vni);
            let (bridge, open) = (own_bridge(transit.id.0), Some(addressing.open.unwrap_or_default()));
            self.networks.insert(
                transit.id,
                NatNetwork {
                    bridge,
                    subnet: transit.subnet,
                    gateway: transit.host,
                    dns: addressing.dns,
                    open,
                },
            );
            self.forwards.extend(
                state
                    .forwards_on(*id)
                    .map(|(.., it)| (*id, transit.router, Forward { guest: it.public, ..it })),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::HostAddress;

    #[test]
    fn all_addresses_of_a_host_are_blocked_and_only_its_dedicated_subnets() {
        let on = |subnet| HostAddress {
            link: "eth0".to_owned(),
            ip: [10, subnet, 0, 2].into(),
            prefix_len: 24,
            mtu: 1500,
        };
        let network = HostNetwork {
            addresses: [1, 2, 3, 4].map(on).into(),
            gateways: vec![[10, 3, 0, 1].into()],
            dns: vec!["2001:db8::53".parse().unwrap(), [10, 3, 0, 53].into()],
            ..HostNetwork::default()
        };
        for (storage, migration, internal) in
            [("10.2.0.2:7443", "10.1.0.2", 2), ("10.3.0.2:7443", "10.4.0.2", 4)]
        {
            let further =
                HostAddresses { storage: storage.into(), migration: migration.into(), migration_ports: None };
            let mut policy = NatPolicy::default();
            policy.add_host("10.1.0.2:7443", &further, &network);
            assert_eq!(policy.hosts, [1, 2, 3, 4].map(|subnet| Ipv4Addr::new(10, subnet, 0, 2)).into());
            assert_eq!(policy.internal, [(Ipv4Addr::new(10, internal, 0, 0), 24)].into());
            assert_eq!(policy.host_dns, [(Ipv4Addr::new(10, 3, 0, 53), 0)].into());
        }
    }
}
