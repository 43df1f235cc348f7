//! The interface between virtio devices and their transports.

use super::state::DeviceState;
use crate::state::at_most;
use guest_net::LinkState;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use types::{ByteCount, MacAddress};
use virtio_queue::{Queue, QueueState};
use vmm_sys_util::eventfd::EventFd;

/// Interrupt status bit: the used ring has new entries.
pub const INTERRUPT_USED_RING: u32 = 1;

/// Interrupt status bit: the configuration space has changed.
pub const INTERRUPT_CONFIG: u32 = 2;

/// Maximum number of learned addresses per NIC: one IPv4 and one IPv6.
const ADDRESSES_MAX: usize = 2;

/// The guest IP addresses learned on one NIC. They are part of the machine state: see [`crate::state`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestAddresses {
    /// MAC address of the NIC.
    pub mac: MacAddress,
    /// IP addresses learned from the NIC's traffic since the guest's driver started. Empty if the pool assigns the
    /// guest's addresses.
    #[serde(deserialize_with = "at_most::<ADDRESSES_MAX, _, _>")]
    pub addresses: Vec<IpAddr>,
}

/// A virtio device behind a transport. Its methods are called by vCPU threads, its worker thread, and the thread that
/// pauses the machine.
///
/// Invariant: between `quiesce` and `resume`, a device takes nothing from its queues; after `drain`, it neither writes
/// guest memory nor calls its backend.
pub trait VirtioDevice: Send + Sync + 'static {
    /// Returns the virtio device type ID (virtio 1.2, 5).
    fn kind(&self) -> u32;
    /// Returns the number of virtqueues.
    fn queue_count(&self) -> u16;
    /// Returns the number of virtqueues, counted from queue 0, that a driver must set up before the device can be
    /// activated.
    fn queues_needed(&self) -> u16 {
        self.queue_count()
    }
    /// Returns the feature bits that the device offers.
    fn features(&self) -> u64;
    /// Returns the device-specific configuration space.
    fn config(&self) -> Vec<u8>;
    /// Returns a counter that changes with the configuration space, so that a driver can detect a torn read and retry.
    fn config_generation(&self) -> u32 {
        0
    }
    /// Re-reads the backend's size and notifies the guest of a change. Only disks implement it.
    fn refresh_size(&self) {}
    /// Activates the device with the queues that the guest has set up and the negotiated features.
    fn activate(&self, queues: Vec<Queue>, features: u64);
    /// Handles a device reset by the guest.
    fn reset(&self);
    /// Returns whether requests from before the last reset are still in flight.
    fn is_resetting(&self) -> bool {
        false
    }
    /// Returns the current state of each queue, or an empty list if the device is not activated.
    fn queue_states(&self) -> Vec<QueueState>;
    /// Returns whether the guest has violated the protocol and must reset the device.
    fn is_broken(&self) -> bool;
    /// Stops the device until the guest resets it, and notifies the guest.
    fn mark_broken(&self);
    /// Processes the pending work in the device's queues.
    fn process(&self);
    /// Handles a queue notification on the vCPU thread. Devices with slow requests defer to their worker, because the
    /// vCPU can't be stopped during this call.
    fn kick(&self) {
        self.process();
    }
    /// Returns a file descriptor that the device's worker thread should poll for input, or `None` while the device
    /// can't accept input.
    fn poll_fd(&self) -> Option<RawFd> {
        None
    }
    /// Returns the interval at which the device's worker thread must poll for work that raises no event, if any.
    fn poll_interval(&self) -> Option<Duration> {
        None
    }
    /// Stops taking new requests from the device's virtqueues.
    fn quiesce(&self);
    /// Waits until no request is in flight. Returns `false` if the deadline passes first.
    fn drain(&self, deadline: Instant) -> bool;
    /// Resumes processing after `quiesce`.
    fn resume(&self);
    /// Returns whether guest writes are stalled for lack of space. Only disks implement it.
    fn lacks_space(&self) -> bool {
        false
    }
    /// Retries the writes that are stalled for lack of space.
    fn retry(&self) {}
    /// Detaches the device's backend, so that all further requests fail. Returns `false` for device types whose guest
    /// driver doesn't wait for requests to complete.
    fn fail(&self) -> bool {
        false
    }
    /// Sets the target amount of hot-plugged memory. Only the memory device implements it.
    fn set_memory_target(&self, _: ByteCount) {}
    /// Returns the amount of memory that the guest has plugged, if this is the memory device.
    fn plugged_memory(&self) -> Option<ByteCount> {
        None
    }
    /// Sets the link state. Only NICs implement it.
    fn set_link(&self, _: LinkState) {}
    /// Announces the NIC's new location to its network, and asks the guest to repeat its multicast memberships.
    fn announce(&self) {}
    /// Returns the guest IP addresses that the device has learned. Only NICs implement it.
    fn learned_addresses(&self) -> Option<GuestAddresses> {
        None
    }
    /// Restores the addresses that were learned on the source host.
    fn restore_addresses(&self, _: &GuestAddresses) {}
    /// Saves the device-specific state, which excludes transport registers and queues.
    fn save(&self) -> DeviceState;
    /// Checks that a saved state matches this device, and restores it.
    ///
    /// # Errors
    /// The state belongs to a different device.
    fn restore(&self, state: &DeviceState) -> Result<(), String>;
}

/// The cause of a device interrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The virtqueue with this index has new entries in its used ring.
    Queue(u16),
    /// The device's configuration space has changed, or the device needs a reset.
    Config,
}

impl Cause {
    /// Returns the bit for this interrupt cause in the virtio interrupt status register.
    fn bit(self) -> u32 {
        match self {
            Self::Queue(_) => INTERRUPT_USED_RING,
            Self::Config => INTERRUPT_CONFIG,
        }
    }
}

/// Delivers interrupts as MSI-X messages, with one vector per cause.
pub trait Messages: Send + Sync {
    /// Sends the MSI-X message for an interrupt cause, or leaves it pending while the guest has masked its vector.
    fn send(&self, cause: Cause);
}

/// A device's interrupt, and the status register that the transport reads.
#[derive(Clone)]
pub struct Interrupt {
    wire: Wire,
    status: Arc<AtomicU32>,
}

#[derive(Clone)]
enum Wire {
    /// One interrupt line that all of the device's queues and its configuration changes share.
    Line(Arc<EventFd>),
    Messages(Arc<dyn Messages>),
}

impl Interrupt {
    /// Creates an interrupt that is delivered through the irqfd `fd`.
    pub fn new(fd: EventFd) -> Self {
        Self { wire: Wire::Line(Arc::new(fd)), status: Arc::default() }
    }

    /// Creates an interrupt that is delivered by MSI-X.
    pub fn by_messages(messages: Arc<dyn Messages>) -> Self {
        Self { wire: Wire::Messages(messages), status: Arc::default() }
    }

    /// Returns the interrupt status register, with one bit per pending cause.
    pub fn status(&self) -> &AtomicU32 {
        &self.status
    }

    /// Sets the cause's bit in the interrupt status register and interrupts the guest.
    pub fn raise(&self, cause: Cause) {
        self.status.fetch_or(cause.bit(), Ordering::SeqCst);
        match &self.wire {
            Wire::Line(fd) => signal(fd),
            Wire::Messages(messages) => messages.send(cause),
        }
    }

    /// Raises a pending line interrupt again. KVM injects irqfd interrupts asynchronously, so one that is in flight
    /// during a save is missing from the saved interrupt controller state. A guest ignores a duplicate. MSI-X delivery
    /// is synchronous and needs no repeat.
    pub fn raise_pending(&self) {
        if let Wire::Line(fd) = &self.wire
            && self.status.load(Ordering::SeqCst) != 0
        {
            signal(fd);
        }
    }
}

fn signal(fd: &EventFd) {
    if let Err(error) = fd.write(1) {
        // The write fails only if the eventfd counter is saturated, in which case an interrupt is already pending.
        tracing::debug!(%error, "interrupt");
    }
}
