//! Backup targets, plans, backups and restores.

pub mod agent;
mod lookup;
mod messages;
mod plan_spec;
pub mod plans;
mod reference;
mod restore;
pub mod scheduler;
pub mod service;
pub mod targets;

use pool_state::PoolState;
use poold_core::auth::Principal;
use tonic::Status;

/// Checks that a caller may send the pool state, which has the CA's key, to a target whose key it may know.
fn check_pool_state_access(state: &PoolState, principal: &Principal) -> Result<(), Status> {
    const CALL: &str = "/pool.v1.PoolService/Backup";
    crate::access::check_scope(state, &principal.to_string(), CALL)?;
    crate::access::check_grant(state, principal, CALL)
}
