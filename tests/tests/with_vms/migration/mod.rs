//! End-to-end tests of live migration.

mod arguments;
mod ethernet;
mod handover;
mod live;
mod q35;
mod queue;
