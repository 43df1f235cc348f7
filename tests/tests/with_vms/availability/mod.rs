//! Tests of redundant links, zones, guest leases, the recovery time and maintenance. They use emulated q35 guests and the
//! default timing, and print the longest write stall. `cargo xtask chaos --redundant` checks the time limits.

mod links;
pub mod maintenance;
mod stuck;
pub mod support;
mod unmanaged;
mod zones;
