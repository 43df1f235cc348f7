//! Memory hot-plug with virtio-mem (virtio 1.3, 5.15).
//!
//! ```text
//!  requested size ──▶ configuration ──▶ guest's driver ──plug, unplug──▶ blocks of 2 MiB
//!                                                  a part of memory is mapped only while it has a plugged block
//! ```
//! The driver chooses the blocks, at its own pace. During a migration its requests get a busy response; the target
//! learns the plugged blocks from the saved state. After a reboot no blocks are plugged, and all of the guest's memory
//! is boot memory.
//!
//! Unplugged blocks can still be written: by a vCPU if their part is mapped, and by another device anywhere. Whenever
//! the machine uses more host memory than it was given, such blocks are discarded.
//!
//! Returning memory to the host is slow. If another thread needs the queues, the unplug is aborted: its blocks stay
//! plugged and the request stays queued.

use super::busy_rings::BusyRings;
use super::device::{Cause, Interrupt, VirtioDevice};
use super::rings::next_chain;
use super::state::{DeviceState, PluggedState};
use guest_memory::MemoryError;
use guest_memory::memory::Memory;
use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use types::{ByteCount, PageIndex};
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ids::VIRTIO_ID_MEM;
use virtio_queue::{Queue, QueueState, QueueT as _};
use vm_memory::GuestAddress;
use vmm_sys_util::eventfd::EventFd;

/// Size of a virtio-mem hot-plug block in bytes. Linux on x86 accepts this size in every configuration.
pub const BLOCK_BYTES: u64 = 2 << 20;

const PAGE: u64 = types::limits::BLOCK_BYTES as u64;

/// Interval between checks for guest use of unplugged memory.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// Number of hot-plug memory blocks checked for guest use each time the lock is taken. This bounds how long the check
/// can delay pausing the VM.
const RECLAIM_BATCH_BLOCKS: u64 = 16;

/// `VIRTIO_MEM_F_UNPLUGGED_INACCESSIBLE` from linux/virtio_mem.h: the guest must not even read unplugged memory.
const FEATURE_INACCESSIBLE: u32 = 1;

/// virtio-mem request types and response codes.
const PLUG: u16 = 0;
const UNPLUG: u16 = 1;
const UNPLUG_ALL: u16 = 2;
const STATE: u16 = 3;
const ACK: u16 = 0;
const NACK: u16 = 1;
const BUSY: u16 = 2;
const ERROR: u16 = 3;
const REQUEST_BYTES: usize = 24;
const ANSWER_BYTES: usize = 10;

/// Maps parts of the memory hot-plug region into the guest's physical address space, and unmaps them.
pub trait PartMapper: Send + Sync {
    /// Maps or unmaps one part of the memory hot-plug region. Idempotent.
    ///
    /// # Errors
    /// KVM fails to update the memory slot.
    fn set_mapped(&self, part: usize, is_shown: bool) -> Result<(), String>;
    /// Returns whether the VM is being migrated, in which case its memory layout must not change.
    fn is_migrating(&self) -> bool;
}

struct Blocks {
    /// Bitmap of the memory blocks that are plugged into the guest.
    plugged: Vec<u8>,
}

/// Requested and currently plugged size of the hot-plug memory, in bytes. They are kept outside the `blocks` lock,
/// which a guest could monopolise by plugging and unplugging continuously.
#[derive(Default)]
struct Sizes {
    wanted: AtomicU64,
    plugged: AtomicU64,
}

impl Blocks {
    fn has(&self, block: u64) -> bool {
        let byte = usize::try_from(block / 8).ok().and_then(|at| self.plugged.get(at));
        byte.is_some_and(|byte| byte >> (block % 8) & 1 == 1)
    }

    fn set(&mut self, block: u64, is_plugged: bool) {
        if let Some(byte) = self.plugged.get_mut((block / 8) as usize) {
            let bit = 1 << (block % 8);
            *byte = if is_plugged { *byte | bit } else { *byte & !bit };
        }
    }

    fn count(&self) -> u64 {
        self.plugged.iter().map(|byte| u64::from(byte.count_ones())).sum()
    }
}

/// A virtio-mem device.
pub struct MemoryHotplugDevice {
    rings: BusyRings,
    blocks: Mutex<Blocks>,
    sizes: Sizes,
    memory: Arc<Memory>,
    slots: Arc<dyn PartMapper>,
    interrupt: Interrupt,
    /// Whether the device has started running. Until then, an incoming migration may write memory blocks whose plugged
    /// state isn't restored yet. The value is reliable only under the `blocks` lock.
    is_running: AtomicBool,
}

impl MemoryHotplugDevice {
    /// Creates a device with no plugged blocks. `wake` wakes its worker thread.
    pub fn new(memory: Arc<Memory>, slots: Arc<dyn PartMapper>, interrupt: Interrupt, wake: EventFd) -> Self {
        let bytes = (memory.hotplug_region().end - memory.hotplug_region().start) / BLOCK_BYTES;
        let blocks = Mutex::new(Blocks { plugged: vec![0; bytes.div_ceil(8) as usize] });
        let (rings, runs) = (BusyRings::new(wake), AtomicBool::new(false));
        Self { rings, blocks, sizes: Sizes::default(), memory, slots, interrupt, is_running: runs }
    }

    fn blocks(&self) -> MutexGuard<'_, Blocks> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the amount of plugged memory, which excludes boot memory.
    pub fn plugged(&self) -> ByteCount {
        ByteCount(self.sizes.plugged.load(Ordering::SeqCst))
    }

    fn wanted(&self) -> u64 {
        self.sizes.wanted.load(Ordering::SeqCst)
    }

    /// Marks a memory block as plugged or unplugged, and updates the plugged size. The block must currently be in the
    /// opposite state.
    fn change(&self, blocks: &mut Blocks, block: u64, is_plugged: bool) {
        blocks.set(block, is_plugged);
        let plugged = &self.sizes.plugged;
        if is_plugged {
            plugged.fetch_add(BLOCK_BYTES, Ordering::SeqCst);
        } else {
            plugged.fetch_sub(BLOCK_BYTES, Ordering::SeqCst);
        }
    }

    /// Sets how much memory the guest is asked to plug, rounded down to whole blocks and capped at the hot-plug region.
    pub fn set_requested_size(&self, size: ByteCount) {
        let room = self.memory.hotplug_region();
        let wanted = size.0.min(room.end - room.start) / BLOCK_BYTES * BLOCK_BYTES;
        if self.sizes.wanted.swap(wanted, Ordering::SeqCst) != wanted {
            self.interrupt.raise(Cause::Config);
        }
    }

    /// Converts a request's address and count into a block range, or returns `None` if they are invalid.
    fn range(&self, address: u64, count: u16) -> Option<Range<u64>> {
        let room = self.memory.hotplug_region();
        let offset = address.checked_sub(room.start).filter(|offset| offset.is_multiple_of(BLOCK_BYTES))?;
        let first = offset / BLOCK_BYTES;
        let end = first.checked_add(count.into())?;
        (count > 0 && end <= (room.end - room.start) / BLOCK_BYTES).then_some(first..end)
    }

    fn plug(&self, range: Range<u64>) -> Result<u16, String> {
        let mut blocks = self.blocks();
        if range.clone().any(|block| blocks.has(block)) {
            return Ok(ERROR);
        }
        if (blocks.count() + range.end - range.start) * BLOCK_BYTES > self.wanted() {
            return Ok(NACK);
        }
        for block in range {
            self.slots.set_mapped(self.part(block), true)?;
            self.change(&mut blocks, block, true);
        }
        Ok(ACK)
    }

    /// Unplugs a range of blocks. Returns `None` if the request was aborted and must be retried.
    fn unplug(&self, range: Range<u64>) -> Result<Option<u16>, String> {
        let mut blocks = self.blocks();
        if !range.clone().all(|block| blocks.has(block)) {
            return Ok(Some(ERROR));
        }
        self.release_blocks(&mut blocks, range)
    }

    /// Releases the memory of the plugged blocks in `range` to the host, and unmaps each part of the hot-plug region
    /// that becomes empty. Blocks are marked unplugged only after all are discarded, so an aborted request can be
    /// retried.
    fn release_blocks(&self, blocks: &mut Blocks, range: Range<u64>) -> Result<Option<u16>, String> {
        let there: Vec<u64> = range.filter(|block| blocks.has(*block)).collect();
        for block in &there {
            if self.rings.is_contended() {
                return Ok(None);
            }
            self.discard_block(*block).map_err(|error| error.to_string())?;
        }
        there.iter().for_each(|block| self.change(blocks, *block, false));
        let in_part = self.memory.part_bytes() / BLOCK_BYTES;
        let parts: BTreeSet<u64> = there.iter().map(|block| block / in_part).collect();
        for first in parts.into_iter().map(|part| part * in_part) {
            if !(first..first + in_part).any(|other| blocks.has(other)) {
                self.slots.set_mapped(self.part(first), false)?;
            }
        }
        Ok(Some(ACK))
    }

    fn discard_block(&self, block: u64) -> Result<(), MemoryError> {
        self.memory.return_to_host(
            GuestAddress(self.memory.hotplug_region().start + block * BLOCK_BYTES),
            BLOCK_BYTES,
        )
    }

    /// Discards unplugged blocks that the guest has touched, if the machine uses more memory than it was given.
    fn reclaim_unplugged(&self) -> Result<(), MemoryError> {
        let boot = self.memory.boot_size().0;
        if self.memory.allocated_size()?.0 <= boot + self.plugged().0 {
            return Ok(());
        }
        let count = (self.memory.size().0 - boot) / BLOCK_BYTES;
        let page = |block: u64| PageIndex((boot + block * BLOCK_BYTES) / PAGE);
        for first in (0..count).step_by(RECLAIM_BATCH_BLOCKS as usize) {
            // Keep the plugged-block state locked for the whole batch, so that `drain`, which takes the same lock,
            // waits for the batch.
            let blocks = self.blocks();
            if !self.is_running.load(Ordering::SeqCst) || self.slots.is_migrating() || self.memory.is_held() {
                return Ok(());
            }
            for used in self.memory.resident(page(first)..page(count.min(first + RECLAIM_BATCH_BLOCKS)))? {
                let (start, end) = (used.start.0 * PAGE - boot, used.end.0 * PAGE - boot);
                let touched = start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES);
                for block in touched.filter(|block| !blocks.has(*block)) {
                    self.discard_block(block)?;
                }
            }
        }
        Ok(())
    }

    fn part(&self, block: u64) -> usize {
        (block * BLOCK_BYTES / self.memory.part_bytes()) as usize
    }

    /// Executes a request, and returns the response code and block state. Returns `None` if the request was aborted.
    fn answer(&self, request: &[u8; REQUEST_BYTES]) -> Result<Option<(u16, u16)>, String> {
        let word = |at: usize| u16::from_le_bytes([request[at], request[at + 1]]);
        let address = u64::from_le_bytes(request[8..16].try_into().expect("eight bytes"));
        let kind = word(0);
        // Memory can't be unplugged while pages are still arriving by demand paging.
        let must_stay = self.slots.is_migrating() || kind != PLUG && self.memory.is_held();
        if kind != STATE && must_stay {
            return Ok(Some((BUSY, 0)));
        }
        if kind == UNPLUG_ALL {
            let mut blocks = self.blocks();
            let all = 0..blocks.plugged.len() as u64 * 8;
            return Ok(self.release_blocks(&mut blocks, all)?.map(|kind| (kind, 0)));
        }
        let Some(range) = self.range(address, word(16)) else { return Ok(Some((ERROR, 0))) };
        match kind {
            PLUG => Ok(Some((self.plug(range)?, 0))),
            UNPLUG => Ok(self.unplug(range)?.map(|kind| (kind, 0))),
            STATE => {
                let blocks = self.blocks();
                let plugged = range.clone().filter(|block| blocks.has(*block)).count() as u64;
                // virtio-mem encodes the range's state as 0 for plugged, 1 for unplugged and 2 for mixed.
                let state = if plugged == range.end - range.start { 0 } else { 2 - u16::from(plugged == 0) };
                Ok(Some((ACK, state)))
            }
            _ => Ok(Some((ERROR, 0))),
        }
    }

    /// Serves one request. Returns `false` if the queue is empty.
    fn take_one(&self, queue: &mut Queue) -> Result<bool, String> {
        let (ram, before) = (Arc::new(self.memory.ram().clone()), queue.next_avail());
        let chain = next_chain(queue, &ram).map_err(|error| error.to_string())?;
        let Some(chain) = chain else { return Ok(false) };
        let head = chain.head_index();
        let mut request = [0; REQUEST_BYTES];
        let mut reader = chain.clone().reader(&*ram).map_err(|error| error.to_string())?;
        reader.read_exact(&mut request).map_err(|error| error.to_string())?;
        let Some((kind, state)) = self.answer(&request)? else {
            queue.set_next_avail(before);
            return Ok(true);
        };
        let mut answer = [0; ANSWER_BYTES];
        answer[..2].copy_from_slice(&kind.to_le_bytes());
        answer[8..].copy_from_slice(&state.to_le_bytes());
        let mut writer = chain.writer(&*ram).map_err(|error| error.to_string())?;
        writer.write_all(&answer).map_err(|error| error.to_string())?;
        queue.add_used(&*ram, head, ANSWER_BYTES as u32).map_err(|error| error.to_string())?;
        if queue.needs_notification(&*ram).map_err(|error| error.to_string())? {
            self.interrupt.raise(Cause::Queue(0));
        }
        Ok(true)
    }
}

impl VirtioDevice for MemoryHotplugDevice {
    fn kind(&self) -> u32 {
        VIRTIO_ID_MEM
    }

    fn queue_count(&self) -> u16 {
        1
    }

    fn features(&self) -> u64 {
        1 << VIRTIO_F_VERSION_1 | 1 << FEATURE_INACCESSIBLE
    }

    /// Builds `struct virtio_mem_config`: block size, node, region address, region size, usable size, plugged size and
    /// requested size.
    fn config(&self) -> Vec<u8> {
        let room = self.memory.hotplug_region();
        let size = room.end - room.start;
        let words = [BLOCK_BYTES, 0, room.start, size, size, self.plugged().0, self.wanted()];
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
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

    fn poll_interval(&self) -> Option<Duration> {
        Some(RECLAIM_INTERVAL)
    }

    fn process(&self) {
        if self.is_running.load(Ordering::SeqCst)
            && let Err(error) = self.reclaim_unplugged()
        {
            tracing::warn!(%error, "unplugged memory that the guest uses can't be reclaimed");
        }
        self.rings.work::<1>(("memory", &self.interrupt), |[queue]| self.take_one(queue));
    }

    fn kick(&self) {
        self.rings.wake();
    }

    fn quiesce(&self) {
        self.is_running.store(false, Ordering::SeqCst);
        self.rings.set_quiesced(true);
    }

    fn drain(&self, _: Instant) -> bool {
        // `quiesce` has already waited for the request in progress. Lock `blocks` to wait for any memory reclaim as
        // well.
        drop(self.blocks());
        true
    }

    fn resume(&self) {
        self.is_running.store(true, Ordering::SeqCst);
        self.interrupt.raise_pending();
        if self.plugged().0 != self.wanted() {
            // Notify the guest's driver that the memory size still differs from the target. If it got a busy response
            // during a migration, it would otherwise wait up to five minutes to retry.
            self.interrupt.raise(Cause::Config);
        }
        self.rings.set_quiesced(false);
    }

    fn set_memory_target(&self, size: ByteCount) {
        self.set_requested_size(size);
    }

    fn plugged_memory(&self) -> Option<ByteCount> {
        Some(self.plugged())
    }

    fn save(&self) -> DeviceState {
        let blocks = self.blocks();
        DeviceState::Memory(PluggedState {
            wanted_bytes: self.wanted(),
            plugged: blocks.plugged.clone().into(),
        })
    }

    fn restore(&self, state: &DeviceState) -> Result<(), String> {
        let DeviceState::Memory(state) = state else { return Err("it has pluggable memory here".to_owned()) };
        let mut blocks = self.blocks();
        if state.plugged.len() != blocks.plugged.len() {
            return Err("it has a different maximum memory here".to_owned());
        }
        *blocks = Blocks { plugged: state.plugged.to_vec() };
        self.sizes.wanted.store(state.wanted_bytes, Ordering::SeqCst);
        self.sizes.plugged.store(blocks.count() * BLOCK_BYTES, Ordering::SeqCst);
        let mut plugged = (0..blocks.plugged.len() as u64 * 8).filter(|block| blocks.has(*block));
        plugged.try_for_each(|block| self.slots.set_mapped(self.part(block), true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::MemoryPages;
    use vmm_sys_util::eventfd::EFD_NONBLOCK;

    const MIB: u64 = 1 << 20;

    /// A fake `PartMapper` that records which parts of the memory hot-plug region are mapped.
    #[derive(Default)]
    struct Shown(Mutex<(BTreeSet<usize>, bool)>);

    impl PartMapper for Shown {
        fn set_mapped(&self, part: usize, is_shown: bool) -> Result<(), String> {
            let parts = &mut self.0.lock().unwrap().0;
            if is_shown {
                parts.insert(part)
            } else {
                parts.remove(&part)
            };
            Ok(())
        }

        fn is_migrating(&self) -> bool {
            self.0.lock().unwrap().1
        }
    }

    /// Creates a memory hot-plug device with 64 MiB of boot memory and a hot-plug region of two parts.
    fn device() -> (MemoryHotplugDevice, Arc<Shown>) {
        device_of(64 * MIB, 320 * MIB)
    }

    fn device_of(boot: u64, max: u64) -> (MemoryHotplugDevice, Arc<Shown>) {
        let memory =
            Memory::with_hotplug_region(ByteCount(boot), ByteCount(max), MemoryPages::Small).unwrap();
        let shown = Arc::new(Shown::default());
        let fd = || EventFd::new(EFD_NONBLOCK).unwrap();
        (MemoryHotplugDevice::new(Arc::new(memory), shown.clone(), Interrupt::new(fd()), fd()), shown)
    }

    fn ask(device: &MemoryHotplugDevice, kind: u16, block: u64, count: u16) -> (u16, u16) {
        try_to_ask(device, kind, block, count).expect("nobody wants its queues")
    }

    fn try_to_ask(device: &MemoryHotplugDevice, kind: u16, block: u64, count: u16) -> Option<(u16, u16)> {
        let mut request = [0; REQUEST_BYTES];
        request[..2].copy_from_slice(&kind.to_le_bytes());
        let address = device.memory.hotplug_region().start.wrapping_add(block.wrapping_mul(BLOCK_BYTES));
        request[8..16].copy_from_slice(&address.to_le_bytes());
        request[16..18].copy_from_slice(&count.to_le_bytes());
        device.answer(&request).unwrap()
    }

    #[test]
    fn a_guest_gets_what_is_wanted_and_sees_nothing_else() {
        let (device, shown) = device();
        let parts = || shown.0.lock().unwrap().0.iter().copied().collect::<Vec<_>>();
        assert_eq!(ask(&device, PLUG, 0, 1), (NACK, 0));
        device.set_requested_size(ByteCount(8 * MIB));
        assert_eq!(ask(&device, PLUG, 63, 2), (ACK, 0), "one block of each part");
        assert_eq!((parts(), device.plugged()), (vec![0, 1], ByteCount(4 * MIB)));
        assert_eq!(ask(&device, PLUG, 63, 1), (ERROR, 0), "it is plugged");
        assert_eq!(ask(&device, PLUG, 0, 3), (NACK, 0), "more than is wanted");
        assert_eq!(
            [(62, 1), (62, 2), (63, 2)].map(|(at, count)| ask(&device, STATE, at, count).1),
            [1, 2, 0]
        );
        assert_eq!(ask(&device, UNPLUG, 64, 1), (ACK, 0));
        assert_eq!(parts(), [0]);
        assert_eq!(ask(&device, UNPLUG, 62, 2), (ERROR, 0), "one of them is not plugged");
        assert_eq!(ask(&device, UNPLUG_ALL, 0, 0), (ACK, 0));
        assert!(parts().is_empty());
        for (block, count) in [(127, 2), (128, 1), (u64::MAX, 1), (0, 0)] {
            assert_eq!(ask(&device, PLUG, block, count), (ERROR, 0), "{block}+{count}");
        }
    }

    #[test]
    fn what_a_guest_uses_without_having_it_is_taken_back() {
        let (device, _) = device_of(MIB, 129 * MIB);
        device.set_requested_size(ByteCount(2 * MIB));
        assert_eq!(ask(&device, PLUG, 1, 1), (ACK, 0));
        let memory = &device.memory;
        // Touch all boot memory and these hot-plug blocks: block 0 (unplugged), block 1 (plugged) and one page of block
        // 2 (unplugged).
        memory.write_pages(PageIndex(0), &vec![7; (5 * MIB + PAGE) as usize]).unwrap();
        let room = || memory.resident(PageIndex(MIB / PAGE)..PageIndex(memory.page_count())).unwrap();
        let all = room();
        device.process();
        assert_eq!(room(), all, "it does not run yet: memory may be coming in");
        device.resume();
        device.process();
        assert_eq!(room(), [PageIndex(3 * MIB / PAGE)..PageIndex(5 * MIB / PAGE)]);
    }

    #[test]
    fn how_much_a_guest_has_and_is_to_have_waits_for_no_request_of_it() {
        let (device, _) = device();
        device.set_requested_size(ByteCount(4 * MIB));
        assert_eq!(ask(&device, PLUG, 0, 2), (ACK, 0));
        let (tell, told) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let under_way = device.blocks();
            scope.spawn(|| {
                device.set_requested_size(ByteCount(8 * MIB));
                tell.send(device.plugged())
            });
            let plugged = told.recv_timeout(Duration::from_secs(20));
            drop(under_way);
            assert_eq!(plugged, Ok(ByteCount(4 * MIB)));
        });
        assert_eq!(ask(&device, PLUG, 2, 2), (ACK, 0));
        assert_eq!(ask(&device, UNPLUG, 1, 2), (ACK, 0));
        assert_eq!(device.plugged(), ByteCount(4 * MIB));
    }

    #[test]
    fn a_request_that_ends_half_way_for_others_is_still_right_afterwards() {
        let (device, shown) = device();
        device.set_requested_size(ByteCount(8 * MIB));
        assert_eq!(ask(&device, PLUG, 62, 4), (ACK, 0));
        for (kind, block, count) in [(UNPLUG, 62, 3), (UNPLUG_ALL, 0, 0)] {
            let before = device.save();
            assert_eq!(device.rings.while_contended(|| try_to_ask(&device, kind, block, count)), None);
            assert_eq!(device.save(), before);
            assert_eq!(ask(&device, kind, block, count), (ACK, 0));
        }
        assert_eq!((device.plugged(), shown.0.lock().unwrap().0.len()), (ByteCount(0), 0));
    }

    #[test]
    fn what_can_not_be_given_back_now_stays_plugged() {
        let (device, _) = device();
        device.set_requested_size(ByteCount(2 * MIB));
        assert_eq!(ask(&device, PLUG, 0, 1), (ACK, 0));
        let hold = device.memory.hold_reports();
        assert_eq!((ask(&device, UNPLUG, 0, 1), ask(&device, UNPLUG_ALL, 0, 0)), ((BUSY, 0), (BUSY, 0)));
        drop(hold);
        assert_eq!(ask(&device, UNPLUG, 0, 1), (ACK, 0));
    }

    #[test]
    fn nothing_changes_during_a_move_and_the_target_shows_what_was_plugged() {
        let (source, shown) = device();
        source.set_requested_size(ByteCount(8 * MIB));
        assert_eq!(ask(&source, PLUG, 100, 2), (ACK, 0));
        shown.0.lock().unwrap().1 = true;
        assert_eq!((ask(&source, PLUG, 0, 1), ask(&source, STATE, 100, 2)), ((BUSY, 0), (ACK, 0)));
        let (target, shown) = device();
        target.restore(&source.save()).unwrap();
        assert_eq!((target.save(), target.plugged()), (source.save(), source.plugged()));
        assert!(shown.0.lock().unwrap().0.contains(&1));
        assert_eq!(target.config().len(), 56);
    }
}
