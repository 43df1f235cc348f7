//! Host leases, failure detection and fencing: which hosts may run VMs. Two pure state machines; clocks serve liveness,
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
//!
//! Invariants: a host's deadline never moves backwards. Once the leader decides that a host is down, it grants that
//! host no lease until the host's return is applied, so no fenced process resumes between the decision and its entry. A
//! new leader waits `host_lost`, which is longer than any lease its predecessor granted, before it declares a host
//! down. The exception is a host whose silence the predecessor recorded: the new leader continues that timer (see
//! `silence`).

mod guests;
mod host;
mod silence;
mod table;

pub use guests::GuestRenewal;
pub use host::{HostLease, HostLeaseCommand, HostLeaseEvent};
pub use table::{LeaseCommand, LeaseEvent, LeaseTable};

#[cfg(test)]
mod tests;
