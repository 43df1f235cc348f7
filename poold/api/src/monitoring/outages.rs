//! The leader's task that reports a loss of quorum once it is over.
//!
//! No host can tell its own isolation from an outage of the pool. The outage is the time that the voters' periods
//! without a quorum have in common.

use crate::agent::Agents;
use pool_state::alerts::outage::notice;
use poold_core::{clock::pool_ms, context::NodeContext, polling};
use std::ops::Range;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// The time after an outage in which it is reported. The delay lets the other hosts return.
const REPORT_WINDOW: Range<Duration> = Duration::from_secs(12)..Duration::from_secs(300);

/// Runs until the daemon shuts down.
pub async fn run(context: NodeContext, agents: Agents) {
    let mut is_done = false;
    while context.shutdown.run_until_cancelled(polling::next(INTERVAL)).await.is_some() {
        if !REPORT_WINDOW.contains(&context.consensus.last_gap().ended_ago) {
            is_done = false;
        } else if !is_done && context.consensus.may_accept() {
            is_done = report(&context, &agents).await;
        }
    }
}

/// Returns whether nothing is left to report.
async fn report(context: &NodeContext, agents: &Agents) -> bool {
    let (voters, now_ms) = (context.consensus.voters(), pool_ms());
    let facts = agents.facts_of(voters.iter().copied()).await.0;
    if facts.len() <= voters.len() / 2 {
        return false;
    }
    let began = facts.values().map(|it| now_ms.saturating_sub(it.gap_began_ms_ago)).max().unwrap_or(now_ms);
    let ended = facts.values().map(|it| now_ms.saturating_sub(it.gap_ended_ms_ago)).min().unwrap_or(now_ms);
    let state = context.consensus.local();
    match notice(&state, &(began..ended), now_ms) {
        Some(command) => context.try_report(command).await.is_ok(),
        None => true,
    }
}
