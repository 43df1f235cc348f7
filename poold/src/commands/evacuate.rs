//! `poold evacuate`: the machine of a host goes down, and no guest shall lose its power for that. The stop command of the unit.
//!
//! systemd runs it whenever it stops the service, also to start it again. Only a machine that shuts down is emptied.

use super::{Failure, admin::channel, chain, serve::lock};
use crate::admission;
use pool_state::PoolState;
use poold_core::config::HostConfig;
use poold_core::consensus::recover::{Place, held_state};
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

/// Between two words to systemd that this command is still at work.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// What systemd waits for the next word, in microseconds.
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

/// Runs the command.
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
        eprintln!("The daemon of this host does not empty it ({problem}): its VMs are shut down.");
        shut_down(data, &config).await?;
    }
    extension.abort();
    Ok(())
}

/// Prints the steps until the host is empty.
async fn follow(mut steps: tonic::Streaming<proto::v1::AgentEvacuation>) -> Result<(), String> {
    loop {
        match steps.message().await {
            Ok(Some(step)) => eprintln!("{}", step.step),
            Ok(None) => return Ok(()),
            Err(status) => return Err(status.message().to_owned()),
        }
    }
}

/// Shuts guests down without the daemon. It must be down: two would both give orders.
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

/// The state that the daemon left, unless a daemon still holds the data folder.
async fn last_state(data: &Path, config: &HostConfig) -> Option<PoolState> {
    let _lock = lock(data).ok()?;
    let (pool_id, host, feature_level) = (config.pool_id.as_str(), config.host(), config.feature_level());
    held_state(Place { data_dir: data, pool_id, host, feature_level }).await.ok()
}

/// Whether systemd is on its way to a shutdown or reboot.
fn is_shutting_down() -> bool {
    let mut command = Command::new("systemctl");
    let output = command.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).output();
    output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

/// Tells systemd again and again that the stop goes on: it would end the service after 90 seconds.
async fn keep_systemd_waiting() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    loop {
        if let Err(error) = notify(&socket, &format!("EXTEND_TIMEOUT_USEC={EXTEND_US}")) {
            tracing::warn!(%error, "systemd may end this before the host is empty");
        }
        tokio::time::sleep(EXTEND_INTERVAL).await;
    }
}

/// One message as sd_notify(3) sends it.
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
