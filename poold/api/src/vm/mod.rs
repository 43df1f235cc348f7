//! API for VMs, their snapshots and their consoles.

mod appliance;
pub mod console;
mod create;
pub mod exec;
pub(crate) mod guest_info;
mod new_disks;
mod screen;
pub mod service;
mod snapshots;
mod stats;
