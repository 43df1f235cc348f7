//! The table of settings. A row is `Variant = key, feature, effect`, and for a number `[minimum, maximum]`.

use super::rule::{Range, Rule, TakesEffect};
use crate::{
    Feature,
    limits::{BLOCK_BYTES, pool::*},
};

/// Defines an enum of settings for each kind of object.
macro_rules! settings {
    (@range) => { Range::ANY };
    (@range $min:expr, $max:expr) => { Range { min: $min as u64, max: $max as u64 } };
    ($(#[doc = $doc:literal] $kind:ident {
        $($name:ident = $key:literal, $feature:ident, $effect:ident $(, [$min:expr, $max:expr])?;)+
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
                feature: Feature::$feature,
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

            #[must_use]
            pub const fn feature(self) -> Feature {
                self.rule().feature
            }
        }
    )+};
}

settings! {
    /// A setting of a VM or container.
    VmSetting {
        Labels = "labels", Labels, Now;
        Description = "description", Labels, Now;
        Protected = "protected", Labels, Now;
        Vcpus = "vcpus", Base, NextBoot, [1, VCPUS_MAX];
        Memory = "memory_bytes", Base, HotPlug, [VM_MEMORY_BYTES_MIN, VM_MEMORY_BYTES_MAX];
        MemoryMax = "memory_max_bytes", PciBus, NextBoot;
        Disks = "disks", Base, HotPlug;
        Nics = "nics", Base, HotPlug;
        Firewall = "firewall", GuestNetworks, Now;
        Kernel = "kernel", Base, NextBoot;
        Initrd = "initrd", Base, NextBoot;
        Cmdline = "cmdline", Base, NextBoot;
        HaPriority = "ha_priority", Base, Now, [1, u8::MAX];
        // A VM that was started without a lease might keep running on a host that the pool considers down.
        Ha = "ha", Base, NowIfOff;
        CpuProfile = "cpu_profile", Base, NextBoot;
        CpuLevel = "cpu_level", ConsistentCpus, NextBoot;
        Cluster = "cluster", Base, WhileStopped;
        HugePages = "huge_pages", Base, NextBoot;
        Hostname = "hostname", VmSettings, NextBoot;
        Seed = "seed", Templates, NextBoot;
        StopTimeout = "stop_timeout_s", StopTimes, Now, [1, STOP_TIMEOUT_S_MAX];
        Freeze = "freeze", VmSnapshots, Now;
        Bus = "bus", PciBus, NextBoot;
        Machine = "machine", Q35, NextBoot;
        Os = "pc.os", Q35, NextBoot;
        MachineType = "pc.machine_type", Q35, NextBoot;
        Firmware = "pc.firmware", Q35, NextBoot;
        SecureBoot = "pc.secure_boot", Q35, NextBoot;
        Tpm = "pc.tpm", Q35, NextBoot;
        FirmwareImage = "pc.firmware_image", Q35, NextBoot;
        FirmwareVolume = "pc.firmware_volume", Q35, Now;
        Uuid = "pc.uuid", Q35, NextBoot;
        Cdroms = "pc.cdroms", Q35, HotPlug;
        Boot = "pc.boot", Q35, NextBoot;
        Display = "pc.display", Q35, NextBoot;
        DiskModel = "pc.disk_model", Q35, NextBoot;
        NicModel = "pc.nic_model", Q35, NextBoot;
        DiskModels = "pc.disk_models", Q35, NextBoot;
        NicModels = "pc.nic_models", Q35, NextBoot;
        Timezone = "pc.timezone", Q35, NextBoot;
        EfiLoader = "pc.efi_loader", Q35, NextBoot;
        DiskProfile = "pc.disk_profile", DiskProfiles, NextBoot;
        CpuModel = "pc.cpu_model", PcHardware, NextBoot;
        SerialNumber = "pc.serial_number", PcHardware, NextBoot;
        UpdateKeys = "pc.update_keys", PcHardware, NextBoot;
        NicNames = "pc.nic_names", PcHardware, NextBoot;
        Container = "container", Containers, NextBoot;
        GuestKernel = "guest_kernel", Containers, NextBoot;
    }

    /// A setting of a volume.
    VolumeSetting {
        Labels = "labels", Labels, Now;
        Description = "description", Labels, Now;
        Protected = "protected", Labels, Now;
        Size = "size_bytes", Base, Now, [VOLUME_BYTES_MIN, VOLUME_BYTES_MAX];
        Replicas = "replicas_wanted", Base, Now, [1, REPLICAS_MAX];
        Iops = "iops_max", Base, Now, [1, OPERATIONS_PER_S_MAX];
        Bandwidth = "bytes_per_s_max", Base, Now, [BLOCK_BYTES, BANDWIDTH_MAX];
    }

    /// A setting of a network. The effect is that on the network's VMs.
    NetworkSetting {
        Bridge = "bridge", Base, WhileStopped;
        Uplink = "uplink", Base, WhileStopped;
        // IEEE 802.1Q reserves 0 and 4095.
        Vlan = "vlan", Base, WhileStopped, [1, 4094];
        Subnet = "subnet", Base, NextBoot;
        Gateway = "gateway", Base, NextBoot;
        Dns = "dns", Base, NextBoot;
        Ipv6 = "ipv6", HostNetworks, NextBoot;
        Range = "range", HostNetworks, Now;
        Excluded = "excluded", HostNetworks, Now;
        Open = "open", NatIsolation, Now;
        Private = "private", GuestNetworks, WhileStopped;
        Plain = "plain", GuestNetworks, WhileStopped;
        Exit = "exit", GuestNetworks, Now;
        RouterHost = "router_host", GuestNetworks, Now;
        Ipv6Prefix = "ipv6_prefix", GuestNetworks, WhileStopped;
    }

    /// A setting of a group that has a range or a feature level.
    GroupSetting {
        Delay = "delay_s", StartOrder, Now, [0, TURN_MS / 1000];
    }

    /// A setting of the pool.
    PoolSetting {
        Replicas = "replicas_default", Base, Now, [1, REPLICAS_MAX];
        CpuOvercommit = "cpu_overcommit", Base, Now, [1, CPU_OVERCOMMIT_MAX];
        CpuProfile = "cpu_profile", Base, NextBoot;
        ScrubInterval = "scrub_interval_ms", Base, Now, [0, SCRUB_INTERVAL_MS_MAX];
        ScrubRate = "scrub_bytes_per_s", Base, Now, [SCRUB_BYTES_PER_S_MIN, BANDWIDTH_MAX];
        UnclaimedKeep = "unclaimed_keep_ms", ChosenCopies, Now, [UNCLAIMED_KEEP_MS_MIN, UNCLAIMED_KEEP_MS_MAX];
        NbdListen = "nbd_listen", NbdPolicy, Now;
        ResyncRate = "resync_bytes_per_s", ReplicaMoves, Now, [SCRUB_BYTES_PER_S_MIN, BANDWIDTH_MAX];
        RecoveryTime = "recovery_time_ms", RecoveryTime, Now, [RECOVERY_TIME_MS_MIN, RECOVERY_TIME_MS_MAX];
        DiskBalance = "disk_balance", ReplicaMoves, Now;
        BalanceInterval = "balance_interval_ms", AutomaticBalance, Now, [BALANCE_INTERVAL_MS_MIN, BALANCE_INTERVAL_MS_MAX];
        BalanceThreshold = "balance_threshold_percent", AutomaticBalance, Now, [BALANCE_SPREAD_PERMILLE / 10, 100];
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
