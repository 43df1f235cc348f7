//! End-to-end tests of volumes that VMs use.

mod changes;
mod full_disk;
mod lost_found;
mod redundancy;
mod stalled;
mod stores;
