//! Copies frames between the NIC and its virtqueues. The guest writes the rings, so they are untrusted.

use super::super::rings::next_chain;
use guest_io::tap::HEADER_BYTES;
use guest_memory::memory::GuestRam;
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use virtio_queue::{DescriptorChain, Queue, QueueT};
use vm_memory::{Bytes as _, GuestAddress};

/// Maximum frame size with its virtio header: an unsegmented 64 KiB IP packet and a VLAN-tagged Ethernet header.
pub const FRAME_BYTES_MAX: usize = HEADER_BYTES + 18 + 65_535;

/// Offset of `num_buffers` in the virtio header.
const BUFFERS_OFFSET: usize = 10;

/// Sizes of the used ring's header and of one used element.
const USED_HEADER_BYTES: u64 = 4;
const USED_ELEMENT_BYTES: u64 = 8;

/// The same for the available ring, which `used_event` follows.
const AVAIL_HEADER_BYTES: u64 = 4;
const AVAIL_ELEMENT_BYTES: u64 = 2;

/// A protocol violation by the guest's network driver.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    /// The virtqueue's rings are invalid.
    #[error(transparent)]
    Queue(#[from] virtio_queue::Error),
    /// A descriptor chain is malformed.
    #[error("malformed descriptor chain: {0}")]
    Chain(std::io::Error),
    /// The guest's driver supplied a receive buffer of length zero.
    #[error("zero-length receive buffer")]
    EmptyBuffer,
    /// Accessing a ring in guest memory failed.
    #[error("a ring can't be accessed: {0}")]
    Ring(#[from] vm_memory::GuestMemoryError),
}

/// Tracks the additions to a used ring since the guest was last notified.
#[derive(Debug, Default)]
pub struct Signal {
    /// The virtqueue's own count misses all but the last buffer of a frame.
    added: u32,
}

impl Signal {
    /// Returns whether the guest needs an interrupt.
    pub fn is_wanted(&self, queue: &Queue, ram: &GuestRam) -> Result<bool, QueueError> {
        if self.added == 0 || !queue.event_idx_enabled() {
            return Ok(self.added > 0);
        }
        // The driver reads the used index after it has written `used_event` (virtio 1.2, 2.7.7.2).
        fence(Ordering::SeqCst);
        let offset = AVAIL_HEADER_BYTES + u64::from(queue.size()) * AVAIL_ELEMENT_BYTES;
        let address = queue.avail_ring().checked_add(offset).ok_or(virtio_queue::Error::AddressOverflow)?;
        let event = u16::from_le(ram.load(GuestAddress(address), Ordering::Relaxed)?);
        Ok(u32::from(queue.next_used().wrapping_sub(event).wrapping_sub(1)) < self.added)
    }
}

/// The result of reading the next frame from a virtio-net transmit queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxOutcome {
    /// A frame with its virtio header was read.
    Frame,
    /// The guest's transmit buffer was too short or too long to be a frame, and was handed back without being sent.
    Unusable,
    /// The transmit queue is empty; the guest will notify the device when it queues the next frame.
    Nothing,
}

/// Takes the next frame from the transmit queue.
pub fn take(
    queue: &mut Queue,
    ram: &Arc<GuestRam>,
    frame: &mut Vec<u8>,
    signal: &mut Signal,
) -> Result<TxOutcome, QueueError> {
    let Some(chain) = next_chain(queue, ram)? else { return Ok(TxOutcome::Nothing) };
    let head = chain.head_index();
    let mut reader = chain.reader(&**ram).map_err(|error| QueueError::Chain(std::io::Error::other(error)))?;
    let len = reader.available_bytes();
    let usable = (HEADER_BYTES + 1..=FRAME_BYTES_MAX).contains(&len);
    if usable {
        frame.resize(len, 0);
        reader.read_exact(frame).map_err(QueueError::Chain)?;
    }
    queue.add_used(&**ram, head, 0)?;
    signal.added += 1;
    Ok(if usable { TxOutcome::Frame } else { TxOutcome::Unusable })
}

/// The result of delivering a received network frame to the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RxOutcome {
    /// The whole Ethernet frame was copied into the guest's receive buffers.
    Whole,
    /// The frame is too large for the guest's receive buffers, so waiting for more buffers won't help.
    TooLarge,
    /// The receive queue has too few buffers; the guest will notify the device when it adds one.
    NoBuffers,
}

/// Delivers a frame to the guest in one buffer, or in several if mergeable buffers were negotiated.
pub fn deliver(
    queue: &mut Queue,
    ram: &Arc<GuestRam>,
    frame: &mut [u8],
    merge: bool,
    signal: &mut Signal,
) -> Result<RxOutcome, QueueError> {
    let first = queue.next_avail();
    let mut buffers: Vec<(DescriptorChain<Arc<GuestRam>>, usize)> = Vec::new();
    let mut room = 0;
    while room < frame.len() {
        if !merge && !buffers.is_empty() {
            return_unused(queue, ram, &buffers, signal)?;
            return Ok(RxOutcome::TooLarge);
        }
        if buffers.len() >= usize::from(queue.size()) {
            queue.set_next_avail(first);
            return Ok(RxOutcome::TooLarge);
        }
        let Some(chain) = next_chain(queue, ram)? else {
            queue.set_next_avail(first);
            return Ok(RxOutcome::NoBuffers);
        };
        let writer = chain.clone().writer(&**ram);
        let bytes =
            writer.map_err(|error| QueueError::Chain(std::io::Error::other(error)))?.available_bytes();
        if bytes == 0 {
            return Err(QueueError::EmptyBuffer);
        }
        room += bytes;
        buffers.push((chain, bytes));
    }
    let count = u16::try_from(buffers.len()).expect("at most the queue's size");
    frame[BUFFERS_OFFSET..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
    let mut used = Vec::with_capacity(buffers.len());
    let mut rest = &*frame;
    for (chain, bytes) in buffers {
        let (part, more) = rest.split_at(bytes.min(rest.len()));
        let head = chain.head_index();
        let writer = chain.writer(&**ram);
        let mut writer = writer.map_err(|error| QueueError::Chain(std::io::Error::other(error)))?;
        writer.write_all(part).map_err(QueueError::Chain)?;
        used.push((head, u32::try_from(part.len()).expect("a frame is below 70 KiB")));
        rest = more;
    }
    publish(queue, ram, &used, signal)?;
    Ok(RxOutcome::Whole)
}

/// Puts all buffers of a frame on the used ring and publishes them at once, because a driver that sees one expects the
/// rest.
fn publish(
    queue: &mut Queue,
    ram: &GuestRam,
    used: &[(u16, u32)],
    signal: &mut Signal,
) -> Result<(), QueueError> {
    let Some(((last_head, last_len), before)) = used.split_last() else { return Ok(()) };
    for (head, len) in before {
        let slot = u64::from(queue.next_used() % queue.size());
        let offset = USED_HEADER_BYTES + slot * USED_ELEMENT_BYTES;
        let address = queue.used_ring().checked_add(offset).ok_or(virtio_queue::Error::AddressOverflow)?;
        let element = u64::from(*head) | u64::from(*len) << 32;
        ram.write_obj(element.to_le(), GuestAddress(address))?;
        queue.set_next_used(queue.next_used().wrapping_add(1));
        signal.added += 1;
    }
    queue.add_used(ram, *last_head, *last_len)?;
    signal.added += 1;
    Ok(())
}

/// Hands virtqueue buffers back to the guest with a used length of zero.
fn return_unused(
    queue: &mut Queue,
    ram: &GuestRam,
    buffers: &[(DescriptorChain<Arc<GuestRam>>, usize)],
    signal: &mut Signal,
) -> Result<(), QueueError> {
    for (chain, _) in buffers {
        queue.add_used(ram, chain.head_index(), 0)?;
        signal.added += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
