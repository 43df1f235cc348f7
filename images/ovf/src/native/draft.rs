//! Collects a descriptor's settings, adapts them to what a pool has, and notes each difference.

use crate::{
    Appliance, Disk, Machine, NativeSettings, Nic, OvfError, items::sanitized, platform::uuid, read::mac,
};
use std::collections::BTreeSet;
use types::{
    MacAddress,
    labels::{DESCRIPTION_BYTES_MAX, LABELS_MAX, check_key},
    pc::{DiskModel, Firmware, NicModel, NicName},
};

/// Maximum number of settings or devices in a descriptor.
pub const ENTRIES_MAX: usize = 4096;

pub const PASSTHROUGH: OvfError = OvfError::Unsupported("a device that is passed through from its host");
pub const OTHER_ARCHITECTURE: OvfError = OvfError::Unsupported("an architecture other than x86");
pub const SAVED_MEMORY: OvfError = OvfError::Unsupported("the memory of a suspended guest");
pub const SHARED_DISK: &str = "several VMs may share it";
pub const HOST_DISK: &str = "it is a SCSI device of the host";

#[derive(Default)]
pub struct Draft {
    pub machine: Machine,
    pub settings: NativeSettings,
    /// The key of the disk that the VM boots from.
    pub boot_disk: Option<String>,
    dropped: BTreeSet<String>,
    notes: Vec<String>,
}

impl Draft {
    pub fn named(name: &str) -> Self {
        let mut draft = Self::default();
        draft.set_name(Some(name));
        draft
    }

    pub fn set_name(&mut self, name: Option<&str>) {
        if let Some(name) = name {
            self.machine.name = sanitized(name);
        }
    }

    pub fn invalid(&self, what: &'static str, text: &str) -> OvfError {
        OvfError::BadValue { machine: self.machine.name.clone(), what, text: sanitized(text) }
    }

    pub fn missing(&self, what: &'static str) -> OvfError {
        OvfError::Missing { machine: self.machine.name.clone(), what }
    }

    /// Parses a positive number, and multiplies it by `unit`.
    pub fn number(&self, what: &'static str, text: &str, unit: u64) -> Result<u64, OvfError> {
        let number = text.trim().parse::<u64>().ok().and_then(|it| it.checked_mul(unit));
        number.filter(|it| *it > 0).ok_or_else(|| self.invalid(what, text))
    }

    /// Lists a device or setting that the VM does not get.
    pub fn omit(&mut self, what: &str) {
        self.dropped.insert(sanitized(what));
    }

    pub fn set_uuid(&mut self, text: Option<&str>) {
        self.machine.platform.uuid = text.and_then(uuid);
        if let Some(text) = text.filter(|_| self.machine.platform.uuid.is_none()) {
            self.omit(&format!("UUID {text}"));
        }
    }

    pub fn set_firmware(&mut self, is_uefi: bool, secure_boot: bool) {
        self.machine.platform.firmware = Some(if is_uefi { Firmware::Uefi } else { Firmware::Bios });
        self.machine.platform.secure_boot = is_uefi && secure_boot;
    }

    /// Adds a disk on a controller as any of the platforms calls it.
    pub fn add_disk(&mut self, disk: Disk, controller: &str) {
        let (key, controller) = (sanitized(&disk.key), sanitized(controller));
        let model = match controller.as_str() {
            "virtio" => DiskModel::Virtio,
            "sata" => DiskModel::Sata,
            "pvscsi" | "vmpvscsi" => DiskModel::Pvscsi,
            "lsisas1068" => DiskModel::LsiSas,
            scsi if scsi.starts_with("virtio-") => DiskModel::VirtioScsi,
            _ => {
                self.notes.push(format!(
                    "disk {key} moves from {controller} to SATA, for which the guest needs a driver"
                ));
                DiskModel::Sata
            }
        };
        self.machine.disks.push(Disk { model: Some(model), key, ..disk });
    }

    pub fn add_nic(
        &mut self,
        network: &str,
        model: &str,
        address: Option<&str>,
        name: String,
    ) -> Result<(), OvfError> {
        let parse =
            |text| mac(text).map(|it| it.to_lowercase()).ok_or_else(|| self.invalid("MAC address", text));
        let (mac, network) = (address.map(parse).transpose()?, sanitized(network));
        if let Some(mac) = mac.as_ref().filter(|it| it.parse::<MacAddress>().is_err()) {
            self.omit(&format!("MAC address {mac}"));
        }
        let model = model.split('-').next().unwrap_or_default().parse().unwrap_or_else(|_| {
            self.notes.push(format!("the NIC on {network} changes from {} to e1000", sanitized(model)));
            NicModel::E1000
        });
        self.machine.nics.push(Nic { network, mac, model: Some(model), name });
        Ok(())
    }

    fn adapt_disks(&mut self) -> Result<(), OvfError> {
        let (Machine { disks, platform, .. }, mut keys) = (&mut self.machine, BTreeSet::new());
        if let Some(disk) = disks.iter().find(|disk| !keys.insert(&disk.key)) {
            return Err(OvfError::BadDisk {
                disk: disk.key.clone(),
                problem: "is declared twice".to_owned(),
            });
        }
        disks.sort_by_key(|disk| disk.is_firmware);
        if let Some(boot @ 1..) =
            disks.iter().position(|it| !it.is_firmware && Some(&it.key) == self.boot_disk.as_ref())
        {
            disks[..=boot].rotate_right(1);
            self.notes.push(format!(
                "the boot disk {} comes first, so the guest's device names may change",
                disks[0].key
            ));
        }
        if let Some((Disk { key, model: Some(model), .. }, firmware)) = disks.first().zip(platform.firmware)
            && !firmware.boots_from(*model)
        {
            self.notes.push(format!("UEFI can't boot from {model}, so disk {key} moves to SATA, for which the guest needs a driver"));
            disks[0].model = Some(DiskModel::Sata);
        }
        Ok(())
    }

    fn adapt_nics(&mut self) {
        let (Machine { nics, platform, .. }, mut names) = (&mut self.machine, BTreeSet::new());
        platform.nic_model = nics.first().and_then(|nic| nic.model);
        for nic in nics {
            if platform.is_windows {
                nic.name.clear();
            } else if !NicName::parse(&nic.name).is_some_and(|name| names.insert(name)) {
                nic.name.clear();
                self.notes.push(format!(
                    "Linux may give the NIC on {} another name; `poolctl vm set --nic-names` chooses it",
                    nic.network
                ));
            }
        }
    }

    pub fn finish(mut self) -> Result<Appliance, OvfError> {
        self.adapt_disks()?;
        self.adapt_nics();
        for tag in std::mem::take(&mut self.settings.tags).into_iter().take(ENTRIES_MAX) {
            match check_key(&tag) {
                Ok(()) if self.settings.tags.len() < LABELS_MAX => self.settings.tags.push(tag),
                _ => self.omit(&format!("tag {tag}")),
            }
        }
        let is_invalid =
            |it: &mut String| it.len() > 64 || !it.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if self.settings.serial_number.take_if(is_invalid).is_some() {
            self.omit("serial number");
        }
        let text =
            self.settings.description.trim().replace(|it: char| it.is_control() && !"\n\t".contains(it), "");
        text[..text.floor_char_boundary(DESCRIPTION_BYTES_MAX)].clone_into(&mut self.settings.description);
        if text.len() > DESCRIPTION_BYTES_MAX {
            self.notes.push(format!("the notes are cut to {DESCRIPTION_BYTES_MAX} bytes"));
        }
        if self.settings.has_tpm {
            self.notes.push(
                "the VM gets a new, empty TPM: suspend BitLocker first, or keep its recovery key at hand"
                    .to_owned(),
            );
        }
        let machine = Machine {
            others: self.dropped.into_iter().collect(),
            native: Some(self.settings),
            ..self.machine
        };
        Ok(Appliance { machines: vec![machine], assumptions: self.notes, ..Appliance::default() })
    }
}
