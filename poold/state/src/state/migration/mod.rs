//! Stored state of live migrations.

pub mod handover;
pub mod record;
pub mod statistics;
