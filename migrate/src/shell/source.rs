//! Source-side driver: runs the [`Source`] state machine against a real VM and a real link.

use super::{
    CLOSE_TIMEOUT, LinkEvents, LinkNumber, NO_LINK, QUEUE_BATCHES, QUEUE_EVENTS, SpawnError,
    cpu::CpuMeter,
    identity::Identity,
    source_handle::{Request, SourceConfig, SourceHandle},
    source_link::{self, Dial, Link},
    source_worker::{Job, JobResult, Shared, Worker, urgent_batch},
    spawn_driver,
    tls::agreed,
};
use crate::{
    bitmap::PageBitmap,
    machine::SourceVm,
    moment::Moment,
    proof::{SourceMemory, hash_bytes_per_s, hash_memory},
    source::{
        CancelRefused, CommitRefused, OutcomeConflict, Proof, ReclaimRefused, Source, SourceCommand,
        SourceEvent, SourcePhase, SourceProgress, SourceSettings,
    },
    unsent::Unsent,
    wire::{Kept, STATE_BYTES_MAX, batch::Round, control},
};
use sockets::Pacing;
use std::{
    sync::{Arc, atomic::Ordering, mpsc as std_mpsc},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot, watch};
use types::PageIndex;

/// Interval between updates of the migration's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Capacity of the queue of requests from `SourceHandle`s. It can be small, since each handle waits for its reply.
const QUEUE_REQUESTS: usize = 16;

/// Entry point for the source side of a live migration.
#[derive(Debug)]
pub struct SourceTask;

impl SourceTask {
    /// Starts a migration on its own thread. The VM keeps running.
    ///
    /// # Errors
    /// A thread could not be started.
    pub fn spawn<V: SourceVm>(
        identity: Identity,
        config: SourceConfig,
        vm: Arc<V>,
    ) -> Result<SourceHandle, SpawnError> {
        let (requests, requested) = mpsc::channel(QUEUE_REQUESTS);
        let (work_done, work) = mpsc::channel(QUEUE_EVENTS);
        let (shared, meter) = (Arc::new(Shared::default()), Arc::new(CpuMeter::default()));
        let jobs = Worker::spawn(vm.clone(), shared.clone(), meter.clone(), &config, work_done)
            .map_err(SpawnError::Thread)?;
        let settings = SourceSettings {
            migration: config.migration,
            vm: config.vm,
            page_count: vm.page_count(),
            streams: config.streams,
            connections: config.connections,
            policy: config.policy,
            downtime_limit: config.downtime_limit,
            proof: config.proof,
            hash_bytes_per_s: hash_bytes_per_s(proof_threads()),
            memory_pages: vm.memory_pages(),
        };
        let (source, commands) = Source::start(settings, Moment::default());
        let (published, progress) = watch::channel(source.progress());
        let (sender, events_in) = mpsc::channel(QUEUE_EVENTS);
        let events = LinkEvents { events: sender, link: NO_LINK };
        let driver = Driver {
            identity,
            config,
            vm,
            shared,
            meter: meter.clone(),
            source,
            origin: Instant::now(),
            events,
            jobs,
            published,
            link: None,
            link_number: NO_LINK,
            pacing: Pacing::on(),
            bytes_before: 0,
            urgent: None,
            state: None,
            answer: Answer::None,
        };
        let run = move || driver.run(commands, requested, events_in, work);
        spawn_driver("migrate-out", &meter, run)?;
        Ok(SourceHandle { requests, progress })
    }
}

/// Returns the number of threads that hash memory while the VM is paused.
fn proof_threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Reply channel of the request that is being handled.
enum Answer {
    None,
    CommitProposed(oneshot::Sender<Result<(), CommitRefused>>),
    Outcome(oneshot::Sender<Result<(), OutcomeConflict>>),
    Cancel(oneshot::Sender<Result<(), CancelRefused>>),
    Reclaimed(oneshot::Sender<Result<(), ReclaimRefused>>),
}

struct Driver<V> {
    identity: Identity,
    config: SourceConfig,
    vm: Arc<V>,
    shared: Arc<Shared>,
    meter: Arc<CpuMeter>,
    source: Source,
    origin: Instant,
    events: LinkEvents<SourceEvent>,
    jobs: std_mpsc::Sender<Job>,
    published: watch::Sender<SourceProgress>,
    link: Option<Link>,
    link_number: LinkNumber,
    pacing: Pacing,
    /// Bytes sent on this migration's earlier connections to the target.
    bytes_before: u64,
    /// Queue of post-copy pages that the target has faulted on, which are sent before all others.
    urgent: Option<std_mpsc::Sender<PageIndex>>,
    state: Option<Vec<u8>>,
    answer: Answer,
}

impl<V: SourceVm> Driver<V> {
    async fn run(
        mut self,
        commands: Vec<SourceCommand>,
        mut requests: mpsc::Receiver<Request>,
        mut events: mpsc::Receiver<(LinkNumber, SourceEvent)>,
        mut work: mpsc::Receiver<JobResult>,
    ) {
        let (linked, mut links) = mpsc::channel(1);
        for command in commands {
            self.execute(command, &linked);
        }
        let mut ticker = tokio::time::interval(PROGRESS_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut has_handles, mut is_closed) = (true, false);
        // Keep answering requests after the migration has ended: a restarted daemon may ask for the result or reclaim
        // the VM.
        while has_handles || !self.source.phase().is_final() {
            let is_final = self.source.phase().is_final();
            if is_final && !std::mem::replace(&mut is_closed, true) {
                self.close().await;
            }
            let deadline = self.source.next_deadline().unwrap_or(Moment(Duration::from_secs(1 << 30)));
            let event = tokio::select! {
                request = requests.recv(), if has_handles => match request {
                    Some(request) => match self.request(request) {
                        Some(event) => event,
                        None => continue,
                    },
                    None => {
                        has_handles = false;
                        continue;
                    }
                },
                Some((link, event)) = events.recv() => {
                    if link != NO_LINK && link != self.link_number {
                        continue;
                    }
                    event
                }
                Some(done) = work.recv() => self.done(done),
                Some(link) = links.recv() => {
                    if is_final {
                        link.close("the migration is over");
                        continue;
                    }
                    self.linked(link)
                }
                _ = ticker.tick(), if !is_final => SourceEvent::Tick,
                () = tokio::time::sleep_until((self.origin + deadline.0).into()), if !is_final => SourceEvent::Tick,
            };
            self.handle(event, &linked);
        }
        if !is_closed {
            self.close().await;
        }
    }

    fn handle(&mut self, event: SourceEvent, linked: &mpsc::Sender<Link>) {
        let now = Moment(self.origin.elapsed());
        if let Some(link) = &self.link {
            let link_bytes = self.bytes_before + link.bytes_sent();
            let pages_remaining = self.shared.pages_remaining.load(Ordering::Relaxed);
            let cpu = self.meter.total();
            self.source.handle(now, SourceEvent::Progress { link_bytes, pages_remaining, cpu });
        }
        for command in self.source.handle(now, event) {
            self.execute(command, linked);
        }
        let progress = self.source.progress();
        if progress.phase != self.published.borrow().phase {
            tracing::info!(migration = %self.config.migration, phase = ?progress.phase, "migration source");
        }
        self.published.send_replace(progress);
    }

    fn request(&mut self, request: Request) -> Option<SourceEvent> {
        let (event, answer) = match request {
            Request::TakeIndex(answer) => {
                if matches!(self.source.phase(), SourcePhase::Done { .. }) {
                    self.job(Job::TakeIndex(answer));
                }
                return None;
            }
            Request::CommitProposed(answer) => (SourceEvent::CommitProposed, Answer::CommitProposed(answer)),
            Request::Outcome(outcome, answer) => (SourceEvent::Outcome(outcome), Answer::Outcome(answer)),
            Request::Cancel(answer) => (SourceEvent::Cancel, Answer::Cancel(answer)),
            Request::Reclaimed(answer) => (SourceEvent::Reclaimed, Answer::Reclaimed(answer)),
        };
        self.answer = answer;
        Some(event)
    }

    fn done(&mut self, done: JobResult) -> SourceEvent {
        match done {
            JobResult::Event(event) => event,
            JobResult::State(state) if state.len() > STATE_BYTES_MAX => {
                let error = format!(
                    "the VM's saved state of {} bytes exceeds the limit of {STATE_BYTES_MAX}",
                    state.len()
                );
                SourceEvent::VmFailed { error }
            }
            JobResult::State(state) => {
                let bytes = state.len() as u64;
                self.state = Some(state);
                SourceEvent::StateSaved { bytes }
            }
        }
    }

    fn linked(&mut self, link: Link) -> SourceEvent {
        let version = agreed(&link.connection);
        tracing::info!(migration = %self.config.migration, version = version.number(), "agreed with the target");
        if let Some(old) = self.link.replace(link) {
            self.bytes_before += old.bytes_sent();
            old.close("another link follows");
        }
        SourceEvent::Connected(version)
    }

    fn job(&self, job: Job) {
        // The worker thread outlives this driver, so the send fails only if the worker has panicked. The job is then
        // lost, and the migration ends at its deadline.
        if self.jobs.send(job).is_err() {
            tracing::error!("the migration's memory reader thread has exited");
        }
    }

    fn execute(&mut self, command: SourceCommand, linked: &mpsc::Sender<Link>) {
        match command {
            SourceCommand::Connect => self.connect(linked.clone()),
            SourceCommand::Send(message) => self.send(control::encode(&message)),
            SourceCommand::OpenBulk { ports, kept } => self.open_bulk(ports, kept),
            SourceCommand::StartTracking => self.job(Job::StartTracking),
            SourceCommand::SendRound { round, scope } => self.job(Job::SendRound { round, scope }),
            SourceCommand::FetchDirty => self.job(Job::FetchDirty),
            SourceCommand::ListMissing => self.job(Job::ListMissing),
            SourceCommand::Serve { round, missing } => self.serve(round, &missing),
            SourceCommand::SendUrgent { page } => self.send_urgent(page),
            SourceCommand::Throttle(percents) => self.job(Job::Throttle(percents)),
            SourceCommand::Pause => self.pause(),
            SourceCommand::SaveState(version) => self.job(Job::SaveState(version)),
            SourceCommand::SendState => self.send_state(),
            SourceCommand::HashMemory(Proof::Full) => self.hash_memory(),
            SourceCommand::HashMemory(_) => self.job(Job::Prove),
            SourceCommand::CancelWork => self.shared.is_cancelled.store(true, Ordering::Relaxed),
            SourceCommand::Resume => self.resume(),
            SourceCommand::StopTracking => self.job(Job::StopTracking),
            SourceCommand::CloseLink { why } => {
                if let Some(link) = &self.link {
                    link.close(&why);
                }
            }
            SourceCommand::AnswerCommitProposed(result) => {
                if let Answer::CommitProposed(answer) = std::mem::replace(&mut self.answer, Answer::None) {
                    let _ = answer.send(result);
                }
            }
            SourceCommand::AnswerOutcome(result) => {
                if let Answer::Outcome(answer) = std::mem::replace(&mut self.answer, Answer::None) {
                    let _ = answer.send(result);
                }
            }
            SourceCommand::AnswerReclaimed(result) => {
                if let Answer::Reclaimed(answer) = std::mem::replace(&mut self.answer, Answer::None) {
                    let _ = answer.send(result);
                }
            }
            SourceCommand::AnswerCancel(result) => {
                if let Answer::Cancel(answer) = std::mem::replace(&mut self.answer, Answer::None) {
                    let _ = answer.send(result);
                }
            }
        }
    }

    fn connect(&mut self, linked: mpsc::Sender<Link>) {
        let dial = self.dial(self.config.target.port());
        self.link_number = LinkNumber(self.link_number.0 + 1);
        let events = self.of_link();
        tokio::spawn(async move {
            match source_link::dial(dial, events.clone()).await {
                Ok(link) => drop(linked.send(link).await),
                Err(error) => drop(events.send(SourceEvent::LinkLost { error: error.to_string() }).await),
            }
        });
    }

    fn dial(&self, port: u16) -> Dial {
        let mut target = self.config.target;
        target.set_port(port);
        let (local_ip, pinned) = (self.config.local_ip, self.config.target_fingerprint);
        Dial { identity: self.identity.clone(), local_ip, target, pinned, pacing: self.pacing.clone() }
    }

    fn of_link(&self) -> LinkEvents<SourceEvent> {
        LinkEvents { events: self.events.events.clone(), link: self.link_number }
    }

    /// Starts serving post-copy pages: all missing pages in the background, and faulted pages on a dedicated stream and
    /// thread.
    fn serve(&mut self, round: Round, missing: &PageBitmap) {
        let Some(link) = &self.link else { return };
        let unsent = Arc::new(Unsent::new(missing));
        self.job(Job::Serve { round, unsent: unsent.clone() });
        let (queue, batches) = mpsc::channel(QUEUE_BATCHES);
        let connection = link.connection.clone();
        tokio::spawn(async move {
            if let Err(error) = source_link::send_urgent(connection, batches).await {
                tracing::debug!(%error, "can't send urgent pages; the link reader will report the disconnect");
            }
        });
        let (urgent, wanted) = std_mpsc::channel();
        let (vm, events, meter) = (self.vm.clone(), self.events.clone(), self.meter.clone());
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

    /// Opens the bulk streams from a task. Each additional connection gets its own thread, because a connection is
    /// limited by one core.
    fn open_bulk(&self, ports: Vec<u16>, kept: Kept) {
        let Some(link) = &self.link else { return };
        let (connection, more, events) =
            (link.connection.clone(), link.extra_connections.clone(), self.of_link());
        let (jobs, streams, meter) = (self.jobs.clone(), self.config.streams, self.meter.clone());
        let dials: Vec<_> = ports.into_iter().map(|port| self.dial(port)).collect();
        let (page_count, version) = (self.vm.page_count(), agreed(&connection));
        tokio::spawn(async move {
            let opened = async {
                if kept == Kept::Image {
                    let index = source_link::read_index(&connection, page_count).await?;
                    // Ignore the result: sending a job can't fail in practice, because the worker that receives it
                    // outlives this driver.
                    let _ = jobs.send(Job::UseRetainedImage(Box::new(index)));
                }
                source_link::open_bulk(connection, dials, streams, (&more, &meter), &events).await
            };
            let event = match opened.await {
                Ok(queues) => {
                    let _ = jobs.send(Job::Streams(queues, version));
                    SourceEvent::BulkOpened
                }
                Err(error) => SourceEvent::LinkLost { error: error.to_string() },
            };
            let _ = events.send(event).await;
        });
    }

    fn send(&self, message: Vec<u8>) {
        let Some(link) = &self.link else { return };
        if link.messages.try_send(message).is_err() {
            link.connection.close(1_u8.into(), b"the target does not read");
        }
    }

    fn pause(&self) {
        let (vm, events) = (self.vm.clone(), self.events.clone());
        tokio::spawn(async move {
            let event = match vm.pause_and_drain().await {
                Ok(facts) => SourceEvent::Paused(facts),
                Err(error) => SourceEvent::VmFailed { error: error.to_string() },
            };
            let _ = events.send(event).await;
        });
    }

    fn resume(&self) {
        let (vm, events) = (self.vm.clone(), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let event = match vm.resume() {
                Ok(()) => SourceEvent::VmResumed,
                Err(error) => SourceEvent::ResumeFailed { error: error.to_string() },
            };
            let _ = events.blocking_send(event);
        });
    }

    fn send_state(&mut self) {
        let (Some(link), Some(state)) = (&self.link, self.state.take()) else { return };
        let connection = link.connection.clone();
        tokio::spawn(async move {
            if let Err(error) = source_link::send_state(connection, state).await {
                tracing::debug!(%error, "can't send the VM state; the link reader will report the disconnect");
            }
        });
    }

    fn hash_memory(&self) {
        let (vm, events, shared) = (self.vm.clone(), self.events.clone(), self.shared.clone());
        let meter = self.meter.clone();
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

    async fn close(&mut self) {
        if let Some(link) = self.link.take() {
            link.close("ended by the source");
            // Keep the runtime alive until the close packet has been sent; otherwise the target waits for its idle
            // timeout.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, link.endpoint.wait_idle()).await;
        }
    }
}
