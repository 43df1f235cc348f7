//! A virtio-console port (virtio 1.2, 5.3) through which the host talks to `qemu-guest-agent`, which finds the port by
//! name.
//!
//! ```text
//!  guest: device ready ─▶ add port 0 ─▶ guest: port ready ─▶ port name; host end open ─▶ guest: open ⇄ closed
//!
//!  program ── transmit queue ──▶ [`PortLink`] ──▶ host client
//!          ◀── receive queue ───            ◀──
//! ```
//! The device doesn't interpret the guest's data. Invariant: memory use is bounded whatever the guest does; a chain
//! that doesn't fit stays on its queue. Bytes in transit are lost in a migration, and both ends of the agent protocol
//! can resynchronise.

#[cfg(test)]
mod tests;

use super::device::{Cause, Interrupt, VirtioDevice};
use super::rings::{Rings, next_chain};
use super::state::{DeviceState, PortMessage, PortState};
use guest_io::PortLink;
use guest_memory::memory::GuestRam;
use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ids::VIRTIO_ID_CONSOLE;
use virtio_queue::{Queue, QueueState, QueueT as _};
use vmm_sys_util::eventfd::EventFd;

/// Port name by which guests find the agent's channel.
const NAME: &str = "org.qemu.guest_agent.0";

/// Multiport feature bit: the device has named ports and a pair of control queues.
const FEATURE_MULTIPORT: u32 = 1;

/// Number of ports of the virtio console device. Its only port is the guest agent's.
const PORTS: u32 = 1;

/// Size of a control message: port number, event and value.
const MESSAGE_BYTES: usize = 8;

/// Queue indices: data to and from the guest, then control messages to and from the guest.
const RECEIVE: u16 = 0;
const TRANSMIT: u16 = 1;
const CONTROL_RECEIVE: u16 = 2;
const CONTROL_TRANSMIT: u16 = 3;
const QUEUES: u16 = 4;

/// Event codes of control messages.
const DEVICE_READY: u16 = 0;
const PORT_ADD: u16 = 1;
const PORT_READY: u16 = 3;
const PORT_OPEN: u16 = 6;
const PORT_NAME: u16 = 7;

/// Maximum number of bytes read from one descriptor chain; the excess is dropped. Linux writes at most 32 KiB.
const CHAIN_BYTES_MAX: usize = 64 << 10;

/// Maximum number of chains processed per queue and pass, so that a fast guest can't hold the lock indefinitely.
const BURST: usize = 64;

/// A virtio-console device with the guest agent's port.
pub struct PortDevice {
    core: Mutex<Core>,
    ram: Arc<GuestRam>,
    interrupt: Interrupt,
    link: Arc<PortLink>,
    /// Eventfd that wakes the device's worker thread.
    wake: EventFd,
}

#[derive(Default)]
struct Core {
    rings: Rings,
    /// Control messages waiting for a guest buffer, without duplicates.
    messages: VecDeque<PortMessage>,
}

/// Whether a virtqueue may have more buffers to process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoreWork {
    None,
    Some,
}

impl PortDevice {
    /// Creates a device that is not activated yet. `wake` wakes its worker thread.
    pub fn new(ram: Arc<GuestRam>, interrupt: Interrupt, link: Arc<PortLink>, wake: EventFd) -> Self {
        match wake.try_clone() {
            Ok(wake) => link.connect(wake),
            // Not fatal: without the eventfd, data for the guest is still delivered when the guest next notifies a
            // virtqueue.
            Err(error) => tracing::warn!(%error, "messages to the guest agent may be delayed"),
        }
        Self { core: Mutex::default(), ram, interrupt, link, wake }
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Processes a bounded batch of buffers on each of the four virtqueues, and returns whether any may have more.
    fn process_burst(&self, core: &mut Core) -> Result<MoreWork, String> {
        let Core { rings, messages } = core;
        let Some([receive, transmit, answers, questions]) = rings.usable() else { return Ok(MoreWork::None) };
        let rests = [
            self.read_control(questions, messages)?,
            self.write_control(answers, messages)?,
            self.read_data(transmit)?,
            self.write_data(receive)?,
        ];
        Ok(if rests.contains(&MoreWork::Some) { MoreWork::Some } else { MoreWork::None })
    }

    /// Handles the virtio-console control messages that the guest has sent, and queues the replies in `messages`.
    fn read_control(
        &self,
        queue: &mut Queue,
        messages: &mut VecDeque<PortMessage>,
    ) -> Result<MoreWork, String> {
        for _ in 0..BURST {
            let Some(message) = self.read_chain(CONTROL_TRANSMIT, queue, MESSAGE_BYTES)? else {
                return Ok(MoreWork::None);
            };
            let Ok(message) = <[u8; MESSAGE_BYTES]>::try_from(message) else { continue };
            let (about, value) = ([message[4], message[5]], [message[6], message[7]]);
            let is_set = u16::from_le_bytes(value) != 0;
            match u16::from_le_bytes(about) {
                DEVICE_READY if is_set => enqueue_unique(messages, &[PortMessage::Add]),
                PORT_READY if is_set => enqueue_unique(messages, &[PortMessage::Name, PortMessage::Open]),
                PORT_OPEN => self.link.set_open(is_set),
                _ => {}
            }
        }
        Ok(MoreWork::Some)
    }

    /// Sends pending control messages to the guest.
    fn write_control(
        &self,
        queue: &mut Queue,
        messages: &mut VecDeque<PortMessage>,
    ) -> Result<MoreWork, String> {
        while let Some(message) = messages.front() {
            let bytes = bytes_of(*message);
            let told =
                self.write_chain(CONTROL_RECEIVE, queue, |room| bytes[..bytes.len().min(room)].to_vec())?;
            if told == MoreWork::None {
                break;
            }
            messages.pop_front();
        }
        Ok(MoreWork::None)
    }

    /// Moves data from the guest's transmit queue to the port's host-side link.
    fn read_data(&self, queue: &mut Queue) -> Result<MoreWork, String> {
        for _ in 0..BURST {
            // Apply backpressure: stop reading from the guest while the host-side buffer is full. The device is woken
            // again when the host reads or the port opens.
            if !self.link.has_capacity() {
                return Ok(MoreWork::None);
            }
            let Some(bytes) = self.read_chain(TRANSMIT, queue, CHAIN_BYTES_MAX)? else {
                return Ok(MoreWork::None);
            };
            self.link.put(&bytes);
        }
        Ok(MoreWork::Some)
    }

    /// Copies the data that the host has queued on the port into the guest's receive buffers.
    fn write_data(&self, queue: &mut Queue) -> Result<MoreWork, String> {
        for _ in 0..BURST {
            if self.link.waiting() == 0 {
                return Ok(MoreWork::None);
            }
            if self.write_chain(RECEIVE, queue, |room| self.link.next(room))? == MoreWork::None {
                return Ok(MoreWork::None);
            }
        }
        Ok(MoreWork::Some)
    }

    /// Takes the next chain and returns its first `max` bytes, or `None` if the queue is empty.
    fn read_chain(&self, index: u16, queue: &mut Queue, max: usize) -> Result<Option<Vec<u8>>, String> {
        let chain = next_chain(queue, &self.ram).map_err(|error| error.to_string())?;
        let Some(chain) = chain else { return Ok(None) };
        let head = chain.head_index();
        let mut reader = chain.reader(&*self.ram).map_err(|error| error.to_string())?;
        let mut bytes = vec![0; reader.available_bytes().min(max)];
        reader.read_exact(&mut bytes).map_err(|error| error.to_string())?;
        self.end_chain(index, queue, head, 0)?;
        Ok(Some(bytes))
    }

    /// Fills the queue's next descriptor chain with the bytes that `content` returns for the chain's capacity. Returns
    /// [`MoreWork::None`] if the guest has provided no buffer.
    fn write_chain(
        &self,
        index: u16,
        queue: &mut Queue,
        content: impl FnOnce(usize) -> Vec<u8>,
    ) -> Result<MoreWork, String> {
        let chain = next_chain(queue, &self.ram).map_err(|error| error.to_string())?;
        let Some(chain) = chain else { return Ok(MoreWork::None) };
        let head = chain.head_index();
        let mut writer = chain.writer(&*self.ram).map_err(|error| error.to_string())?;
        let bytes = content(writer.available_bytes().min(CHAIN_BYTES_MAX));
        writer.write_all(&bytes).map_err(|error| error.to_string())?;
        let written = u32::try_from(bytes.len()).expect("a few KiB");
        self.end_chain(index, queue, head, written)?;
        Ok(MoreWork::Some)
    }

    fn end_chain(&self, index: u16, queue: &mut Queue, head: u16, written: u32) -> Result<(), String> {
        queue.add_used(&*self.ram, head, written).map_err(|error| error.to_string())?;
        if queue.needs_notification(&*self.ram).map_err(|error| error.to_string())? {
            self.interrupt.raise(Cause::Queue(index));
        }
        Ok(())
    }
}

/// Appends the control messages that aren't in the queue yet, so that the queue stays bounded if the guest never reads
/// it.
fn enqueue_unique(messages: &mut VecDeque<PortMessage>, new: &[PortMessage]) {
    for message in new {
        if !messages.contains(message) {
            messages.push_back(*message);
        }
    }
}

/// Encodes a control message for port 0.
fn bytes_of(message: PortMessage) -> Vec<u8> {
    let (about, value): (u16, u16) = match message {
        PortMessage::Add => (PORT_ADD, 1),
        PortMessage::Name => (PORT_NAME, 1),
        PortMessage::Open => (PORT_OPEN, 1),
    };
    let mut bytes = 0_u32.to_le_bytes().to_vec();
    bytes.extend(about.to_le_bytes());
    bytes.extend(value.to_le_bytes());
    if message == PortMessage::Name {
        bytes.extend(NAME.as_bytes());
        bytes.push(0);
    }
    bytes
}

impl VirtioDevice for PortDevice {
    fn kind(&self) -> u32 {
        VIRTIO_ID_CONSOLE
    }

    fn queue_count(&self) -> u16 {
        QUEUES
    }

    fn features(&self) -> u64 {
        1 << VIRTIO_F_VERSION_1 | 1 << FEATURE_MULTIPORT
    }

    /// Returns the virtio-console configuration space: columns and rows (0, since the port is not a terminal), the port
    /// count, and the emergency write register.
    fn config(&self) -> Vec<u8> {
        [0, PORTS, 0].into_iter().flat_map(u32::to_le_bytes).collect()
    }

    fn activate(&self, queues: Vec<Queue>, _: u64) {
        self.core().rings.activate(queues);
    }

    fn reset(&self) {
        let mut core = self.core();
        core.rings.reset();
        core.messages.clear();
        self.link.set_open(false);
    }

    fn queue_states(&self) -> Vec<QueueState> {
        self.core().rings.states()
    }

    fn is_broken(&self) -> bool {
        self.core().rings.broken
    }

    fn mark_broken(&self) {
        self.core().rings.set_broken(&self.interrupt);
        self.link.set_open(false);
    }

    fn process(&self) {
        let mut core = self.core();
        match self.process_burst(&mut core) {
            Ok(MoreWork::None) => {}
            Ok(MoreWork::Some) => {
                if let Err(error) = self.wake.write(1) {
                    // The write fails only if the eventfd counter is saturated, in which case the worker is already
                    // awake.
                    tracing::debug!(%error, "can't wake a port's worker");
                }
            }
            Err(error) => {
                core.rings.report_violation("port", &error, &self.interrupt);
                self.link.set_open(false);
            }
        }
    }

    fn quiesce(&self) {
        self.core().rings.quiesced = true;
    }

    fn drain(&self, _: Instant) -> bool {
        // Taking the device lock is enough to drain: requests are processed under it, so none is in flight afterwards.
        drop(self.core());
        true
    }

    fn resume(&self) {
        self.core().rings.quiesced = false;
        self.interrupt.raise_pending();
        self.process();
    }

    fn save(&self) -> DeviceState {
        let messages = self.core().messages.iter().copied().collect();
        DeviceState::Port(PortState { messages, is_open: self.link.session().is_some() })
    }

    fn restore(&self, state: &DeviceState) -> Result<(), String> {
        let DeviceState::Port(PortState { messages, is_open }) = state else {
            return Err("it is a port for the guest agent here".to_owned());
        };
        let mut core = self.core();
        core.messages.clear();
        enqueue_unique(&mut core.messages, messages);
        self.link.set_open(*is_open);
        Ok(())
    }
}
