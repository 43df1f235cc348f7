//! Everything about QEMU that does not depend on the pool.
//!
//! - [`command_line`]: the q35 machine as QEMU's arguments.
//! - [`qmp`]: the client of QEMU's control socket. [`fds`]: descriptor passing.
//! - [`ram_records`]: the memory in QEMU's migration stream.
//! - [`nvram`]: the format of the firmware volume. [`variables`]: UEFI boot entries.
//! - [`firmware`]: the image that holds a VM's firmware files.
//! - [`host`]: the programs and firmware files that are installed on a host.

pub mod command_line;
pub mod fds;
pub mod firmware;
pub mod host;
pub mod nvram;
pub mod qmp;
pub mod ram_records;
pub mod reboot;
pub mod variables;
