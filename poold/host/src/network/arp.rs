//! IPv4 address conflict detection (RFC 5227): ARP probes and the packet socket that sends them.
//!
//! A probe carries the bridge's MAC address and no sender IP address, so it does not affect any ARP cache.

use nix::errno::Errno;
use proto::MacAddress;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Write as _},
    mem::size_of,
    net::Ipv4Addr,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    time::{Duration, Instant},
};

/// Number of ARP probes, and how long to wait for replies after each. LAN replies take a few milliseconds, and a VM's
/// start waits for the result.
const PROBES: u32 = 3;
const ANSWER_TIME: Duration = Duration::from_millis(80);

const BROADCAST: MacAddress = MacAddress([0xff; 6]);
const TYPE_ARP: u16 = 0x0806;
/// ARP header for Ethernet and IPv4, with their address lengths.
const ARP_HEAD: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: u16 = 1;

/// Size of an ARP frame without padding.
const FRAME_BYTES: usize = 42;

/// Builds an ARP probe for `address`.
fn probe(from: MacAddress, address: Ipv4Addr) -> [u8; FRAME_BYTES] {
    let mut frame = [0; FRAME_BYTES];
    frame[..6].copy_from_slice(&BROADCAST.0);
    frame[6..12].copy_from_slice(&from.0);
    frame[12..14].copy_from_slice(&TYPE_ARP.to_be_bytes());
    frame[14..20].copy_from_slice(&ARP_HEAD);
    frame[20..22].copy_from_slice(&REQUEST.to_be_bytes());
    frame[22..28].copy_from_slice(&from.0);
    frame[38..].copy_from_slice(&address.octets());
    frame
}

/// Returns the IP address that an ARP frame shows another machine to be using or probing, and that machine's MAC
/// address. A probe counts only if it comes from a higher MAC address than `own`, which settles simultaneous probes.
fn claim(frame: &[u8], own: MacAddress) -> Option<(Ipv4Addr, MacAddress)> {
    let frame = frame.first_chunk::<FRAME_BYTES>()?;
    let ip = |at: usize| frame[at..].first_chunk::<4>().map(|four| Ipv4Addr::from(*four));
    if frame[12..14] != TYPE_ARP.to_be_bytes() || frame[14..20] != ARP_HEAD {
        return None;
    }
    let from = MacAddress(*frame[22..].first_chunk()?);
    let (sender, target) = (ip(28)?, ip(38)?);
    let is_question = frame[20..22] == REQUEST.to_be_bytes();
    let claimed = match sender.is_unspecified() {
        false => sender,
        true if is_question && from > own => target,
        true => return None,
    };
    (from != own).then_some((claimed, from))
}

/// Probes a network for `addresses`. Returns those in use, each with its owner's MAC address.
///
/// # Errors
/// Fails if the link is down or the packet socket can't be opened.
pub fn who_has(
    link: u32,
    own: MacAddress,
    addresses: &[Ipv4Addr],
) -> io::Result<BTreeMap<Ipv4Addr, MacAddress>> {
    let mut socket = File::from(open(link, TYPE_ARP)?);
    let mut claimed = BTreeMap::new();
    for _ in 0..PROBES {
        for address in addresses.iter().filter(|address| !claimed.contains_key(*address)) {
            socket.write_all(&probe(own, *address))?;
        }
        let until = Instant::now() + ANSWER_TIME;
        while let Some(left) = until.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            wait(&socket, left)?;
            let mut frame = [0; 64];
            match socket.read(&mut frame) {
                Ok(length) => {
                    let claim = claim(&frame[..length], own);
                    claimed.extend(claim.filter(|(address, _)| addresses.contains(address)));
                }
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
            if claimed.len() == addresses.len() {
                return Ok(claimed);
            }
        }
    }
    Ok(claimed)
}

/// Waits until the socket is readable or `time` has passed.
fn wait(socket: &File, time: Duration) -> io::Result<()> {
    let millis = i32::try_from(time.as_millis()).unwrap_or(i32::MAX).max(1);
    let mut poll = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: one valid pollfd on this stack frame.
    match Errno::result(unsafe { libc::poll(&raw mut poll, 1, millis) }) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Opens a non-blocking packet socket for one EtherType on a link.
pub fn open(link: u32, ether_type: u16) -> io::Result<OwnedFd> {
    let flags = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes only integers.
    let fd = Errno::result(unsafe { libc::socket(libc::AF_PACKET, flags, 0) })?;
    // SAFETY: the descriptor was just opened and has no other owner.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    // SAFETY: `sockaddr_ll` contains only integers, for which zero is valid.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = ether_type.to_be();
    address.sll_ifindex = i32::try_from(link).map_err(io::Error::other)?;
    let length = size_of::<libc::sockaddr_ll>() as u32;
    // SAFETY: the address lives on this stack frame and has this length.
    Errno::result(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) })?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MacAddress = MacAddress([0x06, 0, 0, 0, 0, 5]);
    const IP: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 2);

    /// Builds an ARP frame whose sender address is `IP`.
    fn named(from: MacAddress) -> Vec<u8> {
        let mut frame = probe(from, Ipv4Addr::new(10, 7, 0, 9)).to_vec();
        frame[28..32].copy_from_slice(&IP.octets());
        frame
    }

    #[test]
    fn whoever_names_an_address_as_its_own_has_it() {
        let other = MacAddress([2; 6]);
        let mut answer = named(other);
        answer[21] = 2;
        assert_eq!(claim(&answer, OWN), Some((IP, other)));
        assert_eq!(claim(&named(other), OWN), Some((IP, other)), "it asks for somebody else");
        assert_eq!(claim(&named(OWN), OWN), None);
        for len in 0..FRAME_BYTES {
            assert_eq!(claim(&answer[..len], OWN), None, "{len}");
        }
    }

    #[test]
    fn of_two_that_ask_at_once_one_gets_the_address() {
        let [low, high] = [MacAddress([2; 6]), MacAddress([0x0a; 6])];
        assert_eq!(claim(&probe(low, IP), high), None);
        assert_eq!(claim(&probe(high, IP), low), Some((IP, high)));
    }
}
