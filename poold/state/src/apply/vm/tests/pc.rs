//! Tests of q35 VMs: their firmware, their CDs and the hosts that can run them.

use super::{
    clone::{clone_of, settle},
    snapshots::{running, stop, take, taken},
    suspend::saved,
};
use crate::{
    Command, Outcome,
    command::{
        CreateVm, HostCommand, ImageCommand, PoolCommand, RestartCause, TemplateCommand, VmCommand,
        VolumeCommand,
    },
    explain::explain,
    fixture::{GIB, Pool},
    spec::{PcSpec, PciBus, Setting, VmSpec},
    state::{
        ContentHash, DiskCloning, FIRST_HOST, FirmwareSupport, MigrationOptions, MigrationPolicy,
        NewTemplate, QemuSupport, TransferKey,
    },
};
use types::{
    ByteCount, HostId, ImageId, TaskId, VmId, VmSnapshotId, VolumeId,
    pc::{BootDevice, DiskModel, DisplayProtocol, Firmware, GuestOs, MACHINE_TYPE_DEFAULT},
};

/// Returns a host's report of a complete QEMU, as modified by `change`.
pub(crate) fn report(host: HostId, change: impl FnOnce(&mut QemuSupport)) -> Command {
    let mut qemu = QemuSupport {
        version: "7.2.22".into(),
        machine_types: [MACHINE_TYPE_DEFAULT.to_owned()].into(),
        spice: true,
        libtpms: Some("0.9.2".into()),
        ..QemuSupport::default()
    };
    change(&mut qemu);
    HostCommand::SetHostQemu { host, qemu }.into()
}

/// Imports a firmware image, or a CD if `support` is `None`. Only the first host has it.
fn import(pool: &mut Pool, name: &str, support: Option<FirmwareSupport>) -> ImageId {
    let (name, blake3, size, holders) = (name.into(), ContentHash([8; 32]), ByteCount(GIB), vec![FIRST_HOST]);
    pool.accept(Command::Image(match support {
        Some(support) => ImageCommand::CreateFirmwareImage { name, blake3, size, holders, support },
        None => ImageCommand::CreateImage { name, blake3, size, holders },
    }));
    ImageId(pool.state.revision)
}

const COMPLETE: Option<FirmwareSupport> = Some(FirmwareSupport { uefi: true, secure_boot: true });

/// Creates a pool with QEMU on every host and a firmware image.
pub(crate) fn with_qemu(hosts: usize) -> Pool {
    let mut pool = Pool::new(hosts);
    for host in pool.hosts() {
        pool.accept(report(host, |_| {}));
    }
    import(&mut pool, "ovmf", COMPLETE);
    pool
}

/// Returns the q35 settings of a spec, after switching it to the defaults for Windows if it has none.
pub(crate) fn pc(spec: &mut VmSpec) -> &mut PcSpec {
    spec.pci.get_or_insert_with(PciBus::default);
    spec.pc.get_or_insert_with(|| Box::new(PcSpec::new(GuestOs::Windows)))
}

pub(crate) fn create_with_disk(pool: &Pool, name: &str) -> Command {
    let mut spec = VmSpec { kernel: None, ..pool.spec() };
    pc(&mut spec);
    CreateVm { name: name.into(), spec }.command(ByteCount(GIB), Vec::new()).into()
}

/// Creates a stopped Windows VM with one disk, and returns it with its firmware volume.
pub(crate) fn windows(pool: &mut Pool, name: &str) -> (VmId, VolumeId) {
    pool.accept(create_with_disk(pool, name));
    pool.plan();
    let vm = pool.state.resolve_vm(name).unwrap();
    (vm.id, vm.spec.firmware_volume().unwrap())
}

fn set(pool: &mut Pool, vm: VmId, change: impl FnOnce(&mut PcSpec)) {
    pool.accept(pool.set_vm(vm, |spec| change(pc(spec))));
}

fn hardware(pool: &Pool, name: &str) -> PcSpec {
    *pool.state.resolve_vm(name).unwrap().running_spec().pc.clone().unwrap()
}

fn volume_names(pool: &Pool) -> Vec<&str> {
    pool.state.volumes.values().map(|volume| volume.name.as_str()).collect()
}

fn reboot(pool: &mut Pool, vm: VmId) {
    let (expect_epoch, cause) = (pool.epoch(vm), RestartCause::GuestReboot);
    pool.accept(VmCommand::RestartVm { vm, expect_epoch, cause }.into());
}

#[test]
fn invalid_settings_are_refused() {
    let mut pool = with_qemu(1);
    let changes: [fn(&mut PcSpec); 7] = [
        |pc| pc.machine_type = "q35,accel=tcg".into(),
        |pc| pc.firmware = Firmware::Bios,
        |pc| pc.cdroms = vec![None; 5],
        |pc| pc.boot.push(BootDevice::Disk),
        |pc| pc.boot.clear(),
        |pc| pc.timezone = "../../etc/passwd".into(),
        |pc| pc.efi_loader = "a\0b".into(),
    ];
    for change in changes {
        assert_eq!(pool.reject(pool.create_vm_with("desk", |spec| change(pc(spec)))), "BAD_Q35_SETTING");
    }
    let create = pool.create_vm_with("desk", |spec| pc(spec).firmware_image = Some(pool.kernel));
    assert_eq!(pool.reject(create), "FIRMWARE_MISSING");
    assert_eq!(Pool::new(1).reject(create_with_disk(&pool, "desk")), "FIRMWARE_MISSING");
}

#[test]
fn a_vm_pins_the_newest_firmware_that_has_its_files() {
    let mut pool = with_qemu(1);
    let image = import(&mut pool, "newer", COMPLETE);
    import(&mut pool, "bios", Some(FirmwareSupport { uefi: false, secure_boot: false }));
    let (vm, _) = windows(&mut pool, "desk");
    import(&mut pool, "newest", COMPLETE);
    set(&mut pool, vm, |pc| pc.tpm = false);
    assert_eq!(hardware(&pool, "desk").firmware_image, Some(image));
    assert_eq!(pool.reject(ImageCommand::DeleteImage { image }.into()), "IMAGE_IN_USE");
}

#[test]
fn a_cancelled_creation_leaves_no_volume() {
    let mut pool = with_qemu(1);
    pool.accept(create_with_disk(&pool, "desk"));
    pool.accept(PoolCommand::CancelTask { task: TaskId(pool.state.revision) }.into());
    assert!(pool.state.volumes.is_empty() && pool.state.vms.is_empty());
}

#[test]
fn the_firmware_volume_changes_and_ends_only_with_its_vm() {
    let mut pool = with_qemu(3);
    let (vm, volume) = windows(&mut pool, "desk");
    assert_eq!(volume_names(&pool), ["desk-disk0", "desk-firmware"]);
    take(&mut pool, vm, "new");
    settle(&mut pool);
    let snapshot = pool.state.snapshots_of(volume).next().unwrap().id;
    for command in [
        VolumeCommand::DeleteVolume { volume }.into(),
        VolumeCommand::ResizeVolume { volume, size: ByteCount(GIB) }.into(),
        VolumeCommand::ServeVolume { volume, host: FIRST_HOST, listen: "127.0.0.1:1".parse().unwrap() }
            .into(),
        VolumeCommand::ExportVolume { volume, host: FIRST_HOST, key: TransferKey(1) }.into(),
        VolumeCommand::CloneVolume { snapshot, name: "keys".into() }.into(),
        pool.set_vm(vm, |spec| spec.disks.push(volume.into())),
    ] {
        assert_eq!(pool.reject(command), "VOLUME_HOLDS_FIRMWARE");
    }
    pool.accept(VmCommand::DeleteVmWithDisks { vm }.into());
    assert!(pool.state.volumes.is_empty());
}

#[test]
fn the_firmware_volume_stays_with_the_disks_and_another_vm_takes_it_over() {
    let mut pool = with_qemu(3);
    let ((vm, volume), (other, _)) = (windows(&mut pool, "desk"), windows(&mut pool, "other"));
    let disk = pool.disk(vm).id;
    let create = |pool: &Pool, change: &dyn Fn(&mut VmSpec)| {
        pool.create_vm_with("again", |spec| {
            pc(spec).firmware_volume = Some(volume);
            change(spec);
        })
    };
    assert_eq!(pool.reject(create(&pool, &|_| {})), "VOLUME_HOLDS_FIRMWARE");
    pool.accept(VmCommand::DeleteVm { vm }.into());
    let bios = PcSpec { firmware_volume: Some(volume), ..PcSpec::new(GuestOs::Linux) };
    for (command, reason) in [
        (create(&pool, &|spec| pc(spec).firmware_volume = Some(disk)), "BAD_Q35_SETTING"),
        (create(&pool, &|spec| *pc(spec) = bios.clone()), "BAD_Q35_SETTING"),
        (create(&pool, &|spec| spec.disks.push(volume.into())), "DUPLICATE_DISK"),
        (pool.set_vm(other, |spec| pc(spec).firmware_volume = Some(volume)), "VM_HAS_FIRMWARE_VOLUME"),
    ] {
        assert_eq!(pool.reject(command), reason);
    }
    pool.accept(create(&pool, &|_| {}));
    assert_eq!(hardware(&pool, "again").firmware_volume, Some(volume));
    assert_eq!(pool.reject(VolumeCommand::DeleteVolume { volume }.into()), "VOLUME_HOLDS_FIRMWARE");
    pool.accept(VmCommand::DeleteVmWithDisks { vm: pool.state.resolve_vm("again").unwrap().id }.into());
    assert!(pool.state.volumes.contains(&volume), "it was not created for this VM");
}

#[test]
fn a_vm_that_returns_to_q35_has_its_tpm_and_uuid_again() {
    let mut pool = with_qemu(3);
    let (vm, volume) = windows(&mut pool, "desk");
    running(&mut pool, vm);
    let before = hardware(&pool, "desk");
    pool.accept(pool.set_vm(vm, |spec| spec.pc = None));
    assert_eq!(pool.vm(vm).pending().collect::<Vec<_>>(), [Setting::Machine]);
    assert_eq!((hardware(&pool, "desk"), pool.vm(vm).disks_to_release().count()), (before.clone(), 0));
    reboot(&mut pool, vm);
    assert_eq!(pool.state.volume(volume).unwrap().owner, None);
    set(&mut pool, vm, |_| {});
    reboot(&mut pool, vm);
    assert_eq!(hardware(&pool, "desk"), before);
}

#[test]
fn clones_keep_the_firmware_volume_and_templates_do_not() {
    let mut pool = with_qemu(3);
    let (vm, volume) = windows(&mut pool, "desk");
    let disk = pool.disk(vm).id;
    set(&mut pool, vm, |pc| pc.disk_models = [(disk, DiskModel::Pvscsi)].into());
    running(&mut pool, vm);
    stop(&mut pool, vm);
    let (snapshot, _) = take(&mut pool, vm, "new");
    settle(&mut pool);
    clone_of(&mut pool, vm, "of-vm");
    pool.accept(
        VmCommand::CloneVmSnapshot { snapshot, name: "of-snapshot".into(), disks: DiskCloning::Linked }
            .into(),
    );
    let template = NewTemplate {
        name: "golden".into(),
        user: String::new(),
        spec: pool.vm(vm).spec.clone(),
        source: None,
        automatic: false,
    };
    pool.accept(TemplateCommand::TemplateFromVm { vm, template: Box::new(template) }.into());
    settle(&mut pool);
    for name in ["of-vm", "of-snapshot"] {
        let clone = pool.state.resolve_vm(name).unwrap();
        let firmware = pool.state.volume(clone.spec.firmware_volume().unwrap()).unwrap();
        assert!(
            firmware.id != volume && firmware.id.0 < clone.id.0,
            "it was cloned before the VM was created"
        );
        assert_eq!((&firmware.name, clone.libtpms), (&format!("{name}-firmware"), pool.vm(vm).libtpms));
        assert_eq!(
            clone.spec.disk_volumes().map(|disk| clone.spec.disk_model(disk)).collect::<Vec<_>>(),
            [DiskModel::Pvscsi]
        );
        assert_ne!(hardware(&pool, name).uuid, hardware(&pool, "desk").uuid);
    }
    let version = pool.state.resolve_template("golden").unwrap().newest();
    let kept = version.spec.pc.as_ref().unwrap();
    assert_eq!(
        (version.disks.len(), kept.firmware_volume, kept.uuid, kept.disk_model),
        (1, None, None, DiskModel::Pvscsi)
    );
}

#[test]
fn a_snapshot_from_before_the_switch_to_q35_can_be_reverted_and_cloned() {
    let mut pool = with_qemu(3);
    let vm = pool.stopped_vm("web", crate::spec::HaPolicy::Restart);
    let (snapshot, _) = take(&mut pool, vm, "linux");
    settle(&mut pool);
    set(&mut pool, vm, |_| {});
    let clone = VmCommand::CloneVmSnapshot { snapshot, name: "copy".into(), disks: DiskCloning::Linked };
    for command in [VmCommand::RevertVm { snapshot, only_common: false }, clone] {
        let Outcome::Task(task) = pool.accept(command.into()) else { panic!("a task") };
        settle(&mut pool);
        assert_eq!(pool.task_state(task), "done");
    }
    assert_eq!(volume_names(&pool), ["web-disk", "web-firmware", "copy-disk0", "copy-firmware"]);
}

#[test]
fn cds_change_at_once_unless_the_vm_migrates_or_its_host_lacks_the_image() {
    let mut pool = with_qemu(2);
    let (vm, _) = windows(&mut pool, "desk");
    let [first, image] = ["setup", "drivers"].map(|name| import(&mut pool, name, None));
    let host = pool.hosts()[1];
    running(&mut pool, vm);
    set(&mut pool, vm, |pc| pc.insert(first));
    assert_eq!((hardware(&pool, "desk").cdroms, pool.vm(vm).pending().count()), (vec![Some(first)], 0));
    let (migration, _) = pool.start_migration(vm, Some(host));
    set(&mut pool, vm, |pc| pc.cdroms = vec![Some(image), None]);
    pool.finish(migration);
    pool.runs(vm);
    let change = Command::from(VmCommand::ChangeVmMedia { vm, epoch: pool.epoch(vm) });
    pool.accept(change.clone());
    assert_eq!(hardware(&pool, "desk").cdroms, [Some(first)]);
    assert_eq!(pool.reject(ImageCommand::DeleteImage { image: first }.into()), "IMAGE_IN_USE");
    pool.accept(ImageCommand::AddImageHolder { image, host }.into());
    pool.accept(change);
    assert_eq!(hardware(&pool, "desk").cdroms, [Some(image)], "the second drive waits for a boot");
    pool.accept(ImageCommand::DeleteImage { image: first }.into());
}

#[test]
fn a_snapshot_with_memory_keeps_its_cd() {
    let mut pool = with_qemu(1);
    let (vm, _) = windows(&mut pool, "desk");
    let image = import(&mut pool, "setup", None);
    set(&mut pool, vm, |pc| pc.insert(image));
    running(&mut pool, vm);
    pool.accept(VmCommand::SnapshotVmWithMemory { vm, name: "live".into() }.into());
    let snapshot = VmSnapshotId(pool.state.revision);
    pool.accept(saved(&pool, vm));
    pool.plan();
    pool.accept(VmCommand::VmSnapshotTaken(taken(&pool, snapshot)).into());
    set(&mut pool, vm, |pc| pc.cdroms = vec![None]);
    stop(&mut pool, vm);
    assert_eq!(pool.reject(ImageCommand::DeleteImage { image }.into()), "IMAGE_IN_USE");
    pool.accept(VmCommand::RevertVm { snapshot, only_common: false }.into());
    settle(&mut pool);
    assert_eq!((pool.vm_state(vm), hardware(&pool, "desk").cdroms), ("suspended", vec![Some(image)]));
}

#[test]
fn only_virtio_disks_are_hot_plugged() {
    let mut pool = with_qemu(1);
    let (vm, _) = windows(&mut pool, "desk");
    running(&mut pool, vm);
    let [sata, volume] = ["sata", "virtio"].map(|name| pool.volume(name));
    pool.accept(pool.set_vm(vm, |spec| {
        spec.disks = vec![sata.into(), volume.into()];
        pc(spec).disk_models.insert(volume, DiskModel::Virtio);
    }));
    assert_eq!(pool.vm(vm).disks_to_plug().collect::<Vec<_>>(), [volume]);
    pool.accept(VmCommand::PlugVmDisk { vm, epoch: pool.epoch(vm), volume }.into());
    pool.accept(pool.set_vm(vm, |spec| spec.disks.clear()));
    assert_eq!(pool.vm(vm).disks_to_release().collect::<Vec<_>>(), [volume]);
}

#[test]
fn a_host_that_lacks_something_gets_no_vm_and_explain_says_why() {
    type Lack = (&'static str, fn(&mut QemuSupport));
    let lacks: [Lack; 6] = [
        ("has reported no QEMU", |qemu| *qemu = QemuSupport::default()),
        ("it crashes", |qemu| qemu.problem = "it crashes".into()),
        ("lacks the machine type", |qemu| qemu.machine_types.clear()),
        ("lacks SPICE", |qemu| qemu.spice = false),
        ("has no swtpm", |qemu| qemu.libtpms = None),
        ("libtpms 0.8 on host h2", |qemu| qemu.libtpms = Some("0.8.10".into())),
    ];
    for (reason, change) in lacks {
        let mut pool = with_qemu(2);
        let (vm, _) = windows(&mut pool, "desk");
        let host = pool.hosts()[1];
        pool.accept(report(host, change));
        set(&mut pool, vm, |pc| pc.display = DisplayProtocol::Spice);
        running(&mut pool, vm);
        let verdicts = explain(&pool.state, pool.vm(vm)).hosts;
        assert!(
            verdicts.iter().any(|it| it.host == host && it.reasons.concat().contains(reason)),
            "{reason}"
        );
        assert!(pool.state.check_drainable(FIRST_HOST).unwrap_err().to_string().contains(reason));
        pool.accept(HostCommand::HostLost { host: FIRST_HOST }.into());
        let recover = Command::from(VmCommand::RecoverVm { vm, expect_epoch: pool.epoch(vm), host });
        assert!(pool.apply(recover.clone()).unwrap_err().to_string().contains(reason));
        pool.accept(report(host, |qemu| qemu.libtpms = Some("0.10.0".into())));
        pool.accept(recover);
    }
}

#[test]
fn a_resume_needs_qemu_even_if_the_next_boot_does_not() {
    let mut pool = with_qemu(2);
    let (vm, _) = windows(&mut pool, "desk");
    running(&mut pool, vm);
    pool.accept(VmCommand::SuspendVm { vm }.into());
    pool.accept(saved(&pool, vm));
    pool.accept(pool.set_vm(vm, |spec| spec.pc = None));
    pool.accept(report(FIRST_HOST, |qemu| *qemu = QemuSupport::default()));
    let wake = |discard| VmCommand::WakeVm { vm, host: Some(FIRST_HOST), discard }.into();
    assert_eq!(pool.reject(wake(false)), "HOST_LACKS_QEMU");
    pool.accept(wake(true));
    assert_eq!(pool.reject(pool.set_vm(vm, |spec| pc(spec).tpm = false)), "HOST_LACKS_QEMU");
}

#[test]
fn post_copy_is_refused_and_only_the_requested_boot_waits_for_a_viewer() {
    let mut pool = with_qemu(2);
    let (vm, _) = windows(&mut pool, "desk");
    pool.accept(VmCommand::StartVmForViewer { vm, host: None }.into());
    assert_eq!(pool.vm(vm).viewer_epoch, Some(pool.epoch(vm)));
    pool.runs(vm);
    let options = MigrationOptions { policy: MigrationPolicy::PostCopy, ..MigrationOptions::default() };
    assert_eq!(pool.state.option_blockers(vm, &options), []);
    let mut unfinished_upgrade = pool.state.clone();
    unfinished_upgrade.settings.feature_level = 7;
    assert_eq!(unfinished_upgrade.option_blockers(vm, &options)[0].reason_code(), "Q35_POST_COPY");
    reboot(&mut pool, vm);
    assert_ne!(pool.vm(vm).viewer_epoch, Some(pool.epoch(vm)));
}

#[test]
fn the_newest_common_machine_type_replaces_a_deprecated_one() {
    let mut pool = with_qemu(3);
    let (vm, _) = windows(&mut pool, "desk");
    let types = |versions: &str| versions.split_whitespace().map(|it| format!("pc-q35-{it}")).collect();
    for (host, versions) in pool.hosts().into_iter().zip(["7.2 9.2 10.0 11.1", "7.2 9.2 10.0"]) {
        pool.accept(report(host, |qemu| {
            (qemu.machine_types, qemu.deprecated_types) = (types(versions), types("7.2"))
        }));
        assert_eq!(pool.state.newest_machine_type().unwrap(), MACHINE_TYPE_DEFAULT);
    }
    pool.accept(report(pool.hosts()[2], |qemu| *qemu = QemuSupport::default()));
    let alerts = |pool: &Pool| {
        format!("{:?}", crate::alerts::conditions(&pool.state, &crate::alerts::AlertView::default()))
    };
    assert!(alerts(&pool).contains("is pc-q35-10.0; affected: desk"), "{}", alerts(&pool));
    set(&mut pool, vm, |pc| pc.machine_type = "pc-q35-10.0".into());
    assert!(!alerts(&pool).contains("deprecated"));
}
