//! Generates random commands for q35 VMs, their images and the QEMU of hosts.

use super::{Roll, pick};
use crate::{
    Command,
    apply::vm::tests::pc::{create_with_disk, pc, report},
    command::{ImageCommand, VmCommand},
    fixture::Pool,
};
use types::{
    HostId, ImageId, VmId,
    pc::{DiskModel, Firmware},
};

pub(super) fn command(pool: &Pool, (_, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let image = pick(&state.images.keys().copied().collect::<Vec<_>>(), b, ImageId(9_999));
    let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999));
    let Some(present) = state.vms.get(&vm) else { return create_with_disk(pool, &format!("m{b}")) };
    match a % 10 {
        0 => report(pick(&pool.hosts(), b, HostId(9_999)), |qemu| {
            qemu.libtpms = (c > 64).then(|| format!("0.{}", c % 12))
        }),
        1 => ImageCommand::DeleteImage { image }.into(),
        2 => VmCommand::ChangeVmMedia { vm, epoch: present.epoch }.into(),
        3 => match present.disks_to_plug().next() {
            Some(volume) => VmCommand::PlugVmDisk { vm, epoch: present.epoch, volume }.into(),
            None => VmCommand::StartVmForViewer { vm, host: None }.into(),
        },
        4 => pool.set_vm(vm, |spec| spec.pc = None),
        5 | 6 => pool.set_vm(vm, |spec| pc(spec).cdroms = vec![(a < 160).then_some(image)]),
        7 => pool.set_vm(vm, |spec| pc(spec).disk_model = DiskModel::Virtio),
        8 if a < 128 => {
            let volumes = state.volumes.keys().copied().map(Some).collect::<Vec<_>>();
            pool.set_vm(vm, |spec| pc(spec).firmware_volume = pick(&volumes, b, None))
        }
        _ => pool.set_vm(vm, |spec| {
            let pc = pc(spec);
            (pc.firmware, pc.secure_boot, pc.tpm) = (Firmware::Bios, false, b < 128);
        }),
    }
}
