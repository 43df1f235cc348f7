//! The options and rows of private networks.

use crate::{cells::printable, reference};
use clap::Args;
use proto::traffic::{IpPrefix, SyntaxError};
use proto::v1::{self, PrivateNetworkSettings};

#[derive(Debug, Args)]
pub struct PrivateArguments {
    /// Private network: leave encryption out, for a trusted LAN
    #[arg(long)]
    plain: bool,
    /// Private network: encrypt with WireGuard, which is the default
    #[arg(long, conflicts_with = "plain")]
    encrypted: bool,
    /// Private network: the way out, which is host, none, or NETWORK[,ip=ADDRESS[/LENGTH]][,gateway=IP] [default: host]
    #[arg(long, value_parser = exit)]
    exit: Option<Box<PrivateNetworkSettings>>,
    /// Private network: the preferred host of the router, or `none`
    #[arg(long, value_name = "HOST", value_parser = reference::name)]
    router_host: Option<String>,
    /// Private network: an IPv6 /64 that the exit network routes to the router
    #[arg(long, value_name = "CIDR", conflicts_with = "ipv6")]
    ipv6_prefix: Option<IpPrefix>,
    /// Private network: the guests' MTU [default: the largest that the hosts' links allow]
    #[arg(long, value_name = "BYTES", value_parser = reference::whole(1, u32::MAX))]
    mtu: Option<u32>,
}

fn exit(text: &str) -> Result<Box<PrivateNetworkSettings>, SyntaxError> {
    let mut parts = text.split(',').map(str::trim);
    let mut settings = PrivateNetworkSettings { exit: parts.next().map(str::to_owned), ..Default::default() };
    for part in parts {
        match part.split_once('=') {
            Some(("ip", value)) => value.clone_into(&mut settings.exit_ip),
            Some(("gateway", value)) => value.clone_into(&mut settings.exit_gateway),
            _ => return Err(SyntaxError::new(part, "ip=ADDRESS or gateway=IP")),
        }
    }
    Ok(Box::new(settings))
}

impl PrivateArguments {
    pub const IDS: [&str; 6] = ["plain", "encrypted", "exit", "router_host", "ipv6_prefix", "mtu"];

    /// Returns `None` if no option is given.
    pub fn message(self) -> Option<PrivateNetworkSettings> {
        let settings = PrivateNetworkSettings {
            plain: (self.plain || self.encrypted).then_some(self.plain),
            router_host: self.router_host.map(|host| if host == "none" { String::new() } else { host }),
            ipv6_prefix: self.ipv6_prefix.map(|prefix| prefix.to_string()),
            mtu: self.mtu,
            ..*self.exit.unwrap_or_default()
        };
        (settings != PrivateNetworkSettings::default()).then_some(settings)
    }
}

/// Returns the rows of `net show` about the router and the forwards.
pub fn rows(network: &v1::Network) -> Vec<(&'static str, String)> {
    let mut rows = network.router.clone().map_or_else(Vec::new, |router| {
        vec![
            ("ENCRYPTION", if network.plain { "none" } else { "WireGuard" }.to_owned()),
            ("EXIT", network.exit.clone()),
            ("OUTSIDE ADDRESS", router.address),
            ("EXIT GATEWAY", network.exit_gateway.clone()),
            ("ROUTER", format!("{} on {}", router.state, router.host)),
            ("ROUTER PROBLEM", printable(&router.problem)),
            ("PREFERRED HOST", network.router_host.clone()),
            ("IPV6 PREFIX", network.ipv6_prefix.clone()),
            ("IPV6 NEXT HOP", router.ipv6_next_hop),
        ]
    });
    rows.retain(|(_, value)| !value.is_empty());
    rows.extend(network.forwards.iter().map(|it| ("FORWARD", format!("{} to {}", it.ports, it.vm))));
    rows
}
