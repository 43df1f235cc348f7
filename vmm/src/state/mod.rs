//! Machine state for migration and suspend: captured from paused vCPUs and devices, and restored into a new machine.
//!
//! ```text
//!  paused machine ──[kvm]──▶ MachineState ──[encoding]──▶ bytes ──[encoding]──▶ MachineState ──[kvm]──▶ new machine
//! ```
//! - [`parts`]: all state of a machine except its memory. A new device or setting adds its field here.
//! - [`encoding`]: the versioned serialisation. [`version_4`]: the positional format.
//! - [`stored`]: the layout of a suspended machine in a volume, which future releases must be able to read.
//! - [`kvm`], [`shadow_stack`]: reading the state from KVM and writing it back. Virtio devices save their own state.

mod encoding;
mod kvm;
mod parts;
pub(crate) mod shadow_stack;
pub mod stored;
mod version_4;

pub(crate) use super::bounded_list::at_most;
pub use super::state_error::StateError;
pub use encoding::STATE_BYTES_MAX;
pub(crate) use kvm::{HostMsrs, restore_chips, restore_vcpu, save_chips, save_vcpu};
pub use parts::{ChipState, MachineState, SerialRegisters, VcpuState};
