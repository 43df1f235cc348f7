//! Guests: their kernels and systems, the probe's memory and console output, and logins by serial console or SSH.

pub mod cpio;
pub mod grub;
pub mod kernel;
pub mod memory;
pub mod noise;
pub mod probe;
pub mod resumes;
pub mod serial;
pub mod ssh;
pub mod systems;
