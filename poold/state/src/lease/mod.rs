//! Host leases, failure detection and fencing: which hosts may run VMs. Pure state machines; clocks serve liveness,
//! and safety requires only that they run at about the same rate.
//!
//! ```text
//!  host (CLOCK_BOOTTIME)                       leader (monotonic clock)
//!  t0  send renewal ───────────────────────▶  t1 ≥ t0  heard; grants ttl
//!  deadline = t0 + ttl  ◀───────────────────
//!  deadline: vCPUs pause; + fence_exit: exit   t1 + host_lost: lost      (ttl + fence_exit <= host_lost)
//! ```
//! - [`HostLease`]: decides when a host renews its lease, and until when its VMs may run.
//! - [`LeaseTable`]: the leader's record of renewals; declares hosts down (lost) and returned.
//! - [`RouterGate`]: decides when a router may pass frames.
//!
//! Invariants: a host's deadline never moves backwards. Once the leader decides that a host is down, it grants that
//! host no lease until the host's return is applied, so no fenced process resumes between the decision and its entry. A
//! new leader waits `host_lost`, which is longer than any lease its predecessor granted, before it declares a host
//! down. The exception is a host whose silence the predecessor recorded: the new leader continues that timer (see
//! `silence`).

mod fencing;
mod guests;
mod host;
mod router_gate;
mod silence;
mod table;

pub use fencing::{FencingStep, FencingView, ProcessLease};
pub use guests::GuestRenewal;
pub use host::{HostLease, HostLeaseCommand, HostLeaseEvent};
pub use router_gate::{Gate, RouterCommand, RouterEvent, RouterGate};
pub use table::{LeaseCommand, LeaseEvent, LeaseTable};

#[cfg(test)]
mod tests;
