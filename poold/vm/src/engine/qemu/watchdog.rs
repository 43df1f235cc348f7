//! Follows QEMU's events, forwards the lease to the keeper, and reports the end of the guest or of a process.

use super::QemuEngine;
use super::error::QemuError;
use super::keeper::Request;
use super::os::{lock, spawn};
use super::run::INTERRUPTED;
use crate::engine::{Engine as _, EngineExit};
use crate::frame::stop::QUIESCE_TIMEOUT;
use qemu::command_line::AGENT_PORT_ID;
use qemu::qmp::commands::{QueryStatus, Quit};
use qemu::qmp::{Event, QmpError, REPLY_TIMEOUT};
use qemu::reboot::RebootState;
use std::convert::Infallible;
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Interval at which the keeper gets the lease's deadline. Leases are renewed seconds before they end.
const TICK: Duration = Duration::from_millis(200);
/// Number of ticks between two status queries.
const QUERY_TICKS: u32 = 10;
/// Time for a dying program's last output and exit status to arrive.
const EXIT_DELAY: Duration = Duration::from_millis(100);

impl QemuEngine {
    pub(super) fn supervise(&self, events: Receiver<Event>) -> Result<(), QemuError> {
        self.is_supervised.store(true, Ordering::SeqCst);
        let engine = self.shared();
        spawn("qemu-events", move || events.iter().for_each(|event| engine.handle_event(&event)))?;
        let engine = self.shared();
        spawn("qemu-watchdog", move || {
            let Err(error) = engine.watch();
            engine.crash(&error);
        })
    }

    fn handle_event(&self, Event { name, data, .. }: &Event) {
        match name.as_str() {
            "SHUTDOWN" if data["reason"] == "guest-shutdown" => self.end(EngineExit::Poweroff),
            "SHUTDOWN" if data["reason"] == "guest-reset" => self.end(EngineExit::Reboot),
            "SHUTDOWN" => self.crash(&"QEMU has shut the machine down"),
            "STOP" => self.continue_after_interrupt(),
            "DEVICE_DELETED" => self.on_device_deleted(data["device"].as_str().unwrap_or_default()),
            "VSERPORT_CHANGE" if data["id"] == AGENT_PORT_ID => self.agent.set_open(data["open"] == true),
            "MEMORY_DEVICE_SIZE_CHANGE" => {
                self.plugged_memory.store(data["size"].as_u64().unwrap_or(0), Ordering::SeqCst)
            }
            _ => {}
        }
    }

    /// Runs until a process has exited or QEMU hangs.
    fn watch(&self) -> Result<Infallible, QemuError> {
        loop {
            (0..QUERY_TICKS).try_for_each(|_| self.tick())?;
            // Silence is counted in ticks, so that it excludes the time for which this process was stopped.
            let (mut query, mut silence) = (self.qmp.send(&QueryStatus {}), Duration::ZERO);
            let reply = loop {
                self.tick()?;
                query = query.or_else(|_| self.qmp.send(&QueryStatus {}));
                let is_excused = !self.io.gate.is_open() || self.may_be_blocked();
                silence = if is_excused { Duration::ZERO } else { silence + TICK };
                match query.as_ref().map_err(QmpError::clone).and_then(|query| query.wait(Duration::ZERO)) {
                    Err(QmpError::Timeout { .. }) if silence < REPLY_TIMEOUT => {}
                    reply => break reply?,
                }
            };
            if reply.status == INTERRUPTED {
                self.continue_after_interrupt();
            }
            if reply.status == "internal-error" {
                return Err(QemuError::Internal);
            }
        }
    }

    fn tick(&self) -> Result<(), QemuError> {
        sleep(TICK);
        self.update_keeper()?;
        self.end_viewer_wait(|deadline| *deadline <= Instant::now())?;
        self.qmp.closed().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Describes a failure, by the exit of a process if there is one, and with the programs' last output. Blocks.
    pub(super) fn explain(&self, error: &dyn Display) -> String {
        sleep(EXIT_DELAY);
        let cause = self.update_keeper().err().map_or_else(|| error.to_string(), |exit| exit.to_string());
        let output = self.keeper.last_output();
        if output.is_empty() { cause } else { format!("{cause}; last output: {output}") }
    }

    pub(super) fn crash(&self, error: &dyn Display) {
        self.end(EngineExit::Crash { cause: self.explain(error) });
    }

    /// Kills QEMU and swtpm without reporting an exit of the guest.
    pub(super) fn kill(&self) {
        *lock(&self.on_exit) = None;
        if self.keeper.call(&Request::Kill).is_err() {
            // The keeper hangs, or it has exited and QEMU has died with it.
            let _ = self.qmp.send(&Quit {});
        }
    }

    /// Reports the first exit, after the guest's last output and variables are safe.
    fn end(&self, exit: EngineExit) {
        let Some(on_exit) = lock(&self.on_exit).take() else { return };
        if !matches!(exit, EngineExit::Crash { .. }) {
            // QEMU answers after it has finished the guest's disk requests. A failure is like a power cut.
            let _ = self.qmp.send(&QueryStatus {}).and_then(|query| query.wait(QUIESCE_TIMEOUT));
        }
        if matches!(exit, EngineExit::Reboot) {
            let state = RebootState::read(&self.qmp, self.config.machine.timezone.clone(), self.config.tpm);
            *lock(&self.reboot_state) = Some(state);
        }
        self.kill();
        self.serial.flush();
        if !self.drain(Instant::now() + QUIESCE_TIMEOUT) {
            tracing::warn!("can't complete the last writes of the guest");
        }
        on_exit(exit);
    }
}
