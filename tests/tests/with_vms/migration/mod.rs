//! End-to-end tests of live migration.

mod ethernet;
mod handover;
mod live;
mod queue;
