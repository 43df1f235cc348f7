//! The lease that a host passes on to its processes.

/// This host's lease, as of its last renewal.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lease {
    /// Expiry on CLOCK_BOOTTIME, or 0 before the first lease.
    pub(super) deadline_ns: u64,
    pub(super) length_ms: u64,
}
