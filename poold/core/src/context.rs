//! The context shared by all tasks of a host: its configuration, access to the pool state, and helpers to propose
//! changes.

use crate::{
    auth::Principal,
    config::{MemoryProof, QemuSettings, values::PortRange},
    consensus::{Consensus, HostClients, ProposeError, ProposeMeta, ReadError, await_store_reports},
    progress::ProgressBook,
    transfer_sessions::TransferSessions,
};
use pool_http::proxy::ProxySettings;
use pool_state::{Command, Outcome, PoolState, Timing};
use proto::{HostId, v1::RequestMeta};
use std::num::NonZero;
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Timeout for a linearizable read: longer than an election, but shorter than the client's timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// How long to wait for a committed entry to be applied on this host.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between attempts to bring this host's copy of the pool state up to date.
const CATCH_UP_RETRY: Duration = Duration::from_millis(100);

/// The shared context of this host's daemon. Clones share it.
#[derive(Clone)]
pub struct NodeContext {
    /// This host's ID.
    pub host: HostId,
    /// This host's data directory.
    pub data_dir: PathBuf,
    /// This host's listen address: TCP for gRPC, UDP for the replica server.
    pub address: SocketAddr,
    /// Additional address of the replica server, if storage uses a separate network.
    pub storage_address: Option<SocketAddr>,
    /// IP address for live migration, if migration uses a separate network.
    pub migration_address: Option<IpAddr>,
    /// UDP ports for incoming migrations; `None` allows any port.
    pub migration_ports: Option<PortRange>,
    /// Threads for the replica connections of each disk.
    pub replica_threads: NonZero<u8>,
    /// Memory that VMs may use at this host.
    pub vm_memory_bytes: u64,
    /// The highest feature level that this host supports.
    pub feature_level: u32,
    /// How memory is verified in outgoing migrations.
    pub memory_proof: MemoryProof,
    /// Whether this host is a witness, which only votes.
    pub witness: bool,
    /// The program to run for alerts, with its arguments; empty if there is none.
    pub event_command: Vec<String>,
    /// The configured folder of the package `poold-guest`.
    pub guest_dir: Option<PathBuf>,
    /// The programs for q35 VMs.
    pub qemu: QemuSettings,
    /// The HTTP proxy for downloads.
    pub proxy: ProxySettings,
    /// The Raft member, through which the pool state is read and changed.
    pub consensus: Consensus,
    /// gRPC channels to the other hosts.
    pub clients: HostClients,
    /// Transfer sessions: volumes that are being imported or exported for clients.
    pub transfer_sessions: TransferSessions,
    /// Progress of the tasks that this host executes.
    pub progress: ProgressBook,
    /// Cancelled when the daemon shuts down.
    pub shutdown: CancellationToken,
}

pool_state::declare_thread_safe!(NodeContext);

/// Error from proposing a host's report to the pool.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The Raft proposal was rejected or timed out.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The Raft log entry was committed, but this host did not apply it before the timeout.
    #[error("entry {index} is committed but not applied here yet")]
    Lagging {
        /// Log index of the committed entry.
        index: u64,
    },
}

impl NodeContext {
    /// Returns a linearizable state if one is available quickly, or else the local state, whose age is reported to the
    /// client.
    pub async fn fresh(&self) -> Arc<PoolState> {
        self.consensus.fresh().await
    }

    /// Returns a linearizable state, which includes every change acknowledged before the call.
    ///
    /// # Errors
    /// No quorum can be reached.
    pub async fn read(&self) -> Result<Arc<PoolState>, Status> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.consensus.read_linearizable()).await;
        read.unwrap_or(Err(ReadError::NoQuorum)).map_err(Status::from)
    }

    /// Waits until this host has applied all Raft entries committed before the call. Returns false if the daemon shuts
    /// down first.
    ///
    /// A restarted daemon begins with an outdated pool state, while local processes, replicas and images may be newer.
    /// The daemon must not stop or remove any of them before it has caught up.
    pub async fn caught_up(&self) -> bool {
        loop {
            tokio::select! {
                state = self.consensus.read_linearizable() => match state {
                    Ok(state) if state.settings.is_initialised() => return true,
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "waiting for the pool's current state"),
                },
                () = self.shutdown.cancelled() => return false,
            }
            tokio::time::sleep(CATCH_UP_RETRY).await;
        }
    }

    /// Returns the pool's timings, waiting for an initialised state if the host has just joined. Returns `None` if the
    /// daemon shuts down first.
    pub async fn timing(&self) -> Option<Timing> {
        let mut states = self.consensus.watch();
        tokio::select! {
            state = states.wait_for(|state| state.settings.is_initialised()) => Some(state.ok()?.settings.timing),
            () = self.shutdown.cancelled() => None,
        }
    }

    /// Proposes a client's change. Returns the outcome and a state in which the change is applied.
    ///
    /// # Errors
    /// The proposal is rejected or can't be committed; the status is ready to return to the client.
    pub async fn change(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        command: Command,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        let request_id = meta.map(|meta| meta.request_id).filter(|id| !id.is_empty());
        let meta = ProposeMeta { request_id, principal: principal.to_string() };
        await_store_reports(self.consensus.watch()).await;
        let request_id =
            meta.request_id.as_deref().map_or("", pool_state::state::request::client_id).to_owned();
        let proposed = self.consensus.propose(command, meta).await;
        let (index, outcome) =
            proposed.map_err(|error| crate::scope::redact(&self.consensus.unfiltered(), error.into()))?;
        let applied = self.applied(index).await;
        let state = applied.map_err(|error| {
            Status::unavailable(format!("the change was made, but its result can't be shown: {error}"))
        })?;
        if state.hides(outcome) {
            return Err(crate::status::rejected(&pool_state::Rejection::RequestIdReused { request_id }));
        }
        Ok((outcome, state))
    }

    /// Proposes a report from this host and waits until it is applied locally.
    ///
    /// # Errors
    /// The proposal is rejected, can't be committed, or is not applied locally in time.
    pub async fn try_report(&self, command: Command) -> Result<(), ReportError> {
        let meta = ProposeMeta { request_id: None, principal: self.host.to_string() };
        let (index, _) = self.consensus.propose(command, meta).await?;
        self.applied(index).await?;
        Ok(())
    }

    /// Proposes `command`, which reports something that this host has observed. A failure is only logged; the caller
    /// repeats the report if it is still true.
    pub async fn report(&self, command: Command) {
        tracing::debug!(?command, "proposing");
        log_report(self.try_report(command).await);
    }

    /// Proposes a command that this host decided on as leader of `term`, provided it is still leader in that term. A
    /// failure is only logged, because the leader decides on the command again if it is still due.
    pub async fn report_as_leader(&self, term: u64, command: Command) {
        tracing::debug!(?command, term, "proposing as leader");
        let meta = ProposeMeta { request_id: None, principal: self.host.to_string() };
        let proposed = async {
            let (index, _) = self.consensus.propose_as_leader(term, command, meta).await?;
            self.applied(index).await?;
            Ok(())
        };
        log_report(proposed.await);
    }

    /// Waits until the entry at `index` is applied locally, and returns that state.
    ///
    /// # Errors
    /// This host does not apply the entry in time.
    pub async fn applied(&self, index: u64) -> Result<Arc<PoolState>, ReportError> {
        let mut states = self.consensus.watch();
        let seen = states.wait_for(|state| state.revision >= index);
        let applied = match tokio::time::timeout(CATCH_UP_TIMEOUT, seen).await {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) | Err(_) => Err(ReportError::Lagging { index }),
        };
        applied.map(crate::scope::visible)
    }
}

fn log_report(result: Result<(), ReportError>) {
    match result {
        Ok(()) => {}
        Err(ReportError::Propose(ProposeError::Rejected(rejection))) => {
            tracing::debug!(%rejection, "a proposal was rejected");
        }
        Err(error) => tracing::warn!(%error, "a proposal was not accepted"),
    }
}
