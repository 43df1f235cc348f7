//! The settings in a backup's `vm.json`, and their translation into the pool that restores it.
//!
//! This is a stored format. It has the VM's spec as the pool state stores it, with the names behind its IDs.

use super::{process::unexpected_reply, surroundings::Surroundings};
use backup_protocol::{DISK_PREFIX, Description, Part, Reply};
use pool_state::{
    PoolState,
    command::{RestoredVm, SavedTemplate},
    features::Feature,
    state::{
        BackupSource, Capture, ContentHash, FirmwareSupport, LibtpmsRelease, Metadata, NicSpec,
        RestoreOptions, RuleSet, TemplateVersion, VmSpec, VolumeIdentity, VolumeLimits,
    },
};
use poold_core::status::{detailed, found};
use proto::{ImageId, NetworkId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Code, Status};

/// The folder of the volume with the UEFI variables and the TPM.
pub(super) const FIRMWARE_FOLDER: &str = "firmware-volume";

/// Everything in a backup besides the data of its parts.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// `None` in the backup of a volume.
    pub spec: Option<Box<VmSpec>>,
    /// The I/O limits of each disk.
    pub(super) limits: Vec<VolumeLimits>,
    networks: BTreeMap<NetworkId, String>,
    cluster: String,
    images: BTreeMap<ImageId, SavedImage>,
    seed_texts: Vec<Vec<u8>>,
    libtpms: Option<LibtpmsRelease>,
    /// The metadata of the VM or volume.
    pub metadata: Metadata,
    /// The identity of each disk, then that of the firmware volume. Empty in backups of release 0.3.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<VolumeIdentity>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) template: Option<SavedTemplate>,
    /// The rule sets that applied to the VM. Without `surroundings`, only those that it named.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rule_sets: Vec<RuleSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub surroundings: Option<Surroundings>,
}

/// An image that the VM uses.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedImage {
    pub(super) name: String,
    pub(super) blake3: ContentHash,
    pub(super) firmware: Option<FirmwareSupport>,
}

/// A backup's description and settings.
pub struct Manifest {
    pub description: Description,
    pub settings: Settings,
}

/// A VM in the terms of the restoring pool.
pub struct Translated {
    pub vm: RestoredVm,
    /// A sentence for each setting that differs from the backup.
    pub notes: Vec<String>,
}

impl SavedImage {
    pub(super) fn folder(&self) -> String {
        format!("image-{}", self.blake3)
    }

    /// Returns the pool's image with the same content, preferring that of the same name.
    pub(super) fn in_pool(&self, state: &PoolState) -> Option<ImageId> {
        let same =
            state.images.values().filter(|it| (it.blake3, it.firmware) == (self.blake3, self.firmware));
        same.filter(|image| !image.holders.is_empty())
            .min_by_key(|image| image.name != self.name)
            .map(|image| image.id)
    }
}

impl Manifest {
    /// Parses the reply to a `Manifest` request.
    ///
    /// # Errors
    /// The settings are malformed, or have a field that this release doesn't know.
    pub fn parse(reply: Reply) -> Result<Self, Status> {
        let Reply::Manifest { description, settings } = reply else { return Err(unexpected_reply()) };
        let mut unknown = None;
        let parsed =
            serde_ignored::deserialize(settings, |field| unknown = Some(format!("unknown field {field}")));
        let settings = parsed.map_err(|error| error.to_string()).and_then(|it| unknown.map_or(Ok(it), Err));
        let settings = settings.map_err(|problem| {
            let (object, cause) =
                (format!("backup of {}", description.name), format!("its settings can't be read: {problem}"));
            let remedy = "upgrade poold, or restore its disks with restic";
            detailed(Code::FailedPrecondition, "BACKUP_TOO_NEW", &object, remedy, &cause)
        })?;
        Ok(Self { description, settings })
    }

    /// Returns the guest's disks in order.
    pub fn disks(&self) -> impl Iterator<Item = &Part> {
        self.description.parts.iter().filter(|part| part.folder.starts_with(DISK_PREFIX))
    }

    /// Returns the identity of a volume in a backup of the repository at `path`. Release 0.3 stored its name and its ID.
    #[must_use]
    pub fn identity(&self, part: &Part, path: &str) -> VolumeIdentity {
        let position = self.description.parts.iter().position(|other| other == part).unwrap_or_default();
        if let Some(saved) = self.settings.volumes.get(position) {
            return saved.clone();
        }
        let known = VolumeIdentity {
            name: part.name.clone(),
            serial: part.name.clone(),
            ..VolumeIdentity::default()
        };
        let Some(spec) = &self.settings.spec else {
            return VolumeIdentity {
                path: path.to_owned(),
                metadata: Some(self.settings.metadata.clone()),
                ..known
            };
        };
        let path = path
            .split_once('-')
            .zip(spec.volumes().nth(position))
            .map(|((pool, _), id)| format!("{pool}-{id}"));
        let number = part.name.strip_prefix(&format!("{}-disk", self.description.name));
        let is_own = part.folder == FIRMWARE_FOLDER
            || number.is_some_and(|it| it.starts_with(|first: char| first.is_ascii_digit()));
        VolumeIdentity { path: path.unwrap_or_default(), is_own, ..known }
    }

    /// Returns a container's mounts as disk numbers and paths, outer ones first.
    #[must_use]
    pub fn mounts(&self) -> Vec<(u8, String)> {
        let Some(spec) = &self.settings.spec else { return Vec::new() };
        let mounted =
            |(number, id)| Some((number, spec.mounts().find(|mount| mount.volume == id)?.path.clone()));
        let mut mounts: Vec<_> = (0..=u8::MAX).zip(spec.disk_volumes()).filter_map(mounted).collect();
        mounts.sort_by(|one, other| one.1.cmp(&other.1));
        mounts
    }

    pub(super) fn part(&self, folder: &str) -> Result<&Part, Status> {
        let part = self.description.parts.iter().find(|part| part.folder == folder);
        part.ok_or_else(|| Status::data_loss(format!("the backup has no folder {folder}")))
    }
}

impl Settings {
    pub(super) fn of(
        state: &PoolState,
        source: Option<BackupSource>,
        capture: &Capture,
    ) -> Result<Self, Status> {
        let limits = capture.disks.iter().map(|disk| Ok(found(state.volume(disk.volume))?.limits));
        let metadata = match source {
            Some(BackupSource::Vm(id)) => found(state.vm(id))?.metadata.clone(),
            Some(BackupSource::Volume(id)) => found(state.volume(id))?.metadata.clone(),
            Some(BackupSource::Template(id)) => found(state.template(id))?.metadata.clone(),
            Some(BackupSource::Pool) | None => Metadata::default(),
        };
        let mut settings =
            Self { metadata, limits: limits.collect::<Result<_, Status>>()?, ..Self::default() };
        if let Some(BackupSource::Template(id)) = source {
            let is_read = |it: &&TemplateVersion| {
                it.sets().any(|set| set.iter().eq(capture.disks.iter().map(|disk| &disk.snapshot)))
            };
            let version = found(state.template(id))?.versions.iter().find(is_read).cloned();
            let TemplateVersion { number, user, source, .. } =
                version.ok_or_else(|| Status::aborted("the version was deleted"))?;
            settings.template = Some(SavedTemplate { number, user, source });
        } else {
            let volumes = capture.disks.iter().filter_map(|disk| state.volumes.get(&disk.volume));
            settings.volumes = volumes.map(|volume| state.volume_identity(volume)).collect();
        }
        let Some(spec) = &capture.spec else { return Ok(settings) };
        let changed =
            || Status::failed_precondition("the VM's boot settings changed during the run; run it again");
        settings.rule_sets =
            spec.firewall.iter().filter_map(|name| state.rule_sets.get(name)).cloned().collect();
        if let Some(BackupSource::Vm(id)) = source.filter(|_| state.has_feature(Feature::FaithfulCopies)) {
            let vm = found(state.vm(id))?;
            let is_selected =
                |set: &&RuleSet| set.selects(&vm.metadata.labels) && !spec.firewall.contains(&set.name);
            settings.rule_sets.extend(state.rule_sets.values().filter(is_selected).cloned());
            settings.surroundings = Some(Surroundings::of(state, vm, spec, &settings.rule_sets));
        }
        for id in spec.nics.iter().map(|nic| nic.network) {
            settings
                .networks
                .insert(id, state.networks.get(&id).map_or_else(|| id.to_string(), |it| it.name.clone()));
        }
        for image in spec.images().filter_map(|id| state.images.get(&id)) {
            let saved =
                SavedImage { name: image.name.clone(), blake3: image.blake3, firmware: image.firmware };
            settings.images.insert(image.id, saved);
        }
        if boot_images(spec).any(|id| !settings.images.contains_key(&id)) {
            return Err(changed());
        }
        for hash in spec.texts() {
            settings.seed_texts.push(state.seed_texts.get(&hash).ok_or_else(changed)?.bytes().to_vec());
        }
        let firmware = spec.firmware_volume().and_then(|id| state.volumes.get(&id));
        settings.libtpms = firmware.and_then(|volume| state.vm_with_firmware_in(volume)?.libtpms);
        Ok(Self { spec: Some(spec.clone()), cluster: state.cluster_name(spec.cluster), ..settings })
    }

    /// Returns the images whose content is in the backup, which are all but the CDs and a container's guest files.
    pub(super) fn distinct_images(&self) -> Vec<&SavedImage> {
        let mut seen = BTreeSet::new();
        let images =
            self.spec.iter().flat_map(|spec| boot_images(spec)).filter_map(|id| self.images.get(&id));
        images.filter(|image| seen.insert(image.blake3)).collect()
    }

    /// Returns the names of the networks of the VM's NICs.
    pub fn networks(&self) -> impl Iterator<Item = &String> {
        self.networks.values()
    }

    /// Returns the same networks with the IDs that they had.
    pub fn network_ids(&self) -> impl Iterator<Item = (&NetworkId, &String)> {
        self.networks.iter()
    }

    /// Translates the VM, without its volumes. Images that the pool lacks are left out.
    ///
    /// # Errors
    /// The backup has no VM, or a network is unknown.
    pub fn translate(&self, state: &PoolState, options: &RestoreOptions) -> Result<Translated, Status> {
        let old = self
            .spec
            .as_deref()
            .ok_or_else(|| Status::failed_precondition("the backup is not that of a VM"))?;
        let image = |id: Option<ImageId>| self.images.get(&id?)?.in_pool(state);
        let mut notes = Vec::new();
        let cluster = state.resolve_cluster(&self.cluster).unwrap_or_else(|_| {
            notes.push(format!(
                "the pool has no cluster {}, so the VM joins the default cluster",
                self.cluster
            ));
            None
        });
        let mut spec = VmSpec {
            disks: Vec::new(),
            kernel: image(old.kernel),
            initrd: image(old.initrd),
            nics: self.translate_nics(state, &old.nics, &options.networks)?,
            cluster: cluster.map(|cluster| cluster.id),
            ..old.clone()
        };
        if let Some(bus) = &mut spec.pci {
            bus.disks.clear();
        }
        if let Some(container) = &mut spec.container {
            (container.mounts, container.guest) = (Vec::new(), None);
        }
        if let Some(pc) = &mut spec.pc {
            (pc.firmware_image, pc.firmware_volume) = (image(pc.firmware_image), None);
            pc.disk_models.clear();
            let absent =
                pc.media().filter_map(|id| self.images.get(&id)).filter(|cd| cd.in_pool(state).is_none());
            notes
                .extend(absent.map(|cd| format!("the pool lacks the CD {}, so its drive is empty", cd.name)));
            pc.cdroms.iter_mut().for_each(|drive| *drive = image(*drive));
        }
        let shares_mac =
            |other: &VmSpec| other.nics.iter().any(|nic| spec.nics.iter().any(|own| own.mac == nic.mac));
        if let Some(other) =
            state.vms.values().find(|vm| Some(vm.id) != options.replace && shares_mac(&vm.spec))
        {
            notes.push(format!(
                "the VM gets new network addresses, since vm {} has the original ones",
                other.name
            ));
        }
        match &self.surroundings {
            Some(surroundings) => notes.extend(surroundings.notes(state, &spec, options.replace.is_some())),
            // In its own pool, the selectors of today reach the VM.
            None if options.is_foreign && self.template.is_none() && !spec.nics.is_empty() => notes.push(
                "the backup is from before level 8, and lacks the rule sets that reached the VM by a selector; attach them before you start it".to_owned(),
            ),
            None => {}
        }
        let peer_sets =
            self.surroundings.iter().filter(|_| options.is_foreign).flat_map(|it| it.peer_sets.clone());
        let disk_models = old.disk_volumes().map(|disk| old.disk_model(disk)).collect();
        let seed_texts = self.seed_texts.iter().cloned().map(Into::into).collect();
        Ok(Translated {
            vm: RestoredVm {
                spec,
                disk_models,
                firmware: None,
                seed_texts,
                libtpms: self.libtpms,
                empty_volumes: Vec::new(),
                rule_sets: self.rule_sets.clone(),
                peer_sets: peer_sets.collect(),
                is_foreign: options.is_foreign,
            },
            notes,
        })
    }

    fn translate_nics(
        &self,
        state: &PoolState,
        nics: &[NicSpec],
        map: &BTreeMap<String, String>,
    ) -> Result<Vec<NicSpec>, Status> {
        let unknown = |name: &str, cause: &str, remedy: &str| {
            detailed(Code::NotFound, "NETWORK_NOT_FOUND", &format!("network {name}"), remedy, cause)
        };
        if let Some(name) = map.keys().find(|name| self.networks().all(|known| known != *name)) {
            return Err(unknown(
                name,
                "the backup has no NIC on this network",
                "`poolctl backup show` lists its networks",
            ));
        }
        let mut translated = Vec::new();
        for nic in nics {
            let name = self.networks.get(&nic.network).map_or("", String::as_str);
            let network = match map.get(name) {
                Some(new) if new.is_empty() => continue,
                Some(new) => found(state.resolve_network(new))?,
                None => state.resolve_network(name).map_err(|_| {
                    let remedy = format!("create it, or choose another one with `--net {name}=NETWORK`");
                    unknown(name, "the VM has a NIC on this network, which the pool lacks", &remedy)
                })?,
            };
            translated.push(NicSpec { network: network.id, ..nic.clone() });
        }
        Ok(translated)
    }
}

/// Returns the images without which the VM can't start.
fn boot_images(spec: &VmSpec) -> impl Iterator<Item = ImageId> {
    [spec.kernel, spec.initrd, spec.pc.as_ref().and_then(|pc| pc.firmware_image)].into_iter().flatten()
}
