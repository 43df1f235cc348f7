//! Options of disks, CD drives and NICs, for both the command line and hot-plug.
//!
//! ```text
//!  pcie.0 ─ 01 VGA · 03 USB · 04 balloon · 05 RNG · 06 virtio-mem · 07 sound · 08 PVSCSI · 09 LSI SAS · 0a–0c AHCI
//!         ├ 0d virtio SCSI · 0e–0f bridges and 16–1d slots for [named NICs](super::nic_names)
//!         ├ 02 bridge ─ 01–10 virtio disks · 11–18 NICs · 19 seed · 1a virtio-serial · 1b driver disk
//!         └ 1f AHCI ─── ports 0–3 CDs · 5 seed
//! ```
//! Running and suspended VMs depend on these addresses. One bridge holds the hot-pluggable devices, because QEMU loads
//! its state several times faster than that of 24 root ports.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::num::NonZeroU16;
use types::MacAddress;
use types::pc::{DiskModel, DiskProfile, NicModel, NicName};

const FIRST_DISK_SLOT: u8 = 0x01;
const FIRST_NIC_SLOT: u8 = 0x11;
pub(super) const FIRST_NUMBERED_SLOT: u8 = 0x16;
const AHCI_PORTS: u8 = 6;

/// ID of the thread that serves all virtio disks of the modern profile.
pub(super) const IO_THREAD_ID: &str = "disks";

/// Maximum number of queues of a virtio disk. A migration stops and starts each of them in its pause.
const QUEUES_MAX: u32 = 8;

/// A locally assigned (NAA 3) name with QEMU's prefix. Linux ignores a SAS disk that has no address.
const FIRST_SAS_ADDRESS: u64 = 0x3525_4001_0000_0000;
/// Length of a serial number in virtio and ATA.
const SERIAL_BYTES_MAX: usize = 20;

/// Whether QEMU may write to a block node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    ReadOnly,
    ReadWrite,
}

/// Returns a block node for the NBD connection `fd`, which is a number or a name given to `getfd`.
#[must_use]
pub fn nbd_node(name: &str, fd: &str, access: Access) -> Value {
    json!({
        "driver": "nbd", "node-name": name, "server": { "type": "fd", "str": fd },
        "read-only": access == Access::ReadOnly, "discard": "unmap",
    })
}

/// Returns the ID of a CD drive.
#[must_use]
pub fn cdrom_id(drive: usize) -> String {
    format!("cdrom{drive}")
}

/// Returns the name of the block node in a CD drive.
#[must_use]
pub fn cdrom_node(drive: usize) -> String {
    format!("medium{drive}")
}

/// Adds the fields of `more` that are not null to `options`.
pub(super) fn with(mut options: Value, more: Value) -> Value {
    if let (Some(options), Value::Object(more)) = (options.as_object_mut(), more) {
        options.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
    }
    options
}

fn on_bridge(driver: &str, slot: u8) -> Value {
    on_bus(driver, "bridge", slot)
}

fn on_bus(driver: &str, bus: &str, slot: u8) -> Value {
    json!({ "driver": driver, "bus": bus, "addr": format!("{slot:#x}") })
}

/// A disk as the guest sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Position among the disks, below 16.
    pub position: u8,
    pub model: DiskModel,
    pub serial: String,
    pub size_bytes: u64,
    /// The size when the disk was attached, which determines its geometry.
    pub initial_size_bytes: u64,
    pub boot_index: Option<u32>,
}

impl Disk {
    /// Describes a disk that is attached now, and is not in the boot order.
    #[must_use]
    pub fn new(position: u8, model: DiskModel, serial: &str, size_bytes: u64) -> Self {
        let serial = serial[..serial.floor_char_boundary(SERIAL_BYTES_MAX)].to_owned();
        Self { position, model, serial, size_bytes, initial_size_bytes: size_bytes, boot_index: None }
    }

    /// Returns the device's ID.
    #[must_use]
    pub fn id(&self) -> String {
        format!("disk{}", self.position)
    }

    /// Returns the name of the block node that the device uses.
    #[must_use]
    pub fn node_name(&self) -> String {
        format!("raw{}", self.position)
    }

    /// Returns the name of the NBD node. An NBD connection has a fixed size, so a resize replaces this node.
    #[must_use]
    pub fn nbd_node_name(&self) -> String {
        format!("nbd{}-{:x}", self.position, self.size_bytes)
    }

    /// Returns the block node between the device and the NBD node.
    #[must_use]
    pub fn node(&self) -> Value {
        json!({ "driver": "raw", "node-name": self.node_name(), "file": self.nbd_node_name(), "discard": "unmap" })
    }

    /// Returns whether QEMU migrates the disk's interrupted requests.
    #[must_use]
    pub fn repeats_requests(&self) -> bool {
        matches!(self.model, DiskModel::Virtio | DiskModel::Sata | DiskModel::VirtioScsi)
    }

    /// Returns the controller that the disk needs, which several disks may share.
    pub(super) fn controller(&self) -> Option<String> {
        let ahci = self.position / AHCI_PORTS;
        match self.model {
            DiskModel::Virtio => None,
            DiskModel::Sata => Some(format!("ahci,id=ahci{ahci},bus=pcie.0,addr={:#x}", 0xa + ahci)),
            DiskModel::Pvscsi => Some("pvscsi,id=pvscsi,bus=pcie.0,addr=0x8".to_owned()),
            DiskModel::LsiSas => Some("mptsas1068,id=sas,bus=pcie.0,addr=0x9".to_owned()),
            DiskModel::VirtioScsi => {
                Some("virtio-scsi-pci,id=scsi,num_queues=1,bus=pcie.0,addr=0xd".to_owned())
            }
        }
    }

    /// Returns the device's options.
    #[must_use]
    pub fn device(&self, profile: DiskProfile, vcpus: u32) -> Value {
        let is_modern = profile == DiskProfile::Modern;
        let at = self.position;
        // A rotation rate of 1 marks an SSD, which guests trim and don't defragment.
        let device = match self.model {
            DiskModel::Virtio => {
                let queues = if is_modern { vcpus.min(QUEUES_MAX) } else { 1 };
                let tuning = json!({ "num-queues": queues, "iothread": is_modern.then_some(IO_THREAD_ID) });
                with(on_bridge("virtio-blk-pci", FIRST_DISK_SLOT + at), tuning)
            }
            DiskModel::Sata => {
                let bus = format!("ahci{}.{}", at / AHCI_PORTS, at % AHCI_PORTS);
                json!({ "driver": "ide-hd", "bus": bus, "rotation_rate": 1 })
            }
            DiskModel::Pvscsi => {
                json!({ "driver": "scsi-hd", "bus": "pvscsi.0", "scsi-id": at, "rotation_rate": 1 })
            }
            // The disks are units of one target, as on Proxmox.
            DiskModel::VirtioScsi => {
                json!({ "driver": "scsi-hd", "bus": "scsi.0", "scsi-id": 0, "lun": at, "rotation_rate": 1 })
            }
            DiskModel::LsiSas => {
                json!({
                    "driver": "scsi-hd", "bus": "sas.0", "scsi-id": at % 8, "lun": at / 8, "rotation_rate": 1,
                    "wwn": FIRST_SAS_ADDRESS + u64::from(at),
                })
            }
        };
        // Without a geometry QEMU reads the partition table, which a migration target can't do yet.
        let cylinders = (self.initial_size_bytes / (16 * 63 * 512)).clamp(2, 16_383);
        // The export answers ENOSPC only to interrupt a request, which QEMU then keeps and repeats.
        let on_error = if self.repeats_requests() { "enospc" } else { "report" };
        let common = json!({
            "id": self.id(), "drive": self.node_name(), "serial": self.serial, "bootindex": self.boot_index,
            "cyls": cylinders, "heads": 16, "secs": 63, "werror": on_error, "rerror": on_error,
        });
        // Sectors keep 512 bytes, which partition tables and BIOS boot depend on.
        let block = is_modern.then_some(types::limits::BLOCK_BYTES);
        with(with(device, common), json!({ "physical_block_size": block, "min_io_size": block }))
    }
}

/// A NIC as the guest sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// Position among the NICs, below 8.
    pub position: u8,
    pub model: NicModel,
    pub mac: MacAddress,
    pub mtu: Option<NonZeroU16>,
    /// Only a NIC with a boot index has a boot ROM.
    pub boot_index: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<NicName>,
}

impl Nic {
    /// Returns the device's ID.
    #[must_use]
    pub fn id(&self) -> String {
        format!("nic{}", self.position)
    }

    /// Returns the ID of the network backend.
    #[must_use]
    pub fn netdev_id(&self) -> String {
        format!("net{}", self.position)
    }

    /// Returns the backend for the tap `fd`.
    #[must_use]
    pub fn netdev(&self, fd: &str) -> Value {
        json!({ "type": "tap", "id": self.netdev_id(), "fd": fd })
    }

    /// Returns the device's options. `rom` is the path of the boot ROM, or empty.
    #[must_use]
    pub fn device(&self, rom: &str) -> Value {
        // A packet socket can't describe UDP fragmentation offload.
        let (driver, mtu, ufo) = match self.model {
            NicModel::Virtio => ("virtio-net-pci", self.mtu, Some(false)),
            model => (model.as_str(), None, None),
        };
        let options = json!({
            "id": self.id(), "netdev": self.netdev_id(), "mac": self.mac.to_string(), "romfile": rom,
            "host_mtu": mtu, "host_ufo": ufo, "bootindex": self.boot_index,
        });
        let place = match self.name {
            None => on_bridge(driver, FIRST_NIC_SLOT + self.position),
            Some(NicName::Slot(_)) => on_bus(driver, "pcie.0", FIRST_NUMBERED_SLOT + self.position),
            Some(NicName::Path { bus, device }) => on_bus(driver, &format!("nics{bus}"), device),
        };
        with(place, options)
    }
}

/// Returns the arguments that turn off the NIC offloads which newer machine types add. QEMU offers them only if the host's
/// kernel has them, which prevents a migration to an older kernel, and a packet socket can't describe those for tunnels.
#[must_use]
pub fn without_newer_offloads(machine_type: &str) -> Vec<String> {
    const ADDED: [([u32; 2], &str); 2] = [
        ([8, 2], "host_uso guest_uso4 guest_uso6"),
        ([10, 2], "host_tunnel host_tunnel_csum guest_tunnel guest_tunnel_csum"),
    ];
    let version =
        || machine_type.trim_start_matches("pc-q35-").split('.').map_while(|it| it.parse::<u32>().ok());
    let names =
        ADDED.into_iter().filter(|(since, _)| version().ge(*since)).flat_map(|(_, names)| names.split(' '));
    names.flat_map(|name| ["-global".to_owned(), format!("virtio-net-device.{name}=off")]).collect()
}
