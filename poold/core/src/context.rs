//! What every task of this host works with: its place in the pool, the pool's state, and how changes are proposed.

use crate::{
    auth::Principal,
    config::{MemoryProof, values::PortRange},
    consensus::{Consensus, HostClients, ProposeError, ProposeMeta, ReadError, stores_told},
    loans::Loans,
    progress::ProgressBook,
};
use catalogue::proxy::ProxySettings;
use pool_state::{Command, Outcome, PoolState, Timing};
use proto::{HostId, v1::RequestMeta};
use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// How long a read that decides something may take: an election fits in, and the client still waits for the answer.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// How long an applied entry may take to be applied at this host too, before the answer goes out without it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Between two attempts to catch up with the pool.
const CATCH_UP_RETRY: Duration = Duration::from_millis(100);

/// What the node works with; clones share it.
#[derive(Clone)]
pub struct NodeContext {
    /// This host.
    pub host: HostId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// `IP:PORT`; its UDP side is the replica server's.
    pub address: SocketAddr,
    /// Where the replica server listens, too, if storage has a network of its own.
    pub storage_address: Option<SocketAddr>,
    /// What carries migrations, if they have a network of their own.
    pub migration_address: Option<IpAddr>,
    /// UDP ports for migrations to this host; none: any.
    pub migration_ports: Option<PortRange>,
    /// Memory that VMs may use at this host.
    pub vm_memory_bytes: u64,
    /// The highest feature level that this host supports.
    pub feature_level: u32,
    /// How the memory of VMs that move away is proved.
    pub memory_proof: MemoryProof,
    /// Whether this host only votes.
    pub witness: bool,
    /// Program that is told of alerts, with its arguments; empty: none.
    pub event_command: Vec<String>,
    /// The HTTP proxy for downloads.
    pub proxy: ProxySettings,
    /// The pool's state.
    pub consensus: Consensus,
    /// Channels to the other hosts.
    pub clients: HostClients,
    /// Volumes that are being filled or read for clients.
    pub loans: Loans,
    /// How far work on tasks is.
    pub progress: ProgressBook,
    /// Cancelled when the daemon shall end.
    pub shutdown: CancellationToken,
}

/// A report to the pool was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// Consensus said no, or nothing.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// It was accepted, but this host lags behind.
    #[error("entry {index} is committed but not applied here yet")]
    Lagging {
        /// Its index.
        index: u64,
    },
}

impl NodeContext {
    /// The newest state that can be had soon: linearizable, or else what this host knows, whose age the client learns.
    pub async fn fresh(&self) -> Arc<PoolState> {
        self.consensus.fresh().await
    }

    /// The state with everything that was acknowledged before.
    ///
    /// # Errors
    /// No majority can be reached.
    pub async fn read(&self) -> Result<Arc<PoolState>, Status> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.consensus.read_linearizable()).await;
        read.unwrap_or(Err(ReadError::NoQuorum)).map_err(Status::from)
    }

    /// Waits until this host's state contains everything that was committed before now; false at a shutdown.
    ///
    /// A restarted daemon begins with an old state, and what it finds here (processes, replicas, images) may be newer:
    /// nothing may be ended or removed before it has caught up.
    pub async fn caught_up(&self) -> bool {
        loop {
            tokio::select! {
                state = self.consensus.read_linearizable() => match state {
                    Ok(state) if state.settings.is_initialised() => return true,
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%error, "waiting for the pool's present state"),
                },
                () = self.shutdown.cancelled() => return false,
            }
            tokio::time::sleep(CATCH_UP_RETRY).await;
        }
    }

    /// The pool's timings. A host that has just joined first waits for a state that has them; none at a shutdown.
    pub async fn timing(&self) -> Option<Timing> {
        let mut states = self.consensus.watch();
        tokio::select! {
            state = states.wait_for(|state| state.settings.is_initialised()) => Some(state.ok()?.settings.timing),
            () = self.shutdown.cancelled() => None,
        }
    }

    /// Proposes a client's change. Returns its outcome and a state that contains it.
    ///
    /// # Errors
    /// As the pool decides, for the client.
    pub async fn change(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        command: Command,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        let request_id = meta.map(|meta| meta.request_id).filter(|id| !id.is_empty());
        let meta = ProposeMeta { request_id, principal: principal.to_string() };
        stores_told(self.consensus.watch()).await;
        let (index, outcome) = self.consensus.propose(command, meta).await?;
        let applied = self.applied(index).await;
        let state = applied.map_err(|error| Status::unavailable(format!("done, but not shown: {error}")))?;
        Ok((outcome, state))
    }

    /// Proposes a report of this host and waits until its effect is seen here.
    ///
    /// # Errors
    /// As the pool decides.
    pub async fn try_report(&self, command: Command) -> Result<(), ReportError> {
        let meta = ProposeMeta { request_id: None, principal: self.host.to_string() };
        let (index, _) = self.consensus.propose(command, meta).await?;
        self.applied(index).await?;
        Ok(())
    }

    /// Proposes a report of this host that will be made again if it is still true.
    pub async fn report(&self, command: Command) {
        tracing::debug!(?command, "proposing");
        log_report(self.try_report(command).await);
    }

    /// Proposes what this host decided as the leader of `term`, if it still is; it is decided again if it is still due.
    pub async fn decree(&self, term: u64, command: Command) {
        tracing::debug!(?command, term, "proposing as leader");
        let meta = ProposeMeta { request_id: None, principal: self.host.to_string() };
        let proposed = async {
            let (index, _) = self.consensus.propose_as_leader(term, command, meta).await?;
            self.applied(index).await?;
            Ok(())
        };
        log_report(proposed.await);
    }

    /// A local state that contains the entry.
    ///
    /// # Errors
    /// This host lags behind.
    pub async fn applied(&self, index: u64) -> Result<Arc<PoolState>, ReportError> {
        let mut states = self.consensus.watch();
        let seen = states.wait_for(|state| state.revision >= index);
        match tokio::time::timeout(CATCH_UP_TIMEOUT, seen).await {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) | Err(_) => Err(ReportError::Lagging { index }),
        }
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
