//! Access to guests: the probe's memory and console output, and logins by serial console or SSH.

pub mod grub;
pub mod memory;
pub mod migrations;
pub mod noise;
pub mod probe;
pub mod resumes;
pub mod serial;
pub mod ssh;
