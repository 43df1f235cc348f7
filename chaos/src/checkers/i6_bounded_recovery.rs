//! I6: recovery is bounded in time.
//!
//! An outage is the time between two scans that saw a VM's vCPUs run. The part of an outage during which no fault was
//! active is charged to the pool, and is limited:
//!
//! ```text
//!   runs ────┐                                   ┌──── runs (the same copy or another one)
//!            └──── fault ────┤←── counts here ──→┘
//! ```

use std::collections::BTreeMap;

use super::{Violation, i1_single_copy::RAN_NS};
use crate::fault::Fault;
use crate::observation::{CopyId, Observation, Part, Seen};

/// After the last fault ends, a VM must run again within this multiple of the host-down timeout. That covers detecting
/// the failure, a new leader waiting out the old leases, and a boot.
const BOUND_LOST_FACTOR: u64 = 6;
/// Time allowed for a guest to boot and verify its disk, added to the limit on a VM's recovery time. It doesn't scale
/// with the pool's timeouts.
const BOUND_BOOT_MS: u64 = 10_000;
/// Minimum length of an outage. A guest that pauses for less was only preempted or migrated.
const STANDS_MS: u64 = 1000;

/// An interval in which no instance of a VM ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    pub vm: u64,
    /// Start of the outage: the time at which an instance of the VM last ran.
    pub from_ms: u64,
    /// End of the outage: the time at which the VM ran again, or the end of the checked period.
    pub to_ms: u64,
    /// The part of the outage during which no fault was active.
    pub undisturbed_ms: u64,
}

/// Reports every VM outage whose fault-free part exceeds the bound on recovery time.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let started = observations.iter().find_map(|observation| match &observation.seen {
        Seen::Started { lost_ms, .. } => Some(*lost_ms),
        _ => None,
    });
    // Skip the check if the timeline lacks the host failure timeout, from which the recovery bound is derived.
    let Some(lost_ms) = started else { return Vec::new() };
    let bound_ms = lost_ms * BOUND_LOST_FACTOR + BOUND_BOOT_MS;
    let too_long = outages(observations).into_iter().filter(|outage| outage.undisturbed_ms > bound_ms);
    too_long
        .map(|outage| {
            let text = format!(
                "vm-{}: did not run for {} ms, {} ms of them without any fault; the bound is {bound_ms} ms",
                outage.vm,
                outage.to_ms - outage.from_ms,
                outage.undisturbed_ms
            );
            Violation::new("I6", outage.to_ms, text)
        })
        .collect()
}

/// Returns all outages of the monitored VMs up to the point at which the pool has healed.
#[must_use]
pub fn outages(observations: &[Observation]) -> Vec<Outage> {
    let faults = fault_times(observations);
    let mut last_ran: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    let mut last_ns: BTreeMap<&CopyId, u64> = BTreeMap::new();
    let mut found = Vec::new();
    let mut add = |vm, from_ms: u64, to_ms: u64| {
        if to_ms.saturating_sub(from_ms) >= STANDS_MS {
            let undisturbed_ms = (to_ms - from_ms).saturating_sub(overlap(&faults, from_ms, to_ms));
            found.push(Outage { vm, from_ms, to_ms, undisturbed_ms });
        }
    };
    for observation in observations {
        match &observation.seen {
            Seen::Watched { vm, .. } => drop(last_ran.insert(*vm, None)),
            Seen::Part { part: Part::Healed } => {
                for (vm, ran_ms) in &last_ran {
                    add(*vm, ran_ms.unwrap_or(observation.at_ms), observation.at_ms);
                }
                return found;
            }
            Seen::Copy { copy, vcpu_ns, .. } => {
                let last = last_ns.insert(copy, *vcpu_ns);
                let ran = last.is_some_and(|last| vcpu_ns.saturating_sub(last) >= RAN_NS);
                if ran
                    && let Some(ran_ms) = last_ran.get_mut(&copy.vm)
                    && let Some(before_ms) = ran_ms.replace(observation.at_ms)
                {
                    add(copy.vm, before_ms, observation.at_ms);
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns the sorted, disjoint intervals in which a fault was active.
fn fault_times(observations: &[Observation]) -> Vec<(u64, u64)> {
    let end_ms = observations.last().map_or(0, |observation| observation.at_ms);
    let mut active = 0_usize;
    let mut times: Vec<(u64, u64)> = Vec::new();
    for observation in observations {
        match observation.seen {
            Seen::FaultBegins { .. } => {
                if active == 0 {
                    times.push((observation.at_ms, end_ms));
                }
                active += 1;
            }
            Seen::FaultEnds { .. } => {
                active = active.saturating_sub(1);
                if active == 0
                    && let Some(last) = times.last_mut()
                {
                    last.1 = observation.at_ms;
                }
            }
            _ => {}
        }
    }
    times
}

fn overlap(faults: &[(u64, u64)], from_ms: u64, to_ms: u64) -> u64 {
    faults.iter().map(|&(begin, end)| end.min(to_ms).saturating_sub(begin.max(from_ms))).sum()
}

/// Returns, for each fault that killed a running VM instance, the time until another instance of that VM ran.
#[must_use]
pub fn recovery_times(observations: &[Observation]) -> Vec<u64> {
    let mut last_ns: BTreeMap<&CopyId, u64> = BTreeMap::new();
    let mut running: BTreeMap<u64, (&CopyId, u64)> = BTreeMap::new();
    let mut fault_ms = None;
    let mut times = Vec::new();
    for observation in observations {
        match &observation.seen {
            Seen::FaultBegins { fault, .. } => {
                let takes_copies = !matches!(fault, Fault::KillDaemon { .. } | Fault::StopDaemon { .. });
                fault_ms = takes_copies.then_some(observation.at_ms);
            }
            Seen::Copy { copy, vcpu_ns, .. } => {
                let ran =
                    last_ns.insert(copy, *vcpu_ns).is_some_and(|last| vcpu_ns.saturating_sub(last) >= RAN_NS);
                if !ran {
                    continue;
                }
                if let Some((old, last_ran_ms)) = running.insert(copy.vm, (copy, observation.at_ms))
                    && let Some(fault_ms) = fault_ms
                    && old != copy
                    // Don't count a VM instance that still ran well after the fault: it was migrated, not killed by the
                    // fault.
                    && last_ran_ms < fault_ms + STANDS_MS
                    && observation.at_ms > fault_ms
                {
                    times.push(observation.at_ms - fault_ms);
                }
            }
            _ => {}
        }
    }
    times
}

#[cfg(test)]
mod tests {
    use super::super::examples::{at, copy};
    use super::*;

    /// Builds the timeline of a monitored VM that runs at the given times, with one fault active from 2 s to 7 s.
    fn run(ran_ms: &[u64], healed_ms: u64) -> Vec<Observation> {
        let mut seen = vec![
            at(0, Seen::Started { seed: 1, hosts: 3, lost_ms: 3000 }),
            at(0, Seen::Watched { vm: 1, name: "a".to_owned() }),
            at(2000, Seen::FaultBegins { number: 0, fault: Fault::KillVm { vm: 0 }, struck: String::new() }),
            at(7000, Seen::FaultEnds { number: 0 }),
            at(healed_ms, Seen::Part { part: Part::Healed }),
        ];
        let copy = copy(1, "h1");
        for (count, at_ms) in ran_ms.iter().enumerate() {
            let vcpu_ns = count as u64 * 100_000_000;
            seen.push(at(*at_ms, Seen::Copy { copy: copy.clone(), from_ms: *at_ms, vcpu_ns }));
        }
        seen.sort_by_key(|observation| observation.at_ms);
        seen
    }

    #[test]
    fn an_outage_counts_without_the_time_of_faults() {
        let seen = run(&[500, 1000, 1200, 12_000, 12_500], 13_000);
        let expected = Outage { vm: 1, from_ms: 1200, to_ms: 12_000, undisturbed_ms: 5800 };
        assert_eq!(outages(&seen), [expected]);
        assert_eq!(check(&seen), []);
    }

    #[test]
    fn an_outage_above_the_bound_is_found_also_when_it_never_ends() {
        assert_eq!(check(&run(&[500, 1000, 1200, 40_000, 40_500], 41_000)).len(), 1);
        assert_eq!(check(&run(&[500, 1000, 1200], 41_000)).len(), 1);
        assert_eq!(check(&run(&[500, 1000, 1200], 20_000)), []);
    }

    #[test]
    fn what_happens_after_everything_healed_is_not_judged() {
        assert_eq!(check(&run(&[500, 1000, 1200, 1300, 90_000, 90_500], 1500)), []);
    }
}
