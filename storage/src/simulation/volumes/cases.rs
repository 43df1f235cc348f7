//! Regression tests for bugs that the multi-volume simulation has found.

use super::lab::Lab;
use super::steps::Step;
use super::{BLOCKS, HOSTS};
use crate::safety::Rule;
use crate::simulation::disk::SimDisk;
use crate::types::IsrMember;
use std::time::Duration;
use types::StoreId;

/// Runs `steps`, checking all replicas after each one and at the end.
fn check(steps: impl IntoIterator<Item = Step>) {
    let mut lab = Lab::new(0);
    for step in steps {
        lab.do_step(step).unwrap();
        lab.check_hosts().unwrap();
    }
    lab.finish().unwrap();
}

/// Creates and writes a volume with two in-sync members, and returns their stores.
fn written_by_two(lab: &mut Lab) -> [StoreId; 2] {
    let members = [StoreId(1), StoreId(2)];
    lab.stop(StoreId(HOSTS));
    let isr = members.map(|store| IsrMember { store, incarnation: lab.incarnation_of(store) });
    lab.create(isr.to_vec(), vec![0; BLOCKS as usize]).unwrap();
    lab.do_step(Step::Write { volume: 0, first: 3, count: 2, zero: false }).unwrap();
    members
}

/// Checks that after all hosts lose power, a host that returns first with an empty disk doesn't displace the replica
/// with all the data, whose host returns later. Replica servers of release 0.1 rely on the pool to detect the empty
/// disk.
#[test]
fn a_store_that_was_made_anew_does_not_take_the_place_of_one_that_comes_late() {
    let end = |is_first_release: bool| {
        let mut lab = Lab::new(0);
        lab.is_first_release = is_first_release;
        let [late, replaced] = written_by_two(&mut lab);
        lab.cut_all_power(late, Some(replaced))?;
        lab.wait(Duration::from_secs(9));
        lab.check_hosts()?;
        let members = lab.volumes.values().next().unwrap().pool.isr.len();
        if members > 1 { Ok(()) } else { Err(format!("{members} members")) }
    };
    end(true).unwrap();
    end(false).unwrap();
    let without = Rule::MemberKeepsItsLog.taken_out(|| end(true)).unwrap_err();
    assert!(without.contains("holds 0 in block 3"), "{without}");
    // Unlike that of release 0.1, the current replica server detects the empty store itself, even with
    // `MemberKeepsItsLog` disabled.
    Rule::MemberKeepsItsLog.taken_out(|| end(false)).unwrap();
}

/// Tests a store that has the identity of an in-sync member but no data, e.g. because its disk is not mounted. The
/// volume must not be activated from that store alone.
#[test]
fn a_store_that_has_nothing_of_its_volume_is_no_empty_one() {
    let end = || {
        let mut lab = Lab::new(0);
        let [other, emptied] = written_by_two(&mut lab);
        lab.conns.clear();
        [other, emptied].into_iter().for_each(|store| lab.stop(store));
        lab.stores.get_mut(&emptied).unwrap().disk = SimDisk::default();
        lab.start(emptied);
        // Try twice to activate the volume while only the emptied store is up; both attempts must fail.
        let alone = [(); 2].map(|()| lab.do_step(Step::NewOwner { volume: 0 }).err().unwrap_or_default());
        lab.start(other);
        lab.do_step(Step::NewOwner { volume: 0 })?;
        lab.do_step(Step::Read { volume: 0 })?;
        lab.finish().map(|()| alone)
    };
    for refused in end().unwrap() {
        assert!(refused.contains("disk-2 has no data of the volume"), "{refused}");
    }
    let without = Rule::LostIsNotEmpty.taken_out(end).unwrap_err();
    assert!(without.contains("holds 0 in block 3"), "{without}");
}

/// A clone's replica must receive a write that it missed while its host was down, even though the blocks inherited from
/// the origin have higher version numbers than that write.
#[test]
fn a_replica_of_a_clone_that_was_away_gets_what_was_written_meanwhile() {
    let write = |volume| Step::Write { volume, first: 3, count: 2, zero: false };
    let (template, clone) = (0, 1);
    let mut steps = vec![Step::Create];
    steps.extend([write(template); 9]);
    steps.extend([
        Step::Snapshot { volume: template },
        Step::Clone { volume: template, snapshot: 0 },
        Step::Stop { store: 1 },
        Step::Wait,
        write(clone),
        Step::Start { store: 1 },
        Step::Wait,
    ]);
    check(steps);
}

/// Clones a closed template, one of whose replicas has undetected damage in its log.
#[test]
fn clones_of_a_template_are_whole_also_where_its_log_is_damaged() {
    for seed in 0..40 {
        let mut lab = Lab::new(seed);
        lab.do_step(Step::Create).unwrap();
        for first in (0..BLOCKS).cycle().take(70) {
            lab.do_step(Step::Write { volume: 0, first, count: 1, zero: false }).unwrap();
        }
        for step in [
            Step::Snapshot { volume: 0 },
            Step::Close { volume: 0 },
            Step::Rot { store: 1 },
            Step::Clone { volume: 0, snapshot: 0 },
        ] {
            lab.do_step(step).unwrap();
        }
        lab.check_hosts().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// Tests that a clone's new replica gets complete snapshots, even from a source replica whose live data an earlier
/// resync has rebuilt.
#[test]
fn a_new_replica_of_a_clone_gets_its_snapshots_whole() {
    let write = |volume, first| Step::Write { volume, first, count: 3, zero: false };
    let (template, clone) = (0, 1);
    let mut steps = vec![Step::Create];
    steps.extend((0..20).map(|first| write(template, first)));
    steps.extend([
        Step::Snapshot { volume: template },
        Step::Clone { volume: template, snapshot: 0 },
        Step::Snapshot { volume: clone },
        write(clone, 1),
        Step::Snapshot { volume: clone },
        Step::Stop { store: 1 },
        Step::Wait,
        Step::Revert { volume: clone, snapshot: 0 },
        Step::Forget { volume: clone, snapshot: 0 },
        Step::Start { store: 1 },
        Step::Wait,
        Step::Replace { store: 3 },
        Step::Wait,
    ]);
    check(steps);
}

/// Covers a clone whose origin volume was reverted before it was cloned. The revert's sequence number is higher than
/// that of any write to the clone.
#[test]
fn a_replica_of_a_clone_keeps_what_it_has_when_the_snapshot_below_is_deleted() {
    let write = |volume, first| Step::Write { volume, first, count: 3, zero: false };
    let (template, clone) = (0, 1);
    let away = |step| [Step::Stop { store: 2 }, Step::Wait, step, Step::Start { store: 2 }, Step::Wait];
    let mut steps = vec![Step::Create];
    steps.extend((0..20).map(|first| write(template, first)));
    steps.extend([
        Step::Snapshot { volume: template },
        Step::Revert { volume: template, snapshot: 0 },
        Step::Snapshot { volume: template },
        Step::Clone { volume: template, snapshot: 1 },
        // Replace the clone's owner, so that the new owner must learn the clone's lineage from a replica.
        Step::NewOwner { volume: clone },
    ]);
    steps.extend(away(write(clone, 1)));
    steps.extend([Step::Snapshot { volume: clone }, Step::Revert { volume: clone, snapshot: 0 }]);
    steps.extend(away(Step::Forget { volume: clone, snapshot: 0 }));
    check(steps);
}
