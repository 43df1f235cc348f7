//! Everything about QEMU that does not depend on the pool.
//!
//! - [`firmware`]: the image that holds a VM's firmware files.

pub mod firmware;
