//! Placement of VMs on hosts: reservations, clusters, CPU profiles, affinity and anti-affinity groups, and start order.

mod affinity;
pub mod balance;
mod clusters;
pub(super) mod commands;
mod cpu_profiles;
pub(super) mod huge_pages;
pub(super) mod migration_limits;
pub(super) mod obstacles;
pub(super) mod qemu;
pub(super) mod reservations;
pub(super) mod search;
mod start_order;
#[cfg(test)]
mod tests;
