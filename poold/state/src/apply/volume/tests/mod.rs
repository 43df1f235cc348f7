//! Tests of the volume commands.

mod inventory;
mod lost_found;
mod membership;
mod moves;
mod redundancy;
mod relatives;
pub(crate) mod replicas;
mod scrub;
mod services;
pub(crate) mod snapshots;
mod trash;
