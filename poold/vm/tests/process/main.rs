//! Tests of the real `poold-vm` program: the probe guest under KVM, its disk on a real replica server.

mod agent;
mod devices;
mod handover;
mod machine;
mod migration;
mod nbd;
mod post_copy;
mod q35;
mod reclaim;
mod return_migration;
mod support;
mod suspend;
mod volume;
