//! The `poolctl net` commands: manage the networks of VMs.

pub mod firewall;
mod forward;
mod private;
mod set;

use crate::commands::owners::show_owned;
use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    failure::Failure,
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::{Args, Subcommand, ValueEnum};
use private::PrivateArguments;
use proto::{
    Ipv4Range, Ipv4Subnet, NetworkId,
    settings::NetworkSetting,
    v1::{
        self, CreateNetworkRequest, DeleteNetworkRequest, ListNetworksRequest, NetworkRef,
        network_service_client::NetworkServiceClient,
    },
};
pub use set::SetArguments;
use std::net::Ipv4Addr;

/// `poolctl net …`
#[derive(Debug, Subcommand)]
pub enum NetCommand {
    /// Create a network on all hosts
    #[command(
        override_usage = "poolctl net create [OPTIONS] <--bridge <BRIDGE>|--vlan <ID>|--nat <CIDR>> <NAME>
       poolctl net create [OPTIONS] <NAME> --private [CIDR]"
    )]
    Create(NetArguments),
    /// List networks
    List,
    /// Show networks
    Show {
        /// Name or ID of each network
        #[arg(required = true, value_name = "NETWORK", value_parser = reference::name)]
        networks: Vec<String>,
    },
    /// Change a network; a change that would disconnect running VMs is refused
    Set(SetArguments),
    /// Delete a network that no VM uses
    Delete {
        /// Full name or ID of each network
        #[arg(required = true, value_name = "NETWORK", value_parser = reference::name)]
        networks: Vec<String>,
    },
    /// Forward ports from a network's outside address to VMs
    #[command(subcommand)]
    Forward(forward::ForwardCommand),
}

/// Arguments of `poolctl net create`.
#[derive(Debug, Args)]
pub struct NetArguments {
    /// Name of the new network
    #[arg(value_parser = reference::name)]
    pub name: String,
    /// Link type of the network
    #[command(flatten)]
    pub link: LinkArguments,
    /// Interface that carries the VLAN on every host
    #[arg(long, value_name = "INTERFACE", requires = "vlan")]
    pub uplink: Option<String>,
    /// Addresses that the pool assigns by DHCP [default: none; the network has its own DHCP server]
    #[arg(long, value_name = "CIDR", conflicts_with = "nat")]
    pub subnet: Option<Ipv4Subnet>,
    /// Default gateway for guests [default: none; with --nat the first address]
    #[arg(long, value_name = "IP", value_parser = reference::ipv4)]
    pub gateway: Option<Ipv4Addr>,
    /// DNS server for guests; may be repeated or a comma-separated list [default: none; with --nat the DNS servers of
    /// the VM's host]
    #[arg(long, value_name = "IP", value_parser = reference::ipv4, value_delimiter = ',')]
    pub dns: Vec<Ipv4Addr>,
    /// Address range within the subnet to assign to VMs [default: the whole subnet, except addresses used by hosts and
    /// other machines]
    #[arg(long, value_name = "FIRST-LAST")]
    pub range: Option<Ipv4Range>,
    /// Address or range never to assign to a VM; may be repeated or a comma-separated list
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub exclude: Vec<Ipv4Range>,
    /// IPv6 mode for guests [default: lan; off on a private network]
    #[arg(long, value_enum, conflicts_with = "nat")]
    pub ipv6: Option<Ipv6>,
    /// With --nat or --exit host: host, link-local or metadata address or range that guests may reach; may be repeated or a
    /// comma-separated list [default: none]
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', conflicts_with_all = ["bridge", "vlan"])]
    pub open: Vec<Ipv4Range>,
    #[command(flatten)]
    settings: PrivateArguments,
}

/// IPv6 mode of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Ipv6 {
    /// Use the IPv6 configuration that the LAN's router advertises
    Lan,
    /// Disable IPv6
    Off,
    /// On a private network: advertise a unique local prefix
    Ula,
}

/// Link type of a new network: bridge, VLAN or NAT.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct LinkArguments {
    /// Attach VMs to this bridge, which must exist on every host
    #[arg(long, value_name = "BRIDGE")]
    pub bridge: Option<String>,
    /// Attach VMs to this VLAN on --uplink
    #[arg(long, value_name = "ID", requires = "uplink", value_parser = reference::within::<u16>(NetworkSetting::Vlan.range()))]
    pub vlan: Option<u16>,
    /// Put VMs in this subnet behind NAT on each host; intended for labs
    #[arg(long, value_name = "CIDR")]
    pub nat: Option<Ipv4Subnet>,
    /// Connect VMs across all hosts, behind a router [default subnet: a free /24]
    #[arg(long, value_name = "CIDR")]
    pub private: Option<Option<Ipv4Subnet>>,
}

/// Runs a `poolctl net` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: NetCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        NetCommand::Create(arguments) => {
            let warned = arguments.link.nat.and_then(public_subnet_warning);
            let request = request(arguments);
            let network = call!(session.client, NetworkServiceClient, create, request).await?;
            let name = &network.name;
            let sentence = format!(
                "network {name} created; to connect a new VM, add `--net {name}` to `poolctl vm create`"
            );
            if let Some(text) = warned {
                warning(&text);
            }
            warn(&network);
            session.output.changed(&network, &sentence)
        }
        NetCommand::Forward(command) => forward::run(command, session).await,
        NetCommand::List => {
            let list =
                call!(session.client, NetworkServiceClient, list, ListNetworksRequest::default()).await?;
            session.output.list(list.revision, &list.networks)
        }
        NetCommand::Show { networks } => {
            let show = async |session: &mut Session, network: String| {
                let request = NetworkRef { r#ref: network };
                let network = call!(session.client, NetworkServiceClient, show, request).await?;
                network.warnings.iter().for_each(|text| warning(&format!("warning: {text}")));
                show_owned(session, "network", &network).await
            };
            batch::each(session, networks, show).await
        }
        NetCommand::Set(arguments) => set::run(arguments, session).await,
        NetCommand::Delete { networks } => {
            let delete = async |session: &mut Session, network: String| {
                let request = DeleteNetworkRequest { meta: new_meta(), network };
                let network = call!(session.client, NetworkServiceClient, delete, request).await?;
                let sentence = format!("network {} deleted", network.name);
                session.output.changed(&network, &sentence)
            };
            batch::each(session, networks, delete).await
        }
    }
}

/// Prints the warnings and per-host problems of a network that was created or changed.
pub fn warn(network: &v1::Network) {
    network.warnings.iter().for_each(|text| warning(&format!("warning: {text}")));
    for at in network.hosts.iter().filter(|at| !at.reason.is_empty()) {
        warning(&format!("warning: {} at host {}: {}", at.state, at.host, at.reason));
    }
}

fn request(arguments: NetArguments) -> CreateNetworkRequest {
    let NetArguments { name, link, uplink, subnet, gateway, dns, range, exclude, ipv6, open, settings } =
        arguments;
    CreateNetworkRequest {
        meta: new_meta(),
        name,
        bridge: link.bridge.unwrap_or_default(),
        uplink: uplink.unwrap_or_default(),
        vlan: link.vlan.map_or(0, u32::from),
        nat: link.nat.is_some(),
        private: settings.message().or(link.private.map(|_| Default::default())),
        subnet: link
            .nat
            .or(link.private.flatten())
            .or(subnet)
            .map(|subnet| subnet.to_string())
            .unwrap_or_default(),
        gateway: gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
        dns: dns.iter().map(ToString::to_string).collect(),
        range: range.map(|range| range.to_string()).unwrap_or_default(),
        excluded: exclude.iter().map(ToString::to_string).collect(),
        ipv6: ipv6.map(reference::word).unwrap_or_default(),
        open: open.iter().map(ToString::to_string).collect(),
    }
}

/// Formats the number of hosts on which a network is ready.
fn readiness(network: &v1::Network) -> String {
    let ready = network.hosts.iter().filter(|at| at.state == "ready").count();
    match network.hosts.len() {
        all if all == ready => "all ready".to_owned(),
        all => format!("{ready} of {all} ready"),
    }
}

/// Returns a warning if a NAT subnet contains public addresses, which is usually a typo.
fn public_subnet_warning(subnet: Ipv4Subnet) -> Option<String> {
    let first = subnet.hosts().next()?;
    let last = Ipv4Addr::from_bits(first.to_bits() | !subnet.mask().to_bits());
    let is_own = |address: Ipv4Addr| {
        // Like private addresses, the ranges for carrier-grade NAT, benchmarking and documentation don't count as
        // public.
        let is_shared = matches!(address.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..]);
        address.is_private() || address.is_documentation() || is_shared
    };
    (!is_own(first) || !is_own(last)).then(|| {
        format!(
            "warning: {subnet} contains public addresses; hosts can't reach the real owners of these addresses while this network exists. \
             Private ranges are 10.0.0.0/8, 172.16.0.0/12 and 192.168.0.0/16"
        )
    })
}

/// Describes a network's link (bridge, VLAN or NAT) for a table cell.
fn link(network: &v1::Network) -> String {
    match network.kind.as_str() {
        "bridge" => format!("bridge {}", network.bridge),
        "vlan" => format!("vlan {} on {}", network.vlan, network.uplink),
        kind => kind.to_owned(),
    }
}

impl Object for v1::Network {
    const KIND: &'static str = "Network";
    const COLUMNS: &'static [&'static str] = &["NAME", "LINK", "SUBNET", "GATEWAY", "HOSTS", "VMS"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "DNS",
        "PENDING VMS",
        "RANGE",
        "EXCLUDED",
        "IN USE BY OTHERS",
        "IPV6",
        "NOT READY",
        "CREATED",
        "MTU",
        "OPEN",
    ];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        private::rows(self)
    }

    fn cells(&self) -> Vec<String> {
        let unready = self.hosts.iter().filter(|at| !at.reason.is_empty());
        let unready: Vec<String> =
            unready.map(|at| format!("{} at {}: {}", at.state, at.host, at.reason)).collect();
        vec![
            self.name.clone(),
            link(self),
            self.subnet.clone(),
            self.gateway.clone(),
            readiness(self),
            words(&self.vms),
            NetworkId(self.id).to_string(),
            words(&self.dns),
            words(&self.pending_vms),
            self.range.clone(),
            words(&self.excluded),
            words(&self.in_use),
            self.ipv6.clone(),
            unready.join("; "),
            timestamp(self.created_ms),
            if self.mtu == 0 { String::new() } else { self.mtu.to_string() },
            if self.kind == "nat" && !self.isolated { "all hosts".to_owned() } else { words(&self.open) },
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_public_addresses_is_told_and_one_of_private_ones_is_not() {
        let told = |subnet: &str| public_subnet_warning(subnet.parse().unwrap()).is_some();
        for private in ["10.7.0.0/24", "172.16.0.0/12", "192.168.1.0/24", "100.64.0.0/10", "192.0.2.0/24"] {
            assert!(!told(private), "{private}");
        }
        for other in ["192.186.1.0/24", "172.32.0.0/24", "172.16.0.0/11", "11.7.0.0/24"] {
            assert!(told(other), "{other}");
        }
    }
}
