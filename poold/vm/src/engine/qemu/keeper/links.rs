//! The private links that carry frames between QEMU and the VM process.
//!
//! ```text
//!  QEMU ⇄ private tap ⇄ packet socket ⇄ VM process: guard, lease ⇄ the VM's tap ⇄ bridge
//! ```
//! A private tap is in the jail's network namespace, without an address or a bridge, so its frames reach only the packet
//! socket. Unlike QEMU's socket backends it carries checksum and segmentation offloads. Unlike vhost-user it serves every
//! NIC model, and needs neither shared guest memory nor dirty page tracking of our own.

use guest_io::NICS_MAX;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

/// The largest MTU of a tap. The network's own MTU applies at the bridge.
const MTU: libc::c_int = 65_521;
/// Size of the queue of frames from the guest, which holds a TCP window.
const QUEUE_BYTES: usize = 4 << 20;

/// Creates the packet socket and the tap for each NIC position, since a hot-plug comes after the keeper has dropped its
/// privileges. Must be called in a new network namespace.
pub(super) fn create_all() -> io::Result<Vec<[OwnedFd; 2]>> {
    // The kernel would give each tap a link-local address, and answer the guest.
    match std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1") {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => (0..NICS_MAX).map(|position| create(&format!("nic{position}"))).collect(),
    }
}

fn create(name: &str) -> io::Result<[OwnedFd; 2]> {
    let tap = guest_io::tap::create(name)?;
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
    setsockopt(&socket, sockopt::RcvBufForce, &QUEUE_BYTES)?;
    let (fd, on): (_, libc::c_int) = (socket.as_raw_fd(), 1);
    let (mut mtu, mut up) = (guest_io::tap::interface_request(name), guest_io::tap::interface_request(name));
    mtu.ifr_ifru.ifru_mtu = MTU;
    up.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ALL as u16).to_be(),
        sll_ifindex: if_nametoindex(name)?.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: each call only reads a local value of the type and size that it expects.
    unsafe {
        Errno::result(libc::ioctl(fd, libc::SIOCSIFMTU, &raw const mtu))?;
        Errno::result(libc::ioctl(fd, libc::SIOCSIFFLAGS, &raw const up))?;
        for option in [libc::PACKET_VNET_HDR, libc::PACKET_AUXDATA] {
            Errno::result(libc::setsockopt(
                fd,
                libc::SOL_PACKET,
                option,
                (&raw const on).cast(),
                size_of_val(&on) as u32,
            ))?;
        }
        Errno::result(libc::bind(fd, (&raw const address).cast(), size_of_val(&address) as u32))?;
    }
    Ok([socket.into(), tap])
}
