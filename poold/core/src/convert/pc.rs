//! Converts the settings of q35 VMs to and from API messages, and chooses a VM's machine.

use super::names::{image, image_name, volume_name};
use crate::status::{found, rejected};
use pool_state::{
    PoolState,
    rejection::PcRejection,
    spec::{PcSpec, VmSpec},
};
use proto::{
    pc::{CpuModel, DiskProfile, Firmware, GuestOs, SERIAL_OF_UUID},
    v1,
};
use std::{fmt::Display, path::Path, str::FromStr};
use tonic::Status;
use uuid::Uuid;

/// API names of the machines.
pub(super) const BUILTIN: &str = "builtin";
pub(super) const Q35: &str = "q35";

/// The directory in which QEMU looks up a time zone.
const ZONEINFO: &str = "/usr/share/zoneinfo";

/// Returns whether a request has a setting that the built-in machine lacks.
#[must_use]
pub fn needs_q35(named: &v1::PcSpec) -> bool {
    let os = named.os.clone().filter(|os| os != GuestOs::Linux.as_str());
    let (secure_boot, tpm) = (named.secure_boot.filter(|on| *on), named.tpm.filter(|on| *on));
    let update_keys = named.update_keys.filter(|on| *on);
    v1::PcSpec { os, secure_boot, tpm, update_keys, ..named.clone() } != v1::PcSpec::default()
}

/// Applies a request's machine and q35 settings to a spec that already has its disks and NICs. Without `machine`, the VM
/// becomes a q35 VM if a setting needs it. Its system is then Linux, as on the built-in machine, unless one is named.
pub(super) fn change(
    state: &PoolState,
    spec: &mut VmSpec,
    machine: Option<&str>,
    named: &v1::PcSpec,
) -> Result<(), Status> {
    let is_q35 = match machine {
        None => spec.pc.is_some() || needs_q35(named),
        Some(Q35) => true,
        Some(BUILTIN) if needs_q35(named) => return Err(rejected(&PcRejection::NeedsQ35)),
        Some(BUILTIN) => false,
        Some(word) => {
            return Err(Status::invalid_argument(format!(
                "machine `{word}` is neither `{BUILTIN}` nor `{Q35}`"
            )));
        }
    };
    let present = spec.pc.take();
    if is_q35 {
        let os = named.os.as_deref().map_or(Ok(GuestOs::Linux), parse)?;

        let mut pc = present.unwrap_or_else(|| Box::new(new_hardware(state, os)));
        change_platform(state, &mut pc, named)?;
        change_devices(state, spec, &mut pc, named)?;
        spec.pc = Some(pc);
        spec.pci.get_or_insert_default();
    }
    Ok(())
}

/// Returns the hardware of a VM that becomes a q35 VM now.
fn new_hardware(state: &PoolState, os: GuestOs) -> PcSpec {
    let mut pc = PcSpec::new(os);
    if let Some(newest) = state.newest_machine_type() {
        pc.machine_type.clone_from(newest);
    }
    pc.disk_profile = DiskProfile::Modern;
    pc.cpu_model = CpuModel::Host;
    SERIAL_OF_UUID.clone_into(&mut pc.serial_number);
    pc
}

/// Gives a request for a new q35 VM the system `other`, unless it names one or boots a Linux kernel.
pub(super) fn assume_unknown_os(named: &mut v1::VmSpec) {
    let is_q35 = named.machine() == Q35 || named.pc.as_ref().is_some_and(needs_q35);
    if is_q35 && named.kernel().is_empty() {
        named.pc.get_or_insert_default().os.get_or_insert_with(|| GuestOs::Other.to_string());
    }
}

fn change_platform(state: &PoolState, pc: &mut PcSpec, named: &v1::PcSpec) -> Result<(), Status> {
    set(&mut pc.os, named.os.as_deref())?;
    set(&mut pc.machine_type, named.machine_type.as_deref())?;
    set(&mut pc.display, named.display.as_deref())?;
    set(&mut pc.efi_loader, named.efi_loader.as_deref())?;
    set(&mut pc.disk_profile, named.disk_profile.as_deref())?;
    set(&mut pc.cpu_model, named.cpu_model.as_deref())?;
    set(&mut pc.serial_number, named.serial_number.as_deref())?;
    pc.update_keys = named.update_keys.unwrap_or(pc.update_keys);
    set(&mut pc.nic_names, named.nic_names.as_deref())?;
    // Secure Boot implies UEFI, and BIOS turns Secure Boot off. A request for both is rejected by `PcSpec::check`.
    if named.secure_boot() {
        pc.firmware = Firmware::Uefi;
    }
    set(&mut pc.firmware, named.firmware.as_deref())?;
    pc.secure_boot = named.secure_boot.unwrap_or(pc.secure_boot && pc.firmware == Firmware::Uefi);
    pc.tpm = named.tpm.unwrap_or(pc.tpm);
    if let Some(name) = &named.firmware_image {
        pc.firmware_image = image(state, name)?;
    }
    if !named.firmware_volume.is_empty() {
        pc.firmware_volume = Some(found(state.resolve_volume(&named.firmware_volume))?.id);
    }
    if let Some(text) = &named.uuid {
        let uuid = (!text.is_empty()).then(|| Uuid::parse_str(text)).transpose();
        let uuid =
            uuid.map_err(|error| Status::invalid_argument(format!("`{text}` is not a UUID: {error}")))?;
        pc.uuid = uuid.map(Uuid::into_bytes);
    }
    if !named.boot.is_empty() {
        pc.boot = named.boot.iter().map(|word| parse(word)).collect::<Result<_, _>>()?;
    }
    if let Some(zone) = named.timezone.as_ref().filter(|zone| **zone != pc.timezone) {
        pc.timezone.clone_from(zone);
        // The check keeps the path inside the directory. QEMU would silently use UTC for an unknown zone.
        found(pc.check())?;
        if !zone.is_empty() && !Path::new(ZONEINFO).join(zone).is_file() {
            return Err(rejected(&PcRejection::BadTimezone));
        }
    }
    Ok(())
}

fn change_devices(
    state: &PoolState,
    spec: &VmSpec,
    pc: &mut PcSpec,
    named: &v1::PcSpec,
) -> Result<(), Status> {
    for name in &named.cdroms {
        if let Some(image) = image(state, name)? {
            pc.insert(image);
        }
    }
    if let Some(model) = &named.disk_model {
        pc.disk_model = parse(model)?;
        pc.disk_models.clear();
    }
    if let Some(model) = &named.nic_model {
        pc.nic_model = parse(model)?;
        pc.nic_models.clear();
    }
    let absent = |kind: &str, name: &str| {
        Status::invalid_argument(format!("the VM has no {kind} {name} to give a model"))
    };
    for (name, model) in &named.disk_models {
        let volume = found(state.resolve_volume(name))?.id;
        let disk = spec.disk_volumes().find(|disk| *disk == volume).ok_or_else(|| absent("disk", name))?;
        pc.disk_models.insert(disk, parse(model)?);
    }
    for (text, model) in &named.nic_models {
        let mac = parse(text)?;
        spec.nics.iter().find(|nic| nic.mac == Some(mac)).ok_or_else(|| absent("NIC", text))?;
        pc.nic_models.insert(mac, parse(model)?);
    }
    Ok(())
}

/// Takes the named images out of a VM's CD drives.
///
/// # Errors
/// An image is unknown or in no drive.
pub fn eject(state: &PoolState, vm: &str, spec: &mut VmSpec, images: &[String]) -> Result<(), Status> {
    for name in images {
        let image = found(state.resolve_image(name))?;
        let drive = spec.pc.iter_mut().flat_map(|pc| &mut pc.cdroms).find(|drive| **drive == Some(image.id));
        let absent = || PcRejection::NotInserted { image: image.name.clone(), vm: vm.to_owned() };
        *drive.ok_or_else(|| rejected(&absent()))? = None;
    }
    Ok(())
}

/// Converts q35 settings to their API message.
pub(super) fn message(state: &PoolState, pc: &PcSpec) -> v1::PcSpec {
    v1::PcSpec {
        os: Some(pc.os.to_string()),
        firmware: Some(pc.firmware.to_string()),
        secure_boot: Some(pc.secure_boot),
        tpm: Some(pc.tpm),
        cdroms: pc.cdroms.iter().map(|drive| image_name(state, *drive)).collect(),
        boot: pc.boot.iter().map(ToString::to_string).collect(),
        display: Some(pc.display.to_string()),
        disk_model: Some(pc.disk_model.to_string()),
        nic_model: Some(pc.nic_model.to_string()),
        disk_models: pc
            .disk_models
            .iter()
            .map(|(disk, model)| (volume_name(state, *disk), model.to_string()))
            .collect(),
        nic_models: pc.nic_models.iter().map(|(mac, model)| (mac.to_string(), model.to_string())).collect(),
        timezone: Some(pc.timezone.clone()),
        machine_type: Some(pc.machine_type.clone()),
        firmware_image: Some(image_name(state, pc.firmware_image)),
        uuid: Some(pc.uuid.map(|uuid| Uuid::from_bytes(uuid).to_string()).unwrap_or_default()),
        efi_loader: Some(pc.efi_loader.clone()),
        cpu_model: Some(pc.cpu_model.to_string()),
        serial_number: Some(pc.serial_number.clone()),
        update_keys: Some(pc.update_keys),
        nic_names: Some(pc.nic_names.clone()),
        disk_profile: Some(pc.disk_profile.to_string()),
        firmware_volume: pc.firmware_volume.map(|volume| volume_name(state, volume)).unwrap_or_default(),
    }
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Status> {
    text.parse().map_err(|error: T::Err| Status::invalid_argument(error.to_string()))
}

/// Replaces a setting if the request has a value for it.
fn set<T: FromStr<Err: Display>>(setting: &mut T, text: Option<&str>) -> Result<(), Status> {
    if let Some(text) = text {
        *setting = parse(text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::pc::DiskModel;

    fn changed(mut spec: VmSpec, machine: Option<&str>, edit: fn(&mut v1::PcSpec)) -> Result<VmSpec, Status> {
        let mut named = v1::PcSpec::default();
        edit(&mut named);
        change(&PoolState::default(), &mut spec, machine, &named).map(|()| spec)
    }

    fn new(edit: fn(&mut v1::PcSpec)) -> Option<Box<PcSpec>> {
        changed(VmSpec::default(), None, edit).unwrap().pc
    }

    #[test]
    fn a_vm_gets_q35_only_if_a_setting_needs_it() {
        assert_eq!(new(|pc| (pc.os, pc.tpm) = (Some("linux".into()), Some(false))), None);
        let windows = PcSpec {
            disk_profile: DiskProfile::Modern,
            cpu_model: CpuModel::Host,
            serial_number: "uuid".into(),
            ..PcSpec::new(GuestOs::Windows)
        };
        assert_eq!(*new(|pc| pc.os = Some("windows".into())).unwrap(), windows);
        assert!(changed(VmSpec::default(), Some(BUILTIN), |pc| pc.tpm = Some(true)).is_err());
    }

    #[test]
    fn firmware_and_secure_boot_follow_each_other() {
        assert_eq!(new(|pc| pc.secure_boot = Some(true)).unwrap().firmware, Firmware::Uefi);
        assert!(
            !new(|pc| (pc.os, pc.firmware) = (Some("windows".into()), Some("bios".into())))
                .unwrap()
                .secure_boot
        );
    }

    #[test]
    fn a_switched_vm_keeps_virtio_and_naming_its_system_changes_no_hardware() {
        let switched = changed(VmSpec::default(), Some(Q35), |_| {}).unwrap();
        let pc = changed(switched.clone(), None, |pc| pc.os = Some("windows".into())).unwrap().pc.unwrap();
        assert_eq!(
            (pc.os, pc.disk_model, pc.firmware),
            (GuestOs::Windows, DiskModel::Virtio, Firmware::Bios)
        );
        assert_eq!(changed(switched, Some(BUILTIN), |_| {}).unwrap().pc, None);
    }

    #[test]
    fn only_new_vms_get_modern_disks() {
        let profile = |mut spec: VmSpec| {
            change(&PoolState::default(), &mut spec, Some(Q35), &v1::PcSpec::default()).unwrap();
            spec.pc.unwrap().disk_profile
        };
        let old = VmSpec { pc: Some(Box::new(PcSpec::new(GuestOs::Linux))), ..VmSpec::default() };
        assert_eq!([profile(old), profile(VmSpec::default())], [DiskProfile::Legacy, DiskProfile::Modern]);
    }

    #[test]
    fn a_message_converts_back_to_its_settings() {
        let (state, mut spec) = (PoolState::default(), VmSpec::default());
        let pc = PcSpec {
            uuid: Some([7; 16]),
            tpm: true,
            efi_loader: r"\a.efi".into(),
            ..PcSpec::new(GuestOs::Other)
        };
        change(&state, &mut spec, None, &message(&state, &pc)).unwrap();
        assert_eq!(spec.pc.as_deref(), Some(&pc));
    }

    #[test]
    fn unknown_values_are_refused() {
        let edits: [fn(&mut v1::PcSpec); 6] = [
            |pc| pc.disk_model = Some("nvme".into()),
            |pc| pc.uuid = Some("7".into()),
            |pc| pc.cdroms = vec!["absent".into()],
            |pc| pc.timezone = Some("Europe/Atlantis".into()),
            |pc| pc.timezone = Some("/etc/passwd".into()),
            |pc| pc.nic_models = [("0a:00:00:00:00:01".into(), "e1000".into())].into(),
        ];
        for (number, edit) in edits.into_iter().enumerate() {
            assert!(changed(VmSpec::default(), None, edit).is_err(), "edit {number}");
        }
    }
}
