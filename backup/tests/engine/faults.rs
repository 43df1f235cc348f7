//! The target fails or lies at each call in turn. Whatever was reported as done must restore, and work must go on.

use crate::client::Client;
use crate::memory::{Call, Fault, Memory};
use crate::prune::half_used;
use crate::source::Vm;
use std::sync::{Arc, OnceLock};

/// The further effect of a fault.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Then {
    Recover,
    /// Repeating the call does not help.
    Persist,
    /// All later calls fail, as if the process had died.
    Die,
}

const FAULTS: [(Call, Fault, Then); 16] = [
    (Call::Write, Fault::Fail, Then::Recover),
    (Call::Write, Fault::FailLate, Then::Die),
    (Call::Write, Fault::Drop, Then::Persist),
    (Call::Write, Fault::Truncate, Then::Persist),
    (Call::Write, Fault::Flip, Then::Persist),
    (Call::Write, Fault::Vanish, Then::Recover),
    (Call::Remove, Fault::Fail, Then::Die),
    (Call::Remove, Fault::Drop, Then::Recover),
    (Call::Read, Fault::Fail, Then::Recover),
    (Call::Read, Fault::IoError, Then::Persist),
    (Call::Read, Fault::Flip, Then::Persist),
    (Call::List, Fault::Fail, Then::Recover),
    (Call::List, Fault::Omit(""), Then::Recover),
    (Call::List, Fault::Omit("/snapshots/"), Then::Persist),
    (Call::List, Fault::Omit("/index/"), Then::Persist),
    (Call::List, Fault::Omit("/data/"), Then::Persist),
];

/// Runs `case` with a faulty and a healthy connection to a copy of the target, for each fault and each call.
fn sweep(start: &Memory, case: impl Fn(&mut Client, &mut Client)) {
    for (call, fault, then) in FAULTS {
        for position in 0.. {
            let (memory, victim) = (start.copy(), Arc::new(OnceLock::<String>::new()));
            let (hit, mut positions) = (victim.clone(), 0..);
            let mut faulty = memory.faulty(move |made, path| match hit.get() {
                None if made == call && path != "target.json" && positions.next() == Some(position) => {
                    eprintln!("{call:?} {position}: {fault:?} on {}", hit.get_or_init(|| path.into()));
                    Some(fault)
                }
                Some(_) if then == Then::Die => Some(Fault::Fail),
                Some(hit) if hit == path && fault == Fault::Vanish => (made == Call::Read).then_some(fault),
                Some(hit) if hit == path && then == Then::Persist => (made == call).then_some(fault),
                _ => None,
            });
            case(&mut faulty, &mut memory.client("ours"));
            if victim.get().is_none() {
                break;
            }
        }
    }
}

#[test]
fn first_backup() {
    let vm = Vm::small(&[1]);
    sweep(&Memory::create().0, |faulty, healthy| match faulty.try_save(&vm, vm.full()) {
        Ok(saved) => healthy.restore(saved.backup.id, &vm).unwrap(),
        Err(_) => {
            assert_eq!(healthy.list().unreadable, []);
            healthy.save(&vm, vm.full());
        }
    });
}

#[test]
fn incremental_backup() {
    let (memory, mut client) = Memory::create();
    let (old, new) = (Vm::small(&[1, 2]), Vm::small(&[1, 3]));
    let parent = client.save(&old, old.full());
    sweep(&memory, |faulty, healthy| {
        let done = faulty.try_save(&new, new.since(parent, &old)).map_or(parent, |saved| saved.backup.id);
        let listed: Vec<_> = healthy.list().backups.iter().map(|backup| backup.id).collect();
        assert!(listed.contains(&parent) && listed.contains(&done));
        for id in listed {
            healthy.restore(id, if id == parent { &old } else { &new }).unwrap();
        }
    });
}

#[test]
fn restore() {
    let (memory, mut client) = Memory::create();
    let vm = Vm::small(&[1]);
    let id = client.save(&vm, vm.full());
    // The client compares all data that it receives.
    sweep(&memory, |faulty, _| drop(faulty.restore(id, &vm)));
}

#[test]
fn forget() {
    let (memory, mut client) = Memory::create();
    let vm = Vm::small(&[1]);
    let [old, kept] = [(); 2].map(|()| client.save(&vm, vm.full()));
    sweep(&memory, |faulty, healthy| {
        faulty.forget(&[old]).or_else(|_| healthy.forget(&[old])).unwrap();
        healthy.restore(kept, &vm).unwrap();
    });
}

#[test]
fn prune() {
    let (memory, vm, kept) = half_used();
    let pruned_bytes = memory.copy().client("ours").prune_twice(&[kept]);
    sweep(&memory, |faulty, healthy| {
        faulty.prune(&[kept]).and_then(|_| faulty.prune(&[kept])).ok();
        healthy.restore(kept, &vm).unwrap();
        assert!(healthy.prune_twice(&[kept]) < pruned_bytes + 4096);
        assert_eq!(healthy.verify().unwrap().problem, "");
    });
}
