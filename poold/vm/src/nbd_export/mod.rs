//! The volume process: owns a volume that no VM uses, keeps its replicas in sync, and optionally serves it over NBD.
//!
//! ```text
//!   clients ⇄ [listener] ⇄ [I/O gate] ⇄ VolumeHandle     I/O gate ◀── run gate ◀── fence: closed when the lease expires
//! ```
//! It implements the same `Machine` service and phases ([`proto::process`]) as a VM process. Invariant: no client
//! request is answered without a lease.

mod client;
mod gated;
mod listener;
mod spec;

use crate::frame::fence::{self, Fence, SharedGate};
use crate::frame::gate::{Hold, RunGate};
use crate::frame::io_gate::IoGate;
use crate::frame::lease::LeaseGuard;
use crate::frame::stop::{QUIESCE_TIMEOUT, close, drain};
use crate::frame::{Configured, Event, Frame, Run as _, Workload};
use crate::request::{Content, Refusal, VmRequest};
use crate::volumes::VolumeSet;
use crate::volumes::attachment::Attachment;
use futures::future::BoxFuture;
use listener::{BoundSocket, Listener};
use proto::{ProcessKey, ProcessPhase, v1};
use spec::VolumeSpec;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use storage::owner::VolumeHandle;

/// The volume that this process serves, with its configuration, I/O gate and fence.
struct Service {
    config: v1::MachineConfig,
    spec: VolumeSpec,
    volumes: VolumeSet,
    io_gate: Arc<IoGate>,
    fence: Fence,
}

/// All state of a volume process, which serves a volume without running a VM.
pub struct VolumeProcess {
    frame: Frame<Event<Option<Listener>>>,
    directory: PathBuf,
    service: Option<Service>,
    listener: Option<Listener>,
}

impl VolumeProcess {
    /// Creates an unconfigured volume process with its own directory.
    pub fn new(directory: PathBuf) -> Self {
        Self { frame: Frame::default(), directory, service: None, listener: None }
    }

    fn served(&self, action: &'static str) -> Result<&Service, Refusal> {
        let service = self.service.as_ref().filter(|_| self.frame.phase() == ProcessPhase::Live);
        service.ok_or_else(|| self.wrong_state(action))
    }
}

impl Workload for VolumeProcess {
    type Started = Option<Listener>;
    type Event = Event<Option<Listener>>;

    fn frame(&self) -> &Frame<Self::Event> {
        &self.frame
    }

    fn frame_mut(&mut self) -> &mut Frame<Self::Event> {
        &mut self.frame
    }

    fn configure_first(&mut self, config: v1::MachineConfig) -> Result<(), Refusal> {
        let spec = VolumeSpec::from_message(&config)?;
        let io_gate = Arc::new(IoGate::default());
        let gate: SharedGate<IoGate> = Arc::new(Mutex::new(RunGate::new([Hold::Lease])));
        let failed = |cause: String| Refusal::Failed { action: "Configure", cause };
        let Ok(()) = fence::lock(&gate).install(io_gate.clone());
        let fence = Fence::spawn(LeaseGuard::new(spec.fence_exit_ns), gate);
        let fence = fence.map_err(|error| failed(error.to_string()))?;
        io_gate.set_lease_deadline(fence.deadline());
        let volumes = VolumeSet::open_single(&spec.volume, spec.replica_socket.clone());
        self.service = Some(Service { config, spec, volumes, io_gate, fence });
        Ok(())
    }

    fn configured(&self) -> Option<Configured<'_>> {
        let service = self.service.as_ref()?;
        let key = ProcessKey::volume(service.spec.volume.volume, service.spec.volume.epoch);
        Some(Configured { key, config: &service.config, volumes: &service.volumes, fence: &service.fence })
    }

    fn describe(&self, status: &mut v1::MachineStatus) {
        status.volume_id = self.service.as_ref().map_or(0, |service| service.spec.volume.volume.0);
        status.nbd = self.listener.as_ref().map(|listener| v1::NbdStatus {
            uri: listener.uri().to_owned(),
            connections: listener.connections(),
            refused: listener.refused(),
        });
    }

    /// Returns no holds: a volume process is paused only by the expiry of its lease.
    fn holds(&self) -> Option<BTreeSet<Hold>> {
        Some(BTreeSet::new())
    }

    fn begin_start(&mut self) -> Result<BoxFuture<'static, Result<Option<Listener>, String>>, Refusal> {
        let service = self.service.as_ref().ok_or_else(|| self.wrong_state("Start"))?;
        let listen = service.spec.nbd_listen.clone();
        let reserved = service.spec.reserved_folders.clone();
        let name = service.spec.volume.name.clone();
        let (volumes, io_gate) = (service.volumes.clone(), service.io_gate.clone());
        let directory = self.directory.clone();
        Ok(Box::pin(async move {
            // Bind the address first: a bad address fails immediately, whereas activating the volume uses up an epoch.
            let bound = match listen {
                Some(listen) => {
                    listener::check_address(&listen, &reserved)?;
                    Some(listener::bind(&listen, &directory).await?)
                }
                None => None,
            };
            volumes.recover().await.map_err(|error| error.to_string())?;
            let serve = |bound: BoundSocket| bound.serve(name, gated::guarded(&volumes, io_gate));
            Ok(bound.map(|bound| volumes.on_first_runtime(|| serve(bound))))
        }))
    }

    fn started(&mut self, listener: Option<Listener>) {
        if self.frame.phase() == ProcessPhase::Starting {
            tracing::info!(uri = listener.as_ref().map(Listener::uri), "serves");
            self.listener = listener;
        }
    }

    fn update_volumes(&mut self, volumes: Vec<Attachment>) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(self.service.as_mut()?.volumes.update(volumes)))
    }

    fn open_volume(&self, volume: u64) -> Result<VolumeHandle, Refusal> {
        self.served("VolumeOperate")?.volumes.find(volume)
    }

    fn open_content(&self) -> Result<Content, Refusal> {
        let service = self.served("VolumeRead and VolumeWrite")?;
        Ok(Content(gated::guarded(&service.volumes, service.io_gate.clone())))
    }

    /// Drains and closes the volume before the process stops. Returns `None` if the volume is not being served.
    fn quiesce(&mut self) -> Option<BoxFuture<'static, ()>> {
        let volumes = self.served("Stop").ok()?.volumes.clone();
        let listener = self.listener.take();
        volumes.lift_limits();
        Some(Box::pin(async move {
            if let Some(listener) = listener {
                listener.finish(QUIESCE_TIMEOUT).await;
            }
            drain(&volumes).await;
            close(&volumes).await;
        }))
    }

    /// Closes the volume process's listener, which removes its socket file.
    fn clean_up(&mut self) {
        self.listener = None;
    }

    fn vm_request(&mut self, request: VmRequest) {
        request.refuse(Refusal::NotForVolumes);
    }

    fn event(&mut self, event: Self::Event) {
        self.handle_common_event(event);
    }
}
