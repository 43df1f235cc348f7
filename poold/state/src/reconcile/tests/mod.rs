//! Tests of the reconciler: a host's actions for a given state and observed processes.

mod migrations;
mod placed;
mod services;
mod suspend;

use super::*;
use crate::{
    command::{Command, LastSequence},
    fixture::Pool,
    state::{CertificateFingerprint, HaPolicy},
};
use types::{
    GuestExit, MigrationId, ProcessKey, ProcessState, VmId,
    process::{SourcePhase, TargetPhase},
};

/// The observed state of a VM process that has exited and left only its directory behind.
const GONE: Option<ProcessState> = None;

/// Returns what the reconciler would observe of a VM process that started normally and is now in `state`.
fn process(pool: &Pool, vm: VmId, state: impl Into<Option<ProcessState>>) -> ObservedProcess {
    ObservedProcess {
        certificate: Some(CertificateFingerprint([3; 32])),
        volumes: Some(VolumesDigest::of(
            &pool.state,
            &pool.vm(vm).running_spec().volumes().collect::<Vec<_>>(),
        )),
        ..ObservedProcess::new(key(pool, vm), state.into())
    }
}

fn key(pool: &Pool, vm: VmId) -> ProcessKey {
    ProcessKey::vm(vm, pool.epoch(vm))
}

fn actions(pool: &Pool, me: HostId, observed: &[ObservedProcess]) -> Vec<HostAction> {
    let first = reconcile(&pool.state, me, pool.now_ms, observed);
    assert_eq!(first, reconcile(&pool.state, me, pool.now_ms, observed), "equal inputs give equal actions");
    first
}

/// Runs the reconciler and returns its single action, which must be a report.
fn report(pool: &Pool, me: HostId, observed: &[ObservedProcess]) -> Command {
    match &actions(pool, me, observed)[..] {
        [HostAction::Report(command)] => command.clone(),
        other => panic!("one report was expected, not {other:?}"),
    }
}

/// Creates a pool of three hosts with a VM running on the first.
fn with_vm(ha: HaPolicy) -> (Pool, HostId, VmId) {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, ha);
    (pool, host, vm)
}
