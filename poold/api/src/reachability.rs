//! Detects firewalls between hosts before a join or a migration, and names the source, destination, protocol and port
//! that are blocked.

use crate::agent::{Agents, ports::try_ports};
use pool_state::{
    PoolState,
    state::{Host, Vm},
};
use poold_core::consensus::Consensus;
use poold_core::mtu;
use poold_core::reach::{NetworkPath, Port, Protocol, Reach, reach};
use proto::{
    HostId,
    v1::{AgentReachRequest, AgentReached, HostAddress},
};
use std::time::Duration;

/// Timeout for asking another host to probe a port; longer than the probe's own timeout.
const TRY_TIMEOUT: Duration = Duration::from_secs(4);

/// Probes a joining host from every host that is up, and describes the blocked paths. UDP is not probed to or from a
/// witness.
pub async fn from_pool(
    consensus: &Consensus,
    state: &PoolState,
    (name, address): (&str, &str),
    is_witness: bool,
) -> Vec<String> {
    let me = consensus.host_id();
    let asked = state.members().filter(|host| host.is_up()).map(|host| {
        let udp = if is_witness || host.is_witness() { Vec::new() } else { vec![address.to_owned()] };
        let ports = AgentReachRequest { tcp: vec![address.to_owned()], udp, mtu: vec![address.to_owned()] };
        let clients = consensus.clients();
        async move {
            let reached = match host.id == me {
                true => try_ports(&ports).await,
                false => {
                    let mut agent = clients.agent(host.id).ok()?;
                    tokio::time::timeout(TRY_TIMEOUT, agent.reach(ports)).await.ok()?.ok()?.into_inner()
                }
            };
            Some((host.name.clone(), reached))
        }
    });
    let answers = futures::future::join_all(asked).await;
    let to = format!("host {name}");
    let reports = answers.into_iter().flatten().flat_map(|(host, reached)| {
        let from = format!("host {host}");
        // Treat refused ports as blocked: the joining host is listening, so a refusal must come from a firewall.
        let tcp = reached.blocked_tcp.into_iter().chain(reached.refused_tcp).map(|it| (Protocol::Tcp, it));
        let udp = reached.blocked_udp.into_iter().chain(reached.refused_udp).map(|it| (Protocol::Udp, it));
        let sentence = |(protocol, address): (_, String)| {
            NetworkPath { protocol, from: &from, to: &to, address: &address }.blocked()
        };
        let stalls = reached.paths.iter().filter_map(|path| mtu::stall(path, &from, &to));
        tcp.chain(udp).map(sentence).chain(stalls).collect::<Vec<_>>()
    });
    reports.collect()
}

/// Returns the hosts that a joining host must be able to reach. Only hosts that this host can reach right now are
/// included, because a stopped daemon still counts as up for a while. Witnesses are omitted: they have no block store,
/// and Raft reaches them anyway.
pub async fn peers(state: &PoolState) -> Vec<HostAddress> {
    let hosts = state.members().filter(|host| host.is_up() && !host.is_witness());
    let port = |host: &Host| Some(Port { protocol: Protocol::Tcp, address: host.address.parse().ok()? });
    let (hosts, ports): (Vec<&Host>, Vec<Port>) = hosts.filter_map(|host| Some((host, port(host)?))).unzip();
    let reached = reach(ports).await;
    let peer = |host: &Host| HostAddress {
        host_id: host.id.0,
        name: host.name.clone(),
        address: host.address.clone(),
        storage_address: host.storage_address().to_owned(),
    };
    hosts
        .into_iter()
        .zip(reached)
        .filter(|(_, reach)| *reach == Reach::Open)
        .map(|(host, _)| peer(host))
        .collect()
}

/// Describes the blocked paths that would prevent a migration: from the source to the target for memory, and from the
/// target to the replicas' hosts for disk I/O.
pub async fn migration_obstacles(
    agents: &Agents,
    state: &PoolState,
    vm: &Vm,
    (source, target): (HostId, HostId),
) -> Vec<String> {
    let name = |host: HostId| format!("host {}", state.host_name(host));
    let to_target = async {
        if state.migration_paths(source, target).len() > 1
            && state.link_faults(source).any(|it| it.peer == target)
        {
            // The migration avoids the failed link.
            return None;
        }
        let address = agents.open_port(target).await?;
        let reached = agents
            .reach(source, AgentReachRequest { udp: vec![address.clone()], ..Default::default() })
            .await?;
        let ports = state.hosts.get(&target).and_then(|host| host.addresses.migration_ports);
        let ports = ports.map_or_else(
            || "; `migration_ports` in poold.toml limits the ports".to_owned(),
            |(first, last)| format!("; migrations use the ports {first} to {last}"),
        );
        // Treat a refused UDP probe as blocked too: the target is listening on the port, so only a firewall can refuse
        // it.
        let is_open = reached.blocked_udp.is_empty() && reached.refused_udp.is_empty();
        let (from, to) = (name(source), name(target));
        let way = NetworkPath { protocol: Protocol::Udp, from: &from, to: &to, address: &address };
        (!is_open).then(|| way.blocked() + &ports)
    };
    let disks = vm.running_spec().volumes().filter_map(|id| state.volumes.get(&id));
    let stores = disks.flat_map(|volume| &volume.replicas).map(|store| state.host_of_store(*store));
    let mut holders: Vec<&Host> = stores
        .filter(|host| *host != target)
        .filter_map(|host| state.hosts.get(&host))
        .filter(|host| host.is_up())
        .collect();
    holders.sort_by_key(|host| host.id);
    holders.dedup_by_key(|host| host.id);
    let to_stores = async {
        let udp = holders.iter().map(|host| state.working_storage_address(target, host)).collect();
        let tcp = holders.iter().map(|host| host.address.clone()).collect();
        let reached = agents.reach(target, AgentReachRequest { tcp, udp, mtu: Vec::new() }).await?;
        let reports = holders.iter().filter_map(|host| {
            let (from, to, address) =
                (name(target), name(host.id), &state.working_storage_address(target, host));
            let way = NetworkPath { protocol: Protocol::Udp, from: &from, to: &to, address };
            match probe_result(Protocol::Udp, address, &reached) {
                Reach::Open => None,
                Reach::Blocked => Some(way.blocked()),
                Reach::Refused => Some(way.refused(probe_result(Protocol::Tcp, &host.address, &reached))),
            }
        });
        Some(reports.collect::<Vec<_>>())
    };
    let (memory, stores) = tokio::join!(to_target, to_stores);
    memory.into_iter().chain(stores.unwrap_or_default()).collect()
}

/// Extracts the result for one port from another host's probe report.
fn probe_result(protocol: Protocol, address: &str, reached: &AgentReached) -> Reach {
    let (blocked, refused) = match protocol {
        Protocol::Tcp => (&reached.blocked_tcp, &reached.refused_tcp),
        Protocol::Udp => (&reached.blocked_udp, &reached.refused_udp),
    };
    let is_in = |list: &[String]| list.iter().any(|it| it == address);
    if is_in(blocked) {
        Reach::Blocked
    } else if is_in(refused) {
        Reach::Refused
    } else {
        Reach::Open
    }
}
