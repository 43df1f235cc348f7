//! Validation of the settings of a q35 VM.

use super::{MachineSpec, optional_path, path};
use crate::confine::SandboxPaths;
use crate::engine::qemu::PcConfig;
use crate::request::{Refusal, check};
use guest_io::MachineBus;
use proto::page::whole_size;
use proto::pc::{CDROMS_MAX, CpuModel, FIRMWARE_VOLUME_BYTES, Firmware, UnknownChoice, is_machine_type};
use proto::{ByteCount, v1};
use qemu::command_line::{CpuIdentity, Machine};
use qemu::reboot::RebootState;
use std::path::PathBuf;
use std::str::FromStr;

/// Parses the name of a choice; an empty name selects the default.
pub fn choice<T: FromStr<Err = UnknownChoice> + Default>(
    field: &'static str,
    name: &str,
) -> Result<T, Refusal> {
    if name.is_empty() {
        return Ok(T::default());
    }
    name.parse().map_err(|error: UnknownChoice| Refusal::Invalid { field, problem: error.to_string() })
}

fn choices<T: FromStr<Err = UnknownChoice> + Default>(
    field: &'static str,
    names: &[String],
    count: usize,
) -> Result<Vec<T>, Refusal> {
    check(names.len() == count, field, || format!("has {} entries for {count} devices", names.len()))?;
    names.iter().map(|name| choice(field, name)).collect()
}

/// Validates the content of the CD drives.
pub fn cdroms(paths: &[String], views: &SandboxPaths) -> Result<Vec<Option<PathBuf>>, Refusal> {
    check(paths.len() <= CDROMS_MAX, "cdrom_paths", || {
        format!("{} drives exceed the limit of {CDROMS_MAX}", paths.len())
    })?;
    paths.iter().map(|path| optional_path("cdrom_paths", path, views)).collect()
}

/// Validates the q35 settings of the VM `spec`.
pub(super) fn from_message(
    pc: &v1::PcConfig,
    spec: &MachineSpec,
    views: &SandboxPaths,
) -> Result<PcConfig, Refusal> {
    check(spec.bus != MachineBus::Mmio, "pci", || "is required for a q35 VM".to_owned())?;
    check(is_machine_type(&pc.machine_type), "pc.machine_type", || {
        format!("`{}` is not a q35 type", pc.machine_type)
    })?;
    let firmware = choice("pc.firmware", &pc.firmware)?;
    check(firmware == Firmware::Uefi || !pc.secure_boot, "pc.secure_boot", || "requires UEFI".to_owned())?;
    let has_volume =
        spec.firmware_volume.as_ref().is_some_and(|volume| volume.size.0 >= FIRMWARE_VOLUME_BYTES);
    check(has_volume || (firmware == Firmware::Bios && !pc.tpm), "pc.firmware_volume_id", || {
        format!("must name a volume of {} for UEFI or a TPM", ByteCount(FIRMWARE_VOLUME_BYTES))
    })?;
    let no_uuid = |_| Refusal::Invalid { field: "pc.uuid", problem: "does not have 16 bytes".to_owned() };
    let uuid = pc.uuid.as_slice().try_into().map_err(no_uuid)?;
    let given = |text: &String| (!text.is_empty()).then(|| text.clone());
    let machine = Machine {
        machine_type: pc.machine_type.clone(),
        vcpus: spec.vcpus,
        cpu: spec.cpu,
        cpu_identity: (choice::<CpuModel>("pc.cpu_model", &pc.cpu_model)? == CpuModel::Host)
            .then(CpuIdentity::of_this_host),
        memory: spec.memory,
        hotplug_memory: ByteCount(whole_size(spec.memory, spec.memory_max, spec.pages).0 - spec.memory.0),
        pages: spec.pages,
        os: choice("pc.os", &pc.os)?,
        secure_boot: pc.secure_boot,
        display: choice("pc.display", &pc.display)?,
        boot: choices("pc.boot", &pc.boot, pc.boot.len())?,
        uuid,
        serial_number: given(&pc.serial_number),
        generation: if spec.generation == [0; 16] { uuid } else { spec.generation },
        timezone: given(&pc.timezone),
        disk_profile: choice("pc.disk_profile", &pc.disk_profile)?,
    };
    Ok(PcConfig {
        machine,
        firmware,
        firmware_path: path("pc.firmware_path", &pc.firmware_path, views)?,
        efi_loader: given(&pc.efi_loader),
        tpm: pc.tpm,
        kernel: spec.kernel.clone(),
        initrd: spec.initrd.clone(),
        cmdline: spec.cmdline.clone(),
        cdroms: cdroms(&pc.cdrom_paths, views)?,
        disk_models: choices("pc.disk_models", &pc.disk_models, spec.disks.len())?,
        nic_models: choices("pc.nic_models", &pc.nic_models, spec.nics.len())?,
        reboot_state: RebootState::decode(&pc.reboot_state),
        nic_names: proto::pc::NicName::parse_list(&pc.nic_names).unwrap_or_default(),
        update_keys: pc.update_keys,
        wait_for_viewer: pc.wait_for_viewer,
    })
}
