//! The boundary between the drivers, which run the commit protocol, and the ways to copy a VM.

use super::{
    LinkEvents,
    cpu::CpuMeter,
    fault_waits::FaultWaits,
    source_link::{self, Dial},
    target_link::Inlet,
};
use crate::{
    machine::VmError,
    source::{SourceCommand, SourceEvent},
    target::{TargetCommand, TargetEvent, TargetFailure},
    wire::Kept,
};
use quinn::Connection;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
};
use tokio::sync::{mpsc, oneshot};

/// Sends a VM's memory and state. No method blocks; results go to the [`SourceContext`].
pub(super) trait SourceCopier: Send + 'static {
    /// Opens the streams for memory on `link` and on a connection for each of `dials`, and reports to `events`.
    fn open_bulk(
        &mut self,
        link: &source_link::Link,
        dials: Vec<Dial>,
        kept: Kept,
        events: LinkEvents<SourceEvent>,
    );

    /// Carries out a command that concerns the VM.
    fn execute(&mut self, command: SourceCommand, connection: Option<&Connection>);

    /// See [`crate::SourceVm::needs_stream`].
    fn needs_stream(&self) -> bool {
        false
    }

    /// Answers with the index of the memory that was sent, or drops `answer` if there is none.
    fn take_index(&self, _answer: oneshot::Sender<Option<Vec<u8>>>) {}
}

/// A [`SourceCopier`]'s channels to its driver.
#[derive(Clone)]
pub(super) struct SourceContext {
    pub(super) shared: Arc<Shared>,
    pub(super) meter: Arc<CpuMeter>,
    pub(super) events: LinkEvents<SourceEvent>,
    pub(super) results: mpsc::Sender<JobResult>,
}

/// Result of a job of the source's worker thread.
pub(super) enum JobResult {
    Event(SourceEvent),
    /// The saved vCPU and device state.
    State(Vec<u8>),
}

/// State shared between the driver and the running worker thread.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Cancellation flag; sending and hashing pages stop as soon as it is set.
    pub(super) is_cancelled: AtomicBool,
    pub(super) pages_remaining: AtomicU64,
}

/// Receives a VM's memory and state. No method blocks.
pub(super) trait TargetCopier: Send + 'static {
    /// Returns the queues to which connections deliver memory.
    fn inlet(&self) -> Inlet;

    /// Prepares for the stream that follows an attempt with pages. The channel closes once no more pages are applied.
    fn start_again(&mut self) -> oneshot::Receiver<()>;

    /// Carries out a command that concerns the VM.
    fn execute(&mut self, command: TargetCommand, connection: Option<&Connection>);
}

/// A [`TargetCopier`]'s channels to its driver.
#[derive(Clone)]
pub(super) struct TargetContext {
    pub(super) meter: Arc<CpuMeter>,
    pub(super) waits: Arc<FaultWaits>,
    pub(super) events: LinkEvents<TargetEvent>,
}

impl TargetContext {
    /// Restores the VM state by calling `load` on a blocking thread, and reports the result.
    pub(super) fn load_state(&self, load: impl FnOnce() -> Result<(), VmError> + Send + 'static) {
        let events = self.events.clone();
        tokio::task::spawn_blocking(move || {
            let event = match load() {
                Ok(()) => TargetEvent::StateLoaded,
                Err(error) => TargetEvent::Failed(TargetFailure::State { error: error.to_string() }),
            };
            let _ = events.blocking_send(event);
        });
    }
}
