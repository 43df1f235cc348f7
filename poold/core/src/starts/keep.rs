//! What a host that serves has to do with starts: it counts its own in the pool's state, learns those of the others, and finds out when it
//! should not be here any more.
//!
//! A network may be cut, and the pool recovered on its other side. When the network is back, the host of the old side sees the others as
//! lost, and must ask: its VMs run elsewhere.

use super::{AskOptions, Own, StartRefused, Starts, tell};
use crate::consensus::{Consensus, ProposeMeta};
use pool_state::{
    Command, PoolState,
    command::HostCommand,
    features::Feature,
    state::{Counted, Host, HostState},
};
use proto::HostId;
use std::{convert::Infallible, net::SocketAddr, time::Duration};

/// Between two looks without a change of the hosts: a report that was not accepted is made again.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long hosts that may be silent are asked.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// A pool that works answers a read within this.
const READ_LIMIT: Duration = Duration::from_secs(1);

/// This host must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unwanted {
    /// Another daemon has started with this host's identity after this one.
    #[error(
        "another daemon has counted start {newest} of this host, and this is start {present}: a copy of its data folder is in use \
         elsewhere. Stop one of them; a copied folder can't make a second host, which joins with an empty folder"
    )]
    Overtaken {
        /// This one.
        present: u64,
        /// The newest.
        newest: u64,
    },
    /// The others say so.
    #[error(transparent)]
    Refused(#[from] StartRefused),
}

/// What of the state matters here.
fn interests(state: &PoolState) -> (u32, Vec<(HostId, u64, u64, String)>) {
    let host = |host: &Host| (host.id, host.starts, host.start_attempt, host.address.clone());
    (state.settings.feature_level, state.members().map(host).collect())
}

/// Does all of that until this host must end.
///
/// # Errors
/// It must.
pub async fn keep(starts: Starts, consensus: Consensus, address: SocketAddr) -> Result<Infallible, Unwanted> {
    let (me, mut states) = (consensus.host_id(), consensus.watch());
    loop {
        let state = states.borrow_and_update().clone();
        if let Err(error) = starts.learn(&state, me) {
            tracing::warn!(%error, "the starts of the other hosts can't be noted");
        }
        if let Some(host) = state.hosts.get(&me).filter(|host| host.is_member())
            && state.has_feature(Feature::CountedStarts)
        {
            settle(&starts, host, &consensus).await?;
        }
        // What openraft says of a leader may be what it remembers from before the start.
        let read = async { tokio::time::timeout(READ_LIMIT, consensus.read_linearizable()).await };
        let has_leader = is_heard(&consensus) || matches!(read.await, Ok(Ok(_)));
        if has_leader {
            starts.note_leader(consensus.silence());
        }
        let is_lost = |host: &Host| host.state == HostState::Lost;
        let is_cut_off = !has_leader || state.members().any(is_lost);
        // One that knows of its removal has its own way to the end.
        if is_cut_off && !consensus.is_removed(me) {
            let clients = consensus.clients();
            let newest = |(host, known): (HostId, String)| (host, clients.newest_address(host, &known));
            let others = starts.others().into_iter().map(newest).collect();
            // The leader may not have heard yet where this host is now.
            tell(&AskOptions { clients, others, limit: ASK_LIMIT }, Own::Anew, &starts, address).await?;
        }
        let seen = interests(&state);
        let changed = states.wait_for(|state| interests(state) != seen);
        let pause =
            if is_heard(&consensus) { INTERVAL.saturating_sub(consensus.silence()) } else { INTERVAL };
        // An error: the daemon ends, and this task with it.
        let is_over = matches!(tokio::time::timeout(pause, changed).await, Ok(Err(_)));
        if is_over {
            std::future::pending::<()>().await;
        }
    }
}

/// Whether a majority is known to have followed a leader since the last look was due. Leases tell that, and a read would ask all voters.
fn is_heard(consensus: &Consensus) -> bool {
    consensus.is_in_contact() && consensus.silence() < INTERVAL
}

/// Has the present start counted, and finds out whether another daemon was faster.
async fn settle(starts: &Starts, host: &Host, consensus: &Consensus) -> Result<(), Unwanted> {
    let (mut found, attempt) = (host.counted(starts.number(), starts.attempt()), starts.attempt());
    let noted = match found {
        Counted::Here => starts.confirm(),
        Counted::Elsewhere if starts.own() == Own::Anew => {
            // It was recovered, and nobody was there to ask when it started.
            found = Counted::Before;
            starts.renumber(host.starts + 1)
        }
        // Refused at the next start, too.
        Counted::Elsewhere => {
            let (present, newest) = (starts.number(), host.starts);
            if let Err(error) = starts.take_back(present) {
                tracing::warn!(%error, "the present start can't be taken back");
            }
            return Err(Unwanted::Overtaken { present, newest });
        }
        Counted::Before => Ok(()),
    };
    if let Err(error) = noted {
        tracing::warn!(%error, "the present start can't be noted");
        return Ok(());
    }
    if found == Counted::Before {
        let command =
            Command::Host(HostCommand::CountStart { host: host.id, start: starts.number(), attempt });
        let meta = ProposeMeta { request_id: None, principal: host.id.to_string() };
        if let Err(error) = consensus.propose(command, meta).await {
            tracing::debug!(%error, "this start is not counted yet");
        }
    }
    Ok(())
}
