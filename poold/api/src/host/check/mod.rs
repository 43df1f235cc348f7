//! `poolctl host check`: tests a host as it is installed.
//!
//! ```text
//!  client ──Run──▶ coordinator (any host) ─┬─ inspect   the host inspects itself; clocks and paths to each other host
//!         ◀─findings─┘                     ├─ trial     a temporary VM boots, and migrates to each other host and back
//!                                          └─ cleanup   the VM and its images are deleted
//! ```
//! The coordinator is the host that the client called, so a check still reports if the checked host dies.
//!
//! Invariants: every step has a timeout; a failed test is a finding and never an error of the call; the VM and its
//! images are deleted however the check ends. The check deliberately has no persistent state of its own. Its VM is an
//! ordinary VM, so it can't run on a cordoned host.

mod agent;
mod cleanup;
mod inspection;
mod run;
mod service;
mod trial;
mod watch;

pub use agent::CheckAgentApi;
pub use cleanup::{Runs, sweep};
pub use service::CheckApi;
