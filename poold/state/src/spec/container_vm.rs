//! The settings of a VM as far as they depend on its container.

use super::{ContainerSpec, GuestImages, Mount, NewMount, PciBus, VmSpec};
use crate::{
    limits::{CMDLINE_BYTES_MAX, CONTAINER_MEMORY_BYTES_MIN, VM_MEMORY_BYTES_MIN},
    rejection::{Rejection, require_setting as require},
    spec::content_hash::ContentHash,
};
use types::{
    ByteCount, VolumeId,
    container::ContainerImage,
    defaults::{CONTAINER_MEMORY_DEFAULT, CONTAINER_VCPUS_DEFAULT},
    pc::{DiskModel, Firmware, GuestOs, NicModel},
};

impl VmSpec {
    /// Returns the settings for the template of a container image.
    #[must_use]
    pub fn of_container(image: ContainerImage) -> Self {
        Self {
            vcpus: CONTAINER_VCPUS_DEFAULT,
            memory: CONTAINER_MEMORY_DEFAULT,
            pci: Some(PciBus::default()),
            container: Some(Box::new(ContainerSpec { image, ..ContainerSpec::default() })),
            ..Self::default()
        }
    }

    /// Returns the root disk of a container.
    #[must_use]
    pub fn root(&self) -> Option<VolumeId> {
        self.container.as_ref().and_then(|_| self.disk_volumes().next())
    }

    /// Returns the images that a container boots.
    #[must_use]
    pub fn guest(&self) -> Option<GuestImages> {
        self.container.as_ref()?.guest
    }

    /// Returns whether the VM needs its images after its boot: QEMU loads them again, and a container reads its tools.
    #[must_use]
    pub fn resumes_with_images(&self) -> bool {
        self.pc.is_some() || self.container.is_some()
    }

    /// Returns whether the VM gets a cloud-init seed disk. The login in a container's seed is set up by its agent.
    #[must_use]
    pub fn has_cloud_init(&self) -> bool {
        self.seed.is_some() && self.container.is_none()
    }

    pub fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.container.iter().flat_map(|container| &container.mounts)
    }

    /// Returns whether a container has a disk as its root or mounts it. Such a disk changes only at a boot.
    #[must_use]
    pub fn is_container_disk(&self, volume: VolumeId) -> bool {
        self.root() == Some(volume) || self.mounts().any(|mount| mount.volume == volume)
    }

    /// Returns the keys of the cloud-init texts and of a container's files.
    pub fn texts(&self) -> impl Iterator<Item = ContentHash> {
        let files = self.container.iter().flat_map(|container| container.texts());
        self.seed.iter().flat_map(|seed| seed.texts()).chain(files)
    }

    /// Replaces the container's settings, and adds and removes the disks of its mounts.
    pub fn set_container(&mut self, new: ContainerSpec) {
        let old = self.container.take().unwrap_or_default();
        self.disks.retain(|disk| !old.is_mounted(disk.volume) || new.is_mounted(disk.volume));
        for mount in &new.mounts {
            if !self.disks.contains(&mount.volume.into()) {
                self.disks.push(mount.volume.into());
            }
        }
        self.container = Some(Box::new(new));
    }

    /// Mounts the `volumes` that were created for `mounts`.
    pub(crate) fn add_mounts(&mut self, mounts: &[NewMount], volumes: &[VolumeId]) {
        let Some(container) = &mut self.container else { return };
        for (NewMount { path, read_only, folder_digest, .. }, volume) in mounts.iter().zip(volumes) {
            container.mounts.push(Mount {
                volume: *volume,
                path: path.clone(),
                read_only: *read_only,
                folder_digest: folder_digest.clone(),
            });
            self.disks.push((*volume).into());
        }
    }

    /// Turns a container's settings into those of an image of its root, as `docker commit` does.
    pub fn commit_container(&mut self) {
        let Some(container) = self.container.as_deref_mut() else { return };
        let defaults = container.effective_process();
        let ContainerImage { kind, volumes, .. } = container.image.clone();
        let image = ContainerImage { kind, defaults, volumes, ..ContainerImage::default() };
        *container = ContainerSpec { image, ..ContainerSpec::default() };
    }

    pub(crate) fn check_container(&self) -> Result<(), Rejection> {
        let Some(container) = &self.container else { return Ok(()) };
        container.check(&[])?;
        let (memory, cmdline_max) = (self.memory, CMDLINE_BYTES_MAX / 2);
        require(memory.0 >= CONTAINER_MEMORY_BYTES_MIN, || {
            format!(
                "it needs at least {} of memory, which includes its kernel",
                ByteCount(CONTAINER_MEMORY_BYTES_MIN)
            )
        })?;
        let least = ByteCount(VM_MEMORY_BYTES_MIN);
        require(container.reservation.is_none_or(|it| (least..=memory).contains(&it)), || {
            format!("its memory reservation must be between {least} and its memory of {memory}")
        })?;
        require(self.kernel.or(self.initrd).is_none(), || {
            "it boots the kernel of the package poold-guest, and takes no other kernel or initrd".into()
        })?;
        require(self.cmdline.len() <= cmdline_max, || {
            format!("its kernel command line can have at most {cmdline_max} bytes")
        })?;
        require(self.seed.iter().all(|seed| seed.texts().next().is_none()), || {
            "it has no cloud-init, and takes no user data or network configuration; use --env or --file"
                .into()
        })?;
        require(self.pci.is_some(), || "it needs the PCI bus".into())?;
        if let Some(pc) = &self.pc {
            let is_virtio =
                pc.disk_models.values().chain([&pc.disk_model]).all(|it| *it == DiskModel::Virtio)
                    && pc.nic_models.values().chain([&pc.nic_model]).all(|it| *it == NicModel::Virtio);
            require(
                is_virtio && (pc.os, pc.firmware, pc.tpm) == (GuestOs::Linux, Firmware::Bios, false),
                || "on the q35 machine it needs Linux, the BIOS and virtio devices, and has no TPM".into(),
            )?;
        }
        self.mounts().try_for_each(|Mount { volume, path, .. }| {
            require(self.disks.contains(&(*volume).into()), || {
                format!("the volume at {path} is not one of its disks")
            })
        })
    }
}
