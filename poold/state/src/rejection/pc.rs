//! Rejections concerning q35 VMs: their settings, their firmware and the hosts that can run them.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::ByteCount;
use types::pc::{CDROMS_MAX, FIRMWARE_VOLUME_BYTES, MACHINE_TYPE_DEFAULT};

/// The reason why a q35 VM can't be configured, placed or changed. Fields named after an object kind hold names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum PcRejection {
    #[error("the machine type is not a versioned q35 type")]
    BadMachineType,
    #[error("Secure Boot needs UEFI")]
    SecureBootWithoutUefi,
    #[error("a VM has at most {CDROMS_MAX} CD drives")]
    TooManyCdroms,
    #[error("the boot order is empty or names a device twice")]
    BadBootOrder,
    #[error("the time zone is unknown")]
    BadTimezone,
    #[error("the path of the EFI loader is too long or has control characters")]
    BadEfiLoader,
    #[error("the q35 machine has no virtio-mmio bus")]
    WithoutPci,
    #[error("the built-in machine has no firmware, CD drive, screen or choice of device models")]
    NeedsQ35,
    #[error("the pool has no firmware image with {needed}")]
    NoFirmware { needed: String },
    #[error("image {image} is not a firmware image with {needed}")]
    UnsuitableFirmware { image: String, needed: String },
    #[error("image {image} is a firmware image, not a CD")]
    FirmwareAsCdrom { image: String },
    #[error("image {image} is in no CD drive of vm {vm}")]
    NotInserted { image: String, vm: String },
    #[error("image {image} is in a CD drive of vm {vm}")]
    Inserted { image: String, vm: String },
    #[error("image {image} is needed to resume snapshot {snapshot}")]
    ImageOfSnapshot { image: String, snapshot: String },
    #[error("volume {volume} holds the UEFI variables and the TPM of vm {vm}")]
    FirmwareVolume { volume: String, vm: String },
    #[error("vm {vm} already has a firmware volume")]
    HasFirmwareVolume { vm: String },
    #[error("only a VM with UEFI or a TPM has a firmware volume")]
    UnusedFirmwareVolume,
    #[error(
        "volume {volume} is larger than a firmware volume, which has {}",
        ByteCount(FIRMWARE_VOLUME_BYTES)
    )]
    LargeFirmwareVolume { volume: String },
    #[error("disk {volume} of vm {vm} can't be hot-unplugged, since it is not a virtio disk")]
    FixedDisk { volume: String, vm: String },
    #[error("vm {vm} runs on the q35 machine, which needs feature level 8 for post-copy migration")]
    PostCopy { vm: String },
    #[error("host {host} can't run q35 VMs: {problem}")]
    NoQemu { host: String, problem: String },
    #[error("QEMU {version} on host {host} lacks the machine type {machine_type}")]
    NoMachineType { host: String, version: String, machine_type: String },
    #[error("QEMU on host {host} lacks SPICE")]
    NoSpice { host: String },
    #[error("host {host} has no swtpm, which a TPM needs")]
    NoSwtpm { host: String },
    #[error(
        "libtpms {present} on host {host} can't read the TPM of vm {vm}, which has run with libtpms {needed}"
    )]
    OldLibtpms { host: String, vm: String, present: String, needed: String },
    #[error("the serial number is too long or is not printable ASCII")]
    BadSerialNumber,
    #[error("the machine can't give its NICs these names")]
    BadNicNames,
}

impl PcRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::BadMachineType
            | Self::SecureBootWithoutUefi
            | Self::TooManyCdroms
            | Self::BadBootOrder
            | Self::BadTimezone
            | Self::BadEfiLoader
            | Self::BadSerialNumber
            | Self::BadNicNames
            | Self::WithoutPci
            | Self::NeedsQ35
            | Self::UnusedFirmwareVolume
            | Self::LargeFirmwareVolume { .. }
            | Self::FirmwareAsCdrom { .. } => BAD_SETTING,
            Self::NoFirmware { .. } | Self::UnsuitableFirmware { .. } => "FIRMWARE_MISSING",
            Self::NotInserted { .. } => "CDROM_NOT_INSERTED",
            Self::Inserted { .. } | Self::ImageOfSnapshot { .. } => "IMAGE_IN_USE",
            Self::FirmwareVolume { .. } => "VOLUME_HOLDS_FIRMWARE",
            Self::HasFirmwareVolume { .. } => "VM_HAS_FIRMWARE_VOLUME",
            Self::FixedDisk { .. } => "VM_CANNOT_PULL",
            Self::PostCopy { .. } => "Q35_POST_COPY",
            Self::NoQemu { .. } | Self::NoMachineType { .. } | Self::NoSpice { .. } => "HOST_LACKS_QEMU",
            Self::NoSwtpm { .. } | Self::OldLibtpms { .. } => "HOST_LACKS_TPM",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        if self.reason_code() == BAD_SETTING { RejectionClass::Invalid } else { RejectionClass::Precondition }
    }

    /// Returns the object that the rejection concerns.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::BadMachineType => "field machine-type".into(),
            Self::SecureBootWithoutUefi => "field secure-boot".into(),
            Self::TooManyCdroms => "field cdrom".into(),
            Self::BadBootOrder => "field boot".into(),
            Self::BadTimezone => "field timezone".into(),
            Self::BadEfiLoader => "field efi-loader".into(),
            Self::BadNicNames => "field nic-names".into(),
            Self::BadSerialNumber => "field serial-number".into(),
            Self::WithoutPci => "field bus".into(),
            Self::NeedsQ35 => "field machine".into(),
            Self::NoFirmware { .. } => "pool".into(),
            Self::UnsuitableFirmware { image, .. }
            | Self::FirmwareAsCdrom { image }
            | Self::Inserted { image, .. }
            | Self::ImageOfSnapshot { image, .. } => format!("image {image}"),
            Self::UnusedFirmwareVolume => "field firmware-volume".into(),
            Self::LargeFirmwareVolume { volume } | Self::FirmwareVolume { volume, .. } => {
                format!("volume {volume}")
            }
            Self::NotInserted { vm, .. }
            | Self::FixedDisk { vm, .. }
            | Self::PostCopy { vm }
            | Self::HasFirmwareVolume { vm } => {
                format!("vm {vm}")
            }
            Self::NoQemu { host, .. }
            | Self::NoMachineType { host, .. }
            | Self::NoSpice { host }
            | Self::NoSwtpm { host }
            | Self::OldLibtpms { host, .. } => format!("host {host}"),
        }
    }

    /// Returns advice for the operator, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::BadMachineType => format!("choose a type such as {MACHINE_TYPE_DEFAULT}"),
            Self::SecureBootWithoutUefi => "use `--firmware uefi` or `--secure-boot=off`".into(),
            Self::TooManyCdroms => "insert fewer CDs, or free a drive with --eject".into(),
            Self::BadBootOrder => "name each of disk, cdrom and net at most once".into(),
            Self::BadTimezone => {
                "choose a zone from /usr/share/zoneinfo on the hosts, such as Europe/Berlin".into()
            }
            Self::BadEfiLoader => r"give a path such as \EFI\debian\shimx64.efi".into(),
            Self::BadNicNames => "list distinct names such as ens18 or enp1s0, on buses 1 to 16".into(),
            Self::BadSerialNumber => "use at most 64 letters, digits, spaces and punctuation marks".into(),
            Self::WithoutPci => "omit `--bus mmio`".into(),
            Self::NeedsQ35 => "use `--machine q35`".into(),
            Self::NoFirmware { .. } => {
                "install qemu-system-x86 and ovmf on a host, then run `poolctl firmware import`".into()
            }
            Self::UnsuitableFirmware { .. } => {
                "choose another with --firmware-image; `poolctl firmware import` creates one".into()
            }
            Self::FirmwareAsCdrom { .. } => "import an ISO file with `poolctl image import`".into(),
            Self::NotInserted { vm, .. } => format!("see `poolctl vm show {vm}`"),
            Self::Inserted { image, vm } => format!("eject it first: `poolctl vm set {vm} --eject {image}`"),
            Self::ImageOfSnapshot { snapshot, .. } => {
                format!("delete the snapshot first: `poolctl vm delete-snapshot {snapshot}`")
            }
            Self::FirmwareVolume { .. } => {
                "snapshot, revert, clone or delete the VM, which includes this volume".into()
            }
            Self::HasFirmwareVolume { .. } => "delete the VM without its disks, and create it again".into(),
            Self::UnusedFirmwareVolume => "add `--firmware uefi`, `--secure-boot` or `--tpm`".into(),
            Self::LargeFirmwareVolume { .. } => {
                "name the firmware volume of a former VM, or an imported UEFI variable store".into()
            }
            Self::FixedDisk { vm, .. } => format!("omit --force, then run `poolctl vm reboot {vm}`"),
            Self::PostCopy { .. } => {
                "finish the upgrade of the pool, or choose another policy, such as must-finish".into()
            }
            Self::NoQemu { host, .. } => {
                format!("install qemu-system-x86 7.2 or later on host {host}, or choose another host")
            }
            Self::NoMachineType { host, .. } => {
                format!("upgrade QEMU on host {host}, or choose another --machine-type")
            }
            Self::NoSpice { host } => {
                format!("install QEMU's SPICE module on host {host}, or use `--display vnc`")
            }
            Self::NoSwtpm { host } => format!("install swtpm on host {host}"),
            Self::OldLibtpms { host, .. } => format!("upgrade libtpms on host {host}"),
        }
    }
}

/// Reason code of settings that are invalid in any pool.
const BAD_SETTING: &str = "BAD_Q35_SETTING";
