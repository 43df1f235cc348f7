//! API for volumes, snapshots, NBD exports and the recovery of replicas.

pub mod moves;
pub mod nbd;
pub mod recovery;
mod replicas;
pub mod service;
pub mod snapshots;
mod trash;
