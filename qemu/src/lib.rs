//! Everything about QEMU that does not depend on the pool.
//!
//! - [`firmware`]: the image that holds a VM's firmware files.
//! - [`host`]: the programs and firmware files that are installed on a host.

pub mod firmware;
pub mod host;
