//! I2: after a replica has promised an epoch, it accepts no write of a lower one.
//!
//! This is checked from outside in four ways:
//! - A volume's epoch never decreases from one revision of the pool's state to a later one.
//! - A new owner's epoch starts at the sequence where the old owner's ends. So no owner of a lower epoch ever
//!   acknowledges more writes than the new owner had issued when it was first seen active. After a power cut,
//!   this holds only for flushed writes, as on a physical disk.
//! - A host that was down keeps its promise: at least the epoch at which it was in sync with an active owner.
//! - A guest that continues on another host never reports a counter below one that an earlier instance saw
//!   acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::{Violation, streams};
use crate::fault::Fault;
use crate::observation::{GuestLine, Observation, Seen};

/// Checks epoch fencing: reports all evidence of a write at an epoch below one that a replica has promised.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let mut violations = check_volume_epochs(observations);
    violations.extend(check_owners(observations));
    violations.extend(check_counters(observations));
    violations.extend(check_promises(observations));
    violations
}

/// Maps a pool state revision to (the volume's epoch at that revision, the time of the observation).
type Epochs = BTreeMap<u64, (u64, u64)>;

fn check_volume_epochs(observations: &[Observation]) -> Vec<Violation> {
    // Key the volumes by id as well as by name, since a deleted volume's name may be reused.
    let mut volumes: BTreeMap<(u64, &str), Epochs> = BTreeMap::new();
    for observation in observations {
        if let Seen::InSync { volume, id, revision, epoch, .. } = &observation.seen {
            volumes.entry((*id, volume)).or_default().insert(*revision, (*epoch, observation.at_ms));
        }
    }
    let mut violations = Vec::new();
    for ((_, name), revisions) in volumes {
        let mut highest = 0;
        for (revision, (epoch, at_ms)) in revisions {
            if epoch < highest {
                let text =
                    format!("volume {name}: epoch {epoch} at revision {revision}, after epoch {highest}");
                violations.push(Violation::new("I2", at_ms, text));
            }
            highest = highest.max(epoch);
        }
    }
    violations
}

/// The writes that a volume's owner was seen to issue and acknowledge during one epoch.
#[derive(Debug, Clone, Copy, Default)]
struct Ownership {
    start: Option<Start>,
    /// Highest write sequence number that the owner ever acknowledged; `at_ms` is when that was observed.
    acknowledged: u64,
    at_ms: u64,
    /// Highest write sequence number that the owner ever reported as flushed.
    durable: u64,
}

/// The first observation of an active owner.
#[derive(Debug, Clone, Copy)]
struct Start {
    /// Highest write sequence number that the owner had issued.
    issued: u64,
    at_ms: u64,
}

/// Returns the times at which a host was without power.
fn power_cuts(observations: &[Observation]) -> Vec<RangeInclusive<u64>> {
    let mut cuts = BTreeMap::new();
    for Observation { at_ms, seen } in observations {
        match seen {
            Seen::FaultBegins {
                number, fault: Fault::CutPower { .. } | Fault::CutAllPower { .. }, ..
            } => {
                cuts.insert(number, *at_ms..=u64::MAX);
            }
            Seen::FaultEnds { number } => {
                cuts.entry(number).and_modify(|cut| *cut = *cut.start()..=*at_ms);
            }
            _ => {}
        }
    }
    cuts.into_values().collect()
}

fn check_owners(observations: &[Observation]) -> Vec<Violation> {
    // After a handover, the VM's epoch tells the owners of one volume epoch apart.
    let mut volumes: BTreeMap<u64, BTreeMap<(u64, u64), Ownership>> = BTreeMap::new();
    for Observation { at_ms, seen } in observations {
        let Seen::Owner { copy, volume, epoch, active: true, issued, acknowledged, durable, .. } = seen
        else {
            continue;
        };
        let ownership = volumes.entry(*volume).or_default().entry((*epoch, copy.epoch)).or_default();
        ownership.start.get_or_insert(Start { issued: *issued, at_ms: *at_ms });
        ownership.durable = ownership.durable.max(*durable);
        if *acknowledged > ownership.acknowledged {
            (ownership.acknowledged, ownership.at_ms) = (*acknowledged, *at_ms);
        }
    }
    let cuts = power_cuts(observations);
    let mut violations = Vec::new();
    for (volume, epochs) in volumes {
        for (&(epoch, instance), old) in &epochs {
            let mut later = epochs.range((epoch, instance + 1)..);
            let Some((later, start)) = later.find_map(|((later, _), new)| Some((later, new.start?))) else {
                continue;
            };
            // One cut can suffice, since the other replicas may be unreachable or out of sync at that time.
            let lost_power = cuts.iter().any(|cut| *cut.start() <= start.at_ms && old.at_ms <= *cut.end());
            let (kept, how) =
                if lost_power { (old.durable, "flushed") } else { (old.acknowledged, "acknowledged") };
            if kept > start.issued {
                let text = format!(
                    "vol-{volume}: epoch {epoch} has writes up to {kept} {how}, but epoch {later} began at or before {}",
                    start.issued
                );
                violations.push(Violation::new("I2", old.at_ms, text));
            }
        }
    }
    violations
}

fn check_counters(observations: &[Observation]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (vm, copies) in streams::by_vm(observations) {
        let mut acked = 0;
        for lines in copies {
            let first = &lines[0];
            // Check only instances whose first line is a write acknowledgement. The counter in a boot line is checked
            // under invariant I4 instead.
            if let GuestLine::Acked { counter, .. } = first.line
                && *counter < acked
            {
                let text = format!(
                    "vm-{vm}: epoch {} at {} goes on at counter {counter}, but an earlier epoch saw {acked} acknowledged",
                    first.copy.epoch, first.copy.host
                );
                violations.push(Violation::new("I2", first.at_ms, text));
            }
            let counters = lines.iter().filter_map(|line| match line.line {
                GuestLine::Acked { counter, .. } => Some(*counter),
                _ => None,
            });
            acked = counters.fold(acked, u64::max);
        }
    }
    violations
}

/// Checks that no host forgets an epoch that it has promised. An active owner implies that every member of the in-sync
/// set has promised the owner's epoch.
fn check_promises(observations: &[Observation]) -> Vec<Violation> {
    let mut active: BTreeSet<(u64, u64, u64)> = BTreeSet::new();
    let mut spoken: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    let mut violations = Vec::new();
    for observation in observations {
        match &observation.seen {
            Seen::Owner { volume, epoch, isr_version, active: true, .. } => {
                active.insert((*volume, *epoch, *isr_version));
            }
            // Use only in-sync sets with the same version as an active owner's: a lagging host may still list members
            // that left before the owner became active.
            Seen::InSync { hosts, id, epoch, isr_version, .. }
                if active.contains(&(*id, *epoch, *isr_version)) =>
            {
                for host in hosts {
                    let promised = spoken.entry((host, *id)).or_default();
                    *promised = (*promised).max(*epoch);
                }
            }
            Seen::NewStore { host } => spoken.retain(|(of, _), _| of != host),
            Seen::Promises { host, promises } => {
                let of_host = spoken.iter().filter(|((of, _), _)| of == host);
                for ((_, volume), promised) in of_host {
                    // The host reports a promised epoch for each of its disks that has held a replica of the volume;
                    // take the highest.
                    let of_volume = promises.iter().filter(|(of, _)| of == volume);
                    let kept = of_volume.map(|(_, epoch)| *epoch).max().unwrap_or(0);
                    if kept < *promised {
                        let text =
                            format!("vol-{volume}: {host} has promised epoch {promised} and kept {kept}");
                        violations.push(Violation::new("I2", observation.at_ms, text));
                    }
                }
            }
            _ => {}
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::super::examples::{acked, at, boot, copy, guest};
    use super::*;

    fn owner(at_ms: u64, epoch: u64, active: bool, issued: u64, acknowledged: u64) -> Observation {
        let (copy, isr_version) = (copy(epoch, "h1"), 9);
        // The probe guest flushes every eighth write.
        let durable = acknowledged / 8 * 8;
        at(at_ms, Seen::Owner { copy, volume: 5, epoch, isr_version, active, issued, acknowledged, durable })
    }

    #[test]
    fn an_epoch_that_goes_down_is_found_and_a_stale_answer_is_not() {
        let volume = |id, revision, epoch| {
            let (volume, hosts) = ("v".to_owned(), vec!["h1".to_owned()]);
            at(revision, Seen::InSync { volume, revision, hosts, id, epoch, isr_version: 1 })
        };
        // A lower epoch at a lower revision is a stale answer from a lagging host, not a violation.
        assert_eq!(check(&[volume(5, 20, 4), volume(5, 10, 3)]), []);
        assert_eq!(check(&[volume(5, 20, 4), volume(5, 30, 3)]).len(), 1);
        // A lower epoch is not a violation if it belongs to a new volume that reuses a deleted volume's name.
        assert_eq!(check(&[volume(5, 20, 4), volume(6, 30, 0)]), []);
    }

    #[test]
    fn an_old_owner_that_is_acknowledged_beyond_the_cut_is_found() {
        let good = [owner(1, 1, true, 90, 80), owner(2, 2, true, 85, 85), owner(3, 1, true, 95, 85)];
        assert_eq!(check(&good), []);
        let bad = [owner(1, 1, true, 90, 80), owner(2, 2, true, 85, 85), owner(3, 1, true, 95, 86)];
        assert_eq!(check(&bad).len(), 1);
    }

    #[test]
    fn only_a_power_cut_between_two_owners_may_lose_writes_and_only_unflushed_ones() {
        let violations = |fault, from_ms, issued| {
            let begins = at(from_ms, Seen::FaultBegins { number: 0, fault, struck: String::new() });
            let ends = at(from_ms + 15, Seen::FaultEnds { number: 0 });
            check(&[begins, ends, owner(50, 1, true, 54, 53), owner(80, 2, true, issued, issued)]).len()
        };
        let cut = Fault::CutAllPower { order: 0, away_ms: 15 };
        // The last acknowledgement may be observed after the cut was announced.
        assert_eq!([40, 60].map(|from_ms| violations(cut, from_ms, 48)), [0, 0]);
        assert_eq!(violations(cut, 60, 47), 1);
        assert_eq!([10, 90].map(|from_ms| violations(cut, from_ms, 52)), [1, 1]);
        assert_eq!(violations(Fault::ColdBoot { order: 0, away_ms: 15 }, 60, 52), 1);
    }

    #[test]
    fn a_promise_that_is_not_kept_is_found() {
        let in_sync = |at_ms, epoch| {
            let (volume, hosts) = ("v".to_owned(), vec!["h1".to_owned(), "h2".to_owned()]);
            at(at_ms, Seen::InSync { volume, revision: at_ms, hosts, id: 5, epoch, isr_version: 9 })
        };
        let promises =
            |at_ms, epoch| at(at_ms, Seen::Promises { host: "h2".to_owned(), promises: vec![(5, epoch)] });
        let served = [owner(1, 3, true, 0, 0), in_sync(2, 3), in_sync(3, 4)];
        let stale = Seen::InSync {
            volume: "v".to_owned(),
            revision: 1,
            hosts: vec!["h3".to_owned()],
            id: 5,
            epoch: 3,
            isr_version: 8,
        };
        let left = at(4, Seen::Promises { host: "h3".to_owned(), promises: Vec::new() });
        assert_eq!(check(&[served[0].clone(), at(2, stale), left]), []);
        // The pool state has reached epoch 4, but no owner was seen active in that epoch, so it is enough that the
        // replica has promised epoch 3.
        assert_eq!(check(&[served.to_vec(), vec![promises(4, 3)]].concat()), []);
        assert_eq!(check(&[served.to_vec(), vec![promises(4, 2)]].concat()).len(), 1);
        let gone = at(4, Seen::Promises { host: "h2".to_owned(), promises: Vec::new() });
        assert_eq!(check(&[served.to_vec(), vec![gone.clone()]].concat()).len(), 1);
        let new = at(4, Seen::NewStore { host: "h2".to_owned() });
        assert_eq!(check(&[served.to_vec(), vec![new, gone]].concat()), []);
    }

    #[test]
    fn an_owner_that_was_never_active_cuts_nothing() {
        let seen = [owner(1, 1, true, 90, 80), owner(2, 2, false, 0, 0), owner(3, 1, true, 95, 95)];
        assert_eq!(check(&seen), []);
    }

    #[test]
    fn a_guest_that_goes_on_below_what_was_acknowledged_is_found() {
        let (a, b) = (copy(1, "h1"), copy(2, "h2"));
        let start = [guest(1, &a, 0, boot(0)), guest(2, &a, 40, acked(9))];
        let good = guest(3, &b, 80, acked(9));
        let bad = guest(3, &b, 80, acked(8));
        assert_eq!(check(&[start.to_vec(), vec![good]].concat()), []);
        assert_eq!(check(&[start.to_vec(), vec![bad]].concat()).len(), 1);
    }
}
