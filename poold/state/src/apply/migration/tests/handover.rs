//! Tests of armed migrations.

use crate::{
    Command,
    alerts::{AlertView, conditions},
    command::{HostCommand, MigrationCommand, RestartCause, VmCommand},
    fixture::{Pool, endpoint},
    state::{AbortProof, HaPolicy, Impairment, MigrationOptions, StopMode, VolumeHandover},
};
use types::{CertificateFingerprint, HostId, MigrationId, VmId};

/// Returns a pool whose VM is migrating from the first host to the second.
fn armed(ha: HaPolicy) -> (Pool, VmId, MigrationId, Vec<HostId>) {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], ha);
    pool.accept(Command::Migration(MigrationCommand::StartMigration {
        vm,
        target: Some(hosts[1]),
        options: MigrationOptions::default(),
    }));
    let migration = pool.vm(vm).intent.unwrap().migration;
    pool.accept(Command::Migration(MigrationCommand::MigrationArm {
        migration,
        fingerprint: CertificateFingerprint([1; 32]),
    }));
    pool.accept(Command::Migration(MigrationCommand::MigrationPrepared { migration, endpoint: endpoint() }));
    (pool, vm, migration, hosts)
}

fn handed_over(migration: MigrationId, volumes: VolumeHandover) -> Command {
    MigrationCommand::MigrationHandedOver { migration, volumes, last_sequences: Vec::new() }.into()
}

fn refused(migration: MigrationId) -> Command {
    MigrationCommand::MigrationWithdraw { migration, proof: AbortProof::Refused, reason: "gave up".into() }
        .into()
}

fn lost(host: HostId) -> Command {
    HostCommand::HostLost { host }.into()
}

#[test]
fn only_reopened_volumes_get_a_new_epoch() {
    for (volumes, rise) in [(VolumeHandover::Continued, 0), (VolumeHandover::Reopened, 1)] {
        let (mut pool, vm, migration, hosts) = armed(HaPolicy::Restart);
        let (epoch, disk) = (pool.epoch(vm), pool.disk(vm).epoch);
        pool.accept(handed_over(migration, volumes));
        assert_eq!((pool.host_of(vm), pool.epoch(vm)), (Some(hosts[1]), epoch.next()));
        assert_eq!((pool.disk(vm).owner.unwrap().host, pool.disk(vm).epoch.0), (hosts[1], disk.0 + rise));
        assert_eq!(pool.reject(handed_over(migration, VolumeHandover::Reopened)), "WRONG_PHASE");
    }
}

#[test]
fn a_cancellation_waits_for_a_host_and_yields_to_the_handover() {
    for is_too_late in [false, true] {
        let (mut pool, vm, migration, hosts) = armed(HaPolicy::Restart);
        pool.accept(Command::Migration(MigrationCommand::CancelMigration { migration }));
        assert!(
            pool.migration(migration).is_running() && !pool.state.allows_handover(pool.migration(migration))
        );
        pool.accept(if is_too_late {
            handed_over(migration, VolumeHandover::Continued)
        } else {
            refused(migration)
        });
        assert_eq!(pool.host_of(vm), Some(hosts[usize::from(is_too_late)]));
        assert_eq!(
            pool.migration(migration).outcome.as_str(),
            if is_too_late { "running" } else { "cancelled" }
        );
    }
}

#[test]
fn recovery_from_a_lost_source_waits_for_the_target() {
    let (mut pool, vm, migration, hosts) = armed(HaPolicy::Restart);
    pool.accept(lost(hosts[0]));
    let recover = Command::Vm(VmCommand::RecoverVm { vm, expect_epoch: pool.epoch(vm), host: hosts[2] });
    assert_eq!(pool.reject(recover.clone()), "VM_IS_MIGRATING");
    pool.accept(refused(migration));
    pool.accept(recover);
}

#[test]
fn a_stop_completes_when_both_hosts_are_lost() {
    let (mut pool, vm, _, hosts) = armed(HaPolicy::Restart);
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    pool.accept(lost(hosts[0]));
    assert_eq!(pool.host_of(vm), Some(hosts[0]));
    pool.accept(lost(hosts[1]));
    assert_eq!(pool.host_of(vm), None);
}

#[test]
fn a_boot_skips_the_epoch_of_a_lost_target() {
    let (mut pool, vm, migration, hosts) = armed(HaPolicy::Restart);
    pool.accept(lost(hosts[1]));
    pool.accept(Command::Vm(VmCommand::RestartVm {
        vm,
        expect_epoch: pool.epoch(vm),
        cause: RestartCause::ProcessDied,
    }));
    assert!(pool.epoch(vm) > pool.migration(migration).to_epoch());
}

#[test]
fn a_lost_target_proves_nothing_about_a_vm_without_a_lease() {
    let (mut pool, vm, migration, hosts) = armed(HaPolicy::None);
    pool.accept(lost(hosts[1]));
    assert!(pool.migration(migration).is_armed() && pool.state.may_run_without_lease(hosts[1]));
    assert_eq!(pool.reject(VmCommand::start(vm, None).into()), "MAY_STILL_RUN");
    let alerts = conditions(&pool.state, &AlertView::default());
    let alert = alerts.iter().find(|alert| alert.object == "vm web").expect("the VM has an alert");
    assert!(alert.message.contains("`poolctl host confirm-dead h2`"), "{alert:?}");
    pool.accept(Command::Host(HostCommand::ConfirmDead { host: hosts[1] }));
    assert!(!pool.migration(migration).is_running());
}

#[test]
fn a_host_without_its_storage_link_aborts_the_migration_of_a_writing_guest_and_restarts_it() {
    let (mut pool, vm, migration, hosts) = armed(HaPolicy::Restart);
    pool.accept(
        HostCommand::SetImpairment {
            host: hosts[0],
            impairment: Impairment::StorageCutOff,
            is_present: true,
        }
        .into(),
    );
    let escape =
        |pool: &Pool, is_writing| pool.state.escape_storage_cut(pool.vm(vm), is_writing, pool.now_ms);
    assert_eq!(escape(&pool, false), None);
    pool.accept(escape(&pool, true).unwrap());
    assert_eq!(escape(&pool, true), None, "the abort awaits its proof");
    pool.accept(refused(migration));
    pool.accept(escape(&pool, true).unwrap());
    assert!(pool.state.relocate_stranded(pool.vm(vm)).is_some());
}
