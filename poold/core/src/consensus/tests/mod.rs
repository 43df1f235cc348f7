//! Tests of consensus as a whole: openraft's own suite on the stores, and Raft under a simulated clock.

mod availability;
mod healthy_leader;
mod leases;
mod memory_log;
mod net;
mod released;
pub mod runtime;
mod simulated;
mod stores;
