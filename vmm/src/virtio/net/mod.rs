//! The virtio network device (NIC), which connects two virtqueues to a tap.
//!
//! ```text
//!  guest ── transmit queue ──▶ guard ──▶ tap ──▶ bridge            the guard drops spoofed frames
//!                               └─▶ dhcp ─┐
//!  guest ◀── receive queue ◀──────────────┴── tap ◀── bridge
//! ```
//! - The anti-spoofing guard, the firewall, the [`dhcp`] server and address [`snooping`] come from the crate [`guest_net`].
//! - [`queues`]: copies frames from and to guest memory. [`Tap`]: the host side.
//!
//! Checksums and segmentation are offloaded as far as both ends agree, so between two guests on one host they are never
//! computed. A received frame may span several guest buffers.
//!
//! Invariants: every transmitted frame has passed the guard. While the NIC is quiesced or its link is down, no frame is
//! taken from the tap or the queues. At most one received frame waits for guest buffers; further frames may be lost, as
//! on a physical link.
//!
//! Changing the link state never waits for the device's lock: the worker may be blocked writing a frame to a missing
//! page, and the link must go down when the lease expires. A frame being sent at that moment ends at the tap, whose
//! bridge port no longer forwards.

mod queues;

pub use guest_io::tap::Tap;

use super::device::{Cause, GuestAddresses, Interrupt, VirtioDevice};
use super::rings::Rings;
use super::state::{DeviceState, NetState};
use guest_io::tap::{HEADER_BYTES, Received};
use guest_memory::memory::GuestRam;
use guest_net::guard::Verdict;
use guest_net::snooping::{self, LearnedAddresses};
use guest_net::{LinkState, NetConfig, dhcp, frame};
use queues::{FRAME_BYTES_MAX, QueueError, RxOutcome, Signal, TxOutcome};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use types::MacAddress;
use types::traffic::Direction;
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ids::VIRTIO_ID_NET;
use virtio_bindings::virtio_net::{
    VIRTIO_NET_F_CSUM, VIRTIO_NET_F_GUEST_CSUM, VIRTIO_NET_F_GUEST_ECN, VIRTIO_NET_F_GUEST_TSO4,
    VIRTIO_NET_F_GUEST_TSO6, VIRTIO_NET_F_HOST_ECN, VIRTIO_NET_F_HOST_TSO4, VIRTIO_NET_F_HOST_TSO6,
    VIRTIO_NET_F_MAC, VIRTIO_NET_F_MRG_RXBUF, VIRTIO_NET_F_MTU, VIRTIO_NET_F_STATUS,
};
use virtio_bindings::virtio_ring::VIRTIO_RING_F_EVENT_IDX;
use virtio_queue::{Queue, QueueState, QueueT};
use vmm_sys_util::eventfd::EventFd;

/// Maximum number of frames processed in one direction before switching to the other.
const BURST: usize = 64;

/// Maximum number of queued DHCP replies. A guest that sends requests without reading replies gets no more.
const REPLIES_MAX: usize = 4;

/// Interval at which the worker retries while the rate limit holds frames back.
const THROTTLE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);
/// Link-up bit of the configuration space. It is always set, because the link is down only while the guest is paused.
const STATUS_LINK_UP: u16 = 1;

/// Frame counters of a NIC since its creation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetCounters {
    /// Frames delivered to the guest.
    pub received: u64,
    /// Number of Ethernet frames that the guest has sent.
    pub sent: u64,
    /// Frames from the guest that were dropped because they were spoofed or malformed.
    pub refused: u64,
    /// Frames lost for lack of buffer space, in either direction.
    pub lost: u64,
}

struct Core {
    rings: Rings,
    features: u64,
    tap_is_gone: bool,
    /// Whether the receive queue has too few buffers for the next frame.
    starved: bool,
    /// Length of the received frame in `buffer`, while it waits for the guest to provide receive buffers.
    waiting: Option<usize>,
    buffer: Vec<u8>,
    replies: VecDeque<Vec<u8>>,
    counters: NetCounters,
}

/// A virtio network device backed by a tap.
pub struct NetDevice {
    core: Mutex<Core>,
    ram: Arc<GuestRam>,
    interrupt: Interrupt,
    tap: Tap,
    config: NetConfig,
    /// MTU advertised to the guest, or 0 for none.
    mtu: AtomicU16,
    /// Eventfd that wakes the worker when the set of descriptors to poll changes.
    wake: EventFd,
    is_link_up: AtomicBool,
    /// Whether the rate limit holds frames back, by [`Direction`].
    throttled: [AtomicBool; 2],
    /// Number of threads waiting for the worker to release the `core` lock.
    waiting: AtomicU32,
    /// IP addresses learned from the guest's traffic. They have their own lock, because the worker thread rarely
    /// releases `core` while the guest is busy.
    learned: Mutex<LearnedAddresses>,
}

/// Whether one pass of the NIC's worker over a virtqueue found any frames to process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PassOutcome {
    Worked,
    Idle,
}

impl NetDevice {
    /// Creates a virtio-net device that the guest has not activated yet, with its link down. `wake` is the eventfd that
    /// wakes the device's worker thread.
    pub fn new(ram: Arc<GuestRam>, interrupt: Interrupt, config: NetConfig, tap: Tap, wake: EventFd) -> Self {
        let core = Core {
            rings: Rings::default(),
            features: 0,
            tap_is_gone: false,
            starved: false,
            waiting: None,
            buffer: vec![0; FRAME_BYTES_MAX],
            replies: VecDeque::new(),
            counters: NetCounters::default(),
        };
        let (core, heard) = (Mutex::new(core), Mutex::default());
        let (is_plugged, waiting) = (AtomicBool::new(false), AtomicU32::new(0));
        let mtu = AtomicU16::new(config.mtu.map_or(0, NonZeroU16::get));
        Self {
            core,
            ram,
            interrupt,
            tap,
            config,
            mtu,
            wake,
            is_link_up: is_plugged,
            waiting,
            learned: heard,
            throttled: Default::default(),
        }
    }

    /// Returns the NIC's frame counters.
    pub fn counters(&self) -> NetCounters {
        self.core_preempting().counters
    }

    /// Locks the device state for frame processing.
    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the device state for a control operation. The worker thread is asked to release the lock, so that constant
    /// traffic can't starve the caller, and is woken once the lock is acquired.
    fn core_preempting(&self) -> MutexGuard<'_, Core> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let core = self.core();
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        self.wake_worker();
        core
    }

    fn is_link_up(&self) -> bool {
        self.is_link_up.load(Ordering::SeqCst)
    }

    fn must_wait(&self, direction: Direction) -> bool {
        let is_throttled = !self.config.filter.delay(direction).is_zero();
        self.throttled[direction as usize].store(is_throttled, Ordering::Relaxed);
        is_throttled || !self.is_link_up()
    }

    fn mtu(&self) -> Option<NonZeroU16> {
        NonZeroU16::new(self.mtu.load(Ordering::SeqCst))
    }

    fn learned(&self) -> MutexGuard<'_, LearnedAddresses> {
        self.learned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the guest IP address that `address` extracts from a frame. Does nothing on networks where the pool
    /// assigns the addresses.
    fn learn(&self, address: impl FnOnce(MacAddress) -> Option<IpAddr>) {
        if self.config.addressing.is_none()
            && let Some(address) = address(self.config.mac)
        {
            self.learned().note(address);
        }
    }

    fn announce_address(&self) {
        if !self.is_link_up() {
            return;
        }
        for frame in frame::announcements(self.config.mac, self.config.ip()) {
            let whole = [&[0; HEADER_BYTES][..], &frame].concat();
            if let Err(error) = self.tap.send(&whole) {
                tracing::warn!(%error, mac = %self.config.mac, "the NIC can't announce its address");
            }
        }
    }

    fn wake_worker(&self) {
        if let Err(error) = self.wake.write(1) {
            // The write fails only if the eventfd counter is saturated, in which case the worker is already awake.
            tracing::debug!(%error, "can't wake a NIC's worker");
        }
    }

    /// Processes one burst of frames in each direction.
    fn process_burst(&self) -> Result<PassOutcome, QueueError> {
        let mut core = self.core();
        let core = &mut *core;
        let Some([receive, transmit]) = core.rings.usable() else { return Ok(PassOutcome::Idle) };
        let (mut sent, mut received) = (Signal::default(), Signal::default());
        let mut parts = DataPath {
            device: self,
            features: core.features,
            buffer: &mut core.buffer,
            waiting: &mut core.waiting,
            replies: &mut core.replies,
            counters: &mut core.counters,
            tap_is_gone: &mut core.tap_is_gone,
            starved: &mut core.starved,
        };
        let turns = [parts.transmit(transmit, &mut sent)?, parts.receive(receive, &mut received)?];
        let wanted = [received.is_wanted(receive, &self.ram)?, sent.is_wanted(transmit, &self.ram)?];
        for (queue, _) in (0..).zip(wanted).filter(|(_, is_wanted)| *is_wanted) {
            self.interrupt.raise(Cause::Queue(queue));
        }
        Ok(if turns.contains(&PassOutcome::Worked) { PassOutcome::Worked } else { PassOutcome::Idle })
    }
}

/// Mutable borrows of the network device's state, except its queues.
struct DataPath<'a> {
    device: &'a NetDevice,
    features: u64,
    buffer: &'a mut Vec<u8>,
    waiting: &'a mut Option<usize>,
    replies: &'a mut VecDeque<Vec<u8>>,
    counters: &'a mut NetCounters,
    tap_is_gone: &'a mut bool,
    starved: &'a mut bool,
}

impl DataPath<'_> {
    /// Transmits up to one burst of the frames that the guest has queued.
    fn transmit(&mut self, queue: &mut Queue, signal: &mut Signal) -> Result<PassOutcome, QueueError> {
        let mut frame = Vec::new();
        for count in 0..BURST {
            if self.device.must_wait(Direction::Out) {
                return Ok(PassOutcome::Idle);
            }
            match queues::take(queue, &self.device.ram, &mut frame, signal)? {
                TxOutcome::Frame => self.send(&frame),
                TxOutcome::Unusable => self.counters.refused += 1,
                TxOutcome::Nothing => {
                    return Ok(if count > 0 { PassOutcome::Worked } else { PassOutcome::Idle });
                }
            }
        }
        Ok(PassOutcome::Worked)
    }

    fn send(&mut self, frame: &[u8]) {
        let device = self.device;
        match device.config.judge(&frame[HEADER_BYTES..]) {
            Verdict::Pass => match device.tap.send(frame) {
                Ok(()) => {
                    self.counters.sent += 1;
                    device.learn(|_| snooping::of_sent(&frame[HEADER_BYTES..]));
                }
                Err(error) => {
                    tracing::debug!(%error, "dropped a frame from the guest");
                    self.counters.lost += 1;
                }
            },
            Verdict::Dhcp => {
                let addressing = device.config.addressing.as_ref();
                let reply = addressing.and_then(|addressing| {
                    dhcp::answer(&frame[HEADER_BYTES..], device.config.mac, addressing, device.mtu())
                });
                if let Some(reply) = reply.filter(|_| self.replies.len() < REPLIES_MAX) {
                    self.replies.push_back(reply);
                }
            }
            Verdict::Drop(reason) => {
                tracing::debug!(?reason, "the guard dropped a guest's frame");
                self.counters.refused += 1;
            }
        }
    }

    /// Delivers up to one burst of incoming frames, while the guest has buffers.
    fn receive(&mut self, queue: &mut Queue, signal: &mut Signal) -> Result<PassOutcome, QueueError> {
        let merge = self.features & 1 << VIRTIO_NET_F_MRG_RXBUF != 0;
        for count in 0..BURST {
            if self.device.must_wait(Direction::In) {
                return Ok(PassOutcome::Idle);
            }
            let Some(len) = self.waiting.or_else(|| self.next_frame()) else {
                *self.starved = false;
                return Ok(if count > 0 { PassOutcome::Worked } else { PassOutcome::Idle });
            };
            let frame = &mut self.buffer[..len];
            if self.waiting.is_none() && !self.device.config.accepts(&frame[HEADER_BYTES..]) {
                continue;
            }
            match queues::deliver(queue, &self.device.ram, frame, merge, signal)? {
                RxOutcome::Whole => {
                    self.counters.received += 1;
                    self.device.learn(|mac| snooping::of_received(&frame[HEADER_BYTES..], mac));
                }
                RxOutcome::TooLarge => self.counters.lost += 1,
                RxOutcome::NoBuffers => {
                    *self.waiting = Some(len);
                    *self.starved = true;
                    return Ok(PassOutcome::Idle);
                }
            }
            *self.waiting = None;
        }
        Ok(PassOutcome::Worked)
    }

    /// Loads the next DHCP reply or tap frame into the buffer. Returns its length, or `None` if there is none.
    fn next_frame(&mut self) -> Option<usize> {
        if let Some(reply) = self.replies.pop_front() {
            let len = HEADER_BYTES + reply.len();
            self.buffer[..HEADER_BYTES].fill(0);
            self.buffer[HEADER_BYTES..len].copy_from_slice(&reply);
            return Some(len);
        }
        if *self.tap_is_gone {
            return None;
        }
        match self.device.tap.receive(self.buffer) {
            Received::Frame(len) => Some(len),
            Received::Nothing => None,
            Received::Gone => {
                *self.tap_is_gone = true;
                None
            }
        }
    }
}

impl VirtioDevice for NetDevice {
    fn kind(&self) -> u32 {
        VIRTIO_ID_NET
    }

    fn queue_count(&self) -> u16 {
        2
    }

    fn features(&self) -> u64 {
        let bits = [
            VIRTIO_F_VERSION_1,
            VIRTIO_RING_F_EVENT_IDX,
            VIRTIO_NET_F_MAC,
            VIRTIO_NET_F_STATUS,
            VIRTIO_NET_F_MRG_RXBUF,
            VIRTIO_NET_F_CSUM,
            VIRTIO_NET_F_HOST_TSO4,
            VIRTIO_NET_F_HOST_TSO6,
            VIRTIO_NET_F_HOST_ECN,
            VIRTIO_NET_F_GUEST_CSUM,
            VIRTIO_NET_F_GUEST_TSO4,
            VIRTIO_NET_F_GUEST_TSO6,
            VIRTIO_NET_F_GUEST_ECN,
        ];
        let mtu = self.mtu().map(|_| VIRTIO_NET_F_MTU);
        bits.iter().chain(&mtu).fold(0, |features, bit| features | 1 << bit)
    }

    /// Builds the NIC's configuration space (virtio 1.2, 5.1.4).
    fn config(&self) -> Vec<u8> {
        let mut config = self.config.mac.0.to_vec();
        config.extend(STATUS_LINK_UP.to_le_bytes());
        if let Some(mtu) = self.mtu() {
            // Write `max_virtqueue_pairs` (1) first, because that field precedes the MTU in the configuration space.
            config.extend(1_u16.to_le_bytes());
            config.extend(mtu.get().to_le_bytes());
        }
        config
    }

    fn activate(&self, mut queues: Vec<Queue>, features: u64) {
        if let Err(error) = self.tap.set_offloads(features) {
            tracing::error!(%error, "can't set the guest's offloads on the tap");
        }
        for queue in &mut queues {
            queue.set_event_idx(features & 1 << VIRTIO_RING_F_EVENT_IDX != 0);
        }
        let mut core = self.core_preempting();
        core.features = features;
        core.starved = false;
        core.rings.activate(queues);
    }

    fn reset(&self) {
        let mut core = self.core_preempting();
        core.rings.reset();
        core.waiting = None;
        core.replies.clear();
        drop(core);
        *self.learned() = LearnedAddresses::default();
    }

    fn queue_states(&self) -> Vec<QueueState> {
        self.core_preempting().rings.states()
    }

    fn is_broken(&self) -> bool {
        self.core_preempting().rings.broken
    }

    fn mark_broken(&self) {
        self.core_preempting().rings.set_broken(&self.interrupt);
    }

    fn process(&self) {
        while self.waiting.load(Ordering::SeqCst) == 0 {
            match self.process_burst() {
                Ok(PassOutcome::Worked) => {}
                Ok(PassOutcome::Idle) => return,
                Err(error) => {
                    return self.core().rings.report_violation(
                        "network",
                        &error.to_string(),
                        &self.interrupt,
                    );
                }
            }
        }
    }

    fn poll_fd(&self) -> Option<RawFd> {
        let mut core = self.core();
        let is_throttled = self.throttled[Direction::In as usize].load(Ordering::Relaxed);
        let listens = self.is_link_up() && !is_throttled && !core.starved && !core.tap_is_gone;
        let usable = core.rings.usable::<2>().is_some();
        (listens && usable).then(|| self.tap.as_fd().as_raw_fd())
    }

    fn poll_interval(&self) -> Option<std::time::Duration> {
        self.throttled.iter().any(|it| it.load(Ordering::Relaxed)).then_some(THROTTLE_INTERVAL)
    }

    fn quiesce(&self) {
        self.core_preempting().rings.quiesced = true;
    }

    fn drain(&self, _: Instant) -> bool {
        // Taking the device lock is enough to drain: frames are processed under it, so none is in flight afterwards.
        drop(self.core_preempting());
        true
    }

    fn resume(&self) {
        self.core_preempting().rings.quiesced = false;
        self.interrupt.raise_pending();
    }

    fn save(&self) -> DeviceState {
        let nic = NetState { mac: self.config.mac };
        if let Some(connections) = self.config.filter.save() {
            return DeviceState::NetWithFirewall { nic, mtu: self.mtu(), connections: connections.into() };
        }
        match self.mtu() {
            Some(mtu) => DeviceState::NetWithMtu { nic, mtu },
            None => DeviceState::Net(nic),
        }
    }

    fn restore(&self, state: &DeviceState) -> Result<(), String> {
        let (nic, mtu) = match state {
            DeviceState::Net(nic) => (nic, 0),
            DeviceState::NetWithMtu { nic, mtu } => (nic, mtu.get()),
            DeviceState::NetWithFirewall { nic, mtu, connections } => {
                self.config
                    .filter
                    .restore(connections)
                    .map_err(|_| "the NIC's connection table is invalid")?;
                (nic, mtu.map_or(0, NonZeroU16::get))
            }
            _ => return Err("it is a NIC here".to_owned()),
        };
        if nic.mac != self.config.mac {
            return Err(format!("the NIC is {} here and {} at the source", self.config.mac, nic.mac));
        }
        self.mtu.store(mtu, Ordering::SeqCst);
        Ok(())
    }

    fn set_link(&self, state: LinkState) {
        // Clear `is_link_up` before the carrier goes off, so that no frame is sent to a tap without carrier.
        self.is_link_up.fetch_and(state == LinkState::Up, Ordering::SeqCst);
        if let Err(error) = self.tap.set_link(state) {
            tracing::error!(%error, ?state, "the tap's carrier can't be changed");
        }
        self.is_link_up.store(state == LinkState::Up, Ordering::SeqCst);
        self.wake_worker();
        // Send frames that announce the NIC's MAC and IP address to the network; this does nothing if the link is down.
        self.announce_address();
    }

    fn learned_addresses(&self) -> Option<GuestAddresses> {
        let addresses = self.learned().addresses();
        Some(GuestAddresses { mac: self.config.mac, addresses })
    }

    fn restore_addresses(&self, known: &GuestAddresses) {
        if self.config.mac == known.mac && self.config.addressing.is_none() {
            known.addresses.iter().for_each(|address| self.learned().note(*address));
        }
    }

    fn announce(&self) {
        self.announce_address();
        // The worker may hold the lock while it waits for a page during post-copy. Announcements are repeated.
        if self.is_link_up()
            && let Ok(mut core) = self.core.try_lock()
            && core.replies.is_empty()
        {
            core.replies.extend(guest_net::multicast::queries(&self.config));
            self.wake_worker();
        }
    }
}
