//! Object specifications: the settings that an operator chooses, as stored in the pool state and carried in commands.
//!
//! Each kind of object has one struct that lists its settings. Their ranges, feature levels and effects come from
//! [`types::settings`].

mod bus;
mod changes;
mod container;
mod container_vm;
pub(crate) mod content_hash;
mod pc;
pub mod seed;
#[cfg(test)]
mod tests;
pub mod vm;

pub use bus::PciBus;
pub use container::{ContainerFile, ContainerSpec, GuestImages, Mount, NewMount, normalized_path};
pub use pc::PcSpec;
pub use seed::{GuestSeed, NetworkConfig, PasswordHash, ReplacedKeys, SeedChange, SeedText, UserKeys};
pub use types::{
    defaults::{CONTAINER_DISK_DEFAULT, RESERVATION_DEFAULT},
    settings::{TakesEffect, VmSetting as Setting},
};
pub(crate) use vm::check_stop_timeout;
pub use vm::{DiskSpec, HaPolicy, NicSpec, VmSpec};
