//! Tests of templates: creation from imports and VMs, immediate use, and deletion while in use.

use crate::{
    Command, Outcome,
    apply::vm::tests::clone::settle,
    command::{
        HostCommand, ImageCommand, PoolCommand, RemoveMode, TemplateCommand, TransferEnd, UpdateStep,
        Updates, VmCommand, VolumeCommand,
    },
    fixture::{GIB, Pool},
    limits::{
        TEMPLATE_COPY_RETRY_MS, TEMPLATE_UPDATE_CLAIM_MS, TEMPLATE_UPDATE_MS, TEMPLATE_UPDATE_RETRY_MS,
        TEMPLATE_VERSIONS_MAX,
    },
    state::{
        AfterProvisioning, DiskCloning, FIRST_HOST, GuestSeed, HaPolicy, NewTemplate, NewVm, Product,
        SeedText, TemplateSource, TransferKey, VmState,
    },
};
use std::collections::BTreeSet;
use types::{ByteCount, HostId, SnapshotId, TaskId, TemplateId, VmId, VolumeId};

fn new_template(pool: &Pool, name: &str) -> Box<NewTemplate> {
    Box::new(NewTemplate {
        name: name.into(),
        user: "debian".into(),
        spec: pool.spec(),
        source: None,
        automatic: false,
    })
}

fn task_of(pool: &mut Pool, command: TemplateCommand) -> TaskId {
    let Outcome::Task(task) = pool.accept(command.into()) else { panic!("it answers with its task") };
    task
}

pub(crate) fn from_vm(pool: &mut Pool, vm: VmId, name: &str) -> TaskId {
    let template = new_template(pool, name);
    task_of(pool, TemplateCommand::TemplateFromVm { vm, template })
}

/// Creates the template `golden` from a system in the catalogue.
fn fetched(pool: &mut Pool, checksum: &str) -> TemplateId {
    let source =
        TemplateSource { system: "debian-12".into(), entry: String::new(), checksum: checksum.into() };
    let task = import_with(pool, "golden", |template| template.source = Some(Box::new(source)));
    settle(pool);
    assert_eq!(pool.task_state(task), "done");
    pool.state.resolve_template("golden").expect("it was made").id
}

/// Creates the template `golden` from an imported volume.
pub(crate) fn golden(pool: &mut Pool) -> TemplateId {
    let task = import(pool, "golden");
    settle(pool);
    assert_eq!(pool.task_state(task), "done");
    pool.state.resolve_template("golden").expect("it was made").id
}

/// Imports a volume and starts creating a template from it.
fn import(pool: &mut Pool, name: &str) -> TaskId {
    import_with(pool, name, |_| {})
}

pub(crate) fn import_with(pool: &mut Pool, name: &str, change: impl FnOnce(&mut NewTemplate)) -> TaskId {
    let key = TransferKey(7);
    let import = VolumeCommand::ImportVolume {
        name: format!("import-{}", pool.state.revision),
        size: ByteCount(GIB),
        replicas: None,
        host: FIRST_HOST,
        key,
    };
    let Outcome::Volume(volume) = pool.accept(import.into()) else { panic!("a volume") };
    let mut template = new_template(pool, name);
    change(&mut template);
    task_of(pool, TemplateCommand::ImportTemplate { volume, key, template })
}

pub(crate) fn new_vm(pool: &Pool, name: &str) -> NewVm {
    NewVm {
        name: name.into(),
        new_mounts: Vec::new(),
        spec: pool.spec(),
        disk_size: None,
        then: AfterProvisioning::Start,
        empty_disks: Vec::new(),
        host: None,
    }
}

pub(crate) fn from_template(template: TemplateId, version: u32, vm: NewVm) -> Command {
    TemplateCommand::CreateFromTemplate { template, version, vm: Box::new(vm), texts: Vec::new() }.into()
}

pub(crate) fn create_from(pool: &mut Pool, template: TemplateId, name: &str) -> TaskId {
    let version = pool.state.template(template).unwrap().newest().number;
    let create = from_template(template, version, new_vm(pool, name));
    let Outcome::Task(task) = pool.accept(create) else { panic!("it answers with its task") };
    task
}

fn vm(pool: &Pool, name: &str) -> VmId {
    pool.state.resolve_vm(name).expect("it is there").id
}

/// Asserts that no provisioning task, template disk or snapshot is left, and that `volumes` volumes remain.
fn assert_clean(pool: &Pool, volumes: usize) {
    let state = &pool.state;
    assert!(state.provisionings.is_empty() && state.template_disks.is_empty() && state.snapshots.is_empty());
    assert_eq!(state.volumes.len(), volumes);
}

#[test]
fn an_import_becomes_a_template_from_which_vms_start_at_any_size() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let mut large = new_vm(&pool, "large");
    large.disk_size = Some(ByteCount(1024 * GIB));
    let small = create_from(&mut pool, template, "small");
    pool.accept(from_template(template, 1, large));
    assert_eq!(pool.reject(from_template(template, 1, new_vm(&pool, "small"))), "NAME_TAKEN");
    settle(&mut pool);
    // The task is still running, because it covers the VM's creation until the guest runs.
    assert_eq!(pool.task_state(small), "running");
    for (name, size) in [("small", GIB), ("large", 1024 * GIB)] {
        let vm = vm(&pool, name);
        assert_eq!(pool.vm_state(vm), "starting");
        let disk = pool.disk(vm);
        assert_eq!((disk.name.clone(), disk.size), (format!("{name}-disk0"), ByteCount(size)));
        pool.runs(vm);
    }
    assert_eq!(pool.task_state(small), "done");
    let template = pool.state.template(template).unwrap();
    let users: Vec<_> = pool.state.vms_of(template, None).map(|vm| vm.name.clone()).collect();
    assert_eq!(users, ["small", "large"]);
}

#[test]
fn a_deleted_template_is_gone_at_once_and_its_vms_go_on() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let task = create_from(&mut pool, template, "web");
    // Delete the template while the new VM is still waiting for its disk to be cloned from that template.
    pool.accept(TemplateCommand::DeleteTemplate { template, version: None }.into());
    assert!(pool.state.resolve_template("golden").is_err());
    settle(&mut pool);
    let web = vm(&pool, "web");
    pool.runs(web);
    assert_eq!((pool.vm_state(web), pool.task_state(task)), ("running", "done"));
    assert_clean(&pool, 1);
    // The deleted template's name can be reused.
    golden(&mut pool);
}

#[test]
fn a_template_of_a_running_vm_shares_nothing_that_could_change() {
    let mut pool = Pool::new(3);
    let web = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
    let task = from_vm(&mut pool, web, "golden");
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "done");
    let disk = pool.disk(web).id;
    assert_eq!(pool.state.snapshots_of(disk).count(), 0, "it was of use for the clone only");
    let (_, version) = pool.state.resolve_version("golden").unwrap();
    let kept = pool.state.snapshot(version.disks[0]).unwrap().volume;
    assert_ne!(kept, disk);
    let name = pool.state.volume(kept).unwrap().name.clone();
    assert!(name.starts_with("golden-template-"), "{name}");
    // A template's volume can't be changed, deleted or attached.
    let attach = pool.create_vm("thief", vec![kept], HaPolicy::Restart);
    let snapshot = version_disk(&pool);
    let listen = "127.0.0.1:1".parse().unwrap();
    for command in [
        attach,
        VolumeCommand::DeleteVolume { volume: kept }.into(),
        VolumeCommand::ResizeVolume { volume: kept, size: ByteCount(9 * GIB) }.into(),
        VolumeCommand::TakeSnapshot { volume: kept, name: "mine".into() }.into(),
        VolumeCommand::DeleteSnapshot { snapshot }.into(),
        VolumeCommand::RevertVolume { snapshot }.into(),
        VolumeCommand::ServeVolume { volume: kept, host: FIRST_HOST, listen }.into(),
    ] {
        assert_eq!(pool.reject(command), "VOLUME_OF_TEMPLATE");
    }
    let image = pool.kernel;
    pool.accept(VmCommand::stop(web, crate::state::StopMode::Force).into());
    let epoch = pool.epoch(web);
    let reason = crate::command::StopReason::Requested;
    pool.accept(VmCommand::VmStopped { vm: web, epoch, reason }.into());
    pool.accept(VmCommand::DeleteVm { vm: web }.into());
    let refused = pool.apply(ImageCommand::DeleteImage { image }.into()).unwrap_err();
    assert_eq!(refused.to_string(), "image linux is used by template golden");
}

fn version_disk(pool: &Pool) -> SnapshotId {
    pool.state.resolve_version("golden").unwrap().1.disks[0]
}

#[test]
fn the_newest_versions_are_kept_and_each_can_be_named() {
    let mut pool = Pool::new(3);
    for _ in 0..TEMPLATE_VERSIONS_MAX + 1 {
        golden(&mut pool);
    }
    let number = |text: &str| pool.state.resolve_version(text).map(|(_, version)| version.number);
    assert_eq!((number("golden"), number("golden@2")), (Ok(4), Ok(2)));
    let refused = number("golden@1").unwrap_err();
    assert_eq!(refused.reason_code(), "TEMPLATE_NOT_FOUND");
    assert!(refused.remedy().contains("golden@2, golden@3 or golden@4"), "{}", refused.remedy());
    assert_eq!((pool.state.volumes.len(), pool.state.template_disks.len()), (3, 3));
    let template = pool.state.resolve_template("golden").unwrap().id;
    let version = Some(3);
    pool.accept(TemplateCommand::DeleteTemplate { template, version }.into());
    assert_eq!(
        pool.reject(TemplateCommand::DeleteTemplate { template, version }.into()),
        "TEMPLATE_VERSION_NOT_FOUND"
    );
    settle(&mut pool);
    assert_eq!(pool.state.template_disks.len(), 2);
}

#[test]
fn what_can_not_be_made_is_refused_before_anything_is_made() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let before = pool.state.volumes.len();
    let mut refused = |change: fn(&mut NewVm)| {
        let mut vm = new_vm(&pool, "web");
        change(&mut vm);
        pool.reject(from_template(template, 1, vm))
    };
    assert_eq!(refused(|vm| vm.spec.memory = ByteCount(64 * GIB)), "NO_HOST_FITS");
    assert_eq!(refused(|vm| vm.spec.disks = vec![VolumeId(9_999).into()]), "VOLUME_NOT_FOUND");
    assert_eq!(refused(|vm| vm.name = "no name".into()), "BAD_NAME");
    assert_eq!(pool.reject(from_template(template, 2, new_vm(&pool, "new"))), "TEMPLATE_VERSION_NOT_FOUND");
    assert_eq!(pool.state.volumes.len(), before);
}

#[test]
fn volumes_and_snapshots_that_no_user_has_made_are_not_named_to_users() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let mut small = new_vm(&pool, "web");
    small.disk_size = Some(ByteCount(GIB / 2));
    let refused = pool.apply(from_template(template, 1, small)).unwrap_err();
    assert_eq!(refused.reason_code(), "VOLUME_WOULD_SHRINK");
    assert_eq!(refused.object(), "template golden@1");
    let kept = pool.state.snapshot(version_disk(&pool)).unwrap().clone();
    let volume = pool.state.volume(kept.volume).unwrap().name.clone();
    assert!(!format!("{refused} {}", refused.remedy()).contains(&volume), "{refused}");
    assert!(!pool.state.is_whole(&kept), "it is in no list");
    assert!(pool.state.resolve_snapshot(&kept.name).is_err(), "its name means nothing to users");
    assert_eq!(pool.state.resolve_snapshot(&kept.id.to_string()).map(|it| it.id), Ok(kept.id));
}

#[test]
fn a_making_that_is_cancelled_at_any_step_leaves_nothing() {
    for steps in 0..24 {
        let mut pool = Pool::new(3);
        let web = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
        let task = from_vm(&mut pool, web, "golden");
        let ended = |pool: &Pool| !pool.state.provisionings.contains(&task);
        crate::apply::vm::tests::clone::settle_for(&mut pool, steps);
        if ended(&pool) {
            assert!(steps > 2, "it was over after {steps} steps");
            return;
        }
        pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
        settle(&mut pool);
        assert_eq!(pool.task_state(task), "cancelled");
        assert_clean(&pool, 1);
    }
    panic!("it does not end");
}

#[test]
fn empty_disks_are_deleted_if_the_chosen_host_is_cordoned_during_provisioning() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let volumes = pool.state.volumes.len();
    let vm = NewVm { empty_disks: vec![ByteCount(GIB); 2], host: Some(FIRST_HOST), ..new_vm(&pool, "web") };
    let Outcome::Task(task) = pool.accept(from_template(template, 1, vm)) else { panic!("no task") };
    for _ in 0..3 {
        pool.accept(TemplateCommand::StepProvisioning { task }.into());
    }
    assert_eq!(pool.state.volumes.len(), volumes + 3);
    pool.accept(HostCommand::CordonHost { host: FIRST_HOST }.into());
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "failed");
    assert_eq!((pool.state.vms.len(), pool.state.volumes.len()), (0, volumes));
}

#[test]
fn a_vm_is_made_whole_or_not_at_all_whenever_a_host_is_lost() {
    for steps in 0..16 {
        let mut pool = Pool::new(3);
        let template = golden(&mut pool);
        let task = create_from(&mut pool, template, "web");
        crate::apply::vm::tests::clone::settle_for(&mut pool, steps);
        let busy = pool.state.volumes.values().find_map(|volume| Some(volume.owner?.host));
        let host = busy.unwrap_or(FIRST_HOST);
        pool.accept(Command::Host(HostCommand::HostLost { host }));
        settle(&mut pool);
        let made = pool.state.resolve_vm("web").map(|vm| vm.id);
        let web = made.unwrap_or_else(|_| panic!("{steps}: {:?}", pool.state.task(task)));
        pool.runs(web);
        assert_eq!(pool.state.vm_state(pool.vm(web)), VmState::Running, "after {steps} steps");
        assert_eq!(pool.state.provisionings.len(), 0);
    }
}

#[test]
fn each_vm_has_an_identity_of_its_own_and_equal_texts_are_kept_once() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let text = SeedText::from(b"#cloud-config\n".to_vec());
    let create = |pool: &Pool, name: &str, text: &SeedText| {
        let mut vm = new_vm(pool, name);
        let seed = GuestSeed { user: "ann".into(), user_data: Some(text.hash()), ..GuestSeed::default() };
        vm.spec.seed = Some(Box::new(seed));
        vm.spec.hostname = Some("www".into());
        vm.then = AfterProvisioning::Stay;
        let texts = vec![text.clone()];
        TemplateCommand::CreateFromTemplate { template, version: 1, vm: Box::new(vm), texts }
    };
    for name in ["one", "two"] {
        let create = create(&pool, name, &text);
        pool.accept(create.into());
        settle(&mut pool);
    }
    let one = vm(&pool, "one");
    pool.accept(VmCommand::CloneVm { vm: one, name: "three".into(), disks: DiskCloning::Linked }.into());
    settle(&mut pool);
    let vms = ["one", "two", "three"].map(|name| vm(&pool, name));
    let ids: BTreeSet<String> =
        vms.iter().map(|vm| pool.vm(*vm).spec.seed.as_ref().unwrap().instance_id.clone()).collect();
    assert_eq!(ids.len(), 3, "{ids:?}");
    assert_eq!(pool.vm(vms[2]).spec.hostname, None);
    assert_eq!(pool.state.seed_texts.len(), 1);
    for vm in vms {
        assert_eq!(pool.state.seed_texts.len(), 1);
        pool.accept(VmCommand::DeleteVm { vm }.into());
    }
    assert!(pool.state.seed_texts.is_empty());
    let large = create(&pool, "large", &SeedText::from(vec![b'#'; (64 << 10) + 1]));
    assert_eq!(pool.reject(large.into()), "OUT_OF_RANGE");
    let mut lost = create(&pool, "lost", &text);
    if let TemplateCommand::CreateFromTemplate { texts, .. } = &mut lost {
        texts.clear();
    }
    assert_eq!(pool.reject(lost.into()), "USER_DATA_MISSING");
}

#[test]
fn what_is_refused_at_the_end_takes_the_disks_back() {
    let mut pool = Pool::new(3);
    let template = golden(&mut pool);
    let task = create_from(&mut pool, template, "web");
    // While `web` is still being provisioned from the template, take its name with another VM, so that provisioning
    // fails at the end.
    let create = pool.create_vm("web", Vec::new(), HaPolicy::Restart);
    pool.accept(create);
    settle(&mut pool);
    assert_eq!(pool.task_state(task), "failed");
    let provisioning =
        |provisioning: &crate::state::Provisioning| matches!(provisioning.product, Product::Vm(_));
    assert!(!pool.state.provisionings.values().any(provisioning));
    assert_eq!(pool.state.volumes.len(), 1, "the template's");
}

/// Ends, as successful, all transfer sessions that are copying template disks to other hosts.
pub(crate) fn fill_copies(pool: &mut Pool) {
    for _ in 0..4 {
        settle(pool);
        let lent = pool.state.volumes.values().filter_map(|volume| {
            let transfer_session = volume.service.as_ref()?.transfer_session?;
            Some((volume.id, transfer_session.key))
        });
        for (volume, key) in lent.collect::<Vec<_>>() {
            pool.accept(VolumeCommand::EndTransferSession { volume, key, end: TransferEnd::Done }.into());
        }
    }
}

fn hosts_of_sets(pool: &Pool) -> Vec<BTreeSet<HostId>> {
    let (_, version) = pool.state.resolve_version("golden").unwrap();
    version.sets().map(|disks| pool.state.hosts_of_disks(disks)).collect()
}

#[test]
fn a_pool_of_six_hosts_has_each_template_on_all_of_them_and_vms_near_their_disks() {
    let mut pool = Pool::new(6);
    let template = golden(&mut pool);
    assert_eq!(hosts_of_sets(&pool).len(), 1);
    fill_copies(&mut pool);
    let sets = hosts_of_sets(&pool);
    assert_eq!(sets.len(), 2, "{sets:?}");
    assert!(sets[0].is_disjoint(&sets[1]) && sets[1].len() == 3, "{sets:?}");
    assert!(pool.state.provisionings.is_empty());
    // Check that each VM created from the template has a replica of its disk on the host where it runs.
    let mut used = BTreeSet::new();
    for name in ["a", "b", "c", "d"] {
        create_from(&mut pool, template, name);
        settle(&mut pool);
        let vm = vm(&pool, name);
        pool.runs(vm);
        let host = pool.vm(vm).placement.unwrap();
        let disk = pool.disk(vm);
        assert!(pool.state.hosts_of(&disk.replicas).contains(&host), "{name} at {host}: {disk:?}");
        used.insert(disk.replicas.clone());
    }
    assert_eq!(used.len(), 2, "both copies are used");
    // Take down all hosts that store the template's first copy; a new VM must then be cloned from the second copy.
    for host in &sets[0] {
        pool.accept(Command::Host(HostCommand::HostLost { host: *host }));
    }
    create_from(&mut pool, template, "late");
    settle(&mut pool);
    let late = vm(&pool, "late");
    assert_eq!(pool.state.hosts_of(&pool.disk(late).replicas), sets[1]);
    for host in &sets[1] {
        pool.accept(Command::Host(HostCommand::HostLost { host: *host }));
    }
    let refused = pool.apply(from_template(template, 1, new_vm(&pool, "none"))).unwrap_err();
    assert_eq!(refused.reason_code(), "TEMPLATE_OUT_OF_REACH");
    assert!(sets.iter().flatten().all(|host| refused.to_string().contains(&pool.state.host_name(*host))));
}

#[test]
fn copies_of_a_template_go_with_it_at_whatever_step_they_are() {
    for steps in 0..12 {
        let mut pool = Pool::new(6);
        let template = golden(&mut pool);
        crate::apply::vm::tests::clone::settle_for(&mut pool, steps);
        if steps > 8 {
            fill_copies(&mut pool);
            assert_eq!(hosts_of_sets(&pool).len(), 2);
        }
        pool.accept(TemplateCommand::DeleteTemplate { template, version: None }.into());
        settle(&mut pool);
        assert_clean(&pool, 0);
    }
}

#[test]
fn a_pool_that_has_become_smaller_gives_copies_up() {
    let mut pool = Pool::new(6);
    golden(&mut pool);
    fill_copies(&mut pool);
    assert_eq!((hosts_of_sets(&pool).len(), pool.state.template_disks.len()), (2, 2));
    let host = pool.hosts()[5];
    // A set of template replicas is kept while one of its hosts is merely down, because the host may return.
    pool.accept(Command::Host(HostCommand::HostLost { host }));
    settle(&mut pool);
    assert_eq!(hosts_of_sets(&pool).len(), 2);
    pool.accept(Command::Host(HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead }));
    settle(&mut pool);
    assert_eq!((hosts_of_sets(&pool).len(), pool.state.template_disks.len()), (1, 1));
}

#[test]
fn a_copy_that_can_not_be_made_is_tried_again_later() {
    let mut pool = Pool::new(6);
    golden(&mut pool);
    let is_copy =
        |provisioning: &&crate::state::Provisioning| matches!(provisioning.product, Product::Copy(_));
    let task = pool.state.provisionings.values().find(is_copy).expect("it has begun").task;
    pool.accept(Command::Pool(PoolCommand::CancelTask { task }));
    settle(&mut pool);
    assert!(pool.state.provisionings.is_empty() && pool.state.template_disks.len() == 1);
    pool.now_ms += TEMPLATE_COPY_RETRY_MS;
    fill_copies(&mut pool);
    assert_eq!(hosts_of_sets(&pool).len(), 2);
}

#[test]
fn a_template_is_updated_once_a_week_by_one_leader() {
    let mut pool = Pool::new(3);
    let own = golden(&mut pool);
    let set = |template, updates| Command::from(TemplateCommand::SetTemplate { template, updates });
    assert_eq!(pool.reject(set(own, Updates::Weekly)), "TEMPLATE_NOT_FETCHED");
    let template = fetched(&mut pool, "aa");
    let due = |pool: &Pool| pool.state.updates_due(pool.now_ms).count();
    assert_eq!(due(&pool), 0, "nobody has asked for it");
    pool.accept(set(template, Updates::Weekly));
    assert_eq!(due(&pool), 1);
    let step = |step| Command::from(TemplateCommand::UpdateTemplate { template, step });
    pool.accept(step(UpdateStep::Begun));
    assert_eq!((due(&pool), pool.reject(step(UpdateStep::Begun))), (0, "TEMPLATE_UPDATE_NOT_DUE"));
    // Simulate a leader that dies during the template update: after a timeout, the update must be able to begin again.
    pool.now_ms += TEMPLATE_UPDATE_CLAIM_MS;
    pool.accept(step(UpdateStep::Begun));
    let problem = "https://example.org/disk.qcow2: no answer".to_owned();
    pool.accept(step(UpdateStep::Failed { problem }));
    let event = pool.state.events.iter().last().unwrap();
    assert!(event.object == "template golden" && event.message.contains("https://example.org/"), "{event:?}");
    pool.now_ms += TEMPLATE_UPDATE_RETRY_MS;
    pool.accept(step(UpdateStep::Begun));
    fetched(&mut pool, "bb");
    pool.accept(step(UpdateStep::Current));
    pool.now_ms += TEMPLATE_UPDATE_MS - 1;
    assert_eq!(due(&pool), 0);
    pool.now_ms += 1;
    assert_eq!(due(&pool), 1);
    // Add a template version manually, and check that this disables automatic updates.
    golden(&mut pool);
    assert_eq!(due(&pool), 0);
    assert_eq!(pool.reject(step(UpdateStep::Begun)), "TEMPLATE_UPDATE_NOT_DUE");
}
