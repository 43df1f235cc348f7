//! A host's response to the loss of its link to the other block stores, as two state machines.
//!
//! - [`Eviction`] decides whether the host forwards an owner's eviction of a replica.
//! - [`StorageLink`] decides that the host is cut off, and then moves its VMs away.

mod eviction;
mod monitor;
#[cfg(test)]
mod tests;

pub use eviction::{Eviction, EvictionCommand, EvictionEvent, Verdict};
pub use monitor::{LinkCommand, LinkEvent, StorageLink};
