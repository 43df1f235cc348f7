//! Lets the simulated pool run q35 VMs. They have no firmware volume, since a simulated process owns only one volume.

use super::world::World;
use pool_state::{
    command::{HostCommand, ImageCommand},
    spec::{PcSpec, PciBus, VmSpec},
    state::{ContentHash, FirmwareSupport, QemuSupport},
};
use types::{
    ByteCount, HostId,
    pc::{GuestOs, MACHINE_TYPE_DEFAULT},
};

impl World {
    /// Reports QEMU on `hosts`, and imports a firmware image.
    pub fn install_qemu(&mut self, hosts: &[HostId]) {
        for host in hosts {
            let machine_types = [MACHINE_TYPE_DEFAULT.to_owned()].into();
            let qemu = QemuSupport { version: "7.2.0".to_owned(), machine_types, ..QemuSupport::default() };
            self.commit(HostCommand::SetHostQemu { host: *host, qemu }.into());
        }
        let import = ImageCommand::CreateFirmwareImage {
            name: "bios".to_owned(),
            blake3: ContentHash([2; 32]),
            size: ByteCount(1),
            holders: hosts.to_vec(),
            support: FirmwareSupport { uefi: false, secure_boot: false },
        };
        self.commit(import.into());
    }
}

/// Switches a VM from the built-in machine to q35, or back.
pub fn switch_machine(spec: &mut VmSpec) {
    spec.pci.get_or_insert_with(PciBus::default);
    spec.pc = spec.pc.is_none().then(|| Box::new(PcSpec::new(GuestOs::Linux)));
}
