//! Boot images (kernels, initrds, CDs and firmware): creation, deletion and the hosts that hold them.

use crate::{
    apply::{Applied, Change, check_name, check_object_limit, find_mut},
    limits::IMAGES_MAX,
    outcome::Outcome,
    rejection::{ObjectKind, PcRejection, Rejection},
    spec::VmSpec,
    state::{ContentHash, EventKind, FirmwareSupport, Image, Vm, VmSnapshot},
};
use types::{ByteCount, HostId, ImageId};

impl Change<'_> {
    pub(crate) fn create_image(
        &mut self,
        name: &str,
        blake3: ContentHash,
        size: ByteCount,
        holders: &[HostId],
        firmware: Option<FirmwareSupport>,
    ) -> Applied {
        check_name(ObjectKind::Image, name, self.state.images.values().map(|image| image.name.as_str()))?;
        check_object_limit(ObjectKind::Image, self.state.images.len(), IMAGES_MAX)?;
        let mut distinct = holders.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        if distinct.is_empty() {
            return Err(Rejection::ImageWithoutHolder { image: name.to_owned() });
        }
        for holder in &distinct {
            self.check_member(*holder)?;
        }
        let id = ImageId(self.index);
        let (name, created_ms) = (name.to_owned(), self.creation_ms());
        let image = Image { id, name, blake3, size, holders: distinct, created_ms, firmware };
        let object = format!("image {}", image.name);
        self.state.images.insert(id, image);
        self.event(EventKind::Image, object, format!("imported, {size}"));
        Ok(Outcome::Image(id))
    }

    pub(crate) fn add_image_holder(&mut self, id: ImageId, host: HostId) -> Applied {
        self.check_member(host)?;
        let image = find_mut(&mut self.state.images, &id, ObjectKind::Image)?;
        if !image.holders.contains(&host) {
            image.holders.push(host);
            image.holders.sort_unstable();
            let object = format!("image {}", image.name);
            let message = format!("also held by host {}", self.state.host_name(host));
            self.event(EventKind::Image, object, message);
        }
        Ok(Outcome::Image(id))
    }

    pub(crate) fn delete_image(&mut self, id: ImageId) -> Applied {
        let name = self.state.image(id)?.name.clone();
        let names = |spec: &VmSpec| spec.images().any(|image| image == id);
        // A VM that is starting still needs the images it was started with, even if its settings have changed.
        let uses = |vm: &&Vm| names(&vm.spec) || names(vm.running_spec());
        if let Some(vm) = self.state.vms.values().find(uses) {
            if vm.spec.pc.as_ref().is_some_and(|pc| pc.cdroms.contains(&Some(id))) {
                return Err(PcRejection::Inserted { image: name, vm: vm.name.clone() }.into());
            }
            return Err(Rejection::ImageInUse { image: name, vm: vm.name.clone() });
        }
        let needs = |it: &&VmSnapshot| {
            it.memory.as_ref().is_some_and(|it| it.spec.resumes_with_images() && names(&it.spec))
        };
        if let Some(snapshot) = self.state.vm_snapshots.values().find(needs) {
            let snapshot = self.state.vm_snapshot_name(snapshot.id);
            return Err(PcRejection::ImageOfSnapshot { image: name, snapshot }.into());
        }
        self.check_image_unused_by_templates(id)?;
        self.state.images.remove(&id);
        self.state.guest.take_if(|package| package.images.all().contains(&id));
        self.event(EventKind::Image, format!("image {name}"), "deleted".into());
        Ok(Outcome::Image(id))
    }

    pub(crate) fn check_member(&self, host: HostId) -> Result<(), Rejection> {
        let host = self.state.host(host)?;
        if host.is_member() { Ok(()) } else { Err(Rejection::HostRemoved { host: host.name.clone() }) }
    }
}
