//! Virtqueue handling for virtio devices that process all their requests under one lock.

use super::device::{Cause, Interrupt};
use guest_memory::memory::GuestRam;
use std::sync::Arc;
use virtio_queue::{DescriptorChain, Error, Queue, QueueOwnedT as _, QueueState, QueueT as _};
use vm_memory::{Bytes as _, GuestAddress};

/// Size of the available ring's header.
const RING_HEADER_BYTES: u64 = 4;

/// A device's virtqueues, and the flags that stop their processing.
#[derive(Default)]
pub struct Rings {
    queues: Vec<Queue>,
    pub quiesced: bool,
    pub broken: bool,
}

impl Rings {
    /// Activates the queues that the guest has set up.
    pub fn activate(&mut self, queues: Vec<Queue>) {
        self.queues = queues;
        self.broken = false;
    }

    /// Drops the virtqueues when the guest resets the device.
    pub fn reset(&mut self) {
        self.queues.clear();
        self.broken = false;
    }

    /// Returns the current state of each queue.
    pub fn states(&self) -> Vec<QueueState> {
        self.queues.iter().map(Queue::state).collect()
    }

    /// Returns the queues, or `None` if they are not set up, quiesced or broken.
    pub fn usable<const COUNT: usize>(&mut self) -> Option<&mut [Queue; COUNT]> {
        if self.quiesced || self.broken { None } else { self.queues.as_mut_slice().try_into().ok() }
    }

    /// Logs a protocol violation by the guest, and stops the device until it is reset.
    pub fn report_violation(&mut self, device: &str, error: &str, interrupt: &Interrupt) {
        tracing::warn!(device, error, "the guest's driver violated the virtio protocol");
        self.set_broken(interrupt);
    }

    /// Marks the virtio device as broken and notifies the guest. Its queues are not processed until the guest resets
    /// it.
    pub fn set_broken(&mut self, interrupt: &Interrupt) {
        self.broken = true;
        interrupt.raise(Cause::Config);
    }
}

/// Requeues chains, given by their head descriptors, ahead of any that the guest has added since.
pub fn put_back(queue: &mut Queue, ram: &GuestRam, heads: Vec<u16>) -> Result<(), String> {
    let count = u16::try_from(heads.len()).map_err(|error| error.to_string())?;
    let first = queue.next_avail().wrapping_sub(count);
    for (at, head) in (0..count).zip(heads) {
        let slot = first.wrapping_add(at) % queue.size();
        let address = queue.avail_ring() + RING_HEADER_BYTES + u64::from(slot) * size_of::<u16>() as u64;
        ram.write_obj(head.to_le(), GuestAddress(address)).map_err(|error| error.to_string())?;
    }
    queue.set_next_avail(first);
    Ok(())
}

/// Returns the virtqueue's next descriptor chain. If there is none, re-enables notifications, which a guest with event
/// indices suppresses while the device is busy.
pub fn next_chain(
    queue: &mut Queue,
    ram: &Arc<GuestRam>,
) -> Result<Option<DescriptorChain<Arc<GuestRam>>>, Error> {
    if let Some(chain) = queue.iter(ram.clone())?.next() {
        return Ok(Some(chain));
    }
    // Poll the queue again: the guest may have added a descriptor chain just before notifications were re-enabled.
    if queue.enable_notification(&**ram)? { Ok(queue.iter(ram.clone())?.next()) } else { Ok(None) }
}
