//! `poold serve`: runs the daemon.

use super::{Failure, chain};
use crate::admission::{self, AdmissionError, StartingHost};
use crate::conversion;
use crate::node;
use crate::own_addresses;
use crate::server::{self, RunningServer, ServerOptions};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pool_state::PoolState;
use pool_state::state::HostState;
use poold_core::address_changes;
use poold_core::config::HostConfig;
use poold_core::config::MemoryProof;
use poold_core::consensus::{Consensus, MembershipTask, StartOptions, recover};
use poold_core::context::NodeContext;
use poold_core::control;
use poold_core::identity::{IdentityDir, IdentityTask, SharedIdentity, last_web_identity};
use poold_core::starts::{self, MustStop, StartApi, StartRefused};
use proto::v1::start_service_server::StartServiceServer;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::context::TokioContext;
use tokio_util::sync::CancellationToken;

/// Runs the daemon until a signal or a fatal error.
pub async fn run(
    data: &Path,
    metrics: Option<SocketAddr>,
    memory_proof: Option<MemoryProof>,
) -> Result<(), Failure> {
    let failed = |error: &dyn std::error::Error| Failure::failed(chain(error));
    let config = HostConfig::load(data).map_err(|error| Failure::of_config(&error))?.ok_or_else(|| {
        let data = data.display();
        Failure::blocked(format!("{data} belongs to no pool: run `poold init` or `poold join` with it first"))
    })?;
    let _lock = lock(data)?;
    raise_file_limit();
    control::start().map_err(|error| Failure::failed(format!("can't start the control runtime: {error}")))?;
    let identity_dir = IdentityDir::open(data).map_err(|error| failed(&error))?;
    let identity = SharedIdentity::new(identity_dir.load().map_err(|error| failed(&error))?);
    match last_web_identity(&identity_dir) {
        // Load the web console's certificate early, so that browsers show no certificate warning while this host
        // starts.
        Ok(web) => web.into_iter().for_each(|web| identity.replace_web(web)),
        Err(error) => tracing::error!(%error, "the web console certificate can't be read"),
    }
    own_addresses::wait_for(&config.own_addresses()).await;
    // Bind before starting anything else, since a port in use is the most likely operator error.
    let listener = bind(config.listen, TcpListener::bind(config.listen).await)?;
    recover::complete(data).map_err(|error| failed(&error))?;
    let metrics_port = match metrics.or(config.metrics) {
        Some(address) => Some(bind(address, own_addresses::listen_early(address))?),
        None => None,
    };
    let boot_id = node::read_boot_id().map_err(|error| failed(&error))?;
    let starting = StartingHost { data, config: &config, identity: &identity, boot_id: &boot_id };
    let (listener, starts) = match starting.admit(listener).await {
        Ok(admitted) => admitted,
        Err(AdmissionError::Refused(refused)) => {
            if matches!(refused, StartRefused::NoMember { .. }) {
                admission::kill_processes(data).await;
            }
            return Err(Failure::blocked(admission::explain(&refused, &config, data)));
        }
        Err(AdmissionError::TooOld(refusal)) => return Err(Failure::blocked(refusal.to_string())),
        Err(error) => return Err(failed(&error)),
    };
    let options = StartOptions {
        data_dir: data,
        pool_id: &config.pool_id,
        host: config.host(),
        timing: config.timing.timing(),
        feature_level: config.feature_level(),
        is_witness: config.witness,
        identity: identity.clone(),
    };
    // The member's tasks run on the runtime in whose context it starts.
    let started = TokioContext::new(Consensus::start(options), control::runtime()).await;
    let consensus = started.map_err(|error| match error.is_too_new() {
        true => Failure::blocked(chain(&error)),
        false => match recover::interrupted(data) {
            Some(remedy) => Failure::blocked(remedy),
            None => failed(&error),
        },
    })?;
    address_changes::follow(data, &consensus);
    let level = consensus.local().settings.feature_level;
    if level > config.feature_level() {
        consensus.shutdown().await;
        return Err(too_old(level, config.feature_level()));
    }
    if let Some(faults) = poold_core::faults::present() {
        tokio::spawn(take_snapshots(faults, consensus.clone()));
    }
    let shutdown = CancellationToken::new();
    let context = NodeContext {
        host: config.host(),
        data_dir: data.to_owned(),
        address: config.listen,
        storage_address: config.storage(),
        migration_address: config.migration_address,
        migration_ports: config.migration_ports,
        replica_threads: config.replica_threads.unwrap_or_else(poold_host::replica::default_server_threads),
        vm_memory_bytes: config.vm_memory_bytes,
        feature_level: config.feature_level(),
        proxy: config.proxy_settings(),
        memory_proof: memory_proof.or(config.prove_memory).unwrap_or_default(),
        witness: config.witness,
        event_command: config.event_command.clone(),
        guest_dir: config.guest_dir.clone(),
        qemu: config.qemu_settings(),
        consensus: consensus.clone(),
        clients: consensus.clients(),
        transfer_sessions: poold_core::transfer_sessions::TransferSessions::default(),
        progress: poold_core::progress::ProgressBook::default(),
        shutdown: shutdown.clone(),
    };
    tokio::spawn(warn_if_renamed(context.clone(), config.host_name.clone()));
    let metrics_port = metrics_port.map(|listener| (listener, config.metrics_token_file.clone()));
    let mut node = node::run(context, metrics_port).await.map_err(|error| failed(&error))?;
    let membership = tokio::spawn(MembershipTask::new(consensus.clone()).run(shutdown.clone()));
    let answers = StartServiceServer::new(StartApi::new(starts.clone(), Some(consensus.clone())));
    let routes = std::mem::take(&mut node.routes).add_service(answers);
    let leader = node.leader.clone();
    let keeper = IdentityTask { consensus: consensus.clone(), dir: identity_dir, identity: identity.clone() };
    tokio::spawn(keeper.run(shutdown.clone()));
    let (consensus_too, agents) = (consensus.clone(), Some(node.agents.clone()));
    let options = ServerOptions { listener, identity, consensus: consensus_too, leader, agents, routes };
    let mut server = server::spawn(options, shutdown.clone()).map_err(|error| failed(&error))?;
    tokio::spawn(log_removal(consensus.clone(), shutdown.clone()));
    tracing::info!(host = %config.host(), address = %config.listen, "serving");
    let mut is_removed = false;
    let outcome = tokio::select! {
        outcome = wait(&consensus, &mut node, &mut server, config.feature_level()) => outcome,
        Err(refusal) = conversion::run(consensus.clone()) => Err(Failure::blocked(refusal.to_string())),
        Err(unwanted) = starts::monitor_starts(starts, consensus.clone(), config.listen) => {
            is_removed = matches!(unwanted, MustStop::Refused(_));
            Err(Failure::blocked(match unwanted {
                MustStop::Refused(refused) => admission::explain(&refused, &config, data),
                MustStop::Overtaken { .. } => chain(&unwanted),
            }))
        }
    };
    shutdown.cancel();
    node.stopped().await;
    server.stopped().await;
    if let Err(error) = membership.await {
        tracing::warn!(%error, "the membership task failed");
    }
    consensus.shutdown().await;
    if is_removed {
        admission::kill_processes(data).await;
    }
    outcome
}

/// Takes a Raft snapshot whenever fault injection requests one.
async fn take_snapshots(faults: std::sync::Arc<poold_core::faults::Faults>, consensus: Consensus) {
    loop {
        faults.snapshot.notified().await;
        consensus.take_snapshot().await;
    }
}

fn bind(address: SocketAddr, bound: io::Result<TcpListener>) -> Result<TcpListener, Failure> {
    bound.map_err(|error| Failure::blocked(format!("TCP {address} can't be bound: {error}")))
}

/// Resolves with the pool's feature level if it exceeds what this host supports, since the host must not act on a state
/// that it doesn't understand. This happens to a host that was downgraded while it was off.
async fn level_too_new(consensus: &Consensus, supported: u32) -> u32 {
    let mut states = consensus.watch();
    match states.wait_for(|state| state.settings.feature_level > supported).await {
        Ok(state) => state.settings.feature_level,
        // The state watch closes only when Raft has failed. The caller detects that separately, so never resolve.
        Err(_) => std::future::pending().await,
    }
}

/// Warns if the host name in the configuration differs from the pool's, since a host can't be renamed that way.
async fn warn_if_renamed(context: NodeContext, configured: String) {
    if !context.caught_up().await {
        return;
    }
    let name = context.consensus.local().host_name(context.host);
    if name != configured {
        tracing::warn!(
            "poold.toml calls this host {configured}, but its name in the pool is {name}: a host keeps the name that it \
             joined with, so write `host_name = \"{name}\"`"
        );
    }
}

fn too_old(level: u32, supported: u32) -> Failure {
    Failure::blocked(format!(
        "the pool is at feature level {level}, and this host supports {supported} at most: install a newer poold, or remove \
         `feature_level_max` from poold.toml"
    ))
}

/// Waits for a termination signal (success) or a fatal error.
async fn wait(
    consensus: &Consensus,
    node: &mut node::Node,
    server: &mut RunningServer,
    supported: u32,
) -> Result<(), Failure> {
    let signals = |kind| signal(kind).map_err(|error| Failure::failed(format!("signals: {error}")));
    let mut terminate = signals(SignalKind::terminate())?;
    let mut interrupt = signals(SignalKind::interrupt())?;
    tokio::select! {
        // Check the node and consensus first, since they know the cause and the server may fail only as a result.
        biased;
        level = level_too_new(consensus, supported) => Err(too_old(level, supported)),
        failure = &mut node.failed => Err(Failure::failed(match failure {
            Ok(failure) => chain(&failure),
            Err(_) => "the node's tasks have exited".to_owned(),
        })),
        cause = consensus.failed() => Err(Failure::failed(format!("consensus has stopped: {cause}"))),
        error = server.failed() => Err(Failure::failed(chain(&error))),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

/// Logs an error when this host is removed from the pool. The daemon keeps running, since it must stop the remaining VM
/// processes.
async fn log_removal(consensus: Consensus, shutdown: CancellationToken) {
    let me = consensus.host_id();
    let mut states = consensus.watch();
    let removed = |state: &std::sync::Arc<PoolState>| {
        state.hosts.get(&me).is_some_and(|host| host.state == HostState::Removed)
    };
    tokio::select! {
        seen = states.wait_for(removed) => if seen.is_ok() {
            tracing::error!(
                host = %me,
                "this host was removed from the pool; stop poold here, and join again with an empty directory if you want it back"
            );
        },
        () = shutdown.cancelled() => {}
    }
}

/// Raises the open file limit to its hard maximum, since connections, volume segments and VM processes each need
/// descriptors.
fn raise_file_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "can't raise the open file limit");
    }
}

/// How long to wait for a just-killed daemon to release the data directory, and the retry interval.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_RETRY: Duration = Duration::from_millis(20);

/// Locks the data directory, so that only one daemon uses it.
pub fn lock(data: &Path) -> Result<Flock<File>, Failure> {
    let path = data.join("lock");
    let file =
        File::create(&path).map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let mut file = file;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(locked) => return Ok(locked),
            Err((back, Errno::EAGAIN)) if Instant::now() < deadline => file = back,
            Err((_, Errno::EAGAIN)) => {
                let data = data.display();
                return Err(Failure::blocked(format!("another poold already serves {data}; stop it first")));
            }
            Err((_, error)) => {
                return Err(Failure::failed(format!("{} can't be locked: {error}", path.display())));
            }
        }
        std::thread::sleep(RELEASE_RETRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_free_as_soon_as_its_daemon_has_ended() {
        let data = tempfile::tempdir().unwrap();
        let ending = lock(data.path()).unwrap();
        std::thread::scope(|scope| {
            let next = scope.spawn(|| lock(data.path()).map(drop));
            drop(ending);
            assert!(next.join().unwrap().is_ok(), "it gives up at once");
        });
    }
}
