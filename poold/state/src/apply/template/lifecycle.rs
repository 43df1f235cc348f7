//! Applies commands for VM templates: import, deletion, creating VMs from them, and managing their volumes. The
//! provisioning steps are in a separate module.

use crate::replay::OldRule;
use crate::{
    apply::{
        Applied, Change, check_name, check_object_limit, check_range, find_mut, volume::lifecycle::check_size,
    },
    command::{CreateVm, TransferEnd},
    limits::{LOGIN_BYTES_MAX, TEMPLATE_SOURCE_BYTES_MAX, VMS_MAX},
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection, TemplateRejection, VolumeRejection},
    spec::VmSpec,
    state::{
        AfterProvisioning, BackupSource, DiskProvisioning, EventKind, NewTemplate, NewVm, PoolState, Product,
        SnapshotState, TaskKind, TaskState, Template, TemplateVersion, TransferKey, Vm, Volume,
    },
};
use std::collections::BTreeSet;
use types::{ByteCount, ImageId, SnapshotId, TemplateId, VmId, VolumeId};

impl PoolState {
    /// Returns the VMs whose disks are clones of a template, or of one version of it.
    pub fn vms_of<'a>(
        &'a self,
        template: &'a Template,
        version: Option<u32>,
    ) -> impl Iterator<Item = &'a Vm> + 'a {
        let versions = template.versions.iter().filter(move |it| version.is_none_or(|it2| it.number == it2));
        let disks: BTreeSet<SnapshotId> =
            versions.flat_map(TemplateVersion::sets).flatten().copied().collect();
        let is_clone = move |volume: VolumeId| {
            let origin = self.volumes.get(&volume).and_then(|volume| volume.origin);
            origin.is_some_and(|origin| disks.contains(&origin))
        };
        self.vms.values().filter(move |vm| vm.attached().into_iter().any(&is_clone))
    }

    /// Validates the settings of a new template, as far as possible before its disk exists.
    ///
    /// # Errors
    /// Fails if the name is invalid, a value is out of range, or the template limit is reached.
    pub fn check_new_template(&self, new: &NewTemplate) -> Result<(), Rejection> {
        let NewTemplate { name, user, spec, source, automatic } = new;
        if self.replays(OldRule::PlainTemplates) && (spec.cpu_level.is_some() || *automatic) {
            let (needed, present) = (OldRule::PlainTemplates.ended_at(), self.settings.feature_level);
            return Err(crate::GovernRejection::LevelTooLow { needed, present }.into());
        }
        let texts = source.iter().flat_map(|it| [&it.system, &it.entry, &it.checksum]);
        let source_bytes = texts.map(|text| text.len() as u64).sum();
        check_range(Field::TemplateSource, source_bytes, 0, TEMPLATE_SOURCE_BYTES_MAX)?;
        check_name(ObjectKind::Template, name, std::iter::empty())?;
        if name.parse::<TemplateId>().is_ok() {
            return Err(Rejection::BadName { name: name.clone() });
        }
        if !self.templates.values().any(|template| template.name == *name) {
            check_object_limit(ObjectKind::Template, self.templates.len(), self.templates_max())?;
        }
        check_range(Field::Login, user.len() as u64, 0, LOGIN_BYTES_MAX)?;
        spec.check(self.disks_max(spec))
    }

    /// Returns the template volumes that no template version or provisioning task needs any more.
    pub(crate) fn unneeded_template_disks(&self) -> Vec<VolumeId> {
        if self.template_disks.is_empty() {
            return Vec::new();
        }
        let volume_of = |id: SnapshotId| self.snapshots.get(&id).map(|snapshot| snapshot.volume);
        let versions = self.templates.values().flat_map(|template| &template.versions);
        let kept = versions.flat_map(TemplateVersion::sets).flatten().copied().filter_map(volume_of);
        let provisionings = self.provisionings.values().flat_map(|provisioning| &provisioning.disks);
        let being_made =
            provisionings.flat_map(|disk| disk.volume.into_iter().chain(disk.origin.and_then(volume_of)));
        let being_read = self
            .template_disks
            .keys()
            .copied()
            .filter(|id| self.volumes.get(id).is_some_and(|it| self.is_read_for_backup(it)));
        let needed: BTreeSet<VolumeId> = kept.chain(being_made).chain(being_read).collect();
        self.template_disks.keys().copied().filter(|disk| !needed.contains(disk)).collect()
    }

    /// Returns the names of VMs that are still being cloned or provisioned.
    pub(crate) fn pending_vm_names(&self) -> impl Iterator<Item = &str> {
        let clones = self.clonings.values().map(|cloning| cloning.name.as_str());
        clones.chain(self.provisionings.values().filter_map(|provisioning| match &provisioning.product {
            Product::Vm(vm) => Some(vm.name.as_str()),
            Product::Template(_) | Product::Copy(_) | Product::Update(_) => None,
        }))
    }
}

impl Change<'_> {
    pub(crate) fn import_template(
        &mut self,
        volume: VolumeId,
        key: TransferKey,
        new: &NewTemplate,
    ) -> Applied {
        let template = self.checked_template(new)?;
        self.end_transfer_session_by_key(volume, key, &TransferEnd::Done)?;
        self.state.template_disks.insert(volume, template.name.clone());
        let disk = DiskProvisioning { volume: Some(volume), ..DiskProvisioning::default() };
        let product = Product::Template(Box::new(template));
        Ok(Outcome::Task(self.begin_provisioning(TaskKind::TemplateCreate, product, vec![disk])))
    }

    pub(crate) fn template_from_vm(&mut self, id: VmId, new: &NewTemplate) -> Applied {
        self.state.check_not_importing(id)?;
        let mut template = self.checked_template(new)?;
        let vm = self.state.vm(id)?;
        // A container's root has changed since the pull, so the image's reference must not lead to this template.
        if let Some(container) = &mut template.spec.container {
            container.image.reference.clear();
            // The content has no digest, but updates must tell two such images apart.
            container.image.digest = format!("revision:{}", self.index);
        }
        // A template has one model for all disks, so it takes the one from which the guest is known to boot.
        if let (Some(pc), Some(first)) = (&mut template.spec.pc, vm.spec.disk_volumes().next()) {
            pc.disk_model = new.spec.disk_model(first);
        }
        let name = vm.name.clone();
        if vm.spec.disks.is_empty() {
            return Err(TemplateRejection::VmWithoutDisk { vm: name }.into());
        }
        // The image of a container is only its root disk.
        let sources: Vec<_> =
            vm.spec.root().map_or_else(|| vm.spec.disk_volumes().collect(), |root| vec![root]);
        if sources.len() > 1 && !self.state.disks_are_quiescent(id, &vm.spec) {
            return Err(
                VolumeRejection::DisksNotQuiescent { vm: name, disks: vm.spec.disks.len() as u64 }.into()
            );
        }
        self.check_none_served(&sources)?;
        let disk = |source| DiskProvisioning { source: Some(source), ..DiskProvisioning::default() };
        let disks = sources.into_iter().map(disk).collect();
        let product = Product::Template(Box::new(template));
        Ok(Outcome::Task(self.begin_provisioning(TaskKind::TemplateCreate, product, disks)))
    }

    /// Validates a new template and strips the VM-specific settings (NICs, host name, cloud-init seed, UUID, firmware
    /// volume). The template's disks are added later, during provisioning.
    pub(crate) fn checked_template(&self, new: &NewTemplate) -> Result<NewTemplate, Rejection> {
        self.state.check_new_template(new)?;
        let mut spec = VmSpec {
            disks: Vec::new(),
            nics: Vec::new(),
            hostname: None,
            firewall: Default::default(),
            seed: None,
            ..new.spec.clone()
        };
        if let Some(pc) = &mut spec.pc {
            pc.clear_identity();
            pc.firmware_volume = None;
        }
        let mut spec = self.checked_spec(VmId(self.index), &spec)?;
        if let Some(container) = &mut spec.container {
            (container.guest, container.secrets, container.files) = Default::default();
        }
        Ok(NewTemplate { spec, ..new.clone() })
    }

    /// Starts provisioning a VM from a template. Validates as much as possible first, so that a bad request fails
    /// before any disk is cloned.
    pub(crate) fn create_from_template(&mut self, id: TemplateId, number: u32, new: &NewVm) -> Applied {
        let template = self.state.template(id)?;
        let no_version = || TemplateRejection::NoVersion { template: template.name.clone(), version: number };
        let version = template.version(number).ok_or_else(no_version)?;
        let vm = VmId(self.index);
        // Find the host on which the new VM would be placed if the location of its disks were ignored.
        let host =
            || new.host.or_else(|| self.state.host_for(&Vm::unused(vm, &new.name, new.spec.clone())).ok());
        let origins = self.state.disks_for(template, version, host)?;
        let first = origins.first().and_then(|origin| self.state.snapshots.get(origin));
        let new = &self.with_container_disks(new, first.map(|snapshot| snapshot.size).unwrap_or_default())?;
        if let Some((size, snapshot)) = new.disk_size.zip(first) {
            check_size(size)?;
            if size < snapshot.size {
                let (template, version) = (template.name.clone(), number);
                let (size, wanted) = (snapshot.size, size);
                return Err(TemplateRejection::DiskWouldShrink { template, version, size, wanted }.into());
            }
        }
        self.check_new_vm(new, origins.len())?;
        let disk = |origin| DiskProvisioning { origin: Some(origin), ..DiskProvisioning::default() };
        let product = Product::Vm(Box::new(new.clone()));
        let sizes = new.empty_disks.iter().copied().chain(new.new_mounts.iter().map(|mount| mount.size));
        let empty = sizes.map(DiskProvisioning::of_size);
        let disks = origins.into_iter().map(disk).chain(empty).collect();
        Ok(Outcome::Task(self.begin_provisioning(TaskKind::VmCreate, product, disks)))
    }

    /// Starts provisioning a VM with empty disks. That takes further entries, since an entry creates only one
    /// volume, and the VM may need `more` disks and a firmware volume.
    pub(crate) fn create_vm_with_disk(
        &mut self,
        create: &CreateVm,
        size: ByteCount,
        more: &[ByteCount],
    ) -> Applied {
        let CreateVm { name, spec } = create.clone();
        let new = NewVm {
            name,
            spec,
            disk_size: None,
            then: AfterProvisioning::Stay,
            empty_disks: more.to_vec(),
            host: None,
            new_mounts: Vec::new(),
        };
        self.check_new_vm(&new, usize::from(size.0 > 0))?;
        let mut disks = Vec::new();
        if size.0 > 0 {
            self.create_volume(&self.state.new_disk_name(&new.name, 0), size, None)?;
            disks
                .push(DiskProvisioning { volume: Some(VolumeId(self.index)), ..DiskProvisioning::default() });
        }
        disks.extend(more.iter().copied().map(DiskProvisioning::of_size));
        Ok(Outcome::Task(self.begin_provisioning(TaskKind::VmCreate, Product::Vm(Box::new(new)), disks)))
    }

    /// Validates a VM that is to be provisioned with `new_disks` disks besides its `empty_disks`.
    fn check_new_vm(&self, new: &NewVm, new_disks: usize) -> Result<(), Rejection> {
        let vm = VmId(self.index);
        let names = self.state.vms.values().map(|vm| vm.name.as_str()).chain(self.state.pending_vm_names());
        check_name(ObjectKind::Vm, &new.name, names)?;
        let vms = self.state.vms.len() + self.state.clonings.len() + self.state.provisionings.len();
        check_object_limit(ObjectKind::Vm, vms, VMS_MAX)?;
        for position in 0..new_disks {
            let names = self.state.volumes.values().map(|volume| volume.name.as_str());
            check_name(ObjectKind::Volume, &self.state.new_disk_name(&new.name, position), names)?;
        }
        new.empty_disks.iter().copied().try_for_each(check_size)?;
        let disks = new_disks + new.empty_disks.len() + new.spec.disks.len() + new.new_mounts.len();
        check_range(Field::Disks, disks as u64, 0, self.state.disks_max(&new.spec) as u64)?;
        let spec = self.checked_spec(vm, &new.spec)?;
        if let Some(pc) = &spec.pc {
            self.state.firmware_for(pc)?;
        }
        if new.then == AfterProvisioning::Start {
            let vm = Vm::unused(vm, &new.name, spec);
            match new.host {
                Some(host) => self.state.check_fits(&vm, host),
                None => self.state.host_for(&vm).map(drop),
            }?;
        }
        Ok(())
    }

    /// Deletes a template or one of its versions; a deleted template's name is free immediately. Its volumes are
    /// deleted once no clone operation needs them. Blocks shared with clones stay in the stores.
    pub(crate) fn delete_template(&mut self, id: TemplateId, version: Option<u32>) -> Applied {
        let template = find_mut(&mut self.state.templates, &id, ObjectKind::Template)?;
        let name = template.name.clone();
        if let Some(version) = version {
            if template.version(version).is_none() {
                return Err(TemplateRejection::NoVersion { template: name, version }.into());
            }
            template.versions.retain(|other| other.number != version);
        }
        if version.is_none() || template.versions.is_empty() {
            self.forget_backup_source(BackupSource::Template(id))?;
            self.state.templates.remove(&id);
        }
        let what = version.map_or_else(String::new, |version| format!("version {version} "));
        let message = format!("{what}deleted by {}", self.principal);
        self.event(EventKind::Template, format!("template {name}"), message);
        Ok(Outcome::Done)
    }

    pub(crate) fn drop_template_disk(&mut self, id: VolumeId) -> Applied {
        if !self.state.unneeded_template_disks().contains(&id) {
            return Err(TemplateRejection::DiskNeeded { volume: id.to_string() }.into());
        }
        self.state.template_disks.remove(&id);
        // If the template disk is an unfinished linked clone, abort the cloning, which also deletes the volume.
        if self.state.volumes.contains(&id) {
            self.abort_rewrite(id, "the template is not needed any more")?;
        }
        // If the template disk is an unfinished full copy, abort the copying, which also deletes the volume.
        if self.state.volumes.get(&id).is_some_and(Volume::is_being_filled) {
            self.end_transfer_session(id, TaskState::Cancelled)?;
        }
        if !self.state.volumes.contains(&id) {
            return Ok(Outcome::Done);
        }
        let snapshots: Vec<SnapshotId> = self.state.snapshots_of(id).map(|snapshot| snapshot.id).collect();
        for snapshot in snapshots {
            if let Some(user) = self.state.volume_using_snapshot(snapshot) {
                let (snapshot, volume) = (self.state.snapshot_name(snapshot), user.name.clone());
                return Err(VolumeRejection::SnapshotInUse { snapshot, volume }.into());
            }
            self.end_snapshot_task(snapshot, TaskState::Cancelled)?;
            self.set_snapshot(snapshot, SnapshotState::Deleting { task: None })?;
        }
        self.delete_volume(id)?;
        Ok(Outcome::Done)
    }

    /// Checks that a volume doesn't belong to a template, because template disks are immutable.
    pub(crate) fn check_not_template_disk(&self, id: VolumeId) -> Result<(), Rejection> {
        let Some(template) = self.state.template_disks.get(&id) else { return Ok(()) };
        let (volume, template) = (self.state.volume(id)?.name.clone(), template.clone());
        Err(TemplateRejection::DiskOfTemplate { volume, template }.into())
    }

    /// Checks that no template boots from an image.
    pub(crate) fn check_image_unused_by_templates(&self, id: ImageId) -> Result<(), Rejection> {
        let boots = |spec: &VmSpec| spec.images().any(|image| image == id);
        let uses = |template: &&Template| template.versions.iter().any(|version| boots(&version.spec));
        let Some(template) = self.state.templates.values().find(uses) else { return Ok(()) };
        let (image, template) = (self.state.image(id)?.name.clone(), template.name.clone());
        Err(TemplateRejection::BootsFrom { image, template }.into())
    }
}
