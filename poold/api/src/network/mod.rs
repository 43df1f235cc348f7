//! The gRPC service `NetworkService`: the networks of VMs.

mod firewall;
mod private;

pub use firewall::FirewallApi;

use crate::{rpc::pagination, views};
use pool_state::scope::HIDDEN;
use pool_state::{
    Command, Outcome, PoolState, Rejection,
    command::{AutomaticSubnet, CreateNetwork, NetworkCommand, NewGateway, NewRange, NewSubnet, SetNetwork},
    rejection::NetworkRejection,
    state::{Host, Ipv6Mode, Network, NetworkAddressing, NetworkLink, Vm},
};
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::status;
use poold_host::network::check_subnet_here;
use proto::v1::{
    self, CreateNetworkRequest, DeleteNetworkRequest, ListNetworksRequest, ListNetworksResponse, NetworkRef,
    SetNetworkRequest, network_service_server::NetworkService,
};
use proto::{Ipv4Range, Ipv4Subnet, settings::NetworkSetting};
use std::{
    fmt::Display,
    net::{IpAddr, Ipv4Addr},
    str::FromStr,
};
use tonic::{Request, Response, Status};

/// Implements `NetworkService`, which manages the pool's VM networks.
pub struct NetworkApi {
    context: NodeContext,
}

impl NetworkApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

/// Builds the API message for a network.
pub fn network(state: &PoolState, network: &Network) -> v1::Network {
    // Find the VMs that still use the network's old DHCP settings: those that booted before the last change.
    let asked_before = |vm: &&Vm| vm.is_reported_running() && vm.running_since_ms < network.notified_ms;
    let scope = poold_core::scope::current();
    let mut view = v1::Network {
        id: network.id.0,
        name: network.name.clone(),
        kind: network.link.as_str().to_owned(),
        vms: names(state.vms_on_network(network.id)),
        pending_vms: names(state.vms_on_network(network.id).filter(asked_before)),
        revision: state.revision,
        created_ms: network.created_ms,
        mtu: state.network_mtu(network.id).unwrap_or(0),
        foreign: !scope.is_empty()
            && !state.scope_permits(&scope, &NetworkCommand::DeleteNetwork { network: network.id }),
        ..v1::Network::default()
    };
    match &network.link {
        NetworkLink::Bridge { bridge } => view.bridge.clone_from(bridge),
        NetworkLink::Vlan { uplink, vlan } => {
            view.uplink.clone_from(uplink);
            view.vlan = (*vlan).into();
        }
        NetworkLink::Nat | NetworkLink::Private => {}
    }
    if let Some(addressing) = &network.addressing {
        view.subnet = addressing.subnet.to_string();
        view.gateway = addressing.gateway.map(|gateway| gateway.to_string()).unwrap_or_default();
        view.dns = addressing.dns.iter().map(Ipv4Addr::to_string).collect();
        view.range = addressing.range.map(|range| range.to_string()).unwrap_or_default();
        view.excluded = addressing.excluded.iter().map(ToString::to_string).collect();
        view.isolated = addressing.open.is_some();
        view.open = addressing.open.iter().flatten().map(ToString::to_string).collect();
    }
    let is_free = |ip: Ipv4Addr| state.allocated_addresses(network.id).all(|given| given != ip);
    let neighbours = network.neighbours.iter().filter(|it| is_free(it.ip));
    view.in_use = neighbours.map(|it| format!("{} {}", it.ip, it.mac)).collect();
    view.ipv6 = network.ipv6.as_str().to_owned();
    // Skip witnesses: they run no VMs and need no networks.
    let hosts = state.members().filter(|host| !host.is_witness());
    view.hosts = hosts.map(|host| at_host(host, network)).collect();
    let warnings = [
        range_warning(network),
        isolation_warning(network),
        dns_warning(state, network),
        mtu_warning(state, network),
    ];
    view.warnings = warnings.into_iter().flatten().collect();
    private::describe(state, network, &mut view);
    view
}

fn at_host(host: &Host, network: &Network) -> v1::NetworkAtHost {
    let (state, reason) = match host.unready(network.id) {
        Some(unready) => (unready.fault.as_str(), unready.reason.clone()),
        None => ("ready", String::new()),
    };
    v1::NetworkAtHost { host: host.name.clone(), state: state.to_owned(), reason }
}

fn range_warning(network: &Network) -> Option<String> {
    let addressing = network.addressing.as_ref().filter(|it| it.range.is_none());
    let addressing = addressing.filter(|_| matches!(network.link, NetworkLink::Bridge { .. }))?;
    let (subnet, name) = (addressing.subnet, &network.name);
    Some(format!(
        "a DHCP server or other machines of this LAN may use addresses of {subnet}; VMs get addresses that no host has and \
         that are not in use when the VM boots. To be safe, reserve a range for them: `poolctl net set {name} --range \
         FIRST-LAST`"
    ))
}

fn nat_addressing(network: &Network) -> Option<&NetworkAddressing> {
    network.addressing.as_ref().filter(|_| network.link == NetworkLink::Nat)
}

fn isolation_warning(network: &Network) -> Option<String> {
    nat_addressing(network).filter(|addressing| addressing.open.is_none())?;
    let name = &network.name;
    Some(format!(
        "guests of network {name} can reach the pool's hosts, with their host's address; to block that, run \
         `poolctl net set {name} --open none`"
    ))
}

fn dns_warning(state: &PoolState, network: &Network) -> Option<String> {
    nat_addressing(network).filter(|addressing| addressing.dns.is_empty())?;
    // Skip hosts without addresses, which have not reported their network yet.
    let mut hosts = state.members().filter(|host| !host.is_witness() && !host.network.addresses.is_empty());
    let host = hosts.find(|host| !host.network.dns.iter().any(IpAddr::is_ipv4))?;
    Some(format!(
        "host {} has no IPv4 name server that guests can use; set one with `poolctl net set {} --dns IP`",
        host.name, network.name
    ))
}

fn mtu_warning(state: &PoolState, network: &Network) -> Option<String> {
    let hosts = || state.members().filter(|host| !host.is_witness());
    let mtus = || hosts().filter_map(|host| Some((*host.network.mtus.get(&network.id)?, &host.name)));
    let ((small, at_small), (large, at_large)) = (mtus().min()?, mtus().max()?);
    // With NAT, differing MTUs are harmless: the host routes the packets and reports those that are too large.
    (small < large && network.link.is_lan()).then(|| {
        format!(
            "network {} has MTU {small} at host {at_small} and {large} at host {at_large}; guests get {small} when they \
             boot, and running guests with a larger MTU lose large packets at {at_small}. Give its interfaces the same MTU \
             on all hosts",
            network.name
        )
    })
}

fn names<'a>(vms: impl Iterator<Item = &'a Vm>) -> Vec<String> {
    vms.map(|vm| vm.name.clone()).filter(|name| name != HIDDEN).collect()
}

fn parse<T: FromStr<Err: Display>>(what: &str, text: &str) -> Result<T, Status> {
    text.parse().map_err(|error| Status::invalid_argument(format!("{what} `{text}`: {error}")))
}

/// Address blocks that guests can't use: "this network", loopback, and multicast and reserved addresses.
const UNUSABLE_BLOCKS: [(Ipv4Addr, u8); 3] =
    [(Ipv4Addr::UNSPECIFIED, 8), (Ipv4Addr::new(127, 0, 0, 0), 8), (Ipv4Addr::new(224, 0, 0, 0), 3)];

fn subnet(text: &str) -> Result<Ipv4Subnet, Status> {
    let subnet: Ipv4Subnet = parse("subnet", text)?;
    if UNUSABLE_BLOCKS.iter().any(|(block, bits)| subnet.overlaps(*block, *bits)) {
        let why = "no guest can have such an address; write one such as 10.7.0.0/24";
        return Err(Status::invalid_argument(format!("subnet `{text}`: {why}")));
    }
    Ok(subnet)
}

fn tag(vlan: u32) -> Result<u16, Status> {
    u16::try_from(vlan).map_err(|_| {
        Status::invalid_argument(format!("VLAN {vlan} is not in the range {}", NetworkSetting::Vlan.range()))
    })
}

/// Returns a network's new link (bridge or VLAN), or `None` if the request doesn't change it.
fn new_link(request: &SetNetworkRequest, present: &NetworkLink) -> Result<Option<NetworkLink>, Status> {
    let SetNetworkRequest { bridge, uplink, vlan, .. } = request;
    match (bridge, uplink, vlan) {
        (None, None, None) => Ok(None),
        (Some(bridge), None, None) => Ok(Some(NetworkLink::Bridge { bridge: bridge.clone() })),
        (None, uplink, vlan) => {
            let (old_uplink, old_tag) = match present {
                NetworkLink::Vlan { uplink, vlan } => (Some(uplink), Some(*vlan)),
                NetworkLink::Bridge { .. } | NetworkLink::Private | NetworkLink::Nat => (None, None),
            };
            let tag = vlan.map(tag).transpose()?.or(old_tag);
            match (uplink.as_ref().or(old_uplink), tag) {
                (Some(uplink), Some(vlan)) => Ok(Some(NetworkLink::Vlan { uplink: uplink.clone(), vlan })),
                _ => Err(Status::invalid_argument("a VLAN needs a tag and an uplink interface")),
            }
        }
        _ => Err(Status::invalid_argument("a network uses either a bridge or a VLAN, not both")),
    }
}

fn ipv6(text: &str) -> Result<Ipv6Mode, Status> {
    let modes = [Ipv6Mode::Lan, Ipv6Mode::Off];
    let mode = modes.into_iter().find(|mode| mode.as_str() == text);
    mode.ok_or_else(|| Status::invalid_argument(format!("IPv6 mode `{text}` is neither lan nor off")))
}

fn ranges(texts: &[String]) -> Result<Vec<Ipv4Range>, Status> {
    texts.iter().map(|text| parse("range", text)).collect()
}

fn set_command(request: SetNetworkRequest, present: &Network) -> Result<SetNetwork, Status> {
    let link = new_link(&request, &present.link)?;
    let subnet = match request.subnet.as_deref() {
        None => None,
        Some("") => Some(NewSubnet::Nothing),
        Some(text) => Some(NewSubnet::Of(subnet(text)?)),
    };
    let gateway = match request.gateway.as_deref() {
        None => None,
        Some("") => Some(NewGateway::Nothing),
        Some(gateway) => Some(NewGateway::At(parse("gateway", gateway)?)),
    };
    let servers = |dns: v1::NameServers| dns.servers.iter().map(|it| parse("name server", it)).collect();
    let dns = request.dns.map(servers).transpose()?;
    let range = match request.range.as_deref() {
        None => None,
        Some("") => Some(NewRange::Whole),
        Some(range) => Some(NewRange::Of(parse("range", range)?)),
    };
    let excluded = request.excluded.map(|excluded| ranges(&excluded.ranges)).transpose()?;
    let ipv6 = request.ipv6.as_deref().map(ipv6).transpose()?;
    let open = request.open.map(|open| ranges(&open.ranges)).transpose()?;
    let (network, name) = (present.id, request.name);
    Ok(SetNetwork { network, name, link, subnet, gateway, dns, range, excluded, ipv6, open })
}

fn create_command(mut request: CreateNetworkRequest) -> Result<CreateNetwork, Status> {
    let vlan = tag(request.vlan)?;
    let link = match (request.bridge.as_str(), vlan, request.nat) {
        ("", 0, false) if request.private.is_some() => NetworkLink::Private,
        _ if request.private.is_some() => {
            return Err(Status::invalid_argument("a private network has no bridge, VLAN or NAT"));
        }
        ("", 0, true) => NetworkLink::Nat,
        ("", vlan, false) if vlan != 0 => NetworkLink::Vlan { uplink: request.uplink.clone(), vlan },
        (bridge, 0, false) if !bridge.is_empty() => NetworkLink::Bridge { bridge: bridge.to_owned() },
        _ => {
            let text = "a network needs exactly one of a bridge, a VLAN with its uplink, and NAT";
            return Err(Status::invalid_argument(text));
        }
    };
    if link.is_lan() && !request.open.is_empty() {
        return Err(status::rejected(&Rejection::from(NetworkRejection::OpenWithoutNat)));
    }
    let addressing = if request.subnet.is_empty() {
        let says_more = !request.range.is_empty() || !request.excluded.is_empty();
        if !request.gateway.is_empty() || !request.dns.is_empty() || says_more {
            return Err(Status::invalid_argument("a gateway, a name server or a range needs a subnet"));
        }
        None
    } else {
        let gateway =
            if request.gateway.is_empty() { None } else { Some(parse("gateway", &request.gateway)?) };
        let range = if request.range.is_empty() { None } else { Some(parse("range", &request.range)?) };
        let excluded = ranges(&request.excluded)?;
        let AutomaticSubnet { dns, open } = take_automatic(&mut request)?;
        Some(NetworkAddressing { subnet: subnet(&request.subnet)?, gateway, dns, range, excluded, open })
    };
    let ipv6 = if request.ipv6.is_empty() { Ipv6Mode::default() } else { ipv6(&request.ipv6)? };
    Ok(CreateNetwork { name: request.name, link, addressing, ipv6 })
}

/// Answers a change of a network. Its warnings are also consequences of a dry run.
fn changed(state: &PoolState, id: proto::NetworkId) -> Result<Response<v1::Network>, Status> {
    let view = network(state, views::found(state.network(id))?);
    let warnings = view.warnings.iter().map(|warning| format!("has a warning: {warning}"));
    poold_core::dry_run::note(&format!("network {}", view.name), &Vec::from_iter(warnings));
    Ok(Response::new(view))
}

#[tonic::async_trait]
impl NetworkService for NetworkApi {
    async fn create(&self, request: Request<CreateNetworkRequest>) -> Result<Response<v1::Network>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        let meta = request.meta.take();
        let state = self.context.read().await?;
        let change = request
            .private
            .clone()
            .map(|it| private::change(&state, it, &std::mem::take(&mut request.ipv6)))
            .transpose()?;
        let automatic = if change.is_some() && request.subnet.is_empty() {
            take_automatic(&mut request)?
        } else {
            AutomaticSubnet::default()
        };
        let create = create_command(request)?;
        // Skip the subnet checks in two cases: a retried request must get its original outcome, and a duplicate network
        // name is the more useful error to report.
        let is_repeated = meta.as_ref().is_some_and(|meta| state.requests.get(&meta.request_id).is_some());
        if !is_repeated && state.networks.values().all(|network| network.name != create.name) {
            let checked = state
                .check_subnet(&create)
                .and_then(|()| check_subnet_here(&create, &state.host_name(self.context.host)));
            checked.map_err(|refusal: NetworkRejection| status::rejected(&Rejection::from(refusal)))?;
        }
        let command = Command::Network(match change {
            Some(change) => NetworkCommand::CreatePrivate { create: Box::new(create), automatic, change },
            None => NetworkCommand::CreateNetwork(create),
        });
        let (outcome, state) = self.context.change(&principal, meta, command).await?;
        let Outcome::Network(id) = outcome else { return Err(views::unexpected(outcome)) };
        changed(&state, id)
    }

    async fn list(
        &self,
        request: Request<ListNetworksRequest>,
    ) -> Result<Response<ListNetworksResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let networks = state
            .networks
            .values()
            .filter(|it| it.name != HIDDEN)
            .map(|found| network(&state, found))
            .collect();
        pagination::answer(
            request.get_ref(),
            ListNetworksResponse { revision: state.revision, networks, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<NetworkRef>) -> Result<Response<v1::Network>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let found = views::found(state.resolve_network(&request.get_ref().r#ref))?;
        Ok(Response::new(network(&state, found)))
    }

    async fn set(&self, request: Request<SetNetworkRequest>) -> Result<Response<v1::Network>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        let meta = request.meta.take();
        let before = self.context.read().await?;
        let answer = |outcome| if let Outcome::Network(id) = outcome { Some(id) } else { None };
        let resolved = before.resolve_network(&request.network);
        let found = match views::to_change(&before, meta.as_ref(), resolved, answer)? {
            Ok(found) => found,
            Err(id) => return Ok(Response::new(network(&before, views::found(before.network(id))?))),
        };
        let settings =
            request.private.take().or_else(|| (found.link == NetworkLink::Private).then(Default::default));
        let change = settings
            .map(|it| private::change(&before, it, &request.ipv6.take().unwrap_or_default()))
            .transpose()?;
        let set = set_command(request, found)?;
        // If the network's addressing changes, check the new subnet against this host. Skip this for an invalid change,
        // which the proposal below rejects.
        if let Ok(after) = before.changed_network(&set)
            && after.addressing != found.addressing
        {
            let Network { name, link, addressing, ipv6, .. } = after;
            let checked = check_subnet_here(
                &CreateNetwork { name, link, addressing, ipv6 },
                &before.host_name(self.context.host),
            );
            checked.map_err(|refusal: NetworkRejection| status::rejected(&Rejection::from(refusal)))?;
        }
        let command = Command::Network(match change {
            Some(change) => NetworkCommand::SetPrivate { set: Box::new(set), change },
            None => NetworkCommand::SetNetwork(set),
        });
        let (outcome, state) = self.context.change(&principal, meta, command).await?;
        let Outcome::Network(id) = outcome else { return Err(views::unexpected(outcome)) };
        changed(&state, id)
    }

    async fn delete(&self, request: Request<DeleteNetworkRequest>) -> Result<Response<v1::Network>, Status> {
        let principal = require_user(&request)?;
        let DeleteNetworkRequest { meta, network: name } = request.into_inner();
        let before = self.context.read().await?;
        let Some(found) = views::to_delete(&before, meta.as_ref(), before.resolve_network(&name))? else {
            return Ok(Response::new(v1::Network { name, ..v1::Network::default() }));
        };
        let view = network(&before, found);
        self.context
            .change(&principal, meta, Command::Network(NetworkCommand::DeleteNetwork { network: found.id }))
            .await?;
        Ok(Response::new(view))
    }
}

/// Takes the addressing settings that don't depend on the subnet out of a request.
fn take_automatic(request: &mut CreateNetworkRequest) -> Result<AutomaticSubnet, Status> {
    let dns = request.dns.drain(..).map(|server| parse("name server", &server)).collect::<Result<_, _>>()?;
    let open = Some(ranges(&std::mem::take(&mut request.open))?).filter(|open| !open.is_empty());
    Ok(AutomaticSubnet { dns, open })
}

#[cfg(test)]
mod tests {
    use crate::network::*;

    fn request() -> CreateNetworkRequest {
        CreateNetworkRequest { name: "lan".to_owned(), ..CreateNetworkRequest::default() }
    }

    #[test]
    fn a_vlan_is_changed_by_its_tag_or_its_uplink_alone_and_needs_both_at_first() {
        let vlan = |uplink: &str, vlan| NetworkLink::Vlan { uplink: uplink.to_owned(), vlan };
        let bridge = NetworkLink::Bridge { bridge: "br0".to_owned() };
        let none = SetNetworkRequest::default;
        let tag = SetNetworkRequest { vlan: Some(8), ..none() };
        let uplink = SetNetworkRequest { uplink: Some("eth2".to_owned()), ..none() };
        let to_bridge = SetNetworkRequest { bridge: Some("br0".to_owned()), ..none() };
        assert_eq!(new_link(&none(), &bridge).unwrap(), None);
        assert_eq!(new_link(&tag, &vlan("eth1", 7)).unwrap(), Some(vlan("eth1", 8)));
        assert_eq!(new_link(&uplink, &vlan("eth1", 7)).unwrap(), Some(vlan("eth2", 7)));
        assert_eq!(new_link(&to_bridge, &vlan("eth1", 7)).unwrap(), Some(bridge.clone()));
        assert!(new_link(&tag, &bridge).is_err() && new_link(&uplink, &bridge).is_err());
        let both = SetNetworkRequest { uplink: Some("eth2".to_owned()), ..tag };
        assert_eq!(new_link(&both, &bridge).unwrap(), Some(vlan("eth2", 8)));
        assert!(new_link(&SetNetworkRequest { vlan: Some(8), ..to_bridge }, &bridge).is_err());
        assert!(new_link(&SetNetworkRequest { vlan: Some(70_000), ..none() }, &vlan("eth1", 7)).is_err());
    }

    #[test]
    fn guests_get_only_addresses_that_a_machine_can_have() {
        for unfit in ["224.0.0.0/24", "240.0.0.0/8", "127.1.0.0/16", "0.7.0.0/16"] {
            let nat = CreateNetworkRequest { nat: true, subnet: unfit.to_owned(), ..request() };
            let refusal = create_command(nat).unwrap_err();
            assert!(refusal.message().contains("no guest can have such an address"), "{unfit}: {refusal}");
        }
        for fit in ["10.0.0.0/8", "223.255.255.0/24", "128.0.0.0/16", "1.0.0.0/8"] {
            assert!(subnet(fit).is_ok(), "{fit}");
        }
    }

    #[test]
    fn a_nat_network_warns_until_it_is_isolated() {
        let nat = CreateNetworkRequest { nat: true, subnet: "10.7.0.0/24".to_owned(), ..request() };
        let view = |request| {
            let CreateNetwork { name, link, addressing, ipv6 } = create_command(request).unwrap();
            let (id, neighbours) = (proto::NetworkId(7), Vec::new());
            network(
                &PoolState::default(),
                &Network { id, name, link, addressing, notified_ms: 0, ipv6, neighbours, created_ms: 0 },
            )
        };
        let old = view(nat.clone());
        assert!(!old.isolated && old.warnings[0].contains("`poolctl net set lan --open none`"), "{old:?}");
        let open = vec!["192.0.2.1".to_owned()];
        let new = view(CreateNetworkRequest { open: open.clone(), ..nat.clone() });
        assert_eq!((new.isolated, &new.open, new.warnings.len()), (true, &open, 0));
        assert!(create_command(CreateNetworkRequest { open: vec!["10.7".to_owned()], ..nat }).is_err());
        assert!(
            create_command(CreateNetworkRequest { open, bridge: "br0".to_owned(), ..request() }).is_err()
        );
    }

    #[test]
    fn exactly_one_kind_of_link_is_taken() {
        let bridge = CreateNetworkRequest { bridge: "br0".to_owned(), ..request() };
        assert!(create_command(bridge.clone()).is_ok());
        assert!(create_command(CreateNetworkRequest { nat: true, ..bridge.clone() }).is_err());
        assert!(create_command(CreateNetworkRequest { vlan: 7, ..bridge.clone() }).is_err());
        assert!(create_command(CreateNetworkRequest { vlan: 70_000, ..request() }).is_err());
        assert!(create_command(request()).is_err());
        let gateway = CreateNetworkRequest { gateway: "10.7.0.1".to_owned(), ..bridge };
        assert!(create_command(gateway.clone()).is_err(), "without a subnet");
        let subnet = "10.7.0.0/24".to_owned();
        assert!(create_command(CreateNetworkRequest { subnet, ..gateway.clone() }).is_ok());
        assert!(
            create_command(CreateNetworkRequest { subnet: "10.7".to_owned(), ..gateway.clone() }).is_err()
        );
        let subnet = "10.7.0.0/24".to_owned();
        let ranged = CreateNetworkRequest { subnet, range: "10.7.0.100-10.7.0.199".to_owned(), ..gateway };
        let made = create_command(ranged.clone()).unwrap();
        assert!(made.addressing.unwrap().range.unwrap().contains(Ipv4Addr::new(10, 7, 0, 150)));
        assert!(create_command(CreateNetworkRequest { range: "10.7".to_owned(), ..ranged.clone() }).is_err());
        assert!(create_command(CreateNetworkRequest { ipv6: "on".to_owned(), ..ranged }).is_err());
    }
}
