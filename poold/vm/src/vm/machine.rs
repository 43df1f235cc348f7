//! The VM of a configured VM process, and helpers that build it and pause or resume it through its run gate.

use super::Event;
use super::spec::{LeaseNeed, MachineSpec};
use super::superseded;
use crate::container::Container;
use crate::engine::qemu::{Keeper, QemuConfig};
use crate::engine::{Engine, EngineConfig, EngineError, blocking};
use crate::frame::fence::{Fence, SharedGate, holds_of, lock};
use crate::frame::gate::{Hold, RunGate};
use crate::guest_agent::{GuestAgent, Limits};
use crate::request::Refusal;
use crate::volumes::VolumeSet;
use crate::volumes::attachment::Attachment;
use guest_io::ConsoleRing;
use migrate::{Identity, IdentityError};
use proto::{Epoch, v1};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;

/// Reasons why the VM can't be configured.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigureError {
    /// The migration certificate could not be generated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The fence thread could not be started.
    #[error("the fence thread can't be started")]
    Fence(#[from] io::Error),
}

/// A configured VM with its volumes, the run gate that pauses its vCPUs, and the fence thread that enforces its lease.
pub(super) struct Vm {
    /// The VM's configuration message, exactly as received from the daemon.
    pub(super) config: v1::MachineConfig,
    pub(super) spec: MachineSpec,
    /// Epoch of the VM's placement. It increases when an incoming migration is committed.
    pub(super) epoch: Epoch,
    pub(super) volumes: VolumeSet,
    pub(super) gate: SharedGate<dyn Engine>,
    pub(super) fence: Fence,
    pub(super) identity: Identity,
    /// The VMM engine of the running or paused VM; `None` until it has been built.
    pub(super) engine: Option<Arc<dyn Engine>>,
    /// The guest agent client; `None` if the guest booted without an agent port.
    pub(super) agent: Option<GuestAgent>,
    /// The client of a container's agent.
    pub(super) container: Option<Arc<Container>>,
    /// The lines for a container's `/etc/hosts`, once the daemon has sent them.
    pub(super) hosts: tokio::sync::watch::Sender<Option<String>>,
    /// The addresses in the last network policy.
    pub(super) peers: Mutex<super::spec::nics::Peers>,
}

impl Vm {
    /// Opens the volumes without activating them and starts the fence thread. Nothing runs yet.
    pub(super) fn new(
        config: v1::MachineConfig,
        spec: MachineSpec,
        identity: Identity,
    ) -> Result<Self, ConfigureError> {
        let mut holds = vec![Hold::Boot];
        if spec.lease != LeaseNeed::Exempt {
            holds.push(Hold::Lease);
        }
        let gate = Arc::new(Mutex::new(RunGate::new(holds)));
        let fence = Fence::spawn(spec.lease.guard(), gate.clone())?;
        let volumes = VolumeSet::open(&spec.volumes(), spec.replica_socket.clone(), spec.vcpus);
        tokio::spawn(superseded::watch(volumes.clone(), gate.clone()));
        Ok(Self {
            config,
            epoch: spec.epoch,
            spec,
            volumes,
            gate,
            fence,
            identity,
            engine: None,
            agent: None,
            container: None,
            hosts: Default::default(),
            peers: Mutex::default(),
        })
    }

    /// Stores the built VM and starts the client for its guest agent.
    pub(super) fn set_engine(&mut self, engine: Arc<dyn Engine>, console: &ConsoleRing) {
        let gate = Arc::downgrade(&self.gate);
        let runs = move || {
            let holds = gate.upgrade().and_then(|gate| holds_of(&gate));
            holds.is_some_and(|holds| holds.is_empty())
        };
        let container_port = engine.agent_port().filter(|_| self.config.container.is_some());
        self.container = container_port.map(|port| Container::spawn(port, console.clone()));
        if let Some(container) = &self.container {
            container.follow_host(self.hosts.subscribe());
        }
        self.agent = engine.agent_port().map(|port| match &self.container {
            Some(container) => GuestAgent::spawn(container.link.clone(), Box::new(runs), Limits::default()),
            None => GuestAgent::spawn(
                port,
                Box::new(runs),
                Limits::of(self.spec.pc.as_ref().map(|pc| pc.machine.os)),
            ),
        });
        self.engine = Some(engine);
    }

    /// Returns the configuration from which another thread builds the VM. The guest's exit is reported to `events`. Must be
    /// called within the async runtime.
    pub(super) fn engine_config(
        &self,
        console: ConsoleRing,
        events: mpsc::Sender<Event>,
        taps: Vec<OwnedFd>,
        keeper: Option<Arc<Keeper>>,
    ) -> EngineConfig {
        let backend = |disk: &Attachment| self.volumes.only(disk.volume).backends().pop();
        let firmware_volume = self.spec.firmware_volume.as_ref().and_then(backend).map(|disk| disk.backend);
        EngineConfig {
            qemu: self.spec.pc.clone().zip(keeper).map(|(pc, keeper)| QemuConfig {
                pc,
                keeper,
                firmware_volume,
            }),
            version: self.spec.version,
            bus: self.spec.bus.clone(),
            vcpus: self.spec.vcpus,
            memory: self.spec.memory,
            memory_max: self.spec.memory_max,
            pages: self.spec.pages,
            cpu: self.spec.cpu,
            disks: self.spec.disks.iter().filter_map(backend).collect(),
            seed: self.spec.seed.clone(),
            nics: self.spec.nics.iter().cloned().zip(taps).collect(),
            console,
            lease_deadline_ns: self.fence.deadline(),
            // Ignore a failed send: the event queue closes only when the process ends.
            on_exit: Box::new(move |exit| drop(events.blocking_send(Event::GuestEnded(exit)))),
        }
    }
}

/// Validates and converts volume attachments.
pub(super) fn attachments(messages: &[v1::VolumeAttachment]) -> Result<Vec<Attachment>, Refusal> {
    messages.iter().map(Attachment::from_message).collect()
}

/// Runs `work` on the locked run gate in a blocking thread, because stopping a vCPU can take a while.
pub(super) async fn with_gate(
    gate: &SharedGate<dyn Engine>,
    work: impl FnOnce(&mut RunGate<dyn Engine>) -> Result<(), EngineError> + Send + 'static,
) -> Result<(), EngineError> {
    let gate = gate.clone();
    blocking("update the run gate", move || work(&mut lock(&gate))).await
}
