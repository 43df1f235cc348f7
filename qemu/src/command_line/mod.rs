//! Builds QEMU's command line, as a pure function of the machine and of the descriptors that QEMU inherits.
//!
//! The result must describe the same hardware in every release, or migrations and resumes fail. QEMU gets no host path
//! and listens nowhere.

mod cpu;
mod cpu_identity;
pub mod devices;
pub mod nic_names;
#[cfg(test)]
mod tests;

pub use cpu_identity::CpuIdentity;

use devices::{Access, Disk, Nic, cdrom_id, cdrom_node, nbd_node, with};
use serde_json::json;
use std::collections::BTreeSet;
use std::os::fd::RawFd;
use types::pc::{
    Accelerator, BootDevice, DiskModel, DiskProfile, DisplayProtocol, GuestOs, SEED_HINT, SERIAL_OF_UUID,
};
use types::{ByteCount, CpuFeatures, MemoryPages};
use uuid::Uuid;

/// ID of the guest agent's port.
pub const AGENT_PORT_ID: &str = "agent-port";
/// ID of the device for memory hot-plug.
pub const MEMORY_DEVICE_ID: &str = "hotplug-memory";

/// IDs of the guest's memory at boot and of the region for hot-plug, which are also the names of their RAM blocks.
pub const RAM_ID: &str = "pc.ram";
pub const HOTPLUG_RAM_ID: &str = "hotplug.ram";

/// Unit of memory hot-plug.
pub const MEMORY_BLOCK_BYTES: u64 = 2 << 20;

/// The parts of a machine that don't change while it runs.
#[derive(Debug, Clone)]
pub struct Machine {
    pub machine_type: String,
    pub vcpus: u32,
    pub cpu: CpuFeatures,
    /// `None` for that of `qemu64`.
    pub cpu_identity: Option<CpuIdentity>,
    pub memory: ByteCount,
    /// Size of the region for memory hot-plug.
    pub hotplug_memory: ByteCount,
    pub pages: MemoryPages,
    pub os: GuestOs,
    pub secure_boot: bool,
    pub display: DisplayProtocol,
    pub boot: Vec<BootDevice>,
    pub uuid: [u8; 16],
    /// The serial number in SMBIOS, or [`SERIAL_OF_UUID`].
    pub serial_number: Option<String>,
    /// The VM generation ID.
    pub generation: [u8; 16],
    /// Time zone of the hardware clock, which QEMU takes from `TZ`; `None` for UTC.
    pub timezone: Option<String>,
    pub disk_profile: DiskProfile,
}

impl Machine {
    /// Returns the size of the RAM block [`RAM_ID`].
    #[must_use]
    pub fn ram_bytes(&self, accelerator: Accelerator) -> u64 {
        // Whole MiB, as libvirt gives: SMRAM ends where low memory does, and OVMF hangs if that is not aligned.
        let size = self.memory.0.next_multiple_of(1 << 20);
        // Under TCG, QEMU 7.2 loses writes during a migration: its fast path for multiples of 256 KiB clears dirty bits
        // without resetting the TLB. Any other size takes the correct path.
        if accelerator == Accelerator::Tcg && !self.pages.is_huge() { size + (8 << 10) } else { size }
    }

    /// Returns the boot index of the `index`th device of a class, or `None` if the class is not in the boot order.
    #[must_use]
    pub fn boot_index(&self, class: BootDevice, index: usize) -> Option<u32> {
        let rank = self.boot.iter().position(|other| *other == class)?;
        u32::try_from(100 * (rank + 1) + index).ok()
    }
}

/// The firmware's descriptors.
#[derive(Debug, Clone, Copy)]
pub enum FirmwareFds {
    Bios(RawFd),
    /// The code is a file, and the variable store an NBD connection.
    Uefi {
        code: RawFd,
        variables: RawFd,
    },
}

/// A kernel that the firmware boots before any device.
#[derive(Debug, Clone)]
pub struct Kernel {
    pub image: RawFd,
    pub initrd: Option<RawFd>,
    pub cmdline: String,
}

/// A NIC with its descriptors.
#[derive(Debug, Clone)]
pub struct NicBackend {
    pub nic: Nic,
    pub tap: RawFd,
    pub rom: Option<RawFd>,
}

/// The devices of one QEMU process, with the numbers of the descriptors that it inherits for them.
#[derive(Debug, Clone)]
pub struct Backends {
    pub qmp: RawFd,
    /// The files that hold guest memory.
    pub ram: RawFd,
    pub hotplug_ram: Option<RawFd>,
    pub serial: RawFd,
    pub agent: RawFd,
    pub firmware: FirmwareFds,
    pub vga_bios: RawFd,
    pub tpm: Option<RawFd>,
    pub kernel: Option<Kernel>,
    pub disks: Vec<(Disk, RawFd)>,
    /// The CD drives, with `None` for an empty one.
    pub cdroms: Vec<Option<RawFd>>,
    pub seed: Option<RawFd>,
    pub nics: Vec<NicBackend>,
    /// See [`nic_names::bus_count`].
    pub nic_buses: Option<u8>,
    /// See [`nic_names::slot_table`].
    pub slot_table: Option<RawFd>,
}

/// Whether QEMU boots the guest or waits for its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Boot,
    Incoming,
}

/// Returns QEMU's arguments. The vCPUs start stopped.
#[must_use]
pub fn arguments(
    machine: &Machine,
    backends: &Backends,
    accelerator: Accelerator,
    start: Start,
) -> Vec<String> {
    let mut line =
        Line(["-S", "-nodefaults", "-no-user-config", "-only-migratable"].map(String::from).to_vec());
    line.add("-name", "poold,debug-threads=on");
    line.add("-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny");
    // The VM process decides what follows a reboot or a shutdown.
    line.add("-action", "reboot=shutdown,shutdown=pause");
    line.socket("qmp", backends.qmp);
    line.add("-mon", "chardev=qmp,mode=control");
    if start == Start::Incoming {
        line.add("-incoming", "defer");
    }
    line.board(machine, accelerator);
    line.buses(backends);
    line.memory(machine, backends, accelerator);
    line.firmware(machine, backends);
    line.ports(backends);
    line.screen(machine, backends);
    line.storage(machine, backends);
    line.serial_number(machine, backends);
    for NicBackend { nic, tap, rom } in &backends.nics {
        line.add("-netdev", nic.netdev(&tap.to_string()));
        line.add("-device", nic.device(&rom.map(path).unwrap_or_default()));
    }
    line.0
}

fn path(fd: RawFd) -> String {
    format!("/proc/self/fd/{fd}")
}

struct Line(Vec<String>);

impl Line {
    fn add(&mut self, option: &str, value: impl ToString) {
        self.0.extend([option.to_owned(), value.to_string()]);
    }

    fn socket(&mut self, id: &str, fd: RawFd) {
        self.add("-chardev", format!("socket,id={id},fd={fd}"));
    }

    fn nbd(&mut self, name: &str, fd: RawFd, access: Access) {
        self.add("-blockdev", nbd_node(name, &fd.to_string(), access));
    }

    fn board(&mut self, machine: &Machine, accelerator: Accelerator) {
        let Machine { machine_type, vcpus, .. } = machine;
        let smm = if machine.secure_boot { "on" } else { "off" };
        self.add(
            "-machine",
            format!("{machine_type},smm={smm},hpet=off,vmport=off,dump-guest-core=off,mem-merge=off"),
        );
        self.add("-accel", accelerator);
        self.add("-cpu", cpu::option(machine, accelerator));
        // Desktop editions of Windows use at most two sockets.
        self.add("-smp", format!("{vcpus},sockets=1,cores={vcpus},threads=1"));
        self.add("-uuid", Uuid::from_bytes(machine.uuid));
        let base = if machine.timezone.is_some() { "localtime" } else { "utc" };
        self.add("-rtc", format!("base={base},driftfix=slew"));
        if accelerator == Accelerator::Kvm && machine.os == GuestOs::Windows {
            self.add("-global", "kvm-pit.lost_tick_policy=discard");
        }
        // The pool can't tell a sleeping guest from a hung one.
        self.add("-global", "ICH9-LPC.disable_s3=1");
        self.add("-global", "ICH9-LPC.disable_s4=1");
        self.add("-device", format!("vmgenid,guid={}", Uuid::from_bytes(machine.generation)));
    }

    fn buses(&mut self, backends: &Backends) {
        nic_names::bridges(backends.nic_buses).for_each(|bridge| self.add("-device", bridge));
        if let Some(table) = backends.slot_table {
            self.add("-acpitable", format!("sig=SSDT,data={}", path(table)));
        }
        self.add("-device", "virtio-rng-pci,bus=pcie.0,addr=0x5");
    }

    fn memory(&mut self, machine: &Machine, backends: &Backends, accelerator: Accelerator) {
        let (size, more) = (machine.ram_bytes(accelerator), machine.hotplug_memory.0);
        let whole = size - size % (1 << 20);
        // Put an addition above 4 GiB, to keep SMRAM aligned.
        if size != whole && machine.secure_boot {
            self.add("-machine", format!("max-ram-below-4g={}", whole.min(2 << 30)));
        }
        self.add("-m", format!("size={size}B,maxmem={}B", size + more));
        self.add("-machine", format!("memory-backend={RAM_ID}"));
        // The alignment lets the kernel map transparent huge pages.
        let backend = |id: &str, size: u64, fd: RawFd| {
            format!("memory-backend-file,id={id},size={size},mem-path={},share=on,align=2M", path(fd))
        };
        self.add("-object", backend(RAM_ID, size, backends.ram));
        if !machine.pages.is_huge() {
            self.add("-device", "virtio-balloon-pci,free-page-reporting=on,bus=pcie.0,addr=0x4");
        }
        if let Some(fd) = backends.hotplug_ram {
            self.add("-object", backend(HOTPLUG_RAM_ID, more, fd));
            let device = format!("virtio-mem-pci,id={MEMORY_DEVICE_ID},block-size={MEMORY_BLOCK_BYTES}");
            self.add("-device", format!("{device},memdev={HOTPLUG_RAM_ID},bus=pcie.0,addr=0x6"));
        }
    }

    fn firmware(&mut self, machine: &Machine, backends: &Backends) {
        match backends.firmware {
            FirmwareFds::Bios(bios) => self.add("-bios", path(bios)),
            FirmwareFds::Uefi { code, variables } => {
                self.add(
                    "-blockdev",
                    format!("file,node-name=code,filename={},read-only=on,locking=off", path(code)),
                );
                self.nbd("variables", variables, Access::ReadWrite);
                self.add("-machine", "pflash0=code,pflash1=variables");
            }
        }
        if machine.secure_boot {
            // Only code in SMM may write the variable store.
            self.add("-global", "driver=cfi.pflash01,property=secure,value=on");
        }
        self.add("-boot", "strict=on");
        if let Some(tpm) = backends.tpm {
            self.socket("swtpm", tpm);
            self.add("-tpmdev", "emulator,id=tpm,chardev=swtpm");
            self.add("-device", "tpm-tis,tpmdev=tpm");
        }
        if let Some(Kernel { image, initrd, cmdline }) = &backends.kernel {
            self.add("-kernel", path(*image));
            self.add("-append", cmdline);
            if let Some(initrd) = initrd {
                self.add("-initrd", path(*initrd));
            }
        }
    }

    fn serial_number(&mut self, machine: &Machine, backends: &Backends) {
        let mut serial = match machine.serial_number.as_deref() {
            None => return,
            Some(SERIAL_OF_UUID) => Uuid::from_bytes(machine.uuid).to_string(),
            Some(text) => text.replace(',', ",,"),
        };
        // cloud-init turns itself off unless it sees the seed early, when only the driver of the boot disk may be loaded.
        let sees_seed = backends.disks.first().is_some_and(|(disk, _)| disk.model == DiskModel::Virtio);
        if backends.seed.is_some() && machine.os != GuestOs::Windows && !sees_seed {
            serial = format!("{serial} {SEED_HINT}");
        }
        self.add("-smbios", format!("type=1,serial={serial}"));
    }

    fn ports(&mut self, backends: &Backends) {
        self.socket("serial", backends.serial);
        self.add("-device", "isa-serial,chardev=serial");
        self.add("-device", "virtio-serial-pci,max_ports=4,bus=bridge,addr=0x1a");
        self.socket("agent", backends.agent);
        self.add(
            "-device",
            format!("virtserialport,id={AGENT_PORT_ID},nr=1,chardev=agent,name=org.qemu.guest_agent.0"),
        );
    }

    fn screen(&mut self, machine: &Machine, backends: &Backends) {
        self.add("-display", "none");
        self.add("-vnc", "none,share=ignore");
        self.add("-device", format!("VGA,romfile={},bus=pcie.0,addr=0x1", path(backends.vga_bios)));
        self.add("-device", "qemu-xhci,id=usb,bus=pcie.0,addr=0x3");
        self.add("-device", "usb-tablet,bus=usb.0,port=1");
        if machine.display != DisplayProtocol::Spice {
            return;
        }
        self.add("-spice", "port=0");
        self.add("-chardev", "spicevmc,id=vdagent,name=vdagent");
        self.add("-device", "virtserialport,nr=2,chardev=vdagent,name=com.redhat.spice.0");
        self.add("-audiodev", "spice,id=sound");
        self.add("-device", "ich9-intel-hda,bus=pcie.0,addr=0x7");
        self.add("-device", "hda-duplex,audiodev=sound");
        for port in [2, 3] {
            self.add("-chardev", format!("spicevmc,id=redirect{port},name=usbredir"));
            self.add("-device", format!("usb-redir,chardev=redirect{port},bus=usb.0,port={port}"));
        }
    }

    fn storage(&mut self, machine: &Machine, backends: &Backends) {
        if machine.disk_profile == DiskProfile::Modern {
            self.add("-object", format!("iothread,id={}", devices::IO_THREAD_ID));
        }
        let controllers: BTreeSet<_> =
            backends.disks.iter().filter_map(|(disk, _)| disk.controller()).collect();
        for controller in controllers {
            self.add("-device", controller);
        }
        for (disk, fd) in &backends.disks {
            self.nbd(&disk.nbd_node_name(), *fd, Access::ReadWrite);
            self.add("-blockdev", disk.node());
            self.add("-device", disk.device(machine.disk_profile, machine.vcpus));
        }
        for (drive, medium) in backends.cdroms.iter().enumerate() {
            if let Some(fd) = medium {
                self.nbd(&cdrom_node(drive), *fd, Access::ReadOnly);
            }
            let device = json!({ "driver": "ide-cd", "id": cdrom_id(drive), "bus": format!("ide.{drive}") });
            let (node, index) =
                (medium.map(|_| cdrom_node(drive)), machine.boot_index(BootDevice::Cdrom, drive));
            self.add("-device", with(device, json!({ "drive": node, "bootindex": index })));
        }
        let is_windows = machine.os == GuestOs::Windows;
        if let Some(seed) = backends.seed {
            self.nbd("seed", seed, Access::ReadOnly);
            if machine.serial_number.is_none() {
                self.add("-smbios", format!("type=1,serial={SEED_HINT}"));
            }
            // Windows has no virtio driver of its own, and Linux cloud kernels have none for AHCI.
            let device = if is_windows {
                "ide-cd,bus=ide.5"
            } else {
                "virtio-blk-pci,num-queues=1,bus=bridge,addr=0x19"
            };
            self.add("-device", format!("{device},drive=seed,serial=seed"));
        }
        // Windows boots from virtio only after it has seen a virtio disk.
        if is_windows && backends.disks.iter().any(|(disk, _)| disk.model != DiskModel::Virtio) {
            self.add("-blockdev", "null-co,node-name=empty,size=1048576,read-zeroes=on,read-only=on");
            self.add(
                "-device",
                "virtio-blk-pci,drive=empty,serial=virtio-driver,num-queues=1,bus=bridge,addr=0x1b",
            );
        }
    }
}
