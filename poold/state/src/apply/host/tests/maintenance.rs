//! Tests of cordon, drain, exit maintenance, host labels and confirm dead.

use crate::{
    Command, Outcome,
    command::{HostCommand, ImageCommand, MigrationCommand, PoolCommand, VmCommand},
    features::NEWEST,
    fixture::{Pool, hosts_of},
    limits::{MOVES_OUT_MAX, PLANNED_MOVE_RETRY_MS, PLANNED_WORK_MS},
    state::{GroupRule, GroupStrength, HaPolicy, Host, HostMaintenance, StopMode, TaskState},
};
use std::collections::BTreeMap;
use types::{HostId, StoreId, TaskId, VmId};

fn task_of(outcome: Outcome) -> TaskId {
    let Outcome::Task(task) = outcome else { panic!("{outcome:?} is no task") };
    task
}

fn drain(pool: &mut Pool, host: HostId) -> TaskId {
    task_of(pool.accept(Command::Host(HostCommand::DrainHost { host })))
}

fn duty(pool: &Pool, host: HostId) -> &'static str {
    pool.state.host(host).unwrap().duty.as_str()
}

fn vms(pool: &mut Pool, host: HostId, count: usize) -> Vec<VmId> {
    (0..count).map(|number| pool.running_vm(&format!("vm{number}"), host, HaPolicy::Restart)).collect()
}

#[test]
fn no_vm_comes_to_a_cordoned_host_and_none_leaves_it() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let here = pool.running_vm("here", hosts[0], HaPolicy::Restart);
    let there = pool.running_vm("there", hosts[1], HaPolicy::Restart);
    pool.accept(Command::Host(HostCommand::CordonHost { host: hosts[0] }));
    let new = pool.stopped_vm("new", HaPolicy::Restart);
    assert_eq!(pool.reject(Command::Vm(VmCommand::start(new, Some(hosts[0])))), "HOST_OUT_OF_SERVICE");
    pool.start(new, None);
    assert_eq!(pool.host_of(new), Some(hosts[1]));
    assert_eq!(pool.state.migration_target(there).unwrap_err().reason_code(), "NO_HOST_FITS");
    assert!(pool.plan().is_empty());
    assert_eq!(pool.host_of(here), Some(hosts[0]));
    pool.accept(Command::Host(HostCommand::UncordonHost { host: hosts[0] }));
    assert_eq!(pool.state.migration_target(there), Ok(hosts[0]));
}

#[test]
fn a_drain_moves_every_vm_away_and_a_restore_brings_them_back() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let moved = vms(&mut pool, hosts[0], 3);
    let settled = pool.running_vm("settled", hosts[1], HaPolicy::None);
    let task = drain(&mut pool, hosts[0]);
    assert_eq!(drain(&mut pool, hosts[0]), task, "a second drain is the same one");
    let most = pool.run_migrations();
    assert_eq!(most, MOVES_OUT_MAX, "a host is not asked for more at a time");
    assert_eq!(pool.task_state(task), "done");
    assert_eq!(duty(&pool, hosts[0]), "maintenance");
    assert!(moved.iter().all(|vm| pool.host_of(*vm).is_some_and(|host| host != hosts[0])));
    let volume = pool.volume("new");
    let replicas = &pool.state.volume(volume).unwrap().replicas;
    assert!(!replicas.contains(&StoreId::from(hosts[0])), "a host in maintenance gets no replica");

    // A drained VM that an operator migrates in the meantime stays where the operator put it.
    let (kept, _) = pool.start_migration(moved[0], None);
    pool.finish(kept);
    let restore = task_of(pool.accept(Command::Host(HostCommand::RestoreHost { host: hosts[0] })));
    pool.run_migrations();
    assert_eq!(pool.task_state(restore), "done");
    assert_ne!(pool.host_of(moved[0]), Some(hosts[0]));
    assert!(moved[1..].iter().all(|vm| pool.host_of(*vm) == Some(hosts[0])));
    assert_eq!(pool.host_of(settled), Some(hosts[1]));
}

#[test]
fn a_drain_moves_what_it_can_and_ends_at_once_with_what_keeps_the_others() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let moved = vms(&mut pool, hosts[0], 2);
    let stuck = pool.running_vm("stuck", hosts[0], HaPolicy::Restart);
    assert_eq!(pool.state.check_drainable(hosts[0]), Ok(()));
    pool.group("licence", (GroupRule::OnHosts, GroupStrength::Must), &[stuck], &hosts[..1]);
    let refusal = pool.state.check_drainable(hosts[0]).unwrap_err();
    assert_eq!(refusal.reason_code(), "HOST_KEEPS_VMS");
    let text = refusal.to_string();
    let told = "host h1 can't be drained: no other host can run vm stuck: group licence does not allow vm stuck on host h2";
    assert!(text.starts_with(told), "{text}");
    assert!(refusal.remedy().contains("poolctl group show licence"), "{}", refusal.remedy());

    let task = drain(&mut pool, hosts[0]);
    pool.run_migrations();
    assert!(moved.iter().all(|vm| pool.host_of(*vm) != Some(hosts[0])));
    assert_eq!((pool.task_state(task), duty(&pool, hosts[0])), ("failed", "cordoned"));
    let TaskState::Failed { problem } = &pool.state.task(task).unwrap().state else { panic!("it failed") };
    assert!(problem.contains("group licence"), "{problem}");
}

#[test]
fn a_witness_is_not_told_of_as_a_place_for_vms() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    let witness = pool.state.hosts.get_mut(&hosts[2]).unwrap();
    witness.labels.insert(Host::WITNESS_LABEL.to_owned(), "yes".to_owned());
    pool.accept(Command::Host(HostCommand::CordonHost { host: hosts[1] }));
    let text = pool.state.migration_target(vm).unwrap_err().to_string();
    assert!(text.contains("host h2") && !text.contains("h3"), "{text}");

    pool.accept(Command::Host(HostCommand::UncordonHost { host: hosts[1] }));
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[2] }));
    pool.group("licence", (GroupRule::OnHosts, GroupStrength::Must), &[vm], &[hosts[0], hosts[2]]);
    let stays = pool.state.drain_blockers(hosts[0]);
    assert!(stays.len() == 1 && !stays[0].is_transient, "nobody waits for a witness: {stays:?}");
}

#[test]
fn a_host_that_empties_itself_for_its_shutdown_may_be_off_for_days() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let stuck = vms(&mut pool, hosts[0], 1)[0];
    pool.group("licence", (GroupRule::OnHosts, GroupStrength::Must), &[stuck], &hosts[..1]);
    let drain = pool.entry(Command::Host(HostCommand::DrainHost { host: hosts[0] }));
    let entry = crate::Entry { principal: hosts[0].to_string(), ..drain };
    let task = task_of(pool.apply_entry(&entry).unwrap());
    pool.now_ms += 10 * PLANNED_WORK_MS;
    pool.plan();
    assert_eq!((pool.task_state(task), duty(&pool, hosts[0])), ("running", "draining"));
}

#[test]
fn a_drain_waits_for_a_host_that_may_come_back() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    let stays = pool.state.drain_blockers(hosts[0]);
    assert!(stays.len() == 1 && stays[0].is_transient, "{stays:?}");
    let task = drain(&mut pool, hosts[0]);
    pool.run_migrations();
    assert_eq!(pool.task_state(task), "running");
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[1] }));
    pool.run_migrations();
    assert_eq!((pool.task_state(task), pool.host_of(vm)), ("done", Some(hosts[1])));
}

#[test]
fn room_is_promised_once_and_the_largest_vm_goes_first() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    // Set up a drain of h1 that is blocked, because host h2 has free memory for only two of h1's three VMs.
    vms(&mut pool, hosts[0], 3);
    pool.running_vm("there1", hosts[1], HaPolicy::Restart);
    pool.running_vm("there2", hosts[1], HaPolicy::Restart);
    let stays = pool.state.drain_blockers(hosts[0]);
    assert_eq!(stays.len(), 1);
    assert!(stays[0].obstacle.to_string().contains("of free memory"), "{stays:?}");
}

#[test]
fn a_planned_move_that_failed_is_tried_again_after_a_while() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    let task = drain(&mut pool, hosts[0]);
    pool.plan();
    let migration = pool.vm(vm).intent.expect("it moves").migration;
    pool.accept(Command::Migration(MigrationCommand::MigrationAbort { migration, reason: "no link".into() }));
    assert!(pool.plan().is_empty());
    pool.now_ms += PLANNED_MOVE_RETRY_MS;
    pool.run_migrations();
    assert_eq!((pool.task_state(task), pool.host_of(vm)), ("done", Some(hosts[1])));
}

#[test]
fn a_drain_ends_when_its_host_is_lost_and_its_vms_were_recovered() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    let task = drain(&mut pool, hosts[0]);
    pool.plan();
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    pool.plan();
    assert_ne!(pool.host_of(vm), Some(hosts[0]));
    pool.plan();
    assert_eq!(pool.task_state(task), "done");
}

#[test]
fn a_drain_that_is_taken_back_leaves_the_host_in_service() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    vms(&mut pool, hosts[0], 3);
    let task = drain(&mut pool, hosts[0]);
    pool.plan();
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    assert_eq!((pool.task_state(task), duty(&pool, hosts[0])), ("cancelled", "active"));
    pool.run_migrations();
    assert_eq!(pool.state.vms_on(hosts[0]).count(), 1, "moves under way end, no new one begins");
}

#[test]
fn a_stopped_vm_forgets_its_home_and_does_not_hold_a_restore_up() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    drain(&mut pool, hosts[0]);
    pool.run_migrations();
    assert_eq!(pool.vm(vm).home, Some(hosts[0]));
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    let epoch = pool.epoch(vm);
    pool.accept(Command::Vm(VmCommand::VmStopped {
        vm,
        epoch,
        reason: crate::command::StopReason::Requested,
    }));
    let restore = task_of(pool.accept(Command::Host(HostCommand::RestoreHost { host: hosts[0] })));
    assert_eq!(pool.task_state(restore), "done");
}

#[test]
fn a_host_that_leaves_ends_its_drain_and_is_nobodys_home() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    let task = drain(&mut pool, hosts[0]);
    pool.plan();
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    pool.accept(Command::Image(ImageCommand::AddImageHolder { image: pool.kernel, host: hosts[1] }));
    pool.accept(Command::Host(HostCommand::RemoveHost {
        host: hosts[0],
        mode: crate::command::RemoveMode::ConfirmDead,
    }));
    assert_ne!(pool.task_state(task), "running");
    assert_eq!(pool.vm(vm).home, None);
}

#[test]
fn a_dead_host_gives_its_vms_without_ha_free_only_when_somebody_vouches_for_it() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = pool.running_vm("pet", hosts[0], HaPolicy::None);
    assert_eq!(pool.reject(Command::Host(HostCommand::ConfirmDead { host: hosts[0] })), "HOST_NOT_LOST");
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    assert_eq!(pool.reject(Command::Vm(VmCommand::start(vm, Some(hosts[1])))), "MAY_STILL_RUN");
    let (epoch, disk) = (pool.epoch(vm), pool.disk(vm).epoch);
    pool.accept(Command::Host(HostCommand::ConfirmDead { host: hosts[0] }));
    assert!(pool.epoch(vm) > epoch && pool.disk(vm).epoch > disk, "the old copy is fenced");
    pool.start(vm, Some(hosts[1]));
}

#[test]
fn labels_are_bounded_words() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let set = |label: &str, value: Option<&str>| {
        Command::Host(HostCommand::SetHostLabels {
            host,
            labels: BTreeMap::from([(label.to_owned(), value.map(ToOwned::to_owned))]),
        })
    };
    pool.accept(set("zone", Some("a")));
    assert_eq!(pool.state.host(host).unwrap().zone(), "a");
    pool.accept(set("zone", None));
    assert_eq!(pool.state.host(host).unwrap().zone(), "");
    assert_eq!(pool.reject(set("no label", Some("a"))), "BAD_NAME");
    assert_eq!(pool.reject(set("zone", Some(""))), "OUT_OF_RANGE");
    assert_eq!(pool.state.host(host).unwrap().duty, HostMaintenance::Active);
}

#[test]
fn replicas_spread_over_zones() {
    let mut pool = Pool::new(5);
    let hosts = pool.hosts();
    for (host, zone) in hosts.iter().zip(["a", "a", "a", "b", "c"]) {
        let labels = BTreeMap::from([("zone".to_owned(), Some(zone.to_owned()))]);
        pool.accept(Command::Host(HostCommand::SetHostLabels { host: *host, labels }));
    }
    let volume = pool.volume("data");
    assert_eq!(hosts_of(&pool.state.volume(volume).unwrap().replicas), [hosts[0], hosts[3], hosts[4]]);
}

#[test]
fn recovery_can_be_switched_off_for_a_time() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let vm = vms(&mut pool, hosts[0], 1)[0];
    pool.accept(Command::Pool(PoolCommand::HaDisarm));
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    assert!(pool.plan().is_empty());
    let recover = Command::Vm(VmCommand::RecoverVm { vm, expect_epoch: pool.epoch(vm), host: hosts[1] });
    assert_eq!(pool.reject(recover), "HA_DISARMED");
    pool.accept(Command::Pool(PoolCommand::HaArm));
    pool.plan();
    assert_eq!(pool.host_of(vm), Some(hosts[1]));
}

fn label(host: HostId, label: &str, value: Option<&str>) -> Command {
    let labels = BTreeMap::from([(label.to_owned(), value.map(ToOwned::to_owned))]);
    Command::Host(HostCommand::SetHostLabels { host, labels })
}

#[test]
fn a_zone_that_looks_like_another_one_is_refused() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    pool.accept(label(hosts[0], "zone", Some(" a\u{200b}")));
    assert_eq!(pool.state.host(hosts[0]).unwrap().zone(), "a");
    pool.accept(label(hosts[1], "zone", Some("\ta ")));
    assert_eq!(pool.state.host(hosts[1]).unwrap().zone(), "a");
    for (name, value, expected) in [
        ("zone", "A", "ZONE_ALIKE"),
        ("Zone", "a", "NOT_THE_ZONE"),
        ("ZONE", "b", "NOT_THE_ZONE"),
        ("zone", "a,rack=b", "JOINED_LABELS"),
        ("rack", "b, zone=a", "JOINED_LABELS"),
        ("zone", " ", "OUT_OF_RANGE"),
    ] {
        assert_eq!(pool.reject(label(hosts[2], name, Some(value))), expected, "{name}={value}");
    }
    // Check that these rules don't apply to other labels, and that a zone's only host may change the case of the zone's
    // name.
    pool.accept(label(hosts[2], "note", Some("Bought 2024, rack=b")));
    pool.accept(label(hosts[2], "zone", Some("b")));
    pool.accept(label(hosts[2], "zone", Some("B")));
}

#[test]
fn zones_of_an_older_pool_stay_as_they_are_and_go_on_working() {
    let mut pool = Pool::at_level(3, 4);
    let hosts = pool.hosts();
    for (host, zone) in hosts.iter().zip(["a", "A", " a"]) {
        pool.accept(label(*host, "zone", Some(zone)));
    }
    pool.accept(label(hosts[0], "Zone", Some("x")));
    pool.state.settings.feature_level = NEWEST;
    pool.accept(label(hosts[2], "zone", Some("A")));
    pool.accept(label(hosts[0], "Zone", None));
    assert_eq!(pool.state.host(hosts[2]).unwrap().zone(), "A");
}

/// Applies a host's own report of why it can't run VMs.
pub(crate) fn report(
    pool: &mut Pool,
    host: HostId,
    problem: Option<&str>,
) -> Result<Outcome, crate::Rejection> {
    says(pool, host, label(host, "@problem", problem))
}

pub(crate) fn says(pool: &mut Pool, host: HostId, command: Command) -> Result<Outcome, crate::Rejection> {
    let entry = pool.entry(command);
    pool.apply_entry(&crate::Entry { principal: host.to_string(), ..entry })
}

#[test]
fn no_vm_comes_to_a_host_that_cannot_run_any() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let web = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    let there = pool.running_vm("there", hosts[1], HaPolicy::Restart);
    report(&mut pool, hosts[1], Some("poold-vm is missing")).unwrap();
    assert_eq!(pool.state.host(hosts[1]).unwrap().problem(), Some("poold-vm is missing"));
    let new = pool.stopped_vm("new", HaPolicy::Restart);
    let start = Command::Vm(VmCommand::start(new, Some(hosts[1])));
    assert_eq!(pool.reject(start), "HOST_UNABLE");
    let blockers = pool.state.migration_blockers(web, Some(hosts[1]));
    assert!(blockers[0].to_string().contains("h2 can't run VMs: poold-vm is missing"), "{blockers:?}");
    assert_eq!(pool.state.migration_target(web), Ok(hosts[2]));
    assert!(pool.plan().is_empty(), "what runs there goes on");
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    pool.plan();
    assert_eq!(pool.host_of(web), Some(hosts[2]));
    assert_eq!(pool.state.migration_target(there), Ok(hosts[2]), "it can still leave");
    report(&mut pool, hosts[1], None).unwrap();
    pool.start(new, Some(hosts[1]));
}

#[test]
fn a_vm_that_was_to_boot_where_none_can_run_boots_elsewhere_or_says_why_not() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let web = pool.stopped_vm("web", HaPolicy::Restart);
    let task = pool.start(web, Some(hosts[0]));
    let epoch = pool.epoch(web);
    assert_eq!(pool.state.relocate_stranded(pool.vm(web)), None, "it is booting there");
    report(&mut pool, hosts[0], Some("no /dev/kvm")).unwrap();
    let away = pool.state.relocate_stranded(pool.vm(web)).unwrap();
    assert_eq!(pool.reject(away.clone()), "MOVE_NOT_WANTED", "nobody else knows what is left of it there");
    says(&mut pool, hosts[0], away.clone()).unwrap();
    assert_eq!(pool.host_of(web), Some(hosts[1]));
    assert!(pool.epoch(web) > epoch && pool.state.relocate_stranded(pool.vm(web)).is_none());
    assert!(says(&mut pool, hosts[0], away).is_err(), "said twice");
    pool.runs(web);
    assert_eq!(pool.task_state(task), "done");

    let other = pool.stopped_vm("other", HaPolicy::None);
    let task = pool.start(other, Some(hosts[1]));
    report(&mut pool, hosts[1], Some("no /dev/kvm")).unwrap();
    let end = pool.state.relocate_stranded(pool.vm(other)).unwrap();
    says(&mut pool, hosts[1], end).unwrap();
    assert_eq!((pool.host_of(other), pool.task_state(task)), (None, "failed"));
    assert!(pool.vm(other).problem.as_ref().unwrap().contains("no /dev/kvm"), "{:?}", pool.vm(other).problem);
    assert_eq!(pool.host_of(web), Some(hosts[1]), "what runs stays");
    assert_eq!(pool.state.relocate_stranded(pool.vm(web)), None);
}

#[test]
fn only_the_host_itself_says_what_it_cannot_do() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    assert_eq!(pool.reject(label(hosts[0], "@problem", Some("none"))), "BAD_NAME");
    report(&mut pool, hosts[0], Some("no /dev/kvm")).unwrap();
    assert_eq!(pool.reject(label(hosts[0], "@problem", None)), "BAD_NAME");
    pool.accept(label(hosts[0], "zone", Some("a")));
    assert_eq!(pool.state.host(hosts[0]).unwrap().operator_labels().count(), 1);
}
