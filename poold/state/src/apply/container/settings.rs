//! Checks a container's settings against the pool state, and gives containers the pool's guest files.

use crate::{
    apply::{Applied, Change},
    command::SetVm,
    limits::CONTAINER_FILES_BYTES_MAX,
    outcome::Outcome,
    rejection::{ContainerRejection, Rejection, TemplateRejection, require_setting},
    spec::{ContainerSpec, VmSpec},
    state::{EventKind, GuestPackage, Vm},
};
use types::{ByteCount, VmId, VolumeId, container::ContainerKind};

impl Vm {
    /// Returns the settings and the root disk of a container.
    ///
    /// # Errors
    /// The VM is not a container.
    pub fn as_container(&self) -> Result<(&ContainerSpec, VolumeId), Rejection> {
        let container = self.spec.container.as_deref().zip(self.spec.root());
        container
            .ok_or_else(|| ContainerRejection::NotAContainer { object: format!("vm {}", self.name) }.into())
    }
}

impl Change<'_> {
    /// Checks the objects that the container of VM `id` refers to, and sets its guest files.
    pub(crate) fn complete_container(&self, id: VmId, spec: &mut VmSpec) -> Result<(), Rejection> {
        let Some(container) = &mut spec.container else { return Ok(()) };
        container.guest = self.state.guest.map(|package| package.images);
        let size = |hash| self.state.seed_texts.get(&hash).map(|text| text.bytes().len() as u64);
        let bytes = container.texts().map(size).sum::<Option<u64>>().ok_or(TemplateRejection::TextMissing)?;
        require_setting(bytes <= CONTAINER_FILES_BYTES_MAX, || {
            format!("its files are larger than {} together", ByteCount(CONTAINER_FILES_BYTES_MAX))
        })?;
        self.check_secrets(id, container)
    }

    /// Checks that a container with all its disks can boot.
    pub(crate) fn check_container_boots(&self, vm: &str, spec: &VmSpec) -> Result<(), Rejection> {
        let Some(container) = &spec.container else { return Ok(()) };
        spec.check_container()?;
        container.guest.ok_or(ContainerRejection::NoGuest)?;
        match spec.root() {
            None => Err(TemplateRejection::VmWithoutDisk { vm: vm.to_owned() }.into()),
            Some(root) if container.is_mounted(root) => self.reject_root_change(vm, root),
            Some(_) => check_command(container),
        }
    }

    /// Checks that a change of settings leaves the image and the root disk alone, since only an update changes them.
    pub(crate) fn check_keeps_root(&self, SetVm { vm, from, to, .. }: &SetVm) -> Result<(), Rejection> {
        let root = |spec: &VmSpec| spec.container.as_ref().map(|it| (it.image.clone(), spec.root()));
        if root(from) == root(to) {
            return Ok(());
        }
        let vm = self.state.vm(*vm)?;
        self.reject_root_change(&vm.name, vm.as_container()?.1)
    }

    fn reject_root_change(&self, vm: &str, root: VolumeId) -> Result<(), Rejection> {
        let volume = self.state.volume(root)?.name.clone();
        Err(ContainerRejection::RootDisk { vm: vm.to_owned(), volume }.into())
    }

    pub(super) fn set_guest(&mut self, package: GuestPackage) -> Applied {
        package.images.all().into_iter().try_for_each(|image| self.state.image(image).map(drop))?;
        let old = self.state.guest.replace(package);
        if old.is_some_and(|old| old.age >= package.age) {
            return Err(ContainerRejection::NotDue.into());
        }
        if old.is_some_and(|old| old.images == package.images) {
            return Ok(Outcome::Done);
        }
        let upgrade = |vm: &mut Vm| {
            let mut spec = vm.spec.clone();
            spec.container.iter_mut().for_each(|container| container.guest = Some(package.images));
            vm.set_desired_spec(spec);
        };
        self.state.vms.update(|vm| vm.spec.container.is_some(), upgrade);
        let object = format!("image {}", self.state.image(package.images.kernel)?.name);
        self.event(
            EventKind::Image,
            object,
            "containers get the new package poold-guest at their next boot".into(),
        );
        Ok(Outcome::Done)
    }
}

pub(super) fn check_command(container: &ContainerSpec) -> Result<(), Rejection> {
    let has_one = container.image.kind == ContainerKind::System
        || !container.effective_process().arguments().is_empty();
    require_setting(has_one, || "the image has no command; give one after `--`".into())
}
