//! Source-side driver: runs the [`Source`] state machine against a real VM and a real link.

use super::{
    CLOSE_TIMEOUT, LinkEvents, LinkNumber, NO_LINK, QUEUE_EVENTS, SpawnError,
    copier::{JobResult, SourceContext, SourceCopier},
    identity::Identity,
    source_handle::{Request, SourceConfig, SourceHandle},
    source_link::{self, Dial, Link},
    source_pages::PageSender,
    source_stream::StreamSender,
    spawn_driver,
    tls::agreed,
};
use crate::{
    converge::Policy,
    machine::SourceVm,
    moment::Moment,
    proof::{hash_bytes_per_s, proof_threads},
    source::{
        CancelRefused, CommitRefused, OutcomeConflict, Proof, ReclaimRefused, Source, SourceCommand,
        SourceEvent, SourcePhase, SourceProgress, SourceSettings, Transfer,
    },
    stream::StreamSource,
    wire::{Kept, STATE_BYTES_MAX, WireVersion, control},
};
use sockets::Pacing;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot, watch};
use types::MemoryPages;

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
        Self::start(identity, config, |config, context| {
            Ok((Method::pages(vm, Transfer::Pages, config, context)?, None))
        })
    }

    /// Like [`Self::spawn`], for a hypervisor in another process that shares its memory. It sends the hypervisor's `stream`
    /// instead if there are no `pages`, if they [fail](SourceVm::needs_stream), or if the target has release 0.4. A stream has no memory verification, and the caller
    /// must refuse post-copy for it.
    ///
    /// # Errors
    /// A thread could not be started.
    pub fn spawn_shared<V: SourceVm, S: StreamSource>(
        identity: Identity,
        config: SourceConfig,
        pages: Option<Arc<V>>,
        stream: Arc<S>,
    ) -> Result<SourceHandle, SpawnError> {
        Self::start(identity, config, |config, context| {
            let stream = Method::stream(stream, config, context.clone())?;
            let Some(vm) = pages else { return Ok((stream, None)) };
            Ok((Method::pages(vm, Transfer::SharedMemory, config, context)?, Some(stream)))
        })
    }

    /// `methods` returns the way to copy the VM, and the stream to fall back on.
    fn start(
        identity: Identity,
        config: SourceConfig,
        methods: impl FnOnce(&SourceConfig, SourceContext) -> io::Result<(Method, Option<Method>)>,
    ) -> Result<SourceHandle, SpawnError> {
        let (requests, requested) = mpsc::channel(QUEUE_REQUESTS);
        let (results, work) = mpsc::channel(QUEUE_EVENTS);
        let (sender, events_in) = mpsc::channel(QUEUE_EVENTS);
        let events = LinkEvents { events: sender, link: NO_LINK };
        let context = SourceContext { shared: Arc::default(), meter: Arc::default(), events, results };
        let (Method { settings, copier }, fallback) =
            methods(&config, context.clone()).map_err(SpawnError::Thread)?;
        let (source, commands) = Source::start(settings, Moment::default());
        let (published, progress) = watch::channel(source.progress());
        let meter = context.meter.clone();
        let driver = Driver {
            may_repeat: config.policy != Policy::PostCopy,
            identity,
            config,
            copier,
            fallback,
            context,
            source,
            origin: Instant::now(),
            published,
            link: None,
            replaced: None,
            link_number: NO_LINK,
            pacing: Pacing::on(),
            bytes_before: 0,
            state: None,
            answer: Answer::None,
        };
        let run = move || driver.run(commands, requested, events_in, work);
        spawn_driver("migrate-out", &meter, run)?;
        Ok(SourceHandle { requests, progress })
    }
}

/// A way to copy a VM.
struct Method {
    settings: SourceSettings,
    copier: Box<dyn SourceCopier>,
}

impl Method {
    fn pages<V: SourceVm>(
        vm: Arc<V>,
        transfer: Transfer,
        config: &SourceConfig,
        context: SourceContext,
    ) -> io::Result<Self> {
        let hash_bytes_per_s = hash_bytes_per_s(proof_threads());
        let settings = config.settings(transfer, vm.page_count(), vm.memory_pages());
        let copier = Box::new(PageSender::spawn(vm, config, context)?);
        Ok(Self { settings: SourceSettings { hash_bytes_per_s, ..settings }, copier })
    }

    fn stream<V: StreamSource>(
        vm: Arc<V>,
        config: &SourceConfig,
        context: SourceContext,
    ) -> io::Result<Self> {
        let settings = config.settings(Transfer::Stream, vm.page_count(), vm.memory_pages());
        let copier = Box::new(StreamSender::spawn(vm, config.bandwidth_bytes_per_s, context)?);
        Ok(Self {
            settings: SourceSettings { proof: Proof::Skip, streams: config.connections, ..settings },
            copier,
        })
    }
}

impl SourceConfig {
    fn settings(&self, transfer: Transfer, page_count: u64, memory_pages: MemoryPages) -> SourceSettings {
        SourceSettings {
            migration: self.migration,
            vm: self.vm,
            page_count,
            streams: self.streams,
            connections: self.connections,
            policy: self.policy,
            downtime_limit: self.downtime_limit,
            proof: self.proof,
            hash_bytes_per_s: hash_bytes_per_s(1),
            memory_pages,
            transfer,
        }
    }
}

/// Reply channel of the request that is being handled.
enum Answer {
    None,
    CommitProposed(oneshot::Sender<Result<(), CommitRefused>>),
    Outcome(oneshot::Sender<Result<(), OutcomeConflict>>),
    Cancel(oneshot::Sender<Result<(), CancelRefused>>),
    Reclaimed(oneshot::Sender<Result<(), ReclaimRefused>>),
}

struct Driver {
    identity: Identity,
    config: SourceConfig,
    copier: Box<dyn SourceCopier>,
    fallback: Option<Method>,
    /// Whether the policy allows the stream, and nobody has ended the migration.
    may_repeat: bool,
    context: SourceContext,
    source: Source,
    origin: Instant,
    published: watch::Sender<SourceProgress>,
    link: Option<Link>,
    replaced: Option<Link>,
    link_number: LinkNumber,
    pacing: Pacing,
    /// Bytes sent on this migration's earlier connections to the target.
    bytes_before: u64,
    state: Option<Vec<u8>>,
    answer: Answer,
}

impl Driver {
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
            let pages_remaining = self.context.shared.pages_remaining.load(Ordering::Relaxed);
            let cpu = self.context.meter.total();
            self.source.handle(now, SourceEvent::Progress { link_bytes, pages_remaining, cpu });
        }
        self.may_repeat &= !matches!(event, SourceEvent::Cancel | SourceEvent::Outcome(_));
        for command in self.source.handle(now, event) {
            self.execute(command, linked);
        }
        if let SourcePhase::Aborted { cause } = self.source.phase()
            && self.will_repeat()
        {
            tracing::warn!(migration = %self.config.migration, %cause, "repeating the attempt with the plain stream");
            self.fall_back().into_iter().for_each(|command| self.execute(command, linked));
        }
        let progress = self.source.progress();
        if progress.phase != self.published.borrow().phase {
            tracing::info!(migration = %self.config.migration, phase = ?progress.phase, "migration source");
        }
        self.published.send_replace(progress);
    }

    /// Starts again with the stream, if there is one. Returns the first commands.
    fn fall_back(&mut self) -> Vec<SourceCommand> {
        let Some(method) = self.fallback.take() else { return Vec::new() };
        let (source, commands) = Source::start(method.settings, Moment(self.origin.elapsed()));
        (self.source, self.copier) = (source, method.copier);
        commands
    }

    /// Returns whether this attempt is being aborted only to be repeated with the stream.
    fn will_repeat(&self) -> bool {
        self.may_repeat && self.fallback.is_some() && self.copier.needs_stream()
    }

    fn request(&mut self, request: Request) -> Option<SourceEvent> {
        let (event, answer) = match request {
            Request::TakeIndex(answer) => {
                if matches!(self.source.phase(), SourcePhase::Done { .. }) {
                    self.copier.take_index(answer);
                }
                return None;
            }
            Request::CommitProposed(answer) => (SourceEvent::CommitProposed, Answer::CommitProposed(answer)),
            Request::Outcome(outcome, answer) => (SourceEvent::Outcome(outcome), Answer::Outcome(answer)),
            Request::VolumesClosed(volumes) => (SourceEvent::VolumesClosed(volumes), Answer::None),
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
        if version == WireVersion::V7 && self.source.phase() == SourcePhase::Connecting {
            // The new state machine only asks for this link.
            self.fall_back();
        }
        if let Some(old) = self.link.replace(link) {
            self.bytes_before += old.bytes_sent();
            if self.source.phase() == SourcePhase::Connecting {
                // The target closes the link of the first attempt when it has this one.
                self.replaced = Some(old);
            } else {
                old.close("another link follows");
            }
        }
        SourceEvent::Connected(version)
    }

    fn execute(&mut self, command: SourceCommand, linked: &mpsc::Sender<Link>) {
        match command {
            SourceCommand::Connect => self.connect(linked.clone()),
            SourceCommand::Send(message) => self.send(control::encode(&message)),
            SourceCommand::OpenBulk { ports, kept } => self.open_bulk(ports, kept),
            SourceCommand::SendState => self.send_state(),
            // The target would fail if the link closed. The next one replaces it.
            SourceCommand::CloseLink { .. } if self.will_repeat() => {}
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
            command => self.copier.execute(command, self.link.as_ref().map(|link| &link.connection)),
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
        Dial {
            identity: self.identity.clone(),
            local_ip,
            paths: self.config.paths.clone(),
            target,
            pinned,
            pacing: self.pacing.clone(),
        }
    }

    fn of_link(&self) -> LinkEvents<SourceEvent> {
        LinkEvents { events: self.context.events.events.clone(), link: self.link_number }
    }

    fn open_bulk(&mut self, ports: Vec<u16>, kept: Kept) {
        let Some(link) = &self.link else { return };
        let dials = ports.into_iter().map(|port| self.dial(port)).collect();
        self.copier.open_bulk(link, dials, kept, self.of_link());
    }

    fn send(&self, message: Vec<u8>) {
        let Some(link) = &self.link else { return };
        if link.messages.try_send(message).is_err() {
            link.connection.close(1_u8.into(), b"the target does not read");
        }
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

    async fn close(&mut self) {
        self.replaced.take().inspect(|link| link.close("ended by the source"));
        if let Some(link) = self.link.take() {
            link.close("ended by the source");
            // Keep the runtime alive until the close packet has been sent; otherwise the target waits for its idle
            // timeout.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, link.endpoint.wait_idle()).await;
        }
    }
}
