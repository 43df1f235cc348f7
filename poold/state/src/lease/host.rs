//! The host's side of the lease protocol: renews frequently, and measures each lease from the time its renewal was
//! sent.

use crate::timing::Timing;

const NS_PER_MS: u64 = 1_000_000;

/// After this many renewal intervals without an extension, a host renews [`RETRIES_PER_RENEWAL`] times as often.
const MISSED_BEFORE_RETRIES: u64 = 3;
const RETRIES_PER_RENEWAL: u64 = 4;

/// State machine that tracks until when this host's VMs may run. All times are CLOCK_BOOTTIME in nanoseconds, which
/// keeps running while the host is suspended.
#[derive(Debug, Clone)]
pub struct HostLease {
    renew_ns: u64,
    ttl_ns_max: u64,
    next_send_ns: Option<u64>,
    deadline_ns: u64,
}

/// An input of the [`HostLease`] state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostLeaseEvent {
    /// A periodic timer tick.
    Tick,
    /// The leader answered the renewal sent at `sent_ns`. A `ttl_ms` of 0 means that no lease was granted.
    Answered {
        /// Time at which the lease renewal was sent, in nanoseconds.
        sent_ns: u64,
        /// Duration of the lease, measured from `sent_ns`.
        ttl_ms: u64,
    },
}

/// An action that the task driving [`HostLease`] must perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostLeaseCommand {
    /// Send a lease renewal now, with a timeout of one renewal interval.
    SendRenewal,
    /// Send the new lease deadline to the VM processes.
    Deadline {
        /// The lease deadline in CLOCK_BOOTTIME nanoseconds.
        boottime_ns: u64,
    },
}

impl HostLease {
    /// Creates the state machine for a host that has no lease yet.
    #[must_use]
    pub fn new(timing: &Timing) -> Self {
        Self {
            renew_ns: timing.lease_renew_ms.saturating_mul(NS_PER_MS),
            ttl_ns_max: timing.lease_ttl_ms.saturating_mul(NS_PER_MS),
            next_send_ns: None,
            deadline_ns: 0,
        }
    }

    /// Feeds an event to the host's lease state machine, and returns the commands that the caller must perform.
    pub fn handle(&mut self, now_ns: u64, event: HostLeaseEvent) -> Vec<HostLeaseCommand> {
        match event {
            HostLeaseEvent::Tick => {
                if self.next_send_ns.is_some_and(|next| now_ns < next) {
                    return Vec::new();
                }
                self.next_send_ns = Some(now_ns.saturating_add(self.renew_ns));
                vec![HostLeaseCommand::SendRenewal]
            }
            HostLeaseEvent::Answered { sent_ns, ttl_ms } => {
                // Ignore a renewal response that grants no lease or whose request's send time lies in the future. Cap
                // the lease at the pool's TTL.
                if ttl_ms == 0 || sent_ns > now_ns {
                    return Vec::new();
                }
                let ttl_ns = ttl_ms.saturating_mul(NS_PER_MS).min(self.ttl_ns_max);
                let deadline_ns = sent_ns.saturating_add(ttl_ns);
                if deadline_ns <= self.deadline_ns {
                    return Vec::new();
                }
                self.deadline_ns = deadline_ns;
                vec![HostLeaseCommand::Deadline { boottime_ns: deadline_ns }]
            }
        }
    }

    /// Sets the length of a whole lease, which follows the pool's recovery time.
    pub fn set_length(&mut self, lease_ms: u64) {
        self.ttl_ns_max = lease_ms.saturating_mul(NS_PER_MS);
    }

    /// Returns the time at which the lease expires, or 0 if none has been granted yet.
    #[must_use]
    pub fn deadline_ns(&self) -> u64 {
        self.deadline_ns
    }

    /// Returns the delay of an extra renewal if the last ones have failed, so that a new leader or a repaired link is
    /// used at once.
    #[must_use]
    pub fn retry_ns(&self, now_ns: u64) -> Option<u64> {
        let used_ns = self.ttl_ns_max.saturating_sub(self.deadline_ns.saturating_sub(now_ns));
        let missed_ns = MISSED_BEFORE_RETRIES * self.renew_ns;
        // A short lease has no time to miss a renewal, or the leader's latest contact with its quorum.
        (used_ns >= missed_ns || self.ttl_ns_max < 2 * missed_ns)
            .then_some(self.renew_ns / RETRIES_PER_RENEWAL)
    }
}
