//! The QEMU, swtpm and firmware files that a host's distribution has installed.

mod packages;

pub use packages::{CollectError, collect_firmware, replace_variables, warnings};
