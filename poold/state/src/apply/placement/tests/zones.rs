//! Tests of voters, replicas and VMs in zones.

use crate::command::{Command, HostCommand, MoveTarget, PoolCommand, VolumeCommand};
use crate::fixture::Pool;
use crate::lease::{LeaseCommand, LeaseEvent, LeaseTable};
use crate::planner::{
    voters::{VoterView, desired_voters},
    zones::moves,
};
use crate::state::{GroupRule, GroupStrength, HaPolicy, Host, HostState};
use crate::zones::warnings;
use std::collections::BTreeSet;

/// Puts each host into the zone that its letter names. `w` is a witness.
fn label(pool: &mut Pool, zones: &str) {
    for (host, zone) in pool.hosts().into_iter().zip(zones.chars()) {
        pool.accept(
            HostCommand::SetHostLabels { host, labels: [("zone".into(), Some(zone.into()))].into() }.into(),
        );
        if zone == 'w' {
            pool.state.hosts.get_mut(&host).unwrap().labels.insert(Host::WITNESS_LABEL.into(), "yes".into());
        }
    }
}

fn pool_of(zones: &str) -> Pool {
    let mut pool = Pool::new(zones.len());
    label(&mut pool, zones);
    pool
}

#[test]
fn votes_move_one_at_a_time_until_no_zone_has_a_quorum() {
    let cases = [
        ("aabc", "abc"),
        ("aaabbbw", "aabbw"),
        ("aaaaabbw", "aabbw"),
        ("aaabw", "abw"),
        ("abcw", "abc"),
        ("aaab", "aab"),
    ];
    for (zones, expected) in cases {
        let pool = pool_of(zones);
        let hosts = pool.hosts();
        let voters = hosts.iter().copied().take(if hosts.len() < 5 { 3 } else { 5 }).collect();
        let mut view =
            VoterView { now_ms: 0, voters, leader: hosts[0], caught_up: hosts.into_iter().collect() };
        for _ in 0..4 {
            let next = desired_voters(&pool.state, &view);
            assert!(view.voters.difference(&next).count() <= 1 && next.contains(&view.leader));
            view.voters = next;
        }
        assert_eq!(desired_voters(&pool.state, &view), view.voters);
        let voters = Vec::from_iter(view.voters);
        assert_eq!(String::from_iter(voters.iter().map(|id| pool.state.host(*id).unwrap().zone())), expected);
        assert_eq!(warnings(&pool.state, &voters).len(), usize::from(zones == "aaab"), "{zones}");
    }
}

#[test]
fn replicas_move_once_all_hosts_have_a_zone_and_each_disk_takes_one_at_a_time() {
    let mut pool = Pool::new(3);
    let volume = ["data", "logs"].map(|name| pool.volume(name))[0];
    let far = pool.join(4);
    pool.serve(far, 1);
    label(&mut pool, "aaa");
    assert!(moves(&pool.state, 0).is_empty() && warnings(&pool.state, &[])[0].contains("has none"));
    label(&mut pool, "aaab");
    assert!(warnings(&pool.state, &[])[0].contains("all in-sync replicas of volume data, logs"));
    let expected =
        VolumeCommand::MoveReplica { volume, from: pool.hosts()[2].into(), to: MoveTarget::Disk(far.into()) };
    assert_eq!(moves(&pool.state, 0), std::slice::from_ref(&expected));
    pool.accept(expected.into());
    assert!(moves(&pool.state, 0).is_empty());
}

#[test]
fn three_replicas_in_two_zones_stay_and_are_reported() {
    let mut pool = pool_of("aabbw");
    pool.volume("data");
    assert!(moves(&pool.state, 0).is_empty());
    assert!(warnings(&pool.state, &pool.hosts())[0].contains("would stop the writes to volume data"));
}

#[test]
fn a_group_keeps_its_vms_in_different_zones() {
    let mut pool = pool_of("aaab");
    let vms = ["one", "two", "three"].map(|name| pool.stopped_vm(name, HaPolicy::Restart));
    pool.group("ldap", (GroupRule::ZoneAntiAffinity, GroupStrength::Must), &vms, &[]);
    let zones = [vms[0], vms[1]].map(|vm| {
        pool.start(vm, None);
        pool.state.host(pool.host_of(vm).unwrap()).unwrap().zone().to_owned()
    });
    assert_eq!(BTreeSet::from(zones).len(), 2);
    assert!(pool.state.host_for(pool.vm(vms[2])).is_err());
}

#[test]
fn the_loss_of_exactly_one_zone_sets_no_recovery_hold() {
    for (zones, is_held) in [("aaabw", false), ("aacbw", true), ("aaaaa", true)] {
        let pool = pool_of(zones);
        let mut table = LeaseTable::new(pool.state.settings.timing);
        table.observe(0, &pool.state);
        table.handle(0, LeaseEvent::BecameLeader);
        let mut commands = Vec::new();
        for now_ms in (0..20_000).step_by(200) {
            for host in pool.hosts().into_iter().skip(3) {
                table.handle(
                    now_ms,
                    LeaseEvent::Renewal { host, state: Some(HostState::Up), quorum_age_ms: 0 },
                );
            }
            let members = pool.state.members().map(|host| (host.id, host.state)).collect();
            commands = table.handle(now_ms, LeaseEvent::Tick { members, recovery_on_hold: false });
        }
        assert_eq!(
            commands.contains(&LeaseCommand::Propose(Command::Pool(PoolCommand::SetRecoveryHold))),
            is_held,
            "{zones}"
        );
    }
}
