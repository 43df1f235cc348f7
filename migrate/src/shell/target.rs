//! Target-side driver: runs the [`Target`] state machine against a real VM and a real link.

use super::{
    LinkEvents, LinkNumber, NO_LINK, QUEUE_EVENTS, SpawnError,
    copier::{TargetContext, TargetCopier},
    endpoint,
    identity::Identity,
    rehash::Rehash,
    spawn_driver,
    target_link::{self, Link},
    target_pages::PageReceiver,
    target_stream::StreamReceiver,
    tls::agreed,
};
use crate::{
    handover::Handover,
    index::RetainedPages,
    machine::TargetVm,
    moment::Moment,
    source::ResumedParts,
    stream::StreamTarget,
    target::{Target, TargetCommand, TargetEvent, TargetFailure, TargetPhase, TargetSettings},
    wire::{Kept, ToSource, control},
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
    /// All paths to the source, best first. The first begins at `listen_ip`.
    pub paths: Vec<sockets::Path>,
    /// Range of ports to listen on, one per connection; `None` for any free ports.
    pub listen_ports: Option<RangeInclusive<u16>>,
    /// Fingerprint of the only certificate accepted from the source.
    pub source_fingerprint: CertificateFingerprint,
    /// How the target hashes its memory for verification.
    pub rehash: Rehash,
    /// The memory image retained from an earlier migration, if the target VM's memory was initialised from one.
    pub kept: Option<RetainedPages>,
}

impl TargetConfig {
    fn settings(&self, page_count: u64) -> TargetSettings {
        let kept = if self.kept.is_some() { Kept::Image } else { Kept::Nothing };
        TargetSettings { migration: self.migration, vm: self.vm, page_count, kept }
    }
}

/// An event, and the channel that confirms its receipt.
type Request = (TargetEvent, oneshot::Sender<()>);

/// Handle that controls an incoming migration. Clones refer to the same migration; dropping all handles does not stop
/// it.
#[derive(Debug, Clone)]
pub struct TargetHandle {
    address: SocketAddr,
    fingerprint: CertificateFingerprint,
    requests: mpsc::Sender<Request>,
    phase: watch::Receiver<TargetPhase>,
    handover: watch::Receiver<Option<Handover>>,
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
        self.send(TargetEvent::Resumed(parts)).await;
    }

    /// Returns a watch channel that is set when the source releases the guest, before any later change of the phase.
    #[must_use]
    pub fn handover(&self) -> watch::Receiver<Option<Handover>> {
        self.handover.clone()
    }

    /// Lets the source hand the guest over within the next second. The pool must have armed the migration.
    pub async fn permit_handover(&self) {
        self.send(TargetEvent::HandoverPermitted).await;
    }

    /// Fails the migration as soon as no release can be on its way, unless one arrives.
    pub async fn withdraw(&self) {
        self.send(TargetEvent::Withdraw).await;
    }

    /// Discards the incoming migration, releasing the link and the VM.
    pub async fn discard(&self) {
        self.send(TargetEvent::Discard).await;
    }

    /// Waits until the driver has taken the event, unless it has already ended.
    async fn send(&self, event: TargetEvent) {
        let (answer, answered) = oneshot::channel();
        if self.requests.send((event, answer)).await.is_ok() {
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
        mut config: TargetConfig,
        vm: Arc<V>,
    ) -> Result<TargetHandle, SpawnError> {
        let target = Target::new(config.settings(vm.page_count()));
        let (rehash, image) = (config.rehash, config.kept.take());
        Self::start(identity, config, target, |context| PageReceiver::new(vm, rehash, image, context))
    }

    /// Like [`Self::listen`], for a hypervisor in another process. The source chooses between `pages` and `stream`.
    ///
    /// # Errors
    /// The address can't be listened on, or a thread could not be started.
    pub fn listen_shared<V: TargetVm, S: StreamTarget>(
        identity: Identity,
        mut config: TargetConfig,
        pages: Arc<V>,
        stream: Arc<S>,
    ) -> Result<TargetHandle, SpawnError> {
        let target = Target::of_hypervisor(config.settings(pages.page_count()), stream.page_count());
        let (rehash, image) = (config.rehash, config.kept.take());
        Self::start(identity, config, target, |context| {
            let pages = PageReceiver::new(pages, rehash, image, context.clone());
            StreamReceiver::new(stream, pages, context)
        })
    }

    fn start<C: TargetCopier>(
        identity: Identity,
        config: TargetConfig,
        target: Target,
        copier: impl FnOnce(TargetContext) -> C,
    ) -> Result<TargetHandle, SpawnError> {
        let (requests, requested) = mpsc::channel(QUEUE_REQUESTS);
        let (published, phase) = watch::channel(target.phase());
        let (published_handover, handover) = watch::channel(None);
        let (bound, is_bound) = std::sync::mpsc::channel();
        let fingerprint = identity.fingerprint();
        let (sender, events_in) = mpsc::channel(QUEUE_EVENTS);
        let events = LinkEvents { events: sender, link: NO_LINK };
        let context = TargetContext { meter: Arc::default(), waits: Arc::default(), events };
        let meter = context.meter.clone();
        let driver = Driver {
            copier: copier(context.clone()),
            context,
            identity: identity.clone(),
            listen_ip: config.listen_ip,
            paths: config.paths.clone(),
            listen_ports: config.listen_ports.clone(),
            source_fingerprint: config.source_fingerprint,
            target,
            migration: config.migration,
            origin: Instant::now(),
            published_handover,
            published,
            link: None,
            link_number: NO_LINK,
            may_rejoin: false,
        };
        spawn_driver("migrate-in", &meter, move || async move {
            match endpoint::server(
                &identity,
                config.listen_ip,
                &config.paths,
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
        Ok(TargetHandle { address, fingerprint, requests, phase, handover })
    }
}

/// Discards the events of an abandoned attempt until it has `ended`. The next attempt would take them for its own.
async fn discard_events<E>(events: &mut mpsc::Receiver<E>, mut ended: oneshot::Receiver<()>) {
    loop {
        tokio::select! {
            _ = &mut ended => break,
            _ = events.recv() => {}
        }
    }
    while events.try_recv().is_ok() {}
}

struct Driver<C> {
    copier: C,
    context: TargetContext,
    identity: Identity,
    paths: Vec<sockets::Path>,
    listen_ip: IpAddr,
    listen_ports: Option<RangeInclusive<u16>>,
    source_fingerprint: CertificateFingerprint,
    target: Target,
    migration: MigrationId,
    origin: Instant,
    published: watch::Sender<TargetPhase>,
    published_handover: watch::Sender<Option<Handover>>,
    link: Option<Link>,
    link_number: LinkNumber,
    /// Whether the source may reconnect with a new link, as it can during post-copy.
    may_rejoin: bool,
}

impl<C: TargetCopier> Driver<C> {
    async fn run(
        mut self,
        endpoint: quinn::Endpoint,
        mut requests: mpsc::Receiver<Request>,
        mut events: mpsc::Receiver<(LinkNumber, TargetEvent)>,
    ) {
        let (accepted, mut connections) = mpsc::channel(1);
        tokio::spawn(target_link::accept(endpoint.clone(), accepted));
        while !self.target.phase().is_final() || self.target.handover().is_some_and(Handover::awaits_volumes)
        {
            let event = tokio::select! {
                Some((event, answer)) = requests.recv() => {
                    let _ = answer.send(());
                    event
                }
                Some((link, event)) = events.recv() => {
                    if link != NO_LINK && link != self.link_number {
                        continue;
                    }
                    event
                }
                Some(connection) = connections.recv() => {
                    if let Some(old) = self.link.take_if(|_| self.target.start_again()) {
                        old.connection.close(0_u8.into(), b"the source starts again");
                        discard_events(&mut events, self.copier.start_again()).await;
                    }
                    self.connected(connection);
                    continue;
                }
            };
            self.handle(event);
        }
        drop(requests);
        self.close(&endpoint).await;
    }

    /// Accepts the migration source's first authenticated connection. Later ones are rejected, except during post-copy
    /// and for a second attempt, where they replace the existing connection.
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
        let events = LinkEvents { events: self.context.events.events.clone(), link: self.link_number };
        self.link = Some(target_link::serve(connection, events, self.copier.inlet()));
    }

    fn handle(&mut self, event: TargetEvent) {
        for command in self.target.handle(Moment(self.origin.elapsed()), event) {
            self.execute(command);
        }
        if self.target.handover() != self.published_handover.borrow().as_ref() {
            self.published_handover.send_replace(self.target.handover().cloned());
        }
        let phase = self.target.phase();
        if phase != *self.published.borrow() {
            tracing::info!(migration = %self.migration, ?phase, "migration target");
            self.published.send_replace(phase);
        }
    }

    fn execute(&mut self, command: TargetCommand) {
        let connection = self.link.as_ref().map(|link| &link.connection);
        self.may_rejoin |= matches!(command, TargetCommand::BeginOnDemand { .. });
        match command {
            TargetCommand::Receive { connections, .. } => {
                self.copier.execute(command, connection);
                self.listen_more(connections - 1);
            }
            TargetCommand::Send(message) => {
                if matches!(message, ToSource::Resumed { .. } | ToSource::Complete) {
                    self.send(&self.spent());
                }
                self.send(&message);
            }
            TargetCommand::CloseLink => {
                if let Some(link) = &self.link {
                    link.connection.close(0_u8.into(), b"discarded by the target");
                }
            }
            command => self.copier.execute(command, connection),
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
        let (waits, waited) = self.context.waits.total();
        ToSource::Spent { cpu_us: micros(self.context.meter.total()), waits, waited_us: micros(waited) }
    }

    /// Opens a socket with its own thread for each additional connection.
    fn listen_more(&self, count: u8) {
        let events = self.context.events.clone();
        let Some(link) = &self.link else { return };
        let bulk = link.bulk(self.copier.inlet());
        let (identity, ip, pinned) = (self.identity.clone(), self.listen_ip, self.source_fingerprint);
        let paths = self.paths.clone();
        let (meter, ports) = (self.context.meter.clone(), self.listen_ports.clone());
        tokio::task::spawn_blocking(move || {
            let listen = |_| {
                target_link::listen_bulk(&identity, (ip, paths.clone(), ports.clone()), pinned, &bulk, &meter)
            };
            let event = match (0..count).map(listen).collect() {
                Ok(ports) => TargetEvent::Listening { ports },
                Err(error) => TargetEvent::Failed(TargetFailure::Link { error }),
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
