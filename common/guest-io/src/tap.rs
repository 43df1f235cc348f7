//! The host side of a NIC: a tap that the daemon has created and attached to a bridge. The tap exists as long as this
//! process keeps it open.
//!
//! Each frame is preceded by a virtio header, so that checksums and segmentation can be offloaded. While the tap's
//! carrier is off, the bridge forwards nothing on that port and forgets the addresses learned there.

use guest_net::LinkState;
use nix::errno::Errno;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use virtio_bindings::virtio_net::{
    VIRTIO_NET_F_GUEST_CSUM, VIRTIO_NET_F_GUEST_ECN, VIRTIO_NET_F_GUEST_TSO4, VIRTIO_NET_F_GUEST_TSO6,
};

/// Size of the `virtio_net_hdr_v1` header before each frame.
pub const HEADER_BYTES: usize = 12;

/// ioctl requests from linux/if_tun.h.
const TUNSETOFFLOAD: libc::c_ulong = 0x4004_54d0;
const TUNSETVNETHDRSZ: libc::c_ulong = 0x4004_54d8;
const TUNSETCARRIER: libc::c_ulong = 0x4004_54e2;

/// Maps each guest offload feature to the tap's offload flag.
const OFFLOADS: [(u32, libc::c_ulong); 4] = [
    (VIRTIO_NET_F_GUEST_CSUM, 1),
    (VIRTIO_NET_F_GUEST_TSO4, 2),
    (VIRTIO_NET_F_GUEST_TSO6, 4),
    (VIRTIO_NET_F_GUEST_ECN, 8),
];

/// Returns the argument of an ioctl on the interface `name`.
#[must_use]
pub fn interface_request(name: &str) -> libc::ifreq {
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name.iter_mut().zip(name.bytes()).for_each(|(to, byte)| *to = byte.cast_signed());
    request
}

/// Creates a tap whose frames have a virtio header. It exists until its last descriptor is closed.
///
/// # Errors
/// `/dev/net/tun` can't be opened, or the kernel refuses the tap.
pub fn create(name: &str) -> io::Result<OwnedFd> {
    let no_device = |error: io::Error| {
        io::Error::new(error.kind(), format!("/dev/net/tun: {error}; load the module (`modprobe tun`)"))
    };
    let tun = File::options().read(true).write(true).open("/dev/net/tun").map_err(no_device)?;
    let mut request = interface_request(name);
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
    // SAFETY: the descriptor is open, and the ioctl takes an `ifreq`.
    Errno::result(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    Ok(tun.into())
}

/// An open tap device.
pub struct Tap {
    file: File,
}

/// The result of reading from a tap.
pub enum Received {
    /// An Ethernet frame of this many bytes was read, counting its virtio-net header.
    Frame(usize),
    /// The tap has no frame waiting.
    Nothing,
    /// The tap device was deleted.
    Gone,
}

impl Tap {
    /// Wraps an open tap descriptor, and sets its link down.
    ///
    /// # Errors
    /// The descriptor is not a tap, or an ioctl fails.
    pub fn new(fd: OwnedFd) -> io::Result<Self> {
        let tap = Self { file: File::from(fd) };
        let flags = nix::fcntl::OFlag::O_NONBLOCK;
        nix::fcntl::fcntl(&tap.file, nix::fcntl::FcntlArg::F_SETFL(flags))?;
        let header = i32::try_from(HEADER_BYTES).expect("twelve");
        // SAFETY: the descriptor is open, and the ioctl only reads the integer `header`.
        let set = unsafe { libc::ioctl(tap.file.as_raw_fd(), TUNSETVNETHDRSZ, &raw const header) };
        Errno::result(set)?;
        tap.set_link(LinkState::Down)?;
        Ok(tap)
    }

    /// Turns the tap's carrier on or off.
    ///
    /// # Errors
    /// The ioctl fails.
    pub fn set_link(&self, state: LinkState) -> io::Result<()> {
        let carrier = libc::c_int::from(state == LinkState::Up);
        // SAFETY: the descriptor is open, and the ioctl only reads the integer `carrier`.
        let set = unsafe { libc::ioctl(self.file.as_raw_fd(), TUNSETCARRIER, &raw const carrier) };
        Ok(Errno::result(set).map(drop)?)
    }

    /// Enables the tap offloads that the guest has negotiated.
    ///
    /// # Errors
    /// The ioctl fails.
    pub fn set_offloads(&self, features: u64) -> io::Result<()> {
        let agreed = OFFLOADS.iter().filter(|(feature, _)| features & 1 << feature != 0);
        let flags = agreed.fold(0, |flags, (_, flag)| flags | flag);
        // SAFETY: the descriptor is open, and the argument is a plain integer.
        let set = unsafe { libc::ioctl(self.file.as_raw_fd(), TUNSETOFFLOAD, flags) };
        Ok(Errno::result(set).map(drop)?)
    }

    /// Reads the next frame for the guest, preceded by its virtio header.
    pub fn receive(&self, buffer: &mut [u8]) -> Received {
        loop {
            match (&self.file).read(buffer) {
                Ok(len) if len > HEADER_BYTES => return Received::Frame(len),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Received::Nothing,
                Err(error) => {
                    tracing::error!(%error, "can't read from the tap; this NIC no longer receives frames");
                    return Received::Gone;
                }
            }
        }
    }

    /// Sends a frame, preceded by its virtio header.
    ///
    /// # Errors
    /// The tap's queue is full, the header is invalid, or the tap is down.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        loop {
            match (&self.file).write(frame) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other.map(drop),
            }
        }
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
