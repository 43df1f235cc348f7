//! The table of settings. A row is `Variant = key, effect`, and for a number `[minimum, maximum]`.

use super::rule::{Range, Rule, TakesEffect};
use crate::limits::{BLOCK_BYTES, pool::*};

/// Defines an enum of settings for each kind of object.
macro_rules! settings {
    (@range) => { Range::ANY };
    (@range $min:expr, $max:expr) => { Range { min: $min as u64, max: $max as u64 } };
    ($(#[doc = $doc:literal] $kind:ident {
        $($name:ident = $key:literal,  $effect:ident $(, [$min:expr, $max:expr])?;)+
    })+) => {$(
        #[doc = $doc]
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $kind {
            $($name),+
        }

        impl $kind {
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// The rules of all settings, in the order of the variants.
            pub const RULES: &'static [Rule] = &[$(Rule {
                key: $key,
                effect: TakesEffect::$effect,
                range: settings!(@range $($min, $max)?),
            }),+];

            #[must_use]
            pub const fn rule(self) -> Rule {
                Self::RULES[self as usize]
            }

            #[must_use]
            pub const fn range(self) -> Range {
                self.rule().range
            }

        }
    )+};
}

settings! {
    /// A setting of a VM or container.
    VmSetting {
        Labels = "labels", Now;
        Description = "description", Now;
        Protected = "protected", Now;
        Vcpus = "vcpus", NextBoot, [1, VCPUS_MAX];
        Memory = "memory_bytes", HotPlug, [VM_MEMORY_BYTES_MIN, VM_MEMORY_BYTES_MAX];
        MemoryMax = "memory_max_bytes", NextBoot;
        Disks = "disks", HotPlug;
        Nics = "nics", HotPlug;
        Firewall = "firewall", Now;
        Kernel = "kernel", NextBoot;
        Initrd = "initrd", NextBoot;
        Cmdline = "cmdline", NextBoot;
        HaPriority = "ha_priority", Now, [1, u8::MAX];
        // A VM that was started without a lease might keep running on a host that the pool considers down.
        Ha = "ha", NowIfOff;
        CpuProfile = "cpu_profile", NextBoot;
        CpuLevel = "cpu_level", NextBoot;
        Cluster = "cluster", WhileStopped;
        HugePages = "huge_pages", NextBoot;
        Hostname = "hostname", NextBoot;
        Seed = "seed", NextBoot;
        StopTimeout = "stop_timeout_s", Now, [1, STOP_TIMEOUT_S_MAX];
        Freeze = "freeze", Now;
        Bus = "bus", NextBoot;
        Machine = "machine", NextBoot;
        Os = "pc.os", NextBoot;
        MachineType = "pc.machine_type", NextBoot;
        Firmware = "pc.firmware", NextBoot;
        SecureBoot = "pc.secure_boot", NextBoot;
        Tpm = "pc.tpm", NextBoot;
        FirmwareImage = "pc.firmware_image", NextBoot;
        FirmwareVolume = "pc.firmware_volume", Now;
        Uuid = "pc.uuid", NextBoot;
        Cdroms = "pc.cdroms", HotPlug;
        Boot = "pc.boot", NextBoot;
        Display = "pc.display", NextBoot;
        DiskModel = "pc.disk_model", NextBoot;
        NicModel = "pc.nic_model", NextBoot;
        DiskModels = "pc.disk_models", NextBoot;
        NicModels = "pc.nic_models", NextBoot;
        Timezone = "pc.timezone", NextBoot;
        EfiLoader = "pc.efi_loader", NextBoot;
        DiskProfile = "pc.disk_profile", NextBoot;
        CpuModel = "pc.cpu_model", NextBoot;
        SerialNumber = "pc.serial_number", NextBoot;
        UpdateKeys = "pc.update_keys", NextBoot;
        NicNames = "pc.nic_names", NextBoot;
        Container = "container", NextBoot;
        GuestKernel = "guest_kernel", NextBoot;
    }

    /// A setting of a volume.
    VolumeSetting {
        Labels = "labels", Now;
        Description = "description", Now;
        Protected = "protected", Now;
        Size = "size_bytes", Now, [VOLUME_BYTES_MIN, VOLUME_BYTES_MAX];
        Replicas = "replicas_wanted", Now, [1, REPLICAS_MAX];
        Iops = "iops_max", Now, [1, OPERATIONS_PER_S_MAX];
        Bandwidth = "bytes_per_s_max", Now, [BLOCK_BYTES, BANDWIDTH_MAX];
    }

    /// A setting of a network. The effect is that on the network's VMs.
    NetworkSetting {
        Bridge = "bridge", WhileStopped;
        Uplink = "uplink", WhileStopped;
        // IEEE 802.1Q reserves 0 and 4095.
        Vlan = "vlan", WhileStopped, [1, 4094];
        Subnet = "subnet", NextBoot;
        Gateway = "gateway", NextBoot;
        Dns = "dns", NextBoot;
        Ipv6 = "ipv6", NextBoot;
        Range = "range", Now;
        Excluded = "excluded", Now;
        Open = "open", Now;
        Private = "private", WhileStopped;
        Plain = "plain", WhileStopped;
        Exit = "exit", Now;
        RouterHost = "router_host", Now;
        Ipv6Prefix = "ipv6_prefix", WhileStopped;
    }

    /// A setting of a group that has a range.
    GroupSetting {
        Delay = "delay_s", Now, [0, TURN_MS / 1000];
    }

    /// A setting of the pool.
    PoolSetting {
        Replicas = "replicas_default", Now, [1, REPLICAS_MAX];
        CpuOvercommit = "cpu_overcommit", Now, [1, CPU_OVERCOMMIT_MAX];
        CpuProfile = "cpu_profile", NextBoot;
        ScrubInterval = "scrub_interval_ms", Now, [0, SCRUB_INTERVAL_MS_MAX];
        ScrubRate = "scrub_bytes_per_s", Now, [SCRUB_BYTES_PER_S_MIN, BANDWIDTH_MAX];
        UnclaimedKeep = "unclaimed_keep_ms", Now, [UNCLAIMED_KEEP_MS_MIN, UNCLAIMED_KEEP_MS_MAX];
        NbdListen = "nbd_listen", Now;
        ResyncRate = "resync_bytes_per_s", Now, [SCRUB_BYTES_PER_S_MIN, BANDWIDTH_MAX];
        RecoveryTime = "recovery_time_ms", Now, [RECOVERY_TIME_MS_MIN, RECOVERY_TIME_MS_MAX];
        DiskBalance = "disk_balance", Now;
        BalanceInterval = "balance_interval_ms", Now, [BALANCE_INTERVAL_MS_MIN, BALANCE_INTERVAL_MS_MAX];
        BalanceThreshold = "balance_threshold_percent", Now, [BALANCE_SPREAD_PERMILLE / 10, 100];
    }
}

impl VmSetting {
    /// Returns the setting's name in `Vm.pending`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.rule().name()
    }

    /// Returns the setting's human-readable name.
    #[must_use]
    pub fn word(self) -> String {
        self.as_str().trim_end_matches("_bytes").trim_end_matches("_s").replace('_', " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_its_own_rule_or_that_of_its_parent() {
        let find = |key| Rule::find(VmSetting::RULES, key);
        for setting in VmSetting::ALL {
            assert_eq!(find(setting.rule().key), Some(setting.rule()));
        }
        assert_eq!(find("container.process.env"), Some(VmSetting::Container.rule()));
        assert_eq!([find("seeds"), find("pc"), find("")], [None; 3]);
    }
}
