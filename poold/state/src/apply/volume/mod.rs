//! Volume commands: lifecycle, replicas, snapshots, scrubs, transfer sessions and recovery.

pub(super) mod commands;
mod consistency;
mod damage;
mod inventory;
pub(super) mod lifecycle;
mod lost_found;
mod moves;
mod recover;
mod relatives;
mod replicas;
mod scrub;
mod services;
mod settings;
mod snapshots;
#[cfg(test)]
pub(super) mod tests;
mod transfer_sessions;
mod trash;
