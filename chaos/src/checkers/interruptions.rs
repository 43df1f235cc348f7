//! Finds the intervals of a campaign in which a guest completed no write.

use std::collections::BTreeMap;

use super::i1_single_copy::RAN_NS;
use super::streams;
use crate::observation::{CopyId, GuestLine, Observation, Part, Seen};

/// Shortest stall that counts as an interruption without a pause or restart.
const STALL_MS_MIN: u64 = 1_500;

/// The time between two reports of a guest that it has completed writes.
#[derive(Debug, Clone)]
pub struct Interruption<'a> {
    /// The instance that completed the write before.
    pub copy: &'a CopyId,
    pub from_ms: u64,
    pub to_ms: u64,
    /// The longest part without a completed write. The guest reports only every eighth; its volume's owners show the rest.
    pub stall_ms: u64,
    /// If the instance lost its lease, the time at which the guest ran again.
    pub paused_until_ms: Option<u64>,
    pub was_restarted: bool,
    /// The hosts of the instance's migration targets, each with the time at which the guest first ran there.
    pub targets: BTreeMap<&'a str, Option<u64>>,
}

/// Returns the interruptions up to the end of the faults.
#[must_use]
pub fn find(observations: &[Observation]) -> Vec<Interruption<'_>> {
    let healing = observations.iter().position(|it| it.seen == Seen::Part { part: Part::Healing });
    let observations = &observations[..healing.map_or(observations.len(), |at| at + 1)];
    let end_ms = observations.last().map_or(0, |last| last.at_ms);
    let mut found = Vec::new();
    for copies in streams::by_vm(observations).into_values() {
        let (mut last, mut highest, mut booted) = (None, 0, None);
        for line in copies.iter().flatten() {
            match line.line {
                GuestLine::Boot { .. } => booted = Some(line.copy),
                GuestLine::Acked { counter, .. } if *counter > highest => {
                    let booted = booted.take();
                    found.extend(last.and_then(|last| between(observations, last, line.at_ms, booted)));
                    (last, highest) = (Some((line.copy, line.at_ms)), *counter);
                }
                _ => {}
            }
        }
        found.extend(last.and_then(|last| between(observations, last, end_ms, booted)));
    }
    found
}

fn between<'a>(
    observations: &'a [Observation],
    (copy, from_ms): (&'a CopyId, u64),
    to_ms: u64,
    booted: Option<&CopyId>,
) -> Option<Interruption<'a>> {
    let to_ms = to_ms.max(from_ms);
    let mut found = Interruption {
        copy,
        from_ms,
        to_ms,
        stall_ms: 0,
        paused_until_ms: None,
        was_restarted: booted.is_some(),
        targets: BTreeMap::new(),
    };
    let later = &observations[observations.partition_point(|it| it.at_ms < from_ms)..];
    let (mut written_ms, mut counts, mut used_ns) = (from_ms, BTreeMap::new(), BTreeMap::new());
    let is_target = |next: &CopyId| next.vm == copy.vm && next.epoch > copy.epoch && Some(next) != booted;
    for Observation { at_ms, seen } in later.iter().take_while(|it| it.at_ms <= to_ms) {
        match seen {
            Seen::Owner { copy: own, volume, active: true, acknowledged, .. }
                if own == copy || is_target(own) =>
            {
                if own != copy {
                    found.targets.entry(&own.host).or_default().get_or_insert(*at_ms);
                }
                let before = counts.insert(volume, acknowledged);
                if before.is_some_and(|before| before < acknowledged) {
                    (found.stall_ms, written_ms) =
                        (found.stall_ms.max(at_ms.saturating_sub(written_ms)), *at_ms);
                }
            }
            Seen::Lease { copy: own, is_fenced: true } if own == copy => found.paused_until_ms = Some(to_ms),
            Seen::Lease { copy: own, is_fenced: false } if own == copy => {
                found.paused_until_ms = found.paused_until_ms.and(Some(*at_ms));
            }
            Seen::Copy { copy: next, vcpu_ns, .. } if is_target(next) => {
                let ran_ms = found.targets.entry(&next.host).or_default();
                if used_ns.insert(next, vcpu_ns).is_some_and(|before| before + RAN_NS <= *vcpu_ns) {
                    ran_ms.get_or_insert(*at_ms);
                }
            }
            _ => {}
        }
    }
    found.stall_ms = found.stall_ms.max(to_ms - written_ms);
    (found.was_restarted || found.paused_until_ms.is_some() || found.stall_ms >= STALL_MS_MIN)
        .then_some(found)
}
