//! The settings of a VM on QEMU's q35 machine.

use super::bus::pairs;
use crate::{
    form::is_default,
    rejection::{PcRejection, Rejection},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    ImageId, MacAddress, VolumeId,
    pc::{
        BootDevice, CDROMS_MAX, CpuModel, DiskModel, DiskProfile, DisplayProtocol, Firmware, GuestOs,
        MACHINE_TYPE_DEFAULT, NicModel, NicName, SERIAL_OF_UUID, is_machine_type,
    },
};

/// Maximum length of a time zone's name. The longest in the IANA database has 32 bytes.
const TIMEZONE_BYTES_MAX: usize = 64;

/// Maximum length of a boot loader's path, which is FAT's limit.
const EFI_LOADER_BYTES_MAX: usize = 255;

/// Maximum length of a serial number, which is that of a string in SMBIOS 2.6.
const SERIAL_BYTES_MAX: usize = 64;

/// The hardware of a q35 VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PcSpec {
    pub os: GuestOs,
    /// QEMU's versioned machine type. It changes only on request, because Windows notices new hardware.
    pub machine_type: String,
    pub firmware: Firmware,
    pub secure_boot: bool,
    pub tpm: bool,
    /// The image with the firmware files. If a command has `None`, `apply` pins the newest suitable image.
    pub firmware_image: Option<ImageId>,
    /// The volume with the UEFI variables and the TPM's state, if the VM has either. If a command has `None`, `apply`
    /// takes the VM's own or creates one.
    pub firmware_volume: Option<VolumeId>,
    /// The system UUID in SMBIOS. If a command has `None`, `apply` assigns one.
    pub uuid: Option<[u8; 16]>,
    /// The image in each CD drive.
    pub cdroms: Vec<Option<ImageId>>,
    /// The boot order.
    pub boot: Vec<BootDevice>,
    pub display: DisplayProtocol,
    /// The model of the disks that `disk_models` does not list.
    pub disk_model: DiskModel,
    /// The model of the NICs that `nic_models` does not list.
    pub nic_model: NicModel,
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk_models: BTreeMap<VolumeId, DiskModel>,
    #[serde(default, skip_serializing_if = "is_default", with = "pairs")]
    pub nic_models: BTreeMap<MacAddress, NicModel>,
    /// Time zone of the hardware clock; empty for UTC.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timezone: String,
    /// Path of the boot loader that gets a boot entry in new UEFI variables; empty for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub efi_loader: String,
    /// Changes only on request, because some databases depend on the physical block size.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk_profile: DiskProfile,
    /// Changes only on request, because Windows activation notices another processor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpu_model: CpuModel,
    /// The serial number in SMBIOS, or [`SERIAL_OF_UUID`]; empty for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serial_number: String,
    /// Whether each boot adds the firmware image's Secure Boot certificates to the VM's variables.
    #[serde(default, skip_serializing_if = "is_default")]
    pub update_keys: bool,
    /// The [`NicName`] for each position on the bus, separated by commas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nic_names: String,
}

impl PcSpec {
    /// Returns the hardware on which an operating system installs without additional drivers.
    #[must_use]
    pub fn new(os: GuestOs) -> Self {
        let (firmware, disk_model, nic_model) = match os {
            GuestOs::Windows => (Firmware::Uefi, DiskModel::Sata, NicModel::E1000e),
            GuestOs::Linux => (Firmware::Bios, DiskModel::Virtio, NicModel::Virtio),
            GuestOs::Other => (Firmware::Bios, DiskModel::Sata, NicModel::E1000),
        };
        Self {
            os,
            machine_type: MACHINE_TYPE_DEFAULT.to_owned(),
            firmware,
            secure_boot: os == GuestOs::Windows,
            tpm: os == GuestOs::Windows,
            firmware_image: None,
            firmware_volume: None,
            uuid: None,
            // Drives can't be hot-plugged, so every VM gets one.
            cdroms: vec![None],
            // An empty disk falls through to the installer, and the installed system boots although its CD is still in.
            boot: vec![BootDevice::Disk, BootDevice::Cdrom],
            display: DisplayProtocol::Vnc,
            disk_model,
            nic_model,
            disk_models: BTreeMap::new(),
            nic_models: BTreeMap::new(),
            timezone: String::new(),
            efi_loader: String::new(),
            disk_profile: DiskProfile::Legacy,
            update_keys: false,
            nic_names: String::new(),
            serial_number: String::new(),
            cpu_model: CpuModel::Qemu64,
        }
    }

    /// Removes the UUID and a chosen serial number, which a copy of the VM must not share.
    pub fn clear_identity(&mut self) {
        self.uuid = None;
        if !self.serial_number.is_empty() {
            SERIAL_OF_UUID.clone_into(&mut self.serial_number);
        }
    }

    /// Returns the model of a disk.
    #[must_use]
    pub fn model_of_disk(&self, disk: VolumeId) -> DiskModel {
        self.disk_models.get(&disk).copied().unwrap_or(self.disk_model)
    }

    /// Returns the model of the NIC with this address.
    #[must_use]
    pub fn model_of_nic(&self, mac: Option<MacAddress>) -> NicModel {
        mac.and_then(|mac| self.nic_models.get(&mac)).copied().unwrap_or(self.nic_model)
    }

    /// Puts an image into the first empty drive, or into a new one. Idempotent.
    pub fn insert(&mut self, image: ImageId) {
        if self.cdroms.contains(&Some(image)) {
            return;
        }
        match self.cdroms.iter_mut().find(|drive| drive.is_none()) {
            Some(drive) => *drive = Some(image),
            None => self.cdroms.push(Some(image)),
        }
    }

    /// Returns the images in the CD drives.
    pub fn media(&self) -> impl Iterator<Item = ImageId> {
        self.cdroms.iter().flatten().copied()
    }

    /// Returns whether the VM has UEFI variables or a TPM to store.
    #[must_use]
    pub fn needs_firmware_volume(&self) -> bool {
        self.firmware == Firmware::Uefi || self.tpm
    }

    /// Validates the settings that refer to no other object.
    ///
    /// # Errors
    /// Fails for the first invalid setting.
    pub fn check(&self) -> Result<(), Rejection> {
        let is_zone_part = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_+-".contains(&byte))
        };
        let is_zone = self.timezone.len() <= TIMEZONE_BYTES_MAX && self.timezone.split('/').all(is_zone_part);
        let boot_devices = self.boot.iter().collect::<BTreeSet<_>>().len();
        let is_loader =
            self.efi_loader.len() <= EFI_LOADER_BYTES_MAX && !self.efi_loader.contains(char::is_control);
        let is_serial = self.serial_number.len() <= SERIAL_BYTES_MAX
            && self.serial_number.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let rules = [
            (is_machine_type(&self.machine_type), PcRejection::BadMachineType),
            (!self.secure_boot || self.firmware == Firmware::Uefi, PcRejection::SecureBootWithoutUefi),
            (self.cdroms.len() <= CDROMS_MAX, PcRejection::TooManyCdroms),
            (boot_devices > 0 && boot_devices == self.boot.len(), PcRejection::BadBootOrder),
            (self.timezone.is_empty() || is_zone, PcRejection::BadTimezone),
            (is_loader, PcRejection::BadEfiLoader),
            (is_serial, PcRejection::BadSerialNumber),
            (NicName::parse_list(&self.nic_names).is_some(), PcRejection::BadNicNames),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rejection)| Err(rejection.into()))
    }
}
