//! Keeps a listener on each of this host's links besides the main one.

use crate::consensus::Consensus;
use std::{collections::BTreeMap, fmt::Display, net::SocketAddr, time::Duration};

/// Delay before an address is tried again. The machine may get it later.
const RETRY: Duration = Duration::from_secs(1);

/// Calls `listen` for each address, and drops its result when the link is removed. Runs until consensus stops.
pub async fn maintain<L, E: Display>(consensus: &Consensus, listen: impl Fn(SocketAddr) -> Result<L, E>) {
    let mut states = consensus.watch();
    let mut listeners: BTreeMap<SocketAddr, Option<L>> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        let mut before = std::mem::take(&mut listeners);
        for link in state.links_of(consensus.host_id()).into_iter().skip(1) {
            let warn = |error: &E| tracing::warn!(link = link.name, address = %link.address, %error, "can't listen yet");
            let listener = match before.remove(&link.address) {
                Some(known) => known.or_else(|| listen(link.address).ok()),
                None => listen(link.address).inspect_err(warn).ok(),
            };
            listeners.insert(link.address, listener);
        }
        drop(before);
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if listeners.values().any(Option::is_none) => {}
        }
    }
}
