//! `poold evacuate`: migrates or cleanly shuts down all VMs before the host's machine goes down. It is the systemd
//! unit's stop command.
//!
//! systemd runs the command whenever it stops the service, including for a restart. The host is evacuated only if the
//! machine is shutting down.

use super::{Failure, admin::channel, chain, serve::lock};
use crate::admission;
use pool_state::PoolState;
use poold_core::config::HostConfig;
use poold_core::consensus::recover::{HostStores, held_state};
use poold_core::identity::IdentityDir;
use poold_host::evacuation::shut_down_without_daemon;
use proto::v1::AgentEvacuateRequest;
use proto::v1::agent_service_client::AgentServiceClient;
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Interval between notifications to systemd that extend the stop timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// Time in microseconds by which each notification to systemd asks to extend the stop timeout.
const EXTEND_US: u32 = 60_000_000;

/// Arguments of `poold evacuate`.
#[derive(Debug, clap::Args)]
pub struct EvacuateArgs {
    /// Data directory of this host.
    #[arg(long, value_parser = crate::args::absolute, default_value = "/var/lib/poold")]
    pub data: PathBuf,
    /// Do nothing unless systemd is shutting this machine down.
    #[arg(long)]
    pub if_shutting_down: bool,
    /// Time for VMs to migrate away, such as 5m [default: `evacuation_seconds` in poold.toml].
    #[arg(long, value_name = "DURATION", value_parser = proto::units::duration::parse)]
    pub within: Option<Duration>,
}

/// Runs `poold evacuate`.
pub async fn run(args: EvacuateArgs) -> Result<(), Failure> {
    let data = args.data.as_path();
    if args.if_shutting_down && !is_shutting_down() {
        eprintln!("VMs keep running: this machine is not shutting down.");
        return Ok(());
    }
    let config = HostConfig::load(data)
        .map_err(|error| Failure::of_config(&error))?
        .ok_or_else(|| Failure::blocked(format!("{} belongs to no pool", data.display())))?;
    let extension = tokio::spawn(keep_systemd_waiting());
    let within = args.within.unwrap_or(Duration::from_secs(config.evacuation_seconds().into()));
    let identity = IdentityDir::open(data).and_then(|folder| folder.load());
    let identity = identity.map_err(|error| Failure::failed(format!("{}; run it as root", chain(&error))))?;
    let move_within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
    let mut agent = AgentServiceClient::new(channel(&config, &identity)?);
    let ended = match agent.evacuate(AgentEvacuateRequest { move_within_ms }).await {
        Ok(steps) => follow(steps.into_inner()).await,
        Err(status) => Err(status.message().to_owned()),
    };
    if let Err(problem) = ended {
        eprintln!("The daemon of this host can't evacuate it ({problem}): shutting its VMs down.");
        shut_down(data, &config).await?;
    }
    extension.abort();
    Ok(())
}

/// Prints the daemon's progress messages until the evacuation is complete.
async fn follow(mut steps: tonic::Streaming<proto::v1::AgentEvacuation>) -> Result<(), String> {
    loop {
        match steps.message().await {
            Ok(Some(step)) => eprintln!("{}", step.step),
            Ok(None) => return Ok(()),
            Err(status) => return Err(status.message().to_owned()),
        }
    }
}

/// Shuts guests down without the daemon. The daemon must not be running, or both would control the processes.
async fn shut_down(data: &Path, config: &HostConfig) -> Result<(), Failure> {
    let supervisor = admission::processes(data).map_err(|error| Failure::failed(chain(&error)))?;
    let state = last_state(data, config).await.unwrap_or_else(|| {
        eprintln!("The pool's state can't be read, so all VMs stop at once, with the default timeout.");
        PoolState::default()
    });
    match shut_down_without_daemon(&supervisor, &state).await {
        0 => eprintln!("No VM is left on this host."),
        cut => eprintln!("No VM is left on this host; the power of {cut} was cut."),
    }
    Ok(())
}

/// Reads the pool state from a stopped daemon's data directory. Returns `None` if a daemon still holds the directory's
/// lock.
async fn last_state(data: &Path, config: &HostConfig) -> Option<PoolState> {
    let _lock = lock(data).ok()?;
    let (pool_id, host, feature_level) = (config.pool_id.as_str(), config.host(), config.feature_level());
    held_state(HostStores { data_dir: data, pool_id, host, feature_level }).await.ok()
}

/// Returns whether systemd is shutting down or rebooting the machine.
fn is_shutting_down() -> bool {
    let mut command = Command::new("systemctl");
    let output = command.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).output();
    output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

/// Keeps extending the stop timeout, since systemd would otherwise kill the service after 90 seconds.
async fn keep_systemd_waiting() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    loop {
        if let Err(error) = notify(&socket, &format!("EXTEND_TIMEOUT_USEC={EXTEND_US}")) {
            tracing::warn!(%error, "systemd may kill this command before the evacuation is complete");
        }
        tokio::time::sleep(EXTEND_INTERVAL).await;
    }
}

/// Sends one message to systemd, as sd_notify(3) does.
fn notify(socket: &OsStr, message: &str) -> std::io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_hears_that_the_stop_goes_on() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        notify(path.as_os_str(), "EXTEND_TIMEOUT_USEC=1").unwrap();
        let mut bytes = [0; 64];
        let length = socket.recv(&mut bytes).unwrap();
        assert_eq!(&bytes[..length], b"EXTEND_TIMEOUT_USEC=1");
    }
}
