//! Relays a NIC's frames between QEMU's private link and the VM's tap, through the functions of [`guest_net`].
//!
//! Frames keep their virtio header, so they are segmented and checksummed only where the receiver needs it. They are
//! dropped while the I/O gate is closed, or when a queue is full.

use super::error::{QemuError, failed};
use super::os::{lock, spawn_relay, wait};
use super::packet_socket::{self, LINK_HEADER_BYTES};
use super::volume::IoControl;
use guest_io::tap::{HEADER_BYTES, Received, Tap};
use guest_net::guard::Verdict;
use guest_net::snooping::{self, LearnedAddresses};
use guest_net::{LinkState, NetConfig, dhcp, frame};
use nix::poll::PollFlags;
use proto::traffic::Direction;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::net::{IpAddr, Shutdown};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

/// Maximum size of a frame, as in QEMU.
const FRAME_BYTES_MAX: usize = 68 << 10;

/// The host side of a NIC.
pub(super) struct NicRelay {
    config: NetConfig,
    tap: Tap,
    /// The packet socket on QEMU's private tap.
    link: File,
    /// The threads end when this pair is shut down.
    stop: (UnixStream, UnixStream),
    io: Arc<IoControl>,
    learned: Mutex<LearnedAddresses>,
}

impl NicRelay {
    /// Starts a thread for each direction.
    pub(super) fn start(
        config: NetConfig,
        tap: Tap,
        link: File,
        io: Arc<IoControl>,
    ) -> Result<Arc<Self>, QemuError> {
        tap.set_offloads(u64::MAX).map_err(failed("configure a tap"))?;
        let stop = UnixStream::pair().map_err(failed("create a socket pair"))?;
        let nic = Arc::new(Self { config, tap, link, stop, io, learned: Mutex::default() });
        let (transmitter, receiver) = (nic.clone(), nic.clone());
        spawn_relay("nic-tx", move || transmitter.transmit_frames())?;
        spawn_relay("nic-rx", move || receiver.receive_frames())?;
        Ok(nic)
    }

    /// Ends the relay's threads, so that the tap is closed with the last reference.
    pub(super) fn stop(&self) {
        // This fails only if the socket is already closed.
        let _ = self.stop.1.shutdown(Shutdown::Both);
    }

    pub(super) fn set_link(&self, state: LinkState) {
        if let Err(error) = self.tap.set_link(state) {
            tracing::error!(%error, ?state, "can't change the tap's carrier");
        }
        self.announce();
    }

    pub(super) fn announce(&self) {
        frame::announcements(self.config.mac, self.config.ip())
            .iter()
            .for_each(|frame| self.send(&with_header(frame)));
        guest_net::multicast::queries(&self.config)
            .iter()
            .for_each(|frame| self.deliver(&with_header(frame)));
    }

    pub(super) fn filter(&self) -> &guest_net::NicFilter {
        &self.config.filter
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        lock(&self.learned).addresses()
    }

    pub(super) fn learn(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        addresses.into_iter().for_each(|address| lock(&self.learned).note(address));
    }

    fn transmit_frames(&self) -> io::Result<()> {
        let mut packet = vec![0; HEADER_BYTES + FRAME_BYTES_MAX];
        loop {
            wait(&self.stop.0, PollFlags::empty(), Some(self.link.as_fd()))?;
            std::thread::sleep(self.config.filter.delay(Direction::Out));
            match packet_socket::receive(&self.link, &mut packet) {
                Ok(packet) => self.transmit(packet),
                // A frame with an offload that the header can't express is dropped with EINVAL.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::InvalidInput) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn receive_frames(&self) -> io::Result<()> {
        let mut packet = vec![0; HEADER_BYTES + FRAME_BYTES_MAX];
        loop {
            wait(&self.stop.0, PollFlags::empty(), Some(self.tap.as_fd()))?;
            std::thread::sleep(self.config.filter.delay(Direction::In));
            match self.tap.receive(&mut packet) {
                Received::Frame(length) => self.deliver(&packet[..length.min(packet.len())]),
                Received::Nothing => {}
                Received::Gone => return Ok(()),
            }
        }
    }

    fn transmit(&self, packet: &[u8]) {
        let (NetConfig { mac, addressing, mtu, .. }, frame) = (&self.config, &packet[HEADER_BYTES..]);
        match self.config.judge(frame) {
            Verdict::Pass => {
                self.send(packet);
                self.learn(snooping::of_sent(frame));
            }
            Verdict::Dhcp => {
                if let Some(reply) = addressing.as_ref().and_then(|it| dhcp::answer(frame, *mac, it, *mtu)) {
                    self.deliver(&with_header(&reply));
                }
            }
            Verdict::Drop(reason) => tracing::debug!(?reason, "the guard dropped a guest's frame"),
        }
    }

    fn send(&self, packet: &[u8]) {
        if self.io.gate.is_open()
            && let Err(error) = self.tap.send(packet)
        {
            tracing::debug!(%error, "dropped a frame from the guest");
        }
    }

    fn deliver(&self, packet: &[u8]) {
        let (header, frame) = packet.split_at(HEADER_BYTES);
        if self.io.gate.is_open() && self.config.accepts(frame) {
            self.learn(snooping::of_received(frame, self.config.mac));
            if let Err(error) =
                (&self.link).write_vectored(&[&header[..LINK_HEADER_BYTES], frame].map(IoSlice::new))
            {
                tracing::debug!(%error, "dropped a frame for the guest");
            }
        }
    }
}

/// Prefixes a virtio header without offloads.
fn with_header(frame: &[u8]) -> Vec<u8> {
    [&[0; HEADER_BYTES], frame].concat()
}
