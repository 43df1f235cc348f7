//! Behavioural tests of the rules in `apply`. The fixture checks all invariants after each entry, and that a rejected
//! entry changes nothing.

mod changes;
mod endings;
mod random;
mod size;
mod status;

use crate::{fixture::Pool, state::Volume};
use types::VolumeId;

pub(super) fn volume(pool: &Pool, id: VolumeId) -> &Volume {
    pool.state.volume(id).expect("the test created it")
}
