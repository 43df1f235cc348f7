//! Whether links, addresses or routes of this network namespace have changed, without a list of them: that costs four requests and an
//! answer for each, every other second. The same goes for its nftables ruleset.

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use std::os::fd::{AsRawFd as _, OwnedFd};

/// What the kernel tells of.
const GROUPS: libc::c_int = libc::RTMGRP_LINK
    | libc::RTMGRP_IPV4_IFADDR
    | libc::RTMGRP_IPV4_ROUTE
    | libc::RTMGRP_IPV6_IFADDR
    | libc::RTMGRP_IPV6_ROUTE;

/// Messages that are read at a time: more than the socket's buffer holds, so that a caller can discard those of its own changes. What is
/// left is a change at the next question, too.
const READ_MAX: usize = 4096;

/// Hears of changes since it was made.
pub struct Changes {
    /// None: there is no way to hear of them, so there may always be some.
    socket: Option<OwnedFd>,
}

impl Changes {
    /// Listens in the network namespace of this process.
    pub fn listen() -> Self {
        Self::open(SockProtocol::NetlinkRoute, GROUPS)
    }

    /// Listens for changes to the nftables ruleset instead.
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
            tracing::debug!(%error, "the kernel tells nothing of changes of the network");
        }
        Self { socket: bound.ok() }
    }

    /// Whether anything may have changed since the last question.
    pub fn any(&self) -> bool {
        let Some(socket) = &self.socket else { return true };
        // Only that there is a message counts, so it may be cut off.
        let (mut buffer, mut any) = ([0; 64], false);
        for _ in 0..READ_MAX {
            match recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Err(Errno::EAGAIN) => return any,
                // The last one: there were more than the kernel keeps.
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
