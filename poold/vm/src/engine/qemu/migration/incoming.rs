//! The QEMU that loads a stream.

use super::monitor::{Monitor, StreamError};
use crate::engine::qemu::error::{QemuError, failed};
use crate::engine::qemu::os::{lock, socket_pair, spawn_relay};
use crate::engine::qemu::{OnExit, QemuConfig, QemuEngine};
use crate::engine::{Engine, EngineConfig, EngineError, install_held};
use crate::frame::fence::SharedGate;
use crate::frame::gate::Hold;
use migrate::VmError;
use migrate::stream::StreamTarget;
use qemu::qmp::REPLY_TIMEOUT;
use qemu::qmp::migration::{MigrateIncoming, Phase};
use qemu::ram_records::{HEAD_BYTES_MAX, Head};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

/// The target of one migration or resume.
pub struct IncomingStream {
    pub(super) engine: Arc<QemuEngine>,
    launching: Mutex<()>,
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
        retained: Option<File>,
        gate: &SharedGate<dyn Engine>,
        reason: Hold,
    ) -> Result<(Arc<dyn Engine>, Arc<Self>), EngineError> {
        let engine = QemuEngine::new(config, qemu, retained)?;
        let on_exit = Mutex::new(lock(&engine.on_exit).take());
        install_held(gate, engine.clone(), reason)?;
        Ok((
            engine.clone(),
            Arc::new(Self { engine, launching: Mutex::default(), monitor: OnceLock::new(), on_exit }),
        ))
    }

    pub fn machine_type(&self) -> &str {
        &self.engine.config.machine.machine_type
    }

    /// Starts QEMU, gives it the `head` of a stream, and returns the socket for the rest. A second call is for a second attempt,
    /// whose plain stream continues the first.
    pub(super) fn launch_with(&self, layout: &[u8], head: &[u8]) -> Result<UnixStream, VmError> {
        let _launching = lock(&self.launching);
        if let Some(monitor) = self.monitor.get() {
            return skip_head(&monitor.socket).map_err(|error| VmError::new("start", error));
        }
        let _process = self.engine.runtime.enter();
        self.engine.launch_incoming(layout).map_err(|error| VmError::new("start", error))?;
        let mut socket = self.open().map_err(|error| self.failed(&error))?;
        let written = socket.set_write_timeout(Some(REPLY_TIMEOUT)).and_then(|()| socket.write_all(head));
        written.map(|()| socket).map_err(|error| self.failed(&error))
    }

    fn open(&self) -> Result<UnixStream, StreamError> {
        let (monitor, uri) = Monitor::open(&self.engine.qmp, Vec::new())?;
        self.engine.qmp.execute(&MigrateIncoming { uri })?;
        Ok(self.monitor.get_or_init(|| monitor).socket.try_clone()?)
    }

    pub(super) fn await_load(&self) -> Result<(), VmError> {
        let (monitor, begun) = (self.monitor.get().expect("QEMU was launched"), Instant::now());
        let loaded =
            monitor.wait_for(&self.engine.qmp, Phase::Completed, &|| begun.elapsed() > REPLY_TIMEOUT);
        loaded.map_err(|error| self.failed(&error))?;
        *lock(&self.engine.on_exit) = lock(&self.on_exit).take();
        // The watchdog could not report a process that has exited just now.
        self.engine.update_keeper().map_err(|error| self.failed(&error))
    }

    pub(super) fn failed(&self, error: &dyn std::fmt::Display) -> VmError {
        VmError::new("load its state", self.engine.explain(error))
    }
}

/// Returns a socket whose bytes go to `qemu`, except for the head of the stream. The same source has written that before.
fn skip_head(qemu: &UnixStream) -> Result<UnixStream, QemuError> {
    let ((mut input, socket), mut qemu) =
        (socket_pair()?, qemu.try_clone().map_err(failed("pass on the stream"))?);
    spawn_relay("qemu-stream", move || {
        let (mut buffer, mut filled, mut has_head) = (vec![0; HEAD_BYTES_MAX], 0, false);
        while let count @ 1.. = input.read(&mut buffer[filled..])? {
            filled += count;
            let mut rest = &buffer[..filled];
            has_head = has_head || Head::read(&mut rest).map_err(io::Error::other)?.is_some();
            if has_head {
                qemu.write_all(rest)?;
                filled = 0;
            }
        }
        qemu.shutdown(Shutdown::Write)
    })?;
    Ok(socket.into())
}

impl StreamTarget for IncomingStream {
    fn page_count(&self) -> u64 {
        self.engine.page_count
    }

    fn launch(&self, layout: &[u8]) -> Result<UnixStream, VmError> {
        self.launch_with(layout, &[])
    }

    fn wait_loaded(&self) -> Result<(), VmError> {
        self.await_load().inspect(|()| self.engine.trim_gradually())
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        self.engine.load_host_state(state).map_err(|error| VmError::new("restore its state", error))
    }
}
