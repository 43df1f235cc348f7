//! Tests of the migration commands.

mod handover;
mod queue;
mod reclaim;
mod steps;
