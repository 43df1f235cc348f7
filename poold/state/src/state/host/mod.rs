//! Stored state of hosts and their disks.

pub mod disk;
pub mod health;
pub mod link;
pub mod qemu;
pub mod record;
