//! The CSI driver, which gives Kubernetes the pool's volumes.
//!
//! ```text
//!  sidecars ──▶ pool-csi controller ──token──▶ any host: creates a volume, hot-plugs it into the node's VM
//!  kubelet ───▶ pool-csi node: finds the disk whose serial number is the volume's name, and mounts it
//! ```
//!
//! Neither part has a database. Each call reads the pool or the mount table and does the steps that are missing, so it
//! can be repeated after a crash at any point. Nodes have no credentials and never contact the pool.

mod arguments;
mod authority;
mod controller;
mod identity;
mod node;
mod operations;
mod wire;

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, builder::NonEmptyStringValueParser};
use controller::{ControllerService, Pool};
use identity::IdentityService;
use node::NodeService;
use proto::units::duration;
use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::{StreamExt as _, wrappers::UnixListenerStream};
use tonic::{service::Routes, transport::Server};
use wire::registration::registration_server::RegistrationServer;
use wire::{controller_server::ControllerServer, identity_server::IdentityServer, node_server::NodeServer};

/// CSI driver for Kubernetes clusters whose nodes are VMs of a pool
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Unix socket to listen on
    #[arg(long, global = true, env = "CSI_ENDPOINT", default_value = "unix:///csi/csi.sock")]
    endpoint: String,
    #[command(subcommand)]
    role: Role,
}

#[derive(clap::Subcommand)]
enum Role {
    /// Create, attach, resize and snapshot volumes
    Controller {
        /// File from `poolctl user token create --out`; changes need no restart
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Time that a guest has to release a detached disk before it is removed by force
        #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration::parse)]
        unplug_timeout: Duration,
    },
    /// Format and mount the volumes of this node
    Node {
        /// Name or host name of this node's VM
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        node_id: String,
        /// Number of volumes that fit beside the VM's own disks
        #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(i64).range(1..=16))]
        max_volumes: i64,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).with_target(false).init();
    let Err(error) = serve(Arguments::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

async fn serve(Arguments { endpoint, role }: Arguments) -> Result<()> {
    let routes = match role {
        Role::Controller { config, unplug_timeout } => {
            let pool = Pool::open(config)?;
            Routes::new(IdentityServer::new(IdentityService(Some(pool.clone()))))
                .add_service(ControllerServer::new(ControllerService::new(pool, unplug_timeout)))
        }
        Role::Node { node_id, max_volumes } => Routes::new(IdentityServer::new(IdentityService(None)))
            .add_service(RegistrationServer::new(IdentityService(None)))
            .add_service(NodeServer::new(NodeService::new(node_id, max_volumes))),
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let socket = Path::new(endpoint.strip_prefix("unix://").unwrap_or(&endpoint));
    let listener = listen(socket).await.with_context(|| format!("listen on {endpoint}"))?;
    tracing::info!(endpoint, "listening");
    let shutdown = async {
        terminate.recv().await;
        // Kubelet deregisters the driver when its socket disappears.
        fs::remove_file(socket).ok();
    };
    let connections = UnixListenerStream::new(listener).map(|it| it.map(authority::relay));
    let server = Server::builder().add_routes(routes);
    Ok(server.serve_with_incoming_shutdown(connections, shutdown).await?)
}

/// Binds a socket, replacing that of a driver that has died.
async fn listen(socket: &Path) -> Result<UnixListener> {
    ensure!(socket.is_absolute(), "the endpoint must have the form unix:///PATH");
    if fs::metadata(socket).is_ok_and(|it| it.file_type().is_socket()) {
        ensure!(UnixStream::connect(socket).await.is_err(), "another process is listening there");
        fs::remove_file(socket)?;
    }
    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    Ok(listener)
}
