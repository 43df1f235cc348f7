//! The [`Workload`] trait, which VM processes and volume processes implement on top of the common framework.

use super::fence::Fence;
use super::gate::Hold;
use super::state::{Event, Frame};
use crate::request::{Content, GuestShutdownTimeout, Refusal, VmRequest};
use crate::volumes::VolumeSet;
use crate::volumes::attachment::Attachment;
use futures::future::BoxFuture;
use proto::{ProcessKey, v1};
use std::collections::BTreeSet;
use storage::owner::VolumeHandle;

/// Borrowed view of a configured VM or volume process: its key, configuration, volumes and fence.
pub struct Configured<'a> {
    /// The VM or volume that the process serves, and its current epoch.
    pub key: ProcessKey,
    /// The process's configuration, as received from the daemon.
    pub config: &'a v1::MachineConfig,
    pub volumes: &'a VolumeSet,
    pub fence: &'a Fence,
}

/// The workload of a `poold-vm` process: a VM, or a volume without a VM.
///
/// Only [`Run`](super::Run) calls these methods. They never wait for volumes, peers, devices or the guest: none is
/// `async`, and work that may wait is returned as a future or spawned as a task.
pub trait Workload: Sized {
    /// The result type of successfully starting the VM or volume.
    type Started: Send + 'static;
    /// The events that this workload handles, including the `Event`s common to all workloads.
    type Event: From<Event<Self::Started>> + Send + 'static;

    fn frame(&self) -> &Frame<Self::Event>;
    fn frame_mut(&mut self) -> &mut Frame<Self::Event>;

    /// Applies the workload's initial configuration, without starting the workload.
    ///
    /// # Errors
    /// A field is invalid, or the host lacks a required resource.
    fn configure_first(&mut self, config: v1::MachineConfig) -> Result<(), Refusal>;

    /// Returns the workload's process key, configuration, volumes and fence, or `None` until it has been configured.
    fn configured(&self) -> Option<Configured<'_>>;

    /// Adds the workload-specific fields to the status.
    fn describe(&self, status: &mut v1::MachineStatus);

    /// Returns the holds on the workload's gate, which keep it paused; `None` while another thread has the gate locked.
    fn holds(&self) -> Option<BTreeSet<Hold>>;

    /// Returns a future that starts the workload by activating its volumes and then starting the VM or service that
    /// uses them.
    ///
    /// # Errors
    /// The process refuses to begin the start.
    fn begin_start(&mut self) -> Result<BoxFuture<'static, Result<Self::Started, String>>, Refusal>;

    /// Hands the workload the output of the `begin_start` future. Called even if a stop was requested during the start.
    fn started(&mut self, started: Self::Started);

    /// Returns a future that passes updated replica sets and addresses to the process's volumes, or `None` if the
    /// process is not configured.
    fn update_volumes(&mut self, volumes: Vec<Attachment>) -> Option<BoxFuture<'static, ()>>;

    /// Returns a handle for operations that are ordered with the volume's writes. Id 0 selects the process's only
    /// volume.
    ///
    /// # Errors
    /// The volume does not belong to this process or is not open.
    fn open_volume(&self, volume: u64) -> Result<VolumeHandle, Refusal>;

    /// Returns read and write access to a volume that has no VM.
    ///
    /// # Errors
    /// This is not a volume process, or the volume is not being served.
    fn open_content(&self) -> Result<Content, Refusal>;

    /// Asks the guest to shut down, and returns whether there is a guest to ask. The guest's exit, or its failure to
    /// react, is reported as an event.
    fn request_guest_shutdown(&mut self, _time: GuestShutdownTimeout) -> bool {
        false
    }

    /// Returns a future that stops the guest or NBD export and completes the pending writes to its volumes. Returns
    /// `None` if there is nothing to wait for.
    fn quiesce(&mut self) -> Option<BoxFuture<'static, ()>>;

    /// Cleanup hook for workload resources that are not released automatically when the process exits.
    fn clean_up(&mut self) {}

    /// Lets the workload do housekeeping after each request or event that its process handles.
    fn follow_up(&mut self) {}

    /// Handles a request that applies only to VMs.
    fn vm_request(&mut self, request: VmRequest);

    fn event(&mut self, event: Self::Event);
}
