//! The lease that a host passes on to its processes.

/// This host's lease, as of its last renewal.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lease {
    /// Expiry on CLOCK_BOOTTIME, or 0 before the first lease.
    pub(super) deadline_ns: u64,
    pub(super) length_ms: u64,
}

impl Lease {
    /// Returns the deadline for a process of release 0.3 or older, whose vCPUs always get `fence_exit_ms` to stop. The
    /// leader waits half a lease for that.
    pub(super) fn deadline_with(self, fence_exit_ms: u64) -> u64 {
        self.deadline_ns.saturating_sub(fence_exit_ms.saturating_sub(self.length_ms / 2) * 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_process_has_exited_within_every_recovery_time() {
        for ms in [5_000, 7_001, 9_000, 15_000, 300_000] {
            let length_ms = pool_state::timing::Timing::default().with_recovery_time(ms).lease_ttl_ms;
            let lease = Lease { deadline_ns: length_ms * 1_000_000, length_ms };
            assert!(lease.deadline_with(3_000) / 1_000_000 + 3_000 <= ms);
            assert_eq!(lease.deadline_with(3_000) == lease.deadline_ns, ms >= 9_000);
        }
    }
}
