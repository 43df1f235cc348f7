//! Explains the settings of a q35 VM that are valid, but don't do what their user expects.

use pool_state::{PoolState, state::Vm};
use proto::pc::GuestOs;

const CLOCK: &str = "Windows reads its hardware clock as local time, but that runs in UTC: set --timezone to the zone of Windows, or to UTC";
const ACCOUNT: &str = "cloudbase-init ignores the user and the password: define the account in --user-data";

pub(super) fn of(state: &PoolState, vm: &Vm) -> Vec<String> {
    let Some(pc) = &vm.spec.pc else { return Vec::new() };
    let first = vm
        .spec
        .disk_volumes()
        .next()
        .filter(|_| vm.spec.kernel.is_none())
        .and_then(|id| state.volumes.get(&id));
    let boot = first.and_then(|volume| match (&volume.name, pc.model_of_disk(volume.id)) {
        (name, model) if !pc.firmware.boots_from(model) => {
            Some(format!("UEFI can't boot from {model}: use `--disk-model {name}=sata`"))
        }
        (name, model) if !pc.firmware.boots_from(pc.disk_model) => {
            Some(format!("disk {name} is on {model}, since UEFI can't boot from {}", pc.disk_model))
        }
        _ => None,
    });
    let has_account = vm.spec.seed.as_ref().is_some_and(|seed| {
        seed.password_hash.is_some() || (!seed.user.is_empty() && seed.user_data.is_none())
    });
    let of_windows = [(pc.timezone.is_empty(), CLOCK), (has_account, ACCOUNT)]
        .into_iter()
        .filter(|(applies, _)| *applies && pc.os == GuestOs::Windows);
    boot.into_iter().chain(of_windows.map(|(_, note)| note.to_owned())).collect()
}
