//! Tests of a host's actions for suspending and resuming a VM.

use super::{actions, key, process, report, with_vm};
use crate::{
    command::{Command, MemoryStep, VmCommand},
    fixture::Pool,
    reconcile::{HostAction, ObservedMemory, ObservedProcess, VolumesDigest},
    state::{HaPolicy, StoredDisk},
};
use types::{ProcessState, Sequence, VmId, VolumeId, process::MemoryPhase};

/// Returns what the reconciler would observe of a VM process that is saving or restoring its memory. `memory` gives the
/// volume that holds the memory, and the phase reached.
fn seen(pool: &Pool, vm: VmId, state: ProcessState, memory: (VolumeId, MemoryPhase)) -> ObservedProcess {
    let (volume, phase) = memory;
    let disks = pool.vm(vm).running_spec().volumes();
    let disks = disks.map(|volume| StoredDisk { volume, last: Sequence(41) }).collect();
    let memory = ObservedMemory { volume, phase, error: String::new(), disks };
    let open: Vec<VolumeId> = pool.vm(vm).open_volumes().collect();
    let volumes = Some(VolumesDigest::of(&pool.state, &open));
    ObservedProcess { stored: Some(memory), volumes, ..process(pool, vm, state) }
}

#[test]
fn a_vm_is_suspended_and_goes_on_step_by_step() {
    let (mut pool, host, vm) = with_vm(HaPolicy::Restart);
    pool.accept(VmCommand::SuspendVm { vm }.into());
    let memory = pool.vm(vm).memory_volume().expect("it gets one");
    let running = process(&pool, vm, ProcessState::Running);
    let save = HostAction::SaveMemory { process: key(&pool, vm) };
    assert!(actions(&pool, host, &[running]).contains(&save));
    let saving = seen(&pool, vm, ProcessState::Running, (memory, MemoryPhase::Saving));
    assert_eq!(actions(&pool, host, &[saving]), []);
    let saved = seen(&pool, vm, ProcessState::Paused, (memory, MemoryPhase::Saved));
    let commit = report(&pool, host, std::slice::from_ref(&saved));
    pool.accept(commit);
    assert_eq!(pool.vm_state(vm), "suspended");
    // Check that the process that saved the memory is destroyed rather than resumed, and that the host reports nothing
    // about it.
    assert!(matches!(actions(&pool, host, &[saved])[..], [HostAction::Destroy { .. }]));

    pool.accept(VmCommand::WakeVm { vm, host: Some(host), discard: false }.into());
    assert_eq!(actions(&pool, host, &[]), [HostAction::Start { process: key(&pool, vm) }]);
    let loading = seen(&pool, vm, ProcessState::Starting, (memory, MemoryPhase::Loading));
    assert_eq!(actions(&pool, host, &[loading]), []);
    let loaded = seen(&pool, vm, ProcessState::Paused, (memory, MemoryPhase::Loaded));
    let used = report(&pool, host, std::slice::from_ref(&loaded));
    pool.accept(used);
    assert_eq!(actions(&pool, host, &[loaded]), [HostAction::UseMemory { process: key(&pool, vm) }]);
    let filling = seen(&pool, vm, ProcessState::Running, (memory, MemoryPhase::Filling));
    let runs = report(&pool, host, std::slice::from_ref(&filling));
    pool.accept(runs);
    assert_eq!(actions(&pool, host, &[filling]), []);
    let complete = seen(&pool, vm, ProcessState::Running, (memory, MemoryPhase::Complete));
    let read = report(&pool, host, &[complete]);
    assert!(
        matches!(&read, Command::Vm(VmCommand::VmMemoryMoved(it)) if it.step == MemoryStep::Read),
        "{read:?}"
    );
    pool.accept(read);
    assert_eq!(pool.vm(vm).memory, None);
}

#[test]
fn a_guest_that_stands_still_for_a_suspend_that_was_given_up_goes_on() {
    let (mut pool, host, vm) = with_vm(HaPolicy::None);
    pool.accept(VmCommand::SuspendVm { vm }.into());
    let memory = pool.vm(vm).memory_volume().expect("it gets one");
    let task = pool.vm(vm).task.expect("it has a task");
    pool.accept(Command::Pool(crate::command::PoolCommand::CancelTask { task }));
    let saved = seen(&pool, vm, ProcessState::Paused, (memory, MemoryPhase::Saved));
    let end = HostAction::EndSave { process: key(&pool, vm) };
    assert_eq!(actions(&pool, host, std::slice::from_ref(&saved)), std::slice::from_ref(&end));
    // The host ends the cancelled suspend's memory save even if another suspend has already been requested.
    pool.accept(VmCommand::SuspendVm { vm }.into());
    assert!(actions(&pool, host, &[saved]).contains(&end));
}
