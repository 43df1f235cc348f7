//! The KVM-based virtual machine monitor (VMM): vCPUs, boot, devices, dirty page tracking, and state save
//! and restore. This is a library; `poold-vm` is the process that runs it.
//!
//! ```text
//!  Machine ─┬─ memory   the crate `guest_memory`
//!           ├─ vcpu     threads in KVM_RUN; stop, lease check
//!           ├─ cpu      CPUID by machine version, registers at boot
//!           ├─ bus      serial console, reset ports, virtio-mmio windows ┬─ virtio  disks on a `BlockBackend`, NICs on a tap, a guest agent's port
//!           ├─ pci      or PCI slots, with device hot-plug ──────────────┘
//!           ├─ boot     PVH ELF, bzImage; or the kernel in the disk's own /boot
//!           ├─ dirty    KVM's log, cleared range by range
//!           ├─ activity page faults and CPU time of each vCPU
//!           ├─ host     /dev/kvm, opened before the process drops privileges
//!           └─ state    serialised machine state, without guest memory
//! ```
//! Invariants: no input from a guest, an operator or a peer causes a panic; while dirty logging is on, every write to
//! guest memory sets a dirty bit, including device writes; a paused and drained machine doesn't change.
//!
//! The host side of the devices is in the crates [`guest_io`] (disk backend, console buffer, agent port) and
//! [`guest_net`] (anti-spoofing guard, DHCP).
//!
//! Out of scope for this crate: host networking, volumes, leases (only their deadline is checked) and the migration
//! protocol.

pub mod activity;
pub mod boot;
mod boot_error;
mod bounded_list;
pub mod bus;
mod cmos;
mod config;
mod cpu;
mod devices;
mod dirty;
mod error;
mod exit;
pub mod host;
pub mod machine;
mod msr_access;
mod msrs;
pub mod pci;
mod slots;
pub mod state;
mod state_error;
mod vcpu;
pub mod virtio;

pub use activity::VcpuActivity;
pub use boot::{BootConfig, BootError, DiskBootError};
pub use config::MachineConfig;
pub use error::MachineError;
pub use exit::GuestExit;
pub use guest_io::Seed;
pub use machine::Machine;
pub use state::{MachineState, StateError};
