//! I10: one sick host or switch does not stop healthy guests.
//!
//! | situation | limit |
//! |---|---|
//! | at most one other host or one link is faulty, and two healthy replicas are in sync | no pause or restart; writes stall for 10 s |
//! | a switch reboots | no restart; a guest resumes 5 s after its host is back in a quorum |
//! | the same during a handover, if that quorum lacks two in-sync replicas | it writes 10 s after they are back |
//! | the guest's host loses its storage link | it writes again after 45 s |
//! | a host stays off after a blackout | it writes again after 60 s |
//!
//! A migrating guest counts as being on its target once it has run there. The rule needs default timing: with fast
//! timing, an election outlasts a lease.

use std::collections::{BTreeMap, BTreeSet};

use ::tests::Traffic;
use serde::Serialize;

use super::Violation;
use super::interruptions::{self, Interruption};
use crate::fault::{Fault, Gray, Redundant};
use crate::observation::{Observation, Seen};

const DEFAULT_LOST_MS: u64 = 15_000;
const STALL_MS_MAX: u64 = 10_000;
/// Longest write stall when one of several links fails.
const LINK_STALL_MS_MAX: u64 = 3_000;
const RESUME_MS_MAX: u64 = 5_000;
const STORAGE_CUT_MS_MAX: u64 = 45_000;
const BLACKOUT_MS_MAX: u64 = 60_000;

/// Time after the end of a fault until its host counts as healthy again.
const RECOVERY_MS: u64 = 10_000;

/// An injected fault, and the time in which it counts.
#[derive(Debug, Clone, Copy)]
struct Injected<'a> {
    fault: Fault,
    struck: &'a str,
    from_ms: u64,
    to_ms: u64,
}

/// The part of the pool that a fault makes unhealthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope<'a> {
    Vm(&'a str),
    /// The link that was cut at this time. Both of its hosts still reach a majority.
    Link(u64),
    Host(&'a str),
    Pool,
}

impl<'a> Injected<'a> {
    fn scope(self) -> Scope<'a> {
        let mut words = self.struck.split(' ');
        match (self.fault, words.next(), words.next()) {
            (Fault::Mistake { .. } | Fault::Gray { gray: Gray::Blackout, .. }, ..) => Scope::Pool,
            (Fault::Redundant { case: Redundant::KillZone | Redundant::ShortenRecovery, .. }, ..) => {
                Scope::Pool
            }
            (
                Fault::CutOneWay { .. }
                | Fault::CutPair { .. }
                | Fault::Redundant { .. }
                | Fault::MaintainAll,
                ..,
            ) => Scope::Link(self.from_ms),
            (_, Some("host"), Some(name)) => Scope::Host(name),
            (_, Some("vm"), Some(name)) => Scope::Vm(name),
            _ => Scope::Pool,
        }
    }
}

/// Returns the faults that count during an interruption.
fn faults_during<'a>(observations: &'a [Observation], gap: &Interruption<'_>) -> Vec<Injected<'a>> {
    let mut all = BTreeMap::new();
    for Observation { at_ms, seen } in observations {
        match seen {
            Seen::FaultBegins { number, fault, struck } => {
                all.insert(number, Injected { fault: *fault, struck, from_ms: *at_ms, to_ms: u64::MAX });
            }
            Seen::FaultEnds { number } => {
                _ = all.entry(number).and_modify(|it| it.to_ms = at_ms + RECOVERY_MS)
            }
            _ => {}
        }
    }
    // A fault that begins when a stall is already too long does not excuse it.
    let end_ms = gap.to_ms.min(gap.from_ms + STALL_MS_MAX);
    all.into_values().filter(|it| it.from_ms <= end_ms && it.to_ms >= gap.from_ms).collect()
}

/// Reports the interruptions that exceed their limit.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let hosts = observations.iter().find_map(|it| match it.seen {
        Seen::Started { hosts: hosts @ 3.., lost_ms: DEFAULT_LOST_MS.., .. } => Some(hosts),
        _ => None,
    });
    // A campaign on an external pool does not see the VM processes.
    let sees_leases = observations.iter().any(|it| matches!(it.seen, Seen::Lease { .. }));
    let Some(hosts) = hosts.filter(|_| sees_leases) else { return Vec::new() };
    let violation = |gap: Interruption<'_>| {
        let faults = faults_during(observations, &gap);
        let harm = excess(observations, hosts, &gap, &faults)?;
        let causes: Vec<_> = faults.iter().map(|it| format!("{}: {}", it.fault.kind(), it.struck)).collect();
        let text = format!("vm-{} on {} {harm}; faults: {causes:?}", gap.copy.vm, gap.copy.host);
        Some(Violation::new("I10", gap.from_ms, text))
    };
    interruptions::find(observations).into_iter().filter_map(violation).collect()
}

/// Describes how an interruption exceeds its limit, if it does.
fn excess(
    observations: &[Observation],
    hosts: usize,
    gap: &Interruption<'_>,
    faults: &[Injected<'_>],
) -> Option<String> {
    let name = observations.iter().find_map(|it| match &it.seen {
        Seen::Watched { vm, name } if *vm == gap.copy.vm => Some(name.as_str()),
        _ => None,
    })?;
    let stall =
        |max_ms| (gap.stall_ms > max_ms).then(|| format!("completed no write for {} ms", gap.stall_ms));
    let restart = gap.was_restarted.then(|| "was restarted".to_owned());
    let is_hit = is_on_sick_host(gap, faults);
    match faults {
        [Injected { fault: Fault::RebootSwitch { .. }, from_ms, .. }] => {
            return restart.or_else(|| {
                let (resumed_ms, back_ms) =
                    (gap.paused_until_ms?, back_in_quorum_ms(observations, hosts, gap, *from_ms)?);
                let writable_ms = replicas_back_ms(observations, name, *from_ms)
                    .filter(|at_ms| *at_ms > back_ms && gap.targets.values().any(Option::is_some));
                let due_ms = writable_ms.map_or(back_ms + RESUME_MS_MAX, |at_ms| at_ms + STALL_MS_MAX);
                (resumed_ms > due_ms)
                    .then(|| format!("resumed {} ms after its host was back", resumed_ms - back_ms))
            });
        }
        [Injected { fault: Fault::Gray { gray: Gray::Blackout, .. }, .. }] => return stall(BLACKOUT_MS_MAX),
        [Injected { fault: Fault::CutTraffic { traffic: Traffic::Storage, .. }, .. }] if is_hit => {
            return stall(STORAGE_CUT_MS_MAX);
        }
        _ => {}
    }
    let matters = |scope: &Scope<'_>| !matches!(scope, Scope::Vm(other) if *other != name);
    let sick: BTreeSet<Scope<'_>> = faults.iter().map(|it| it.scope()).filter(matters).collect();
    let is_tolerable = sick.len() <= 1 && sick.iter().all(|it| matches!(it, Scope::Link(_) | Scope::Host(_)));
    // Take the in-sync set from before the fault, so that evicting healthy replicas is no excuse.
    let before_ms = faults.first().map_or(gap.from_ms, |it| it.from_ms);
    let healthy = in_sync_hosts(observations, name, before_ms)
        .map(|hosts| hosts.iter().filter(|host| !sick.contains(&Scope::Host(host))).count());
    // A guest that is paused for a migration needs its daemon.
    let only_lacks_daemon = gap.targets.is_empty()
        && faults.iter().all(|it| matches!(it.fault, Fault::KillDaemon { .. } | Fault::StopDaemon { .. }));
    let has_spare_link =
        matches!(faults, [Injected { fault: Fault::Redundant { case: Redundant::CutLink(_), .. }, .. }]);
    if (is_hit && !only_lacks_daemon) || !is_tolerable || healthy.is_some_and(|count| count < 2) {
        return None;
    }
    restart
        .or_else(|| gap.paused_until_ms.map(|_| "was paused".to_owned()))
        .or_else(|| stall(if has_spare_link { LINK_STALL_MS_MAX } else { STALL_MS_MAX }))
}

/// Returns the hosts with an in-sync replica of a VM's disk at `at_ms`.
fn in_sync_hosts<'a>(observations: &'a [Observation], vm: &str, at_ms: u64) -> Option<&'a Vec<String>> {
    let disk = format!("{vm}-disk");
    observations.iter().rev().filter(|it| it.at_ms <= at_ms).find_map(|it| match &it.seen {
        Seen::InSync { volume, hosts, .. } if *volume == disk => Some(hosts),
        _ => None,
    })
}

/// Returns when the ports of two such hosts had returned.
fn replicas_back_ms(observations: &[Observation], vm: &str, from_ms: u64) -> Option<u64> {
    let hosts = in_sync_hosts(observations, vm, from_ms)?;
    let is_port = |it: &&Observation| matches!(&it.seen, Seen::PortReturned { host } if hosts.contains(host));
    observations.iter().filter(|it| it.at_ms >= from_ms).filter(is_port).nth(1).map(|it| it.at_ms)
}

fn is_on_sick_host(gap: &Interruption<'_>, faults: &[Injected<'_>]) -> bool {
    faults.iter().any(|fault| {
        let Scope::Host(host) = fault.scope() else { return false };
        // A target that fails right after the handover may have run the guest between two scans.
        let may_have_run = gap.was_restarted && fault.from_ms >= gap.from_ms;
        let has_run = |ran_ms: &Option<u64>| ran_ms.is_some_and(|at_ms| at_ms <= gap.from_ms + STALL_MS_MAX);
        host == gap.copy.host || gap.targets.get(host).is_some_and(|ran_ms| may_have_run || has_run(ran_ms))
    })
}

/// Returns when the ports of a majority and of the guest's hosts had returned.
fn back_in_quorum_ms(
    observations: &[Observation],
    hosts: usize,
    gap: &Interruption<'_>,
    from_ms: u64,
) -> Option<u64> {
    let mut back = BTreeSet::new();
    observations.iter().filter(|it| it.at_ms >= from_ms).find_map(|it| {
        let Seen::PortReturned { host } = &it.seen else { return None };
        back.insert(host.as_str());
        let mut needed = gap
            .targets
            .iter()
            .filter_map(|(host, ran_ms)| ran_ms.and(Some(*host)))
            .chain([gap.copy.host.as_str()]);
        (back.len() > hosts / 2 && needed.all(|host| back.contains(host))).then_some(it.at_ms)
    })
}

/// The guest stalls, pauses and restarts that one kind of fault caused.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Effect {
    pub stall_ms_max: u64,
    pub pauses: usize,
    pub restarts: usize,
}

/// Returns the effect of each kind of fault that came alone, separately for the guests of its own host.
#[must_use]
pub fn effects(observations: &[Observation]) -> BTreeMap<String, Effect> {
    let mut all = BTreeMap::<_, Effect>::new();
    for gap in interruptions::find(observations) {
        let [only] = faults_during(observations, &gap)[..] else { continue };
        let place = if is_on_sick_host(&gap, &[only]) { ", own host" } else { "" };
        let effect = all.entry(format!("{}{place}", only.fault.kind())).or_default();
        effect.stall_ms_max = effect.stall_ms_max.max(gap.stall_ms);
        effect.pauses += usize::from(gap.paused_until_ms.is_some());
        effect.restarts += usize::from(gap.was_restarted);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::examples::{self, acked, at, boot, copy, guest};
    use super::*;
    use crate::fault::Victim;

    const HANG: Fault = Fault::StopHost { victim: Victim::Leader, away_ms: 0 };

    /// Checks a guest on h1 that completes no write from second 1 on for `stall_ms`.
    fn found(faults: &[(Fault, &str)], stall_ms: u64, more: &[Observation]) -> String {
        let own = copy(1, "h1");
        let mut seen = vec![
            at(0, Seen::Started { seed: 1, hosts: 3, lost_ms: DEFAULT_LOST_MS }),
            at(0, Seen::Watched { vm: 1, name: "a".to_owned() }),
            lease(0, false),
            guest(1_000, &own, 1, acked(1)),
            guest(1_000 + stall_ms, &own, 3, acked(2)),
        ];
        for (number, &(fault, struck)) in faults.iter().enumerate() {
            seen.push(at(1_100, Seen::FaultBegins { number, fault, struck: struck.to_owned() }));
        }
        seen.extend_from_slice(more);
        seen.sort_by_key(|it| it.at_ms);
        check(&seen).into_iter().map(|it| it.text).collect()
    }

    fn lease(at_ms: u64, is_fenced: bool) -> Observation {
        at(at_ms, Seen::Lease { copy: copy(1, "h1"), is_fenced })
    }

    fn reboot() -> [Observation; 1] {
        [guest(2_000, &copy(1, "h1"), 2, boot(1))]
    }

    #[test]
    fn a_healthy_guest_may_only_stall_for_ten_seconds() {
        let other = [(HANG, "host h2")];
        assert_eq!(found(&other, 10_000, &[]), "");
        assert!(found(&other, 10_001, &[]).contains("no write for 10001 ms"));
        assert!(found(&other, 400, &[lease(1_200, true)]).contains("was paused"));
        assert!(found(&[], 3_000, &reboot()).contains("was restarted"));
        let link = Fault::CutOneWay { victim: Victim::Leader, to: 1, away_ms: 0 };
        assert!(found(&[(link, "host h1")], 3_000, &reboot()).contains("was restarted"));
    }

    #[test]
    fn neither_a_hung_daemon_nor_a_redundant_link_is_an_excuse() {
        let (victim, away_ms) = (Victim::Leader, 0);
        let daemon = [(Fault::StopDaemon { victim, away_ms }, "host h1")];
        assert!(found(&daemon, 3_000, &reboot()).contains("was restarted"));
        let case = Redundant::CutLink(::tests::Link::Main);
        let link = [(Fault::Redundant { case, victim, away_ms }, "host h1")];
        assert_eq!(found(&link, 3_000, &[]), "");
        assert!(found(&link, 3_001, &[]).contains("no write for 3001 ms"));
    }

    #[test]
    fn a_stall_ends_with_each_acknowledged_write() {
        for (epoch, host) in [(1, "h1"), (2, "h2")] {
            let owner = |at_ms, acknowledged| examples::owner(at_ms, copy(epoch, host), 9, acknowledged);
            assert_eq!(found(&[], 15_000, &[owner(1_100, 1), owner(8_000, 2)]), "");
            assert!(
                found(&[], 15_000, &[owner(1_100, 1), owner(2_000, 2), owner(8_000, 2)]).contains("14000 ms")
            );
        }
    }

    #[test]
    fn a_guest_is_exempt_on_a_sick_host_or_without_a_healthy_majority() {
        assert_eq!(found(&[(HANG, "host h1")], 30_000, &reboot()), "");
        assert_eq!(found(&[(HANG, "host h2"), (HANG, "host h3")], 30_000, &[]), "");
    }

    #[test]
    fn a_sick_migration_target_is_no_excuse_unless_it_takes_over_in_time() {
        let scan = |from_ms, vcpu_ns| at(from_ms, Seen::Copy { copy: copy(2, "h2"), from_ms, vcpu_ns });
        let runs_at = |at_ms| found(&[(HANG, "host h2")], 30_000, &[scan(1_200, 0), scan(at_ms, 50_000_000)]);
        assert_eq!(runs_at(1_400), "");
        assert!(runs_at(30_000).contains("no write for 30000 ms"));
    }

    #[test]
    fn a_switch_reboot_may_only_pause_a_guest_until_its_host_is_back() {
        let switch = [(Fault::RebootSwitch { order: 0, apart_ms: 0, away_ms: 0 }, "all hosts")];
        let port = |at_ms, host: &str| at(at_ms, Seen::PortReturned { host: host.to_owned() });
        let resumed =
            |at_ms| [lease(11_000, true), port(20_000, "h1"), port(30_000, "h2"), lease(at_ms, false)];
        assert_eq!(found(&switch, 40_000, &resumed(35_000)), "");
        assert!(found(&switch, 40_000, &resumed(35_001)).contains("resumed 5001 ms"));
        assert!(found(&switch, 40_000, &reboot()).contains("was restarted"));
    }

    #[test]
    fn only_an_interrupted_handover_may_wait_for_replicas_after_a_switch_reboot() {
        let switch = [(Fault::RebootSwitch { order: 0, apart_ms: 0, away_ms: 0 }, "all hosts")];
        let port = |at_ms, host: &str| at(at_ms, Seen::PortReturned { host: host.to_owned() });
        let scan = |from_ms, vcpu_ns| at(from_ms, Seen::Copy { copy: copy(2, "h2"), from_ms, vcpu_ns });
        let is_accepted = |replica: &str, target_ns, stall_ms| {
            let (volume, hosts) = ("a-disk".to_owned(), vec!["h1".to_owned(), replica.to_owned()]);
            let in_sync = Seen::InSync { volume, hosts, revision: 1, id: 1, epoch: 1, isr_version: 1 };
            let mut seen = vec![at(0, in_sync), scan(1_200, 0), scan(1_400, target_ns), lease(11_000, true)];
            seen.extend([port(20_000, "h1"), port(20_000, "h2"), port(30_000, "h3")]);
            found(&switch, stall_ms, &seen).is_empty()
        };
        assert!(is_accepted("h3", 50_000_000, 39_000));
        assert!(!is_accepted("h3", 50_000_000, 39_001));
        assert!(!is_accepted("h2", 50_000_000, 24_001));
        assert!(!is_accepted("h3", 0, 24_001));
    }

    #[test]
    fn a_storage_cut_and_a_blackout_have_their_own_limits() {
        let (victim, away_ms) = (Victim::Leader, 0);
        for (fault, max_ms) in [
            (Fault::CutTraffic { victim, traffic: Traffic::Storage, away_ms }, 45_000),
            (Fault::Gray { gray: Gray::Blackout, victim, away_ms }, 60_000),
        ] {
            assert_eq!(found(&[(fault, "host h1")], max_ms, &reboot()), "");
            assert_ne!(found(&[(fault, "host h1")], max_ms + 1, &reboot()), "");
        }
    }
}
