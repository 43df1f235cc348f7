//! Stored state of clusters and of affinity and anti-affinity groups.

pub mod affinity;
pub mod balancing;
pub mod cluster;
