//! Writes an OVF 1.1 descriptor for the `vmx` hardware family. Device fields are in alphabetical order, because some
//! readers require that.
//!
//! Only devices that Debian's cloud kernels have drivers for are used, which excludes AHCI, LSI Logic and E1000. The
//! first two disks are on IDE, which every hypervisor has. Further disks are on SCSI, because Proxmox would give the
//! disks of a second IDE controller the same addresses as those of the first.

use crate::Machine;
use std::fmt::Write as _;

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
    /// Returns the resource type and subtype of the SCSI controller.
    fn scsi(self) -> (&'static str, &'static str) {
        match self {
            Self::Vmware => ("6", "VirtualSCSI"),
            Self::VirtualBox => ("20", "VirtioSCSI"),
        }
    }

    fn nic(self) -> &'static str {
        match self {
            Self::Vmware => "VmxNet3",
            Self::VirtualBox => "virtio-net",
        }
    }
}

/// Returns the XML for the controllers that `disks` disks need.
fn controllers(disks: usize, hardware: Hardware) -> String {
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
    if disks > IDE_DISKS { ide + &controller("SCSI Controller 0", SCSI, hardware.scsi()) } else { ide }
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
    items += &controllers(machine.disks.len(), hardware);
    for (number, disk) in machine.disks.iter().enumerate() {
        let file = escaped(disk.file.as_deref().unwrap_or_default());
        let (capacity, exponent) = capacity(disk.capacity_bytes.unwrap_or(0));
        let (parent, unit) = match number.checked_sub(IDE_DISKS) {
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
            ("ResourceSubType", hardware.nic()),
            ("ResourceType", "10"),
        ]);
    }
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
         <OperatingSystemSection ovf:id=\"101\" vmw:osType=\"other3xLinux64Guest\">\n      <Info>Its system</Info>\n    \
         </OperatingSystemSection>\n    <VirtualHardwareSection>\n      <Info>Its hardware</Info>\n      <System>\n        \
         <vssd:ElementName>Virtual Hardware Family</vssd:ElementName>\n        <vssd:InstanceID>0</vssd:InstanceID>\n        \
         <vssd:VirtualSystemIdentifier>{name}</vssd:VirtualSystemIdentifier>\n        \
         <vssd:VirtualSystemType>vmx-10</vssd:VirtualSystemType>\n      </System>\n{items}    </VirtualHardwareSection>\n  \
         </VirtualSystem>\n</Envelope>\n"
    )
}
