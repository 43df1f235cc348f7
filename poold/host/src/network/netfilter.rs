//! Netlink sockets and messages for the kernel's packet filter.

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use rtnetlink::packet_core::{NLM_F_REQUEST, NetlinkBuffer};
use std::{fs::File, io};

/// Opens a socket, which stays in the network namespace of the calling thread.
pub fn open() -> io::Result<File> {
    Ok(socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkNetFilter)?
        .into())
}

pub fn message(kind: u16, flags: u16, payload: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = [&[0; size_of::<libc::nlmsghdr>()], payload].concat();
    let length = (bytes.len() as u32).to_ne_bytes();
    bytes[..length.len()].copy_from_slice(&length);
    let mut message = NetlinkBuffer::new(bytes).map_err(io::Error::other)?;
    message.set_message_type(kind);
    message.set_flags(NLM_F_REQUEST | flags);
    Ok(message.into_inner())
}

/// Encodes an attribute, whose value may consist of further attributes.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = size_of::<libc::nlattr>() + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Returns the result in the payload of an acknowledgement, or of a dump's end.
pub fn result(payload: &[u8]) -> io::Result<()> {
    let code = payload.first_chunk().copied().map_or(0, i32::from_ne_bytes);
    if code < 0 { Err(io::Error::from_raw_os_error(-code)) } else { Ok(()) }
}
