//! Implements [`SourceVm`] for a real VM.

use super::BuiltinEngine;
use crate::engine::Engine;
use crate::engine::departure::{Departure, Mobility, drain_devices};
use crate::engine::suspend::save::Saver;
use crate::engine::throttle::{Throttle, ThrottleVcpus};
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use crate::volumes::VolumeSet;
use migrate::bitmap::WORD_PAGES;
use migrate::{
    Identity, PageBitmap, PauseMode, PausedVm, SourceConfig, SourceHandle, SourceTask, SourceVm, SpawnError,
    TrackedSince, VcpuActivity, VmError,
};
use proto::{CpuFeatures, MemoryPages, PageIndex};
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use vmm::Machine;

/// Interval between interrupts during the pause. A large request may submit its next part just after one.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(1);

impl ThrottleVcpus for Machine {
    fn rest(&self, vcpu: usize, until: Instant) {
        self.throttle_vcpu(vcpu, until);
    }
}

/// The source VM as seen by one migration attempt.
pub struct OutgoingVm {
    machine: Arc<Machine>,
    arrival_log: Arc<super::arrival_log::ArrivalLog>,
    departure: Departure,
    throttle: Throttle<Machine>,
    /// Set once the VM has been resumed after an abort, so that a pause still in progress does not stop it again.
    is_over: Arc<AtomicBool>,
}

impl OutgoingVm {
    fn new(engine: &BuiltinEngine, departure: Departure) -> Self {
        let machine = engine.machine.clone();
        let throttle = Throttle::new(machine.clone());
        Self {
            machine,
            departure,
            arrival_log: engine.arrival_log.clone(),
            throttle,
            is_over: Arc::default(),
        }
    }

    /// Stops the vCPUs and drains the devices. Returns how long the vCPUs took to stop and when they stopped.
    fn stop(
        machine: &Machine,
        gate: &SharedGate<dyn Engine>,
        is_over: &AtomicBool,
        to_interrupt: Option<&VolumeSet>,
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
        drain_devices(|deadline| {
            while let Some(volumes) = to_interrupt.filter(|_| Instant::now() < deadline) {
                volumes.interrupt_requests();
                if machine.drain(Instant::now() + INTERRUPT_INTERVAL) {
                    return true;
                }
            }
            machine.drain(deadline)
        })?;
        Ok((stopped - begun, stopped))
    }
}

impl Mobility for BuiltinEngine {
    fn migrate(
        self: Arc<Self>,
        departure: Departure,
        identity: Identity,
        config: SourceConfig,
    ) -> Result<SourceHandle, SpawnError> {
        SourceTask::spawn(identity, config, Arc::new(OutgoingVm::new(&self, departure)))
    }

    fn saver(self: Arc<Self>, departure: Departure) -> Arc<dyn Saver> {
        Arc::new(OutgoingVm::new(&self, departure))
    }

    fn missing_cpu_features(&self, features: &CpuFeatures) -> Vec<String> {
        self.machine.missing_cpu_features(features)
    }

    fn post_copy_obstacle(&self) -> Option<&'static str> {
        self.machine
            .memory()
            .pages()
            .is_huge()
            .then_some("post-copy is not supported for memory in huge pages")
    }

    /// Huge pages are not retained: they can't be reclaimed for other uses, and the pool has already reassigned them.
    fn retainable_memory(&self) -> Option<&File> {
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

    fn first_resident(&self, range: Range<PageIndex>) -> Result<Option<PageIndex>, VmError> {
        self.machine.memory().first_resident(range).map_err(|error| VmError::new("examine its memory", error))
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.machine.memory().read_pages(first, out).map_err(|error| VmError::new("read its memory", error))
    }

    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        self.arrival_log.claim();
        let since = match self.departure.arrived_by.filter(|_| self.machine.logs_dirty_pages()) {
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

    async fn pause_and_drain(&self, mode: PauseMode) -> Result<PausedVm, VmError> {
        if mode == PauseMode::Drain {
            self.departure.flush().await;
        }
        let _bus = self.departure.lock_bus().await?;
        let (machine, gate, is_over) =
            (self.machine.clone(), self.departure.gate.clone(), self.is_over.clone());
        let to_interrupt = (mode == PauseMode::Handover).then(|| self.departure.volumes.clone());
        let stopping =
            tokio::task::spawn_blocking(move || Self::stop(&machine, &gate, &is_over, to_interrupt.as_ref()));
        let (pause, stopped) = stopping.await.map_err(|error| VmError::new("stop", error))??;
        let last_sequences = self.departure.drain_volumes(mode).await?;
        Ok(PausedVm { last_sequences, pause, drain: stopped.elapsed() })
    }

    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        let state = self.machine.save().map_err(|error| VmError::new("save its state", error))?;
        state.encode().map_err(|error| VmError::new("encode its state", error))
    }

    fn resume(&self) -> Result<(), VmError> {
        {
            // Set `is_over` under the run gate's lock, so that a concurrent pause has either finished or will see the
            // flag.
            let _gate = lock(&self.departure.gate);
            self.is_over.store(true, Ordering::SeqCst);
        }
        self.departure.resume_volumes();
        // Clear the migrating flag before the devices restart, so that they notify the guest of requests that were
        // refused during the migration.
        self.machine.set_migrating(false);
        self.machine.undrain();
        lock(&self.departure.gate)
            .release(Hold::Outgoing)
            .map_err(|error| VmError::new("resume its vCPUs", error))
    }
}
