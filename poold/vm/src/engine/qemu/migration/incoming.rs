//! The QEMU that loads a stream.

use super::monitor::{Monitor, StreamError};
use crate::engine::qemu::os::lock;
use crate::engine::qemu::{OnExit, QemuConfig, QemuEngine};
use crate::engine::{Engine, EngineConfig, EngineError, install_held};
use crate::frame::fence::SharedGate;
use crate::frame::gate::Hold;
use migrate::VmError;
use migrate::stream::StreamTarget;
use qemu::qmp::REPLY_TIMEOUT;
use qemu::qmp::migration::{MigrateIncoming, Phase};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

/// The target of one migration or resume.
pub struct IncomingStream {
    engine: Arc<QemuEngine>,
    monitor: OnceLock<Monitor>,
    /// Withheld from the engine until the stream is loaded. QEMU exits if that fails, which is no crash of the guest.
    on_exit: Mutex<Option<OnExit>>,
}

impl IncomingStream {
    /// Builds the engine and installs it in the run gate, paused for `reason`. QEMU starts once the layout is known.
    ///
    /// # Errors
    /// The engine can't be built.
    pub fn build(
        config: EngineConfig,
        qemu: QemuConfig,
        gate: &SharedGate<dyn Engine>,
        reason: Hold,
    ) -> Result<(Arc<dyn Engine>, Arc<Self>), EngineError> {
        let engine = QemuEngine::new(config, qemu)?;
        let on_exit = Mutex::new(lock(&engine.on_exit).take());
        install_held(gate, engine.clone(), reason)?;
        Ok((engine.clone(), Arc::new(Self { engine, monitor: OnceLock::new(), on_exit })))
    }

    pub fn machine_type(&self) -> &str {
        &self.engine.config.machine.machine_type
    }

    fn open(&self) -> Result<UnixStream, StreamError> {
        let (monitor, uri) = Monitor::open(&self.engine.qmp, Vec::new())?;
        self.engine.qmp.execute(&MigrateIncoming { uri })?;
        Ok(self.monitor.get_or_init(|| monitor).socket.try_clone()?)
    }

    fn failed(&self, error: &dyn std::fmt::Display) -> VmError {
        VmError::new("load its state", self.engine.explain(error))
    }
}

impl StreamTarget for IncomingStream {
    fn page_count(&self) -> u64 {
        self.engine.page_count
    }

    fn launch(&self, layout: &[u8]) -> Result<UnixStream, VmError> {
        let _process = self.engine.runtime.enter();
        self.engine.launch_incoming(layout).map_err(|error| VmError::new("start", error))?;
        self.open().map_err(|error| self.failed(&error))
    }

    fn wait_loaded(&self) -> Result<(), VmError> {
        let (monitor, begun) = (self.monitor.get().expect("QEMU was launched"), Instant::now());
        let loaded =
            monitor.wait_for(&self.engine.qmp, Phase::Completed, &|| begun.elapsed() > REPLY_TIMEOUT);
        loaded.map_err(|error| self.failed(&error))?;
        *lock(&self.engine.on_exit) = lock(&self.on_exit).take();
        // The watchdog could not report a process that has exited just now.
        self.engine.update_keeper().map_err(|error| self.failed(&error))
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        self.engine.load_host_state(state).map_err(|error| VmError::new("restore its state", error))
    }
}
