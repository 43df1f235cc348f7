//! The kinds of objects that files can describe, with their settings and status fields.
//!
//! A key is the path of a field in the printed object, without `spec`.

use clap::ValueEnum;
use proto::pc::{BootDevice, CpuModel, DiskModel, DiskProfile, DisplayProtocol, Firmware, GuestOs, NicModel};
use proto::settings::{GroupSetting, NetworkSetting, Range, Rule, VmSetting, VolumeSetting};
use proto::traffic::Direction;
use serde::Serialize;

/// The kinds, in the order of their dependencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
pub enum Kind {
    #[value(alias = "net")]
    Network,
    Firewall,
    /// Only Compose files describe secrets.
    #[value(skip)]
    Secret,
    Volume,
    Vm,
    Group,
    BackupPlan,
}

/// The syntax of a setting.
#[derive(Debug, Clone, Copy)]
pub enum Type {
    Text,
    Flag,
    /// A whole number with its minimum and maximum.
    Number(u64, u64),
    Size,
    Rate,
    /// A duration, with the milliseconds of the field's unit.
    Duration(u64),
    Choice(&'static [&'static str]),
    List(&'static Type),
    Map(&'static Type),
    Labels,
    Description,
    Selector,
    Nics,
    Mac,
    Address,
    Range,
    Subnet,
    Prefix,
    /// An IPv4 address with an optional prefix length.
    InterfaceAddress,
    Vlans,
    Exemption,
    Forward,
    Alias,
    FirewallRule(Direction),
    /// NAME or NAME:FILE.
    Secret,
    CpuProfile,
    CpuLevel,
    Uuid,
    User,
    SshKeys,
    UserData,
    NetworkConfig,
    TimeOfDay,
    Days,
    Retention,
    Image,
    /// A program's arguments. Null selects the image's, as it does for `Health`.
    Arguments,
    Health,
    Mounts,
    Files,
    Path,
    Mode,
}

pub type Table = &'static [(&'static str, Type)];

const NAMES: Type = Type::List(&Type::Text);
const SECONDS: Type = Type::Duration(1000);
const POSITIVE: Type = Type::Number(1, u32::MAX as u64);

const fn within(range: Range) -> Type {
    Type::Number(range.min, range.max)
}

pub const METADATA: [&str; 3] = ["labels", "description", "protected"];
pub const RETENTION_RULES: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

pub const IMAGE: &str = "container.image";
pub const MOUNTS: &str = "container.mounts";
pub const FILES: &str = "container.files";
/// The field of a step that lists the local folders whose volumes are outdated.
pub const FOLDERS: &str = "folders";
/// The field of a step that lists the secrets whose content is newer than the container's boot.
pub const SECRETS: &str = "secrets";
/// The field of a mount with the digest of a local folder.
pub const FOLDER_DIGEST: &str = "folder_digest";
/// The content of a container's files by path. The plan adds this key, and never prints it.
pub const CONTENTS: &str = "container.contents";

/// The exits of a private network that are not the name of another network.
pub const BUILT_IN_EXITS: [&str; 2] = ["host", "none"];

pub const NIC_OPTIONS: Table = &[
    ("fixed_ip", Type::Flag),
    ("manual_ip", Type::Flag),
    ("also", Type::List(&Type::Prefix)),
    ("vlans", Type::List(&Type::Vlans)),
    ("allow", Type::List(&Type::Exemption)),
    ("guard_off", Type::Flag),
    ("rate_bytes_per_s", Type::Rate),
    ("forwards", Type::List(&Type::Forward)),
    ("aliases", Type::List(&Type::Alias)),
];
pub const MOUNT: Table = &[
    ("volume", Type::Text),
    ("path", Type::Path),
    ("read_only", Type::Flag),
    ("size_bytes", Type::Size),
    (FOLDER_DIGEST, Type::Text),
];
pub const FILE: Table =
    &[("path", Type::Path), ("mode", Type::Mode), ("content", Type::Text), ("sha256", Type::Text)];
pub const HEALTH: Table = &[
    ("command", Type::Arguments),
    ("interval_ms", Type::Duration(1)),
    ("timeout_ms", Type::Duration(1)),
    ("start_period_ms", Type::Duration(1)),
    ("retries", POSITIVE),
];

const VM: Table = &[
    ("labels", Type::Labels),
    ("description", Type::Description),
    ("protected", Type::Flag),
    ("power", Type::Choice(&["running", "stopped"])),
    ("template", Type::Text),
    ("vcpus", POSITIVE),
    ("memory_bytes", Type::Size),
    ("memory_max_bytes", Type::Size),
    ("disk_size_bytes", Type::Size),
    ("disks", NAMES),
    ("nics", Type::Nics),
    ("firewall", NAMES),
    ("kernel", Type::Text),
    ("initrd", Type::Text),
    ("cmdline", Type::Text),
    ("ha", Type::Choice(&["restart", "none"])),
    ("ha_priority", within(VmSetting::HaPriority.range())),
    ("cpu_profile", Type::CpuProfile),
    ("cpu_level", Type::CpuLevel),
    ("cluster", Type::Text),
    ("huge_pages", Type::Flag),
    ("hostname", Type::Text),
    ("stop_timeout_s", SECONDS),
    ("freeze", Type::Flag),
    ("bus", Type::Choice(&["pci", "mmio"])),
    ("machine", Type::Choice(&["builtin", "q35"])),
    ("pc.os", Type::Choice(GuestOs::NAMES)),
    ("pc.firmware", Type::Choice(Firmware::NAMES)),
    ("pc.secure_boot", Type::Flag),
    ("pc.tpm", Type::Flag),
    ("pc.cdroms", NAMES),
    ("pc.boot", Type::List(&Type::Choice(BootDevice::NAMES))),
    ("pc.display", Type::Choice(DisplayProtocol::NAMES)),
    ("pc.disk_model", Type::Choice(DiskModel::NAMES)),
    ("pc.nic_model", Type::Choice(NicModel::NAMES)),
    ("pc.disk_models", Type::Map(&Type::Choice(DiskModel::NAMES))),
    ("pc.nic_models", Type::Map(&Type::Choice(NicModel::NAMES))),
    ("pc.timezone", Type::Text),
    ("pc.machine_type", Type::Text),
    ("pc.firmware_image", Type::Text),
    ("pc.uuid", Type::Uuid),
    ("pc.efi_loader", Type::Text),
    ("pc.disk_profile", Type::Choice(DiskProfile::NAMES)),
    ("pc.cpu_model", Type::Choice(CpuModel::NAMES)),
    ("pc.serial_number", Type::Text),
    ("pc.update_keys", Type::Flag),
    ("pc.nic_names", Type::Text),
    ("pc.firmware_volume", Type::Text),
    ("seed.user", Type::User),
    ("seed.ssh_keys", Type::SshKeys),
    ("seed.user_data", Type::UserData),
    ("seed.network_config", Type::NetworkConfig),
    (IMAGE, Type::Image),
    ("container.process.entrypoint", Type::Arguments),
    ("container.process.command", Type::Arguments),
    ("container.process.env", Type::Map(&Type::Text)),
    ("container.process.user", Type::Text),
    ("container.process.workdir", Type::Text),
    ("container.process.stop_signal", Type::Text),
    ("container.process.health", Type::Health),
    ("container.restart", Type::Choice(&["always", "on-failure", "no"])),
    (MOUNTS, Type::Mounts),
    ("container.secrets", Type::List(&Type::Secret)),
    (FILES, Type::Files),
    ("container.memory_reservation_bytes", Type::Size),
];

const VOLUME: Table = &[
    ("labels", Type::Labels),
    ("description", Type::Description),
    ("protected", Type::Flag),
    ("size_bytes", Type::Size),
    ("replicas_wanted", POSITIVE),
    ("iops_max", Type::Number(0, u64::MAX)),
    ("bytes_per_s_max", Type::Rate),
];

const NETWORK: Table = &[
    ("nat", Type::Flag),
    ("bridge", Type::Text),
    ("uplink", Type::Text),
    ("vlan", Type::Number(0, NetworkSetting::Vlan.range().max)),
    ("subnet", Type::Subnet),
    ("gateway", Type::Address),
    ("dns", Type::List(&Type::Address)),
    ("range", Type::Range),
    ("excluded", Type::List(&Type::Range)),
    ("ipv6", Type::Choice(&["lan", "off", "ula", "routed"])),
    ("open", Type::List(&Type::Range)),
    ("private", Type::Flag),
    ("plain", Type::Flag),
    ("exit", Type::Text),
    ("exit_ip", Type::InterfaceAddress),
    ("exit_gateway", Type::Address),
    ("router_host", Type::Text),
    ("ipv6_prefix", Type::Prefix),
];

const FIREWALL: Table = &[
    ("inbound", Type::List(&Type::FirewallRule(Direction::In))),
    ("outbound", Type::List(&Type::FirewallRule(Direction::Out))),
    ("selector", Type::Selector),
];

const GROUP: Table = &[
    ("rule", Type::Choice(&["together", "apart", "apart-zones", "on-hosts", "not-on-hosts", "in-order"])),
    ("strength", Type::Choice(&["must", "should"])),
    ("vms", NAMES),
    ("hosts", NAMES),
    ("delay_s", SECONDS),
];

const BACKUP_PLAN: Table = &[
    ("target", Type::Text),
    ("all", Type::Flag),
    ("everything", Type::Flag),
    ("selector", Type::Selector),
    ("vms", NAMES),
    ("groups", NAMES),
    ("volumes", NAMES),
    ("except", NAMES),
    ("at", Type::TimeOfDay),
    ("days", Type::Days),
    ("every_ms", Type::Duration(1)),
    ("timezone", Type::Text),
    ("keep", Type::Retention),
    ("copy_target", Type::Text),
    ("copy_keep", Type::Retention),
    ("test", Type::Choice(&["never", "daily", "weekly", "monthly"])),
    ("paused", Type::Flag),
];

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Firewall => "firewall",
            Self::Secret => "secret",
            Self::Volume => "volume",
            Self::Vm => "vm",
            Self::Group => "group",
            Self::BackupPlan => "backup plan",
        }
    }

    pub fn has_labels(self) -> bool {
        matches!(self, Self::Vm | Self::Volume)
    }

    pub fn settings(self) -> Table {
        match self {
            Self::Network => NETWORK,
            Self::Firewall => FIREWALL,
            Self::Secret => &[("content", Type::Text)],
            Self::Volume => VOLUME,
            Self::Vm => VM,
            Self::Group => GROUP,
            Self::BackupPlan => BACKUP_PLAN,
        }
    }

    /// Returns the pool's rule for a setting, if it has one.
    pub fn rule(self, key: &str) -> Option<Rule> {
        let rules = match self {
            Self::Vm if key == "disk_size_bytes" => return Some(VolumeSetting::Size.rule()),
            Self::Vm => VmSetting::RULES,
            Self::Network if key.starts_with("exit_") => return Some(NetworkSetting::Exit.rule()),
            Self::Network => NetworkSetting::RULES,
            Self::Volume => VolumeSetting::RULES,
            Self::Group => GroupSetting::RULES,
            Self::Firewall | Self::Secret | Self::BackupPlan => return None,
        };
        Rule::find(rules, key)
    }

    /// Returns whether a field is printed but can't be set.
    pub fn is_status(self, key: &str) -> bool {
        let own = match self {
            Self::Network => "vms pending_vms hosts in_use warnings isolated mtu router forwards",
            Self::Firewall => "vms owner warnings",
            Self::Volume => {
                "epoch owner replicas isr_version nbd health origin snapshots used_bytes physical_bytes scrub \
                 last_scrub io problem pending boot outgrows damage attached_to vm_state content below_default \
                 backup_held_bytes replaced serial"
            }
            Self::Vm => {
                "state host epoch problem home pending seed boot_notes power_was_cut since_ms guest \
                 boot_memory_bytes own_disks backup seed.instance_id seed.user_data_bytes \
                 seed.network_config_bytes seed.keys_replaced_revision seed.network_changed container \
                 undo_until_ms replaced seed.user_data_digest seed.network_config_digest rule_sets"
            }
            Self::Secret | Self::Group => "",
            Self::BackupPlan => "next_ms last_ms selected",
        };
        own.split_whitespace()
            .chain(["id", "revision", "created_ms", "stale_since_ms", "sets"])
            .any(|it| it == key)
    }
}

/// Returns the short form of a key, such as `memory` for `memory_bytes`.
pub fn short(key: &str) -> &str {
    ["_bytes", "_bytes_per_s", "_ms", "_s", "_wanted"]
        .iter()
        .find_map(|suffix| key.strip_suffix(suffix))
        .unwrap_or(key)
}

/// Returns whether an empty value leaves the choice to the pool, and so equals an absent one.
pub fn is_chosen_by_pool(key: &str) -> bool {
    matches!(
        key,
        "template"
            | "disk_size_bytes"
            | IMAGE
            | "container.memory_reservation_bytes"
            | "cluster"
            | "exit"
            | "exit_ip"
            | "exit_gateway"
            | "timezone"
            | "seed.user"
            | "pc.boot"
            | "pc.uuid"
            | "pc.firmware_image"
            | "pc.firmware_volume"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_the_table_of_settings_have_the_same_keys() {
        let kinds: [(Kind, &[Rule], &[&str]); 4] = [
            (Kind::Vm, VmSetting::RULES, &["power", "template", "guest_kernel"]),
            (Kind::Volume, VolumeSetting::RULES, &[]),
            (Kind::Network, NetworkSetting::RULES, &["nat"]),
            (Kind::Group, GroupSetting::RULES, &["rule", "strength", "vms", "hosts"]),
        ];
        for (kind, rules, exceptions) in kinds {
            let keys = || kind.settings().iter().map(|(key, _)| *key);
            let without_rule = keys().filter(|key| kind.rule(key).is_none());
            let without_key = rules.iter().filter(|rule| keys().all(|key| kind.rule(key) != Some(**rule)));
            let unmatched: Vec<_> = without_rule.chain(without_key.map(|rule| rule.key)).collect();
            assert_eq!(unmatched, exceptions, "{kind:?}");
        }
    }
}
