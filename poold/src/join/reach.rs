//! Whether a new host and those of the pool reach each other, tried before it joins.

use poold_core::mtu;
use poold_core::reach::{Port, Protocol, Reach, Way, answer_for, reach};
use proto::v1::HostAddress;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    net::{TcpListener, UdpSocket},
    task::JoinHandle,
};

/// How long the address answers at most: until the host has joined.
const ANSWER_TIME: Duration = Duration::from_secs(60);

/// Answers at the address of a host whose daemon does not run yet, until it is dropped.
pub struct StandIn {
    _tcp: TcpListener,
    udp: JoinHandle<()>,
}

impl StandIn {
    /// None: the address can't be used, which is a problem of its own.
    pub async fn at(listen: SocketAddr) -> Option<Self> {
        // Connections are made by the kernel; nobody needs to accept them.
        let (tcp, udp) = (TcpListener::bind(listen).await.ok()?, UdpSocket::bind(listen).await.ok()?);
        Some(Self { _tcp: tcp, udp: tokio::spawn(answer_for(udp, ANSWER_TIME)) })
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.udp.abort();
    }
}

/// Something between this machine and a host of the pool.
#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// For the operator, with the remedy.
    pub sentence: String,
    /// Whether a daemon that is just starting would look the same.
    pub may_pass: bool,
}

/// What keeps this machine from the hosts of the pool. A witness has nothing to do with their block stores.
pub async fn obstacles(peers: &[HostAddress], is_witness: bool) -> Vec<Obstacle> {
    let found = futures::future::join_all(peers.iter().map(|peer| obstacles_to(peer, is_witness))).await;
    found.into_iter().flatten().collect()
}

/// The problem of a path on which TCP stalls, since it loses large packets. `to` is such as `host h1`.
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
    let told = results.filter_map(|(port, reach)| {
        let address = port.address.to_string();
        let way = Way { protocol: port.protocol, from: "this host", to: &to, address: &address };
        match reach {
            Reach::Open => None,
            Reach::Blocked => Some(Obstacle { sentence: way.blocked(), may_pass: false }),
            // Of a daemon that does not run, one port says enough.
            Reach::Refused if port.protocol == Protocol::Udp && daemon == Reach::Refused => None,
            Reach::Refused => Some(Obstacle { sentence: way.refused(daemon), may_pass: true }),
        }
    });
    told.chain(stall.map(|sentence| Obstacle { sentence, may_pass: false })).collect()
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
        let mut peer_there = StandIn::at(address).await.unwrap();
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
