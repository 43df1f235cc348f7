//! Types shared by all crates of the workspace; this crate depends on none of the others.
//!
//! - [`backup`]: locations and secrets of backup targets.
//! - [`cpu`]: CPUID feature words, and the CPU profiles that guests see.
//! - [`defaults`]: defaults of settings.
//! - [`disk_faults`]: fault injection for a host's disks.
//! - [`feature`]: the feature level that each capability needs.
//! - [`files`]: bounded reads of whole files.
//! - [`ids`]: newtypes for identifiers and positions, so that an epoch is never passed for a sequence.
//! - [`units`]: byte counts, parsed and printed as operators write them.
//! - [`names`]: names that the pool generates.
//! - [`net`]: MAC addresses, subnets and address ranges.
//! - [`traffic`], [`nic`], [`firewall`]: prefixes and ports, NIC options, and firewall rules.
//! - [`pacing`]: the arithmetic of rate limits.
//! - [`listen`]: addresses of NBD servers.
//! - [`labels`]: labels of objects, and selectors.
//! - [`limits`]: bounds that both ends of a connection rely on.
//! - [`machine_version`]: versions of the device model that a guest sees.
//! - [`pc`]: hardware choices of a q35 VM.
//! - [`process`]: phases and states of the processes of VMs and volumes, and how they are stopped.
//! - [`sabotage`]: safety rules that a build for chaos campaigns can leave out.
//! - [`settings`]: key, range and effect of each setting.

pub mod backup;
pub mod container;
pub mod cpu;
pub mod defaults;
pub mod disk_faults;
pub mod feature;
pub mod files;
pub mod firewall;
pub mod ids;
pub mod labels;
pub mod limits;
pub mod listen;
pub mod machine_version;
pub mod names;
pub mod net;
pub mod nic;
pub mod pacing;
pub mod page;
pub mod pc;
pub mod process;
pub mod sabotage;
pub mod settings;
pub mod traffic;
pub mod units;

pub use cpu::{CpuFeatures, CpuLevel, CpuProfile, HostCpu, LaterFeatures, Mitigations};
pub use disk_faults::{DiskFaults, DiskOperation};
pub use feature::Feature;
pub use ids::*;
pub use listen::ListenAddress;
pub use machine_version::MachineVersion;
pub use net::{Ipv4Range, Ipv4Subnet, MacAddress};
pub use page::MemoryPages;
pub use process::{GuestExit, MigrationPart, ProcessKey, ProcessPhase, ProcessState, StopMode, Subject};
pub use sabotage::Sabotage;
pub use units::ByteCount;
