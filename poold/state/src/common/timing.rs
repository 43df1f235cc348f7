//! The pool's timing settings, kept in one profile so that tests can scale them together.

use crate::limits::RESTARTS_MAX;
use serde::{Deserialize, Serialize};

/// All intervals of the control plane, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Interval at which a host renews its lease.
    pub lease_renew_ms: u64,
    /// Duration of a lease, measured from when its renewal was sent.
    pub lease_ttl_ms: u64,
    /// Time allowed for vCPUs to stop when the lease expires, before the VM process exits.
    pub fence_exit_ms: u64,
    /// Silence after which the leader declares a host down.
    pub host_lost_ms: u64,
    /// Time without contact after which a Raft voter is replaced by another host.
    pub voter_replace_ms: u64,
    /// Shortest election timeout.
    pub election_min_ms: u64,
    /// Longest election timeout.
    pub election_max_ms: u64,
    /// Timeout of a Raft heartbeat. The leader sends heartbeats at intervals of at most twice this value.
    pub heartbeat_ms: u64,
    /// Window within which host failures count as one event for the recovery hold.
    pub brake_window_ms: u64,
    /// Timeout of a VM start task.
    pub vm_start_ms: u64,
    /// Timeout of a VM stop task.
    pub vm_stop_ms: u64,
    /// Timeout of each short step of a migration: prepare, commit and activate.
    pub migration_step_ms: u64,
    /// Timeout for copying each 64 GiB of a VM's memory.
    pub migration_copy_ms: u64,
    /// Time that a host must be down before its replicas are rebuilt elsewhere; longer than a reboot takes.
    pub replica_replace_ms: u64,
    /// Delay before the second consecutive restart of a crashing VM; it doubles with each further restart.
    pub restart_backoff_ms: u64,
}

/// The error for timing settings that contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("timing: {rule} does not hold ({left} and {right} ms)")]
pub struct TimingError {
    /// The rule between two timing settings that is violated.
    pub rule: TimingRule,
    /// Value of the left-hand side of the violated inequality `rule`, in milliseconds.
    pub left: u64,
    /// Value of the right-hand side of the violated inequality `rule`, in milliseconds.
    pub right: u64,
}

/// The inequalities between the pool's timing settings on which safety and liveness depend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TimingRule {
    /// A VM process must have fenced itself before its VM may start elsewhere.
    #[error("lease_ttl + fence_exit <= host_lost")]
    FencedBeforeLost,
    /// A host's lease must last long enough to survive two lost renewals.
    #[error("3 * lease_renew <= lease_ttl")]
    RenewalsFitLease,
    /// The election timeout must span two heartbeats, so that followers don't start elections under a healthy leader.
    #[error("2 * heartbeat <= election_min")]
    HeartbeatBeforeElection,
    /// The election timeout is drawn from a range, which must not be empty.
    #[error("election_min < election_max")]
    ElectionRange,
    /// The timeout for declaring a host down must not exceed the timeout for replacing that host as a Raft voter.
    #[error("host_lost <= voter_replace")]
    LostBeforeReplaced,
    /// Every timing interval must be positive. On a violation, the error's `right` value is the smallest interval.
    #[error("1 <= every interval")]
    Positive,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease_renew_ms: 1_000,
            lease_ttl_ms: 10_000,
            fence_exit_ms: 3_000,
            host_lost_ms: 15_000,
            voter_replace_ms: 30_000,
            election_min_ms: 1_000,
            election_max_ms: 2_000,
            heartbeat_ms: 500,
            brake_window_ms: 10_000,
            vm_start_ms: 120_000,
            vm_stop_ms: 120_000,
            migration_step_ms: 60_000,
            migration_copy_ms: 3_600_000,
            replica_replace_ms: 600_000,
            restart_backoff_ms: 1_000,
        }
    }
}

impl Timing {
    /// Returns the name, value in milliseconds and description of each interval.
    #[must_use]
    pub fn list(&self) -> [(&'static str, u64, &'static str); 15] {
        [
            ("lease_renew_ms", self.lease_renew_ms, "Interval at which a host renews its lease."),
            ("lease_ttl_ms", self.lease_ttl_ms, "A lease ends this long after its renewal was sent."),
            (
                "fence_exit_ms",
                self.fence_exit_ms,
                "How long a vCPU may take to stop at the lease's end before its process exits.",
            ),
            ("host_lost_ms", self.host_lost_ms, "The leader declares a host down after this much silence."),
            ("voter_replace_ms", self.voter_replace_ms, "A voter that is silent this long is replaced."),
            ("election_min_ms", self.election_min_ms, "Shortest election timeout."),
            ("election_max_ms", self.election_max_ms, "Longest election timeout."),
            (
                "heartbeat_ms",
                self.heartbeat_ms,
                "A heartbeat of the Raft leader may take this long; it sends one at least once in twice that time.",
            ),
            (
                "brake_window_ms",
                self.brake_window_ms,
                "Host failures within this window count as one event for the recovery hold, which guards against false alarms.",
            ),
            ("vm_start_ms", self.vm_start_ms, "A VM must start within this time, or its task fails."),
            ("vm_stop_ms", self.vm_stop_ms, "A VM must stop within this time, or its task fails."),
            (
                "migration_step_ms",
                self.migration_step_ms,
                "Each short step of a migration (prepare, commit, activate) must finish within this time.",
            ),
            ("migration_copy_ms", self.migration_copy_ms, "Copying memory must finish within this time."),
            (
                "replica_replace_ms",
                self.replica_replace_ms,
                "Replicas of a host that is down for this long are rebuilt elsewhere; longer than a reboot takes.",
            ),
            (
                "restart_backoff_ms",
                self.restart_backoff_ms,
                "Delay before the second consecutive restart of a VM that keeps failing; it doubles with each further restart.",
            ),
        ]
    }

    /// Returns a profile with about a fifth of the default intervals. Election timeouts stay long enough for a busy
    /// two-core machine.
    #[must_use]
    pub fn fast() -> Self {
        Self {
            lease_renew_ms: 200,
            lease_ttl_ms: 2_000,
            fence_exit_ms: 600,
            host_lost_ms: 3_000,
            voter_replace_ms: 6_000,
            election_min_ms: 500,
            election_max_ms: 1_000,
            heartbeat_ms: 100,
            brake_window_ms: 2_000,
            vm_start_ms: 60_000,
            vm_stop_ms: 30_000,
            migration_step_ms: 30_000,
            migration_copy_ms: 600_000,
            replica_replace_ms: 10_000,
            restart_backoff_ms: 200,
        }
    }

    /// Returns these settings with the lease that suits a recovery time.
    #[must_use]
    pub fn with_recovery_time(self, ms: u64) -> Self {
        // The margins grow no further than the default's.
        let scale_ms = ms.min(Self::default().host_lost_ms);
        Self {
            lease_ttl_ms: ms - scale_ms.div_ceil(3),
            fence_exit_ms: scale_ms / 5,
            host_lost_ms: ms,
            voter_replace_ms: ms + scale_ms,
            ..self
        }
    }

    /// Returns the restart delay in milliseconds after this many consecutive failures; the first restart is immediate.
    pub(crate) fn restart_pause_ms(&self, failures: u32) -> u64 {
        let doublings = failures.saturating_sub(2).min(RESTARTS_MAX);
        if failures < 2 { 0 } else { self.restart_backoff_ms.saturating_mul(1 << doublings) }
    }

    /// Checks the relations that must hold between the timing values.
    ///
    /// # Errors
    /// Returns the first relation that does not hold.
    pub fn validate(&self) -> Result<(), TimingError> {
        let smallest = [
            self.lease_renew_ms,
            self.lease_ttl_ms,
            self.fence_exit_ms,
            self.host_lost_ms,
            self.voter_replace_ms,
            self.election_min_ms,
            self.heartbeat_ms,
            self.brake_window_ms,
            self.vm_start_ms,
            self.vm_stop_ms,
            self.migration_step_ms,
            self.migration_copy_ms,
            self.replica_replace_ms,
            self.restart_backoff_ms,
        ]
        .into_iter()
        .fold(u64::MAX, u64::min);
        let fenced_ms = self.lease_ttl_ms.saturating_add(self.fence_exit_ms);
        let relations = [
            (TimingRule::Positive, 1, smallest),
            (TimingRule::FencedBeforeLost, fenced_ms, self.host_lost_ms),
            (TimingRule::RenewalsFitLease, self.lease_renew_ms.saturating_mul(3), self.lease_ttl_ms),
            (TimingRule::HeartbeatBeforeElection, self.heartbeat_ms.saturating_mul(2), self.election_min_ms),
            (TimingRule::ElectionRange, self.election_min_ms.saturating_add(1), self.election_max_ms),
            (TimingRule::LostBeforeReplaced, self.host_lost_ms, self.voter_replace_ms),
        ];
        match relations.into_iter().find(|(_, left, right)| left > right) {
            Some((rule, left, right)) => Err(TimingError { rule, left, right }),
            None => Ok(()),
        }
    }
}

/// A shorter recovery time that applies once all longer leases have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRecoveryTime {
    pub ms: u64,
    /// Index of the entry from which on leases are short enough.
    pub since: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_are_consistent() {
        assert_eq!(Timing::default().validate(), Ok(()));
        assert_eq!(Timing::fast().validate(), Ok(()));
    }

    #[test]
    fn each_broken_relation_is_named() {
        let base = Timing::default();
        let cases = [
            (Timing { host_lost_ms: 12_999, ..base }, TimingRule::FencedBeforeLost),
            (Timing { lease_ttl_ms: u64::MAX, ..base }, TimingRule::FencedBeforeLost),
            (Timing { lease_renew_ms: 4_000, ..base }, TimingRule::RenewalsFitLease),
            (Timing { heartbeat_ms: 600, ..base }, TimingRule::HeartbeatBeforeElection),
            (Timing { election_max_ms: 1_000, ..base }, TimingRule::ElectionRange),
            (Timing { voter_replace_ms: 14_000, ..base }, TimingRule::LostBeforeReplaced),
            (Timing { vm_stop_ms: 0, ..base }, TimingRule::Positive),
        ];
        for (timing, rule) in cases {
            assert_eq!(timing.validate().map_err(|e| e.rule), Err(rule));
        }
    }
}
