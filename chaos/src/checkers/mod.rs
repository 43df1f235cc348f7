//! The invariants of a pool, one file each, as pure functions over observations.

pub mod blocks;
pub mod growth;
pub mod i10_availability;
pub mod i11_no_silent_waits;
pub mod i1_single_copy;
pub mod i2_epoch_fence;
pub mod i3_linearizable;
pub mod i4_acked_survives;
pub mod i5_tasks_end;
pub mod i6_bounded_recovery;
pub mod i7_no_leaks;
pub mod i8_refusals;
pub mod i9_model;
pub mod interruptions;
pub mod register;
pub mod routers;
mod streams;

use serde::{Deserialize, Serialize};

use crate::observation::Observation;

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The violated invariant, `I1` to `I11`.
    pub invariant: String,
    /// Time of the observation, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// Description of the violation, naming the affected objects.
    pub text: String,
}

impl Violation {
    fn new(invariant: &str, at_ms: u64, text: String) -> Self {
        Self { invariant: invariant.to_owned(), at_ms, text }
    }
}

/// A function that finds the violations of one invariant in a timeline.
pub type Checker = fn(&[Observation]) -> Vec<Violation>;

/// All invariant checkers that run on a timeline.
pub const ALL: [Checker; 14] = [
    blocks::check,
    growth::check,
    i1_single_copy::check,
    i2_epoch_fence::check,
    i3_linearizable::check,
    i4_acked_survives::check,
    i5_tasks_end::check,
    i6_bounded_recovery::check,
    i7_no_leaks::check,
    i8_refusals::check,
    i9_model::check,
    i10_availability::check,
    i11_no_silent_waits::check,
    routers::check,
];

/// Runs every checker and returns the violations in chronological order.
#[must_use]
pub fn check_all(observations: &[Observation]) -> Vec<Violation> {
    let mut violations: Vec<Violation> = ALL.iter().flat_map(|check| check(observations)).collect();
    violations.sort_by_key(|violation| violation.at_ms);
    violations
}

#[cfg(test)]
mod examples {
    //! Helpers that build observations for the checkers' tests.

    use crate::observation::{CopyId, GuestLine, Observation, Seen};

    pub fn copy(epoch: u64, host: &str) -> CopyId {
        CopyId { vm: 1, epoch, host: host.to_owned(), process: epoch * 100 + u64::from(host.as_bytes()[1]) }
    }

    pub fn at(at_ms: u64, seen: Seen) -> Observation {
        Observation { at_ms, seen }
    }

    pub fn guest(at_ms: u64, copy: &CopyId, offset: u64, line: GuestLine) -> Observation {
        at(at_ms, Seen::Guest { copy: copy.clone(), offset, line })
    }

    /// The active owner of volume 5. The probe guest flushes every eighth write.
    pub fn owner(at_ms: u64, copy: CopyId, issued: u64, acknowledged: u64) -> Observation {
        let (epoch, isr_version, durable) = (copy.epoch, 1, acknowledged / 8 * 8);
        at(
            at_ms,
            Seen::Owner { copy, volume: 5, epoch, isr_version, active: true, issued, acknowledged, durable },
        )
    }

    pub fn boot(disk_counter: u64) -> GuestLine {
        GuestLine::Boot { disk_counter, errors: 0, id: 1 }
    }

    pub fn acked(counter: u64) -> GuestLine {
        GuestLine::Acked { counter, errors: 0 }
    }
}
