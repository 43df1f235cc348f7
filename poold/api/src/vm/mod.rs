//! API for VMs, their snapshots and their consoles.

pub mod console;
mod create;
pub(crate) mod guest_info;
mod screen;
pub mod service;
mod snapshots;
mod start_check;
mod stats;
