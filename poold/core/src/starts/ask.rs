//! Client side of the check for stale or duplicated data directories: a starting daemon asks all other hosts which of
//! its starts they last recorded, then announces the new one.

use super::{
    OwnStarts, Starts,
    round::{PeerAnswer, Round, RoundResult, StartRefused},
};
use crate::{consensus::HostClients, identity::SharedIdentity, status::reason};
use futures::{StreamExt as _, stream::FuturesUnordered};
use pool_state::PoolState;
use proto::{HostId, v1::BeginStartRequest};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, Status};

/// Timeout for one peer's answer to the start counter query, long enough for a heavily loaded host.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before an unresponsive host is asked again; it may be starting too.
const RETRY: Duration = Duration::from_millis(200);

/// Options for asking the other hosts how many starts of this host's daemon they have recorded.
pub struct AskOptions {
    /// gRPC channels to the other hosts.
    pub clients: HostClients,
    /// The hosts to query, with their addresses.
    pub others: Vec<(HostId, String)>,
    /// Overall time limit for querying all other hosts.
    pub limit: Duration,
}

impl AskOptions {
    /// Creates the options for querying other hosts before this host has loaded any pool state, using its TLS identity.
    #[must_use]
    pub fn before_start(identity: SharedIdentity, others: Vec<(HostId, String)>, limit: Duration) -> Self {
        let (_, no_state) = tokio::sync::watch::channel(Arc::new(PoolState::default()));
        // The host's ID only serves to choose relays, and there are none without a state.
        Self { clients: HostClients::new(HostId(0), identity, no_state), others, limit }
    }
}

/// Asks all other hosts whether this host's count of daemon starts, `own`, is up to date, so that it may start.
///
/// # Errors
/// The data directory is stale, or the host is no longer a member.
pub async fn ask(options: &AskOptions, own: OwnStarts) -> Result<RoundResult, StartRefused> {
    gather(options, own, BeginStartRequest::default()).await
}

/// Announces this daemon's start number, which is already incremented, and its listen address to all other hosts.
///
/// # Errors
/// A peer knows another start with the same number: the data directory was copied, and the copy has started too.
pub async fn announce(
    options: &AskOptions,
    own: OwnStarts,
    starts: &Starts,
    address: SocketAddr,
) -> Result<RoundResult, StartRefused> {
    let (start, attempt, address) = (starts.number(), starts.attempt(), address.to_string());
    gather(options, own, BeginStartRequest { start, attempt, address }).await
}

/// Asks the other hosts once whether they run a release that converts a stored pool. Hosts that don't answer are left out.
pub async fn ask_releases(options: &AskOptions) -> Vec<(HostId, bool)> {
    let converts = async |(host, address): &(HostId, String)| {
        let mut client = options.clients.starts_at(*host, address).ok()?;
        match timeout(options.limit, client.begin(BeginStartRequest::default())).await.ok()? {
            Ok(answer) => Some((*host, answer.into_inner().oldest_level > 0)),
            Err(status) => (status.code() == Code::Unimplemented).then_some((*host, false)),
        }
    };
    futures::future::join_all(options.others.iter().map(converts)).await.into_iter().flatten().collect()
}

async fn gather(
    options: &AskOptions,
    own: OwnStarts,
    request: BeginStartRequest,
) -> Result<RoundResult, StartRefused> {
    let question = |(host, address): &(HostId, String)| {
        let (clients, host, address) = (options.clients.clone(), *host, address.clone());
        let request = request.clone();
        async move { (host, query_peer(&clients, host, &address, request).await) }
    };
    let mut questions: FuturesUnordered<_> = options.others.iter().map(question).collect();
    let mut round = Round::new(own, options.others.len());
    let mut deadline = Instant::now() + options.limit;
    loop {
        tokio::select! {
            biased;
            answer = questions.next() => match answer {
                Some((host, word)) => {
                    if let Some(patience) = round.record(host, word) {
                        deadline = deadline.min(Instant::now() + patience);
                    }
                }
                None => break,
            },
            () = sleep_until(deadline) => break,
        }
    }
    round.end()
}

/// Asks one peer which start of this host's daemon it last recorded, retrying until it answers.
async fn query_peer(
    clients: &HostClients,
    host: HostId,
    address: &str,
    request: BeginStartRequest,
) -> PeerAnswer {
    loop {
        if let Ok(mut client) = clients.starts_at(host, address) {
            match timeout(ANSWER_TIMEOUT, client.begin(request.clone())).await {
                Ok(Ok(answer)) => {
                    let answer = answer.into_inner();
                    return PeerAnswer::Knows {
                        start: answer.known_start,
                        is_member: answer.is_member,
                        has_leader: answer.has_leader,
                        is_voter: answer.is_voter,
                    };
                }
                Ok(Err(status)) => match answer_of_error(&status) {
                    Some(word) => return word,
                    None => tracing::debug!(%host, error = %status, "start counter query failed"),
                },
                Err(_) => tracing::debug!(%host, "start counter query timed out"),
            }
        }
        sleep(RETRY).await;
    }
}

/// Converts a peer's gRPC error for a start counter query into an answer; `None` means retry the query.
fn answer_of_error(status: &Status) -> Option<PeerAnswer> {
    match status.code() {
        // The peer is too old to count starts. It has answered, so the check of the hosts' releases names it.
        Code::Unimplemented => Some(PeerAnswer::NoInformation),
        Code::PermissionDenied if reason(status) == "HOST_REMOVED" => {
            Some(PeerAnswer::Knows { start: 0, is_member: Some(false), has_leader: true, is_voter: false })
        }
        // The peer rejects this host's key, so it tells nothing about the start counter. Raft reports the rejection
        // separately.
        Code::PermissionDenied | Code::Unauthenticated => Some(PeerAnswer::NoInformation),
        _ => None,
    }
}
