//! Tests of the host commands.

pub(crate) mod disks;
mod health;
pub(crate) mod maintenance;
mod membership;
mod removal;
