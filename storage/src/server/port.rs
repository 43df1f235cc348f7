//! The UDP port that all stores of a host share. The TLS server name selects the store.
//!
//! ```text
//!  client ── names the store by its certificate ──────────▶ that store, on the store's own thread
//!         └─ names none (expects one store per host) ─────▶ the first store
//! ```
//! Packets are received and decrypted on the first store's threads, with one socket for each. A hung store blocks
//! the others only if it is the first one, whose disk also holds the daemon's own files.
//!
//! Invariant: a client is served only by the store whose certificate it was shown.

use super::connection::Connection;
use super::quic::{self, ANY_STORE};
use super::{ReplicaServer, Shared};
use crate::replica::StoreError;
use quinn::crypto::rustls::HandshakeData;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use sockets::StreamReader;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use tokio_util::sync::CancellationToken;

/// A cloneable handle to a host's shared UDP port. The port is released when the first store shuts down.
#[derive(Clone)]
pub struct ReplicaPort {
    address: SocketAddr,
    stores: Arc<Stores>,
}

/// A block store that the replica port serves, with its TLS name and certificate.
#[derive(Clone)]
struct ServedStore {
    /// TLS server name by which clients select the store.
    name: String,
    certified: Arc<CertifiedKey>,
    server: ReplicaServer,
}

/// The stores served on the port, starting with the host's first store.
struct Stores(RwLock<Vec<ServedStore>>);

impl fmt::Debug for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names =
            self.with_stores(|stores| stores.iter().map(|store| store.name.clone()).collect::<Vec<_>>());
        f.debug_tuple("Stores").field(&names).finish()
    }
}

impl ResolvesServerCert for Stores {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()).map(|store| store.certified)
    }
}

impl ServedStore {
    fn new(server: &ReplicaServer) -> io::Result<Self> {
        let identity = &server.shared.identity;
        let (name, certified) = (quic::server_name(&identity.fingerprint), identity.certified()?);
        Ok(Self { name, certified, server: server.clone() })
    }

    fn is_open(&self) -> bool {
        !self.server.shared.shutdown.is_cancelled()
    }
}

impl Stores {
    fn with_stores<R>(&self, look: impl FnOnce(&[ServedStore]) -> R) -> R {
        look(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the open store that a TLS server name selects.
    fn find(&self, name: Option<&str>) -> Option<ServedStore> {
        let is_meant = |store: &&ServedStore| name.is_none_or(|name| name == ANY_STORE || name == store.name);
        self.with_stores(|stores| stores.iter().find(is_meant).filter(|store| store.is_open()).cloned())
    }
}

impl ReplicaPort {
    /// Starts listening on `address` for connections to the host's first block store. Must be called on that store's
    /// thread.
    pub(super) fn listen(first: &ReplicaServer, address: SocketAddr) -> io::Result<Self> {
        let stores = Arc::new(Stores(RwLock::new(vec![ServedStore::new(first)?])));
        let address = Self { address, stores: stores.clone() }.listen_also_at(
            first,
            address,
            &first.shared.shutdown,
        )?;
        Ok(Self { address, stores })
    }

    /// Accepts QUIC connections to this port's stores at one more address. Must be called on the thread of `first`, the
    /// port's first store. Returns the bound address.
    pub(super) fn listen_also_at(
        &self,
        first: &ReplicaServer,
        mut address: SocketAddr,
        end: &CancellationToken,
    ) -> io::Result<SocketAddr> {
        let shared = &first.shared;
        let sockets = quic::server_sockets(address, shared.thread.handle().metrics().num_workers())?;
        let endpoints =
            sockets.into_iter().map(|socket| quic::listen(socket, self.stores.clone(), &shared.tasks));
        for endpoint in endpoints.collect::<io::Result<Vec<_>>>()? {
            address = endpoint.local_addr()?;
            shared.tasks.spawn(self.clone().accept(endpoint, shared.clone(), end.clone()));
        }
        Ok(address)
    }

    /// Serves another store of the host on this port until that store shuts down.
    ///
    /// # Errors
    /// Fails if the store's certificate can't be used.
    pub fn add(&self, server: &ReplicaServer) -> Result<(), StoreError> {
        let failed = |error: io::Error| {
            let address = self.address.to_string();
            StoreError::Serve { address, cause: error.to_string() }
        };
        let store = ServedStore::new(server).map_err(failed)?;
        let mut stores = self.stores.0.write().unwrap_or_else(PoisonError::into_inner);
        // Drop stores that have shut down, except the host's first store, which is the last to shut down.
        let (mut at, name) = (0, store.name.clone());
        stores.retain(|known| {
            at += 1;
            at == 1 || (known.is_open() && known.name != name)
        });
        stores.push(store);
        Ok(())
    }

    /// Drops the stores that have shut down, except the host's first, so that their open files don't keep their disks
    /// from being unmounted. May block.
    pub fn release(&self) {
        let ended: Vec<ServedStore> = {
            let mut stores = self.stores.0.write().unwrap_or_else(PoisonError::into_inner);
            let (open, ended) = std::mem::take(&mut *stores)
                .into_iter()
                .enumerate()
                .partition::<Vec<_>, _>(|(at, store)| *at == 0 || store.is_open());
            *stores = open.into_iter().map(|(_, store)| store).collect();
            ended.into_iter().map(|(_, store)| store).collect()
        };
        // Drop the stores after releasing the lock, because dropping a store joins its threads.
        drop(ended);
    }

    async fn accept(self, endpoint: quinn::Endpoint, first: Arc<Shared>, end: CancellationToken) {
        loop {
            let incoming = tokio::select! {
                () = end.cancelled() => break,
                incoming = endpoint.accept() => incoming,
            };
            let Some(incoming) = incoming else { break };
            let (stores, counts) = (self.stores.clone(), first.clone());
            first.spawn(first.shutdown.clone(), async move {
                let Ok(connection) = incoming.await else { return counts.count_refusal() };
                let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
                // Drop the connection if the requested store is gone; it may have shut down since the TLS handshake.
                let Some(store) = stores.find(data.and_then(|data| data.server_name).as_deref()) else {
                    return;
                };
                let server = store.server.clone();
                store.server.spawn(async move {
                    while let Ok((write, read)) = connection.accept_bi().await {
                        server.spawn(
                            Connection::new(server.shared.clone()).run(StreamReader::new(read), write),
                        );
                    }
                });
            });
        }
        endpoint.close(0_u32.into(), b"shutdown");
    }
}

#[cfg(test)]
mod tests {
    use super::super::ReplicaOptions;
    use super::super::quic::ClientEndpoint;
    use super::*;
    use crate::frames::{FrameReader, FrameWriter};
    use crate::types::{
        AttachRefused, Attachment, Authority, BoxFuture, ProposalError, VolumeProposal, VolumeView,
    };
    use crate::wire::{Request, Response, WIRE_VERSION};
    use bytes::Bytes;
    use std::path::Path;
    use types::{CertificateFingerprint, Epoch, Incarnation, VolumeId};

    /// A stub pool without volumes.
    struct Empty;

    impl Authority for Empty {
        fn attachment(&self, _: VolumeId, _: Epoch) -> BoxFuture<'_, Result<Attachment, AttachRefused>> {
            Box::pin(async { Err(AttachRefused::UnknownVolume) })
        }

        fn propose(&self, _: VolumeProposal) -> BoxFuture<'_, Result<VolumeView, ProposalError>> {
            Box::pin(async { Err(ProposalError::Refused { cause: "there is no volume".to_owned() }) })
        }
    }

    fn open(dir: &Path) -> ReplicaServer {
        let options = ReplicaOptions {
            dir: dir.to_owned(),
            store: types::StoreId(1),
            boot_id: "boot".to_owned(),
            capacity: None,
            faults: None,
            threads: 4.try_into().unwrap(),
        };
        ReplicaServer::open(options, Arc::new(Empty)).unwrap()
    }

    /// Connects to the replica port with a pinned certificate and a TLS server name, and returns the incarnation of the
    /// store that responds.
    async fn greeting(
        client: &ClientEndpoint,
        port: &ReplicaPort,
        wanted: CertificateFingerprint,
        name: &str,
    ) -> Option<Incarnation> {
        let connection = client.connect_as(port.address, wanted, name).await.ok()?;
        let (write, read) = connection.open_bi().await.ok()?;
        let (mut write, mut read) = (FrameWriter::new(write), FrameReader::new(StreamReader::new(read)));
        write.push(&Request::Hello { version: WIRE_VERSION }, &Bytes::new());
        write.flush().await.ok()?;
        match read.next::<Response>().await.ok()?.header {
            Response::Welcome { incarnation, .. } => Some(incarnation),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_store_of_a_host_is_reached_by_its_certificate_and_ends_alone() {
        let dir = tempfile::tempdir().unwrap();
        let stores = ["a", "b", "c"].map(|name| open(&dir.path().join(name)));
        let [first, second, third] = &stores;
        let port = first.serve(&dir.path().join("a.sock"), ([127, 0, 0, 1], 0).into()).await.unwrap();
        // Each client has its own port, so together they reach every socket.
        for _ in 0..32 {
            let client = ClientEndpoint::new(false, sockets::Pacing::default()).unwrap();
            let met = greeting(&client, &port, first.certificate_fingerprint(), ANY_STORE).await;
            assert_eq!(met, Some(first.incarnation()));
        }
        let client = ClientEndpoint::new(false, sockets::Pacing::default()).unwrap();
        let ask = async |server: &ReplicaServer, name: Option<&str>| {
            let wanted = server.certificate_fingerprint();
            let own = quic::server_name(&wanted);
            greeting(&client, &port, wanted, name.unwrap_or(&own)).await
        };
        assert_eq!(ask(second, None).await, None, "it is not served yet");
        port.add(second).unwrap();
        port.add(third).unwrap();
        for server in &stores {
            assert_eq!(ask(server, None).await, Some(server.incarnation()));
        }
        assert_eq!(
            ask(first, Some(ANY_STORE)).await,
            Some(first.incarnation()),
            "a client of one store a host"
        );
        assert_eq!(ask(second, Some(ANY_STORE)).await, None, "another store than the one that it wants");
        // Add a second address, as for a dedicated storage network.
        let other = std::net::UdpSocket::bind("127.0.0.2:0").unwrap().local_addr().unwrap();
        first.serve_also_at(&port, other).unwrap();
        let there = ReplicaPort { address: other, stores: port.stores.clone() };
        let wanted = third.certificate_fingerprint();
        let met = greeting(&client, &there, wanted, &quic::server_name(&wanted)).await;
        assert_eq!(met, Some(third.incarnation()));
        second.shutdown().await;
        assert_eq!(ask(second, None).await, None);
        assert_eq!(ask(third, None).await, Some(third.incarnation()));
        // Reopen the second store, which was shut down above; it must be reachable through the shared port again.
        let again = open(&dir.path().join("b"));
        port.add(&again).unwrap();
        assert_eq!(ask(&again, None).await, Some(again.incarnation()));
        assert_eq!(port.stores.with_stores(<[_]>::len), 3);
        for server in [&again, third, first] {
            server.shutdown().await;
        }
    }
}
