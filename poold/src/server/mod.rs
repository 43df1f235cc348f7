//! The server on a host's single TCP port: gRPC and JSON with mutual TLS, and the web console for browsers.
//!
//! A client certificate is optional in the handshake, since a joining host has none yet. Every service except the join
//! calls, health and reflection requires one, and the table in [`access`](poold_api::access) says whose. All services
//! refuse a removed host, although its certificate is still validly signed. Malformed input closes only its own
//! connection.

mod connections;
mod health;
mod incoming;
mod lingering;
mod removed;
mod starting;
mod tls;

#[cfg(test)]
mod browser_tests;
#[cfg(test)]
mod session_tests;
#[cfg(test)]
mod tests;

use connections::{CONNECTIONS_MAX, Connections};
use futures::TryFutureExt as _;
use incoming::incoming;
use poold_api::access::{AccessLayer, Authenticated};
use poold_api::admin::pool::PoolApi;
use poold_api::agent::Agents;
use poold_api::host::service::HostApi;
use poold_api::rpc::dry_run::DryRunApi;
use poold_api::rpc::errors::ErrorLayer;
use poold_api::rpc::freshness::AgeLayer;
use poold_api::rpc::refusals::RefusalLayer;
use poold_api::web::WebLayer;
use poold_api::web::json::JsonLayer;
use poold_core::consensus::{Consensus, RaftApi};
use poold_core::control;
use poold_core::faults::CallFaultsLayer;
use poold_core::identity::SharedIdentity;
use poold_host::lease::LeaderHandle;
use proto::limits::GRPC_MESSAGE_BYTES_MAX;
use proto::v1::dry_run_service_server::DryRunServiceServer;
use proto::v1::host_service_server::HostServiceServer;
use proto::v1::pool_service_server::PoolServiceServer;
use proto::v1::raft_service_server::RaftServiceServer;
use removed::refuse_removed_hosts;
pub use starting::answer_starts;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic_web::GrpcWebLayer;
use tower::util::MapRequestLayer;

/// HTTP/2 keepalive interval and timeout. The timeout is long because a ping waits behind the data of a download.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum size of an HTTP/2 frame from a client. Larger frames make uploads cheaper, but each connection may buffer one.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// The HTTP/2 window of a client, which holds several messages of an import.
const WINDOW_BYTES: u32 = 4 << 20;

/// Maximum number of streams per connection. A daemon has only a handful of calls and watches open at a time.
const STREAMS_MAX: u32 = 256;

/// Grace period for open calls at shutdown; watches never end by themselves.
const DRAIN: Duration = Duration::from_millis(500);

/// Failure to set up or run the server.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The host's identity can't be used for TLS.
    #[error("TLS can't be set up with the certificates in identity/")]
    Tls(#[from] tls::TlsError),
    /// The reflection service can't be built from the protobuf descriptors.
    #[error("the reflection service can't be set up")]
    Reflection(#[source] tonic_reflection::server::Error),
    /// The gRPC server can't take over the already bound listening socket.
    #[error("the port can't be used")]
    Port(#[source] std::io::Error),
    /// The server has exited unexpectedly.
    #[error("the gRPC server has exited")]
    Ended(#[source] Option<tonic::transport::Error>),
    /// The server's task has panicked.
    #[error("the gRPC server has panicked")]
    Panicked(#[source] tokio::task::JoinError),
}

/// Options of the daemon's gRPC server: its listener, TLS identity and services.
pub struct ServerOptions {
    /// The bound listening socket.
    pub listener: TcpListener,
    /// This host's TLS identity.
    pub identity: SharedIdentity,
    /// Handle to this host's Raft node, used by the Raft, pool and host gRPC services.
    pub consensus: Consensus,
    /// Handle of the leader task, which knows the hosts' leases.
    pub leader: LeaderHandle,
    /// Clients for querying the agent service of each host.
    pub agents: Option<Agents>,
    /// The gRPC services that this server routes requests to.
    pub routes: Routes,
}

/// Handle of the daemon's running gRPC server.
pub struct RunningServer {
    /// The task that runs the gRPC server; `None` once that task has ended.
    task: Option<JoinHandle<Result<(), ServerError>>>,
    /// The task that accepts connections and owns the listener.
    acceptor: JoinHandle<()>,
}

impl RunningServer {
    /// Resolves when the server exits unexpectedly.
    pub async fn failed(&mut self) -> ServerError {
        let Some(task) = &mut self.task else { return ServerError::Ended(None) };
        let ended = task.await;
        self.task = None;
        match ended {
            Ok(result) => result.err().unwrap_or(ServerError::Ended(None)),
            Err(error) => ServerError::Panicked(error),
        }
    }

    /// Waits a bounded time for the server to exit after a shutdown request.
    pub async fn stopped(self) {
        let Some(mut task) = self.task else { return };
        if tokio::time::timeout(DRAIN, &mut task).await.is_err() {
            task.abort();
            let _ = task.await;
        }
        // Wait for the acceptor task, which exits once the server is gone and so releases the port.
        let _ = self.acceptor.await;
    }
}

/// Returns a Tower layer that records each request in the connection table. If it runs after the access layer, it also
/// records the authenticated caller.
fn note_requests(
    connections: &Connections,
) -> MapRequestLayer<impl Fn(Request<Body>) -> Request<Body> + Clone + Send + Sync + use<>> {
    let connections = connections.clone();
    MapRequestLayer::new(move |request: Request<Body>| {
        let info = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
        if let Some(peer) = info.and_then(|info| info.get_ref().remote_addr()) {
            connections.note_request(peer, request.extensions().get::<Authenticated>());
        }
        request
    })
}

/// Starts the gRPC and web server.
///
/// # Errors
/// Fails if the identity or the protobuf descriptors are unusable.
pub fn spawn(options: ServerOptions, shutdown: CancellationToken) -> Result<RunningServer, ServerError> {
    let descriptors = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let reflection = descriptors().build_v1().map_err(ServerError::Reflection)?;
    // Many tools support only the v1alpha reflection service.
    let older_reflection = descriptors().build_v1alpha().map_err(ServerError::Reflection)?;
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let mut routes = options.routes;
    routes = routes
        .add_service(
            RaftServiceServer::new(RaftApi::new(options.consensus.clone()))
                .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX),
        )
        .add_service(PoolServiceServer::new(PoolApi::new(options.consensus.clone(), options.agents.clone())))
        .add_service(HostServiceServer::new(HostApi::new(
            options.consensus.clone(),
            options.leader,
            options.agents,
        )))
        .add_service(health_service)
        .add_service(reflection)
        .add_service(older_reflection);
    let consensus = options.consensus;
    let dry_runs = DryRunServiceServer::new(DryRunApi::new(consensus.clone(), routes.clone()));
    let routes = routes.add_service(dry_runs);
    consensus.set_serving();
    let health = health::report(consensus.clone(), reporter);
    let (access, refusals) = (AccessLayer::new(consensus.clone()), RefusalLayer::new(consensus.clone()));
    let (connections, members) = (Connections::new(CONNECTIONS_MAX), consensus.clone());
    let server = Server::builder()
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .accept_http1(true)
        .layer(note_requests(&connections))
        .layer(MapRequestLayer::new(lingering::wrap))
        .layer(JsonLayer)
        .layer(WebLayer::new(consensus.clone()))
        .layer(GrpcWebLayer::new())
        .layer(ErrorLayer)
        .layer(AgeLayer)
        .layer(InterceptorLayer::new(move |request| refuse_removed_hosts(&members, request)))
        .layer(access)
        .layer(note_requests(&connections))
        .layer(CallFaultsLayer::new(poold_core::faults::present()))
        .layer(refusals)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_concurrent_streams(STREAMS_MAX)
        .tcp_nodelay(true)
        .add_routes(routes);
    // The control runtime accepts all connections, since only the handshake shows which of them are for Raft and leases.
    let control = control::runtime();
    let (admitted, acceptor) = {
        let _entered = control.enter();
        let listener =
            options.listener.into_std().and_then(TcpListener::from_std).map_err(ServerError::Port)?;
        let others = incoming::on_other_links(consensus, connections.clone());
        tls::secured(futures::stream::select(incoming(listener, connections), others), &options.identity)?
    };
    let serve =
        |incoming| server.clone().serve_with_incoming_shutdown(incoming, shutdown.clone().cancelled_owned());
    let for_control = AbortOnDropHandle::new(control.spawn(serve(admitted.control)));
    let for_others = serve(admitted.others);
    let task = tokio::spawn(async move {
        let ended = |error| ServerError::Ended(Some(error));
        let for_control = async { for_control.await.map_err(ServerError::Panicked)?.map_err(ended) };
        tokio::select! {
            both = futures::future::try_join(for_control, for_others.map_err(ended)) => both.map(drop),
            never = health => match never {},
        }
    });
    Ok(RunningServer { task: Some(task), acceptor })
}
