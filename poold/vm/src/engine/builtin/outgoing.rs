//! Implements [`SourceVm`] for a real VM.

use super::BuiltinEngine;
use super::throttle::Throttle;
use crate::engine::Engine;
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use crate::volumes::VolumeSet;
use migrate::bitmap::WORD_PAGES;
use migrate::wire::WireVersion;
use migrate::{PageBitmap, PausedVm, SourceVm, TrackedSince, VcpuActivity, VmError};
use proto::{CpuFeatures, MemoryPages, MigrationId, PageIndex};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use vmm::{Machine, StateVersion};

/// Time that devices get to finish in-flight I/O. If a volume stalls for longer, the migration aborts and the guest
/// resumes, which avoids a long downtime.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for flushing the VM's volumes before the migration pauses it. The pages dirtied during this wait add less
/// downtime than flushing a slow disk during the pause would.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(50);

/// The source VM as seen by one migration attempt.
pub struct OutgoingVm {
    machine: Arc<Machine>,
    gate: SharedGate<dyn Engine>,
    volumes: VolumeSet,
    /// Lock that is held while the VM's devices are being hot-plugged.
    bus: Arc<Mutex<()>>,
    throttle: Throttle<Machine>,
    /// The migration that brought the VM to this host. `None` once an outgoing migration has been attempted, since any
    /// attempt clears dirty bits and stops dirty logging.
    arrived_by: Option<MigrationId>,
    /// Runtime handle for calls from threads outside of the async runtime.
    runtime: Handle,
    /// Set once the VM has been resumed after an abort, so that a pause still in progress does not stop it again.
    is_over: Arc<AtomicBool>,
}

impl OutgoingVm {
    /// Creates the source-side handle of a VM for one outgoing migration. `bus` is the lock of the VM's device bus.
    /// `arrived_by` is the migration that brought the VM here, unless an outgoing one was attempted since. Must be
    /// called within the async runtime.
    pub fn new(
        engine: &BuiltinEngine,
        gate: SharedGate<dyn Engine>,
        (volumes, bus): (VolumeSet, Arc<Mutex<()>>),
        arrived_by: Option<MigrationId>,
    ) -> Self {
        let machine = engine.machine.clone();
        let throttle = Throttle::new(machine.clone());
        let (runtime, is_over) = (Handle::current(), Arc::default());
        Self { machine, gate, volumes, bus, throttle, arrived_by, runtime, is_over }
    }

    /// Stops the vCPUs and drains the devices. Returns how long the vCPUs took to stop and when they stopped.
    fn stop(
        machine: &Machine,
        gate: &SharedGate<dyn Engine>,
        is_over: &AtomicBool,
    ) -> Result<(Duration, Instant), VmError> {
        let begun = Instant::now();
        {
            let mut gate = lock(gate);
            if is_over.load(Ordering::SeqCst) {
                return Err(VmError::new("stop", "the migration is over"));
            }
            gate.hold(Hold::Outgoing).map_err(|error| VmError::new("stop its vCPUs", error))?;
        }
        let stopped = Instant::now();
        if !machine.drain(stopped + DRAIN_TIMEOUT) {
            let cause = format!("requests are still in flight after {DRAIN_TIMEOUT:?}");
            return Err(VmError::new("drain its disks", cause));
        }
        Ok((stopped - begun, stopped))
    }
}

impl BuiltinEngine {
    /// Returns the CPU features that the guest saw at boot and that a migration target with `features` lacks.
    pub fn missing_cpu_features(&self, features: &CpuFeatures) -> Vec<String> {
        self.machine.missing_cpu_features(features)
    }

    /// Returns the guest memory file if the host may retain it after a migration. Huge pages are not retained: they can't
    /// be reclaimed for other uses, and the pool has already reassigned them.
    pub fn retainable_memory(&self) -> Option<&File> {
        let memory = self.machine.memory();
        (!memory.pages().is_huge()).then(|| memory.file())
    }
}

impl SourceVm for OutgoingVm {
    fn page_count(&self) -> u64 {
        self.machine.memory().page_count()
    }

    fn memory_pages(&self) -> MemoryPages {
        self.machine.memory().pages()
    }

    fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        self.machine.memory().resident(range).map_err(|error| VmError::new("examine its memory", error))
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.machine.memory().read_pages(first, out).map_err(|error| VmError::new("read its memory", error))
    }

    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        let since = match self.arrived_by.filter(|_| self.machine.logs_dirty_pages()) {
            Some(migration) => TrackedSince::Arrival(migration),
            None => {
                self.machine
                    .start_dirty_log()
                    .map_err(|error| VmError::new("start dirty tracking", error))?;
                TrackedSince::Now
            }
        };
        self.machine.set_migrating(true);
        Ok(since)
    }

    fn fetch_dirty(&self, into: &mut PageBitmap) -> Result<(), VmError> {
        let merge = |first: PageIndex, words: &[u64]| {
            let first_word = usize::try_from(first.0 / WORD_PAGES).expect("guest memory is mapped");
            into.merge(first_word, words);
        };
        self.machine.fetch_dirty(merge).map_err(|error| VmError::new("fetch its dirty pages", error))
    }

    fn clear_dirty(&self, first_word: usize, words: &[u64]) -> Result<(), VmError> {
        let first = PageIndex(first_word as u64 * WORD_PAGES);
        self.machine.clear_dirty(first, words).map_err(|error| VmError::new("clear its dirty pages", error))
    }

    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        self.machine.set_migrating(false);
        self.machine.stop_dirty_log().map_err(|error| VmError::new("stop dirty tracking", error))
    }

    fn throttle(&self, percents: &[u8]) -> Result<(), VmError> {
        self.throttle.set(percents).map_err(|error| VmError::new("throttle its vCPUs", error))
    }

    fn vcpu_activity(&self) -> Vec<VcpuActivity> {
        let activity = self.machine.activity().into_iter();
        activity.map(|vmm::VcpuActivity { faults, cpu }| VcpuActivity { faults, cpu }).collect()
    }

    async fn pause_and_drain(&self) -> Result<PausedVm, VmError> {
        // Flush the volumes while the guest still runs, so that draining them during the downtime has little left to
        // do.
        let flushed = tokio::time::timeout(FLUSH_TIMEOUT, self.volumes.flush()).await;
        if let Ok(Err(error)) = flushed {
            tracing::debug!(%error, "can't flush a volume before the pause");
        }
        // Wait for hot-unplugs in progress, because the migration's target does not know the disks being removed.
        let bus = tokio::time::timeout(DRAIN_TIMEOUT, self.bus.lock()).await;
        let _bus = bus.map_err(|_| VmError::new("stop", "its devices are being changed"))?;
        let (machine, gate, is_over) = (self.machine.clone(), self.gate.clone(), self.is_over.clone());
        let stopping = tokio::task::spawn_blocking(move || Self::stop(&machine, &gate, &is_over));
        let (pause, stopped) = stopping.await.map_err(|error| VmError::new("stop", error))??;
        let draining = tokio::time::timeout(DRAIN_TIMEOUT, self.volumes.drain());
        let last_sequences = draining
            .await
            .map_err(|error| VmError::new("drain its volumes", error))?
            .map_err(|error| VmError::new("drain its volumes", error))?;
        Ok(PausedVm { last_sequences, pause, drain: stopped.elapsed() })
    }

    fn save_state(&self, version: WireVersion) -> Result<Vec<u8>, VmError> {
        let version = match version {
            WireVersion::V4 => StateVersion::V4,
            WireVersion::V5 | WireVersion::V6 => StateVersion::V5,
        };
        let state = self.machine.save().map_err(|error| VmError::new("save its state", error))?;
        state.encode(version).map_err(|error| VmError::new("encode its state", error))
    }

    fn resume(&self) -> Result<(), VmError> {
        {
            // Set `is_over` under the run gate's lock, so that a concurrent pause has either finished or will see the
            // flag.
            let _gate = lock(&self.gate);
            self.is_over.store(true, Ordering::SeqCst);
        }
        self.runtime.block_on(self.volumes.resume());
        // Clear the migrating flag before the devices restart, so that they notify the guest of requests that were
        // refused during the migration.
        self.machine.set_migrating(false);
        self.machine.undrain();
        lock(&self.gate).release(Hold::Outgoing).map_err(|error| VmError::new("resume its vCPUs", error))
    }
}
