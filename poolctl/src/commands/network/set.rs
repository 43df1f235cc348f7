//! The `poolctl net set` command: changes a network's settings.

use super::{Ipv6, private::PrivateArguments, warn};
use crate::{
    client::{call, new_meta},
    failure::Failure,
    reference,
    session::Session,
};
use clap::Args;
use proto::{
    Ipv4Range, Ipv4Subnet,
    settings::NetworkSetting,
    v1::{AddressRanges, NameServers, SetNetworkRequest, network_service_client::NetworkServiceClient},
};
use std::error::Error;

/// Option value that clears a setting.
const NONE: &str = "none";

/// Arguments of `poolctl net set`. Omitted settings stay unchanged.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(PrivateArguments::IDS))]
// Override clap's usage line, which would list all options of the `change` group as if each were required.
#[command(override_usage = "poolctl net set [OPTIONS] <NETWORK>")]
pub struct SetArguments {
    /// Full name or ID of the network
    #[arg(value_parser = reference::name)]
    pub network: String,
    /// New name
    #[arg(long, group = "change", value_parser = reference::name)]
    pub name: Option<String>,
    /// Bridge that exists on every host
    #[arg(long, group = "change", value_name = "BRIDGE", conflicts_with_all = ["vlan", "uplink"])]
    pub bridge: Option<String>,
    /// VLAN ID
    #[arg(long, group = "change", value_name = "ID", value_parser = reference::within::<u16>(NetworkSetting::Vlan.range()))]
    pub vlan: Option<u16>,
    /// Interface that carries the VLAN on every host
    #[arg(long, group = "change", value_name = "INTERFACE")]
    pub uplink: Option<String>,
    /// Subnet from which VMs get their addresses by DHCP, or `none` if the network has its own DHCP server
    #[arg(long, group = "change", value_name = "CIDR", value_parser = subnet)]
    pub subnet: Option<Setting>,
    /// Default gateway for guests, or `none`
    #[arg(long, group = "change", value_name = "IP", value_parser = address)]
    pub gateway: Option<Setting>,
    /// DNS server for guests, or `none` (with NAT: use the DNS servers of the VM's host); may be repeated or a
    /// comma-separated list
    #[arg(long, group = "change", value_name = "IP", value_parser = address, value_delimiter = ',')]
    pub dns: Vec<Setting>,
    /// Address range within the subnet to assign to new NICs, or `none` for the whole subnet
    #[arg(long, group = "change", value_name = "FIRST-LAST", value_parser = range)]
    pub range: Option<Setting>,
    /// Address or range never to assign to a VM, or `none`; may be repeated or a comma-separated list
    #[arg(long, group = "change", value_name = "ADDRESSES", value_parser = range, value_delimiter = ',')]
    pub exclude: Vec<Setting>,
    /// IPv6 mode for guests
    #[arg(long, group = "change", value_enum)]
    pub ipv6: Option<Ipv6>,
    /// With NAT: block guests from host, link-local and metadata addresses except this address or range, or `none` for
    /// no exception; may be repeated or a comma-separated list
    #[arg(long, group = "change", value_name = "ADDRESSES", value_parser = range, value_delimiter = ',')]
    pub open: Vec<Setting>,
    /// Convert a NAT network into a private one; stop its VMs first
    #[arg(long, group = "change")]
    private: bool,
    #[command(flatten)]
    settings: PrivateArguments,
}

/// The validated value of a network setting, as the text that the API expects. An empty string clears the setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting(String);

fn subnet(text: &str) -> Result<Setting, Box<dyn Error + Send + Sync>> {
    match text.trim() {
        NONE => Ok(Setting(String::new())),
        text => Ok(Setting(text.parse::<Ipv4Subnet>()?.to_string())),
    }
}

fn range(text: &str) -> Result<Setting, Box<dyn Error + Send + Sync>> {
    match text.trim() {
        NONE => Ok(Setting(String::new())),
        text => Ok(Setting(text.parse::<Ipv4Range>()?.to_string())),
    }
}

fn address(text: &str) -> Result<Setting, Box<dyn Error + Send + Sync>> {
    match text.trim() {
        NONE => Ok(Setting(String::new())),
        text => Ok(Setting(reference::ipv4(text)?.to_string())),
    }
}

/// Runs `poolctl net set`.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(arguments: SetArguments, session: &mut Session) -> Result<(), Failure> {
    let request = request(arguments);
    let network = call!(session.client, NetworkServiceClient, set, request).await?;
    warn(&network);
    let sentence = match network.pending_vms.as_slice() {
        [] => format!("network {} changed", network.name),
        vms => format!(
            "network {} changed; these VMs use the new DHCP settings from their next boot: {}",
            network.name,
            vms.join(", ")
        ),
    };
    session.output.changed(&network, &sentence)
}

fn request(arguments: SetArguments) -> SetNetworkRequest {
    let SetArguments {
        network,
        name,
        bridge,
        vlan,
        uplink,
        subnet,
        gateway,
        dns,
        range,
        exclude,
        ipv6,
        open,
        private,
        settings,
    } = arguments;
    let given = |settings: &[Setting]| {
        let given = settings.iter().map(|Setting(text)| text.clone());
        given.filter(|text| !text.is_empty()).collect::<Vec<_>>()
    };
    SetNetworkRequest {
        meta: new_meta(),
        private: settings.message().or(private.then(Default::default)),
        network,
        name,
        bridge,
        uplink,
        vlan: vlan.map(u32::from),
        subnet: subnet.map(|Setting(subnet)| subnet),
        gateway: gateway.map(|Setting(gateway)| gateway),
        dns: (!dns.is_empty()).then(|| NameServers { servers: given(&dns) }),
        range: range.map(|Setting(range)| range),
        excluded: (!exclude.is_empty()).then(|| AddressRanges { ranges: given(&exclude) }),
        ipv6: ipv6.map(reference::word),
        open: (!open.is_empty()).then(|| AddressRanges { ranges: given(&open) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        set: SetArguments,
    }

    fn parse(words: &[&str]) -> Option<SetNetworkRequest> {
        let line = Line::try_parse_from(["set", "lan"].iter().chain(words)).ok()?;
        Some(SetNetworkRequest { meta: None, ..request(line.set) })
    }

    #[test]
    fn what_is_not_named_stays_and_none_takes_a_value_away() {
        let same = SetNetworkRequest { network: "lan".into(), ..Default::default() };
        let dns = |servers: &[&str]| {
            let servers = servers.iter().map(ToString::to_string).collect();
            Some(SetNetworkRequest { dns: Some(NameServers { servers }), ..same.clone() })
        };
        assert_eq!(parse(&["--dns", "9.9.9.9,1.1.1.1"]), dns(&["9.9.9.9", "1.1.1.1"]));
        assert_eq!(parse(&["--dns", "none"]), dns(&[]));
        let gateway = Some(String::new());
        assert_eq!(parse(&["--gateway", "none"]), Some(SetNetworkRequest { gateway, ..same.clone() }));
        let subnet = Some("10.7.0.0/23".to_owned());
        assert_eq!(parse(&["--subnet", "10.7.0.0/23"]), Some(SetNetworkRequest { subnet, ..same.clone() }));
        let range = Some("10.7.0.100-10.7.0.199".to_owned());
        assert_eq!(parse(&["--range", "10.7.0.100-199"]), Some(SetNetworkRequest { range, ..same.clone() }));
        let excluded = Some(AddressRanges { ranges: vec!["10.7.0.5".into(), "10.7.0.7-10.7.0.9".into()] });
        let parsed = parse(&["--exclude", "10.7.0.5,10.7.0.7-10.7.0.9"]);
        assert_eq!(parsed, Some(SetNetworkRequest { excluded, ..same.clone() }));
        let excluded = Some(AddressRanges::default());
        assert_eq!(parse(&["--exclude", "none"]), Some(SetNetworkRequest { excluded, ..same }));
        for wrong in
            [&[][..], &["--subnet", "10.7"], &["--bridge", "br0", "--vlan", "7"], &["--vlan", "4095"]]
        {
            assert_eq!(parse(wrong), None, "{wrong:?}");
        }
    }
}
