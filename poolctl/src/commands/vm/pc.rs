//! The flags that choose a VM's machine and its q35 hardware, and the description of that hardware.

use crate::{cells::words, reference};
use clap::{
    Args, ValueEnum,
    builder::{BoolishValueParser, PossibleValuesParser},
};
use proto::{
    pc::{
        BootDevice, CpuModel, DiskModel, DiskProfile, DisplayProtocol, Firmware, GuestOs,
        MACHINE_TYPE_DEFAULT, NicModel, UnknownChoice, is_machine_type,
    },
    v1,
};
use std::{collections::HashMap, str::FromStr};

/// Heading of the flags in the help.
pub const HEADING: &str = "Machine";

/// The machine that a guest sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Machine {
    /// The pool's own hypervisor, for Linux
    Builtin,
    /// QEMU, for any system: firmware, CD drives and a screen
    Q35,
}

/// The machine and the q35 settings of a VM, one per flag.
#[derive(Debug, Clone, Args)]
pub struct PcSettings {
    /// Machine to run on [default for a new VM: builtin, or q35 if an option below needs it]
    #[arg(long, value_enum, help_heading = HEADING)]
    machine: Option<Machine>,
    /// Operating system, which selects the defaults of a new q35 VM; windows gets UEFI, Secure Boot and a TPM
    #[arg(long, value_parser = PossibleValuesParser::new(GuestOs::NAMES), help_heading = HEADING)]
    os: Option<String>,
    /// Firmware [default for a new VM: uefi for windows, otherwise bios]
    #[arg(long, value_parser = PossibleValuesParser::new(Firmware::NAMES), help_heading = HEADING)]
    firmware: Option<String>,
    /// Secure Boot, which implies UEFI
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", value_parser = BoolishValueParser::new(), help_heading = HEADING)]
    secure_boot: Option<bool>,
    /// TPM 2.0; its content is kept while it is off
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", value_parser = BoolishValueParser::new(), help_heading = HEADING)]
    tpm: Option<bool>,
    /// ISO image to insert into an empty or new CD drive; may be repeated or a comma-separated list
    #[arg(long = "cdrom", alias = "iso", value_name = "IMAGE", value_parser = reference::name, value_delimiter = ',', help_heading = HEADING)]
    cdroms: Vec<String>,
    /// Boot order, as a comma-separated list [default for a new VM: disk,cdrom]
    #[arg(long, value_name = "DEVICE", value_parser = PossibleValuesParser::new(BootDevice::NAMES), value_delimiter = ',', help_heading = HEADING)]
    boot: Vec<String>,
    /// Display protocol; a VM with spice also has vnc [default for a new VM: vnc]
    #[arg(long, value_parser = PossibleValuesParser::new(DisplayProtocol::NAMES), help_heading = HEADING)]
    display: Option<String>,
    /// Model of all disks or of one: virtio, virtio-scsi, sata, pvscsi or lsi-sas; may be repeated [default for a new VM: virtio for
    /// linux, otherwise sata]
    #[arg(long, value_name = "[VOLUME=]MODEL", value_parser = model::<DiskModel>, help_heading = HEADING)]
    disk_model: Vec<ModelChoice>,
    /// With `modern`, disks announce 4 KiB blocks, and virtio disks have several queues and an I/O thread [default for a new VM: modern]
    #[arg(long, value_name = "PROFILE", value_parser = PossibleValuesParser::new(DiskProfile::NAMES), help_heading = HEADING)]
    disk_profile: Option<String>,
    /// Model of all NICs or of one: virtio, e1000e, e1000 or vmxnet3; may be repeated [default for a new VM: virtio for
    /// linux, e1000e for windows, otherwise e1000]
    #[arg(long, value_name = "[MAC=]MODEL", value_parser = model::<NicModel>, help_heading = HEADING)]
    nic_model: Vec<ModelChoice>,
    /// Time zone of the hardware clock, such as Europe/Berlin; Windows expects its own [default for a new VM: UTC]
    #[arg(long, value_name = "ZONE", help_heading = HEADING)]
    timezone: Option<String>,
    /// QEMU machine type [default for a new VM: the newest that all hosts have]
    #[arg(long, value_name = "TYPE", value_parser = machine_type, help_heading = HEADING)]
    machine_type: Option<String>,
    /// Firmware image; suspend BitLocker before changing it [default for a new VM: the newest]
    #[arg(long, value_name = "IMAGE", value_parser = reference::name, help_heading = HEADING)]
    firmware_image: Option<String>,
    /// Boot loader that gets an entry in new UEFI variables, such as \EFI\debian\shimx64.efi [default: found on the disks]
    #[arg(long, value_name = "LOADER", help_heading = HEADING)]
    efi_loader: Option<String>,
    /// Processor family, model and name; --cpu-profile selects the features [default for a new VM: host]
    #[arg(long, value_name = "MODEL", value_parser = PossibleValuesParser::new(CpuModel::NAMES), help_heading = HEADING)]
    cpu_model: Option<String>,
    /// Serial number in SMBIOS, or `uuid` for the system UUID [default for a new VM: uuid]
    #[arg(long, alias = "serial", value_name = "TEXT", help_heading = HEADING)]
    serial_number: Option<String>,
    /// System UUID in SMBIOS, on which licences may depend [default for a new VM: a new one]
    #[arg(long, help_heading = HEADING)]
    uuid: Option<uuid::Uuid>,
    /// At each boot, add the firmware image's Secure Boot certificates that the VM lacks; suspend BitLocker first
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on", value_parser = BoolishValueParser::new(), help_heading = HEADING)]
    update_keys: Option<bool>,
    /// Place the NICs so that Linux gives them these names, in order, such as ens18,enp1s0
    #[arg(long, value_name = "NAMES", help_heading = HEADING)]
    nic_names: Option<String>,
}

/// The model of one device, or of all devices of a kind.
#[derive(Debug, Clone)]
struct ModelChoice {
    device: Option<String>,
    model: String,
}

fn model<M: FromStr<Err = UnknownChoice>>(text: &str) -> Result<ModelChoice, UnknownChoice> {
    let (device, model) = text.split_once('=').map_or((None, text), |(device, model)| (Some(device), model));
    model.parse::<M>().map(|_| ModelChoice { device: device.map(str::to_owned), model: model.to_owned() })
}

/// Returns the model for all devices, and the exceptions by device.
fn split(choices: Vec<ModelChoice>) -> (Option<String>, HashMap<String, String>) {
    let of_all = choices.iter().rfind(|choice| choice.device.is_none()).map(|choice| choice.model.clone());
    (of_all, choices.into_iter().filter_map(|choice| Some((choice.device?, choice.model))).collect())
}

fn machine_type(text: &str) -> Result<String, String> {
    let refusal = || format!("choose a versioned q35 type, such as {MACHINE_TYPE_DEFAULT}");
    is_machine_type(text).then(|| text.to_owned()).ok_or_else(refusal)
}

impl PcSettings {
    /// Returns the settings for a request.
    pub fn into_spec(self) -> v1::VmSpec {
        let (disk_model, disk_models) = split(self.disk_model);
        let (nic_model, nic_models) = split(self.nic_model);
        let pc = v1::PcSpec {
            os: self.os,
            firmware: self.firmware,
            secure_boot: self.secure_boot,
            tpm: self.tpm,
            cdroms: self.cdroms,
            boot: self.boot,
            display: self.display,
            disk_model,
            nic_model,
            disk_models,
            nic_models,
            timezone: self.timezone,
            machine_type: self.machine_type,
            firmware_image: self.firmware_image,
            efi_loader: self.efi_loader,
            cpu_model: self.cpu_model,
            serial_number: self.serial_number,
            uuid: self.uuid.map(String::from),
            update_keys: self.update_keys,
            nic_names: self.nic_names,
            disk_profile: self.disk_profile,
            ..v1::PcSpec::default()
        };
        let pc = (pc != v1::PcSpec::default()).then_some(pc);
        v1::VmSpec { machine: self.machine.map(reference::word), pc, ..v1::VmSpec::default() }
    }
}

/// Explains why the pool has chosen q35 for a VM that was requested with the settings `asked`.
pub fn why_q35(asked: &v1::VmSpec, vm: &v1::Vm) -> Option<String> {
    let pc = asked.pc.as_ref().filter(|_| asked.machine.is_none() && vm.pc.is_some())?;
    let limits = [
        (pc.os.is_some() && pc.os() != GuestOs::Linux.as_str(), "runs only Linux"),
        (!pc.cdroms.is_empty(), "has no CD drive"),
        (pc.tpm(), "has no TPM"),
        (pc.display.is_some(), "has no screen"),
        (pc.firmware.is_some() || pc.secure_boot() || !pc.boot.is_empty(), "has no firmware"),
    ];
    let limit =
        limits.into_iter().find(|(applies, _)| *applies).map_or("lacks the requested hardware", |it| it.1);
    Some(format!("vm {} gets the q35 machine, since the built-in machine {limit}", vm.name))
}

/// Describes a VM's machine, such as `pc-q35-7.2, os windows, uefi (ovmf-1), Secure Boot, TPM, …`.
pub fn describe(vm: &v1::Vm) -> String {
    let Some(pc) = &vm.pc else { return vm.machine.clone() };
    let models = |kind: &str, of_all: &str, exceptions: &HashMap<String, String>| {
        let mut exceptions: Vec<_> =
            exceptions.iter().map(|(device, model)| format!(" {device}={model}")).collect();
        exceptions.sort();
        format!("{kind} {of_all}{}", exceptions.concat())
    };
    let parts = [
        Some(format!("{}, os {}, {} ({})", pc.machine_type(), pc.os(), pc.firmware(), pc.firmware_image())),
        pc.secure_boot().then(|| "Secure Boot".to_owned()),
        pc.tpm().then(|| "TPM".to_owned()),
        pc.cpu_model.as_ref().map(|model| format!("CPU model {model}")),
        Some(models("disks", pc.disk_model(), &pc.disk_models)),
        pc.disk_profile.as_ref().map(|profile| format!("disk profile {profile}")),
        Some(models("NICs", pc.nic_model(), &pc.nic_models)),
        (!pc.nic_names().is_empty()).then(|| format!("NIC names {}", pc.nic_names())),
        Some(format!("{}, boot {}", pc.display(), words(&pc.boot))),
        (!pc.timezone().is_empty()).then(|| format!("clock {}", pc.timezone())),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Lists the content of a VM's CD drives.
pub fn cdroms(pc: &v1::PcSpec) -> String {
    let drive = |image: &String| if image.is_empty() { "(empty)".to_owned() } else { image.clone() };
    words(&pc.cdroms.iter().map(drive).collect::<Vec<_>>())
}

/// Returns whether a running VM is to get or lose a virtio disk. Other models change at the next boot.
pub fn hotplugs_disk(vm: &v1::Vm) -> bool {
    let Some(spec) = vm.spec.as_ref().filter(|spec| spec.pc.is_some() || vm.pc.is_some()) else {
        return true;
    };
    let has_more = |disks: &[String], pc: Option<&v1::PcSpec>, others: &[String]| {
        let model = |disk| pc.map(|pc| pc.disk_models.get(disk).map_or(pc.disk_model(), String::as_str));
        disks.iter().any(|disk| {
            !others.contains(disk) && model(disk).is_none_or(|it| it == DiskModel::Virtio.as_str())
        })
    };
    has_more(&spec.disks, spec.pc.as_ref(), &vm.disks) || has_more(&vm.disks, vm.pc.as_ref(), &spec.disks)
}

/// Prints the pool's warnings about a VM's machine.
pub fn warn_of_notes(vm: &v1::Vm) {
    vm.notes.iter().for_each(|note| crate::output::warning(&format!("vm {}: {note}", vm.name)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        settings: PcSettings,
    }

    fn parse(flags: &str) -> Option<v1::PcSpec> {
        Line::parse_from(std::iter::once("x").chain(flags.split_whitespace())).settings.into_spec().pc
    }

    #[test]
    fn a_switch_needs_no_value_and_no_flag_gives_no_settings() {
        let pc = parse("--tpm --secure-boot off").unwrap();
        assert_eq!((pc.tpm, pc.secure_boot, parse("")), (Some(true), Some(false), None));
    }

    #[test]
    fn only_virtio_disks_are_waited_for() {
        let pc = parse("--disk-model data=virtio --disk-model sata");
        let adding = |disk: &str| {
            let spec = v1::VmSpec { disks: vec![disk.into()], pc: pc.clone(), ..Default::default() };
            v1::Vm { spec: Some(spec), pc: pc.clone(), ..Default::default() }
        };
        assert!(hotplugs_disk(&adding("data")) && !hotplugs_disk(&adding("logs")));
    }
}
