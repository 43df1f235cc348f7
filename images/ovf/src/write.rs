//! Writes an OVF 1.1 descriptor for the `vmx` hardware family. Device fields are in alphabetical order, because some
//! readers require that.
//!
//! A machine with a disk model has all its disks on one controller of that model. Any other machine gets
//! only devices that Debian's cloud kernels have drivers for, which excludes AHCI, LSI Logic and E1000. Its
//! first two disks are on IDE, which every hypervisor has. Further disks are on SCSI, because Proxmox would give the
//! disks of a second IDE controller the same addresses as those of the first.

use crate::{Machine, Platform};
use std::fmt::Write as _;
use types::pc::{DiskModel, Firmware, NicModel};

const HEAD: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1" xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData" xmlns:vssd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_VirtualSystemSettingData" xmlns:vmw="http://www.vmware.com/schema/ovf">
"#;

const FORMAT: &str = "http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized";

/// OVF `InstanceID` values of the IDE controller, the SCSI controller and the first disk.
const IDE: usize = 3;
const SCSI: usize = 4;
const FIRST_DISK: usize = 5;

/// Number of disks that fit on one IDE controller.
const IDE_DISKS: usize = 2;

/// The SCSI unit that VMware reserves for the controller itself.
const SCSI_CONTROLLER_UNIT: usize = 7;

/// The hypervisor whose paravirtual devices the OVF descriptor lists. A choice is needed because cloud kernels have no
/// driver for any NIC model that all hypervisors emulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hardware {
    /// Describes the VM's devices as VMware's PVSCSI and VMXNET3. Proxmox accepts these too; VirtualBox imports them as
    /// LSI Logic and Intel devices.
    Vmware,
    /// virtio-scsi and virtio-net devices, for import into VirtualBox.
    VirtualBox,
}

impl Hardware {
    /// Returns the resource type and subtype of the SCSI or SATA controller.
    fn controller(self, model: Option<DiskModel>) -> (&'static str, &'static str) {
        match (self, model.unwrap_or_default()) {
            (_, DiskModel::LsiSas) => ("6", "lsilogicsas"),
            (Self::Vmware, DiskModel::Virtio | DiskModel::VirtioScsi | DiskModel::Pvscsi) => {
                ("6", "VirtualSCSI")
            }
            (Self::Vmware, DiskModel::Sata) => ("20", "vmware.sata.ahci"),
            (Self::VirtualBox, DiskModel::Virtio | DiskModel::VirtioScsi) => ("20", "VirtioSCSI"),
            (Self::VirtualBox, DiskModel::Sata | DiskModel::Pvscsi) => ("20", "AHCI"),
        }
    }

    fn nic(self, model: Option<NicModel>) -> &'static str {
        match (self, model.unwrap_or_default()) {
            (Self::Vmware, NicModel::Virtio | NicModel::Vmxnet3) => "VmxNet3",
            (Self::Vmware, NicModel::E1000e) => "E1000E",
            (Self::VirtualBox, NicModel::Virtio) => "virtio-net",
            (Self::Vmware, NicModel::E1000) | (Self::VirtualBox, _) => "E1000",
        }
    }
}

/// Returns the number of disks that may go on the IDE controller.
fn ide_disks(machine: &Machine) -> usize {
    if machine.platform.disk_model.is_some() { 0 } else { IDE_DISKS }
}

/// Returns the XML for VMware's settings of the firmware and the UUID.
fn settings(platform: &Platform) -> String {
    let settings = [
        ("firmware", platform.firmware.map(|it| if it == Firmware::Uefi { "efi" } else { "bios" })),
        ("bootOptions.efiSecureBootEnabled", platform.secure_boot.then_some("true")),
        ("uuid", platform.uuid.as_deref()),
    ];
    let line = |(key, value): (&str, Option<&str>)| {
        let value = escaped(value?);
        Some(format!("      <vmw:Config ovf:required=\"false\" vmw:key=\"{key}\" vmw:value=\"{value}\"/>\n"))
    };
    settings.into_iter().filter_map(line).collect()
}

/// Returns the XML for the controllers that a machine's disks need.
fn controllers(machine: &Machine, hardware: Hardware) -> String {
    let controller = |name, id: usize, (kind, subtype)| {
        item(&[
            ("Address", "0"),
            ("ElementName", name),
            ("InstanceID", &id.to_string()),
            ("ResourceSubType", subtype),
            ("ResourceType", kind),
        ])
    };
    let ide = controller("IDE Controller 0", IDE, ("5", "PIIX4"));
    let model = machine.platform.disk_model;
    let name = if model == Some(DiskModel::Sata) { "SATA Controller 0" } else { "SCSI Controller 0" };
    if machine.disks.len() > ide_disks(machine) {
        ide + &controller(name, SCSI, hardware.controller(model))
    } else {
        ide
    }
}

/// Splits a size into a capacity and its unit's exponent. Proxmox reads only units of the form `byte * 2^n`.
fn capacity(bytes: u64) -> (u64, u32) {
    let exponent = if bytes.is_multiple_of(1 << 20) { 20 } else { 0 };
    (bytes >> exponent, exponent)
}

fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars().filter(|letter| !letter.is_control()) {
        match letter {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            letter => escaped.push(letter),
        }
    }
    escaped
}

/// Returns the XML for a device with the given fields, in order. Empty fields are omitted.
fn item(fields: &[(&str, &str)]) -> String {
    let mut item = "      <Item>\n".to_owned();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        // Writing to a string does not fail.
        let _ = writeln!(item, "        <rasd:{name}>{}</rasd:{name}>", escaped(value));
    }
    item + "      </Item>\n"
}

/// Returns the descriptor for a machine. All of its disks must have files.
#[must_use]
pub fn write(machine: &Machine, hardware: Hardware) -> String {
    let (mut files, mut disks, mut items) = (String::new(), String::new(), String::new());
    let (vcpus, mib) = (machine.vcpus.to_string(), (machine.memory_bytes >> 20).to_string());
    items += &item(&[
        ("AllocationUnits", "hertz * 10^6"),
        ("Description", "Number of Virtual CPUs"),
        ("ElementName", &format!("{vcpus} virtual CPU(s)")),
        ("InstanceID", "1"),
        ("ResourceType", "3"),
        ("VirtualQuantity", &vcpus),
    ]);
    items += &item(&[
        ("AllocationUnits", "byte * 2^20"),
        ("Description", "Memory Size"),
        ("ElementName", &format!("{mib}MB of memory")),
        ("InstanceID", "2"),
        ("ResourceType", "4"),
        ("VirtualQuantity", &mib),
    ]);
    items += &controllers(machine, hardware);
    for (number, disk) in machine.disks.iter().enumerate() {
        let file = escaped(disk.file.as_deref().unwrap_or_default());
        let (capacity, exponent) = capacity(disk.capacity_bytes.unwrap_or(0));
        let (parent, unit) = match number.checked_sub(ide_disks(machine)) {
            None => (IDE, number),
            Some(unit) => (SCSI, unit + usize::from(unit >= SCSI_CONTROLLER_UNIT)),
        };
        let _ = writeln!(files, "    <File ovf:href=\"{file}\" ovf:id=\"file{number}\"/>");
        let _ = writeln!(
            disks,
            "    <Disk ovf:capacity=\"{capacity}\" ovf:capacityAllocationUnits=\"byte * 2^{exponent}\" ovf:diskId=\"disk{number}\" \
             ovf:fileRef=\"file{number}\" ovf:format=\"{FORMAT}\"/>"
        );
        items += &item(&[
            ("AddressOnParent", &unit.to_string()),
            ("ElementName", &format!("Hard Disk {}", number + 1)),
            ("HostResource", &format!("ovf:/disk/disk{number}")),
            ("InstanceID", &(FIRST_DISK + number).to_string()),
            ("Parent", &parent.to_string()),
            ("ResourceType", "17"),
        ]);
    }
    for (number, nic) in machine.nics.iter().enumerate() {
        items += &item(&[
            ("Address", nic.mac.as_deref().unwrap_or_default()),
            ("AddressOnParent", &number.to_string()),
            ("AutomaticAllocation", "true"),
            ("Connection", &nic.network),
            ("ElementName", &format!("Network adapter {}", number + 1)),
            ("InstanceID", &(FIRST_DISK + machine.disks.len() + number).to_string()),
            ("ResourceSubType", hardware.nic(machine.platform.nic_model)),
            ("ResourceType", "10"),
        ]);
    }
    items += &settings(&machine.platform);
    envelope(machine, &files, &disks, &items)
}

/// Returns the descriptor with the XML of its files, disks and devices.
fn envelope(machine: &Machine, files: &str, disks: &str, items: &str) -> String {
    let Platform { is_windows, secure_boot, .. } = machine.platform;
    let (os_id, os) = if is_windows { (1, "windows9_64Guest") } else { (101, "other3xLinux64Guest") };
    // Secure Boot came with hardware version 13.
    let version = if secure_boot { 13 } else { 10 };
    let mut networks: Vec<&str> = machine.nics.iter().map(|nic| nic.network.as_str()).collect();
    networks.sort_unstable();
    networks.dedup();
    let networks: String = networks
        .into_iter()
        .map(|network| {
            let network = escaped(network);
            format!("    <Network ovf:name=\"{network}\"><Description>{network}</Description></Network>\n")
        })
        .collect();
    let name = escaped(&machine.name);
    format!(
        "{HEAD}  <References>\n{files}  </References>\n  <DiskSection>\n    <Info>Disks</Info>\n{disks}  </DiskSection>\n  \
         <NetworkSection>\n    <Info>Networks</Info>\n{networks}  </NetworkSection>\n  <VirtualSystem ovf:id=\"{name}\">\n    \
         <Info>A virtual machine</Info>\n    <Name>{name}</Name>\n    \
         <OperatingSystemSection ovf:id=\"{os_id}\" vmw:osType=\"{os}\">\n      <Info>Its system</Info>\n    \
         </OperatingSystemSection>\n    <VirtualHardwareSection>\n      <Info>Its hardware</Info>\n      <System>\n        \
         <vssd:ElementName>Virtual Hardware Family</vssd:ElementName>\n        <vssd:InstanceID>0</vssd:InstanceID>\n        \
         <vssd:VirtualSystemIdentifier>{name}</vssd:VirtualSystemIdentifier>\n        \
         <vssd:VirtualSystemType>vmx-{version}</vssd:VirtualSystemType>\n      </System>\n{items}    </VirtualHardwareSection>\n  \
         </VirtualSystem>\n</Envelope>\n"
    )
}
