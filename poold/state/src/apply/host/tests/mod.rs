//! Tests of the host commands.

mod disks;
mod health;
pub(crate) mod maintenance;
mod membership;
mod removal;
