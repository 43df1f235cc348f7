//! The virtio block device: takes requests from its queues, submits them to the backend, and posts the completions.
//!
//! ```text
//!  kick ──▶ worker thread ──pop──▶ transfer ──pieces──▶ backend ──completion (any thread)──▶ guest memory, used ring, interrupt
//! ```
//! Invariants: a request is completed at most once. A quiesced device takes nothing from its queues, and `drain`
//! returns only when no request is in flight, so guest memory and the volume are then stable. Requests still in a queue
//! are part of guest memory and migrate with it; `resume` processes them.
//!
//! A reset is complete when the last request from before it has ended. Until then, the status register doesn't read 0,
//! and the device ignores queues that a driver has set up without waiting, as Linux does. Thus no read of the new
//! driver overtakes a write of the old one, and no vCPU blocks on the backend.
//!
//! A write that fails for lack of space is not completed, because the guest would consider its disk broken, and most
//! file systems then refuse all writes until the next boot. The write is postponed; the machine's owner pauses the VM
//! and retries. Requests that a migration interrupts take the same way.
//!
//! ```text
//!  queue ──popped──▶ backend ──no space──▶ postponed ──retry, resume, or before a migration──▶ back into the queue
//! ```
//! A requeued request looks like one that the device hasn't taken yet, so it migrates with guest memory, to any
//! release. The available ring entries are free for this: a driver neither reads them nor reuses one before its request
//! completes.
//!
//! A force-removed disk fails every request until its driver resets it, because Linux removes a disk only after its
//! last completion and handles no other hot-plug event meanwhile.

mod completion;
mod in_flight;
mod space;

use super::device::{Cause, Interrupt, VirtioDevice};
use super::request::{Chain, HEADER_BYTES, ID_BYTES, Operation, Request, RequestError, SECTOR, TransferKind};
use super::state::{BlockState, DeviceState};
use super::transfer::{CLEAR_BYTES_MAX, Requester, Transfer};
use bytes::Bytes;
use completion::complete_chain;
use guest_io::SeedDisk;
use guest_io::serials::visible;
use guest_io::{BlockBackend, BlockError, TRANSFER_BYTES_MAX};
use guest_memory::memory::GuestRam;
use in_flight::Core;
use std::fmt::Display;
use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use virtio_bindings::virtio_blk::{
    VIRTIO_BLK_F_BLK_SIZE, VIRTIO_BLK_F_DISCARD, VIRTIO_BLK_F_FLUSH, VIRTIO_BLK_F_MQ, VIRTIO_BLK_F_RO,
    VIRTIO_BLK_F_SEG_MAX, VIRTIO_BLK_F_SIZE_MAX, VIRTIO_BLK_F_TOPOLOGY, VIRTIO_BLK_F_WRITE_ZEROES,
    VIRTIO_BLK_S_IOERR, VIRTIO_BLK_S_OK, VIRTIO_BLK_S_UNSUPP,
};
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ids::VIRTIO_ID_BLOCK;
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VIRTIO_RING_F_INDIRECT_DESC};
use virtio_queue::{Queue, QueueState, QueueT};
use vmm_sys_util::eventfd::EventFd;

/// Maximum number of data segments per request, so that it fits in the queue with its header and status.
const SEGMENTS_MAX: u32 = 64;

/// Maximum data segment size advertised to the guest. It limits a request to 1 MiB, the most that earlier releases
/// accept, so that the guest can migrate to them. Larger requests are still served, because guests that booted on those
/// releases were given no limit.
const SEGMENT_BYTES_MAX: u32 = TRANSFER_BYTES_MAX as u32 / SEGMENTS_MAX;

/// Number of extra chunks that large requests may have in flight, beyond one per request. A guest can thus make the
/// process allocate at most one data buffer per queue entry, plus this many.
const SPARE_CHUNKS: u32 = 32;

/// Number of sectors per block of the block store.
const SECTORS_PER_BLOCK: u16 = (types::limits::BLOCK_BYTES / SECTOR as usize) as u16;

/// Size of the configuration space, up to and including `max_write_zeroes_seg`.
const CONFIG_BYTES: usize = 60;

/// Maximum number of sectors in one discard request.
const DISCARD_SECTORS_MAX: u32 = (CLEAR_BYTES_MAX / SECTOR) as u32;

struct Shared {
    core: Mutex<Core>,
    idle: Condvar,
    /// Number of the [`SPARE_CHUNKS`] that are currently free.
    spare: AtomicU32,
    ram: Arc<GuestRam>,
    backend: Arc<dyn BlockBackend>,
    /// The cloud-init seed disk, if this block device serves it.
    seed: Option<Arc<SeedDisk>>,
    interrupt: Interrupt,
    id: [u8; ID_BYTES],
    queues: u16,
    /// Eventfd that wakes the device's worker thread.
    wake: Option<EventFd>,
    advertised: Mutex<AdvertisedSize>,
    /// Whether guest writes were waiting for free storage space when the device last checked.
    waits: AtomicBool,
}

/// The disk size advertised to the guest. It is updated to the backend's size only when the guest is notified of a
/// resize.
#[derive(Clone, Copy)]
struct AdvertisedSize {
    capacity_bytes: u64,
    generation: u32,
}

/// A request that was taken from a queue and awaits completion.
#[derive(Clone)]
pub struct Ticket {
    queue: u16,
    chain: Chain,
    generation: u64,
    /// Whether the request modifies the disk.
    writes: bool,
}

/// Permit for a disk request to have one more chunk in flight, in addition to its first. Released on drop.
pub struct Spare(Arc<Shared>);

impl Drop for Spare {
    fn drop(&mut self) {
        self.0.spare.fetch_add(1, Ordering::SeqCst);
    }
}

/// A virtio block device. Clones are handles to the same device.
#[derive(Clone)]
pub struct BlockDevice {
    shared: Arc<Shared>,
}

impl BlockDevice {
    /// Creates a single-queue device on `backend`, not yet activated.
    pub fn new(
        ram: Arc<GuestRam>,
        backend: Arc<dyn BlockBackend>,
        interrupt: Interrupt,
        serial: &str,
    ) -> Self {
        Self::with((ram, backend, None), interrupt, serial, (1, None))
    }

    /// Creates a multi-queue device, so that guest CPUs don't contend for one queue. `wake` wakes its worker thread.
    pub fn with_queues(
        ram: Arc<GuestRam>,
        backend: Arc<dyn BlockBackend>,
        interrupt: Interrupt,
        serial: &str,
        (queues, wake): (u16, EventFd),
    ) -> Self {
        Self::with((ram, backend, None), interrupt, serial, (queues, Some(wake)))
    }

    /// Creates the device for the seed disk, which is read-only and migrates as part of the machine state.
    pub fn seed(ram: Arc<GuestRam>, seed: Arc<SeedDisk>, interrupt: Interrupt, serial: &str) -> Self {
        Self::with((ram, seed.clone(), Some(seed)), interrupt, serial, (1, None))
    }

    fn with(
        (ram, backend, seed): (Arc<GuestRam>, Arc<dyn BlockBackend>, Option<Arc<SeedDisk>>),
        interrupt: Interrupt,
        serial: &str,
        (queues, wake): (u16, Option<EventFd>),
    ) -> Self {
        let mut id = [0; ID_BYTES];
        let serial = visible(serial);
        id[..serial.len()].copy_from_slice(serial);
        let (core, idle, spare) = (Mutex::default(), Condvar::new(), AtomicU32::new(SPARE_CHUNKS));
        let shown = Mutex::new(AdvertisedSize { capacity_bytes: backend.capacity_bytes(), generation: 0 });
        let waits = AtomicBool::new(false);
        let shared = Shared {
            core,
            idle,
            spare,
            ram,
            backend,
            seed,
            interrupt,
            id,
            queues,
            wake,
            advertised: shown,
            waits,
        };
        Self { shared: Arc::new(shared) }
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        self.shared.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advertised(&self) -> MutexGuard<'_, AdvertisedSize> {
        self.shared.advertised.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the device as broken, and tells the guest's driver that it needs a reset.
    fn set_broken(&self, core: &mut Core) {
        core.broken = true;
        self.shared.interrupt.raise(Cause::Config);
    }

    /// Takes one request from a queue and starts it. Returns `None` if no request can be taken.
    fn take_one(&self) -> Option<Result<(), RequestError>> {
        let mut core = self.core();
        if core.quiesced || core.broken || core.stale > 0 {
            return None;
        }
        let generation = core.generation;
        // After a handover, the backend may learn of a resize later than the guest.
        let capacity_bytes = self.shared.backend.capacity_bytes().max(self.advertised().capacity_bytes);
        let (queue, request) = core.take(&self.shared.ram, capacity_bytes)?;
        match request {
            Ok(Request { operation, chain }) => {
                let gone = || BlockError::Io { cause: "the disk was removed".to_owned() };
                let operation = if core.is_gone { Err(gone()) } else { operation };
                core.in_flight += 1;
                drop(core);
                let writes = matches!(
                    operation,
                    Ok(Operation::Transfer(TransferKind::Write | TransferKind::Zero | TransferKind::Free, _))
                );
                self.start(Ticket { queue, chain, generation, writes }, operation);
                Some(Ok(()))
            }
            Err(error) => {
                self.set_broken(&mut core);
                Some(Err(error))
            }
        }
    }

    fn start(&self, ticket: Ticket, operation: Result<Operation, BlockError>) {
        match operation {
            Ok(Operation::Transfer(work, range)) => Transfer::begin(self.clone(), ticket, work, range),
            Ok(Operation::Flush) => {
                let device = self.clone();
                let ended =
                    move |result: Result<(), BlockError>| device.complete(&ticket, result.map(|()| 0));
                self.shared.backend.flush(Box::new(ended));
            }
            Ok(Operation::GetId) => {
                let put = self.put(&ticket, 0, Some(&self.shared.id));
                self.complete(&ticket, put.map(|()| ID_BYTES));
            }
            Ok(Operation::Unsupported) => self.answer(&ticket, VIRTIO_BLK_S_UNSUPP, 0),
            Err(error) => self.complete(&ticket, Err(error)),
        }
    }

    /// Completes a request: writes its status and puts its descriptor chain on the used ring.
    fn answer(&self, ticket: &Ticket, status: u32, written: usize) {
        let ram = &*self.shared.ram;
        let mut core = self.core();
        let is_stale = core.generation != ticket.generation;
        if is_stale {
            core.stale -= 1;
        } else if let Some(queue) = core.queues.get_mut(usize::from(ticket.queue)) {
            match complete_chain(queue, ram, &ticket.chain, status, written) {
                Ok(true) => self.shared.interrupt.raise(Cause::Queue(ticket.queue)),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "can't return a completed request to the guest");
                    self.set_broken(&mut core);
                }
            }
        }
        self.end_request(&mut core);
        let reset_is_over = is_stale && core.stale == 0;
        drop(core);
        if reset_is_over {
            // Process the requests that the new driver queued during the reset.
            self.process();
        }
    }
}

impl BlockDevice {
    /// Takes up to `max` of the guest's block requests from the virtqueues and starts them.
    fn work(&self, max: usize) {
        for outcome in std::iter::from_fn(|| self.take_one()).take(max) {
            if let Err(error) = outcome {
                tracing::warn!(%error, "the guest's block driver violated the virtio protocol");
            }
        }
    }

    /// Wakes the device's worker thread, if the device has an eventfd for that.
    fn wake(&self) {
        if let Some(wake) = &self.shared.wake
            && let Err(error) = wake.write(1)
        {
            // Writing the eventfd fails only if its counter is saturated, in which case the worker thread is already
            // awake.
            tracing::debug!(%error, "can't wake a disk's thread");
        }
    }

    /// Accounts for the end of an in-flight request, and wakes the worker or `drain` as needed.
    fn end_request(&self, core: &mut Core) {
        if core.end_request() {
            self.wake();
        }
        if core.in_flight == 0 {
            self.shared.idle.notify_all();
        }
    }

    fn finish(&self, ticket: &Ticket, result: Result<usize, BlockError>) {
        match result {
            Ok(written) => {
                if ticket.writes {
                    self.core().lacks_space = false;
                }
                self.answer(ticket, VIRTIO_BLK_S_OK, written);
            }
            Err(cause @ (BlockError::NoSpace | BlockError::Interrupted)) if self.postpone(ticket, &cause) => {
                tracing::debug!(%cause, "postponed a disk request");
            }
            Err(error) => {
                if ticket.writes {
                    // Clear the out-of-space flag: it keeps the guest paused, and the guest must run to receive this
                    // I/O error.
                    self.core().lacks_space = false;
                }
                tracing::debug!(%error, "a guest's disk request failed");
                self.answer(ticket, VIRTIO_BLK_S_IOERR, 0);
            }
        }
    }
}

impl Requester for BlockDevice {
    type Ticket = Ticket;
    type Spare = Spare;

    fn backend(&self) -> &dyn BlockBackend {
        &*self.shared.backend
    }

    fn transfer_bytes_max(&self) -> u64 {
        (self.shared.backend.transfer_bytes_max() as u64 / SECTOR * SECTOR).max(SECTOR)
    }

    fn spare(&self) -> Option<Spare> {
        let take = |free: u32| free.checked_sub(1);
        let taken = self.shared.spare.try_update(Ordering::SeqCst, Ordering::SeqCst, take);
        taken.ok().map(|_| Spare(self.shared.clone()))
    }

    fn awaits(&self, ticket: &Ticket) -> bool {
        self.core().generation == ticket.generation
    }

    fn get(&self, ticket: &Ticket, at: usize, len: usize) -> Result<Bytes, BlockError> {
        let mut reader = ticket.chain.clone().reader(&*self.shared.ram).map_err(changed)?;
        let mut reader = reader.split_at(HEADER_BYTES + at).map_err(changed)?;
        self.shared
            .backend
            .prepare_write_buffer(len, &mut |data: &mut [u8]| reader.read_exact(data).map_err(changed))
    }

    fn put(&self, ticket: &Ticket, at: usize, data: Option<&[u8]>) -> Result<(), BlockError> {
        let data =
            data.ok_or_else(|| BlockError::Io { cause: "the store returned a short read".to_owned() })?;
        // Hold the lock while writing guest memory, because a reset returns the buffers to the guest.
        let core = self.core();
        if core.generation != ticket.generation {
            return Ok(());
        }
        let mut writer = ticket.chain.clone().writer(&*self.shared.ram).map_err(changed)?;
        // Keep the last writable byte of the descriptor chain free for the request's status.
        let room = writer.available_bytes().saturating_sub(at + 1);
        let mut writer = writer.split_at(at).map_err(changed)?;
        writer.write_all(&data[..data.len().min(room)]).map_err(changed)
    }

    fn complete(&self, ticket: &Ticket, result: Result<usize, BlockError>) {
        let is_awaited = || {
            let core = self.core();
            core.writes_through && core.generation == ticket.generation
        };
        if let (Ok(written), true) = (&result, ticket.writes && is_awaited()) {
            // Virtio 1.2, 5.2.6.2: if the driver doesn't use flushes, a write completes only once it is durable.
            let (device, ticket, written) = (self.clone(), ticket.clone(), *written);
            let ended = move |flushed: Result<(), BlockError>| {
                device.finish(&ticket, flushed.map(|()| written));
            };
            return self.shared.backend.flush(Box::new(ended));
        }
        self.finish(ticket, result);
    }
}

/// Builds the error for a block request that the guest modified in flight, after it had been validated.
fn changed(error: impl Display) -> BlockError {
    BlockError::Io { cause: format!("the guest has changed an in-flight request: {error}") }
}

impl VirtioDevice for BlockDevice {
    fn kind(&self) -> u32 {
        VIRTIO_ID_BLOCK
    }

    fn queue_count(&self) -> u16 {
        self.shared.queues
    }

    fn queues_needed(&self) -> u16 {
        1
    }

    fn features(&self) -> u64 {
        let bits = [
            VIRTIO_F_VERSION_1,
            VIRTIO_BLK_F_BLK_SIZE,
            VIRTIO_BLK_F_TOPOLOGY,
            VIRTIO_BLK_F_SIZE_MAX,
            VIRTIO_BLK_F_SEG_MAX,
            VIRTIO_RING_F_EVENT_IDX,
            // With indirect descriptors, a request takes one queue entry regardless of its number of segments.
            VIRTIO_RING_F_INDIRECT_DESC,
        ];
        let of_kind: &[u32] = match self.shared.seed {
            Some(_) => &[VIRTIO_BLK_F_RO],
            None => &[VIRTIO_BLK_F_FLUSH, VIRTIO_BLK_F_DISCARD, VIRTIO_BLK_F_WRITE_ZEROES],
        };
        let of_queues: &[u32] = if self.shared.queues > 1 { &[VIRTIO_BLK_F_MQ] } else { &[] };
        bits.iter().chain(of_kind).chain(of_queues).fold(0, |features, bit| features | 1 << bit)
    }

    /// Builds the block device's configuration space (virtio 1.2, 5.2.4).
    fn config(&self) -> Vec<u8> {
        let mut config = vec![0; CONFIG_BYTES];
        let mut put = |at: usize, bytes: &[u8]| config[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &(self.advertised().capacity_bytes / SECTOR).to_le_bytes());
        put(8, &SEGMENT_BYTES_MAX.to_le_bytes());
        put(12, &SEGMENTS_MAX.to_le_bytes());
        // Advertise 512-byte logical sectors, because the partition tables of imported disks assume them. The store's
        // block size is advertised as `physical_block_exp` and `min_io_size` (in sectors).
        put(20, &(SECTOR as u32).to_le_bytes());
        put(24, &[SECTORS_PER_BLOCK.ilog2() as u8]);
        put(26, &SECTORS_PER_BLOCK.to_le_bytes());
        // Set `num_queues` only for a multi-queue device; drivers don't read it otherwise.
        if self.shared.queues > 1 {
            put(34, &self.shared.queues.to_le_bytes());
        }
        // Discard limits: `max_discard_sectors`, `max_discard_seg`, `discard_sector_alignment`.
        put(36, &DISCARD_SECTORS_MAX.to_le_bytes());
        put(40, &1_u32.to_le_bytes());
        put(44, &u32::from(SECTORS_PER_BLOCK).to_le_bytes());
        // Write-zeroes limits: `max_write_zeroes_sectors`, `max_write_zeroes_seg`, `write_zeroes_may_unmap`.
        put(48, &DISCARD_SECTORS_MAX.to_le_bytes());
        put(52, &1_u32.to_le_bytes());
        put(56, &[1]);
        config
    }

    fn config_generation(&self) -> u32 {
        self.advertised().generation
    }

    /// Notifies the guest if the backend has grown.
    fn refresh_size(&self) {
        let here = self.shared.backend.capacity_bytes();
        let mut shown = self.advertised();
        if here > shown.capacity_bytes {
            *shown = AdvertisedSize { capacity_bytes: here, generation: shown.generation.wrapping_add(1) };
            drop(shown);
            self.shared.interrupt.raise(Cause::Config);
        }
    }

    fn activate(&self, mut queues: Vec<Queue>, features: u64) {
        let event_idx = features & 1 << VIRTIO_RING_F_EVENT_IDX != 0;
        queues.iter_mut().for_each(|queue| queue.set_event_idx(event_idx));
        let mut core = self.core();
        core.reset(queues);
        core.writes_through = features & 1 << VIRTIO_BLK_F_FLUSH == 0;
    }

    /// Resets the device. In-flight requests finish without a completion to the guest.
    fn reset(&self) {
        self.core().reset(Vec::new());
    }

    fn is_resetting(&self) -> bool {
        self.core().stale > 0
    }

    fn mark_broken(&self) {
        self.set_broken(&mut self.core());
    }

    fn queue_states(&self) -> Vec<QueueState> {
        self.core().queues.iter().map(Queue::state).collect()
    }

    fn is_broken(&self) -> bool {
        self.core().broken
    }

    /// Starts all block I/O requests that the guest has queued.
    fn process(&self) {
        self.work(usize::MAX);
    }

    fn quiesce(&self) {
        self.core().quiesced = true;
    }

    fn drain(&self, deadline: Instant) -> bool {
        let mut core = self.core();
        while core.in_flight > 0 {
            let left = deadline.saturating_duration_since(Instant::now());
            if left == Duration::ZERO {
                return false;
            }
            let waited = self.shared.idle.wait_timeout(core, left);
            core = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        self.put_back(&mut core);
        true
    }

    fn resume(&self) {
        {
            let mut core = self.core();
            core.quiesced = false;
            self.put_back(&mut core);
        }
        self.shared.interrupt.raise_pending();
        self.refresh_size();
        self.process();
    }

    fn lacks_space(&self) -> bool {
        self.waits_for_space() || self.shared.backend.lacks_space()
    }

    fn retry(&self) {
        {
            let mut core = self.core();
            // Do nothing if the device is quiesced or broken: it must not touch guest memory, and quiescing has already
            // requeued its postponed writes.
            if core.quiesced || core.broken {
                return;
            }
            self.put_back(&mut core);
        }
        self.process();
    }

    fn fail(&self) -> bool {
        let there: usize = {
            let mut core = self.core();
            core.is_gone = true;
            core.lacks_space = false;
            if !(core.quiesced || core.broken) {
                self.put_back(&mut core);
            }
            core.queues.iter().map(|queue| usize::from(queue.size())).sum()
        };
        // Fail only the requests queued now, and leave later ones to the worker thread. A guest that resubmits as fast
        // as requests fail would otherwise block the caller forever.
        self.work(there);
        self.wake();
        true
    }

    fn save(&self) -> DeviceState {
        match &self.shared.seed {
            Some(seed) => DeviceState::Seed(seed.save()),
            None => DeviceState::Block(BlockState { capacity_bytes: self.advertised().capacity_bytes }),
        }
    }

    fn restore(&self, state: &DeviceState) -> Result<(), String> {
        match (state, &self.shared.seed) {
            (DeviceState::Seed(state), Some(seed)) => {
                seed.restore(state);
                self.advertised().capacity_bytes = state.capacity_bytes;
                Ok(())
            }
            (_, Some(_)) => Err("it is the seed disk here".to_owned()),
            // Restore the disk size that the guest last saw; a larger backend is announced when the guest resumes.
            (DeviceState::Block(state), None) => {
                self.advertised().capacity_bytes = state.capacity_bytes;
                Ok(())
            }
            (_, None) => Err("it is a disk here".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests;
