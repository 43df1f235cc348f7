//! Tests of the VM commands.

pub(crate) mod clone;
mod disks;
mod guest_settings;
mod hotplug;
mod import;
mod lifecycle;
pub(crate) mod pc;
mod settings;
pub(crate) mod snapshots;
mod supervision;
pub(crate) mod suspend;
