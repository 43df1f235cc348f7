//! Cold boot, pause and resume by the operator, and handling of the guest's own exit.

use super::stop::cancel_outgoing;
use crate::engine::{self, BootSource, Engine, EngineConfig, EngineError, EngineExit, blocking};
use crate::frame::Run as _;
use crate::frame::fence::{SharedGate, lock};
use crate::frame::gate::{Hold, RunGate};
use crate::frame::stop::drain;
use crate::request::{Refusal, Reply};
use crate::vm::machine::with_gate;
use crate::vm::{Event, Process, Starting};
use crate::volumes::{DiskError, VolumeSet};
use proto::{GuestExit, ProcessPhase};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Reasons why the VM could not be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// A volume could not be activated.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The VM's execution engine failed to start, or the kernel image is unusable.
    #[error("{}", with_causes(.0))]
    Engine(#[from] EngineError),
}

/// Formats an error and its chain of causes on one line.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let more = error.to_string();
        // Skip a cause that the message already includes, since some errors print their own source.
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

impl Process {
    pub(crate) fn boot(&self) -> Result<Starting, Refusal> {
        let vm = self.vm("Start")?;
        let config = self.engine_config("Start")?;
        let cmdline = vm.spec.cmdline.clone();
        let source = match vm.spec.kernel.clone() {
            Some(kernel) => BootSource::Files { kernel, initrd: vm.spec.initrd.clone(), cmdline },
            None => {
                let disks = config.disks.iter().map(|disk| disk.backend.clone()).collect();
                BootSource::Disks { disks, cmdline }
            }
        };
        let (volumes, gate, generation) = (vm.volumes.clone(), vm.gate.clone(), vm.spec.generation);
        Ok(Box::pin(async move {
            boot(volumes, gate, config, (source, generation)).await.map_err(|error| error.to_string())
        }))
    }

    /// Returns the configuration from which the VM is built.
    pub(crate) fn engine_config(&self, action: &'static str) -> Result<EngineConfig, Refusal> {
        let failed = |error: io::Error| Refusal::Failed { action, cause: error.to_string() };
        // Duplicate the tap descriptors, so that building the VM can be retried after a failure.
        let taps = self.taps.iter().map(OwnedFd::try_clone).collect::<io::Result<_>>().map_err(failed)?;
        Ok(self.vm(action)?.engine_config(
            self.console.clone(),
            self.frame.events(),
            taps,
            self.keeper.clone(),
        ))
    }

    pub(crate) fn pause(&self, reply: Reply) {
        self.work_gate("Pause", reply, |gate| gate.hold(Hold::Operator));
    }

    pub(crate) fn resume(&self, reply: Reply) {
        self.work_gate("Resume", reply, |gate| gate.release(Hold::Operator));
    }

    /// Calls `work` on the run gate, which pauses and resumes the vCPUs, and sends the reply when it has finished.
    fn work_gate(
        &self,
        action: &'static str,
        reply: Reply,
        work: impl FnOnce(&mut RunGate<dyn Engine>) -> Result<(), EngineError> + Send + 'static,
    ) {
        let live = self.vm.as_ref().filter(|_| self.frame.phase() == ProcessPhase::Live);
        let Some(vm) = live else { return self.answer(reply, Err(self.wrong_state(action))) };
        let gate = vm.gate.clone();
        self.answer_after(reply, async move {
            let done = with_gate(&gate, work).await;
            done.map_err(|error| Refusal::Failed { action, cause: error.to_string() })
        });
    }

    /// Handles the guest's exit. Its last writes are drained before the daemon learns of the exit and removes the
    /// process.
    pub(crate) fn guest_ended(&mut self, exit: EngineExit) {
        tracing::info!(?exit, "the guest has exited");
        let Some(vm) = &self.vm else { return };
        let volumes = vm.volumes.clone();
        let outgoing = self.source_handle();
        self.spawn(async move {
            cancel_outgoing(outgoing).await;
            drain(&volumes).await;
            Event::GuestQuiesced(exit)
        });
    }

    /// Records that the guest has exited, once its outstanding disk writes are drained. May be called before the
    /// process has handled the completion of the VM's start or incoming migration.
    pub(crate) fn on_guest_quiesced(&mut self, exit: EngineExit) {
        let (exit, cause) = match exit {
            EngineExit::Poweroff => (GuestExit::Poweroff, String::new()),
            EngineExit::Reboot => (GuestExit::Reboot, String::new()),
            EngineExit::Crash { cause } => (GuestExit::Crash, cause),
        };
        if self.frame.guest_has_ended(exit, cause) && self.frame.is_stop_requested() {
            self.take_down();
        }
    }
}

/// Builds the VM and takes ownership of its volumes in parallel, then lets the vCPUs run. A kernel on a disk and the
/// firmware's state are read only once this process owns the volumes.
async fn boot(
    volumes: VolumeSet,
    gate: SharedGate<dyn Engine>,
    config: EngineConfig,
    (source, generation): (BootSource, [u8; 16]),
) -> Result<Arc<dyn Engine>, StartError> {
    let build = move || {
        let reads_volumes = config.qemu.is_some() || matches!(source, BootSource::Disks { .. });
        let engine = engine::create(config)?;
        if reads_volumes {
            return Ok((engine, Some(source)));
        }
        engine.boot(source, generation)?;
        Ok((engine, None))
    };
    let (_, (engine, from_disks)) =
        tokio::try_join!(async { volumes.recover().await.map_err(StartError::from) }, async {
            blocking("build the VM", build).await.map_err(StartError::from)
        },)?;
    if let Some(source) = from_disks {
        let engine = engine.clone();
        blocking("boot from the disk", move || engine.boot(source, generation)).await?;
    }
    let ours = engine.clone();
    let install = move || {
        let mut gate = lock(&gate);
        gate.install(ours)?;
        gate.release(Hold::Boot)
    };
    blocking("start the vCPUs", install).await?;
    Ok(engine)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confine::SandboxPaths;
    use crate::frame::clock::boot_time;
    use crate::request::{Request, VmRequest};
    use crate::vm::{StartupResources, TapInbox};
    use guest_io::ConsoleRing;
    use proto::v1;
    use std::path::Path;
    use std::sync::mpsc::channel;
    use std::time::Duration;
    use tokio::sync::{mpsc, oneshot};

    const PATIENCE: Duration = Duration::from_secs(20);

    /// Creates a VM process without disks, and forces it into the `Live` phase without starting a guest.
    fn live() -> Process {
        let views = SandboxPaths::jailed(Path::new("/vms/vm-7-e2"), Some(Path::new("/data/run")));
        let equipment = StartupResources {
            views,
            inbox: TapInbox::default(),
            taps: Vec::new(),
            kept: None,
            keeper: None,
        };
        let mut process = Process::new(ConsoleRing::default(), equipment);
        let config = v1::MachineConfig {
            vm_id: 7,
            epoch: 2,
            vcpus: 1,
            memory_bytes: 64 << 20,
            fence_exit_ms: 500,
            replica_socket: "/data/run/replica.sock".to_owned(),
            migration_ip: "127.0.0.1".to_owned(),
            ..v1::MachineConfig::default()
        };
        process.configure(config).unwrap();
        process.frame.enter(ProcessPhase::Starting);
        process.frame.enter(ProcessPhase::Live);
        process
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lease_is_extended_while_vcpus_take_their_time_to_stop() {
        let mut process = live();
        let gate = process.vm.as_ref().unwrap().gate.clone();
        let ((tell, told), (let_go, held)) = (channel(), channel::<()>());
        std::thread::spawn(move || {
            let _at_work = lock(&gate);
            tell.send(()).unwrap();
            // Hold the gate's lock until the test drops `let_go`; nothing is ever sent on this channel.
            let _ = held.recv();
        });
        told.recv_timeout(PATIENCE).unwrap();
        let (requests, inbox) = mpsc::channel(2);
        let (reply, paused) = oneshot::channel();
        assert!(requests.send(Request::Vm(VmRequest::Pause(reply))).await.is_ok());
        let (reply, extended) = oneshot::channel();
        let deadline_boottime_ns = boot_time().0 + 600_000_000_000;
        let request = v1::ExtendLeaseRequest { deadline_boottime_ns, ..Default::default() };
        assert!(requests.send(Request::ExtendLease(request, reply)).await.is_ok());
        let answers = async {
            let extended = tokio::time::timeout(PATIENCE, extended).await;
            drop(let_go);
            (extended, tokio::time::timeout(PATIENCE, paused).await)
        };
        let (extended, paused) = tokio::select! {
            () = process.run(inbox) => panic!("nobody has ended it"),
            answers = answers => answers,
        };
        assert!(extended.expect("the lease waits for the vCPUs").unwrap().is_ok());
        assert!(paused.unwrap().unwrap().is_ok());
    }
}
