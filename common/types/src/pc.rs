//! Hardware choices of a q35 VM. The names are used in the API and on the command line, and the variants in the pool
//! state.

use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// QEMU machine type of new VMs while no host has reported its own.
pub const MACHINE_TYPE_DEFAULT: &str = "pc-q35-7.2";

/// The serial number that stands for the VM's UUID.
pub const SERIAL_OF_UUID: &str = "uuid";

/// A word in the serial number that makes cloud-init look for the seed disk.
pub const SEED_HINT: &str = "ds=nocloud-disk";

/// Time for which a snapshot waits for Windows to freeze its file systems. VSS first lets each writer prepare. It is below
/// the limit of a snapshot's task, which is at least six minutes at default timing.
pub const WINDOWS_FREEZE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(240);

/// Maximum number of CD drives of a VM.
pub const CDROMS_MAX: usize = 4;

/// Size of the volume that holds a VM's UEFI variables and TPM state.
pub const FIRMWARE_VOLUME_BYTES: u64 = 4 << 20;

/// Returns whether `name` has the form of a versioned q35 machine type, such as `pc-q35-7.2`.
#[must_use]
pub fn is_machine_type(name: &str) -> bool {
    let is_version = |text: &str| {
        (1..=24).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
    };
    name.strip_prefix("pc-q35-").is_some_and(is_version)
}

/// A name that is not among the choices of a setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{given}` is not {setting}: choose one of {}", choices.join(", "))]
pub struct UnknownChoice {
    given: String,
    setting: &'static str,
    choices: &'static [&'static str],
}

/// Declares an enum with a name for each variant. The first variant is the default.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident, $setting:literal { $($variant:ident = $word:literal),+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum $name {
            #[default]
            $(#[doc = concat!("`", $word, "`")] $variant,)+
        }

        impl $name {
            /// The names of all variants.
            pub const NAMES: &'static [&'static str] = &[$($word),+];

            /// Returns the variant's name.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = UnknownChoice;

            fn from_str(text: &str) -> Result<Self, UnknownChoice> {
                match text {
                    $($word => Ok(Self::$variant),)+
                    _ => Err(UnknownChoice { given: text.to_owned(), setting: $setting, choices: Self::NAMES }),
                }
            }
        }
    };
}

choice! {
    /// The firmware that boots the guest.
    Firmware, "a firmware" { Bios = "bios", Uefi = "uefi" }
}

choice! {
    /// The guest's operating system, which selects the defaults, the clock and the paravirtual CPU features.
    GuestOs, "an operating system" { Other = "other", Linux = "linux", Windows = "windows" }
}

choice! {
    /// The controller through which the guest sees a disk.
    DiskModel, "a disk model" {
        Virtio = "virtio", Sata = "sata", Pvscsi = "pvscsi", LsiSas = "lsi-sas", VirtioScsi = "virtio-scsi"
    }
}

impl Firmware {
    /// Returns whether the firmware has a driver for a disk model. Distributions build OVMF without two of them.
    #[must_use]
    pub fn boots_from(self, model: DiskModel) -> bool {
        self == Self::Bios || !matches!(model, DiskModel::Pvscsi | DiskModel::LsiSas)
    }
}

choice! {
    /// The tuning of a VM's disks. `modern` announces 4 KiB physical blocks, and gives virtio disks several queues and an
    /// I/O thread.
    DiskProfile, "a disk profile" { Legacy = "legacy", Modern = "modern" }
}

choice! {
    /// The model of a NIC.
    NicModel, "a NIC model" { Virtio = "virtio", E1000e = "e1000e", E1000 = "e1000", Vmxnet3 = "vmxnet3" }
}

choice! {
    /// A protocol of the VM's screen. A VM with SPICE also has VNC.
    DisplayProtocol, "a display protocol" { Vnc = "vnc", Spice = "spice" }
}

choice! {
    /// A class of devices in the boot order.
    BootDevice, "a boot device" { Disk = "disk", Cdrom = "cdrom", Net = "net" }
}

choice! {
    /// The way in which QEMU executes guest code. TCG is software emulation, for tests.
    Accelerator, "an accelerator" { Kvm = "kvm", Tcg = "tcg" }
}

choice! {
    /// The processor's family, model and name: QEMU's generic ones, or those of the host on which the guest boots.
    CpuModel, "a CPU model" { Qemu64 = "qemu64", Host = "host" }
}

/// A name that udev derives from a NIC's place on the PCI bus.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NicName {
    /// `ensN`: the firmware's number of the slot.
    Slot(u16),
    /// `enpBsD`: the bus and the device.
    Path { bus: u8, device: u8 },
}

impl NicName {
    /// Parses a name that the q35 machine can produce.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(slot) = text.strip_prefix("ens") {
            return slot.parse().ok().filter(|slot| *slot > 0).map(Self::Slot);
        }
        let (bus, device) = text.strip_prefix("enp")?.split_once('s')?;
        let (bus, device) = (bus.parse().ok()?, device.parse().ok()?);
        // The other devices of the first bus have slot numbers, which udev prefers.
        matches!((bus, device), (1, 0) | (2..=16, 0..=31)).then_some(Self::Path { bus, device })
    }

    /// Parses distinct names that are separated by commas. An empty one leaves its NIC in the usual place.
    #[must_use]
    pub fn parse_list(text: &str) -> Option<Vec<Option<Self>>> {
        text.split(',').try_fold(Vec::new(), |mut names, word| {
            let name = Self::parse(word).filter(|name| word.len() <= 8 && !names.contains(&Some(*name)));
            names.push(name);
            ((name.is_some() || word.is_empty()) && names.len() <= crate::limits::pool::VM_NICS_MAX)
                .then_some(names)
        })
    }
}
