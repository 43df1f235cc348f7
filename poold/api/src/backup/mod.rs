//! Backup targets, plans, backups and restores.

pub mod agent;
mod lookup;
mod messages;
mod plan_spec;
pub mod plans;
mod reference;
mod restore;
pub mod scheduler;
mod selection;
pub mod service;
pub mod targets;

use pool_state::PoolState;
use poold_core::auth::Principal;
use tonic::{Status, metadata::MetadataMap};

/// Checks that a caller may send the pool state, which has the CA's key, to a target whose key it may know.
fn check_pool_state_access(
    state: &PoolState,
    principal: &Principal,
    headers: &MetadataMap,
) -> Result<(), Status> {
    crate::access::check_scope(state, &principal.to_string(), "/pool.v1.PoolService/Backup")?;
    crate::access::check_grant(state, principal, headers.as_ref())
}
