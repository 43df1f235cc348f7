//! Maps the fields of a VM's settings to their rows in [`types::settings`], from which effects and levels follow.

use super::{
    pc::PcSpec,
    vm::{HaPolicy, VmSpec},
};
use types::nic::NicOptions;
use types::settings::{TakesEffect, VmSetting};

/// The field of `T` that stores a setting.
struct Binding<T> {
    setting: VmSetting,
    differs: fn(&T, &T) -> bool,
    copy: fn(&mut T, &T),
}

/// Binds every field of a struct, or fails to compile. A function after the setting replaces `!=`.
macro_rules! bindings {
    (@differs $field:ident) => { |old, new| old.$field != new.$field };
    (@differs $field:ident $differs:expr) => { $differs };
    ($spec:ident: $($field:ident => $setting:ident $(, $differs:expr)?;)+) => {{
        const _: fn(&$spec) = |$spec { $($field: _),+ }| ();
        &[$(Binding {
            setting: VmSetting::$setting,
            differs: bindings!(@differs $field $($differs)?),
            copy: |to, from| to.$field.clone_from(&from.$field),
        }),+]
    }};
}

/// Stored events list changes in this order, so all hosts must agree on it.
const VM: &[Binding<VmSpec>] = bindings! { VmSpec:
    vcpus => Vcpus;
    memory => Memory;
    disks => Disks;
    kernel => Kernel;
    initrd => Initrd;
    cmdline => Cmdline;
    ha => Ha;
    priority => HaPriority;
    nics => Nics;
    firewall => Firewall;
    cpu_profile => CpuProfile;
    cpu_level => CpuLevel;
    cluster => Cluster;
    pages => HugePages;
    hostname => Hostname;
    seed => Seed;
    stop_timeout_s => StopTimeout;
    no_freeze => Freeze;
    pci => Bus, |old, new| old.pci.is_some() != new.pci.is_some();
    memory_max => MemoryMax;
    pc => Machine, |old, new| old.pc.is_some() != new.pc.is_some();
    container => Container, is_other_container;
};

const PC: &[Binding<PcSpec>] = bindings! { PcSpec:
    os => Os;
    machine_type => MachineType;
    firmware => Firmware;
    secure_boot => SecureBoot;
    tpm => Tpm;
    firmware_image => FirmwareImage;
    uuid => Uuid;
    cdroms => Cdroms;
    boot => Boot;
    display => Display;
    disk_model => DiskModel;
    nic_model => NicModel;
    timezone => Timezone;
    efi_loader => EfiLoader;
    disk_profile => DiskProfile;
    cpu_model => CpuModel;
    serial_number => SerialNumber;
    update_keys => UpdateKeys;
    nic_names => NicNames;
    // The volume follows from the firmware and the TPM.
    firmware_volume => FirmwareVolume, |_, _| false;
    // `VmSpec::pc_changes` compares these, because it knows the devices.
    disk_models => DiskModels, |_, _| false;
    nic_models => NicModels, |_, _| false;
};

fn is_other_container(old: &VmSpec, new: &VmSpec) -> bool {
    old.container.as_deref().zip(new.container.as_deref()).is_some_and(|(old, new)| !old.has_settings_of(new))
}

fn differing<T>(bindings: &[Binding<T>], old: &T, new: &T) -> impl Iterator<Item = VmSetting> {
    bindings.iter().filter(move |it| (it.differs)(old, new)).map(|it| it.setting)
}

impl VmSpec {
    /// Returns the settings that differ in `to`, each with the time at which the change takes effect.
    #[must_use]
    pub fn changes(&self, to: &Self) -> Vec<(VmSetting, TakesEffect)> {
        let effect = |setting: VmSetting| match (setting.rule().effect, to.ha) {
            (TakesEffect::NowIfOff, HaPolicy::None) => TakesEffect::Now,
            (TakesEffect::NowIfOff, HaPolicy::Restart) => TakesEffect::NextBoot,
            (effect, _) => effect,
        };
        differing(VM, self, to)
            .chain((self.guest() != to.guest()).then_some(VmSetting::GuestKernel))
            .chain(self.pc_changes(to))
            .map(|setting| (setting, effect(setting)))
            .collect()
    }

    /// Returns these settings, with the values of `desired` for those that always take effect immediately.
    pub(crate) fn with_immediate(mut self, desired: &Self) -> Self {
        for binding in VM.iter().filter(|it| it.setting.rule().effect == TakesEffect::Now) {
            (binding.copy)(&mut self, desired);
        }
        for nic in &mut self.nics {
            if let Some(wanted) = desired.nics.iter().find(|it| it.is_same_device(nic)) {
                nic.options = NicOptions { manual_ip: nic.options.manual_ip, ..wanted.options.clone() };
            }
        }
        self
    }

    /// Returns the q35 settings that differ. The model of an added or removed device does not count.
    fn pc_changes(&self, to: &Self) -> Vec<VmSetting> {
        let (Some(old), Some(new)) = (self.pc.as_deref(), to.pc.as_deref()) else { return Vec::new() };
        let mut settings: Vec<_> = differing(PC, old, new).collect();
        let mut disks = self.disk_volumes().filter(|disk| to.disks.contains(&(*disk).into()));
        if old.disk_model == new.disk_model && disks.any(|disk| self.disk_model(disk) != to.disk_model(disk))
        {
            settings.push(VmSetting::DiskModels);
        }
        let mut nics = self.nics.iter().filter(|nic| to.nics.contains(nic));
        if old.nic_model == new.nic_model && nics.any(|nic| self.nic_model(nic) != to.nic_model(nic)) {
            settings.push(VmSetting::NicModels);
        }
        settings
    }
}
