//! Start counter maintenance on a serving host: records its start in the pool state, learns the peers' counters, and
//! detects when this host must stop (split brain).
//!
//! The pool may be recovered on the other side of a network partition. When the partition heals, a host on the old side
//! sees the others as down and must ask them, because its VMs may now run elsewhere.

use super::{AskOptions, OwnStarts, StartRefused, Starts, announce};
use crate::consensus::{Consensus, ProposeMeta};
use pool_state::{
    Command, PoolState,
    command::HostCommand,
    state::{Host, HostState, StartCountedBy},
};
use proto::HostId;
use std::{convert::Infallible, net::SocketAddr, time::Duration};

/// Interval at which the daemon checks its start counter against the pool state while no host record changes. Also the
/// retry delay if the pool rejects its start report.
const INTERVAL: Duration = Duration::from_secs(5);

/// Timeout for querying the other hosts for start counters; some of them may be unreachable.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// Timeout for the read that tests whether the pool has a leader.
const READ_LIMIT: Duration = Duration::from_secs(1);

/// The reason why a serving host must stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MustStop {
    /// Another daemon has started with this host's identity after this one.
    #[error(
        "another daemon has counted start {newest} of this host, and this is start {present}: a copy of its data \
         directory is in use elsewhere. Stop one of them; a second host can't be made from a copy, and must join \
         with an empty data directory"
    )]
    Overtaken {
        /// Value of the host's start counter when this daemon started.
        present: u64,
        /// Number of this host's latest daemon start, according to the pool state.
        newest: u64,
    },
    /// The other hosts refuse to let this host's daemon start.
    #[error(transparent)]
    Refused(#[from] StartRefused),
}

/// Returns the pool state fields that the stale data directory check depends on; the check is repeated when they
/// change.
fn interests(state: &PoolState) -> (u32, Vec<(HostId, u64, u64, String)>) {
    let host = |host: &Host| (host.id, host.starts, host.start_attempt, host.address.clone());
    (state.settings.feature_level, state.members().map(host).collect())
}

/// Keeps the hosts' daemon start counters up to date, and returns only when this host must stop.
///
/// # Errors
/// Another daemon has started with this host's identity, or the host is no longer a member.
pub async fn monitor_starts(
    starts: Starts,
    consensus: Consensus,
    address: SocketAddr,
) -> Result<Infallible, MustStop> {
    let (me, mut states) = (consensus.host_id(), consensus.watch());
    loop {
        let state = states.borrow_and_update().clone();
        if let Err(error) = starts.learn(&state, me) {
            tracing::warn!(%error, "failed to record the start counters of the other hosts");
        }
        if let Some(host) = state.hosts.get(&me).filter(|host| host.is_member()) {
            settle(&starts, host, &consensus).await?;
        }
        // Check that a leader responds now: the leader that openraft reports may be remembered from before the restart.
        let read = async { tokio::time::timeout(READ_LIMIT, consensus.read_linearizable()).await };
        let has_leader = is_heard(&consensus) || matches!(read.await, Ok(Ok(_)));
        if has_leader {
            starts.note_leader(consensus.silence());
        }
        let is_lost = |host: &Host| host.state == HostState::Lost;
        let is_cut_off = !has_leader || state.members().any(is_lost);
        // If there is no leader or a host is down, announce this daemon to its peers. Skip this if this host knows that
        // it was removed and is already shutting down.
        if is_cut_off && !consensus.is_removed(me) {
            let clients = consensus.clients();
            let newest = |(host, known): (HostId, String)| (host, clients.newest_address(host, &known));
            let others = starts.others().into_iter().map(newest).collect();
            // Include this host's address in the announcement, since the leader may not know its current one.
            announce(&AskOptions { clients, others, limit: ASK_LIMIT }, OwnStarts::Unknown, &starts, address)
                .await?;
        }
        let seen = interests(&state);
        let changed = states.wait_for(|state| interests(state) != seen);
        let pause =
            if is_heard(&consensus) { INTERVAL.saturating_sub(consensus.silence()) } else { INTERVAL };
        // If the pool state channel has closed, the daemon is shutting down, so just wait for this task to be
        // cancelled.
        let is_over = matches!(tokio::time::timeout(pause, changed).await, Ok(Err(_)));
        if is_over {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns whether a quorum is known to have acknowledged a leader within the last polling interval. Lease renewals
/// show this at no extra cost, whereas a linearizable read would query all voters.
fn is_heard(consensus: &Consensus) -> bool {
    consensus.is_in_contact() && consensus.silence() < INTERVAL
}

/// Has this daemon's start recorded in the host's start counter in the pool state. Fails if the pool has recorded a
/// start by another daemon of the same host instead.
async fn settle(starts: &Starts, host: &Host, consensus: &Consensus) -> Result<(), MustStop> {
    let (mut found, attempt) = (host.counted(starts.number(), starts.attempt()), starts.attempt());
    let noted = match found {
        StartCountedBy::Here => starts.confirm(),
        StartCountedBy::Elsewhere if starts.own() == OwnStarts::Unknown => {
            // This host doesn't know its own start count, because it was recovered while no peer was reachable.
            // Continue from the count in the pool state.
            found = StartCountedBy::Before;
            starts.renumber(host.starts + 1)
        }
        // The pool recorded a start from another copy of this data directory. Roll back the local start counter, so
        // that this daemon's next start is refused too.
        StartCountedBy::Elsewhere => {
            let (present, newest) = (starts.number(), host.starts);
            if let Err(error) = starts.take_back(present) {
                tracing::warn!(%error, "failed to roll back the start counter");
            }
            return Err(MustStop::Overtaken { present, newest });
        }
        StartCountedBy::Before => Ok(()),
    };
    if let Err(error) = noted {
        tracing::warn!(%error, "failed to record the current start");
        return Ok(());
    }
    if found == StartCountedBy::Before {
        let command =
            Command::Host(HostCommand::CountStart { host: host.id, start: starts.number(), attempt });
        let meta = ProposeMeta { request_id: None, principal: host.id.to_string() };
        if let Err(error) = consensus.propose(command, meta).await {
            tracing::debug!(%error, "the current start is not committed yet");
        }
    }
    Ok(())
}
