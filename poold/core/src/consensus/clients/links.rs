//! Chooses among the links to a host.
//!
//! Raft's messages and lease renewals may arrive twice, so they are repeated on the other links as soon as their answer is
//! late. All other calls use the best link that has not failed lately.

use super::{HostClients, Purpose, agent_client};
use crate::sync::lock;
use futures::{StreamExt as _, stream::FuturesUnordered};
use proto::{HostId, v1::AgentReachRequest};
use std::{net::SocketAddr, time::Duration};
use tonic::{Status, transport::Channel};

/// Time for which only the best link is tried; well within the shortest timeout of a heartbeat.
const HEAD_START: Duration = Duration::from_millis(40);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

impl HostClients {
    pub(super) fn spare_addresses(&self, host: HostId) -> Vec<String> {
        let state = self.shared.state.borrow().clone();
        state.links_to(self.shared.me, host).iter().skip(1).map(|link| link.address.to_string()).collect()
    }

    /// Returns `main` and the host's other addresses, best first.
    pub(super) fn addresses(&self, host: HostId, main: String) -> Vec<String> {
        let mut all = [vec![main], self.spare_addresses(host)].concat();
        let suspect = lock(&self.shared.suspect);
        all.sort_by_key(|address| suspect.contains(address));
        all
    }

    /// Makes an idempotent control call, and returns the first success on any link. `known` is the address of a host that
    /// is not in the applied state yet.
    ///
    /// # Errors
    /// Returns the first error if the call fails on every link.
    pub async fn on_any_link<T, F: Future<Output = Result<T, Status>>>(
        &self,
        host: HostId,
        known: &str,
        call: impl Fn(Channel) -> F,
    ) -> Result<T, Status> {
        let addresses = &self.addresses(host, self.main_address(host).unwrap_or_else(|_| known.to_owned()));
        let call = &call;
        let attempt = |rank: usize| async move {
            if rank > 0 {
                tokio::time::sleep(HEAD_START).await;
            }
            let channel = self.cached_channel(host, &addresses[rank], Purpose::Control);
            let answer = call(channel.map_err(|error| Status::unavailable(error.to_string()))?).await?;
            let mut suspect = lock(&self.shared.suspect);
            if rank > 0 && !suspect.contains(&addresses[rank]) {
                suspect.insert(addresses[0].clone());
            }
            Ok::<T, Status>(answer)
        };
        let mut attempts: FuturesUnordered<_> = (0..addresses.len()).map(attempt).collect();
        let mut result = attempts.next().await.expect("a host has its main address");
        while result.is_err()
            && let Some(next) = attempts.next().await
        {
            result = next.or(result);
        }
        result
    }

    /// Returns whether a host's daemon answers at `address` without a relay, and ranks that address accordingly.
    pub async fn probe(&self, host: HostId, address: SocketAddr) -> bool {
        let address = address.to_string();
        let Ok(mut client) = self.cached_channel(host, &address, Purpose::Calls).map(agent_client) else {
            return false;
        };
        let answer = tokio::time::timeout(PROBE_TIMEOUT, client.reach(AgentReachRequest::default())).await;
        let (answers, mut suspect) = (matches!(answer, Ok(Ok(_))), lock(&self.shared.suspect));
        if answers {
            suspect.remove(&address);
        } else {
            suspect.insert(address);
        }
        answers
    }
}
