//! Both ends of a live migration.

mod activation;
mod handover;
mod paths;
mod reclaim;
pub(super) mod record;
pub mod retained_memory;
pub(super) mod role;
mod source;
pub(super) mod target;
