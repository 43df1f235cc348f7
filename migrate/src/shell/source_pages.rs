//! Sends a VM page by page.

use super::{
    LinkEvents, QUEUE_BATCHES,
    copier::{SourceContext, SourceCopier},
    source_handle::SourceConfig,
    source_link::{self, Dial, Link},
    source_worker::{Job, Worker, urgent_batch},
};
use crate::{
    bitmap::PageBitmap,
    handover::PauseMode,
    machine::SourceVm,
    proof::{SourceMemory, hash_memory, proof_threads},
    source::{Proof, SourceCommand, SourceEvent},
    unsent::Unsent,
    wire::{Kept, StreamKind, batch::Round},
};
use quinn::Connection;
use std::sync::{Arc, atomic::Ordering, mpsc as std_mpsc};
use tokio::sync::{mpsc, oneshot};
use types::PageIndex;

pub(super) struct PageSender<V> {
    vm: Arc<V>,
    context: SourceContext,
    streams: u8,
    /// Whether verification hashes all memory after the pause, instead of using the hashes of the sent pages.
    hashes_anew: bool,
    jobs: std_mpsc::Sender<Job>,
    /// Queue of post-copy pages that the target has faulted on, which are sent before all others.
    urgent: Option<std_mpsc::Sender<PageIndex>>,
}

impl<V: SourceVm> SourceCopier for PageSender<V> {
    /// Opens the bulk streams from a task. Each additional connection gets its own thread, because a connection is
    /// limited by one core.
    fn open_bulk(&mut self, link: &Link, dials: Vec<Dial>, kept: Kept, events: LinkEvents<SourceEvent>) {
        let (connection, more) = (link.connection.clone(), link.extra_connections.clone());
        let (jobs, streams, meter) = (self.jobs.clone(), self.streams, self.context.meter.clone());
        let page_count = self.vm.page_count();
        tokio::spawn(async move {
            let opened = async {
                if kept == Kept::Image {
                    let index = source_link::read_index(&connection, page_count).await?;
                    // Ignore the result: sending a job can't fail in practice, because the worker that receives it
                    // outlives this driver.
                    let _ = jobs.send(Job::UseRetainedImage(Box::new(index)));
                }
                source_link::open_bulk(
                    connection,
                    dials,
                    (StreamKind::Bulk, streams),
                    (&more, &meter),
                    &events,
                )
                .await
            };
            let event = match opened.await {
                Ok(queues) => {
                    let _ = jobs.send(Job::Streams(queues));
                    SourceEvent::BulkOpened
                }
                Err(error) => SourceEvent::LinkLost { error: error.to_string() },
            };
            let _ = events.send(event).await;
        });
    }

    fn execute(&mut self, command: SourceCommand, connection: Option<&Connection>) {
        match command {
            SourceCommand::Describe => self.job(Job::Describe),
            SourceCommand::StartTracking => self.job(Job::StartTracking),
            SourceCommand::SendRound { round, scope } => self.job(Job::SendRound { round, scope }),
            SourceCommand::FetchDirty => self.job(Job::FetchDirty),
            SourceCommand::ListMissing => self.job(Job::ListMissing),
            SourceCommand::Serve { round, missing } => self.serve(round, &missing, connection),
            SourceCommand::SendUrgent { page } => self.send_urgent(page),
            SourceCommand::Throttle(percents) => self.job(Job::Throttle(percents)),
            SourceCommand::Pause(mode) => self.pause(mode),
            SourceCommand::SaveState => self.job(Job::SaveState),
            SourceCommand::HashMemory(_) if self.hashes_anew => self.hash_memory(),
            SourceCommand::HashMemory(_) => self.job(Job::Prove),
            SourceCommand::CancelWork => {
                self.context.shared.is_cancelled.store(true, Ordering::Relaxed);
                self.vm.interrupt();
            }
            SourceCommand::Resume => self.resume(),
            SourceCommand::StopTracking => self.job(Job::StopTracking),
            other => unreachable!("{other:?} is no command for a page transfer"),
        }
    }

    fn needs_stream(&self) -> bool {
        self.vm.needs_stream()
    }

    fn take_index(&self, answer: oneshot::Sender<Option<Vec<u8>>>) {
        self.job(Job::TakeIndex(answer));
    }
}

impl<V: SourceVm> PageSender<V> {
    pub(super) fn spawn(vm: Arc<V>, config: &SourceConfig, context: SourceContext) -> std::io::Result<Self> {
        // Only the hash of a page as it was sent can tell a dropped page from a lost write.
        let hashes_anew = config.proof == Proof::Full && !vm.drops_free_pages();
        let sample = config.proof.sample(vm.page_count(), config.migration).filter(|_| !hashes_anew);
        let jobs = Worker::spawn(vm.clone(), config, sample, context.clone())?;
        Ok(Self { vm, context, streams: config.streams, hashes_anew, jobs, urgent: None })
    }

    fn job(&self, job: Job) {
        // The worker thread outlives this driver, so the send fails only if the worker has panicked. The job is then
        // lost, and the migration ends at its deadline.
        if self.jobs.send(job).is_err() {
            tracing::error!("the migration's memory reader thread has exited");
        }
    }

    /// Starts serving post-copy pages: all missing pages in the background, and faulted pages on a dedicated stream and
    /// thread.
    fn serve(&mut self, round: Round, missing: &PageBitmap, connection: Option<&Connection>) {
        let Some(connection) = connection.cloned() else { return };
        let unsent = Arc::new(Unsent::new(missing));
        self.job(Job::Serve { round, unsent: unsent.clone() });
        let (queue, batches) = mpsc::channel(QUEUE_BATCHES);
        tokio::spawn(async move {
            if let Err(error) = source_link::send_urgent(connection, batches).await {
                tracing::debug!(%error, "can't send urgent pages; the link reader will report the disconnect");
            }
        });
        let (urgent, wanted) = std_mpsc::channel();
        let (vm, events, meter) = (self.vm.clone(), self.context.events.clone(), self.context.meter.clone());
        let send = move || {
            let _counted = meter.count();
            for page in wanted {
                if !unsent.take(page) {
                    continue;
                }
                match urgent_batch(&*vm, round, page) {
                    Ok(batch) => {
                        if queue.blocking_send(batch).is_err() {
                            // The connection to the target is down, so stop. The target requests its missing pages
                            // again after the source reconnects.
                            break;
                        }
                    }
                    Err(error) => {
                        let _ = events.blocking_send(SourceEvent::VmFailed { error: error.to_string() });
                        break;
                    }
                }
            }
        };
        match std::thread::Builder::new().name("migrate-urgent".to_owned()).spawn(send) {
            Ok(_) => self.urgent = Some(urgent),
            Err(error) => {
                tracing::warn!(%error, "can't start the thread for urgent pages; all pages are sent in the background")
            }
        }
    }

    fn send_urgent(&self, page: PageIndex) {
        // If the thread that sends urgent pages is gone, drop the request: the page still arrives with the background
        // transfer or after a reconnection.
        if let Some(urgent) = &self.urgent {
            let _ = urgent.send(page);
        }
    }

    fn pause(&self, mode: PauseMode) {
        let (vm, events) = (self.vm.clone(), self.context.events.clone());
        tokio::spawn(async move {
            let event = match vm.pause_and_drain(mode).await {
                Ok(facts) => SourceEvent::Paused(facts),
                Err(error) => SourceEvent::VmFailed { error: error.to_string() },
            };
            let _ = events.send(event).await;
        });
    }

    fn resume(&self) {
        let (vm, events) = (self.vm.clone(), self.context.events.clone());
        tokio::task::spawn_blocking(move || {
            let event = match vm.resume() {
                Ok(()) => SourceEvent::VmResumed,
                Err(error) => SourceEvent::ResumeFailed { error: error.to_string() },
            };
            let _ = events.blocking_send(event);
        });
    }

    fn hash_memory(&self) {
        let (vm, events, shared) =
            (self.vm.clone(), self.context.events.clone(), self.context.shared.clone());
        let meter = self.context.meter.clone();
        tokio::task::spawn_blocking(move || {
            let _counted = meter.count();
            let event = match hash_memory(&SourceMemory(&*vm), proof_threads(), &shared.is_cancelled) {
                Ok(Some(proof)) => SourceEvent::MemoryHashed(proof),
                Ok(None) => return,
                Err(error) => SourceEvent::VmFailed { error: error.to_string() },
            };
            let _ = events.blocking_send(event);
        });
    }
}
