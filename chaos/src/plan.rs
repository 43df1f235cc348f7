//! The schedule of faults: a pure function of the seed.

use ::tests::{DiskKind, Traffic};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

pub use crate::fault::{Child, DiskPart, Fault, Gray, Kept, Victim};
use crate::mistake::Mistake;

/// Probability that two faults are injected at the same time.
const TWO_AT_ONCE: f64 = 0.2;

/// Percentage of faults that hit a child process of a q35 VM, if the pool has one.
const CHILD_FAULTS_PERCENT: u32 = 20;

/// Percentage of machine faults that are drawn from the gray ones.
const GRAY_PERCENT: u32 = 15;

/// Percentage of faults that are operator mistakes in a mixed campaign.
const MISTAKES_PERCENT: u32 = 25;

/// Pause between two injected operator mistakes, in a campaign that injects no other faults.
const MISTAKE_GAP_MS: u64 = 300;

/// The kinds of faults that a campaign injects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultMix {
    /// Failures of machines, disks and networks.
    Machines,
    /// The same, and power failures during migrations and resyncs, for guests of which some lack HA or a disk.
    Unprotected,
    /// Only gray faults, each kind in turn.
    Gray,
    /// Inject both infrastructure failures and operator mistakes.
    Mixed,
    /// Inject only operator mistakes, each `times` times.
    People { mistakes: Vec<Mistake>, times: u64 },
    /// Faults of links, zones and daemons that a redundant pool outlasts, and its maintenance.
    Redundant,
    /// Gray faults and rolling maintenance, under the load of the soak test.
    Soak,
}

impl FaultMix {
    /// Returns the steps of the fault plan for `seed`. The iterator is endless, except for [`Self::People`].
    pub fn steps(&self, seed: u64, scale: Scale) -> Box<dyn Iterator<Item = Step>> {
        match self {
            Self::Machines | Self::Unprotected => Box::new(Plan::new(seed, scale)),
            Self::Gray => Box::new(Plan { gray_percent: 100, ..Plan::new(seed, scale) }),
            Self::Redundant => {
                let step = move |fault| Step { gap_ms: scale.lost_ms, settle: true, fault, also: None };
                Box::new(crate::redundant::faults(seed, scale.vms, scale.lost_ms).map(step))
            }
            Self::Soak => Box::new(soak_steps(Self::Gray.steps(seed, scale), scale)),
            Self::Mixed => Box::new(Plan::new(seed, scale).with_people()),
            Self::People { mistakes, times } => Box::new(only(mistakes, seed, *times).into_iter()),
        }
    }
}

/// Adds maintenance to a plan of gray faults. A restart would hide a daemon's leaks, so only the last host is reset.
fn soak_steps(gray: impl Iterator<Item = Step>, scale: Scale) -> impl Iterator<Item = Step> {
    const FAULTS_PER_MAINTENANCE: usize = 9;
    let gray = gray.filter(|step| !matches!(step.fault, Fault::Gray { gray: Gray::Blackout, .. }));
    gray.enumerate().flat_map(move |(number, mut step)| {
        if let Fault::Gray { gray: Gray::HangAndReset, victim, .. } = &mut step.fault {
            *victim = Victim::Host(scale.hosts - 1);
        }
        let maintenance = Step { fault: Fault::MaintainAll, settle: true, ..step };
        (number % FAULTS_PER_MAINTENANCE == 1).then_some(maintenance).into_iter().chain([step])
    })
}

/// Returns a fault plan that injects each of the operator `mistakes` `times` times, in random order.
fn only(mistakes: &[Mistake], seed: u64, times: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let faults = |time| {
        let nth = seed.wrapping_add(time);
        mistakes.iter().map(move |&mistake| Fault::Mistake { mistake, nth })
    };
    let mut all: Vec<Fault> = (0..times).flat_map(faults).collect();
    all.shuffle(&mut random);
    let step = |fault| Step { gap_ms: MISTAKE_GAP_MS, settle: false, fault, also: None };
    all.into_iter().map(step).collect()
}

/// One step of a fault schedule: a pause, then a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Fault-free time before the fault is injected, during which VMs migrate.
    pub gap_ms: u64,
    /// Whether to wait for every VM's heartbeat before injecting the fault. Otherwise it may hit while the pool still
    /// recovers from the previous fault.
    pub settle: bool,
    pub fault: Fault,
    /// An optional second fault, injected at the same time as `fault`.
    pub also: Option<Fault>,
}

/// The properties of the pool for which a fault plan is generated.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    pub hosts: usize,
    /// Number of VMs in the pool.
    pub vms: usize,
    /// Number of VMs, counted from the first, that run on the q35 machine.
    pub q35_vms: usize,
    /// The pool's host-down timeout; fault durations are drawn around it.
    pub lost_ms: u64,
    /// The kind of the hosts' disks. Power cuts are planned only for disks that can lose unsynced writes.
    pub disk: DiskKind,
}

/// The endless sequence of fault steps generated from a seed.
#[derive(Debug)]
pub struct Plan {
    random: StdRng,
    scale: Scale,
    /// Number of operator mistakes generated so far; `None` if this plan doesn't generate mistakes.
    mistakes: Option<u64>,
    gray_percent: u32,
    /// The gray faults that are left of the current round.
    gray: Vec<Fault>,
}

impl Plan {
    /// Creates the plan for a seed, with machine failures only.
    #[must_use]
    pub fn new(seed: u64, scale: Scale) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            scale,
            mistakes: None,
            gray_percent: GRAY_PERCENT,
            gray: Vec::new(),
        }
    }

    /// Mixes simulated operator mistakes into the fault plan.
    #[must_use]
    pub fn with_people(self) -> Self {
        Self { mistakes: Some(0), ..self }
    }

    /// Occasionally returns an operator mistake. It is injected alone, since a second fault could legitimately lose
    /// data.
    fn mistake(&mut self) -> Option<Fault> {
        let nth = self.mistakes.as_mut()?;
        if !self.random.random_ratio(MISTAKES_PERCENT, 100) {
            return None;
        }
        *nth += 1;
        Some(Fault::Mistake { mistake: *Mistake::ALL.choose(&mut self.random)?, nth: *nth })
    }

    fn victim(&mut self) -> Victim {
        match self.random.random_range(0..4) {
            0 => Victim::Host(self.random.random_range(0..self.scale.hosts)),
            1 => Victim::Leader,
            _ => Victim::HostOfVm(self.random.random_range(0..self.scale.vms)),
        }
    }

    /// Draws a fault duration that is far below, near, or well above the host-down timeout.
    fn away_ms(&mut self) -> u64 {
        let lost = self.scale.lost_ms;
        match self.random.random_range(0..3) {
            0 => self.random.random_range(lost / 20..=lost / 3),
            1 => self.random.random_range(lost / 2..=lost),
            _ => self.random.random_range(lost * 5 / 4..=lost * 2),
        }
    }

    fn host(&mut self) -> usize {
        self.random.random_range(0..self.scale.hosts)
    }

    fn vm(&mut self) -> usize {
        self.random.random_range(0..self.scale.vms)
    }

    fn fault_of_child(&mut self) -> Fault {
        let vm = self.random.random_range(0..self.scale.q35_vms);
        let child = [Child::Qemu, Child::Qemu, Child::Keeper, Child::Swtpm][self.random.random_range(0..4)];
        if self.random.random_bool(0.5) {
            Fault::KillChild { vm, child }
        } else {
            Fault::StopChild { vm, child, away_ms: self.away_ms() }
        }
    }

    fn fault(&mut self) -> Fault {
        if self.scale.q35_vms > 0 && self.random.random_ratio(CHILD_FAULTS_PERCENT, 100) {
            return self.fault_of_child();
        }
        let (victim, away_ms) = (self.victim(), self.away_ms());
        let fault = match self.random.random_range(0..40) {
            0..3 => Fault::KillDaemon { victim, away_ms },
            3 => Fault::KillDaemon { victim: Victim::Leader, away_ms },
            4..6 => Fault::KillVm { vm: self.vm() },
            6..9 => Fault::KillHost { victim, away_ms },
            9 => Fault::KillHost { victim: Victim::Leader, away_ms },
            10 => Fault::StopDaemon { victim, away_ms },
            11..13 => Fault::StopHost { victim, away_ms },
            13 => Fault::ColdBoot { order: self.random.random(), away_ms },
            14..16 => Fault::StopVm { vm: self.vm(), away_ms: self.stop_ms() },
            16..19 => Fault::CutPower { victim, away_ms },
            19 => Fault::CutAllPower { order: self.random.random(), away_ms },
            20..29 => self.fault_of_network(victim, away_ms),
            29..36 => self.fault_of_disk(victim, away_ms),
            _ => self.fault_of_daemon(victim, away_ms),
        };
        match fault {
            Fault::CutPower { victim, away_ms } if self.scale.disk == DiskKind::Memory => {
                Fault::KillHost { victim, away_ms }
            }
            Fault::CutAllPower { order, away_ms } if self.scale.disk == DiskKind::Memory => {
                Fault::ColdBoot { order, away_ms }
            }
            fault => fault,
        }
    }

    /// Returns the next gray fault. Each lasts long enough to violate the availability rule.
    fn gray_fault(&mut self) -> Option<Fault> {
        if self.gray.is_empty() {
            let Scale { lost_ms, hosts, disk, .. } = self.scale;
            let victims: [Victim; 9] = std::array::from_fn(|_| {
                if self.random.random_bool(0.6) { Victim::Leader } else { self.victim() }
            });
            let away_ms = self.random.random_range(lost_ms * 4 / 3..=lost_ms * 2);
            let gray = |gray, victim, away_ms| Fault::Gray { gray, victim, away_ms };
            let apart_ms = self.random.random_range(0..=lost_ms * 2 / 3) / (hosts.max(3) as u64 - 2);
            let outage_ms = self.random.random_range(lost_ms * 4 / 3..=lost_ms * 6);
            self.gray = vec![
                Fault::SlowSyncs {
                    victim: victims[0],
                    delay_ms: self.random.random_range(1_000..5_000),
                    away_ms,
                },
                Fault::SlowSyncs {
                    victim: victims[1],
                    delay_ms: self.random.random_range(5_000..=60_000),
                    away_ms,
                },
                gray(Gray::FillQueue, victims[2], away_ms),
                gray(Gray::ClosePort, victims[3], away_ms),
                Fault::CutOneWay { victim: victims[4], to: self.host(), away_ms },
                Fault::CutTraffic {
                    victim: victims[5],
                    traffic: Traffic::Storage,
                    away_ms: lost_ms * 10 / 3,
                },
                Fault::RebootSwitch { order: self.random.random(), apart_ms, away_ms: outage_ms },
            ];
            if disk == DiskKind::Volatile {
                self.gray.extend([
                    gray(Gray::HangAndReset, victims[6], lost_ms * 3 / 5),
                    gray(Gray::FreezeDisk, victims[7], away_ms),
                    gray(Gray::Blackout, victims[8], lost_ms * 13 / 3),
                ]);
            }
            self.gray.shuffle(&mut self.random);
        }
        self.gray.pop()
    }

    fn fault_of_network(&mut self, victim: Victim, away_ms: u64) -> Fault {
        let traffic = [Traffic::Control, Traffic::Storage, Traffic::Migration];
        match self.random.random_range(0..9) {
            0..2 => Fault::CutHost { victim, away_ms },
            2 => Fault::CutHalves { side: self.random.random_range(1..(1 << self.scale.hosts) - 1), away_ms },
            3 => Fault::CutOneWay { victim, to: self.host(), away_ms },
            4 => Fault::CutPair { victim, other: self.host(), away_ms },
            5..7 => Fault::CutTraffic { victim, traffic: traffic[self.random.random_range(0..3)], away_ms },
            7 => Fault::LosePackets { victim, percent: self.random.random_range(5..40), away_ms },
            _ => Fault::SlowLink { victim, kbit_per_s: self.random.random_range(5_000..50_000), away_ms },
        }
    }

    fn fault_of_disk(&mut self, victim: Victim, away_ms: u64) -> Fault {
        match self.random.random_range(0..6) {
            0 => Fault::FillDisk { victim, away_ms },
            1 => Fault::FailDisk { victim, part: DiskPart::Reads, away_ms },
            2 => Fault::FailDisk { victim, part: DiskPart::Writes, away_ms },
            3 => Fault::FailDisk { victim, part: DiskPart::Syncs, away_ms },
            _ => Fault::SlowSyncs { victim, delay_ms: self.random.random_range(50..1500), away_ms },
        }
    }

    fn fault_of_daemon(&mut self, victim: Victim, away_ms: u64) -> Fault {
        let percent = self.random.random_range(10..=80);
        match self.random.random_range(0..5) {
            0 => {
                // Shift the clock by seconds, hours or days, in either direction.
                let far = [20, 7_200, 3 * 24 * 3600][self.random.random_range(0..3)];
                let seconds = if self.random.random_bool(0.5) { far } else { -far };
                Fault::ShiftClock { victim, seconds, away_ms }
            }
            1 => {
                let delay_ms = self.random.random_range(50..self.scale.lost_ms);
                Fault::DelayCalls { victim, delay_ms, percent, away_ms }
            }
            2..4 => Fault::RepeatCalls { victim, later_ms: self.scale.lost_ms, percent, away_ms },
            _ => Fault::Squeeze { victim, mebibytes: self.random.random_range(8..96), away_ms },
        }
    }

    /// Picks how long a VM process is stopped by SIGSTOP: either a third of the host-down timeout, which is short
    /// enough to keep its lease, or four fifths of that timeout.
    fn stop_ms(&mut self) -> u64 {
        let lost = self.scale.lost_ms;
        if self.random.random_bool(0.5) { lost / 3 } else { lost * 4 / 5 }
    }
}

impl Iterator for Plan {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let lost = self.scale.lost_ms;
        let gap_ms = self.random.random_range(lost / 10..=lost);
        if let Some(fault) = self.mistake() {
            return Some(Step { gap_ms, settle: false, fault, also: None });
        }
        let settle = self.random.random_bool(0.6);
        // A gray fault comes alone: with a frozen disk, the injection of a second fault would hang.
        if self.random.random_ratio(self.gray_percent, 100) {
            let gap_ms = gap_ms / 3 + lost * 2 / 3;
            return Some(Step { gap_ms, settle, fault: self.gray_fault()?, also: None });
        }
        let fault = self.fault();
        let also = self.random.random_bool(TWO_AT_ONCE).then(|| self.fault());
        Some(Step { gap_ms, settle, fault, also })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    const SCALE: Scale = Scale { hosts: 3, vms: 2, q35_vms: 0, lost_ms: 3000, disk: DiskKind::Volatile };

    #[test]
    fn a_seed_has_one_plan_and_another_seed_another() {
        let take = |seed| Plan::new(seed, SCALE).take(50).collect::<Vec<_>>();
        assert_eq!(take(7), take(7));
        assert_ne!(take(7), take(8));
    }

    #[test]
    fn people_make_each_mistake_as_often_as_was_asked_for_or_among_other_faults() {
        let kinds = |course: &FaultMix, count| {
            let faults = course.steps(3, SCALE).take(count).map(|step| step.fault.kind());
            faults.fold(BTreeMap::new(), |mut kinds: BTreeMap<_, usize>, kind| {
                *kinds.entry(kind).or_default() += 1;
                kinds
            })
        };
        let alone = kinds(&FaultMix::People { mistakes: Mistake::ALL.to_vec(), times: 10 }, usize::MAX);
        assert_eq!(alone, Mistake::ALL.map(|mistake| (mistake.name(), 10)).into());
        let mixed = kinds(&FaultMix::Mixed, 5_000);
        assert_eq!(mixed.len(), 35 + Mistake::ALL.len(), "{mixed:?}");
        assert_eq!(kinds(&FaultMix::Machines, 5_000).len(), 35);
    }

    #[test]
    fn each_child_process_of_a_q35_vm_is_killed_and_stopped() {
        let faults =
            Plan::new(1, Scale { q35_vms: 1, ..SCALE }).take(1000).filter_map(|step| match step.fault {
                Fault::KillChild { vm, .. } | Fault::StopChild { vm, .. } => Some((vm, step.fault.kind())),
                _ => None,
            });
        assert_eq!(faults.collect::<BTreeSet<_>>().iter().map(|(vm, _)| *vm).collect::<Vec<_>>(), [0; 6]);
    }

    #[test]
    fn every_kind_of_fault_comes_and_absences_lie_around_the_loss() {
        let steps: Vec<Step> = Plan::new(1, SCALE).take(3000).collect();
        let kinds: BTreeSet<&str> = steps.iter().map(|step| step.fault.kind()).collect();
        // Expect every kind of fault except bit flips. Only fixed scenarios inject those, because in a random plan a
        // second fault could remove the intact replicas.
        assert_eq!(kinds.len(), 35, "{kinds:?}");
        let aways: Vec<u64> = steps.iter().map(|step| step.fault.away_ms()).filter(|&ms| ms > 0).collect();
        assert!(aways.iter().any(|&ms| ms < SCALE.lost_ms / 3) && aways.iter().any(|&ms| ms > SCALE.lost_ms));
        assert!(steps.iter().any(|step| step.also.is_some()));
    }

    #[test]
    fn the_soak_plan_repeats_maintenance_and_resets_only_the_last_host() {
        let scale = Scale { hosts: 5, vms: 2, q35_vms: 1, lost_ms: 15_000, disk: DiskKind::Volatile };
        let faults = || FaultMix::Soak.steps(1, scale).take(30).map(|step| step.fault);
        assert_eq!(faults().filter(|fault| *fault == Fault::MaintainAll).count(), 3);
        let reset = faults().filter_map(|fault| match fault {
            Fault::Gray { gray: Gray::HangAndReset | Gray::Blackout, victim, .. } => Some(victim),
            _ => None,
        });
        assert_eq!(Vec::from_iter(reset), [Victim::Host(4); 3]);
    }
}
