//! Netlink notifications of changes to the links, addresses, routes or nftables ruleset of this network namespace. They
//! avoid polling, which would cost four dump requests every two seconds.

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use std::os::fd::{AsRawFd as _, OwnedFd};

/// The rtnetlink multicast groups to subscribe to.
const GROUPS: libc::c_int = libc::RTMGRP_LINK
    | libc::RTMGRP_IPV4_IFADDR
    | libc::RTMGRP_IPV4_ROUTE
    | libc::RTMGRP_IPV6_IFADDR
    | libc::RTMGRP_IPV6_ROUTE
    | 1 << (libc::RTNLGRP_IPV4_NETCONF - 1);

/// Maximum number of netlink messages read per call. It exceeds what the socket buffer holds, so that a caller can
/// discard all notifications of its own changes. Unread messages count as a change in the next call.
const READ_MAX: usize = 4096;

/// Netlink listener that detects changes to the host's network configuration made after the listener was created.
pub struct Changes {
    /// The netlink socket; `None` if subscribing failed, in which case a change is always assumed.
    socket: Option<OwnedFd>,
}

impl Changes {
    /// Listens for link, address and route changes in this process's network namespace.
    pub fn listen() -> Self {
        Self::open(SockProtocol::NetlinkRoute, GROUPS)
    }

    /// Listens for changes to the nftables ruleset.
    pub fn of_ruleset() -> Self {
        Self::open(SockProtocol::NetlinkNetFilter, 1 << (libc::NFNLGRP_NFTABLES - 1))
    }

    fn open(protocol: SockProtocol, groups: libc::c_int) -> Self {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let opened = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol);
        let bound = opened.and_then(|socket| {
            bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups.cast_unsigned()))?;
            Ok(socket)
        });
        if let Err(error) = &bound {
            tracing::debug!(%error, "can't subscribe to network change notifications");
        }
        Self { socket: bound.ok() }
    }

    /// Returns whether the host's network configuration may have changed since the last call.
    pub fn any(&self) -> bool {
        let Some(socket) = &self.socket else { return true };
        // A small buffer is enough: only the arrival of a netlink message matters, not its content.
        let (mut buffer, mut any) = ([0; 64], false);
        for _ in 0..READ_MAX {
            match recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Err(Errno::EAGAIN) => return any,
                // `ENOBUFS` also counts as a change: it means that notifications have overflowed the socket buffer.
                Ok(_) | Err(Errno::EINTR | Errno::ENOBUFS) => any = true,
                Err(_) => return true,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_hears_nothing_takes_everything_for_changed() {
        let deaf = Changes { socket: None };
        assert!(deaf.any() && deaf.any());
    }
}
