//! Tests of containers, and their fixture.

mod creation;
mod running;
mod update;

use crate::{
    Command, Outcome,
    apply::{
        template::tests::{from_template, import_with, new_vm},
        vm::tests::clone::settle,
    },
    command::{
        ContainerCommand, ImageCommand, RestartCause, StopReason, UpdateContainer, VmCommand, VolumeCommand,
        VolumeStart,
    },
    fixture::{GIB, Pool},
    spec::{ContainerSpec, GuestImages, NewMount, VmSpec},
    state::{ContainerStatus, ContentHash, FIRST_HOST, GuestAge, GuestPackage, NewVm},
};
use types::{
    ByteCount, Sequence, TaskId, TemplateId, VmId, VolumeId,
    container::{ContainerImage, Process},
};

pub(crate) fn new_mount(name: &str, path: &str) -> NewMount {
    NewMount {
        name: Some(name.into()),
        size: ByteCount(GIB),
        path: path.into(),
        read_only: false,
        folder_digest: String::new(),
    }
}

fn settings(spec: &mut VmSpec) -> &mut ContainerSpec {
    spec.container.as_mut().unwrap()
}

pub(crate) fn secret(name: &str) -> Command {
    let content = b"sesame".to_vec().into();
    ContainerCommand::CreateSecret { name: name.into(), content, labels: Default::default(), replace: true }
        .into()
}

pub(crate) fn update(vm: VmId, image: TemplateId) -> Command {
    let update = UpdateContainer {
        vm,
        image: Some((image, 1)),
        settings: None,
        new_mounts: Vec::new(),
        texts: Vec::new(),
    };
    ContainerCommand::Update(Box::new(update)).into()
}

fn with_container() -> (Pool, VmId) {
    let mut pool = Pool::new(3);
    let vm = pool.first_container();
    (pool, vm)
}

impl Pool {
    /// Runs the container `db` of the image `v1`, with the volume `logs` and one for the image's folder `/data`.
    pub(crate) fn first_container(&mut self) -> VmId {
        self.install_guest(1);
        self.container_image("v1", &["/data/", "/logs/old", "/sys/fs/cgroup"]);
        self.complete(self.new_container("db", |new| new.new_mounts.push(new_mount("logs", "/logs"))));
        let vm = self.vm_named("db");
        self.boots(vm);
        vm
    }

    fn install_guest(&mut self, version: u8) -> GuestPackage {
        let [kernel, initrd, tools] = GuestImages::FILES.map(|file| {
            let (blake3, size, holders) = (ContentHash([version; 32]), ByteCount(1), vec![FIRST_HOST]);
            let name = GuestImages::image_name(file, blake3);
            self.accept(ImageCommand::CreateImage { name, blake3, size, holders }.into());
            types::ImageId(self.state.revision)
        });
        let age = GuestAge { built_s: version.into(), installed_s: 0 };
        let package = GuestPackage { images: GuestImages { kernel, initrd, tools }, age };
        self.accept(ContainerCommand::SetGuest { package }.into());
        package
    }

    fn container_image(&mut self, name: &str, volumes: &[&str]) -> TemplateId {
        let image = ContainerImage {
            digest: name.into(),
            defaults: Process { command: Some(vec![name.into()]), ..Process::default() },
            volumes: volumes.iter().map(ToString::to_string).collect(),
            ..ContainerImage::default()
        };
        import_with(self, name, |new| (new.spec, new.automatic) = (VmSpec::of_container(image), true));
        settle(self);
        self.state.resolve_template(name).unwrap().id
    }

    fn new_container(&self, name: &str, change: impl FnOnce(&mut NewVm)) -> Command {
        let template = self.state.resolve_template("v1").unwrap();
        let mut new = NewVm { spec: template.newest().spec.clone(), ..new_vm(self, name) };
        change(&mut new);
        from_template(template.id, 1, new)
    }

    /// Starts a task, and lets the leader and the volumes' owners do their parts.
    fn complete(&mut self, command: impl Into<Command>) -> TaskId {
        let Outcome::Task(task) = self.accept(command.into()) else { panic!("it starts a task") };
        settle(self);
        task
    }

    fn opens(&mut self, volume: VolumeId) {
        let epoch = self.state.volume(volume).unwrap().epoch;
        self.accept(
            VolumeCommand::RecordVolumeStart { volume, start: VolumeStart { epoch, start_seq: Sequence(1) } }
                .into(),
        );
    }

    fn boots(&mut self, vm: VmId) {
        self.vm(vm).spec.clone().volumes().for_each(|volume| self.opens(volume));
        self.runs(vm);
    }

    fn reboots(&mut self, vm: VmId) {
        self.accept(
            VmCommand::RestartVm { vm, expect_epoch: self.epoch(vm), cause: RestartCause::Requested }.into(),
        );
        self.boots(vm);
    }

    fn powers_off(&mut self, vm: VmId) {
        self.accept(VmCommand::VmStopped { vm, epoch: self.epoch(vm), reason: StopReason::Poweroff }.into());
    }

    fn mounts_volumes(&mut self, vm: VmId) {
        let status = ContainerStatus { mounted: true, ..ContainerStatus::default() };
        self.accept(ContainerCommand::ReportStatus { vm, epoch: self.epoch(vm), status }.into());
    }

    fn collect_after(&mut self, ms: u64) {
        self.now_ms += ms;
        let _ = self.apply(ContainerCommand::CollectGarbage.into());
        assert_eq!(self.reject(ContainerCommand::CollectGarbage.into()), "NOT_DUE");
    }

    fn vm_named(&self, name: &str) -> VmId {
        self.state.resolve_vm(name).unwrap().id
    }

    /// Describes a container as its command and its mounts. `*` marks an empty volume.
    fn layout(&self, name: &str) -> String {
        let container = self.vm(self.vm_named(name)).running_spec().container.as_ref().unwrap();
        let mounts = container.mounts.iter().map(|it| {
            let mark = if self.state.is_empty_volume(it.volume) { "*" } else { "" };
            format!(" {}{mark}:{}", self.state.volume(it.volume).unwrap().name, it.path)
        });
        container.effective_process().arguments().into_iter().chain(mounts).collect()
    }

    fn plain_volumes(&self) -> Vec<&str> {
        let plain = self.state.volumes.values().filter(|it| !self.state.template_disks.contains(&it.id));
        plain.map(|volume| volume.name.as_str()).collect()
    }
}
