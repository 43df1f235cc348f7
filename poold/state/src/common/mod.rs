//! Constants and small types that the rest of the crate builds on. Nothing here reads the pool state.

pub mod limits;
pub(crate) mod phases;
pub mod plural;
pub mod safety;
mod thread_safe;
pub mod timing;
