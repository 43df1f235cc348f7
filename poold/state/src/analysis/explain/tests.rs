//! Tests of VM explanations.

use super::{explain, problem};
use crate::{
    Command,
    command::{ClusterCommand, HostCommand, PoolCommand, RemoveMode, RestartCause, VmCommand},
    fixture::Pool,
    limits::RESTART_STABLE_MS,
    state::{GroupRule, GroupStrength, HaPolicy, StartCause},
};
use types::{ByteCount, CpuFeatures, CpuProfile, HostCpu, HostId, VmId, VolumeId};

#[test]
fn each_host_is_ranked_or_says_why_not() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let web = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    pool.group("licence", (GroupRule::NotOnHosts, GroupStrength::Must), &[web], &hosts[1..2]);
    let explanation = explain(&pool.state, pool.vm(web));
    let seen: Vec<_> = explanation.hosts.iter().map(|verdict| (verdict.host, verdict.rank)).collect();
    assert_eq!(seen, [(hosts[2], Some(1)), (hosts[0], None), (hosts[1], None)]);
    assert_eq!(explanation.hosts[1].reasons, ["the VM is on this host"]);
    assert!(explanation.hosts[2].reasons[0].contains("licence"), "{explanation:?}");
}

#[test]
fn a_vm_that_is_down_says_what_would_help() {
    let mut pool = Pool::new(2);
    let hosts = pool.hosts();
    let pet = pool.running_vm("pet", hosts[0], HaPolicy::None);
    let web = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[0] }));
    let text = |pool: &Pool, vm| explain(&pool.state, pool.vm(vm)).reasons.join("; ");
    assert!(text(&pool, pet).contains("confirm-dead h1"), "{}", text(&pool, pet));
    pool.accept(Command::Pool(PoolCommand::SetRecoveryHold));
    assert!(text(&pool, web).contains("ha resume"));
    pool.accept(Command::Pool(PoolCommand::HaResume));
    pool.accept(Command::Pool(PoolCommand::HaDisarm));
    assert!(text(&pool, web).contains("ha arm"));
    pool.accept(Command::Pool(PoolCommand::HaArm));
    pool.accept(Command::Host(HostCommand::CordonHost { host: hosts[1] }));
    assert!(text(&pool, web).contains("no other host"));
}

/// A test case: the reason that the explanation must give, and a setup function that prevents the VM from migrating off
/// host h1.
type Case = (&'static str, fn(&mut Pool, VmId, HostId));

fn cpu(tsc_khz: u32, machine_version: u32) -> HostCpu {
    let all =
        CpuFeatures::from_words(&[u32::MAX; types::cpu::CPU_WORDS], 48).expect("as many words as there are");
    let features = CpuProfile::Level3.resolve(&all, &all);
    HostCpu { features, tsc_khz, scales_tsc: false, machine_version }
}

#[test]
fn every_reason_against_a_host_is_told() {
    let cases: [Case; 9] = [
        ("is lost", |pool, _, other| {
            pool.accept(Command::Host(HostCommand::HostLost { host: other }));
        }),
        ("is cordoned", |pool, _, other| {
            pool.accept(Command::Host(HostCommand::CordonHost { host: other }));
        }),
        ("is draining", |pool, _, other| {
            pool.running_vm("there", other, HaPolicy::Restart);
            pool.accept(Command::Host(HostCommand::DrainHost { host: other }));
        }),
        ("of free memory", |pool, _, other| {
            for number in 0..4 {
                pool.running_vm(&format!("full{number}"), other, HaPolicy::Restart);
            }
        }),
        ("group apart", |pool, vm, other| {
            let there = pool.running_vm("there", other, HaPolicy::Restart);
            pool.group("apart", (GroupRule::AntiAffinity, GroupStrength::Must), &[vm, there], &[]);
        }),
        ("host h2 is in cluster fast", |pool, _, other| {
            let create =
                ClusterCommand::CreateCluster { name: "fast".into(), cpu_profile: CpuProfile::HostCommon };
            let crate::Outcome::Cluster(id) = pool.accept(create.into()) else { panic!("it is made") };
            pool.accept(Command::Host(HostCommand::SetHostCpu { host: other, cpu: cpu(2_000_000, 4) }));
            pool.accept(ClusterCommand::SetHostCluster { host: other, cluster: Some(id) }.into());
        }),
        ("lacks", |pool, _, other| {
            let mut less = cpu(2_000_000, 4);
            less.features = CpuProfile::Level2.resolve(&less.features, &less.features);
            pool.accept(Command::Host(HostCommand::SetHostCpu { host: other, cpu: less }));
        }),
        ("TSC", |pool, _, other| {
            pool.accept(Command::Host(HostCommand::SetHostCpu { host: other, cpu: cpu(3_000_000, 4) }));
        }),
        ("version 5", |pool, _, other| {
            pool.accept(Command::Host(HostCommand::SetHostCpu { host: other, cpu: cpu(2_000_000, 5) }));
        }),
    ];
    for (told, spoil) in cases {
        let mut pool = Pool::new(2);
        let hosts = pool.hosts();
        pool.accept(Command::Host(HostCommand::SetHostCpu { host: hosts[0], cpu: cpu(2_000_000, 4) }));
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        spoil(&mut pool, vm, hosts[1]);
        let explanation = explain(&pool.state, pool.vm(vm));
        let verdict = explanation.hosts.iter().find(|it| it.host == hosts[1]).expect("all hosts are judged");
        let reasons = verdict.reasons.join("; ");
        assert!(verdict.rank.is_none() && reasons.contains(told), "{told}: {reasons}");
    }
}

#[test]
fn where_a_vm_is_has_a_reason_whatever_brought_it_there() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let text = |pool: &Pool, vm| explain(&pool.state, pool.vm(vm)).reasons.join("; ");
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    assert!(text(&pool, vm).contains("it is stopped"));
    pool.start(vm, Some(hosts[0]));
    pool.runs(vm);
    assert!(text(&pool, vm).contains("was started on h1"));
    let again = Command::Vm(VmCommand::RestartVm {
        vm,
        expect_epoch: pool.epoch(vm),
        cause: RestartCause::GuestCrash,
    });
    pool.accept(again);
    assert!(
        text(&pool, vm).contains("the guest crashed; it was restarted on the same host, h1"),
        "{}",
        text(&pool, vm)
    );
    assert!(text(&pool, vm).contains("consecutive failures after start: 1"));
    pool.runs(vm);
    let (migration, _) = pool.start_migration(vm, Some(hosts[1]));
    pool.finish(migration);
    assert!(text(&pool, vm).contains("it was migrated to h2"));
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    pool.plan();
    assert_eq!(pool.vm(vm).start_cause, StartCause::Recovery);
    assert!(text(&pool, vm).contains("when its host went down"), "{}", text(&pool, vm));
    // Check the explanation for a VM that is too large for every remaining host.
    let create = pool.create_vm_with("large", |spec| spec.memory = ByteCount(7 << 30));
    let crate::Outcome::Vm(large) = pool.accept(create) else { panic!("it is created") };
    pool.start(large, Some(hosts[2]));
    pool.runs(large);
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[2] }));
    assert!(text(&pool, large).contains("no other host can run it"), "{}", text(&pool, large));
    pool.accept(Command::Host(HostCommand::RemoveHost { host: hosts[2], mode: RemoveMode::ConfirmDead }));
    assert!(!text(&pool, large).is_empty());
}

#[test]
fn a_guest_that_waits_for_space_is_paused_and_says_what_helps() {
    let mut pool = Pool::new(1);
    let vm = pool.running_vm("web", pool.hosts()[0], HaPolicy::Restart);
    let (epoch, disk) = (pool.epoch(vm), pool.disk(vm).clone());
    let short = |volumes| Command::Vm(VmCommand::VmShortOfSpace { vm, epoch, volumes });
    pool.accept(short(vec![disk.id, VolumeId(999)]));
    assert_eq!(pool.vm_state(vm), "paused");
    let told = problem(&pool.state, pool.vm(vm), pool.now_ms).expect("it has one");
    assert!(told.contains(&disk.name) && told.contains("no free space"), "{told}");
    assert!(explain(&pool.state, pool.vm(vm)).reasons.contains(&told));
    pool.accept(short(Vec::new()));
    assert_eq!(pool.vm_state(vm), "running");
    assert_eq!(problem(&pool.state, pool.vm(vm), pool.now_ms), None);
    // An out-of-space report from the VM's previous process must not carry over to the restarted one.
    pool.accept(short(vec![disk.id]));
    pool.accept(Command::Vm(VmCommand::RestartVm {
        vm,
        expect_epoch: epoch,
        cause: RestartCause::Requested,
    }));
    assert_eq!(pool.vm_state(vm), "starting");
    pool.reject(short(vec![disk.id]));
}

#[test]
fn a_guest_that_reboots_over_and_over_has_a_problem_though_it_runs() {
    let mut pool = Pool::new(1);
    let vm = pool.running_vm("web", pool.hosts()[0], HaPolicy::Restart);
    let reboot = |pool: &mut Pool| {
        let expect_epoch = pool.epoch(vm);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause: RestartCause::GuestReboot }));
        pool.runs(vm);
        problem(&pool.state, pool.vm(vm), pool.now_ms)
    };
    assert_eq!([reboot(&mut pool), reboot(&mut pool)], [None, None], "as after an update");
    let told = reboot(&mut pool).expect("it is in a loop");
    assert!(told.contains("3 times") && told.contains("console log web --previous"), "{told}");
    pool.now_ms += RESTART_STABLE_MS;
    assert_eq!(problem(&pool.state, pool.vm(vm), pool.now_ms), None, "it has stayed up");
    assert_eq!(reboot(&mut pool), None);
}

#[test]
fn a_vm_of_a_dead_host_says_that_it_must_be_started() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[2];
    let logs = pool.running_vm("logs", host, HaPolicy::None);
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    pool.accept(Command::Host(HostCommand::ConfirmDead { host }));
    let reasons = explain(&pool.state, pool.vm(logs)).reasons;
    assert!(reasons.last().unwrap().ends_with("run `poolctl vm start logs`"), "{reasons:?}");
}

#[test]
fn a_recovered_vm_is_flagged_for_a_while_but_has_no_problem() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[2];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    assert_eq!(super::recent_recovery(pool.vm(vm), pool.now_ms), None);
    pool.accept(HostCommand::HostLost { host }.into());
    pool.plan();
    pool.runs(vm);
    assert!(super::recent_recovery(pool.vm(vm), pool.now_ms).is_some());
    assert_eq!(problem(&pool.state, pool.vm(vm), pool.now_ms), None);
    assert_eq!(super::recent_recovery(pool.vm(vm), pool.now_ms + super::RECOVERY_SHOWN_MS), None);
}
