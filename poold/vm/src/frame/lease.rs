//! The lease guard: a state machine that decides from the daemon's lease deadlines whether this VM may run.
//!
//! ```text
//!            extended                       deadline                     vCPUs stopped
//!  Unleased ──────────▶ Held{deadline} ──────────────▶ Stopping{exit_by} ───────────────▶ Fenced
//!                          ▲   │ extended: moves on         │ exit_by passed                │
//!                          │   ▼                            ▼                               │
//!                          └───┘                       ExitProcess                          │
//!                          ▲          extended with the placement confirmed                  │
//!                          └────────────────────────────────────────────────────────────────┘
//!  Exempt: never fenced (`ha = none`: the pool never restarts the VM elsewhere automatically).
//! ```
//!
//! While the pool records the host as unfenced, `Held` extends its own deadline.
//!
//! Invariants: vCPUs run only in `Exempt`, or in `Held` before its deadline; a deadline never moves back; `Fenced` is
//! left only by an extension whose sender has just confirmed that placement and epoch still belong to this process.
//!
//! Time is CLOCK_BOOTTIME in nanoseconds, which keeps advancing while the host is suspended, as does the leader's
//! timeout.

/// Time in nanoseconds that the vCPUs get to stop if the process was suspended past its lease deadline. It is non-zero
/// because exiting could destroy the only copy of the VM's memory, and short because the pool may have started the VM
/// elsewhere.
const LATE_GRACE_NS: u64 = 200_000_000;

/// Upper limit in milliseconds on the time that a vCPU may be given to stop when the lease expires. The pool does not
/// wait longer.
pub const FENCE_EXIT_MS_MAX: u64 = 60_000;

/// An unfenced process moves its deadline this far ahead whenever half as much is left.
const SELF_EXTENSION_NS: u64 = 4_000_000_000;

/// Whether the process depends on its host's lease, as of a revision of the pool state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fencing {
    pub revision: u64,
    pub is_off: bool,
}

/// A point on CLOCK_BOOTTIME, in nanoseconds since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(pub u64);

/// State of the lease guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// The process is exempt from leases and may run without one.
    Exempt,
    /// No lease has been granted yet.
    Unleased,
    /// The lease is held, and the vCPUs may run until its deadline.
    Held { deadline: BootTime },
    /// The deadline has passed and the vCPUs were told to stop. The process exits if they still run at `exit_by`.
    Stopping { exit_by: BootTime, deadline: BootTime },
    /// The vCPUs are paused because the lease has expired.
    Fenced { deadline: BootTime },
}

/// Input event of the lease guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseEvent {
    /// The daemon has sent a new lease deadline.
    Extended { deadline: BootTime, placement: Placement },
    /// Timer event on which the lease deadline is checked.
    Tick,
    /// All vCPUs have left the guest.
    VcpusStopped,
}

/// Whether the daemon has confirmed the VM's placement along with a lease extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// A linearizable read of the pool state has just confirmed that this process should still run the VM.
    Confirmed,
    /// The daemon extended the lease without confirming the VM's placement.
    Unknown,
}

/// Command from the lease guard to the fence thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Stop all vCPUs, then report `VcpusStopped`.
    HoldVcpus,
    /// Let the vCPUs run again, unless they are paused for a reason other than the lease.
    ReleaseVcpus,
    /// Exit the process immediately, because a vCPU has not stopped in time.
    ExitProcess,
}

/// Lease state machine of one VM process.
#[derive(Debug)]
pub struct LeaseGuard {
    state: LeaseState,
    fence_exit_ns: u64,
    /// Length of a whole lease, if known.
    length_ms: Option<u64>,
    fencing: Fencing,
}

impl LeaseGuard {
    /// Creates a lease guard that holds no lease yet. `fence_exit_ns` is the time that the vCPUs get to stop when a
    /// lease expires, in nanoseconds.
    pub fn new(fence_exit_ns: u64) -> Self {
        Self { state: LeaseState::Unleased, fence_exit_ns, length_ms: None, fencing: Fencing::default() }
    }

    /// Creates a lease guard for a process that needs no lease and so is never fenced.
    pub fn exempt() -> Self {
        Self { state: LeaseState::Exempt, fence_exit_ns: 0, length_ms: None, fencing: Fencing::default() }
    }

    /// Returns the current lease state.
    pub fn state(&self) -> LeaseState {
        self.state
    }

    /// Records the length of a whole lease, which limits the time for stopping the vCPUs.
    pub fn set_length(&mut self, lease_ms: u64) {
        self.length_ms = Some(lease_ms);
    }

    /// Turns fencing off or on, unless a newer order has overtaken this one. Returns the order that applies.
    pub fn set_fencing(&mut self, fencing: Fencing) -> Fencing {
        if fencing.revision > self.fencing.revision {
            self.fencing = fencing;
        }
        self.fencing
    }

    /// Returns the latest time at which `Tick` must be delivered, or `None` if nothing can expire.
    pub fn next_wakeup(&self) -> Option<BootTime> {
        match self.state {
            LeaseState::Held { deadline } => Some(deadline),
            LeaseState::Stopping { exit_by, .. } => Some(exit_by),
            LeaseState::Exempt | LeaseState::Unleased | LeaseState::Fenced { .. } => None,
        }
    }

    /// Handles an event. This is the only way to change the guard's state.
    pub fn handle(&mut self, now: BootTime, event: LeaseEvent) -> Option<LeaseCommand> {
        let expired = self.expire(now);
        let (next, command) = match (self.state, event) {
            (LeaseState::Unleased, LeaseEvent::Extended { deadline, .. }) if deadline > now => {
                (LeaseState::Held { deadline }, Some(LeaseCommand::ReleaseVcpus))
            }
            (LeaseState::Held { deadline: old }, LeaseEvent::Extended { deadline, .. }) => {
                (LeaseState::Held { deadline: old.max(deadline) }, None)
            }
            (
                LeaseState::Fenced { .. },
                LeaseEvent::Extended { deadline, placement: Placement::Confirmed },
            ) if deadline > now => (LeaseState::Held { deadline }, Some(LeaseCommand::ReleaseVcpus)),
            (LeaseState::Stopping { deadline, .. }, LeaseEvent::VcpusStopped) => {
                (LeaseState::Fenced { deadline }, None)
            }
            // Ignore all other events. This includes a lease extension whose deadline has already passed, and one that
            // arrives after fencing without confirming the VM's placement.
            (state, LeaseEvent::Extended { .. } | LeaseEvent::Tick | LeaseEvent::VcpusStopped) => {
                (state, None)
            }
        };
        self.state = next;
        command.or(expired)
    }

    /// Checks the lease deadlines at `now`. Returns `HoldVcpus` if the lease has expired, or `ExitProcess` if the vCPUs
    /// have not stopped in time.
    fn expire(&mut self, now: BootTime) -> Option<LeaseCommand> {
        match self.state {
            LeaseState::Held { deadline }
                if self.fencing.is_off && deadline.0.saturating_sub(now.0) < SELF_EXTENSION_NS / 2 =>
            {
                self.state = LeaseState::Held { deadline: BootTime(now.0.saturating_add(SELF_EXTENSION_NS)) };
                None
            }
            LeaseState::Held { deadline } if now >= deadline => {
                let share_ns = self.length_ms.map_or(u64::MAX, |ms| ms.saturating_mul(300_000));
                let on_time = deadline.0.saturating_add(self.fence_exit_ns.min(share_ns));
                let late = now.0.saturating_add(LATE_GRACE_NS);
                self.state = LeaseState::Stopping { exit_by: BootTime(on_time.max(late)), deadline };
                Some(LeaseCommand::HoldVcpus)
            }
            LeaseState::Stopping { exit_by, .. } if now >= exit_by => Some(LeaseCommand::ExitProcess),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXIT: u64 = 3_000_000_000;

    fn extended(deadline: u64, placement: Placement) -> LeaseEvent {
        LeaseEvent::Extended { deadline: BootTime(deadline), placement }
    }

    fn held(deadline: u64) -> LeaseGuard {
        let mut guard = LeaseGuard::new(EXIT);
        let command = guard.handle(BootTime(0), extended(deadline, Placement::Unknown));
        assert_eq!(command, Some(LeaseCommand::ReleaseVcpus));
        guard
    }

    #[test]
    fn a_short_lease_shortens_the_time_for_stopping_the_vcpus() {
        for (lease_ms, exit_ns) in [(3_000, 900_000_000), (295_000, 3_000_000_000)] {
            let (mut guard, deadline) = (LeaseGuard::new(3_000_000_000), BootTime(1));
            guard.set_length(lease_ms);
            guard.handle(BootTime(0), LeaseEvent::Extended { deadline, placement: Placement::Unknown });
            guard.handle(deadline, LeaseEvent::Tick);
            assert_eq!(guard.next_wakeup(), Some(BootTime(1 + exit_ns)));
        }
    }

    #[test]
    fn an_unfenced_process_runs_until_a_newer_order_and_ignores_older_ones() {
        let mut guard = held(10_000);
        let off = Fencing { revision: 5, is_off: true };
        guard.set_fencing(off);
        assert_eq!(guard.handle(BootTime(100 * EXIT), LeaseEvent::Tick), None);
        guard.set_fencing(Fencing { revision: 6, is_off: false });
        assert!(!guard.set_fencing(off).is_off);
        let end = BootTime(100 * EXIT + SELF_EXTENSION_NS);
        assert_eq!(guard.handle(end, LeaseEvent::Tick), Some(LeaseCommand::HoldVcpus));
        guard.handle(end, LeaseEvent::VcpusStopped);
        guard.set_fencing(Fencing { revision: 7, is_off: true });
        assert_eq!(
            guard.handle(end, extended(u64::MAX, Placement::Unknown)),
            None,
            "the VM may run elsewhere"
        );
    }

    #[test]
    fn vcpus_are_held_at_the_deadline_and_not_before() {
        let mut guard = held(10_000);
        assert_eq!(guard.handle(BootTime(9_999), LeaseEvent::Tick), None);
        assert_eq!(guard.handle(BootTime(10_000), LeaseEvent::Tick), Some(LeaseCommand::HoldVcpus));
    }

    #[test]
    fn a_deadline_never_moves_back() {
        let mut guard = held(10_000);
        guard.handle(BootTime(1), extended(5_000, Placement::Confirmed));
        assert_eq!(guard.state(), LeaseState::Held { deadline: BootTime(10_000) });
    }

    #[test]
    fn a_late_extension_does_not_undo_the_end_of_the_lease() {
        let mut guard = held(10_000);
        // Extend the lease after its deadline but before any timer tick, as happens when a process continues after
        // SIGSTOP.
        let command = guard.handle(BootTime(10_001), extended(20_000, Placement::Unknown));
        assert_eq!(command, Some(LeaseCommand::HoldVcpus));
        guard.handle(BootTime(10_002), LeaseEvent::VcpusStopped);
        assert_eq!(guard.handle(BootTime(10_003), extended(20_000, Placement::Unknown)), None);
        assert!(matches!(guard.state(), LeaseState::Fenced { .. }));
    }

    #[test]
    fn only_a_confirmed_placement_leads_out_of_the_fence() {
        let mut guard = held(10_000);
        guard.handle(BootTime(10_000), LeaseEvent::Tick);
        guard.handle(BootTime(10_001), LeaseEvent::VcpusStopped);
        assert_eq!(
            guard.handle(BootTime(11_000), extended(10_500, Placement::Confirmed)),
            None,
            "already over"
        );
        let command = guard.handle(BootTime(11_000), extended(20_000, Placement::Confirmed));
        assert_eq!(command, Some(LeaseCommand::ReleaseVcpus));
    }

    #[test]
    fn a_vcpu_that_does_not_stop_ends_the_process() {
        let mut guard = held(10_000);
        guard.handle(BootTime(10_000), LeaseEvent::Tick);
        assert_eq!(guard.next_wakeup(), Some(BootTime(10_000 + EXIT)));
        assert_eq!(guard.handle(BootTime(10_000 + EXIT), LeaseEvent::Tick), Some(LeaseCommand::ExitProcess));
    }

    #[test]
    fn a_process_that_slept_through_everything_stops_its_vcpus_or_exits_soon() {
        let mut guard = held(10_000);
        let awake = 20 * EXIT;
        assert_eq!(guard.handle(BootTime(awake), LeaseEvent::Tick), Some(LeaseCommand::HoldVcpus));
        let late = BootTime(awake + LATE_GRACE_NS);
        assert_eq!(guard.next_wakeup(), Some(late));
        assert_eq!(guard.handle(late, LeaseEvent::Tick), Some(LeaseCommand::ExitProcess));
    }

    #[test]
    fn an_exempt_vm_is_never_fenced() {
        let mut guard = LeaseGuard::exempt();
        assert_eq!(guard.handle(BootTime(u64::MAX), LeaseEvent::Tick), None);
        assert_eq!(guard.next_wakeup(), None);
    }
}
