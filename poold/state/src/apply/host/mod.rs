//! Host commands: membership, disks, cordon, drain and removal.

pub(super) mod commands;
mod disks;
mod fencing;
mod guest_leases;
mod impairments;
mod join_tokens;
mod links;
mod maintenance;
mod membership;
mod removal;
mod silences;
mod stuck_processes;
#[cfg(test)]
pub(crate) mod tests;
