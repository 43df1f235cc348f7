//! The QEMU, swtpm and firmware files that a host's distribution has installed.

mod packages;
mod probe;

pub use packages::{CollectError, collect_firmware, replace_variables, warnings};
pub use probe::{Libtpms, ProbeError, Qemu, probe_qemu, probe_swtpm};
