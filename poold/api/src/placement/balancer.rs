//! The schedule of automatic balancing. Checks are due at multiples of the interval in Unix time, so the schedule survives
//! a leader change, and a check that finds nothing to do writes nothing.

use pool_state::{balance::automatic, command::PoolCommand};
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Starts automatic balance tasks while this host is leader, until the daemon shuts down.
pub async fn run(context: NodeContext) {
    let consensus = &context.consensus;
    let mut before_ms = pool_ms();
    while context.shutdown.run_until_cancelled(polling::next(POLL_INTERVAL)).await.is_some() {
        let (term, state, now_ms) = (consensus.term(), consensus.local(), pool_ms());
        let period = |ms: u64| ms.checked_div(state.balancing.interval_ms);
        if period(now_ms) > period(before_ms)
            && consensus.may_accept()
            && automatic::is_needed(&state, now_ms)
        {
            context.report_as_leader(term, PoolCommand::StartAutomaticBalance.into()).await;
        }
        before_ms = now_ms;
    }
}
