//! Relays a NIC's frames between QEMU and the tap, through the functions of [`guest_net`].
//!
//! On QEMU's socket each frame has its length in front, as 32 bits, big-endian. There is no virtio header, so the tap's
//! offloads stay off. Frames are dropped while the I/O gate is closed.

use super::error::{QemuError, failed};
use super::os::{lock, nonblocking_pair, read_some, spawn_relay, wait, write_some};
use super::volume::IoControl;
use guest_io::tap::{HEADER_BYTES, Received, Tap};
use guest_net::guard::{self, Verdict};
use guest_net::snooping::{self, LearnedAddresses};
use guest_net::{LinkState, NetConfig, dhcp, frame};
use nix::poll::PollFlags;
use std::io;
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

/// Maximum size of a frame, as in QEMU.
const FRAME_BYTES_MAX: usize = 68 << 10;
/// Size of the buffer for each direction.
const BUFFER_BYTES: usize = 2 * FRAME_BYTES_MAX;
/// Maximum number of frames read from the tap before the other direction is served.
const BURST: usize = 64;
/// Minimum size of an Ethernet frame. Drivers of physical NICs drop shorter ones.
const FRAME_BYTES_MIN: usize = 60;

/// The host side of a NIC.
pub(super) struct NicRelay {
    config: NetConfig,
    tap: Tap,
    socket: UnixStream,
    io: Arc<IoControl>,
    learned: Mutex<LearnedAddresses>,
}

impl NicRelay {
    /// Starts relaying, and also returns QEMU's end of the connection.
    pub(super) fn start(
        config: NetConfig,
        tap: Tap,
        io: Arc<IoControl>,
    ) -> Result<(Arc<Self>, OwnedFd), QemuError> {
        tap.set_offloads(0).map_err(failed("configure a tap"))?;
        let (socket, theirs) = nonblocking_pair()?;
        let nic = Arc::new(Self { config, tap, socket, io, learned: Mutex::default() });
        let worker = nic.clone();
        spawn_relay("nic", move || worker.run())?;
        Ok((nic, theirs))
    }

    /// Ends the relay's thread, so that the tap is closed with the last reference.
    pub(super) fn stop(&self) {
        // This fails only if the socket is already closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    pub(super) fn set_link(&self, state: LinkState) {
        if let Err(error) = self.tap.set_link(state) {
            tracing::error!(%error, ?state, "can't change the tap's carrier");
        }
        self.announce();
    }

    pub(super) fn announce(&self) {
        frame::announcements(self.config.mac, self.config.identity().ip)
            .iter()
            .for_each(|frame| self.send(frame));
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        lock(&self.learned).addresses()
    }

    pub(super) fn learn(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        addresses.into_iter().for_each(|address| lock(&self.learned).note(address));
    }

    fn send(&self, frame: &[u8]) {
        if self.io.gate.is_open()
            && let Err(error) = self.tap.send(&[&[0; HEADER_BYTES], frame].concat())
        {
            tracing::debug!(%error, "dropped a frame from the guest");
        }
    }

    fn run(&self) -> io::Result<()> {
        let (mut from_guest, mut filled) = (vec![0; BUFFER_BYTES], 0);
        let (mut to_guest, mut from_tap) = (Vec::new(), vec![0; FRAME_BYTES_MAX]);
        let mut has_tap = true;
        loop {
            let events =
                if to_guest.is_empty() { PollFlags::POLLIN } else { PollFlags::POLLIN | PollFlags::POLLOUT };
            wait(&self.socket, events, (has_tap && to_guest.is_empty()).then(|| self.tap.as_fd()))?;
            filled += read_some(&self.socket, &mut from_guest[filled..])?;
            let mut rest = &from_guest[..filled];
            while let Some(frame) = take_frame(&mut rest)? {
                self.transmit(frame, &mut to_guest);
            }
            let used = filled - rest.len();
            from_guest.copy_within(used..filled, 0);
            filled -= used;
            for _ in 0..BURST {
                if !has_tap || to_guest.len() >= BUFFER_BYTES {
                    break;
                }
                match self.tap.receive(&mut from_tap) {
                    Received::Frame(length) => self.deliver(&from_tap[HEADER_BYTES..length], &mut to_guest),
                    Received::Nothing => break,
                    Received::Gone => has_tap = false,
                }
            }
            write_some(&self.socket, &mut to_guest)?;
        }
    }

    fn transmit(&self, frame: &[u8], to_guest: &mut Vec<u8>) {
        let NetConfig { mac, addressing, mtu, .. } = &self.config;
        match guard::judge(frame, self.config.identity()) {
            Verdict::Pass => {
                self.send(frame);
                self.learn(snooping::of_sent(frame));
            }
            Verdict::Dhcp => {
                if let Some(reply) = addressing.as_ref().and_then(|it| dhcp::answer(frame, *mac, it, *mtu)) {
                    self.deliver(&reply, to_guest);
                }
            }
            Verdict::Drop(reason) => tracing::debug!(reason, "the guard dropped a guest's frame"),
        }
    }

    fn deliver(&self, frame: &[u8], to_guest: &mut Vec<u8>) {
        if to_guest.len() < BUFFER_BYTES && self.io.gate.is_open() && self.config.accepts(frame) {
            self.learn(snooping::of_received(frame, self.config.mac));
            let length = frame.len().max(FRAME_BYTES_MIN);
            to_guest.extend_from_slice(&(length as u32).to_be_bytes());
            to_guest.extend_from_slice(frame);
            to_guest.resize(to_guest.len() + length - frame.len(), 0);
        }
    }
}

/// Removes the first frame from `bytes`, if it is complete.
fn take_frame<'a>(bytes: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
    let Some((length, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other("QEMU sent an oversized frame"));
    }
    let Some((frame, rest)) = rest.split_at_checked(length) else { return Ok(None) };
    *bytes = rest;
    Ok(Some(frame))
}
