//! End-to-end tests of live migration.

mod ethernet;
mod live;
mod queue;
