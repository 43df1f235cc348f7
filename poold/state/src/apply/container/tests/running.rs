//! Tests of the status, the memory and the guest files of running containers.

use super::*;
use crate::{
    alerts::{AlertView, conditions},
    command::HostCommand,
    limits::CONTAINER_KEEP_MS,
    reconcile::{HostAction, ObservedProcess, reconcile},
    spec::Setting,
    state::{AlertKind, ContainerHealth, ContainerPhase, HaPolicy},
};
use types::{ProcessKey, ProcessState, container::RestartPolicy};

const RUNS: Option<ProcessState> = Some(ProcessState::Running);

/// Applies the reports of a host that observes `status`.
fn observe(pool: &mut Pool, vm: VmId, state: Option<ProcessState>, status: &ContainerStatus) {
    let process = ObservedProcess::new(ProcessKey::vm(vm, pool.epoch(vm)), state);
    let observed = [ObservedProcess { container: Some(status.clone()), ..process }];
    for action in reconcile(&pool.state, pool.host_of(vm).unwrap(), pool.now_ms, &observed) {
        if let HostAction::Report(report) = action
            && matches!(report, Command::Vm(_) | Command::Container(_))
        {
            pool.accept(report);
        }
    }
}

fn running() -> ContainerStatus {
    ContainerStatus { phase: ContainerPhase::Running, ..ContainerStatus::default() }
}

#[test]
fn an_agent_cannot_flood_the_log_and_its_last_exit_code_still_arrives() {
    let (mut pool, vm) = with_container();
    pool.accept(pool.set_vm(vm, |spec| settings(spec).restart = RestartPolicy::No));
    pool.reboots(vm);
    let revision = pool.state.revision;
    for restarts in 0..600 {
        pool.now_ms += 100;
        observe(&mut pool, vm, RUNS, &ContainerStatus { restarts, ..running() });
    }
    assert_eq!(pool.state.revision - revision, 18, "a burst, and six in a minute");
    let exited = ContainerStatus { phase: ContainerPhase::Exited, exit_code: Some(3), ..running() };
    observe(&mut pool, vm, None, &exited);
    observe(&mut pool, vm, None, &exited);
    assert_eq!((pool.vm_state(vm), &pool.vm(vm).container.status), ("stopped", &exited));
    pool.start(vm, None);
    assert_eq!(pool.vm(vm).container.status, ContainerStatus::default());
}

#[test]
fn a_container_that_cannot_start_after_a_recovery_has_failed() {
    let (mut pool, vm) = with_container();
    pool.accept(HostCommand::HostLost { host: pool.host_of(vm).unwrap() }.into());
    pool.plan();
    let (phase, problem) = (ContainerPhase::Exited, "can't mount /data".into());
    observe(&mut pool, vm, None, &ContainerStatus { phase, exit_code: Some(125), problem, ..running() });
    pool.powers_off(vm);
    assert_eq!(pool.vm_state(vm), "failed");
}

#[test]
fn an_unhealthy_or_crashing_container_counts_as_down() {
    let (mut pool, vm) = with_container();
    let killed = ContainerStatus { restarts: 2, exit_code: Some(137), out_of_memory: true, ..running() };
    let unhealthy = ContainerStatus { health: Some(ContainerHealth::Unhealthy), ..running() };
    for (status, cause) in
        [(&running(), None), (&unhealthy, Some("unhealthy")), (&killed, Some("--memory")), (&killed, None)]
    {
        pool.now_ms += 60_000;
        observe(&mut pool, vm, RUNS, status);
        let alerts = conditions(&pool.state, &AlertView { now_ms: pool.now_ms, ..AlertView::default() });
        let down = alerts.iter().find(|it| it.kind == AlertKind::VmDown);
        assert_eq!(down.is_some(), cause.is_some(), "{status:?}");
        if let Some((alert, cause)) = down.zip(cause) {
            assert!(
                alert.message.contains(cause)
                    && pool.state.events.iter().any(|it| it.message.contains(cause))
            );
        }
    }
}

#[test]
fn only_containers_leave_a_host_that_is_low_on_memory_and_they_do_not_bounce() {
    let (mut pool, vm) = with_container();
    let first = pool.host_of(vm).unwrap();
    assert_eq!(pool.state.reserved_memory()[&first], ByteCount(128 << 20));
    let plain = pool.running_vm("plain", first, HaPolicy::Restart);
    for migrations in [1, 0] {
        let host = pool.host_of(vm).unwrap();
        pool.accept(ContainerCommand::SetLowMemory { host, is_low: true }.into());
        assert_eq!(pool.run_migrations(), migrations);
        pool.now_ms += 60_000;
    }
    pool.now_ms += 600_000;
    pool.run_migrations();
    assert!(!pool.state.low_memory_hosts.contains(&pool.host_of(vm).unwrap()));
    assert_eq!(pool.host_of(plain), Some(first));
}

#[test]
fn a_newer_guest_is_pending_until_the_next_boot_and_then_the_old_one_goes() {
    let (mut pool, vm) = with_container();
    let (old, new) = (pool.state.guest.unwrap(), pool.install_guest(2));
    assert_eq!(pool.reject(ContainerCommand::SetGuest { package: old }.into()), "NOT_DUE");
    assert_eq!(pool.vm(vm).pending().collect::<Vec<_>>(), [Setting::GuestKernel]);
    pool.collect_after(CONTAINER_KEEP_MS);
    assert_eq!(pool.state.images.len(), 7);
    pool.reboots(vm);
    pool.collect_after(0);
    assert_eq!((pool.vm(vm).running_spec().guest(), pool.state.images.len()), (Some(new.images), 4));
}
