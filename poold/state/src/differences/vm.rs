//! The value of each setting of a VM, as text.

use super::{Settings, Value, settings::metadata};
use crate::{
    spec::{NicSpec, PcSpec},
    state::{PoolState, Vm},
};
use types::{ImageId, MemoryPages, settings::VmSetting, traffic::format_all};

pub(super) fn settings(state: &PoolState, vm: &Vm) -> Settings {
    let own =
        VmSetting::ALL.iter().filter_map(|setting| Some((setting.rule().key, value(state, vm, *setting)?)));
    [("name", Value::of(&vm.name))].into_iter().chain(metadata(&vm.metadata)).chain(own).collect()
}

/// Formats a NIC like the option `--net`.
fn nic(state: &PoolState, nic: &NicSpec) -> String {
    let options = &nic.options;
    let lists = [
        ("mac", format_all(nic.mac)),
        ("ip", format_all(nic.ip)),
        ("also", format_all(&options.also)),
        ("vlans", format_all(&options.vlans)),
        ("allow", format_all(&options.allow)),
        ("guard", format_all(options.guard_off.then_some("off"))),
        ("rate", format_all(Some(options.rate_bytes_per_s).filter(|rate| *rate > 0))),
        ("forward", format_all(&options.forwards)),
        ("alias", options.aliases.clone()),
    ];
    let given =
        lists.iter().flat_map(|(key, values)| values.iter().map(move |value| format!(",{key}={value}")));
    state.network_name(nic.network) + &given.collect::<String>()
}

/// Returns `None` for a setting that another one covers.
fn value(state: &PoolState, vm: &Vm, setting: VmSetting) -> Option<Value> {
    let spec = &vm.spec;
    let image = |id: Option<ImageId>| Some(state.images.get(&id?)?.name.as_str());
    let volume = |id| state.volumes.get(&id).map_or_else(|| id.to_string(), |volume| volume.name.clone());
    let pc = |value: &dyn Fn(&PcSpec) -> Value| spec.pc.as_deref().map_or(Value::Shown(Vec::new()), value);
    Some(match setting {
        VmSetting::Labels | VmSetting::Description | VmSetting::Protected | VmSetting::GuestKernel => {
            return None;
        }
        VmSetting::Vcpus => Value::of(spec.vcpus),
        VmSetting::Memory => Value::of(spec.memory),
        VmSetting::MemoryMax => Value::list(spec.memory_max),
        VmSetting::Disks => Value::list(spec.disk_volumes().map(volume)),
        VmSetting::Nics => Value::list(spec.nics.iter().map(|own| nic(state, own))),
        VmSetting::Firewall => Value::list(&spec.firewall),
        VmSetting::Kernel => Value::list(image(spec.kernel)),
        VmSetting::Initrd => Value::list(image(spec.initrd)),
        VmSetting::Cmdline => Value::of(&spec.cmdline),
        VmSetting::HaPriority => Value::of(spec.priority),
        VmSetting::Ha => Value::of(spec.ha.as_str()),
        VmSetting::CpuProfile => Value::list(spec.cpu_profile),
        VmSetting::CpuLevel => Value::list(spec.cpu_level),
        VmSetting::Cluster => Value::of(state.cluster_name(spec.cluster)),
        VmSetting::HugePages => Value::flag(spec.pages != MemoryPages::default()),
        VmSetting::Hostname => Value::list(&spec.hostname),
        VmSetting::Seed => Value::hidden(&spec.seed),
        VmSetting::StopTimeout => Value::of(spec.stop_timeout_s()),
        VmSetting::Freeze => Value::flag(!spec.no_freeze),
        VmSetting::Bus => Value::of(if spec.pci.is_some() { "pci" } else { "mmio" }),
        VmSetting::Machine => Value::of(if spec.pc.is_some() { "q35" } else { "builtin" }),
        VmSetting::Container => Value::hidden(&spec.container),
        VmSetting::Os => pc(&|pc| Value::of(pc.os)),
        VmSetting::MachineType => pc(&|pc| Value::of(&pc.machine_type)),
        VmSetting::Firmware => pc(&|pc| Value::of(pc.firmware)),
        VmSetting::SecureBoot => pc(&|pc| Value::flag(pc.secure_boot)),
        VmSetting::Tpm => pc(&|pc| Value::flag(pc.tpm)),
        VmSetting::FirmwareImage => pc(&|pc| Value::list(image(pc.firmware_image))),
        VmSetting::FirmwareVolume => pc(&|pc| Value::list(pc.firmware_volume.map(volume))),
        VmSetting::Uuid => {
            pc(&|pc| Value::list(pc.uuid.map(|uuid| format!("{:032x}", u128::from_be_bytes(uuid)))))
        }
        VmSetting::Cdroms => pc(&|pc| Value::list(pc.cdroms.iter().map(|cd| image(*cd).unwrap_or("empty")))),
        VmSetting::Boot => pc(&|pc| Value::list(&pc.boot)),
        VmSetting::Display => pc(&|pc| Value::of(pc.display)),
        VmSetting::DiskModel => pc(&|pc| Value::of(pc.disk_model)),
        VmSetting::NicModel => pc(&|pc| Value::of(pc.nic_model)),
        VmSetting::DiskModels => {
            pc(&|pc| Value::list(pc.disk_models.iter().map(|(id, model)| format!("{}={model}", volume(*id)))))
        }
        VmSetting::NicModels => {
            pc(&|pc| Value::list(pc.nic_models.iter().map(|(mac, model)| format!("{mac}={model}"))))
        }
        VmSetting::Timezone => pc(&|pc| Value::of(&pc.timezone)),
        VmSetting::EfiLoader => pc(&|pc| Value::of(&pc.efi_loader)),
        VmSetting::DiskProfile => pc(&|pc| Value::of(pc.disk_profile)),
        VmSetting::CpuModel => pc(&|pc| Value::of(pc.cpu_model)),
        VmSetting::SerialNumber => pc(&|pc| Value::of(&pc.serial_number)),
        VmSetting::UpdateKeys => pc(&|pc| Value::flag(pc.update_keys)),
        VmSetting::NicNames => pc(&|pc| Value::of(&pc.nic_names)),
    })
}
