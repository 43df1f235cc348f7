//! Tests of simulated host failures.

use super::{combinations, loses_quorum, without_restart, worst_case};
use crate::{
    Command, Outcome,
    command::{HostCommand, ImageCommand, VolumeCommand},
    fixture::Pool,
    state::{GroupRule, GroupStrength, HaPolicy},
};
use types::{ByteCount, HostId};

/// Creates a pool in which every host has the kernel image.
fn pool(count: usize) -> Pool {
    let mut pool = Pool::new(count);
    for host in pool.hosts() {
        pool.accept(Command::Image(ImageCommand::AddImageHolder { image: pool.kernel, host }));
    }
    pool
}

#[test]
fn the_worst_case_names_the_vms_that_would_stay_down() {
    let mut pool = pool(3);
    let hosts = pool.hosts();
    // Start ten 2 GiB VMs on three 8 GiB hosts, which have capacity for twelve.
    for number in 0..10 {
        let host = hosts[number % 3];
        pool.running_vm(&format!("vm{number}"), host, HaPolicy::Restart);
    }
    let before = pool.state.clone();
    let one = worst_case(&pool.state, &[], 1);
    assert_eq!((one.restarts, one.unplaced.len()), (4, 2));
    assert_eq!(one.hosts, [hosts[0]], "the fullest one");
    let two = worst_case(&pool.state, &[], 2);
    assert_eq!((two.restarts, two.unplaced.len()), (7, 6));
    assert_eq!(worst_case(&pool.state, &[], 0).unplaced, []);
    assert_eq!(pool.state, before);
}

#[test]
fn vms_without_automatic_restart_are_named_and_need_no_capacity() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    pool.running_vm("pet", hosts[0], HaPolicy::None);
    pool.running_vm("web", hosts[1], HaPolicy::Restart);
    pool.stopped_vm("spare", HaPolicy::None);
    assert_eq!(worst_case(&pool.state, &[], 2).restarts, 1);
    assert_eq!(without_restart(&pool.state).map(|vm| vm.name.as_str()).collect::<Vec<_>>(), ["pet"]);
}

#[test]
fn the_quorum_is_lost_with_the_second_of_three_voters() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    assert!(!loses_quorum(&pool.state, &hosts, 1) && loses_quorum(&pool.state, &hosts, 2));
    pool.accept(HostCommand::HostLost { host: hosts[0] }.into());
    assert!(loses_quorum(&pool.state, &hosts, 1));
}

#[test]
fn rules_images_and_the_majority_count_as_room_does() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    // The VM can't fail over at first, because only the first host has its kernel image.
    let web = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let worst = worst_case(&pool.state, &[], 1);
    assert_eq!((worst.hosts.as_slice(), worst.unplaced.as_slice()), (&hosts[..1], &[web][..]));
    assert!(worst.reasons[0].contains("its image linux"), "{:?}", worst.reasons);
    for host in &hosts[1..] {
        pool.accept(Command::Image(ImageCommand::AddImageHolder { image: pool.kernel, host: *host }));
    }
    assert_eq!(worst_case(&pool.state, &hosts, 1).unplaced, []);
    let alone = worst_case(&pool.state, &hosts[..1], 1);
    assert!(alone.unplaced == [web] && alone.reasons[0].contains("would lose quorum"), "{alone:?}");
    pool.group("licence", (GroupRule::OnHosts, GroupStrength::Must), &[web], &hosts[..1]);
    let bound = worst_case(&pool.state, &hosts, 1);
    assert!(bound.unplaced == [web] && bound.reasons[0].contains("group licence"), "{bound:?}");
}

#[test]
fn all_sets_are_tried_unless_there_are_too_many() {
    let hosts: Vec<HostId> = (1..=5).map(HostId).collect();
    assert_eq!(combinations(&hosts, 2).map(|sets| sets.len()), Some(10));
    assert_eq!(combinations(&hosts, 5).map(|sets| sets.len()), Some(1));
    let many: Vec<HostId> = (1..=64).map(HostId).collect();
    assert_eq!(combinations(&many, 2), None);
}

#[test]
fn vms_on_the_other_hosts_count_if_they_would_pause() {
    let mut pool = pool(3);
    let hosts = pool.hosts();
    let web = pool.running_vm("web", hosts[1], HaPolicy::Restart);
    assert_eq!(worst_case(&pool.state, &hosts, 1).halted, []);
    let worst = worst_case(&pool.state, &hosts[..1], 1);
    assert_eq!((worst.hosts, worst.unplaced, worst.halted), (vec![hosts[0]], vec![], vec![web]));
}

#[test]
fn stopped_writes_are_worse_than_a_pause_without_a_quorum() {
    let mut pool = pool(3);
    let create =
        VolumeCommand::CreateVolume { name: "one".into(), size: ByteCount(1 << 30), replicas: Some(1) };
    let Outcome::Volume(disk) = pool.accept(create.into()) else { panic!("no volume") };
    let holder = pool.state.host_of_store(pool.state.volume(disk).unwrap().replicas[0]);
    let others: Vec<HostId> = pool.hosts().into_iter().filter(|host| *host != holder).collect();
    let create = pool.create_vm("web", vec![disk], HaPolicy::Restart);
    let Outcome::Vm(web) = pool.accept(create) else { panic!("no VM") };
    pool.start(web, Some(others[0]));
    pool.runs(web);
    // The fullest host is tried first, so give the sole voter more memory in use than the holder has.
    pool.running_vm("other", others[1], HaPolicy::None);

    let worst = worst_case(&pool.state, &others[1..], 1);
    assert_eq!((worst.hosts, worst.halted, worst.stalled), (vec![holder], vec![web], [disk].into()));
}
