//! API for clusters, affinity and anti-affinity groups, and dry runs of a placement or a drain.

pub mod affinity;
pub mod balancer;
pub mod clusters;
pub(crate) mod plans;
