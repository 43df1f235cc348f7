//! The size of the largest datagram that the route to a peer carries.

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::{Duration, Instant};

/// Size of a UDP header.
pub const UDP_HEADER_BYTES: u32 = 8;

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
    Ok(route_mtu(peer)?.saturating_sub(ip_header_bytes(peer) + UDP_HEADER_BYTES) as usize)
}

/// Returns the size of the IP header of a packet to `peer`.
#[must_use]
pub fn ip_header_bytes(peer: SocketAddr) -> u32 {
    if peer.ip().to_canonical().is_ipv4() { 20 } else { 40 }
}

/// Returns the kernel's path MTU for `peer`. Sends nothing.
///
/// # Errors
/// Fails if there is no route, or if no socket can be opened.
pub fn route_mtu(mut peer: SocketAddr) -> io::Result<u32> {
    peer.set_ip(peer.ip().to_canonical());
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM, None)?;
    socket.connect(&peer.into())?;
    if peer.is_ipv4() {
        return Ok(nix::sys::socket::getsockopt(&socket, nix::sys::socket::sockopt::IpMtu)?.unsigned_abs());
    }
    // SAFETY: any bytes are a valid integer.
    unsafe { socket_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MTU) }
}

/// Reads a socket option for which `nix` has no type.
///
/// # Errors
/// Fails if the socket does not have the option.
///
/// # Safety
/// Any bytes must be a valid `T`.
pub unsafe fn socket_option<T>(socket: &impl AsFd, level: libc::c_int, name: libc::c_int) -> io::Result<T> {
    let mut len = libc::socklen_t::try_from(size_of::<T>()).map_err(io::Error::other)?;
    let socket = socket.as_fd().as_raw_fd();
    // SAFETY: zeros are a valid `T`, and the kernel writes at most `len` bytes into it.
    unsafe {
        let mut value: T = std::mem::zeroed();
        let result = libc::getsockopt(socket, level, name, (&raw mut value).cast(), &raw mut len);
        if result == 0 { Ok(value) } else { Err(io::Error::last_os_error()) }
    }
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
