//! Brings this host's state up to date before a credential is refused, since another host may just have issued it.

use poold_core::consensus::Consensus;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The longest delay of a refusal. Without a quorum, the local state decides after this time.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Shares linearizable reads among waiting requests. Only one runs at a time, so that invalid credentials can't flood
/// the leader.
#[derive(Clone, Default)]
pub(super) struct CatchUp {
    /// The start of the last read that has ended.
    last_start: Arc<Mutex<Option<Instant>>>,
}

impl CatchUp {
    /// Waits until the local state has every change that was acknowledged before this call, or for [`WAIT_MAX`].
    pub(super) async fn wait(&self, consensus: &Consensus) {
        let arrival = Instant::now();
        let read = async {
            let mut last_start = self.last_start.lock().await;
            if *last_start < Some(arrival) {
                let start = Instant::now();
                drop(consensus.read_linearizable().await);
                *last_start = Some(start);
            }
        };
        drop(tokio::time::timeout(WAIT_MAX, read).await);
    }
}
