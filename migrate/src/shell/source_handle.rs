//! Configuration of the source side of a migration, and the handle that controls it.

use crate::{
    converge::{DOWNTIME_LIMIT_DEFAULT, Policy},
    handover::ClosedVolumes,
    source::{
        AbortCause, CancelRefused, CommitRefused, Outcome, OutcomeConflict, Proof, ReclaimRefused,
        SourcePhase, SourceProgress,
    },
};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    num::NonZeroU64,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};
use types::{CertificateFingerprint, MigrationId, VmId};

/// Default number of bulk streams. With two, a lost packet delays only half of the pages.
const STREAMS_DEFAULT: u8 = 2;

/// Configuration of an outgoing migration.
#[derive(Debug, Clone)]
pub struct SourceConfig {
    pub migration: MigrationId,
    /// VM to migrate.
    pub vm: VmId,
    /// Local address to send from.
    pub local_ip: IpAddr,
    /// All paths to the target, best first. The first begins at `local_ip`.
    pub paths: Vec<sockets::Path>,
    /// Address on which the target listens.
    pub target: SocketAddr,
    /// Fingerprint of the only certificate accepted from the target.
    pub target_fingerprint: CertificateFingerprint,
    /// Policy for making pre-copy converge.
    pub policy: Policy,
    /// Downtime to aim for; zero selects the default.
    pub downtime_limit: Duration,
    /// Bandwidth limit for page data; `None` for unlimited.
    pub bandwidth_bytes_per_s: Option<NonZeroU64>,
    /// Memory verification mode.
    pub proof: Proof,
    /// Number of bulk streams, 1 to [`crate::wire::BULK_STREAMS_MAX`].
    pub streams: u8,
    /// Number of connections that carry the bulk streams, 1 to [`crate::wire::CONNECTIONS_MAX`]. Each keeps one thread
    /// busy on both sides, so more than one helps only if cores are idle.
    pub connections: u8,
}

impl SourceConfig {
    /// Creates a migration source's configuration with the default policy and limits.
    #[must_use]
    pub fn new(
        migration: MigrationId,
        vm: VmId,
        target: SocketAddr,
        target_fingerprint: CertificateFingerprint,
    ) -> Self {
        let local_ip =
            if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
        Self {
            migration,
            vm,
            local_ip,
            paths: Vec::new(),
            target,
            target_fingerprint,
            policy: Policy::Default,
            downtime_limit: DOWNTIME_LIMIT_DEFAULT,
            bandwidth_bytes_per_s: None,
            proof: Proof::default(),
            streams: STREAMS_DEFAULT,
            connections: 1,
        }
    }

    /// Sets the number of connections, and raises the number of streams so that each connection has at least one.
    #[must_use]
    pub fn with_connections(self, connections: u8) -> Self {
        Self { connections, streams: self.streams.max(connections), ..self }
    }
}

pub(super) enum Request {
    CommitProposed(oneshot::Sender<Result<(), CommitRefused>>),
    Outcome(Outcome, oneshot::Sender<Result<(), OutcomeConflict>>),
    Cancel(oneshot::Sender<Result<(), CancelRefused>>),
    TakeIndex(oneshot::Sender<Option<Vec<u8>>>),
    Reclaimed(oneshot::Sender<Result<(), ReclaimRefused>>),
    VolumesClosed(Option<ClosedVolumes>),
}

/// Handle that controls an outgoing migration. Clones refer to the same migration; dropping all handles does not stop
/// it.
#[derive(Debug, Clone)]
pub struct SourceHandle {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) progress: watch::Receiver<SourceProgress>,
}

impl SourceHandle {
    /// Returns a watch channel with the migration's phase and progress.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<SourceProgress> {
        self.progress.clone()
    }

    /// Must be called right before the commit is proposed. After `Ok`, the source does not resume the VM until
    /// [`Self::outcome`] is called.
    ///
    /// # Errors
    /// The source has aborted, or is not paused yet.
    pub async fn commit_proposed(&self) -> Result<(), CommitRefused> {
        let gone = CommitRefused::Aborted { cause: self.gone() };
        self.ask(Request::CommitProposed).await.unwrap_or(Err(gone))
    }

    /// Reports the pool's decision to the source. Idempotent.
    ///
    /// # Errors
    /// The decision contradicts what the source has already done. If the VM runs on this host, the caller must stop it.
    pub async fn outcome(&self, outcome: Outcome) -> Result<(), OutcomeConflict> {
        let phase = self.progress.borrow().phase.name();
        self.ask(|answer| Request::Outcome(outcome, answer))
            .await
            .unwrap_or(Err(OutcomeConflict { outcome, phase }))
    }

    /// Passes the volumes of a released guest to the target; `None` if it must recover them.
    pub async fn volumes_closed(&self, volumes: Option<ClosedVolumes>) {
        // Without the driver the link is gone too, and the target decides by itself.
        let _ = self.requests.send(Request::VolumesClosed(volumes)).await;
    }

    /// Cancels the migration. The VM is running again once the phase is `Aborted`.
    ///
    /// # Errors
    /// Fails if the migration's commit has already been proposed to the pool.
    pub async fn cancel(&self) -> Result<(), CancelRefused> {
        self.ask(Request::Cancel).await.unwrap_or(Ok(()))
    }

    /// Tells the migration's source to take the VM back after the commit. The pool must have returned the VM to this
    /// host, its volumes must be re-attached, and it must never have run on the target. The VM is running again once
    /// the phase is `Aborted`.
    ///
    /// # Errors
    /// Fails if the VM has run on the target, or if the migration was never committed.
    pub async fn reclaimed(&self) -> Result<(), ReclaimRefused> {
        let phase = self.progress.borrow().phase.name();
        self.ask(Request::Reclaimed).await.unwrap_or(Err(ReclaimRefused::NotCommitted { phase }))
    }

    /// After a completed migration, builds the index (see [`crate::index`]) of the source's memory as the target
    /// received it. It is built on request so that it does not delay the migration. Returns `None` if it would be too
    /// large.
    pub async fn take_index(&self) -> Option<Vec<u8>> {
        self.ask(Request::TakeIndex).await.flatten()
    }

    async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.requests.send(request(answer)).await.ok()?;
        answered.await.ok()
    }

    /// Returns the abort cause to report if the driver thread is gone, which happens only after a panic.
    fn gone(&self) -> AbortCause {
        match &self.progress.borrow().phase {
            SourcePhase::Aborted { cause } | SourcePhase::Lost { cause, .. } => cause.clone(),
            _ => AbortCause::Vm { error: "the migration thread has exited".to_owned() },
        }
    }
}
