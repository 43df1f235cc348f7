//! VM settings whose flags are shared by `vm create` and `vm set`.

use super::pc::{HEADING, PcSettings};
use crate::{reference, sizes};
use clap::{Args, ValueEnum, builder::BoolishValueParser};
use proto::{ByteCount, settings::VmSetting, v1};

/// High-availability policy: the action to take when a VM's host goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HaPolicy {
    /// Restart the VM on another host
    Restart,
    /// Leave the VM down until its host returns or an operator starts it
    None,
}

/// Bus on which the guest sees its disks and NICs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Bus {
    /// PCI bus: disks and NICs can be hot-plugged
    Pci,
    /// virtio-mmio: changes take effect at the next boot
    Mmio,
}

/// The settings that `container run` has too.
#[derive(Debug, Args)]
pub struct CommonSettings {
    /// Kernel command line; appended to the disk's own when the VM boots from its disk
    #[arg(long, allow_hyphen_values = true)]
    cmdline: Option<String>,
    /// Action when the VM's host goes down [default for a new VM: restart]
    #[arg(long, value_enum)]
    ha: Option<HaPolicy>,
    /// Recovery priority, highest first [default for a new VM: 100]
    #[arg(long, value_name = "1-255", value_parser = reference::within::<u8>(VmSetting::HaPriority.range()))]
    ha_priority: Option<u8>,
    /// CPU features that the guest sees: host-common, x86-64-v2, x86-64-v2-aes, x86-64-v3, host, or default for the cluster's profile
    #[arg(long, value_parser = cpu_profile, value_name = "PROFILE")]
    cpu_profile: Option<String>,
    /// CPU level that the guest requires, even with a lower profile: x86-64-v2, x86-64-v3, or none
    #[arg(long, value_parser = cpu_level, value_name = "LEVEL")]
    cpu_level: Option<String>,
    /// Cluster to run in; can be changed only while the VM is stopped [default for a new VM: default]
    #[arg(long, value_name = "CLUSTER", value_parser = reference::name)]
    cluster: Option<String>,
    /// Host name that the guest gets by DHCP; "" for the name of the VM [default for a new VM: its name]
    #[arg(long, value_name = "NAME", value_parser = reference::guest_host_name)]
    hostname: Option<String>,
    /// Shutdown timeout, after which the VM is powered off, such as 10m; "default" for 75 seconds
    #[arg(long, value_name = "DURATION", value_parser = stop_timeout_s)]
    stop_timeout: Option<u32>,
    /// Firewall rule sets, or `none`; may be repeated or a comma-separated list, which replaces the present one
    #[arg(long, value_name = "RULESET", value_delimiter = ',', value_parser = reference::name)]
    firewall: Option<Vec<String>>,
}

/// VM settings, one per flag. An omitted setting stays unchanged, or gets its default in a new VM.
#[derive(Debug, Args)]
pub struct Settings {
    #[command(flatten)]
    common: CommonSettings,
    /// Whether the guest agent freezes file systems for snapshots [default for a new VM: on]
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new())]
    freeze: Option<bool>,
    /// Bus for disks and NICs; changing it may rename the guest's interfaces [default for a new VM: pci]
    #[arg(long, value_enum)]
    bus: Option<Bus>,
    /// Maximum memory for hot-plug, at most 4 times the boot memory; 0 disables memory hot-plug [default for a new VM:
    /// 0]
    #[arg(long, value_name = "SIZE", value_parser = memory_max)]
    memory_max: Option<ByteCount>,
    #[command(flatten)]
    pc: PcSettings,
    /// Existing volume with UEFI variables and TPM: that of a deleted VM, or an imported EFI disk [default: a new one]
    #[arg(long, alias = "uefi-vars", value_name = "VOLUME", value_parser = reference::name, help_heading = HEADING)]
    firmware_volume: Option<String>,
}

/// Parses a shutdown timeout as whole seconds for the API, where 0 selects the default.
fn stop_timeout_s(text: &str) -> Result<u32, String> {
    if text == "default" {
        return Ok(0);
    }
    let time = reference::duration_s(text).map_err(|error| error.to_string())?;
    u32::try_from(time.as_secs()).map_err(|_| format!("{text} is too long"))
}

/// Parses the maximum memory for the API, where 0 disables memory hot-plug.
fn memory_max(text: &str) -> Result<ByteCount, String> {
    if text == "0" { Ok(ByteCount(0)) } else { reference::size(text).map_err(|error| error.to_string()) }
}

/// Parses a CPU profile for the API, where an empty string selects the cluster's profile.
fn cpu_profile(text: &str) -> Result<String, proto::cpu::ParseCpuProfileError> {
    if text == "default" { Ok(String::new()) } else { reference::cpu_profile(text).map(|it| it.to_string()) }
}

/// Parses a CPU level for the API, where an empty string means no requirement.
fn cpu_level(text: &str) -> Result<String, proto::cpu::ParseCpuLevelError> {
    if text == "none" { Ok(String::new()) } else { text.parse::<proto::CpuLevel>().map(|it| it.to_string()) }
}

impl From<CommonSettings> for v1::VmSpec {
    fn from(settings: CommonSettings) -> Self {
        let CommonSettings {
            cmdline,
            ha,
            ha_priority,
            cpu_profile,
            cpu_level,
            cluster,
            hostname,
            stop_timeout,
            firewall,
        } = settings;
        Self {
            cmdline,
            ha: ha.map(reference::word),
            ha_priority: ha_priority.map(u32::from),
            cpu_profile,
            cpu_level,
            cluster,
            hostname,
            stop_timeout_s: stop_timeout,
            firewall: firewall
                .map(|all| v1::Names { names: all.into_iter().filter(|it| it != "none").collect() }),
            ..Self::default()
        }
    }
}

impl From<Settings> for v1::VmSpec {
    fn from(Settings { common, freeze, bus, memory_max, pc, firmware_volume }: Settings) -> Self {
        let Self { machine, mut pc, .. } = pc.into_spec();
        if let Some(volume) = firmware_volume {
            pc.get_or_insert_default().firmware_volume = volume;
        }
        Self {
            freeze,
            bus: bus.map(reference::word),
            memory_max_bytes: memory_max.map(|max| sizes::whole("maximum memory", max)),
            machine,
            pc,
            ..common.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        settings: Settings,
    }

    #[test]
    fn what_a_guest_may_grow_to_is_rounded_as_its_memory_is() {
        for (given, bytes) in [("1.3GiB", 1332 << 20), ("4GiB", 4 << 30), ("0", 0)] {
            let line = Line::try_parse_from(["x", "--memory-max", given]).unwrap();
            assert_eq!(v1::VmSpec::from(line.settings).memory_max_bytes, Some(bytes), "{given}");
        }
    }
}
