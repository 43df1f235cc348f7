//! Defaults of settings that the pool applies and that clients show.

use crate::ByteCount;

/// Default HA recovery priority of a VM.
pub const HA_PRIORITY_DEFAULT: u8 = 100;

/// Default start order delay: how long a VM without a guest agent runs before the next VM starts.
pub const GROUP_DELAY_S_DEFAULT: u32 = 30;

/// Default size of the VMs of an imported template.
pub const TEMPLATE_VCPUS_DEFAULT: u32 = 2;
pub const TEMPLATE_MEMORY_DEFAULT: ByteCount = ByteCount(2 << 30);

/// Default size of a container.
pub const CONTAINER_VCPUS_DEFAULT: u32 = 1;
pub const CONTAINER_MEMORY_DEFAULT: ByteCount = ByteCount(512 << 20);

/// The memory that placement counts for a container by default.
pub const RESERVATION_DEFAULT: ByteCount = ByteCount(128 << 20);

/// Default size of a container's root disk and of its new volumes. Only written blocks take space.
pub const CONTAINER_DISK_DEFAULT: ByteCount = ByteCount(10 << 30);

/// Default permissions of a file that is written into a container.
pub const CONTAINER_FILE_MODE_DEFAULT: u32 = 0o644;
