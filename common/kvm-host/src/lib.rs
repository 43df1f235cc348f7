//! Probes the host's support for guests. The daemon reports the results, and the VMM builds its guests from them.

pub mod cpuid;
mod huge_pages;
pub mod speed;

pub use cpuid::host_cpu;
pub use huge_pages::{HugeMemory, huge_memory};
