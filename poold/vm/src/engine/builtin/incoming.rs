//! Implements [`TargetVm`] for a real VM, which starts paused with empty memory that the source fills.
//!
//! With post-copy, the VM runs before all pages have arrived: see [`guest_memory::demand`].

use super::{BuiltinEngine, arrival_log};
use crate::engine::incoming_memory::IncomingMemory;
use crate::engine::{Engine, EngineConfig, EngineError, follow_page_supply, install_held};
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use bytes::Bytes;
use migrate::{FaultSink, PageBitmap, PageSupply, TargetVm, VmError};
use proto::PageIndex;
use std::fs::File;
use std::ops::Range;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;
use vmm::{Machine, MachineState};

/// The VM on the target of a migration.
pub struct IncomingVm {
    machine: Arc<Machine>,
    engine: Weak<BuiltinEngine>,
    /// The runtime of the process, which outlives the migration's own.
    runtime: Handle,
    gate: SharedGate<dyn Engine>,
    memory: IncomingMemory,
}

impl IncomingVm {
    /// Builds the target VM of an incoming migration, with empty or retained memory, and installs it in the run gate
    /// with its vCPUs held. Returns the VM's engine and the handle that the migration uses. Blocks the calling thread.
    ///
    /// # Errors
    /// The machine can't be built.
    pub fn build(
        config: EngineConfig,
        memory_file: Option<File>,
        gate: SharedGate<dyn Engine>,
    ) -> Result<(Arc<dyn Engine>, Self), EngineError> {
        let engine = BuiltinEngine::new(config, memory_file)?;
        let machine = engine.machine.clone();
        let weak = Arc::downgrade(&engine);
        let engine: Arc<dyn Engine> = engine;
        log_writes(&machine);
        install_held(&gate, engine.clone(), Hold::Incoming)?;
        let memory = IncomingMemory::new(machine.memory().clone());
        Ok((engine, Self { machine, gate, engine: weak, runtime: Handle::current(), memory }))
    }
}

/// Starts dirty logging on the migration target, so that a return migration sends only the pages that the VM writes
/// here. Pages received from the source are not marked dirty. Logging starts before the downtime, because enabling it
/// is slow for a large VM. VMs with huge pages are skipped: logging would split their mappings into small pages, and
/// their memory is never retained for a return migration.
fn log_writes(machine: &Machine) {
    if machine.memory().pages().is_huge() {
        return;
    }
    match machine.start_clean_dirty_log() {
        Ok(()) => tracing::info!("dirty pages are tracked for a return migration"),
        Err(error) => {
            tracing::warn!(%error, "dirty pages are not tracked; a return migration will compare all memory");
        }
    }
}

/// Ends the logging of [`log_writes`] once a return migration has become unlikely.
async fn expire_log(engine: Weak<BuiltinEngine>) {
    let Some(resident) = engine.upgrade().map(|engine| engine.stats().resident) else { return };
    tokio::time::sleep(arrival_log::lifetime(resident)).await;
    let Some(engine) = engine.upgrade().filter(|engine| engine.machine.logs_dirty_pages()) else { return };
    tokio::task::spawn_blocking(move || {
        engine.arrival_log.expire(|| match engine.machine.stop_dirty_log() {
            Ok(()) => tracing::info!("dirty pages are no longer tracked for a return migration"),
            Err(error) => {
                tracing::warn!(%error, "can't stop dirty tracking; the VM is slower until it restarts")
            }
        });
    });
}

impl TargetVm for IncomingVm {
    fn page_count(&self) -> u64 {
        self.machine.memory().page_count()
    }

    fn prefault(&self, pages: Range<PageIndex>) {
        self.memory.prefault(pages);
    }

    fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        self.memory.write_pages(first, data)
    }

    fn write_pieces(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), VmError> {
        self.memory.write_pieces(first, pieces)
    }

    fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError> {
        self.memory.zero_pages(range)
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.memory.read_pages(first, out)
    }

    fn begin_on_demand(&self, missing: &PageBitmap, faults: FaultSink) -> Result<(), VmError> {
        self.memory.begin_on_demand(None, &missing.runs(0..missing.words().len()), faults)
    }

    fn place_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        self.memory.place_pages(first, data)
    }

    fn end_on_demand(&self) {
        self.memory.end_on_demand();
    }

    fn set_page_supply(&self, supply: PageSupply) -> Result<(), VmError> {
        follow_page_supply(&mut lock(&self.gate), supply)
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        self.runtime.spawn(expire_log(self.engine.clone()));
        let state = MachineState::decode(state).map_err(|error| VmError::new("read its state", error))?;
        self.machine.load(&state).map_err(|error| VmError::new("restore its state", error))
    }
}
