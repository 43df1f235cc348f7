//! An in-process pool for tests, with real Raft stores, TLS on loopback and joins, but without the node (VMs, volumes).

use crate::join::{JoinError, JoinOptions, join};
use crate::server::{self, RunningServer, ServerOptions};
use pool_state::command::{HostCommand, HostFacts, InitPool, PoolCommand, UpdateHost};
use pool_state::state::FIRST_HOST;
use pool_state::{Command, Outcome, PoolState, Timing, features};
use poold_api::template::uploads::UploadEndpoint;
use poold_core::consensus::{Consensus, MembershipTask, ProposeMeta, StartOptions};
use poold_core::identity::token::JoinToken;
use poold_core::identity::{
    CertificateAuthority, HostIdentity, IdentityDir, IdentityTask, SharedIdentity, generate_key,
};
use poold_core::reach::answer_for;
use poold_core::starts::{self, StartApi, Starts};
use poold_host::lease::LeaderHandle;
use poold_host::transfers::Uploads;
use proto::v1::CreateJoinTokenRequest;
use proto::v1::host_service_client::HostServiceClient;
use proto::v1::start_service_server::StartServiceServer;
use proto::{ByteCount, CertificateFingerprint, HostId, Incarnation};
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

const POOL_ID: &str = "pool-of-a-test";

/// Timeout for any event in a test pool, long enough for a busy machine.
pub const SOON: Duration = Duration::from_secs(30);

/// Waits until `condition` is true.
pub async fn eventually<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < SOON, "not within {SOON:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// One host of a test pool.
pub struct TestHost {
    pub id: HostId,
    /// The host's listen address.
    pub address: SocketAddr,
    /// The host's data directory.
    pub data_dir: PathBuf,
    /// The running components of the host's daemon, or `None` while the host is down.
    running: Option<Running>,
}

struct Running {
    consensus: Consensus,
    server: RunningServer,
    tasks: Vec<JoinHandle<()>>,
    shutdown: CancellationToken,
}

impl TestHost {
    /// Returns the host's Raft member. The host must be running.
    pub fn consensus(&self) -> &Consensus {
        &self.running.as_ref().expect("the test has started this host").consensus
    }

    /// Loads the host's identity.
    pub fn identity(&self) -> HostIdentity {
        IdentityDir::open(&self.data_dir).unwrap().load().unwrap()
    }

    /// Starts the host's Raft member and server.
    pub async fn start(&mut self) {
        let identity = SharedIdentity::new(self.identity());
        let options = StartOptions {
            data_dir: &self.data_dir,
            pool_id: POOL_ID,
            host: self.id,
            timing: Timing::fast(),
            feature_level: features::NEWEST,
            is_witness: false,
            identity: identity.clone(),
        };
        let consensus = Consensus::start(options).await.unwrap();
        let shutdown = CancellationToken::new();
        let (starts, _) = Starts::open(&self.data_dir).unwrap();
        starts.count(0, "boot").unwrap();
        let answers = StartServiceServer::new(StartApi::new(starts.clone(), Some(consensus.clone())));
        let options = ServerOptions {
            listener: TcpListener::bind(self.address).await.unwrap(),
            identity: identity.clone(),
            consensus: consensus.clone(),
            leader: LeaderHandle::new().0,
            agents: None,
            routes: Routes::new(answers)
                .add_service(UploadEndpoint::new(Uploads::new(self.data_dir.join("uploads")))),
        };
        let server = server::spawn(options, shutdown.clone()).unwrap();
        let membership = MembershipTask::new(consensus.clone()).run(shutdown.clone());
        let announce = announce(consensus.clone(), self.id, self.address);
        let dir = IdentityDir::open(&self.data_dir).unwrap();
        let keeper = IdentityTask { consensus: consensus.clone(), dir, identity }.run(shutdown.clone());
        let counts = starts::monitor_starts(starts, consensus.clone(), self.address);
        // Ignore the result of `monitor_starts`. A real daemon exits if the pool rejects its start; a test host runs
        // until the test stops it.
        let counts = async { drop(counts.await) };
        // This test host runs no block store, so open its UDP port and answer reachability probes in its place.
        let port = udp_port(self.address).await;
        let tasks = vec![
            tokio::spawn(answer_for(port, SOON * 20)),
            tokio::spawn(membership),
            tokio::spawn(announce),
            tokio::spawn(keeper),
            tokio::spawn(counts),
        ];
        self.running = Some(Running { consensus, server, tasks, shutdown });
    }

    /// Takes a Raft snapshot and purges all applied entries from the log.
    pub async fn compact_log(&self) {
        let consensus = self.consensus();
        let applied = consensus.local().revision;
        consensus.raft().trigger().snapshot().await.unwrap();
        let mut metrics = consensus.metrics();
        metrics.wait_for(|now| now.snapshot.is_some_and(|id| id.index >= applied)).await.unwrap();
        consensus.raft().trigger().purge_log(applied).await.unwrap();
        metrics.wait_for(|now| now.purged.is_some_and(|id| id.index >= applied)).await.unwrap();
    }

    /// Stops the host as if its process had died, without notifying the others.
    pub async fn kill(&mut self) {
        let running = self.running.take().expect("the test has started this host");
        running.shutdown.cancel();
        running.server.stopped().await;
        for task in running.tasks {
            task.abort();
            let _ = task.await;
        }
        running.consensus.shutdown().await;
    }
}

/// Announces the host as serving, as the block store does in a real daemon.
async fn announce(consensus: Consensus, host: HostId, address: SocketAddr) {
    let update = Command::Host(HostCommand::UpdateHost(UpdateHost {
        host,
        incarnation: Incarnation("test".to_owned()),
        replica_fingerprint: CertificateFingerprint([7; 32]),
        boot_id: "boot".to_owned(),
        address: address.to_string(),
        vm_memory: ByteCount(1 << 30),
    }));
    let meta = || ProposeMeta { request_id: None, principal: host.to_string() };
    while consensus.propose(update.clone(), meta()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A test pool on loopback.
pub struct TestPool {
    /// The pool's hosts, oldest first.
    pub hosts: Vec<TestHost>,
    /// The pool's CA, for issuing certificates.
    pub ca: CertificateAuthority,
    /// Number of hosts ever created, so that no name is reused.
    made: usize,
    dir: TempDir,
}

/// Returns a loopback address whose TCP and UDP ports are currently free. Each call uses another IP address, because on
/// 127.0.0.1 any connection or other test may take the port while its host is down.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 0, 2, 1).to_bits());
    let ip = Ipv4Addr::from_bits(NEXT.fetch_add(1, Ordering::Relaxed));
    loop {
        let address = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap();
        if std::net::UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
}

/// Binds a UDP socket to `address`, retrying while the port is still held by the responder that answers a join's
/// connectivity probes.
async fn udp_port(address: SocketAddr) -> UdpSocket {
    let start = Instant::now();
    loop {
        match UdpSocket::bind(address).await {
            Ok(port) => return port,
            Err(error) => assert!(start.elapsed() < SOON, "{address}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the metadata for a test's proposal, made as the administrator.
pub fn by_admin() -> ProposeMeta {
    ProposeMeta { request_id: None, principal: "user-admin".to_owned() }
}

impl TestPool {
    /// Creates a pool of `count` hosts and waits until all are up and the expected voters are in place.
    pub async fn new(count: usize) -> Self {
        let mut pool = Self::found().await;
        for _ in 1..count {
            pool.grow().await;
        }
        let voters = match count {
            1 | 2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        eventually("the voters vote", async || pool.hosts[0].consensus().voters().len() == voters).await;
        pool
    }

    async fn found() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create("test").unwrap();
        let data_dir = dir.path().join("h1");
        let (key_pem, public_key) = generate_key().unwrap();
        let leaf = ca.sign_host(FIRST_HOST, &public_key).unwrap();
        let cert_pem = format!("{}\n{}", leaf.trim(), ca.cert_pem());
        let identity = IdentityDir::open(&data_dir).unwrap();
        poold_core::identity::write_private(&data_dir.join("identity/key.pem"), key_pem.as_bytes()).unwrap();
        identity.save_certificates(ca.cert_pem(), &cert_pem).unwrap();
        Consensus::create_stores(&data_dir, POOL_ID, FIRST_HOST).await.unwrap();
        let mut host = TestHost { id: FIRST_HOST, address: free_address(), data_dir, running: None };
        host.start().await;
        host.consensus().bootstrap(&host.address.to_string()).await.unwrap();
        let founding = Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
            pool_id: POOL_ID.to_owned(),
            name: "test".to_owned(),
            timing: Timing::fast(),
            feature_level: features::NEWEST,
            ca_cert_pem: ca.cert_pem().to_owned(),
            ca_key_pem: ca.key_pem().to_owned(),
            first_host: HostFacts {
                name: "h1".to_owned(),
                address: host.address.to_string(),
                public_key,
                cpu_vendor: poold_core::hardware::local_facts().cpu_vendor,
                vm_memory: ByteCount(1 << 30),
                feature_level: features::NEWEST,
            },
        })));
        host.consensus().propose(founding, by_admin()).await.unwrap();
        eventually("the first host is up", async || {
            host.consensus().local().hosts.get(&host.id).is_some_and(pool_state::state::Host::is_up)
        })
        .await;
        Self { hosts: vec![host], ca, made: 1, dir }
    }

    /// Adds a host by token, starts it and waits until it is up.
    pub async fn grow(&mut self) {
        let token = self.token(3600).await;
        self.made += 1;
        let name = format!("h{}", self.made);
        let mut host = self.join(&name, &token.encode()).await.unwrap();
        host.start().await;
        self.hosts.push(host);
        let (first, last) = (&self.hosts[0], self.hosts.last().unwrap());
        eventually("the new host is up", async || {
            first.consensus().local().hosts.get(&last.id).is_some_and(pool_state::state::Host::is_up)
        })
        .await;
    }

    /// Joins a new host named `name` to the test pool, without starting its daemon.
    pub async fn join(&self, name: &str, token: &str) -> Result<TestHost, JoinError> {
        let (config, _) = join(self.join_options(name, token)).await?;
        Ok(TestHost {
            id: config.host(),
            address: config.listen,
            data_dir: self.data_dir(name),
            running: None,
        })
    }

    /// Returns the `poold join` options for a host with this name.
    pub fn join_options(&self, name: &str, token: &str) -> JoinOptions {
        skip::require(skip::Need::Kvm);
        let data_dir = self.data_dir(name);
        std::fs::create_dir_all(&data_dir).unwrap();
        JoinOptions {
            witness: false,
            data_dir,
            host_name: name.to_owned(),
            listen: free_address(),
            vm_memory_bytes: Some(1 << 30),
            feature_level_max: None,
            token: token.to_owned(),
        }
    }

    /// Returns the data directory of the host with this name.
    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a join token through the API.
    pub async fn token(&self, ttl_seconds: u64) -> JoinToken {
        let mut client = HostServiceClient::new(self.admin_channel(0).await);
        let request = CreateJoinTokenRequest { meta: None, ttl_seconds };
        let token = client.create_join_token(request).await.unwrap().into_inner().token;
        JoinToken::decode(&token).unwrap()
    }

    /// Returns a channel to a host, authenticated as the administrator.
    pub async fn admin_channel(&self, index: usize) -> Channel {
        let (key, cert) = self.ca.issue_user("admin").unwrap();
        self.channel(index, Some(Identity::from_pem(cert, key))).await
    }

    /// Returns a channel to a host with the given client certificate, if any.
    pub async fn channel(&self, index: usize, identity: Option<Identity>) -> Channel {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(self.ca.cert_pem()))
            .domain_name(poold_core::identity::ANY_HOST);
        let tls = match identity {
            Some(identity) => tls.identity(identity),
            None => tls,
        };
        let endpoint = Endpoint::from_shared(format!("https://{}", self.hosts[index].address)).unwrap();
        endpoint.tls_config(tls).unwrap().connect().await.unwrap()
    }

    /// Returns the leader as known to one host.
    pub fn leader_of(&self, index: usize) -> Option<HostId> {
        self.hosts[index].consensus().leader()
    }

    /// Waits for a leader and returns its index.
    pub async fn leader(&self) -> usize {
        let found =
            || self.hosts.iter().position(|host| host.running.is_some() && host.consensus().is_leader());
        eventually("somebody leads", async || found().is_some()).await;
        found().expect("leadership lasts longer than this line in a pool without faults")
    }

    /// Proposes a small state change, a new token, at one host.
    pub async fn change(&self, index: usize, secret: u8) -> Result<u64, poold_core::consensus::ProposeError> {
        let command =
            Command::Pool(PoolCommand::CreateToken { secret_hash: [secret; 32], ttl_ms: 3_600_000 });
        let (index, outcome) = self.hosts[index].consensus().propose(command, by_admin()).await?;
        assert!(matches!(outcome, Outcome::Token(_)), "{outcome:?}");
        Ok(index)
    }
}

/// Returns whether `state` contains the token that [`TestPool::change`] created for `secret`. Compares the whole hash,
/// since a real token's hash could start with the same byte.
pub fn has_change(state: &PoolState, secret: u8) -> bool {
    state.tokens.values().any(|token| token.secret_hash == [secret; 32])
}
