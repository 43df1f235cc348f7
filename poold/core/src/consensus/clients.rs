//! Connections to the other hosts: encrypted, authenticated on both sides, made when first needed.
//!
//! ```text
//!  Raft, leases ──────────▶ one connection a host     [`Purpose::Control`]
//!  questions, commands ───▶ one connection a host     [`Purpose::Calls`]
//!  images, exports, ──────▶ one connection a transfer
//!  consoles, snapshots
//! ```
//! A connection has one window for all its streams. When the reader of one stands still, its data fills the window, and every other
//! answer waits. So nothing that a host lives by shares a connection with what a client reads, and no client with another.

use crate::identity::{HostIdentity, SharedIdentity, end_of_pem};
use pool_state::PoolState;
use proto::HostId;
use proto::limits::{CHECK_MESSAGE_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX};
use proto::v1::agent_service_client::AgentServiceClient;
use proto::v1::check_agent_service_client::CheckAgentServiceClient;
use proto::v1::lease_service_client::LeaseServiceClient;
use proto::v1::raft_service_client::RaftServiceClient;
use proto::v1::start_service_client::StartServiceClient;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

/// A host that is up answers a connection attempt within this time also under load; a dead one must not hold us longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection whose peer is silent this long is given up, so that a host that vanished is noticed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a connection that is kept is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Purpose {
    /// Raft and leases: a host lives by their answers.
    Control,
    /// Calls with one short answer.
    Calls,
}

/// There is no way to a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The state knows no such host.
    #[error("{host} is not a member of the pool")]
    UnknownHost { host: HostId },
    /// Its address is none.
    #[error("{host} has the unusable address `{address}`: {cause}")]
    BadAddress { host: HostId, address: String, cause: String },
}

/// Channels to the other hosts; clones share them.
#[derive(Clone)]
pub struct HostClients {
    shared: Arc<Shared>,
}

/// A channel, and what it was made with.
struct Made {
    address: String,
    identity: Arc<HostIdentity>,
    channel: Channel,
}

struct Shared {
    identity: SharedIdentity,
    state: watch::Receiver<Arc<PoolState>>,
    channels: Mutex<HashMap<(HostId, Purpose), Made>>,
    silent: Mutex<HashSet<HostId>>,
    /// Hosts whose new addresses the state doesn't have yet.
    moved: Mutex<HashMap<HostId, Moved>>,
}

/// A host that listens at another address than before.
struct Moved {
    /// What the state says.
    from: String,
    to: SocketAddr,
}

impl HostClients {
    /// Channels that show what `identity` holds when they are made, and take addresses from the published state.
    #[must_use]
    pub fn new(identity: SharedIdentity, state: watch::Receiver<Arc<PoolState>>) -> Self {
        let (channels, silent, moved) = (Mutex::default(), Mutex::default(), Mutex::default());
        Self { shared: Arc::new(Shared { identity, state, channels, silent, moved }) }
    }

    /// Fingerprint of the certificate that browsers see at this host; empty: there is none yet.
    #[must_use]
    pub fn web_fingerprint(&self) -> String {
        let web = self.shared.identity.watch_web();
        web.borrow().as_ref().map(|identity| identity.fingerprint()).unwrap_or_default()
    }

    /// Unix time at which the certificate ends that this host shows to the pool; 0: it has none.
    #[must_use]
    pub fn certificate_ends_ms(&self) -> u64 {
        end_of_pem(&self.shared.identity.present().cert_pem).unwrap_or_default()
    }

    fn address(&self, host: HostId) -> Result<String, ClientError> {
        let state = self.shared.state.borrow().clone();
        let member = state.hosts.get(&host).ok_or(ClientError::UnknownHost { host })?;
        let moved = self.shared.moved.lock().unwrap_or_else(PoisonError::into_inner);
        let moved = moved.get(&host).filter(|moved| moved.from == member.address);
        Ok(moved.map_or_else(|| member.address.clone(), |moved| moved.to.to_string()))
    }

    /// Notes where a host says that it listens. It counts until the state has another address: a host that is not found follows no
    /// leader, and has no way to tell the pool where it is.
    pub fn note_address(&self, host: HostId, address: SocketAddr) {
        let state = self.shared.state.borrow().clone();
        let Some(member) = state.hosts.get(&host) else { return };
        let mut moved = self.shared.moved.lock().unwrap_or_else(PoisonError::into_inner);
        if member.address == address.to_string() {
            moved.remove(&host);
        } else {
            moved.insert(host, Moved { from: member.address.clone(), to: address });
        }
    }

    /// The kept connection to a host; it connects when first used and again when it was lost.
    fn kept(&self, host: HostId, address: &str, purpose: Purpose) -> Result<Channel, ClientError> {
        let identity = self.shared.identity.present();
        let mut channels = self.shared.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = channels.get(&(host, purpose))
            && known.address == address
            && Arc::ptr_eq(&known.identity, &identity)
        {
            return Ok(known.channel.clone());
        }
        let channel = Self::connect(host, address, &identity)?;
        let made = Made { address: address.to_owned(), identity, channel: channel.clone() };
        channels.insert((host, purpose), made);
        Ok(channel)
    }

    fn connect(host: HostId, address: &str, identity: &HostIdentity) -> Result<Channel, ClientError> {
        let bad = |cause: String| ClientError::BadAddress { host, address: address.to_owned(), cause };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&identity.ca_pem))
            .identity(Identity::from_pem(&identity.cert_pem, &identity.key_pem))
            .domain_name(crate::identity::host_domain(host));
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| endpoint.tls_config(tls))
            .map_err(|error| bad(error.to_string()))?;
        Ok(endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .tcp_nodelay(true)
            .connect_lazy())
    }

    /// Tells the operator when a host falls silent for Raft and when it is back, once each.
    pub(super) fn note_reachable(&self, host: HostId, failure: Option<&Status>) {
        let mut silent = self.shared.silent.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(status) if silent.insert(host) => match status.code() {
                Code::PermissionDenied => tracing::error!(
                    %host,
                    error = %status,
                    "the pool refuses this host; if it was taken out, stop poold and join again with an empty folder"
                ),
                _ => tracing::warn!(%host, error = %status, "a host does not answer Raft"),
            },
            Some(_) => {}
            None => {
                if silent.remove(&host) {
                    tracing::info!(%host, "the host answers Raft again");
                }
            }
        }
    }

    /// Hosts that did not answer Raft the last time.
    pub(super) fn silent(&self) -> HashSet<HostId> {
        self.shared.silent.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The agent of a host, for calls with one short answer.
    ///
    /// # Errors
    /// The host is unknown or its address unusable.
    pub fn agent(&self, host: HostId) -> Result<AgentServiceClient<Channel>, ClientError> {
        Ok(agent_client(self.kept(host, &self.address(host)?, Purpose::Calls)?))
    }

    /// The agent of a host on a connection of its own, for one transfer: a stream that may be large, or whose reader may stand still.
    ///
    /// # Errors
    /// As [`agent`](Self::agent).
    pub fn transfer(&self, host: HostId) -> Result<AgentServiceClient<Channel>, ClientError> {
        let identity = self.shared.identity.present();
        Ok(agent_client(Self::connect(host, &self.address(host)?, &identity)?))
    }

    /// The service of a host for checks, on a connection of its own.
    ///
    /// # Errors
    /// As [`agent`](Self::agent).
    pub fn check_agent(&self, host: HostId) -> Result<CheckAgentServiceClient<Channel>, ClientError> {
        let channel = Self::connect(host, &self.address(host)?, &self.shared.identity.present())?;
        Ok(CheckAgentServiceClient::new(channel).max_decoding_message_size(CHECK_MESSAGE_BYTES_MAX))
    }

    /// The lease service of a host.
    ///
    /// # Errors
    /// As [`agent`](Self::agent).
    pub fn lease(&self, host: HostId) -> Result<LeaseServiceClient<Channel>, ClientError> {
        Ok(LeaseServiceClient::new(self.kept(host, &self.address(host)?, Purpose::Control)?))
    }

    /// The Raft service of a host.
    ///
    /// # Errors
    /// As [`agent`](Self::agent).
    pub fn raft(&self, host: HostId) -> Result<RaftServiceClient<Channel>, ClientError> {
        Ok(raft_client(self.kept(host, &self.address(host)?, Purpose::Control)?))
    }

    /// The service of a host that counts starts. This host may know addresses only from before it was stopped.
    ///
    /// # Errors
    /// The address is unusable.
    pub fn starts_at(&self, host: HostId, address: &str) -> Result<StartServiceClient<Channel>, ClientError> {
        Ok(StartServiceClient::new(self.kept(host, address, Purpose::Control)?))
    }

    /// The Raft service of a host that Raft's membership may know before the applied state does.
    pub(super) fn raft_at(
        &self,
        host: HostId,
        known: &str,
    ) -> Result<RaftServiceClient<Channel>, ClientError> {
        Ok(raft_client(self.kept(host, &self.newest_address(host, known), Purpose::Control)?))
    }

    /// The same on a connection of its own, for a snapshot of the state.
    pub(super) fn raft_transfer(
        &self,
        host: HostId,
        known: &str,
    ) -> Result<RaftServiceClient<Channel>, ClientError> {
        let identity = self.shared.identity.present();
        Ok(raft_client(Self::connect(host, &self.newest_address(host, known), &identity)?))
    }

    /// The applied state may know a newer address than the membership entry does.
    pub(crate) fn newest_address(&self, host: HostId, known: &str) -> String {
        self.address(host).unwrap_or_else(|_| known.to_owned())
    }
}

fn agent_client(channel: Channel) -> AgentServiceClient<Channel> {
    AgentServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

/// A Raft client with room for a whole append (see the log's batches).
fn raft_client(channel: Channel) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}
