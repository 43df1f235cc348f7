//! API for VMs, their snapshots and their consoles.

pub mod console;
pub(crate) mod create;
pub(crate) mod guest_info;
pub mod service;
mod snapshots;
mod start_check;
mod stats;
