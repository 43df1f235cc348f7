//! Limits of the pool state. `types` defines them, so that clients read the same values.

pub use types::limits::pool::*;

/// Time for which a restore waits for a target that is away. restic waits for half as long.
pub const RESTORE_OUTAGE_MS_MAX: u64 = 30 * 60_000;

/// Usage from which a disk gets new replicas only if no emptier one can, because overwrites become costly above it.
pub const STORE_FILLED_PERCENT: u64 = 70;

/// Maximum number of firewall rule sets, of rules in one, and of rule sets that a VM names.
pub const RULE_SETS_MAX: usize = 256;
pub const FIREWALL_RULES_MAX: usize = 64;
pub const VM_RULE_SETS_MAX: usize = 16;
/// Maximum number of port forwards in the pool, and of forwards or VLAN ranges of one NIC.
pub const FORWARDS_MAX: usize = 1024;
pub const NIC_RANGES_MAX: usize = 64;
/// Maximum number of further addresses, and of aliases, of one NIC.
pub const NIC_ADDRESSES_MAX: usize = 16;
/// The lowest rate limit of a NIC, at which the largest frame takes a second.
pub const NIC_BYTES_PER_S_MIN: u64 = 64 << 10;
