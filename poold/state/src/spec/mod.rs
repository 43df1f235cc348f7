//! Object specifications: the settings that an operator chooses, as stored in the pool state and carried in commands.
//!
//! Each kind of object has one struct that lists its settings. The struct defines the valid values, the feature level
//! they need and, for settings of a running process, when a change takes effect.

mod bus;
mod container;
mod container_vm;
mod pc;
pub mod seed;
pub mod vm;

pub use bus::PciBus;
pub use container::{
    CONTAINER_DISK_DEFAULT, ContainerFile, ContainerSpec, GuestImages, Mount, NewMount, RESERVATION_DEFAULT,
    normalized_path,
};
pub use pc::PcSpec;
pub use seed::{GuestSeed, NetworkConfig, PasswordHash, ReplacedKeys, SeedChange, SeedText, UserKeys};
pub(crate) use vm::check_stop_timeout;
pub use vm::{DiskSpec, HaPolicy, NicSpec, Setting, TakesEffect, VmSpec};
