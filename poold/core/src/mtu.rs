//! Path MTU probing: checks whether a path carries the largest packets that its sender produces.
//!
//! A switch or NIC with too small an MTU drops larger frames and sends no ICMP error. Ports still answer, but TCP
//! stalls at its first full segment. So the probe sends full-size datagrams, with fragmentation forbidden, to a QUIC
//! server; see [`reach`](crate::reach).
//!
//! There is deliberately no exact search. The common sizes are tried in parallel, which identifies a misconfigured MTU
//! in two seconds.

use crate::reach::{probe_datagram, socket_to};
use nix::libc;
use proto::v1::PathMtu;
use sockets::{UDP_HEADER_BYTES, ip_header_bytes, socket_option};
use std::{io, net::SocketAddr, os::fd::AsRawFd as _, time::Duration};
use tokio::net::{TcpStream, UdpSocket};

/// Largest packet size to probe: the largest common jumbo frame MTU. Loopback and InfiniBand allow more, but switches
/// need not.
const PACKET_BYTES_MAX: u32 = 9_216;

/// IP packet sizes to try if full-size packets get no answer. The last is IPv6's minimum MTU, which just holds a QUIC
/// packet.
const USUAL_BYTES: [u32; 11] = [9_000, 8_900, 4_000, 2_000, 1_500, 1_496, 1_492, 1_450, 1_420, 1_400, 1_280];

/// Timeout for the answer to one MTU probe, and number of probes sent for each packet size to tolerate packet loss.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
const TRIES: u32 = 4;

/// Timeout for the TCP connection with which a path MTU probe learns the negotiated maximum segment size.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const TCP_HEADER_BYTES: u32 = 20;

/// Size of the TCP timestamp option, and its bit in `tcpi_options` (linux/tcp.h).
const TCP_TIMESTAMP_BYTES: u32 = 12;
const TCPI_OPT_TIMESTAMPS: u8 = 1;

/// The verdict on a path MTU measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The path delivers packets of the full MTU.
    Carries,
    /// The peer answers no probe, not even a small datagram.
    Silent,
    /// Full-size packets are lost, but connections work: TCP has negotiated smaller segments or is not used, and QUIC
    /// discovers the path MTU itself.
    Limited,
    /// Full-size TCP segments are lost, so TCP connections stall.
    Stalls,
}

/// Classifies a path MTU measurement.
#[must_use]
pub fn verdict(path: &PathMtu) -> Verdict {
    match path.carried_bytes {
        0 => Verdict::Silent,
        carried if carried >= path.sent_bytes => Verdict::Carries,
        carried if carried >= path.tcp_bytes => Verdict::Limited,
        _ => Verdict::Stalls,
    }
}

/// Returns a message that says that a network path drops large packets. `from` and `to` have the form `host h1`.
#[must_use]
pub fn loss(path: &PathMtu, from: &str, to: &str) -> String {
    let PathMtu { address, sent_bytes, carried_bytes, .. } = path;
    format!(
        "the path from {from} to {address} of {to} loses packets of {sent_bytes} bytes, while those of {carried_bytes} bytes arrive"
    )
}

/// Returns the operator's remedy for the path MTU problem that [`loss`] describes.
#[must_use]
pub fn remedy(path: &PathMtu) -> String {
    let PathMtu { sent_bytes, carried_bytes, .. } = path;
    format!(
        "allow an MTU of {sent_bytes} on every NIC, bridge and switch port between them, or set the MTU of both hosts to {carried_bytes}"
    )
}

/// Describes the problem and its remedy if an MTU mismatch stalls TCP between two hosts; otherwise returns `None`.
#[must_use]
pub fn stall(path: &PathMtu, from: &str, to: &str) -> Option<String> {
    (verdict(path) == Verdict::Stalls).then(|| format!("{}: {}", loss(path, from, to), remedy(path)))
}

/// Measures the path to an address that serves both TCP and UDP. `tcp_bytes` is 0 if TCP does not connect.
pub async fn measure_control(address: SocketAddr) -> PathMtu {
    let (path, tcp_bytes) = tokio::join!(measure(address), tcp_packet_bytes(address));
    PathMtu { tcp_bytes: tcp_bytes.unwrap_or(0), ..path }
}

/// Measures the path MTU to a UDP port.
pub async fn measure(address: SocketAddr) -> PathMtu {
    let path = |sent_bytes, carried_bytes| PathMtu {
        address: address.to_string(),
        sent_bytes,
        carried_bytes,
        tcp_bytes: 0,
    };
    let Ok(full) = full_size(address) else { return path(0, 0) };
    if carries(address, full, 1).await {
        return path(full, full);
    }
    // Re-read the route's MTU: a router may have reported a smaller one by now, which the kernel then uses.
    let full = full_size(address).unwrap_or(full);
    let sizes = std::iter::once(full).chain(USUAL_BYTES.into_iter().filter(|bytes| *bytes < full));
    let tried =
        sizes.map(|bytes| async move { if carries(address, bytes, TRIES).await { bytes } else { 0 } });
    let carried = futures::future::join_all(tried).await.into_iter().max().unwrap_or(0);
    // Re-read the route's MTU, since another router may have reported an even smaller one during the probes.
    let known = full_size(address).unwrap_or(full).min(full);
    if known < full && carried > 0 && carries(address, known, 1).await {
        path(known, known)
    } else {
        path(known, carried)
    }
}

/// Returns the size of the largest packet to probe on the route to an address.
fn full_size(address: SocketAddr) -> io::Result<u32> {
    Ok(sockets::route_mtu(address)?.min(PACKET_BYTES_MAX))
}

/// Returns whether an IP packet of this size gets an answer.
async fn carries(address: SocketAddr, packet_bytes: u32, tries: u32) -> bool {
    let Ok(socket) = socket_to(address).await else { return false };
    if forbid_fragments(&socket, address).is_err() {
        return false;
    }
    let mut datagram = probe_datagram().to_vec();
    datagram.resize(packet_bytes.saturating_sub(ip_header_bytes(address) + UDP_HEADER_BYTES) as usize, 0);
    for _ in 0..tries {
        if socket.send(&datagram).await.is_err() {
            return false;
        }
        if let Ok(answered) = tokio::time::timeout(ANSWER_TIMEOUT, socket.recv(&mut [0; 64])).await {
            return answered.is_ok();
        }
    }
    false
}

fn forbid_fragments(socket: &UdpSocket, address: SocketAddr) -> io::Result<()> {
    let (level, name, value) = match address {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DO),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_DO),
    };
    let len = libc::socklen_t::try_from(size_of_val(&value)).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and `value` is `len` bytes long and outlives the call.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the size of a full TCP packet to an address, which depends on the smaller MTU of both ends and on routers
/// that clamp the MSS.
async fn tcp_packet_bytes(address: SocketAddr) -> io::Result<u32> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    // SAFETY: `tcp_info` consists only of integers.
    let info: libc::tcp_info = unsafe { socket_option(&stream, libc::IPPROTO_TCP, libc::TCP_INFO) }?;
    let timestamps = if info.tcpi_options & TCPI_OPT_TIMESTAMPS == 0 { 0 } else { TCP_TIMESTAMP_BYTES };
    Ok((info.tcpi_snd_mss + timestamps + TCP_HEADER_BYTES + ip_header_bytes(address)).min(PACKET_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a UDP responder that ignores IPv4 packets larger than `packet_bytes_max`, like a link with that MTU.
    async fn peer(packet_bytes_max: usize) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut datagram = vec![0; 1 << 16];
            while let Ok((bytes, sender)) = socket.recv_from(&mut datagram).await {
                if bytes + 28 <= packet_bytes_max {
                    socket.send_to(b"pool", sender).await.unwrap();
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn the_largest_usual_size_that_arrives_is_found() {
        let measured = [9_216, 1_500, 1_499, 1_000].map(async |limit| measure(peer(limit).await).await);
        let paths = futures::future::join_all(measured).await;
        let found: Vec<_> = paths.iter().map(|path| (path.carried_bytes, verdict(path))).collect();
        let expected = [
            (9_216, Verdict::Carries),
            (1_500, Verdict::Limited),
            (1_496, Verdict::Limited),
            (0, Verdict::Silent),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn tcp_stalls_only_if_both_ends_have_a_larger_mtu_than_the_path() {
        let path =
            |tcp_bytes| PathMtu { address: "A".into(), sent_bytes: 9_000, carried_bytes: 1_500, tcp_bytes };
        assert_eq!(stall(&path(1_500), "host h1", "host h2"), None);
        let problem = stall(&path(9_000), "host h1", "host h2").unwrap();
        assert!(problem.contains("loses packets of 9000 bytes") && problem.ends_with("to 1500"), "{problem}");
    }
}
