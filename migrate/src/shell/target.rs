//! Target-side driver: runs the [`Target`] state machine against a real VM and a real link.

use super::{
    LinkEvents, LinkNumber, NO_LINK, QUEUE_BATCHES, QUEUE_EVENTS, SpawnError,
    cpu::CpuMeter,
    endpoint,
    fault_waits::FaultWaits,
    identity::Identity,
    prefault::Prefaulter,
    rehash::Rehash,
    spawn_driver,
    target_link::{self, ApplyJob, Batches, Link},
    tls::agreed,
};
use crate::{
    apply::{ApplyError, KeepHashes, PageApplier, TargetMemory},
    bitmap::PageBitmap,
    index::{self, RetainedPages},
    machine::{TargetVm, VmError},
    moment::Moment,
    proof::PageHashes,
    source::ResumedParts,
    target::{Target, TargetCommand, TargetEvent, TargetFailure, TargetPhase, TargetSettings},
    wire::{BULK_STREAMS_MAX, Kept, Pieces, ToSource, batch::Round, control},
};
use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{mpsc, oneshot, watch};
use types::{CertificateFingerprint, MigrationId, VmId};

/// How long a migration's target waits at the end for the source to close the connection, so that the target's last
/// message is delivered.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pseudo stream index for urgent post-copy pages, outside the range of the bulk streams. Only post-copy frames, which
/// ignore the index, are accepted with it.
const URGENT_STREAM: u8 = BULK_STREAMS_MAX;

/// Capacity of the queue of post-copy pages requested on demand. Each VM thread waits for at most one page at a time.
const QUEUE_URGENT: usize = 64;

/// Capacity of the queue of requests from handles. Each handle waits for its reply.
const QUEUE_REQUESTS: usize = 4;

/// Configuration of an incoming migration.
#[derive(Debug, Clone)]
pub struct TargetConfig {
    /// Id of this migration attempt.
    pub migration: MigrationId,
    /// ID of the VM that is being migrated in.
    pub vm: VmId,
    /// Address to listen on.
    pub listen_ip: IpAddr,
    /// Range of ports to listen on, one per connection; `None` for any free ports.
    pub listen_ports: Option<RangeInclusive<u16>>,
    /// Fingerprint of the only certificate accepted from the source.
    pub source_fingerprint: CertificateFingerprint,
    /// How the target hashes its memory for verification.
    pub rehash: Rehash,
    /// The memory image retained from an earlier migration, if the target VM's memory was initialised from one.
    pub kept: Option<RetainedPages>,
}

enum Request {
    Resumed(ResumedParts, oneshot::Sender<()>),
    Discard(oneshot::Sender<()>),
}

/// Handle that controls an incoming migration. Clones refer to the same migration; dropping all handles does not stop
/// it.
#[derive(Debug, Clone)]
pub struct TargetHandle {
    address: SocketAddr,
    fingerprint: CertificateFingerprint,
    requests: mpsc::Sender<Request>,
    phase: watch::Receiver<TargetPhase>,
}

impl TargetHandle {
    /// Returns the address to which the source must connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the SHA-256 fingerprint of the certificate that the target presents to the source.
    #[must_use]
    pub fn fingerprint(&self) -> CertificateFingerprint {
        self.fingerprint
    }

    /// Returns a watch channel with the target's phase.
    #[must_use]
    pub fn phase(&self) -> watch::Receiver<TargetPhase> {
        self.phase.clone()
    }

    /// Notifies the source that the VM runs on the target, and releases the link.
    pub async fn send_resumed(&self, parts: ResumedParts) {
        let (answer, answered) = oneshot::channel();
        // Wait until the migration's target task has handled the request, unless that task has already ended.
        if self.requests.send(Request::Resumed(parts, answer)).await.is_ok() {
            let _ = answered.await;
        }
    }

    /// Discards the incoming migration, releasing the link and the VM.
    pub async fn discard(&self) {
        let (answer, answered) = oneshot::channel();
        if self.requests.send(Request::Discard(answer)).await.is_ok() {
            let _ = answered.await;
        }
    }
}

/// Entry point for the target side of a live migration.
#[derive(Debug)]
pub struct TargetTask;

impl TargetTask {
    /// Starts listening on a new thread. The socket is bound when this returns.
    ///
    /// # Errors
    /// The address can't be listened on, or a thread could not be started.
    pub fn listen<V: TargetVm>(
        identity: Identity,
        config: TargetConfig,
        vm: Arc<V>,
    ) -> Result<TargetHandle, SpawnError> {
        let (requests, requested) = mpsc::channel(QUEUE_REQUESTS);
        let kept = if config.kept.is_some() { Kept::Image } else { Kept::Nothing };
        let settings =
            TargetSettings { migration: config.migration, vm: config.vm, page_count: vm.page_count(), kept };
        let target = Target::new(settings);
        let (published, phase) = watch::channel(target.phase());
        let (bound, is_bound) = std::sync::mpsc::channel();
        let fingerprint = identity.fingerprint();
        let (sender, events_in) = mpsc::channel(QUEUE_EVENTS);
        let events = LinkEvents { events: sender, link: NO_LINK };
        let (jobs, queued) = mpsc::channel(QUEUE_BATCHES * usize::from(BULK_STREAMS_MAX));
        let (urgent, queued_urgent) = mpsc::channel(QUEUE_URGENT);
        let meter = Arc::new(CpuMeter::default());
        let ahead = config.kept.is_none().then(|| Prefaulter::of(vm.clone(), meter.clone()));
        let driver = Driver {
            vm,
            identity: identity.clone(),
            listen_ip: config.listen_ip,
            listen_ports: config.listen_ports.clone(),
            source_fingerprint: config.source_fingerprint,
            target,
            rehash: config.rehash,
            kept: config.kept,
            migration: config.migration,
            meter: meter.clone(),
            waits: Arc::default(),
            origin: Instant::now(),
            events,
            batches: Batches { jobs, urgent, prefaulter: ahead },
            queued: Some((queued, queued_urgent)),
            published,
            link: None,
            link_number: NO_LINK,
            may_rejoin: false,
        };
        spawn_driver("migrate-in", &meter, move || async move {
            match endpoint::server(
                &identity,
                config.listen_ip,
                config.listen_ports.as_ref(),
                config.source_fingerprint,
            ) {
                Ok(endpoint) => {
                    let _ = bound.send(endpoint.local_addr().map_err(SpawnError::Thread));
                    driver.run(endpoint, requested, events_in).await;
                }
                Err(error) => drop(bound.send(Err(error))),
            }
        })?;
        let ended =
            || SpawnError::Thread(std::io::Error::other("the thread exited before it started listening"));
        let address = is_bound.recv().map_err(|_| ended())??;
        Ok(TargetHandle { address, fingerprint, requests, phase })
    }
}

/// Input queues of the thread that applies received pages: ordinary jobs, and urgent post-copy batches that overtake
/// them.
type Queued = (mpsc::Receiver<ApplyJob>, mpsc::Receiver<Pieces>);

struct Driver<V> {
    vm: Arc<V>,
    identity: Identity,
    listen_ip: IpAddr,
    listen_ports: Option<RangeInclusive<u16>>,
    source_fingerprint: CertificateFingerprint,
    target: Target,
    rehash: Rehash,
    /// The VM's retained memory image, held until the thread that applies pages starts and takes it.
    kept: Option<RetainedPages>,
    migration: MigrationId,
    meter: Arc<CpuMeter>,
    waits: Arc<FaultWaits>,
    origin: Instant,
    events: LinkEvents<TargetEvent>,
    batches: Batches,
    /// Job queues for the thread that applies received pages, held here until that thread starts.
    queued: Option<Queued>,
    published: watch::Sender<TargetPhase>,
    link: Option<Link>,
    link_number: LinkNumber,
    /// Whether the source may reconnect with a new link, as it can during post-copy.
    may_rejoin: bool,
}

impl<V: TargetVm> Driver<V> {
    async fn run(
        mut self,
        endpoint: quinn::Endpoint,
        mut requests: mpsc::Receiver<Request>,
        mut events: mpsc::Receiver<(LinkNumber, TargetEvent)>,
    ) {
        let (accepted, mut connections) = mpsc::channel(1);
        tokio::spawn(target_link::accept(endpoint.clone(), accepted));
        while !self.target.phase().is_final() {
            let event = tokio::select! {
                Some(request) = requests.recv() => self.request(request),
                Some((link, event)) = events.recv() => {
                    if link != NO_LINK && link != self.link_number {
                        continue;
                    }
                    event
                }
                Some(connection) = connections.recv() => {
                    self.connected(connection);
                    continue;
                }
            };
            self.handle(event);
        }
        drop(requests);
        self.close(&endpoint).await;
    }

    /// Accepts the migration source's first authenticated connection. Later ones are rejected, except during post-copy,
    /// where they replace the existing connection.
    fn connected(&mut self, connection: quinn::Connection) {
        if let Some(old) = self.link.take() {
            if !self.may_rejoin {
                connection.close(1_u8.into(), b"this migration has its source already");
                self.link = Some(old);
                return;
            }
            old.connection.close(0_u8.into(), b"the source has a new link");
            self.handle(TargetEvent::LinkLost { error: "the source reconnected".to_owned() });
        }
        let version = agreed(&connection).number();
        tracing::info!(migration = %self.migration, version, "agreed with the source");
        self.link_number = LinkNumber(self.link_number.0 + 1);
        let events = LinkEvents { events: self.events.events.clone(), link: self.link_number };
        self.link = Some(target_link::serve(connection, events, self.batches.clone()));
    }

    fn request(&mut self, request: Request) -> TargetEvent {
        // Reply before executing the request. The reply only confirms receipt, and the driver executes each request
        // before it takes the next.
        match request {
            Request::Resumed(parts, answer) => {
                let _ = answer.send(());
                TargetEvent::Resumed(parts)
            }
            Request::Discard(answer) => {
                let _ = answer.send(());
                TargetEvent::Discard
            }
        }
    }

    fn handle(&mut self, event: TargetEvent) {
        for command in self.target.handle(Moment(self.origin.elapsed()), event) {
            self.execute(command);
        }
        let phase = self.target.phase();
        if phase != *self.published.borrow() {
            tracing::info!(migration = %self.migration, ?phase, "migration target");
            self.published.send_replace(phase);
        }
    }

    fn execute(&mut self, command: TargetCommand) {
        match command {
            TargetCommand::Receive { streams, connections, hashes } => {
                self.receive(streams, hashes);
                self.listen_more(connections - 1);
            }
            TargetCommand::Send(message) => {
                if matches!(message, ToSource::Resumed { .. } | ToSource::Complete) {
                    self.send(&self.spent());
                }
                self.send(&message);
            }
            TargetCommand::LoadState(bytes) => self.load_state(bytes),
            TargetCommand::HashMemory => self.job(ApplyJob::Prove(self.rehash)),
            TargetCommand::BeginOnDemand { round, missing } => {
                self.may_rejoin = true;
                self.job(ApplyJob::BeginOnDemand { round, missing });
            }
            TargetCommand::ListMissing => self.job(ApplyJob::ListMissing),
            TargetCommand::Starve(supply) => self.job(ApplyJob::Starve(supply)),
            TargetCommand::CloseLink => {
                if let Some(link) = &self.link {
                    link.connection.close(0_u8.into(), b"discarded by the target");
                }
            }
        }
    }

    fn send(&self, message: &ToSource) {
        if let Some(link) = &self.link
            && link.messages.try_send(control::encode(message)).is_err()
        {
            link.connection.close(1_u8.into(), b"the source does not read");
        }
    }

    fn spent(&self) -> ToSource {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let (waits, waited) = self.waits.total();
        ToSource::Spent { cpu_us: micros(self.meter.total()), waits, waited_us: micros(waited) }
    }

    /// Queues a job for the thread that writes received pages to guest memory. Jobs keep their order, because this
    /// runtime starts tasks in spawn order and the channel is fair.
    fn job(&self, job: ApplyJob) {
        let jobs = self.batches.jobs.clone();
        tokio::spawn(async move { jobs.send(job).await });
    }

    /// Starts the apply thread, which owns the received memory.
    fn receive(&mut self, streams: u8, hashes: KeepHashes) {
        let Some(queued) = self.queued.take() else { return };
        let (vm, events) = (self.vm.clone(), self.events.clone());
        let (meter, waits) = (self.meter.clone(), self.waits.clone());
        let mut applier = PageApplier::new(vm.page_count(), streams, hashes);
        if let Some(kept) = self.kept.take() {
            if let Some(link) = &self.link
                && let Some(index) = index::encode(&kept, agreed(&link.connection))
            {
                tokio::spawn(target_link::send_index(link.connection.clone(), index));
            }
            applier.use_retained_image(kept.hashes);
        }
        tokio::task::spawn_blocking(move || {
            let _counted = meter.count();
            apply_jobs(&*vm, applier, queued, (&events, &waits));
        });
    }

    /// Opens a socket with its own thread for each additional connection.
    fn listen_more(&self, count: u8) {
        let events = self.events.clone();
        let Some(link) = &self.link else { return };
        let bulk = link.bulk(self.batches.clone());
        let (identity, ip, pinned) = (self.identity.clone(), self.listen_ip, self.source_fingerprint);
        let (meter, ports) = (self.meter.clone(), self.listen_ports.clone());
        tokio::task::spawn_blocking(move || {
            let listen = |_| target_link::listen_bulk(&identity, (ip, ports.clone()), pinned, &bulk, &meter);
            let event = match (0..count).map(listen).collect() {
                Ok(ports) => TargetEvent::Listening { ports },
                Err(error) => TargetEvent::Failed(TargetFailure::Link { error }),
            };
            let _ = events.blocking_send(event);
        });
    }

    fn load_state(&self, bytes: Vec<u8>) {
        let (vm, events) = (self.vm.clone(), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let event = match vm.load_state(&bytes) {
                Ok(()) => TargetEvent::StateLoaded,
                Err(error) => TargetEvent::Failed(TargetFailure::State { error: error.to_string() }),
            };
            let _ = events.blocking_send(event);
        });
    }

    /// Closes the endpoint after waiting for the source to close the link, which shows that the last message has
    /// arrived.
    async fn close(&mut self, endpoint: &quinn::Endpoint) {
        if let Some(link) = self.link.take() {
            drop(link.messages);
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, link.connection.closed()).await;
        }
        endpoint.close(0_u8.into(), b"ended by the target");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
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
            for event in apply_job(vm, &mut applier, job, (events, waits)) {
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

fn apply_job<V: TargetVm>(
    vm: &V,
    applier: &mut PageApplier,
    job: ApplyJob,
    (events, waits): (&LinkEvents<TargetEvent>, &Arc<FaultWaits>),
) -> Vec<TargetEvent> {
    let failed = |error: &dyn std::fmt::Display| {
        vec![TargetEvent::Failed(TargetFailure::Pages { error: error.to_string() })]
    };
    match job {
        ApplyJob::Urgent => Vec::new(),
        ApplyJob::Batch { stream, batch } => match apply_batch(vm, applier, stream, batch, waits) {
            Ok(_) if applier.has_filled() => {
                vm.end_on_demand();
                vec![TargetEvent::Filled]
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
    }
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
