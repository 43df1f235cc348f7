//! Startup admission: the daemon asks the other hosts whether it may start before it votes, serves or touches a VM.
//!
//! ```text
//!  port bound ─▶ ask all others ─▶ count this start ─▶ tell them ─▶ Raft, VMs
//!                     └─ stale copy of the data directory, or no longer a member ─▶ exit with the remedy
//! ```
//! After a boot nothing depends on this host yet, so it waits up to 10 s for answers. After a mere restart the daemon
//! has VMs to manage and its vote may be needed, so it waits only a quarter of a lease, which is enough for hosts that
//! are up.

use crate::conversion::{self, TooOld};
use crate::server::{ServerError, answer_starts};
use pool_state::PoolState;
use poold_core::{
    address_changes,
    config::{HostConfig, short_path::DataDirPath},
    consensus::recover::{HostStores, RecoverError, held_state},
    identity::SharedIdentity,
    starts::{AskOptions, OwnStarts, RoundResult, StartRefused, Starts, announce, ask, ask_releases},
};
use poold_host::{
    supervisor::{Ability, Launch, Privilege, ProcessError, StopMode, Supervisor, outdated_processes},
    workloads,
};
use std::{io, path::Path, time::Duration};
use tokio::net::TcpListener;

/// How long the daemon on a freshly booted host waits for the pool's other hosts, which may be booting too.
const BOOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why this host must not start.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The pool's other hosts have refused to let this daemon start.
    #[error(transparent)]
    Refused(#[from] StartRefused),
    /// A host or a process runs a release that is too old for this one.
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The start counter can't be read or written.
    #[error("{file}: {source}", file = .data.join("starts").display())]
    Starts {
        /// The data directory whose `starts` file counts the daemon's starts.
        data: std::path::PathBuf,
        source: io::Error,
    },
    /// The listening port can't be used.
    #[error(transparent)]
    Server(#[from] ServerError),
}

/// A host whose daemon is starting and asks the pool to admit it.
pub struct StartingHost<'a> {
    /// The host's data directory.
    pub data: &'a Path,
    pub config: &'a HostConfig,
    /// The host's TLS identity.
    pub identity: &'a SharedIdentity,
    /// Boot id of the host's kernel.
    pub boot_id: &'a str,
}

impl StartingHost<'_> {
    /// Asks the other hosts whether this daemon may start, then increments the host's start counter and announces it.
    /// Returns the listener and the start counters.
    ///
    /// # Errors
    /// Fails if the host must not start.
    pub async fn admit(&self, listener: TcpListener) -> Result<(TcpListener, Starts), AdmissionError> {
        let at = |source| AdmissionError::Starts { data: self.data.to_owned(), source };
        self.check_processes().await?;
        let (starts, exists) = Starts::open(self.data).map_err(at)?;
        if !exists {
            // The start counter file, which normally lists the other hosts' addresses, is missing. Read the addresses
            // from the Raft log instead.
            let state = self.held_state().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "the pool's state can't be read before the start");
                PoolState::default()
            });
            starts.learn(&state, self.config.host()).map_err(at)?;
        }
        let (listener, asked) =
            answer_starts(listener, self.identity, starts.clone(), self.ask(&starts)).await?;
        asked?;
        Ok((listener, starts))
    }

    async fn check_processes(&self) -> Result<(), TooOld> {
        // If the data directory has no short path, no process can have a socket in it.
        let Ok(way) = DataDirPath::to(self.data) else { return Ok(()) };
        let outdated = outdated_processes(&way.path().join("vms"), self.restart_limit()).await;
        if outdated.is_empty() {
            return Ok(());
        }
        Err(TooOld::processes(&self.held_state().await.unwrap_or_default(), &outdated))
    }

    async fn check_hosts(&self, options: &AskOptions) -> Result<(), TooOld> {
        let answers = ask_releases(options).await;
        if answers.iter().all(|(_, converts)| *converts) {
            return Ok(());
        }
        let state = self.held_state().await.unwrap_or_default();
        // A new host that has received only the beginning of the log doesn't know the pool's level yet.
        if state.hosts.contains(&self.config.host()) {
            conversion::check_hosts(&state, &answers)
        } else {
            Ok(())
        }
    }

    fn restart_limit(&self) -> Duration {
        Duration::from_millis(self.config.timing.timing().lease_ttl_ms) / 4
    }

    async fn held_state(&self) -> Result<PoolState, RecoverError> {
        held_state(HostStores {
            data_dir: self.data,
            pool_id: &self.config.pool_id,
            host: self.config.host(),
            feature_level: self.config.feature_level(),
        })
        .await
    }

    async fn ask(&self, starts: &Starts) -> Result<(), AdmissionError> {
        let at = |source| AdmissionError::Starts { data: self.data.to_owned(), source };
        let limit = if starts.is_restart(self.boot_id) { self.restart_limit() } else { BOOT_TIMEOUT };
        let mut others = starts.others();
        address_changes::redirect(&address_changes::load(self.data), &mut others);
        let mut options = AskOptions::before_start(self.identity.clone(), others, limit);
        if !options.others.is_empty() {
            tracing::info!(
                others = options.others.len(),
                ?limit,
                "checking this daemon start with the other hosts"
            );
        }
        let RoundResult { known, answered, .. } = ask(&options, starts.own()).await?;
        options.others.retain(|(host, _)| answered.contains(host));
        self.check_hosts(&options).await?;
        let start = starts.count(known, self.boot_id).map_err(at)?;
        // Announce the incremented start counter. If a peer has already recorded this value, a copy of this data
        // directory was started too, and the peer refuses this start.
        let own = OwnStarts::Counted(start.saturating_sub(1));
        if let Err(refused) = announce(&options, own, starts, self.config.listen).await {
            starts.take_back(start).map_err(at)?;
            return Err(refused.into());
        }
        tracing::info!(start, answered = answered.len(), "this start is counted");
        Ok(())
    }
}

/// Opens a supervisor for this host's VM processes, for commands that must reach them without the reconciler.
///
/// Must run inside a tokio runtime.
///
/// # Errors
/// Fails if the data directory can't be read, or has no path short enough for the processes' sockets.
pub fn processes(data: &Path) -> Result<Supervisor, ProcessError> {
    let way =
        DataDirPath::to(data).map_err(|source| ProcessError::Directory { path: data.to_owned(), source })?;
    let launch = Launch {
        binary: Ability::of_this_host().likeliest(),
        replica_dir: workloads::replica_dir(way.path()),
        privilege: Privilege::of_this_process(),
    };
    Supervisor::open(way.path().join("vms"), launch)
}

/// Kills all processes on a host that is no longer a member, since its VMs may be running elsewhere.
pub async fn kill_processes(data: &Path) {
    let supervisor = match processes(data) {
        Ok(supervisor) => supervisor,
        Err(error) => return tracing::error!(%error, "can't stop the VMs that may still run here"),
    };
    let ends = supervisor.processes().into_iter().map(|process| {
        tracing::warn!(process = %process.key, "stopping a VM process: this host is no member of the pool any more");
        supervisor.stop(process.key, StopMode::Kill)
    });
    futures::future::join_all(ends).await;
}

/// Returns the operator's message for a refused start, with the remedy.
#[must_use]
pub fn explain(refused: &StartRefused, config: &HostConfig, data: &Path) -> String {
    let (data, name) = (data.display(), &config.host_name);
    match refused {
        StartRefused::OldCopy { .. } => format!(
            "{data} is an old copy: {refused}. It lacks data that this host has acknowledged to the pool, so nothing was \
             started. Restore the newest data directory. If that is gone, run `poolctl host forget {name}` and let the host \
             join again with an empty directory. If all hosts were restored from copies of different ages, recover the \
             pool: `poold recover --help`"
        ),
        StartRefused::NoMember { .. } => format!(
            "{refused}: it was removed, or the pool was recovered without it. VMs that still ran here were stopped, and \
             nothing was started. The data in {data} is kept; to add the host again, run `poold join` with an empty \
             directory"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use poold_host::supervisor::ProcessKey;
    use proto::{Epoch, VmId};
    use std::{fs, os::unix::net::UnixListener};

    #[tokio::test]
    async fn processes_are_reached_below_a_path_that_is_too_long_for_sockets() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("long".repeat(30));
        fs::create_dir(&data).unwrap();
        let supervisor = processes(&data).unwrap();
        let directory = supervisor.directory(ProcessKey::vm(VmId(17), Epoch(3)));
        fs::create_dir(&directory).unwrap();
        let socket = UnixListener::bind(directory.join("machine.sock"));
        // Remove the short symlink, which lies outside the test's directory.
        let link = directory.ancestors().nth(2).unwrap();
        if link != data {
            fs::remove_file(link).unwrap();
        }
        socket.unwrap();
        assert!(data.join("vms/vm-17-e3/machine.sock").exists());
    }
}
