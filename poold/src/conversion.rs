//! Converts a pool that an older release has stored, and refuses to run beside programs that are too old.

use pool_state::{PoolState, features::OLDEST};
use poold_core::{
    consensus::{Consensus, ProposeMeta, ReadError},
    starts::{AskOptions, ask_releases},
};
use proto::{HostId, ProcessKey, Subject};
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);

/// The reason why this version must not run yet.
#[derive(Debug, thiserror::Error)]
pub enum TooOld {
    #[error(
        "the pool is at feature level {level}, and an older poold runs on {hosts}; this version joins a running pool only at \
         level {OLDEST}. Install poold 0.4 on every host, remove `feature_level_max` from poold.toml, and upgrade when `poolctl \
         upgrade status` shows level {OLDEST}. Or stop all VMs and all daemons, and then install this version on every host"
    )]
    Hosts { level: u32, hosts: String },
    #[error(
        "a process of poold 0.3 or older still runs {objects} on this host. Install poold 0.4 here again, migrate or stop each VM, \
         stop each NBD server, and then upgrade"
    )]
    Processes { objects: String },
}

impl TooOld {
    pub fn processes(state: &PoolState, keys: &[ProcessKey]) -> Self {
        let name = |key: &ProcessKey| match key.subject {
            Subject::Vm(id) => state.vms.get(&id).map_or(id.to_string(), |vm| format!("vm {}", vm.name)),
            Subject::Volume(id) => {
                state.volumes.get(&id).map_or(id.to_string(), |it| format!("volume {}", it.name))
            }
        };
        Self::Processes { objects: Vec::from_iter(keys.iter().map(name)).join(", ") }
    }
}

/// Checks that no host of a pool that awaits its conversion runs an older release. `answers` come from [`ask_releases`].
///
/// # Errors
/// Names the hosts that do.
pub fn check_hosts(state: &PoolState, answers: &[(HostId, bool)]) -> Result<(), TooOld> {
    let older = answers.iter().filter(|(_, converts)| !converts);
    let names: Vec<_> = older.map(|(host, _)| format!("host {}", state.host_name(*host))).collect();
    if names.is_empty() || !state.awaits_conversion() {
        return Ok(());
    }
    Err(TooOld::Hosts { level: state.settings.feature_level, hosts: names.join(", ") })
}

/// Waits until the pool is at a level at which this version runs, and converts it if this host is the leader.
///
/// # Errors
/// A host with an older release has started since this daemon was admitted.
pub async fn run(consensus: Consensus) -> Result<(), TooOld> {
    loop {
        match consensus.read_linearizable().await {
            Ok(state) if state.settings.is_initialised() => return Ok(()),
            Err(ReadError::Unconverted) => attempt(&consensus).await?,
            _ => {}
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn attempt(consensus: &Consensus) -> Result<(), TooOld> {
    let (me, state, term) = (consensus.host_id(), consensus.unfiltered(), consensus.term());
    let clients = consensus.clients();
    let others = state.members().filter(|host| host.id != me);
    let others = others.filter_map(|host| Some((host.id, clients.address(host.id).ok()?))).collect();
    let answers = ask_releases(&AskOptions { clients, others, limit: ANSWER_TIMEOUT }).await;
    check_hosts(&state, &answers)?;
    // An older host that was merely slow to answer must not be the one that completes the quorum.
    let voters = consensus.voters();
    let ready = voters.iter().filter(|id| **id == me || answers.iter().any(|(host, _)| host == *id));
    if !consensus.is_leader() || ready.count() <= voters.len() / 2 {
        return Ok(());
    }
    for command in consensus.unfiltered().conversion() {
        tracing::info!(?command, "converting the pool");
        let meta = ProposeMeta { request_id: None, principal: me.to_string() };
        if let Err(error) = consensus.propose_as_leader(term, command, meta).await {
            tracing::warn!(%error, "the conversion of the pool will be retried");
            break;
        }
    }
    Ok(())
}
