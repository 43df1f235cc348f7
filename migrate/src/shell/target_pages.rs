//! Receives a VM page by page.

use super::{
    LinkEvents, QUEUE_BATCHES,
    copier::{TargetContext, TargetCopier},
    fault_waits::FaultWaits,
    prefault::Prefaulter,
    rehash::Rehash,
    target_link::{self, ApplyJob, Batches, Inlet},
};
use crate::{
    apply::{ApplyError, KeepHashes, PageApplier, TargetMemory},
    bitmap::PageBitmap,
    index::{self, RetainedPages},
    machine::{TargetVm, VmError},
    proof::PageHashes,
    target::{TargetCommand, TargetEvent, TargetFailure},
    wire::{BULK_STREAMS_MAX, Pieces, batch::Round},
};
use quinn::Connection;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Pseudo stream index for urgent post-copy pages, outside the range of the bulk streams. Only post-copy frames, which
/// ignore the index, are accepted with it.
const URGENT_STREAM: u8 = BULK_STREAMS_MAX;

/// Capacity of the queue of post-copy pages requested on demand. Each VM thread waits for at most one page at a time.
const QUEUE_URGENT: usize = 64;

/// Input queues of the thread that applies received pages: ordinary jobs, and urgent post-copy batches that overtake
/// them.
type Queued = (mpsc::Receiver<ApplyJob>, mpsc::Receiver<Pieces>);

pub(super) struct PageReceiver<V> {
    vm: Arc<V>,
    context: TargetContext,
    rehash: Rehash,
    /// The VM's retained memory image, held until the thread that applies pages starts and takes it.
    kept: Option<RetainedPages>,
    batches: Batches,
    /// Job queues for the thread that applies received pages, held here until that thread starts.
    queued: Option<Queued>,
}

impl<V: TargetVm> TargetCopier for PageReceiver<V> {
    fn inlet(&self) -> Inlet {
        Inlet { pages: self.batches.clone(), stream: None }
    }

    fn start_again(&mut self) -> oneshot::Receiver<()> {
        let (applying, ended) = oneshot::channel();
        if self.queued.take().is_none() {
            self.job(ApplyJob::End(applying));
        }
        ended
    }

    fn execute(&mut self, command: TargetCommand, connection: Option<&Connection>) {
        match command {
            TargetCommand::Launch(description) => {
                let (vm, events) = (self.vm.clone(), self.context.events.clone());
                tokio::task::spawn_blocking(move || {
                    if let Err(error) = vm.launch(&description) {
                        let failure = TargetFailure::State { error: error.to_string() };
                        let _ = events.blocking_send(TargetEvent::Failed(failure));
                    }
                });
            }
            TargetCommand::Receive { streams, hashes, .. } => self.receive(streams, hashes, connection),
            TargetCommand::LoadState(bytes) => {
                let vm = self.vm.clone();
                self.context.load_state(move || vm.load_state(&bytes));
            }
            TargetCommand::HashMemory => self.job(ApplyJob::Prove(self.rehash)),
            TargetCommand::BeginOnDemand { round, missing } => {
                self.job(ApplyJob::BeginOnDemand { round, missing })
            }
            TargetCommand::ListMissing => self.job(ApplyJob::ListMissing),
            TargetCommand::Starve(supply) => self.job(ApplyJob::Starve(supply)),
            TargetCommand::Send(_) | TargetCommand::CloseLink => unreachable!("the driver owns the link"),
        }
    }
}

impl<V: TargetVm> PageReceiver<V> {
    pub(super) fn new(
        vm: Arc<V>,
        rehash: Rehash,
        kept: Option<RetainedPages>,
        context: TargetContext,
    ) -> Self {
        let (jobs, queued) = mpsc::channel(QUEUE_BATCHES * usize::from(BULK_STREAMS_MAX));
        let (urgent, queued_urgent) = mpsc::channel(QUEUE_URGENT);
        let prefaulter = kept.is_none().then(|| Prefaulter::of(vm.clone(), context.meter.clone()));
        let batches = Batches { jobs, urgent, prefaulter };
        Self { vm, context, rehash, kept, batches, queued: Some((queued, queued_urgent)) }
    }

    /// Queues a job for the thread that writes received pages to guest memory. Jobs keep their order, because this
    /// runtime starts tasks in spawn order and the channel is fair.
    fn job(&self, job: ApplyJob) {
        let jobs = self.batches.jobs.clone();
        tokio::spawn(async move { jobs.send(job).await });
    }

    /// Starts the apply thread, which owns the received memory.
    fn receive(&mut self, streams: u8, hashes: KeepHashes, connection: Option<&Connection>) {
        let Some(queued) = self.queued.take() else { return };
        let (vm, events) = (self.vm.clone(), self.context.events.clone());
        let (meter, waits) = (self.context.meter.clone(), self.context.waits.clone());
        let mut applier = PageApplier::new(vm.page_count(), streams, hashes);
        if let Some(kept) = self.kept.take() {
            if let Some(connection) = connection
                && let Some(index) = index::encode(&kept)
            {
                tokio::spawn(target_link::send_index(connection.clone(), index));
            }
            applier.use_retained_image(kept.hashes);
        }
        tokio::task::spawn_blocking(move || {
            let _counted = meter.count();
            apply_jobs(&*vm, applier, queued, (&events, &waits));
        });
    }
}

/// Main loop of the apply thread. Ends after the first batch that can't be applied, or when all streams and the driver
/// are gone.
fn apply_jobs<V: TargetVm>(
    vm: &V,
    mut applier: PageApplier,
    (mut jobs, mut urgent): Queued,
    (events, waits): (&LinkEvents<TargetEvent>, &Arc<FaultWaits>),
) {
    while let Some(job) = jobs.blocking_recv() {
        // Apply the post-copy pages that the guest has faulted on first, ahead of the job that was just received.
        let passing = std::iter::from_fn(|| urgent.try_recv().ok());
        let passing = passing.map(|batch| ApplyJob::Batch { stream: URGENT_STREAM, batch });
        for job in passing.chain([job]) {
            let Some(results) = apply_job(vm, &mut applier, job, (events, waits)) else { return };
            for event in results {
                let is_failure = matches!(event, TargetEvent::Failed(_));
                let round_ended = matches!(event, TargetEvent::RoundApplied { .. });
                if events.blocking_send(event).is_err() || is_failure {
                    return;
                }
                if round_ended {
                    // Update the hashes of the page groups after each pre-copy round, so that this work doesn't add to
                    // the downtime.
                    applier.settle();
                }
            }
        }
    }
}

/// Returns the events of a job, or `None` if it ends the thread.
fn apply_job<V: TargetVm>(
    vm: &V,
    applier: &mut PageApplier,
    job: ApplyJob,
    (events, waits): (&LinkEvents<TargetEvent>, &Arc<FaultWaits>),
) -> Option<Vec<TargetEvent>> {
    let failed = |error: &dyn std::fmt::Display| {
        vec![TargetEvent::Failed(TargetFailure::Pages { error: error.to_string() })]
    };
    Some(match job {
        ApplyJob::End(applying) => {
            drop(applying);
            return None;
        }
        ApplyJob::Urgent => Vec::new(),
        ApplyJob::Batch { stream, batch } => match apply_batch(vm, applier, stream, batch, waits) {
            Ok(_) if applier.has_filled() => {
                vm.end_on_demand();
                vec![TargetEvent::Filled]
            }
            Ok(rounds)
                if !rounds.is_empty()
                    && let Err(error) = vm.end_round() =>
            {
                failed(&error)
            }
            Ok(rounds) => rounds.into_iter().map(|round| TargetEvent::RoundApplied { round }).collect(),
            Err(error) => failed(&error),
        },
        ApplyJob::BeginOnDemand { round, missing } => match begin_on_demand(vm, &missing, events, waits) {
            Ok(()) => {
                applier.begin_on_demand(round, missing);
                let filled = applier.has_filled().then_some(TargetEvent::Filled);
                [TargetEvent::OnDemandBegun].into_iter().chain(filled).collect()
            }
            Err(error) => failed(&error),
        },
        ApplyJob::ListMissing => {
            applier.missing().cloned().map(TargetEvent::MissingListed).into_iter().collect()
        }
        ApplyJob::Starve(supply) => match vm.set_page_supply(supply) {
            Ok(()) => Vec::new(),
            Err(error) => failed(&error),
        },
        ApplyJob::Prove(rehash) => prove(vm, applier, rehash).into_iter().collect(),
    })
}

fn apply_batch<V: TargetVm>(
    vm: &V,
    applier: &mut PageApplier,
    stream: u8,
    batch: Pieces,
    waits: &FaultWaits,
) -> Result<Vec<Round>, ApplyError> {
    let completed = applier.apply(vm, stream, batch);
    if let Some(missing) = applier.missing() {
        waits.end(|page| !missing.contains(page));
    }
    completed
}

fn begin_on_demand<V: TargetVm>(
    vm: &V,
    missing: &PageBitmap,
    events: &LinkEvents<TargetEvent>,
    waits: &Arc<FaultWaits>,
) -> Result<(), VmError> {
    let (events, waits) = (events.clone(), waits.clone());
    let faults = move |page| {
        waits.begin(page);
        // Ignore a send error: once the migration task has ended, the faulted page can't be requested any more.
        let _ = events.blocking_send(TargetEvent::Fault { page });
    };
    vm.begin_on_demand(missing, Box::new(faults))
}

fn prove<V: TargetVm>(vm: &V, applier: &mut PageApplier, rehash: Rehash) -> Option<TargetEvent> {
    match rehash {
        Rehash::Incremental => applier.proof().map(TargetEvent::MemoryHashed),
        Rehash::Full => match PageHashes::of_sample(&TargetMemory(vm), applier.sample()?) {
            Ok(mut hashes) => Some(TargetEvent::MemoryHashed(hashes.combine())),
            Err(error) => Some(TargetEvent::Failed(TargetFailure::Pages { error: error.to_string() })),
        },
    }
}
