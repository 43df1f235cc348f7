//! gRPC connections to the other hosts: mutual TLS, opened on first use.
//!
//! ```text
//!  Raft, leases ──────────▶ one connection per host     [`Purpose::Control`]
//!  queries, commands ─────▶ one connection per host     [`Purpose::Calls`]
//!  images, exports, ──────▶ one connection per transfer
//!  consoles, snapshots
//! ```
//! An HTTP/2 connection has one flow control window for all its streams, so a stalled reader blocks every other
//! response on it. Raft and leases therefore never share a connection with data that a client reads, and no two clients
//! share one.

mod control;
mod links;

use super::relay::CONNECT_TIMEOUT;
use crate::identity::{HostIdentity, SharedIdentity, end_of_pem};
use pool_state::PoolState;
use proto::HostId;
use proto::limits::{CHECK_MESSAGE_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX};
use proto::v1::agent_service_client::AgentServiceClient;
use proto::v1::backup_agent_service_client::BackupAgentServiceClient;
use proto::v1::check_agent_service_client::CheckAgentServiceClient;
use proto::v1::host_system_service_client::HostSystemServiceClient;
use proto::v1::raft_service_client::RaftServiceClient;
use proto::v1::start_service_client::StartServiceClient;
use rand::seq::IteratorRandom as _;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

/// Timeout for the TLS handshake, which tonic's connect timeout does not cover. The kernel of a hung host accepts
/// connections, and a reset does not close them.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of other hosts through which one connection attempt tries to relay.
const RELAYS_MAX: usize = 2;

/// HTTP/2 keepalive interval and timeout, which detect a host that has vanished.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The kind of traffic on a cached connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Purpose {
    /// Raft and lease traffic, on which the host's liveness depends.
    Control,
    /// RPCs other than Raft and lease traffic that have a single short response.
    Calls,
}

/// Error from creating a client for another host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The host to connect to is not a member in this host's pool state.
    #[error("{host} is not a member of the pool")]
    UnknownHost { host: HostId },
    /// The host's address is invalid.
    #[error("{host} has the unusable address `{address}`: {cause}")]
    BadAddress { host: HostId, address: String, cause: String },
}

/// Cache of gRPC channels to the other hosts. Clones share the channels.
#[derive(Clone)]
pub struct HostClients {
    shared: Arc<Shared>,
}

/// A cached channel, with the identity that it was created with.
struct CachedChannel {
    identity: Arc<HostIdentity>,
    channel: Channel,
}

struct Shared {
    me: HostId,
    identity: SharedIdentity,
    state: watch::Receiver<Arc<PoolState>>,
    channels: Mutex<HashMap<(HostId, Purpose, String), CachedChannel>>,
    silent: Mutex<HashSet<HostId>>,
    /// Addresses that have failed lately, and are tried last.
    suspect: Mutex<HashSet<String>>,
    /// Hosts whose new addresses are not yet in the pool state.
    moved: Mutex<HashMap<HostId, AddressChange>>,
}

/// A host's change of listen address.
struct AddressChange {
    /// The host's old listen address, which the pool state still records.
    from: String,
    to: SocketAddr,
}

impl HostClients {
    /// Creates the cache. Each channel presents the certificate that `identity` holds when it is opened; addresses come
    /// from the published state.
    #[must_use]
    pub fn new(me: HostId, identity: SharedIdentity, state: watch::Receiver<Arc<PoolState>>) -> Self {
        let (channels, silent, moved) = (Mutex::default(), Mutex::default(), Mutex::default());
        Self {
            shared: Arc::new(Shared {
                me,
                identity,
                state,
                channels,
                silent,
                moved,
                suspect: Mutex::default(),
            }),
        }
    }

    /// Returns the fingerprint of the certificate that this host presents to browsers; empty if it has none yet.
    #[must_use]
    pub fn web_fingerprint(&self) -> String {
        let web = self.shared.identity.watch_web();
        web.borrow().as_ref().map(|identity| identity.fingerprint()).unwrap_or_default()
    }

    /// Returns the expiry of this host's pool certificate as Unix time in milliseconds, or 0 if it has none.
    #[must_use]
    pub fn certificate_ends_ms(&self) -> u64 {
        end_of_pem(&self.shared.identity.current().cert_pem).unwrap_or_default()
    }

    /// Returns a host's address on the best link that works.
    pub fn address(&self, host: HostId) -> Result<String, ClientError> {
        Ok(self.addresses(host, self.main_address(host)?).swap_remove(0))
    }

    fn main_address(&self, host: HostId) -> Result<String, ClientError> {
        let state = self.shared.state.borrow().clone();
        let member = state.hosts.get(&host).ok_or(ClientError::UnknownHost { host })?;
        let moved = self.shared.moved.lock().unwrap_or_else(PoisonError::into_inner);
        let moved = moved.get(&host).filter(|moved| moved.from == member.address);
        Ok(moved.map_or_else(|| member.address.clone(), |moved| moved.to.to_string()))
    }

    /// Records the address that a host announces, which overrides its address in the pool state until the state's
    /// address changes. A host that is unreachable at its recorded address follows no leader, so it can't update that
    /// address through Raft.
    pub fn note_address(&self, host: HostId, address: SocketAddr) {
        let state = self.shared.state.borrow().clone();
        let Some(member) = state.hosts.get(&host) else { return };
        let mut moved = self.shared.moved.lock().unwrap_or_else(PoisonError::into_inner);
        if member.address == address.to_string() {
            moved.remove(&host);
        } else {
            moved.insert(host, AddressChange { from: member.address.clone(), to: address });
        }
    }

    /// Returns the cached channel to a host, which connects on first use and reconnects after a failure.
    fn cached_channel(&self, host: HostId, address: &str, purpose: Purpose) -> Result<Channel, ClientError> {
        let identity = self.shared.identity.current();
        let mut channels = self.shared.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (host, purpose, address.to_owned());
        if let Some(known) = channels.get(&key)
            && Arc::ptr_eq(&known.identity, &identity)
        {
            return Ok(known.channel.clone());
        }
        let spares = self.spare_addresses(host);
        let is_main = !spares.contains(&key.2);
        let channel = match purpose {
            Purpose::Control => self.connect_control(host, address, &identity, is_main)?,
            Purpose::Calls => Self::connect(host, address, &identity)?,
        };
        // Close the channels to former addresses.
        let main = self.main_address(host).ok();
        channels
            .retain(|(other, _, at), _| *other != host || spares.contains(at) || main.as_ref() == Some(at));
        channels.insert(key, CachedChannel { identity, channel: channel.clone() });
        Ok(channel)
    }

    fn connect(host: HostId, address: &str, identity: &HostIdentity) -> Result<Channel, ClientError> {
        let bad = |cause: String| ClientError::BadAddress { host, address: address.to_owned(), cause };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&identity.ca_pem))
            .identity(Identity::from_pem(&identity.cert_pem, &identity.key_pem))
            .domain_name(crate::identity::host_domain(host))
            .timeout(HANDSHAKE_TIMEOUT);
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .and_then(|endpoint| endpoint.tls_config(tls))
            .map_err(|error| bad(error.to_string()))?;
        Ok(with_keepalive(endpoint).tcp_nodelay(true).connect_timeout(CONNECT_TIMEOUT).connect_lazy())
    }

    /// Returns clients for a few random hosts that might reach `target`.
    fn relays_to(&self, target: HostId) -> Vec<(HostId, RaftServiceClient<Channel>)> {
        let (state, identity) = (self.shared.state.borrow().clone(), self.shared.identity.current());
        let others =
            state.members().filter(|host| host.is_up() && ![target, self.shared.me].contains(&host.id));
        let client = |id| {
            Some((id, raft_client(self.connect_control(id, &self.address(id).ok()?, &identity, false).ok()?)))
        };
        others.sample(&mut rand::rng(), RELAYS_MAX).iter().filter_map(|host| client(host.id)).collect()
    }

    /// Logs once when a host stops answering Raft, and once when it answers again.
    pub(super) fn note_reachable(&self, host: HostId, failure: Option<&Status>) {
        let mut silent = self.shared.silent.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(status) if silent.insert(host) => match status.code() {
                Code::PermissionDenied => tracing::error!(
                    %host,
                    error = %status,
                    "the pool refuses this host; if it was removed, stop poold and join again with an empty data directory"
                ),
                _ => tracing::warn!(%host, error = %status, "Raft peer is not responding"),
            },
            Some(_) => {}
            None => {
                if silent.remove(&host) {
                    tracing::info!(%host, "Raft peer is responding again");
                }
            }
        }
    }

    /// Returns the hosts that did not answer their last Raft request.
    pub(super) fn silent(&self) -> HashSet<HostId> {
        self.shared.silent.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a client for a host's agent, for calls with a single short response.
    ///
    /// # Errors
    /// The host is unknown or its address unusable.
    pub fn agent(&self, host: HostId) -> Result<AgentServiceClient<Channel>, ClientError> {
        Ok(agent_client(self.cached_channel(host, &self.address(host)?, Purpose::Calls)?))
    }

    /// Returns a client for a host's agent on a dedicated connection, for a stream that may be large or whose reader
    /// may stall.
    ///
    /// # Errors
    /// See [`agent`](Self::agent).
    pub fn transfer(&self, host: HostId) -> Result<AgentServiceClient<Channel>, ClientError> {
        let identity = self.shared.identity.current();
        Ok(agent_client(Self::connect(host, &self.address(host)?, &identity)?))
    }

    /// Returns a client for a host's check agent on a dedicated connection.
    ///
    /// # Errors
    /// See [`agent`](Self::agent).
    pub fn check_agent(&self, host: HostId) -> Result<CheckAgentServiceClient<Channel>, ClientError> {
        let channel = Self::connect(host, &self.address(host)?, &self.shared.identity.current())?;
        Ok(CheckAgentServiceClient::new(channel).max_decoding_message_size(CHECK_MESSAGE_BYTES_MAX))
    }

    /// Returns a client for a host's system information on a dedicated connection.
    ///
    /// # Errors
    /// See [`agent`](Self::agent).
    pub fn system(&self, host: HostId) -> Result<HostSystemServiceClient<Channel>, ClientError> {
        let channel = Self::connect(host, &self.address(host)?, &self.shared.identity.current())?;
        Ok(HostSystemServiceClient::new(channel))
    }

    /// Returns a client for a host's backup agent on a dedicated connection.
    ///
    /// # Errors
    /// See [`agent`](Self::agent).
    pub fn backup_agent(&self, host: HostId) -> Result<BackupAgentServiceClient<Channel>, ClientError> {
        let channel = Self::connect(host, &self.address(host)?, &self.shared.identity.current())?;
        Ok(BackupAgentServiceClient::new(channel))
    }

    /// Returns a client for a host's Raft service.
    ///
    /// # Errors
    /// See [`agent`](Self::agent).
    pub fn raft(&self, host: HostId) -> Result<RaftServiceClient<Channel>, ClientError> {
        Ok(raft_client(self.cached_channel(host, &self.address(host)?, Purpose::Control)?))
    }

    /// Returns a client for a host's `StartService`, which counts daemon starts. The address is explicit, since a
    /// starting host may only know those from before it stopped.
    ///
    /// # Errors
    /// The address is unusable.
    pub fn starts_at(&self, host: HostId, address: &str) -> Result<StartServiceClient<Channel>, ClientError> {
        Ok(StartServiceClient::new(self.cached_channel(host, address, Purpose::Control)?))
    }

    /// Returns a Raft client on a dedicated connection, for sending a state snapshot.
    pub(super) fn raft_transfer(
        &self,
        host: HostId,
        known: &str,
    ) -> Result<RaftServiceClient<Channel>, ClientError> {
        let identity = self.shared.identity.current();
        Ok(raft_client(self.connect_control(host, &self.newest_address(host, known), &identity, true)?))
    }

    /// Returns a host's address from the applied pool state, which is the most recent source. Falls back to `known`,
    /// the address in the Raft membership.
    pub(crate) fn newest_address(&self, host: HostId, known: &str) -> String {
        self.address(host).unwrap_or_else(|_| known.to_owned())
    }
}

fn with_keepalive(endpoint: Endpoint) -> Endpoint {
    endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
}

fn agent_client(channel: Channel) -> AgentServiceClient<Channel> {
    AgentServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

/// Builds a Raft client whose message limit fits a full batch of log entries.
pub(super) fn raft_client(channel: Channel) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}
