//! Reads a guest's frames from the packet socket on QEMU's tap. The kernel removes a VLAN tag and reports it separately
//! (packet(7)), so it is put back here.

use guest_io::tap::HEADER_BYTES;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;

/// Size of a packet socket's virtio header, which lacks the last field of the tap's.
pub const LINK_HEADER_BYTES: usize = 10;
const TAG_BYTES: usize = 4;
/// Offset of the VLAN tag, behind the virtio header and two MAC addresses.
const TAG_OFFSET: usize = HEADER_BYTES + 12;
/// Offsets of `hdr_len` and `csum_start` in the virtio header. They count from the start of the frame, or are 0.
const FRAME_OFFSETS: [usize; 2] = [2, 6];

/// Returns the next frame with a tap's virtio header.
pub fn receive<'a>(socket: &File, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let mut control = nix::cmsg_space!(libc::tpacket_auxdata);
    let (header, frame) = buffer[TAG_BYTES..].split_at_mut(HEADER_BYTES);
    header.fill(0);
    let mut parts = [&mut header[..LINK_HEADER_BYTES], frame].map(IoSliceMut::new);
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let end = TAG_BYTES + HEADER_BYTES + message.bytes.saturating_sub(LINK_HEADER_BYTES);
    let Some(tag) = message.cmsgs()?.find_map(vlan_tag) else { return Ok(&buffer[TAG_BYTES..end]) };
    buffer.copy_within(TAG_BYTES..TAG_BYTES + TAG_OFFSET, 0);
    buffer[TAG_OFFSET..][..TAG_BYTES].copy_from_slice(tag.as_flattened());
    for at in FRAME_OFFSETS {
        if let offset @ 1.. = u16::from_le_bytes([buffer[at], buffer[at + 1]]) {
            buffer[at..at + 2].copy_from_slice(&offset.saturating_add(TAG_BYTES as u16).to_le_bytes());
        }
    }
    Ok(&buffer[..end])
}

/// Returns the tag in a `tpacket_auxdata`, which begins with its status and ends with the tag's value and type.
fn vlan_tag(message: ControlMessageOwned) -> Option<[[u8; 2]; 2]> {
    let ControlMessageOwned::Unknown(message) = message else { return None };
    let status = u32::from_ne_bytes(*message.data_bytes.first_chunk()?);
    let [.., value, kind] = *message.data_bytes.as_chunks::<2>().0 else { return None };
    (status & libc::TP_STATUS_VLAN_VALID != 0)
        .then(|| [kind, value].map(|it| u16::from_ne_bytes(it).to_be_bytes()))
}
