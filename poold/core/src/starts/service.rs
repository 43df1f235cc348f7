//! Server side of `StartService`, through which a starting daemon checks its start counter against this host's record
//! of it.

use super::Starts;
use crate::{auth::require_host, consensus::Consensus};
use pool_state::{PoolState, state::Host};
use proto::{
    HostId,
    v1::{BeginStartRequest, BeginStartResponse, start_service_server::StartService},
};
use tonic::{Request, Response, Status};

/// gRPC service `StartService`: tells a starting host the last daemon start count known for it, so that it can detect a
/// stale data directory.
pub struct StartApi {
    starts: Starts,
    /// This host's Raft handle; `None` while the host is still starting.
    consensus: Option<Consensus>,
}

impl StartApi {
    /// Creates the service that tells other hosts how many daemon starts are known for them. It answers from the start
    /// counter file and, once Raft runs, from the pool state.
    #[must_use]
    pub fn new(starts: Starts, consensus: Option<Consensus>) -> Self {
        Self { starts, consensus }
    }
}

/// Returns whether a host is a pool member, or `None` if `state` may predate its join. The revision shows that, because
/// a host's ID is the log index of its join entry.
fn is_member(state: &PoolState, host: HostId) -> Option<bool> {
    match state.hosts.get(&host) {
        Some(known) => Some(known.is_member()),
        None => (state.settings.is_initialised() && state.revision >= host.0).then_some(false),
    }
}

#[tonic::async_trait]
impl StartService for StartApi {
    async fn begin(
        &self,
        request: Request<BeginStartRequest>,
    ) -> Result<Response<BeginStartResponse>, Status> {
        let host = require_host(&request)?;
        let BeginStartRequest { start, attempt, address } = request.into_inner();
        let state = self.consensus.as_ref().map(Consensus::local).unwrap_or_default();
        if self.consensus.as_ref().is_some_and(|consensus| consensus.is_removed(consensus.host_id())) {
            return Err(Status::unimplemented("this host is no member of the pool any more"));
        }
        let in_state = state.hosts.get(&host).map_or((0, 0), |host: &Host| (host.starts, host.start_attempt));
        let starts = self.starts.clone();
        let heard =
            tokio::task::spawn_blocking(move || starts.record_peer_start(host, start, attempt, in_state))
                .await;
        let known_start = heard
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::internal(format!("failed to record the start counters: {error}")))?;
        // Record the peer's address only if its start counter has increased, so that a daemon started from a stale copy
        // of the peer's data directory can't change the address.
        if let Some(consensus) = self.consensus.as_ref().filter(|_| start > known_start)
            && let Ok(address) = address.parse()
        {
            consensus.clients().note_address(host, address);
        }
        let is_voter = self.consensus.as_ref().is_some_and(|consensus| consensus.is_voter(host));
        let (is_member, has_leader) = (is_member(&state, host), self.starts.has_led());
        Ok(Response::new(BeginStartResponse {
            known_start,
            is_member,
            has_leader,
            is_voter,
            oldest_level: pool_state::features::OLDEST,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_is_behind_does_not_say_that_a_new_host_is_no_member() {
        let mut state = PoolState { revision: 50, ..PoolState::default() };
        assert_eq!(is_member(&state, HostId(7)), None, "nothing is known yet");
        state.settings.pool_id = "pool".to_owned();
        assert_eq!(is_member(&state, HostId(51)), None);
        assert_eq!(is_member(&state, HostId(7)), Some(false), "the pool was recovered from before it joined");
    }
}
