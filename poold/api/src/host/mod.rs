//! API for hosts, their disks and the host check.

pub mod check;
pub mod disks;
pub mod service;
pub mod system;
