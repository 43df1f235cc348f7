// The pool's limits, defaults and rules of settings. Generated from common/types.

export const CONTAINER_DISK_DEFAULT = 10737418240;
export const CONTAINER_MEMORY_DEFAULT = 536870912;
export const CONTAINER_VCPUS_DEFAULT = 1;
export const FILLING_PERCENT = 75;
export const FULL_PERCENT = 90;
export const GROUP_DELAY_S_DEFAULT = 30;
export const HA_PRIORITY_DEFAULT = 100;
export const MEMORY_GROWTH_MAX = 4;
export const PASSWORD_CHARS_MIN = 10;
export const RESERVATION_DEFAULT = 134217728;
export const TEMPLATE_MEMORY_DEFAULT = 2147483648;
export const TEMPLATE_VCPUS_DEFAULT = 2;
export const TYPED_BYTES_MAX = 4096;
export const UPLOAD_CHUNK_BYTES_MAX = 16777216;
export const PORT_DEFAULT = 7443;
export const LABELS_MAX = 32;
export const WORD_BYTES_MAX = 63;
export const GRPC_MESSAGE_BYTES_MAX = 4194304;
export const NAME_BYTES_MAX = 63;
export const BALANCE_THRESHOLD_PERCENT = 20;
export const CONFIRMATION_MS = 300000;
export const CONTAINER_KEEP_MS = 604800000;
export const CPU_OVERCOMMIT = 4;
export const MOVES_OUT_MAX = 2;
export const REPLICAS_DEFAULT = 3;
export const SCRUB_BYTES_PER_S = 33554432;
export const SCRUB_INTERVAL_MS = 604800000;
export const SEED_TEXT_BYTES_MAX = 65536;
export const STOP_TIMEOUT_S_DEFAULT = 75;
export const UNCLAIMED_KEEP_MS = 2419200000;
export const VM_REVERT_KEEP_MS = 604800000;

export const VM_RULES = {
  "labels": { level: 6, effect: "Now" },
  "description": { level: 6, effect: "Now" },
  "protected": { level: 6, effect: "Now" },
  "vcpus": { level: 4, effect: "NextBoot", min: 1, max: 64 },
  "memory_bytes": { level: 4, effect: "HotPlug", min: 16777216, max: 1099511627776 },
  "memory_max_bytes": { level: 5, effect: "NextBoot" },
  "disks": { level: 4, effect: "HotPlug" },
  "nics": { level: 4, effect: "HotPlug" },
  "firewall": { level: 7, effect: "Now" },
  "kernel": { level: 4, effect: "NextBoot" },
  "initrd": { level: 4, effect: "NextBoot" },
  "cmdline": { level: 4, effect: "NextBoot" },
  "ha_priority": { level: 4, effect: "Now", min: 1, max: 255 },
  "ha": { level: 4, effect: "NowIfOff" },
  "cpu_profile": { level: 4, effect: "NextBoot" },
  "cpu_level": { level: 6, effect: "NextBoot" },
  "cluster": { level: 4, effect: "WhileStopped" },
  "huge_pages": { level: 4, effect: "NextBoot" },
  "hostname": { level: 5, effect: "NextBoot" },
  "seed": { level: 5, effect: "NextBoot" },
  "stop_timeout_s": { level: 5, effect: "Now", min: 1, max: 3600 },
  "freeze": { level: 5, effect: "Now" },
  "bus": { level: 5, effect: "NextBoot" },
  "machine": { level: 6, effect: "NextBoot" },
  "pc.os": { level: 6, effect: "NextBoot" },
  "pc.machine_type": { level: 6, effect: "NextBoot" },
  "pc.firmware": { level: 6, effect: "NextBoot" },
  "pc.secure_boot": { level: 6, effect: "NextBoot" },
  "pc.tpm": { level: 6, effect: "NextBoot" },
  "pc.firmware_image": { level: 6, effect: "NextBoot" },
  "pc.firmware_volume": { level: 6, effect: "Now" },
  "pc.uuid": { level: 6, effect: "NextBoot" },
  "pc.cdroms": { level: 6, effect: "HotPlug" },
  "pc.boot": { level: 6, effect: "NextBoot" },
  "pc.display": { level: 6, effect: "NextBoot" },
  "pc.disk_model": { level: 6, effect: "NextBoot" },
  "pc.nic_model": { level: 6, effect: "NextBoot" },
  "pc.disk_models": { level: 6, effect: "NextBoot" },
  "pc.nic_models": { level: 6, effect: "NextBoot" },
  "pc.timezone": { level: 6, effect: "NextBoot" },
  "pc.efi_loader": { level: 6, effect: "NextBoot" },
  "pc.disk_profile": { level: 7, effect: "NextBoot" },
  "pc.cpu_model": { level: 7, effect: "NextBoot" },
  "pc.serial_number": { level: 7, effect: "NextBoot" },
  "pc.update_keys": { level: 7, effect: "NextBoot" },
  "pc.nic_names": { level: 7, effect: "NextBoot" },
  "container": { level: 6, effect: "NextBoot" },
  "guest_kernel": { level: 6, effect: "NextBoot" },
} as const;

export const VOLUME_RULES = {
  "labels": { level: 6, effect: "Now" },
  "description": { level: 6, effect: "Now" },
  "protected": { level: 6, effect: "Now" },
  "size_bytes": { level: 4, effect: "Now", min: 1048576, max: 70368744177664 },
  "replicas_wanted": { level: 4, effect: "Now", min: 1, max: 5 },
  "iops_max": { level: 4, effect: "Now", min: 1, max: 10000000 },
  "bytes_per_s_max": { level: 4, effect: "Now", min: 4096, max: 1099511627776 },
} as const;

export const NETWORK_RULES = {
  "bridge": { level: 4, effect: "WhileStopped" },
  "uplink": { level: 4, effect: "WhileStopped" },
  "vlan": { level: 4, effect: "WhileStopped", min: 1, max: 4094 },
  "subnet": { level: 4, effect: "NextBoot" },
  "gateway": { level: 4, effect: "NextBoot" },
  "dns": { level: 4, effect: "NextBoot" },
  "ipv6": { level: 5, effect: "NextBoot" },
  "range": { level: 5, effect: "Now" },
  "excluded": { level: 5, effect: "Now" },
  "open": { level: 6, effect: "Now" },
  "private": { level: 7, effect: "WhileStopped" },
  "plain": { level: 7, effect: "WhileStopped" },
  "exit": { level: 7, effect: "Now" },
  "router_host": { level: 7, effect: "Now" },
  "ipv6_prefix": { level: 7, effect: "WhileStopped" },
} as const;

export const GROUP_RULES = {
  "delay_s": { level: 5, effect: "Now", min: 0, max: 120 },
} as const;

export const POOL_RULES = {
  "replicas_default": { level: 4, effect: "Now", min: 1, max: 5 },
  "cpu_overcommit": { level: 4, effect: "Now", min: 1, max: 64 },
  "cpu_profile": { level: 4, effect: "NextBoot" },
  "scrub_interval_ms": { level: 4, effect: "Now", min: 0, max: 31536000000 },
  "scrub_bytes_per_s": { level: 4, effect: "Now", min: 1048576, max: 1099511627776 },
  "unclaimed_keep_ms": { level: 5, effect: "Now", min: 86400000, max: 315619200000 },
  "nbd_listen": { level: 6, effect: "Now" },
  "resync_bytes_per_s": { level: 7, effect: "Now", min: 1048576, max: 1099511627776 },
  "recovery_time_ms": { level: 7, effect: "Now", min: 5000, max: 300000 },
  "disk_balance": { level: 7, effect: "Now" },
  "balance_interval_ms": { level: 6, effect: "Now", min: 10000, max: 604800000 },
  "balance_threshold_percent": { level: 6, effect: "Now", min: 10, max: 100 },
} as const;
