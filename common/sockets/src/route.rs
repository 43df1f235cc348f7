//! The size of the largest datagram that the route to a peer carries.

use nix::sys::socket::{getsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

/// UDP payload that every path must carry for QUIC to work.
const DATAGRAM_BYTES_MIN: usize = 1200;

/// Maximum UDP payload: a 9,000-byte jumbo frame minus the IPv6 and UDP headers.
const DATAGRAM_BYTES_MAX: usize = 9_000 - 48;

/// Time for which the kernel's answer is used. An operator or an ICMP message may change a route's MTU.
const VALID: Duration = Duration::from_millis(500);

/// Caches the datagram sizes of the routes that are in use.
#[derive(Debug, Default)]
pub struct Routes(Vec<(IpAddr, usize, Instant)>);

impl Routes {
    /// Returns the size of the datagrams in which to send packets of `packet_bytes` to `peer`.
    pub fn datagram_bytes(&mut self, peer: SocketAddr, packet_bytes: usize) -> usize {
        if packet_bytes <= DATAGRAM_BYTES_MIN {
            return packet_bytes;
        }
        let now = Instant::now();
        self.0.retain(|(_, _, expiry)| now < *expiry);
        let known = self.0.iter().find(|(ip, ..)| *ip == peer.ip()).map(|(_, bytes, _)| *bytes);
        let bytes = known.unwrap_or_else(|| {
            let bytes = udp_payload_max(peer).unwrap_or(0).clamp(DATAGRAM_BYTES_MIN, DATAGRAM_BYTES_MAX);
            self.0.push((peer.ip(), bytes, now + VALID));
            bytes
        });
        bytes.min(packet_bytes)
    }
}

fn udp_payload_max(peer: SocketAddr) -> io::Result<usize> {
    let header_bytes = if peer.ip().to_canonical().is_ipv4() { 28 } else { 48 };
    Ok(route_mtu(peer)?.saturating_sub(header_bytes) as usize)
}

/// Returns the kernel's path MTU for `peer`. Sends nothing.
///
/// # Errors
/// Fails if there is no route, or if no socket can be opened.
pub fn route_mtu(mut peer: SocketAddr) -> io::Result<u32> {
    peer.set_ip(peer.ip().to_canonical());
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM, None)?;
    socket.connect(&peer.into())?;
    let mtu = if peer.is_ipv4() { getsockopt(&socket, sockopt::IpMtu)? } else { ipv6_mtu(&socket)? };
    u32::try_from(mtu).map_err(io::Error::other)
}

fn ipv6_mtu(socket: &Socket) -> io::Result<libc::c_int> {
    let (mut mtu, mut length): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes to `mtu`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU,
            (&raw mut mtu).cast(),
            &raw mut length,
        )
    };
    if result == 0 { Ok(mtu) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_gets_jumbo_frames_in_both_address_families() {
        let has_ipv6 = std::net::UdpSocket::bind("[::1]:0").is_ok();
        let peers = ["127.0.0.1:9", "[::ffff:127.0.0.1]:9", "[::1]:9"];
        for peer in &peers[..2 + usize::from(has_ipv6)] {
            let sizes =
                [100, 5000, 16_000].map(|it| Routes::default().datagram_bytes(peer.parse().unwrap(), it));
            assert_eq!(sizes, [100, 5000, DATAGRAM_BYTES_MAX], "{peer}");
        }
    }
}
