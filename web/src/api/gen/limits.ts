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
  "labels": { effect: "Now" },
  "description": { effect: "Now" },
  "protected": { effect: "Now" },
  "vcpus": { effect: "NextBoot", min: 1, max: 64 },
  "memory_bytes": { effect: "HotPlug", min: 16777216, max: 1099511627776 },
  "memory_max_bytes": { effect: "NextBoot" },
  "disks": { effect: "HotPlug" },
  "nics": { effect: "HotPlug" },
  "firewall": { effect: "Now" },
  "kernel": { effect: "NextBoot" },
  "initrd": { effect: "NextBoot" },
  "cmdline": { effect: "NextBoot" },
  "ha_priority": { effect: "Now", min: 1, max: 255 },
  "ha": { effect: "NowIfOff" },
  "cpu_profile": { effect: "NextBoot" },
  "cpu_level": { effect: "NextBoot" },
  "cluster": { effect: "WhileStopped" },
  "huge_pages": { effect: "NextBoot" },
  "hostname": { effect: "NextBoot" },
  "seed": { effect: "NextBoot" },
  "stop_timeout_s": { effect: "Now", min: 1, max: 3600 },
  "freeze": { effect: "Now" },
  "bus": { effect: "NextBoot" },
  "machine": { effect: "NextBoot" },
  "pc.os": { effect: "NextBoot" },
  "pc.machine_type": { effect: "NextBoot" },
  "pc.firmware": { effect: "NextBoot" },
  "pc.secure_boot": { effect: "NextBoot" },
  "pc.tpm": { effect: "NextBoot" },
  "pc.firmware_image": { effect: "NextBoot" },
  "pc.firmware_volume": { effect: "Now" },
  "pc.uuid": { effect: "NextBoot" },
  "pc.cdroms": { effect: "HotPlug" },
  "pc.boot": { effect: "NextBoot" },
  "pc.display": { effect: "NextBoot" },
  "pc.disk_model": { effect: "NextBoot" },
  "pc.nic_model": { effect: "NextBoot" },
  "pc.disk_models": { effect: "NextBoot" },
  "pc.nic_models": { effect: "NextBoot" },
  "pc.timezone": { effect: "NextBoot" },
  "pc.efi_loader": { effect: "NextBoot" },
  "pc.disk_profile": { effect: "NextBoot" },
  "pc.cpu_model": { effect: "NextBoot" },
  "pc.serial_number": { effect: "NextBoot" },
  "pc.update_keys": { effect: "NextBoot" },
  "pc.nic_names": { effect: "NextBoot" },
  "container": { effect: "NextBoot" },
  "guest_kernel": { effect: "NextBoot" },
} as const;

export const VOLUME_RULES = {
  "labels": { effect: "Now" },
  "description": { effect: "Now" },
  "protected": { effect: "Now" },
  "size_bytes": { effect: "Now", min: 1048576, max: 70368744177664 },
  "replicas_wanted": { effect: "Now", min: 1, max: 5 },
  "iops_max": { effect: "Now", min: 1, max: 10000000 },
  "bytes_per_s_max": { effect: "Now", min: 4096, max: 1099511627776 },
} as const;

export const NETWORK_RULES = {
  "bridge": { effect: "WhileStopped" },
  "uplink": { effect: "WhileStopped" },
  "vlan": { effect: "WhileStopped", min: 1, max: 4094 },
  "subnet": { effect: "NextBoot" },
  "gateway": { effect: "NextBoot" },
  "dns": { effect: "NextBoot" },
  "ipv6": { effect: "NextBoot" },
  "range": { effect: "Now" },
  "excluded": { effect: "Now" },
  "open": { effect: "Now" },
  "private": { effect: "WhileStopped" },
  "plain": { effect: "WhileStopped" },
  "exit": { effect: "Now" },
  "router_host": { effect: "Now" },
  "ipv6_prefix": { effect: "WhileStopped" },
} as const;

export const GROUP_RULES = {
  "delay_s": { effect: "Now", min: 0, max: 120 },
} as const;

export const POOL_RULES = {
  "replicas_default": { effect: "Now", min: 1, max: 5 },
  "cpu_overcommit": { effect: "Now", min: 1, max: 64 },
  "cpu_profile": { effect: "NextBoot" },
  "scrub_interval_ms": { effect: "Now", min: 0, max: 31536000000 },
  "scrub_bytes_per_s": { effect: "Now", min: 1048576, max: 1099511627776 },
  "unclaimed_keep_ms": { effect: "Now", min: 86400000, max: 315619200000 },
  "nbd_listen": { effect: "Now" },
  "resync_bytes_per_s": { effect: "Now", min: 1048576, max: 1099511627776 },
  "recovery_time_ms": { effect: "Now", min: 5000, max: 300000 },
  "disk_balance": { effect: "Now" },
  "balance_interval_ms": { effect: "Now", min: 10000, max: 604800000 },
  "balance_threshold_percent": { effect: "Now", min: 10, max: 100 },
} as const;
