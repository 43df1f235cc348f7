//! Orderly shutdown of a guest, through its agent and the ACPI power button.
//!
//! ```text
//!  ask the agent, press the power button repeatedly ──guest has ended─▶ drained ──▶ the process exits
//!        │ no listener, or timeout                       ▲
//!        └──────────── switched off ─────────────────────┘
//! ```

use crate::engine::{Engine, EngineError, blocking};
use crate::frame::Run as _;
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::Hold;
use crate::frame::stop::{QUIESCE_TIMEOUT, close, drain};
use crate::guest_agent::{Change, GuestAgent};
use crate::request::GuestShutdownTimeout;
use crate::vm::{Event, Process};
use crate::volumes::VolumeSet;
use futures::future::BoxFuture;
use migrate::SourceHandle;
use proto::ProcessPhase;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between presses of the power button. A press during boot is ignored, and a repeated press does not disturb
/// a guest that is shutting down.
const BUTTON_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between shutdown requests to an agent that refuses. A snapshot's file system freeze ends within this time.
const AGENT_INTERVAL: Duration = Duration::from_secs(5);

impl Process {
    /// Asks the guest to shut down, and returns whether the process has a guest at all. A `ShutdownFailed` event
    /// follows if the guest can't be reached or takes too long.
    pub(crate) fn press_power_button(&self, time: GuestShutdownTimeout) -> bool {
        let Some((engine, gate)) = self.guest() else { return false };
        let agent = self.agent();
        self.spawn(async move {
            let (listener, has_agent) = (engine.clone(), agent.is_some());
            let hears =
                blocking("wake the guest", move || wake_for_shutdown(&*listener, &gate, has_agent)).await;
            Event::ShutdownFailed(match hears {
                Ok(true) => {
                    tracing::info!(?time, "requesting a guest shutdown");
                    ask_guest(engine, agent, time).await;
                    format!("the guest did not shut itself down within {:?}", time.0)
                }
                Ok(false) => "the guest does not react to its power button, and has no agent".to_owned(),
                Err(error) => format!("the guest is paused and can't shut itself down: {error}"),
            })
        });
        true
    }

    /// Returns the VM's engine and run gate if the VM is live, i.e. has a guest that powering off could harm.
    fn guest(&self) -> Option<(Arc<dyn Engine>, SharedGate<dyn Engine>)> {
        let vm = self.vm.as_ref().filter(|_| self.frame.phase() == ProcessPhase::Live)?;
        Some((vm.engine.clone()?, vm.gate.clone()))
    }

    /// Returns the guest's agent if it is responding.
    fn agent(&self) -> Option<GuestAgent> {
        self.vm.as_ref()?.agent.clone().filter(GuestAgent::is_connected)
    }

    pub(crate) fn on_shutdown_failed(&mut self, why: String) {
        // If the guest has exited in the meantime, its volumes only need to be flushed.
        if !self.frame.phase().is_ending() && self.guest().is_some() {
            self.frame.record_power_cut(why);
            self.take_down();
        }
    }

    pub(crate) fn switch_off(&self) -> Option<BoxFuture<'static, ()>> {
        let vm = self.vm.as_ref()?;
        let (outgoing, saving) = (self.source_handle(), self.end_save());
        let (gate, engine, volumes) = (vm.gate.clone(), vm.engine.clone(), vm.volumes.clone());
        Some(Box::pin(async move {
            cancel_outgoing(outgoing).await;
            if let Some(ended) = saving
                && tokio::time::timeout(QUIESCE_TIMEOUT, ended).await.is_err()
            {
                tracing::warn!("timed out waiting for the suspend of a stopped VM to finish");
            }
            quiesce_vm(gate, engine, volumes).await;
        }))
    }
}

/// Returns whether the guest is running and can receive a shutdown request. First resumes an operator-paused guest that
/// handles the power button, so that it can flush its data before it stops.
fn wake_for_shutdown(
    engine: &dyn Engine,
    gate: &SharedGate<dyn Engine>,
    has_agent: bool,
) -> Result<bool, EngineError> {
    let mut gate = lock(gate);
    let has_button = engine.listens_to_power_button();
    if has_button && gate.holds().iter().eq([&Hold::Operator]) {
        gate.release(Hold::Operator)?;
    }
    // A guest that is paused only for lack of storage space counts as running: it gets the shutdown request once space
    // is available.
    let runs = gate.holds().iter().all(|hold| *hold == Hold::Space);
    Ok(runs && (has_button || has_agent))
}

/// Repeats the shutdown request, through the guest agent and the power button, until the timeout or until the guest's
/// exit ends the process. Either method suffices, and using both is harmless.
async fn ask_guest(
    engine: Arc<dyn Engine>,
    agent: Option<GuestAgent>,
    GuestShutdownTimeout(time): GuestShutdownTimeout,
) {
    let end = tokio::time::Instant::now() + time;
    let by_agent = async move {
        let Some(agent) = agent else { return };
        while let Err(error) = agent.change(Change::Shutdown).await {
            tracing::info!(%error, "the guest agent can't shut down the guest");
            let next = tokio::time::Instant::now() + AGENT_INTERVAL;
            if next >= end {
                return;
            }
            tokio::time::sleep_until(next).await;
        }
    };
    let by_button = async move {
        while tokio::time::Instant::now() < end {
            if let Err(error) = engine.press_power_button() {
                tracing::warn!(%error, "can't press the power button");
            }
            tokio::time::sleep_until(end.min(tokio::time::Instant::now() + BUTTON_INTERVAL)).await;
        }
    };
    tokio::join!(by_agent, by_button);
}

/// Cancels the outgoing migration, if any, of a VM that is ending.
pub(crate) async fn cancel_outgoing(outgoing: Option<SourceHandle>) {
    let Some(outgoing) = outgoing else { return };
    match tokio::time::timeout(QUIESCE_TIMEOUT, outgoing.cancel()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "can't cancel the migration of a stopped VM"),
        Err(_) => tracing::warn!("cancelling the migration of a stopped VM timed out"),
    }
}

/// Stops vCPUs, devices and volumes, in this order.
async fn quiesce_vm(gate: SharedGate<dyn Engine>, engine: Option<Arc<dyn Engine>>, volumes: VolumeSet) {
    let has_run = engine.is_some();
    volumes.lift_limits();
    let stop = move || {
        // Pause the vCPUs through the run gate. The hold also prevents a VM that is still starting from running.
        lock(&gate).hold(Hold::Shutdown)?;
        Ok(engine.is_none_or(|engine| engine.drain(Instant::now() + QUIESCE_TIMEOUT)))
    };
    match blocking("stop the VM", stop).await {
        Ok(true) => {}
        Ok(false) => tracing::warn!("draining the devices timed out; the process exits anyway"),
        Err(error) => tracing::warn!(%error, "can't stop the vCPUs; the process exits anyway"),
    }
    if has_run {
        drain(&volumes).await;
        close(&volumes).await;
    }
}
