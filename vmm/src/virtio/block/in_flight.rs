//! The mutable state of a block device: its queues and the count of in-flight requests.

use crate::virtio::registers::QUEUE_SIZE;
use crate::virtio::request::{Request, RequestError, parse};
use crate::virtio::rings::{next_chain, put_back};
use guest_memory::memory::GuestRam;
use std::sync::Arc;
use virtio_queue::{Queue, QueueT as _};

/// Maximum number of in-flight requests across all queues. It bounds the memory for their data regardless of the number
/// of queues.
const IN_FLIGHT_MAX: u32 = QUEUE_SIZE as u32;

/// The state that the block device's lock protects.
#[derive(Default)]
pub struct Core {
    pub queues: Vec<Queue>,
    /// Index of the queue to serve next, in round-robin order.
    next_queue: usize,
    pub in_flight: u32,
    /// Number of requests still in flight that were submitted before the device's last reset.
    pub stale: u32,
    pub quiesced: bool,
    /// Generation of the virtqueues, incremented on each device reset and activation, so that a request from an earlier
    /// generation doesn't touch the new queues.
    pub generation: u64,
    pub broken: bool,
    pub postponed: Vec<Postponed>,
    /// Whether the most recently finished write failed for lack of space.
    pub lacks_space: bool,
    /// Whether the disk was force-removed. Requests then fail without reaching the backend.
    pub is_gone: bool,
    /// Whether the driver lacks flush support, so that each write must be durable before it completes.
    pub writes_through: bool,
    /// Whether the in-flight limit was reached, so that a virtqueue may still hold unprocessed requests.
    is_full: bool,
}

/// A request that must be repeated, for lack of space or because a migration has interrupted it.
#[derive(Debug)]
pub struct Postponed {
    pub queue: u16,
    pub head: u16,
    pub lacks_space: bool,
}

impl Core {
    /// Resets the device with new virtqueues; requests in flight become stale and are never completed.
    pub fn reset(&mut self, queues: Vec<Queue>) {
        self.queues = queues;
        self.generation += 1;
        self.stale = self.in_flight;
        self.broken = false;
        self.postponed.clear();
        self.lacks_space = false;
    }

    /// Takes the next request, serving the queues round-robin, and returns it with its queue index.
    pub fn take(
        &mut self,
        ram: &Arc<GuestRam>,
        capacity: u64,
    ) -> Option<(u16, Result<Request, RequestError>)> {
        if self.in_flight >= IN_FLIGHT_MAX {
            self.is_full = true;
            return None;
        }
        for _ in 0..self.queues.len() {
            let index = self.next_queue % self.queues.len();
            self.next_queue = index + 1;
            let Some(queue) = self.queues.get_mut(index).filter(|queue| queue.ready()) else { continue };
            let request = match next_chain(queue, ram) {
                Ok(None) => continue,
                Ok(Some(chain)) => parse(chain, ram, capacity),
                Err(error) => Err(RequestError::Malformed { cause: error.to_string() }),
            };
            return Some((u16::try_from(index).expect("a few queues"), request));
        }
        None
    }

    /// Accounts for the end of an in-flight request. Returns whether queued requests may be waiting for the freed
    /// capacity.
    pub fn end_request(&mut self) -> bool {
        self.in_flight -= 1;
        std::mem::take(&mut self.is_full)
    }

    /// Puts the block requests that were postponed back into their virtqueues, to retry them.
    pub fn put_back(&mut self, ram: &GuestRam) -> Result<(), String> {
        let postponed = std::mem::take(&mut self.postponed);
        for (index, queue) in (0_u16..).zip(&mut self.queues) {
            let heads = postponed.iter().filter(|request| request.queue == index).map(|request| request.head);
            put_back(queue, ram, heads.collect())?;
        }
        Ok(())
    }
}
