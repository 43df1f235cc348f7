//! The node: the part of the daemon that works for the pool once consensus is up. Starts its tasks and collects its
//! gRPC services.
//!
//! ```text
//!  run ─┬─ supervisor        VM processes of this host
//!       ├─ replica           block stores (the loss of the first one is fatal)
//!       ├─ lease client      renews, forwards deadlines         ├─ leader tasks
//!       ├─ workloads         state → processes
//!       ├─ fetched           newer images of templates, while this host leads
//!       ├─ uploads           expire after a day without progress
//!       ├─ check             deletes what interrupted host checks have left
//!       └─ images            state → image store
//! ```
//! Invariant: VM processes keep running when the node stops, and the next daemon adopts them.

use poold_api::admin::oidc::{self, OidcApi};
use poold_api::admin::sessions::{self, SessionApi};
use poold_api::admin::ssh_keys::SshKeyApi;
use poold_api::admin::support::SupportApi;
use poold_api::admin::users::UserApi;
use poold_api::agent::{AgentApi, Agents, LocalFacts};
use poold_api::backup::{agent::BackupAgentApi, service::BackupApi, targets::BackupTargetApi};
use poold_api::backup::{plans::BackupPlanApi, scheduler};
use poold_api::certificates;
use poold_api::container::{secrets::SecretApi, service::ContainerApi};
use poold_api::diagnostics::Reporter;
use poold_api::host::check::{self, CheckAgentApi, CheckApi};
use poold_api::host::disks::DiskApi;
use poold_api::host::system::HostSystemApi;
use poold_api::live::{Board, LiveApi};
use poold_api::metadata::MetadataApi;
use poold_api::metrics;
use poold_api::metrics::Sources;
use poold_api::migration::MigrationApi;
use poold_api::monitoring::alerts;
use poold_api::monitoring::alerts::AlertApi;
use poold_api::monitoring::events::EventApi;
use poold_api::monitoring::tasks::TaskApi;
use poold_api::monitoring::time_series::TimeSeriesApi;
use poold_api::monitoring::{
    notifications::{self, NotificationApi},
    silences::SilenceApi,
};
use poold_api::network::{FirewallApi, NetworkApi};
use poold_api::placement::affinity::GroupApi;
use poold_api::placement::balancer;
use poold_api::placement::clusters::ClusterApi;
use poold_api::template::catalogue;
use poold_api::template::containers::{ContainerImageApi, RegistryApi};
use poold_api::template::images::ImageApi;
use poold_api::template::service::TemplateApi;
use poold_api::template::uploads::{UploadApi, UploadEndpoint};
use poold_api::vm::console::ConsoleApi;
use poold_api::vm::exec::ExecApi;
use poold_api::vm::service::VmApi;
use poold_api::volume::recovery::RecoveryApi;
use poold_api::volume::service::VolumeApi;
use poold_api::volume::snapshots::SnapshotApi;
use poold_core::address_changes;
use poold_core::config::values::check_vm_memory;
use poold_core::context::NodeContext;
use poold_core::hardware::local_facts;
use poold_host::images::{ImageError, ImageStore};
use poold_host::lease::{LeaderHandle, LeaseApi, LeaseClient};
use poold_host::network::Networks;
use poold_host::replica::{ReplicaError, heap};
use poold_host::supervisor::{Ability, Gate, Launch, Privilege, ProcessError, Supervisor};
use poold_host::time_series::Meter;
use poold_host::transfers::{ContainerImages, Uploads, VolumeTransfers};
use poold_host::workloads::Executor;
use poold_host::{backup, evacuation, images, lease, replica, workloads};
use proto::v1::{
    confirmation_service_server::ConfirmationServiceServer, container_service_server::ContainerServiceServer,
    notification_service_server::NotificationServiceServer, oidc_service_server::OidcServiceServer,
    secret_service_server::SecretServiceServer, silence_service_server::SilenceServiceServer,
};

use proto::{
    limits::{CHECK_MESSAGE_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX},
    v1::{
        agent_service_server::AgentServiceServer, alert_service_server::AlertServiceServer,
        backup_agent_service_server::BackupAgentServiceServer,
        backup_plan_service_server::BackupPlanServiceServer, backup_service_server::BackupServiceServer,
        backup_target_service_server::BackupTargetServiceServer,
        check_agent_service_server::CheckAgentServiceServer, check_service_server::CheckServiceServer,
        cluster_service_server::ClusterServiceServer, console_service_server::ConsoleServiceServer,
        container_image_service_server::ContainerImageServiceServer, disk_service_server::DiskServiceServer,
        event_service_server::EventServiceServer, exec_service_server::ExecServiceServer,
        figures_service_server::FiguresServiceServer, firewall_service_server::FirewallServiceServer,
        group_service_server::GroupServiceServer, host_system_service_server::HostSystemServiceServer,
        image_service_server::ImageServiceServer, lease_service_server::LeaseServiceServer,
        live_service_server::LiveServiceServer, metadata_service_server::MetadataServiceServer,
        migration_service_server::MigrationServiceServer, network_service_server::NetworkServiceServer,
        recovery_service_server::RecoveryServiceServer, registry_service_server::RegistryServiceServer,
        session_service_server::SessionServiceServer, snapshot_service_server::SnapshotServiceServer,
        ssh_key_service_server::SshKeyServiceServer, support_service_server::SupportServiceServer,
        task_service_server::TaskServiceServer, template_service_server::TemplateServiceServer,
        upload_service_server::UploadServiceServer, user_service_server::UserServiceServer,
        vm_service_server::VmServiceServer, volume_service_server::VolumeServiceServer,
    },
};
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{net::TcpListener, sync::oneshot, task::JoinSet};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Timeout for the node's tasks to end at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Failure to start the node.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// Initialising the supervisor of this host's VM processes failed.
    #[error(transparent)]
    Processes(#[from] ProcessError),
    /// The image store can't be opened.
    #[error(transparent)]
    Images(#[from] ImageError),
    /// The block store can't be opened.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// A system file that the daemon needs at startup can't be read.
    #[error("{what}: {source}")]
    System {
        /// Path of the system file that can't be read.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// A fatal failure of the running node.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// The block store stopped with an error.
    #[error("the block store stopped: {0}")]
    Replica(ReplicaError),
    /// A task panicked.
    #[error("a task of the node panicked: {0}")]
    Panic(tokio::task::JoinError),
}

/// Handles to the running components of this host's daemon.
pub struct Node {
    /// The gRPC services that this host's daemon serves.
    pub routes: Routes,
    /// Receives the node's fatal failure, if one occurs.
    pub failed: oneshot::Receiver<NodeFailure>,
    /// Handle of the leader task, which knows the age of each host's lease.
    pub leader: LeaderHandle,
    /// Clients for querying the agent service of each host.
    pub agents: Agents,
    watcher: tokio::task::JoinHandle<()>,
}

impl Node {
    /// Waits, with a timeout, for the node's tasks to end after a shutdown was requested.
    pub async fn stopped(self) {
        if tokio::time::timeout(STOP_TIMEOUT, self.watcher).await.is_err() {
            tracing::warn!("the node's tasks did not stop in time");
        }
    }
}

/// Returns the launch settings for VM processes, and warns about the limitations of running without root.
fn launch(context: &NodeContext, binary: PathBuf) -> Launch {
    let privilege = Privilege::of_this_process();
    if privilege == Privilege::None {
        tracing::warn!(
            "poold is not root: VM processes run as its own user, with seccomp and Landlock but without a dedicated user and \
             root directory, and VMs with networks can't start here"
        );
    }
    let replica_dir = workloads::replica_dir(&context.data_dir);
    Launch { binary, replica_dir, privilege }
}

/// Caps the configured VM memory at the machine's total. A mismatch is not fatal: memory modules can fail, and the host
/// must still serve its replicas.
fn cap_vm_memory(vm_memory_bytes: u64, total_bytes: u64) -> u64 {
    if let Err(problem) = check_vm_memory(vm_memory_bytes, total_bytes) {
        tracing::error!("`vm_memory_bytes` in poold.toml: {problem}");
    }
    if total_bytes == 0 { vm_memory_bytes } else { vm_memory_bytes.min(total_bytes) }
}

/// Starts the node. The host must be a member of the pool and consensus must be running. Metrics are served on
/// `metrics_port`, if given, which may come with the file of a token that scrapers must send.
///
/// # Errors
/// Fails if a store or directory can't be used.
pub async fn run(
    mut context: NodeContext,
    metrics_port: Option<(TcpListener, Option<PathBuf>)>,
) -> Result<Node, NodeError> {
    context.vm_memory_bytes = cap_vm_memory(context.vm_memory_bytes, local_facts().memory_total_bytes);
    let ability = Ability::of_this_host();
    let boot_id = read_boot_id()?;
    let images = ImageStore::open(context.data_dir.join("images"))?;
    let replica = replica::start(&context, &boot_id).await?;
    let launch = launch(&context, ability.likeliest());
    let networks = Networks::new(context.clone(), launch.privilege, &boot_id);
    let supervisor = Supervisor::open(context.data_dir.join("vms"), launch)?;
    supervisor.set_gate(Gate::Undecided);
    let (leader, leader_queue) = LeaderHandle::new();
    let lease = LeaseClient::default();
    let meter = Meter::new(supervisor.clone(), &context.data_dir);
    let facts = LocalFacts::new(context.clone(), replica.stores(), supervisor.clone(), meter.clone());
    let agents = Agents::new(context.host, context.clients.clone(), supervisor.clone(), facts.clone());
    let executor =
        Executor::new(context.clone(), supervisor.clone(), images.clone(), lease.clone(), networks.clone());
    let sources = Sources { context: context.clone(), supervisor: supervisor.clone(), facts: facts.clone() };
    let reporter = Reporter::new(sources.clone());
    let uploads = Uploads::new(context.data_dir.join("uploads"));
    let copies = VolumeTransfers { context: context.clone(), supervisor: supervisor.clone() };
    let targets = backup::Targets::new(context.clone());
    let backups = backup::Runner {
        targets: targets.clone(),
        transfers: copies.clone(),
        images: images.clone(),
        lease: lease.clone(),
    };
    let checks = check::Runs::default();
    let check = CheckApi::new(context.clone(), agents.clone(), images.clone(), checks.clone());
    let routes = routes(&context, &supervisor, &images, (&agents, &facts, &reporter), &leader)
        .add_service(CheckServiceServer::new(check).max_decoding_message_size(CHECK_MESSAGE_BYTES_MAX))
        .add_service(CheckAgentServiceServer::new(CheckAgentApi::new(context.clone())))
        .add_service(BackupServiceServer::new(BackupApi(targets.clone())))
        .add_service(BackupTargetServiceServer::new(BackupTargetApi(targets.clone())))
        .add_service(BackupAgentServiceServer::new(BackupAgentApi(targets)))
        .add_service(ContainerImageServiceServer::new(ContainerImageApi(copies.clone(), uploads.clone())))
        .add_service(UploadEndpoint::new(uploads.clone()))
        .add_service(UploadServiceServer::new(UploadApi::new(
            copies.clone(),
            uploads.clone(),
            images.clone(),
        )));

    let mut tasks = JoinSet::new();
    let control = poold_core::control::runtime();
    let (grants, decisions) = lease::leader_tasks(&context, leader_queue);
    tasks.spawn_on(grants, &control);
    tasks.spawn_on(decisions, &control);
    tasks.spawn(poold_host::health::log_lag::run(context.clone()));
    tasks.spawn(replica.housekeeping());
    tasks.spawn(heap::trim_periodically(heap::TRIM_INTERVAL, context.shutdown.clone()));
    tasks.spawn(replica.disks());
    tasks.spawn(replica.links());
    tasks.spawn(poold_host::health::links::run(context.clone()));
    tasks.spawn(replica.handovers());
    tasks.spawn(networks.run(supervisor.clone(), lease.clone()));
    let workers = lease::WorkerProbe::new(tokio::runtime::Handle::current());
    tasks.spawn_on(
        lease::run_client(context.clone(), supervisor.clone(), leader.clone(), lease, boot_id, workers),
        &control,
    );
    tasks.spawn(workloads::run(Arc::new(executor)));
    tasks.spawn(poold_host::facts::run(context.clone()));
    tasks.spawn(certificates::watch(context.clone()));
    tasks.spawn(evacuation::restore_after_boot(context.clone()));
    tasks.spawn(address_changes::forget(context.clone()));
    tasks.spawn(notifications::run(context.clone()));
    tasks.spawn(poold_api::volume::moves::balance(context.clone(), agents.clone()));
    tasks.spawn(poold_api::monitoring::outages::run(context.clone(), agents.clone()));
    tasks.spawn(balancer::run(context.clone()));
    tasks.spawn(poold_host::containers::run(context.clone(), images.clone()));
    tasks.spawn(alerts::watch(context.clone(), leader.clone(), agents.clone()));
    tasks.spawn(scheduler::run(context.clone()));
    tasks.spawn(check::sweep(context.clone(), checks));
    tasks.spawn(meter.run(context.consensus.clone(), context.shutdown.clone()));
    // Start the background tasks for networks, volumes and images, except on a witness, which runs no VMs and stores no
    // data.
    if !context.witness {
        tasks.spawn(copies.clone().watch_damage());
        tasks.spawn(poold_host::health::storage_link::run(context.clone(), supervisor.clone()));
        tasks.spawn(backups.run());
        tasks.spawn(ContainerImages::expire(copies.clone()));
        tasks.spawn(catalogue::keep_updated(copies));
        tasks.spawn(poold_host::facts::watch_ability(context.clone(), supervisor.clone(), ability));
        tasks.spawn(poold_host::facts::watch_qemu(context.clone()));
        tasks.spawn(images::sync_task(context.clone(), images));
        tasks.spawn(uploads.expire(context.shutdown.clone()));
    }
    if let Some((listener, token_file)) = metrics_port {
        tasks.spawn(metrics::serve(listener, sources, token_file, context.shutdown.clone()));
    }
    let (failure, failed) = oneshot::channel();
    let watcher = tokio::spawn(watch(tasks, replica, failure, context.shutdown));
    Ok(Node { routes, failed, leader, agents, watcher })
}

fn routes(
    context: &NodeContext,
    supervisor: &Supervisor,
    images: &ImageStore,
    (agents, facts, reporter): (&Agents, &LocalFacts, &Reporter),
    leader: &LeaderHandle,
) -> Routes {
    let (supervisor_too, reporter_too) = (supervisor.clone(), reporter.clone());
    let agent = AgentApi::new(context.clone(), supervisor_too, images.clone(), facts.clone(), reporter_too);
    let image = ImageApi::new(context.clone(), images.clone(), supervisor.clone());
    let volumes = VolumeApi::new(context.clone(), supervisor.clone(), agents.clone());
    let volumes = VolumeServiceServer::new(volumes);
    let templates = TemplateServiceServer::new(TemplateApi::new(context.clone(), supervisor.clone()));
    let vms = VmServiceServer::new(VmApi::new(context.clone(), supervisor.clone(), agents.clone()));
    login_routes(context)
        .add_service(vms.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(volumes.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(templates.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(ImageServiceServer::new(image).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(MigrationServiceServer::new(MigrationApi::new(context.clone(), agents.clone())))
        .add_service(TaskServiceServer::new(TaskApi::new(context.clone(), agents.clone())))
        .add_service(EventServiceServer::new(EventApi::new(context.clone())))
        .add_service(AlertServiceServer::new(AlertApi::new(context.clone())))
        .add_service(NotificationServiceServer::new(NotificationApi::new(context.clone())))
        .add_service(RegistryServiceServer::new(RegistryApi(context.clone())))
        .add_service(SilenceServiceServer::new(SilenceApi::new(context.clone())))
        .add_service(FiguresServiceServer::new(TimeSeriesApi::new(context.clone(), agents.clone())))
        .add_service(LiveServiceServer::new(LiveApi::new(
            context.clone(),
            Board::new(context.clone(), agents.clone(), leader.clone()),
        )))
        .add_service(SnapshotServiceServer::new(SnapshotApi::new(context.clone())))
        .add_service(BackupPlanServiceServer::new(BackupPlanApi::new(context.clone())))
        .add_service(MetadataServiceServer::new(MetadataApi(context.clone())))
        .add_service(ContainerServiceServer::new(ContainerApi(context.clone())))
        .add_service(SecretServiceServer::new(SecretApi(context.clone())))
        .add_service(GroupServiceServer::new(GroupApi::new(context.clone())))
        .add_service(RecoveryServiceServer::new(RecoveryApi::new(context.clone(), agents.clone())))
        .add_service(ClusterServiceServer::new(ClusterApi::new(context.clone())))
        .add_service(DiskServiceServer::new(DiskApi::new(context.clone(), agents.clone())))
        .add_service(HostSystemServiceServer::new(HostSystemApi::new(context.clone())))
        .add_service(SshKeyServiceServer::new(SshKeyApi::new(context.clone())))
        .add_service(FirewallServiceServer::new(FirewallApi(context.clone())))
        .add_service(NetworkServiceServer::new(NetworkApi::new(context.clone())))
        .add_service(SupportServiceServer::new(SupportApi::new(
            context.clone(),
            agents.clone(),
            reporter.clone(),
        )))
        .add_service(UserServiceServer::new(UserApi::new(context.clone())))
        .add_service(ExecServiceServer::new(ExecApi::new(context.clone(), agents.clone())))
        .add_service(ConsoleServiceServer::new(ConsoleApi::new(context.clone(), agents.clone())))
        .add_service(AgentServiceServer::new(agent).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(LeaseServiceServer::new(LeaseApi::new(context.clone(), leader.clone())))
}

/// Returns the login services. Anonymous callers reach them, so their requests are kept small.
fn login_routes(context: &NodeContext) -> Routes {
    let (api, bytes_max) = (Arc::new(SessionApi::new(context.clone())), sessions::REQUEST_BYTES_MAX);
    let oidc = OidcServiceServer::new(OidcApi::new(context.clone()));
    Routes::new(oidc.max_decoding_message_size(oidc::REQUEST_BYTES_MAX))
        .add_service(SessionServiceServer::from_arc(api.clone()).max_decoding_message_size(bytes_max))
        .add_service(ConfirmationServiceServer::from_arc(api).max_decoding_message_size(bytes_max))
}

/// Waits for a requested shutdown or a fatal failure, then stops the tasks and the block store.
async fn watch(
    mut tasks: JoinSet<()>,
    replica: replica::Replica,
    failure: oneshot::Sender<NodeFailure>,
    shutdown: CancellationToken,
) {
    let mut stopped = None;
    loop {
        tokio::select! {
            error = replica.failed() => {
                stopped = Some(NodeFailure::Replica(error));
                break;
            }
            ended = tasks.join_next() => match ended {
                Some(Err(error)) => {
                    stopped = Some(NodeFailure::Panic(error));
                    break;
                }
                // Background tasks return normally only at shutdown, so a normal return is not a failure.
                Some(Ok(())) => {}
                None => break,
            },
        }
    }
    if let Some(stopped) = stopped {
        // Ignore a failed send: the receiver is gone if the daemon is already exiting.
        let _ = failure.send(stopped);
        shutdown.cancel();
    }
    tasks.shutdown().await;
    replica.stop().await;
}

/// Reads the kernel's boot id.
///
/// # Errors
/// Fails if the boot id can't be read from `/proc`.
pub fn read_boot_id() -> Result<String, NodeError> {
    const PATH: &str = "/proc/sys/kernel/random/boot_id";
    let text = std::fs::read_to_string(PATH).map_err(|source| NodeError::System { what: PATH, source })?;
    Ok(text.trim().to_owned())
}
