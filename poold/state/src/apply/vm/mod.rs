//! VM commands: lifecycle, settings, hot-plug, suspend, snapshots and clones.

mod clone;
mod cloud_init;
pub(super) mod commands;
mod disks;
mod hotplug;
mod import;
mod lifecycle;
mod machine_version;
mod pc;
mod revert;
mod settings;
pub(super) mod snapshot_memory;
mod snapshots;
mod supervision;
mod suspend;
#[cfg(test)]
pub(super) mod tests;
