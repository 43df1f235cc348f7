//! End-to-end tests of VMs.

mod apply;
mod clones;
mod failover;
mod guest_agent;
mod guest_disks;
mod guest_settings;
mod huge_pages;
mod many_disks;
mod q35;
mod restarts;
mod screen;
mod settings;
mod suspend;
