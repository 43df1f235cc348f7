//! Free page reporting (virtio 1.2, 5.5.6.7): the guest reports unused memory, which the host reclaims until the guest
//! touches it again. Linux does this automatically since 5.7. The balloon is never inflated, so its queues stay empty.
//!
//! ```text
//!  guest's free blocks ──▶ queue ──▶ pages are returned to the host ──▶ completion: the guest may reuse them, zeroed
//! ```
//! Returned pages count as dirty, because their content changes. A large report is aborted if another thread needs the
//! queues, and is restarted afterwards.

use super::busy_rings::BusyRings;
use super::device::{Cause, Interrupt, VirtioDevice};
use super::rings::next_chain;
use super::state::DeviceState;
use guest_memory::memory::Memory;
use std::sync::Arc;
use std::time::Instant;
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ids::VIRTIO_ID_BALLOON;
use virtio_queue::{Queue, QueueState, QueueT as _};
use vmm_sys_util::eventfd::EventFd;

/// `VIRTIO_BALLOON_F_REPORTING` of linux/virtio_balloon.h.
const FEATURE_REPORTING: u32 = 5;

/// Number of virtqueues of a balloon device with all features; the last one carries free page reports. A driver that
/// numbers only the queues of the features it knows uses the third or fourth for reports instead.
const QUEUES: usize = 5;
const FIRST_FOR_REPORTS: usize = 2;

/// Number of queues that every balloon driver sets up.
const QUEUES_NEEDED: u16 = 2;

/// Size of the balloon device's configuration space, whose fields are requested size, actual size, hint command and
/// poison value. All fields are zero, because the balloon is never inflated.
const CONFIG_BYTES: usize = 16;

/// A virtio balloon device that supports only free page reporting.
pub struct ReportingDevice {
    rings: BusyRings,
    memory: Arc<Memory>,
    interrupt: Interrupt,
}

impl ReportingDevice {
    /// Creates a device that is not activated yet. `wake` wakes its worker thread.
    pub fn new(memory: Arc<Memory>, interrupt: Interrupt, wake: EventFd) -> Self {
        Self { rings: BusyRings::new(wake), memory, interrupt }
    }

    /// Processes one free page report. Returns `false` if the queue is empty.
    fn take_one(&self, index: u16, queue: &mut Queue) -> Result<bool, String> {
        let (ram, before) = (Arc::new(self.memory.ram().clone()), queue.next_avail());
        let chain = next_chain(queue, &ram).map_err(|error| error.to_string())?;
        let Some(chain) = chain else { return Ok(false) };
        let head = chain.head_index();
        for free in chain.writable() {
            let may_go_on = || !self.rings.is_contended();
            let given_back = self.memory.return_to_host_while(free.addr(), free.len().into(), may_go_on);
            if !given_back.map_err(|error| error.to_string())? {
                queue.set_next_avail(before);
                return Ok(true);
            }
        }
        queue.add_used(&*ram, head, 0).map_err(|error| error.to_string())?;
        if queue.needs_notification(&*ram).map_err(|error| error.to_string())? {
            self.interrupt.raise(Cause::Queue(index));
        }
        Ok(true)
    }
}

impl VirtioDevice for ReportingDevice {
    fn kind(&self) -> u32 {
        VIRTIO_ID_BALLOON
    }

    fn queue_count(&self) -> u16 {
        QUEUES as u16
    }

    fn queues_needed(&self) -> u16 {
        QUEUES_NEEDED
    }

    fn features(&self) -> u64 {
        1 << VIRTIO_F_VERSION_1 | 1 << FEATURE_REPORTING
    }

    fn config(&self) -> Vec<u8> {
        vec![0; CONFIG_BYTES]
    }

    fn activate(&self, queues: Vec<Queue>, _: u64) {
        self.rings.activate(queues);
    }

    fn reset(&self) {
        self.rings.reset();
    }

    fn queue_states(&self) -> Vec<QueueState> {
        self.rings.states()
    }

    fn is_broken(&self) -> bool {
        self.rings.is_broken()
    }

    fn mark_broken(&self) {
        self.rings.set_broken(&self.interrupt);
    }

    fn process(&self) {
        self.rings.work::<QUEUES>(("free page reporting", &self.interrupt), |queues| {
            let reports = (0_u16..).zip(queues).skip(FIRST_FOR_REPORTS);
            for (index, queue) in reports.filter(|(_, queue)| queue.ready()) {
                if self.take_one(index, queue)? {
                    return Ok(true);
                }
            }
            Ok(false)
        });
    }

    fn kick(&self) {
        self.rings.wake();
    }

    fn quiesce(&self) {
        self.rings.set_quiesced(true);
    }

    fn drain(&self, _: Instant) -> bool {
        // `quiesce` already waited for the current free page report, so nothing is in flight.
        true
    }

    fn resume(&self) {
        self.interrupt.raise_pending();
        self.rings.set_quiesced(false);
    }

    fn save(&self) -> DeviceState {
        DeviceState::Reporting
    }

    fn restore(&self, state: &DeviceState) -> Result<(), String> {
        match state {
            DeviceState::Reporting => Ok(()),
            _ => Err("it is a free page reporting device here".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::virtio::registers::{DeviceRegisters, Half, Register};
    use types::limits::BLOCK_BYTES;
    use types::{ByteCount, PageIndex};
    use vm_memory::{Bytes as _, GuestAddress};
    use vmm_sys_util::eventfd::EFD_NONBLOCK;

    const DESCRIPTORS: u64 = 0x1000;
    const AVAILABLE: u64 = 0x2000;
    const USED: u64 = 0x3000;

    /// Returns a copy of the current state of the queue with this index.
    fn queue_of(device: &ReportingDevice, queue: u32) -> Queue {
        Queue::try_from(device.queue_states()[queue as usize]).unwrap()
    }

    /// Simulates a guest that reports pages 64 to 127 as free on the virtqueue with index `queue`.
    fn report_by(queue: u32) -> Arc<Memory> {
        let memory = Arc::new(Memory::new(ByteCount(1 << 20)).unwrap());
        let interrupt = Interrupt::new(EventFd::new(EFD_NONBLOCK).unwrap());
        let wake = EventFd::new(EFD_NONBLOCK).unwrap();
        let device = Arc::new(ReportingDevice::new(memory.clone(), interrupt.clone(), wake));
        let registers = DeviceRegisters::new(device.clone(), interrupt);
        memory.write_pages(PageIndex(63), &[7; 66 * BLOCK_BYTES]).unwrap();
        registers.write(Register::Status, 3);
        registers.write(Register::DriverSelect, 1);
        registers.write(Register::DriverFeatures, 1);
        registers.write(Register::DriverSelect, 0);
        registers.write(Register::DriverFeatures, 1 << FEATURE_REPORTING);
        registers.write(Register::Status, 11);
        for ready in [0, 1, queue] {
            registers.write(Register::QueueSelect, ready);
            registers.write(Register::QueueSize, 8);
            registers.write(Register::Descriptors(Half::Low), DESCRIPTORS as u32);
            registers.write(Register::Available(Half::Low), AVAILABLE as u32);
            registers.write(Register::Used(Half::Low), USED as u32);
            registers.write(Register::QueueReady, 1);
        }
        registers.write(Register::Status, 15);
        let ram = memory.ram();
        let bytes = 64 * BLOCK_BYTES as u64;
        let descriptor = [bytes.to_le_bytes(), (bytes | 2 << 32).to_le_bytes()].concat();
        ram.write_slice(&descriptor, GuestAddress(DESCRIPTORS)).unwrap();
        ram.write_obj(1_u16, GuestAddress(AVAILABLE + 2)).unwrap();
        // While another thread waits for the queue lock, the device must not start a free page report, and must leave
        // an aborted report on the queue.
        device.rings.while_contended(|| device.process());
        let mut queue = queue_of(&device, queue);
        assert_eq!(device.rings.while_contended(|| device.take_one(0, &mut queue)), Ok(true));
        let stays = memory.resident(PageIndex(64)..PageIndex(65)).unwrap();
        assert_eq!((queue.next_avail(), stays.len()), (0, 1));
        assert_eq!(ram.read_obj::<u16>(GuestAddress(USED + 2)).unwrap(), 0, "nobody has answered it");
        device.process();
        assert_eq!(ram.read_obj::<u16>(GuestAddress(USED + 2)).unwrap(), 1, "it is answered");
        memory
    }

    #[test]
    fn reported_pages_go_back_to_the_host_whichever_queue_the_driver_takes() {
        for queue in [2, 4] {
            let memory = report_by(queue);
            let around = memory.resident(PageIndex(63)..PageIndex(129)).unwrap();
            assert_eq!(around, [PageIndex(63)..PageIndex(64), PageIndex(128)..PageIndex(129)]);
        }
    }

    #[test]
    fn pages_that_are_still_to_come_are_not_given_back() {
        let memory = Memory::new(ByteCount(1 << 20)).unwrap();
        memory.write_pages(PageIndex(8), &[7; BLOCK_BYTES]).unwrap();
        let (page, bytes) = (GuestAddress(8 * BLOCK_BYTES as u64), BLOCK_BYTES as u64);
        let hold = memory.hold_reports();
        memory.return_to_host(page, bytes).unwrap();
        assert_eq!(memory.resident(PageIndex(8)..PageIndex(9)).unwrap().len(), 1);
        drop(hold);
        memory.return_to_host(page, bytes).unwrap();
        assert!(memory.resident(PageIndex(8)..PageIndex(9)).unwrap().is_empty());
        assert!(memory.return_to_host(GuestAddress(1 << 20), bytes).is_err(), "it is outside");
    }
}
