//! Each rule of `apply` by the behaviour that it gives. The fixture checks all invariants after each entry, and that a rejected
//! entry changes nothing.

mod changes;
mod cloning;
mod clusters;
mod disks;
mod duty;
mod endings;
mod govern;
mod grants;
mod groups;
mod guest_settings;
mod hosts;
mod leaving;
mod lost_found;
mod membership;
mod memory;
mod migrations;
mod networks;
mod plugging;
mod pool;
mod queue;
mod random;
mod reclaim;
mod redundancy;
mod relatives;
mod released;
mod replicas;
mod run;
mod scrubs;
mod services;
mod size;
mod snapshots;
mod status;
mod survey;
mod suspend;
mod templates;
mod turns;
mod users;
mod vm_disks;
mod vm_settings;
mod vm_snapshots;
mod vms;

use crate::{fixture::Pool, state::Volume};
use types::VolumeId;

fn volume(pool: &Pool, id: VolumeId) -> &Volume {
    pool.state.volume(id).expect("the test created it")
}
