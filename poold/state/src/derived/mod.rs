//! Values that `apply`, the planner and the alerts compute from the pool state. None of them is stored.

mod queries;
pub mod redundancy;
pub mod workload;
pub mod zones;
