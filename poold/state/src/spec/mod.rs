//! Settings of objects: what an operator chooses, as the state keeps it and as a command carries it.
//!
//! Each kind of object has one struct that lists its settings. It says which values are allowed, which feature level they need and,
//! where a running process has them, when a change takes effect.

mod bus;
pub mod seed;
pub mod vm;

pub use bus::PciBus;
pub use seed::{GuestSeed, NetworkConfig, ReplacedKeys, SeedChange, SeedText, UserKeys};
pub(crate) use vm::check_stop_timeout;
pub use vm::{DiskSpec, HaPolicy, NicSpec, Setting, VmSpec, When};
