//! The firmware, identity and device models of a machine, which matter if it becomes a q35 VM.

use crate::items::{self, Item, Kind, attribute, is_named, is_section, is_true, setting, text_of};
use roxmltree::Node;
use types::pc::{DiskModel, Firmware, NicModel};

/// The firmware, identity and device models of a machine. `None` stands for undeclared or unsupported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Platform {
    pub firmware: Option<Firmware>,
    pub secure_boot: bool,
    pub is_windows: bool,
    /// The system UUID, in lower case with dashes.
    pub uuid: Option<String>,
    /// The controller of the first disk.
    pub disk_model: Option<DiskModel>,
    /// The model of the first NIC.
    pub nic_model: Option<NicModel>,
}

impl Platform {
    /// Reads the settings of VMware and Nutanix, and the section of VirtualBox.
    pub(crate) fn read(system: Node<'_, '_>, hardware: Node<'_, '_>, items: &[Item<'_>]) -> Self {
        let of_element = |name, key| attribute(system.descendants().find(|node| is_named(node, name))?, key);
        let firmware = setting(hardware, "firmware").or_else(|| of_element("Firmware", "type"));
        let firmware = match firmware.unwrap_or_default().to_ascii_lowercase().as_str() {
            name if name.starts_with("efi") || is_true(setting(system, "uefi_boot")) => Some(Firmware::Uefi),
            "bios" => Some(Firmware::Bios),
            _ => None,
        };
        let secure_boot_keys = ["bootOptions.efiSecureBootEnabled", "uefi.secureBoot.enabled", "secure_boot"];
        let os = system.children().find(|node| is_section(node, "OperatingSystemSection"));
        let os = os.and_then(|os| attribute(os, "osType").or_else(|| text_of(os, "OSType")));
        let uuids = [
            setting(hardware, "uuid"),
            setting(hardware, "uuid.bios"),
            of_element("Hardware", "uuid"),
            of_element("Machine", "uuid"),
        ];
        let parent = items::disks(items).first().and_then(|disk| disk.text("parent"));
        let controller = parent.and_then(|id| items.iter().find(|item| item.text("instanceid") == Some(id)));
        Self {
            firmware,
            secure_boot: firmware == Some(Firmware::Uefi)
                && secure_boot_keys.iter().any(|key| is_true(setting(system, key))),
            is_windows: os.is_some_and(|name| name.to_ascii_lowercase().starts_with("win")),
            uuid: uuids.into_iter().flatten().find_map(uuid),
            disk_model: controller.and_then(disk_model),
            nic_model: items.iter().find(|item| item.kind() == Kind::Nic).and_then(nic_model),
        }
    }
}

fn disk_model(controller: &Item<'_>) -> Option<DiskModel> {
    match controller.text("resourcesubtype")?.to_ascii_lowercase().as_str() {
        "virtualscsi" => Some(DiskModel::Pvscsi),
        "virtioscsi" => Some(DiskModel::VirtioScsi),
        "lsilogicsas" => Some(DiskModel::LsiSas),
        "ahci" | "vmware.sata.ahci" => Some(DiskModel::Sata),
        _ => None,
    }
}

fn nic_model(nic: &Item<'_>) -> Option<NicModel> {
    nic.text("resourcesubtype")?.to_ascii_lowercase().trim_end_matches("-net").parse().ok()
}

/// Normalises a UUID that is written with braces, dashes or spaces.
pub(crate) fn uuid(text: &str) -> Option<String> {
    let digits = text.replace(['{', '}', '-', ' '], "").to_ascii_lowercase();
    let is_one = digits.len() == 32
        && digits.bytes().all(|it| it.is_ascii_hexdigit())
        && digits.bytes().any(|it| it != b'0');
    is_one.then(|| [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, Hardware, Machine, Nic, parse, write};

    const UUID: &str = "564d1a2b-3c4d-5e6f-7081-92a3b4c5d6e7";

    #[test]
    fn uuids_are_read_as_vmware_and_virtualbox_write_them() {
        for text in
            ["56 4d 1a 2b 3c 4d 5e 6f-70 81 92 a3 b4 c5 d6 e7", &format!("{{{}}}", UUID.to_uppercase())]
        {
            assert_eq!(uuid(text).as_deref(), Some(UUID));
        }
        assert_eq!((uuid(&"0".repeat(32)), uuid(&"é".repeat(16))), (None, None));
    }

    #[test]
    fn the_platform_survives_an_export_and_an_import() {
        for (disk, nic) in [
            (DiskModel::Sata, NicModel::E1000e),
            (DiskModel::Pvscsi, NicModel::Vmxnet3),
            (DiskModel::LsiSas, NicModel::E1000),
        ] {
            let platform = Platform {
                firmware: Some(Firmware::Uefi),
                secure_boot: true,
                is_windows: true,
                uuid: Some(UUID.to_owned()),
                disk_model: Some(disk),
                nic_model: Some(nic),
            };
            let disks = (0..9).map(|it| Disk {
                file: Some(format!("{it}.vmdk")),
                capacity_bytes: Some(1 << 20),
                ..Disk::default()
            });
            let machine = Machine {
                name: "desk".to_owned(),
                vcpus: 2,
                memory_bytes: 1 << 30,
                platform,
                disks: disks.collect(),
                nics: vec![Nic { network: "lan".to_owned(), mac: None, ..Nic::default() }],
                others: Vec::new(),
                native: None,
                start: None,
            };
            assert_eq!(parse(write(&machine, Hardware::Vmware).as_str()).unwrap().machines, [machine]);
        }
    }
}
