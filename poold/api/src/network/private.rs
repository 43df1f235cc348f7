//! The settings, routers and forwards of private networks in the API.

use super::parse;
use crate::views::found;
use pool_state::command::{NewExit, NewPrefix, PrivateChange};
use pool_state::state::{Exit, Network};
use pool_state::{PoolState, scope::HIDDEN};
use proto::v1;
use std::net::Ipv6Addr;
use tonic::Status;

pub fn change(
    state: &PoolState,
    settings: v1::PrivateNetworkSettings,
    ipv6: &str,
) -> Result<PrivateChange, Status> {
    let host = settings.router_host.as_deref();
    Ok(PrivateChange {
        owner: Default::default(),
        plain: settings.plain,
        mtu: settings.mtu,
        exit: exit(state, &settings)?,
        preferred_host: host
            .filter(|it| !it.is_empty())
            .map(|it| found(state.resolve_host(it)))
            .transpose()?
            .map(|it| it.id),
        clear_preferred_host: host == Some(""),
        ipv6: match (ipv6, settings.ipv6_prefix.as_deref()) {
            ("", None) => None,
            ("" | "off", None | Some("")) => Some(NewPrefix::Off),
            ("ula", None | Some("")) => Some(NewPrefix::Ula),
            ("" | "routed", Some(prefix)) => Some(NewPrefix::Routed(parse("IPv6 prefix", prefix)?)),
            _ => {
                return Err(Status::invalid_argument(
                    "a private network has IPv6 mode off or ula, or else a prefix",
                ));
            }
        },
    })
}

fn exit(state: &PoolState, settings: &v1::PrivateNetworkSettings) -> Result<Option<NewExit>, Status> {
    let v1::PrivateNetworkSettings { exit, exit_ip, exit_gateway, .. } = settings;
    let (ip, length) =
        exit_ip.split_once('/').map_or((exit_ip.as_str(), None), |(ip, length)| (ip, Some(length)));
    let address = |what, text: &str| (!text.is_empty()).then(|| parse(what, text)).transpose();
    Ok(match exit.as_deref() {
        None | Some("host" | "none") if !exit_ip.is_empty() || !exit_gateway.is_empty() => {
            return Err(Status::invalid_argument("only an exit to a network has an address and a gateway"));
        }
        None => None,
        Some("host") => Some(NewExit::Host),
        Some("none") => Some(NewExit::None),
        Some(name) => Some(NewExit::Lan {
            network: found(state.resolve_network(name))?.id,
            ip: address("exit address", ip)?,
            prefix_len: length.map(|it| parse("prefix length", it)).transpose()?,
            gateway: address("exit gateway", exit_gateway)?,
        }),
    })
}

fn text(value: Option<impl ToString>) -> String {
    value.map(|it| it.to_string()).unwrap_or_default()
}

/// Adds the forwards and the private settings to the view of a network.
pub fn describe(state: &PoolState, network: &Network, view: &mut v1::Network) {
    let id = network.id;
    let forwards = state.forwards_on(id).filter(|(vm, ..)| vm.name != HIDDEN).map(|(vm, nic, forward)| {
        v1::PortForward {
            ports: forward.to_string(),
            vm: vm.name.clone(),
            mac: text(nic.mac),
            address: text(state.outside_address(id, Some(vm))),
        }
    });
    view.forwards = forwards.collect();
    let Some(private) = state.private_networks.get(&id) else { return };
    (view.plain, view.isolated) = (private.plain, private.exit.lan().is_none());
    view.exit = match private.exit {
        Exit::Host => "host".to_owned(),
        Exit::None => "none".to_owned(),
        Exit::Lan { network: lan, ip, subnet, gateway } => {
            (view.exit_ip, view.exit_gateway) = (format!("{ip}/{}", subnet.prefix_len()), text(gateway));
            view.warnings.extend(gateway.is_none().then(|| format!("the exit of network {} has no gateway, so guests reach only {subnet}; add gateway= to --exit", network.name)));
            state.network_name(lan)
        }
    };
    view.router_host = text(
        private
            .preferred_host
            .and_then(|id| state.hosts.get(&id))
            .filter(|it| it.is_member())
            .map(|it| &it.name),
    );
    view.ipv6_prefix = text(private.ipv6_prefix);
    view.ipv6 =
        private.ipv6_prefix.map_or("off", |_| if private.routes_ipv6 { "routed" } else { "ula" }).to_owned();
    let (router, problem, [a, b, c, d, e, f]) =
        (&private.router, state.router_problem(id), state.router_mac(id).0);
    let link_local = Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    let word = match (&problem, router.next, router.is_reported) {
        (Some(_), ..) => "down",
        (None, Some(_), _) => "moving",
        (None, None, false) => "starting",
        (None, None, true) => "running",
    };
    view.router = Some(v1::NetworkRouter {
        host: text(router.host.map(|host| state.host_name(host))),
        state: word.to_owned(),
        address: text(state.outside_address(id, None)),
        ipv6_next_hop: text(private.routes_ipv6.then_some(link_local)),
        problem: text(problem),
    });
}
