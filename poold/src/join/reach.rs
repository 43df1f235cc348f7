//! Connectivity check between a new host and the pool's hosts, run before the join.

use poold_core::mtu;
use poold_core::reach::{NetworkPath, Port, Protocol, Reach, answer_for, reach};
use proto::v1::HostAddress;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinHandle,
};

/// Maximum time for which a joining host answers connectivity probes; normally the join ends earlier.
const ANSWER_TIME: Duration = Duration::from_secs(60);

/// Answers connectivity probes at the address of a host whose daemon is not running yet, until dropped.
pub struct ProbeResponder {
    _tcp: TcpListener,
    udp: JoinHandle<()>,
}

impl ProbeResponder {
    /// Starts answering reachability probes at `listen`. Returns `None` if the address can't be bound; the local
    /// preflight checks report that problem.
    pub async fn at(listen: SocketAddr) -> Option<Self> {
        // The kernel completes TCP handshakes, so the listener never needs to accept.
        let (tcp, udp) = (TcpListener::bind(listen).await.ok()?, UdpSocket::bind(listen).await.ok()?);
        Some(Self { _tcp: tcp, udp: tokio::spawn(answer_for(udp, ANSWER_TIME)) })
    }
}

impl Drop for ProbeResponder {
    fn drop(&mut self) {
        self.udp.abort();
    }
}

/// A connectivity problem between this machine and a host of the pool.
#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// Message that tells the operator what the connectivity problem is and how to fix it.
    pub sentence: String,
    /// Whether the problem may be transient, because a daemon may still be starting.
    pub may_pass: bool,
}

/// Returns the connectivity problems from this machine to the pool's hosts. A witness doesn't need their block store
/// ports.
pub async fn obstacles(peers: &[HostAddress], is_witness: bool) -> Vec<Obstacle> {
    let found = futures::future::join_all(peers.iter().map(|peer| obstacles_to(peer, is_witness))).await;
    found.into_iter().flatten().collect()
}

/// Returns a message if TCP stalls on a path because it drops large packets. `to` names the peer, e.g. `host h1`.
pub async fn stall(address: &str, to: &str) -> Option<String> {
    mtu::stall(&mtu::measure_control(address.parse().ok()?).await, "this host", to)
}

async fn obstacles_to(peer: &HostAddress, is_witness: bool) -> Vec<Obstacle> {
    let storage = if peer.storage_address.is_empty() { &peer.address } else { &peer.storage_address };
    let ports = [(Protocol::Tcp, &peer.address), (Protocol::Udp, storage)];
    let ports = ports.into_iter().filter(|(protocol, _)| !is_witness || *protocol == Protocol::Tcp);
    let parsed =
        ports.filter_map(|(protocol, address)| Some(Port { protocol, address: address.parse().ok()? }));
    let ports: Vec<Port> = parsed.collect();
    let to = format!("host {}", peer.name);
    let (reached, stall) = tokio::join!(reach(ports.iter().copied()), stall(&peer.address, &to));
    let results = ports.iter().zip(reached);
    let daemon =
        results.clone().find(|(port, _)| port.protocol == Protocol::Tcp).map_or(Reach::Open, |(_, tcp)| tcp);
    let problems = results.filter_map(|(port, reach)| {
        let address = port.address.to_string();
        let way = NetworkPath { protocol: port.protocol, from: "this host", to: &to, address: &address };
        match reach {
            Reach::Open => None,
            Reach::Blocked => Some(Obstacle { sentence: way.blocked(), may_pass: false }),
            // If the peer's daemon is not running, report only its TCP port and skip its refused UDP ports.
            Reach::Refused if port.protocol == Protocol::Udp && daemon == Reach::Refused => None,
            Reach::Refused => Some(Obstacle { sentence: way.refused(daemon), may_pass: true }),
        }
    });
    problems.chain(stall.map(|sentence| Obstacle { sentence, may_pass: false })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_pool::free_address;

    async fn only_obstacle(peer: &HostAddress) -> Obstacle {
        let mut found = obstacles(std::slice::from_ref(peer), false).await;
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[tokio::test]
    async fn a_port_that_refuses_is_named_and_may_be_that_of_a_daemon_that_starts() {
        let address = free_address();
        let mut peer_there = ProbeResponder::at(address).await.unwrap();
        let peer =
            HostAddress { name: "h2".to_owned(), address: address.to_string(), ..HostAddress::default() };
        assert_eq!(obstacles(std::slice::from_ref(&peer), false).await, []);
        peer_there.udp.abort();
        let _ = (&mut peer_there.udp).await;
        let rejected = only_obstacle(&peer).await;
        assert!(rejected.may_pass && rejected.sentence.contains("UDP from this host to"), "{rejected:?}");
        assert_eq!(obstacles(std::slice::from_ref(&peer), true).await, [], "a witness sends no UDP");
        drop(peer_there);
        let silent = only_obstacle(&peer).await;
        assert!(silent.may_pass && silent.sentence.contains("poold is not running there"), "{silent:?}");
    }
}
