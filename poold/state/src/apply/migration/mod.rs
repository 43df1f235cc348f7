//! Live migration: its steps, its queue, and the migrations that a drain or a rebalance starts.

pub(super) mod commands;
mod handover;
mod pool_tasks;
mod post_copy;
pub(super) mod queue;
mod reclaim;
mod steps;
#[cfg(test)]
mod tests;
