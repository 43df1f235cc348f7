//! Simulation tests of VMs in a whole pool: a guest reads back its writes on whichever host it runs.

use sim::{Step, Victim, World};
use std::collections::BTreeSet;
use types::HostId;

fn play(steps: &[Step]) -> World {
    let mut world = World::new(7).expect("a pool");
    for step in steps {
        world.take(*step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
    }
    world
}

const WRITE: Step = Step::Write { volume: 0, first: 3, count: 2, zero: false };

const BEGINNING: [Step; 3] = [Step::Create { replicas: 3 }, Step::StartVm { volume: 0 }, WRITE];

#[test]
fn a_vm_moves_while_it_writes() {
    let mut world = play(&BEGINNING);
    let before = world.hosts_of_vms();
    for step in [Step::MigrateVm { vm: 0 }, Step::Wait { long: false }, Step::Check { volume: 0 }, WRITE] {
        world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
    }
    let after = world.hosts_of_vms();
    assert!(before.len() == 1 && after.len() == 1 && before != after, "{before:?}, then {after:?}");
    world.finish().expect("everything is there");
}

const WAIT: Step = Step::Wait { long: false };

#[test]
fn a_vm_whose_move_breaks_goes_on_and_moves_at_the_next_try() {
    for messages in [0, 4, 8] {
        let mut world = play(&BEGINNING);
        let before = world.hosts_of_vms();
        let broken = Step::BreakMigration { vm: 0, messages, victim: Victim::Link };
        // Wait longer than it takes to detect a lost connection.
        for step in [broken, WAIT, WAIT, WAIT, WRITE, Step::Check { volume: 0 }] {
            world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        }
        assert_eq!(world.hosts_of_vms(), before, "after {messages} messages");
        for step in [Step::MigrateVm { vm: 0 }, WAIT, WAIT] {
            world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        }
        let after = world.hosts_of_vms();
        assert!(after.len() == 1 && after != before, "{before:?}, then {after:?}");
    }
}

#[test]
fn a_vm_whose_target_dies_before_it_runs_there_goes_on_where_it_was() {
    let mut world = play(&BEGINNING);
    let before = world.hosts_of_vms();
    let broken = Step::BreakMigration { vm: 0, messages: 0, victim: Victim::Arrival };
    for step in [broken, WAIT, WAIT, Step::Check { volume: 0 }, WRITE] {
        world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
    }
    assert_eq!((world.hosts_of_vms(), world.vms_taken_back()), (before, 1));
    world.finish().expect("everything is there");
}

/// Runs a post-copy migration with an optional fault, waits, and checks that the VM keeps working.
fn play_post_copy(trouble: Option<(u64, Victim)>) -> World {
    let mut world = play(&BEGINNING);
    let steps = [Step::PostCopy { vm: 0, trouble }].into_iter().chain([WAIT; 12]);
    for step in steps.chain([Step::Check { volume: 0 }, WRITE]) {
        world.take(step).unwrap_or_else(|error| panic!("{trouble:?}: {step:?}: {error}"));
    }
    assert_eq!(world.hosts_of_vms().len(), 1, "{trouble:?}");
    world
}

#[test]
fn a_vm_runs_before_all_of_its_memory_has_come() {
    let before = play(&BEGINNING).hosts_of_vms();
    let mut world = play_post_copy(None);
    assert_ne!(world.hosts_of_vms(), before);
    assert_eq!((world.vms_completed(), world.boots()), (1, 1));
    world.finish().expect("everything is there");
}

#[test]
fn a_vm_waits_for_its_pages_when_the_connection_breaks() {
    let mut completed = 0;
    for messages in [0, 8, 14, 17, 20] {
        let world = play_post_copy(Some((messages, Victim::Link)));
        assert_eq!(world.boots(), 1, "after {messages} messages");
        completed += world.vms_completed();
    }
    assert!(completed > 0, "no connection broke after the VM had gone over");
}

/// Neither the source nor the target has the guest's complete memory.
#[test]
fn a_vm_boots_anew_when_the_host_dies_that_still_has_some_of_its_memory() {
    let mut world = play_post_copy(Some((0, Victim::Pages)));
    assert_eq!((world.vms_completed(), world.boots()), (0, 2));
    world.finish().expect("everything is there");
}

/// If the source dies during post-copy, the VM's remaining memory is lost. The pool must then reboot the VM without
/// waiting for the migration phase to time out.
#[test]
fn a_vm_is_back_in_seconds_when_its_source_dies_before_the_pool_knows_that_it_came() {
    let mut world = play(&BEGINNING);
    let broken = Step::PostCopy { vm: 0, trouble: Some((0, Victim::Departure)) };
    // Wait long enough for the migration, the host's restart and the VM's boot, but for less than the migration's
    // one-minute phase timeout.
    for step in [broken].into_iter().chain([WAIT; 8]) {
        world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
    }
    assert_eq!((world.hosts_of_vms().len(), world.vms_completed(), world.boots()), (1, 0, 2));
    world.finish().expect("everything is there");
}

/// Tests that a VM runs on only one host when its migration's link, source or target fails after any number of
/// messages.
#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_vm_runs_at_one_place_whatever_breaks_while_it_moves() {
    for victim in [Victim::Link, Victim::Source, Victim::Target] {
        for messages in 0..40 {
            let post_copy = Step::PostCopy { vm: 0, trouble: Some((messages, victim)) };
            for broken in [Step::BreakMigration { vm: 0, messages, victim }, post_copy] {
                let mut world = play(&BEGINNING);
                for step in [broken, WAIT, WRITE, WAIT, WRITE] {
                    world.take(step).unwrap_or_else(|error| panic!("{broken:?}: {step:?}: {error}"));
                }
                world.finish().unwrap_or_else(|error| panic!("{broken:?}: {error}"));
            }
        }
    }
}

#[test]
fn a_vm_runs_elsewhere_when_its_host_is_lost_and_nowhere_twice() {
    let mut world = play(&BEGINNING);
    let mut seen: BTreeSet<HostId> = world.hosts_of_vms().into_iter().collect();
    for host in 0..4 {
        // Keep the host stopped until its lease has expired and it is declared down.
        let away = [Step::Stop { host, steps: 99 }].into_iter().chain([Step::Wait { long: false }; 7]);
        for step in away.chain([Step::Check { volume: 0 }, WRITE]) {
            world.take(step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        }
        seen.extend(world.hosts_of_vms());
        world.take(Step::Start { host: 0 }).expect("it is back");
    }
    assert!(seen.len() > 1, "it ran at {seen:?}");
    world.finish().expect("everything is there");
}

#[test]
fn vms_of_a_group_start_one_after_the_other_also_when_the_power_is_back() {
    let two = [Step::Create { replicas: 3 }, Step::Create { replicas: 3 }];
    let wait = Step::Wait { long: false };
    let start = [Step::StartVm { volume: 1 }, Step::StartVm { volume: 3 }, wait, Step::StartInOrder];
    let mut world = play(&[&two[..], &start].concat());
    assert_eq!(world.hosts_of_vms().len(), 2, "those that run go on");
    let mut after = |steps: &[Step]| {
        for step in steps {
            world.take(*step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        }
        world.hosts_of_vms().len()
    };
    assert_eq!(after(&[Step::StopInOrder]), 0);
    assert_eq!(after(&[Step::StartInOrder, wait]), 1, "the second one waits");
    assert_eq!(after(&[wait; 4]), 2);
    after(&[Step::PowerCutAll { away: 0 }]);
    world.finish().expect("everything is there");
}

#[test]
fn all_disks_of_a_vm_go_back_to_a_snapshot() {
    let volumes = [1, 3];
    let write = volumes.map(|volume| Step::Write { volume, first: 3, count: 2, zero: false });
    let create = [Step::Create { replicas: 3 }, Step::Create { replicas: 3 }];
    let start = [Step::StartPair { volume: 1, other: 3 }];
    let (keep, revert) = ([Step::SnapshotVm { vm: 0 }], [Step::RevertVm { vm: 0, snapshot: 0 }]);
    let mut world = play(&[&create[..], &start, &write, &keep, &write, &revert].concat());
    assert_eq!(world.vms_reverted(), 1);
    for volume in volumes {
        world.take(Step::Check { volume }).expect("it holds what the snapshot holds");
    }
    world.finish().expect("everything is there");
}

#[test]
fn a_link_failure_at_any_message_of_a_handover_reboots_no_guest() {
    let mut handed_over = 0;
    for messages in 10..40 {
        let mut world = play(&BEGINNING);
        let broken = Step::BreakMigration { vm: 0, messages, victim: Victim::Link };
        for step in [broken, WAIT, WAIT, WAIT, WRITE, Step::Check { volume: 0 }] {
            world.take(step).unwrap_or_else(|error| panic!("{broken:?}: {step:?}: {error}"));
        }
        assert_eq!((world.hosts_of_vms().len(), world.boots()), (1, 1), "{broken:?}");
        handed_over += world.vms_handed_over();
    }
    assert!((3..30).contains(&handed_over), "the failures did not surround the release: {handed_over}");
}
