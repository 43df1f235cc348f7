//! The types that hold a machine's state, except its memory.
//!
//! Field names and types are part of the state format; see [`super::encoding`] for the rules. Kernel structures are
//! stored in the kernel's layout, which only grows at the end; missing trailing bytes read as zero.

use crate::bounded_list::at_most;
use crate::pci::PciState;
use crate::virtio::{GuestAddresses, MmioState};
use guest_io::ConsoleHistory;
use kvm_bindings::{
    KVM_MAX_CPUID_ENTRIES, KVM_MAX_MSR_ENTRIES, kvm_cpuid_entry2, kvm_debugregs, kvm_irqchip,
    kvm_lapic_state, kvm_mp_state, kvm_msr_entry, kvm_pit_state2, kvm_regs, kvm_sregs, kvm_vcpu_events,
    kvm_xcrs, kvm_xsave,
};
use serde::{Deserialize, Serialize};
use types::MachineVersion;

/// Maximum number of vCPUs, limited by the eight-bit APIC IDs.
pub const VCPUS_MAX: usize = 255;

/// Number of in-kernel interrupt controllers: two PICs and the IOAPIC.
pub const IRQCHIPS: usize = 3;

/// Maximum number of NICs for which a saved VM state may list guest IP addresses learned from traffic.
const NICS_MAX: usize = 64;

/// The complete state of a machine, except its memory.
#[derive(Serialize, Deserialize)]
pub struct MachineState {
    /// Machine version that the guest booted with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) machine_version: MachineVersion,
    #[serde(deserialize_with = "at_most::<VCPUS_MAX, _, _>")]
    pub(crate) vcpus: Vec<VcpuState>,
    pub(crate) chips: ChipState,
    pub(crate) serial: SerialRegisters,
    pub(crate) console: ConsoleHistory,
    pub(crate) cmos_index: u8,
    pub(crate) devices: Vec<MmioState>,
    /// Guest IP addresses learned from traffic, for NICs whose addresses the pool doesn't assign.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "at_most::<NICS_MAX, _, _>")]
    pub(crate) heard: Vec<GuestAddresses>,
    /// Shadow stack pointer of each vCPU. Empty if the guest's CPU has no shadow stack support.
    #[serde(default, skip_serializing_if = "is_default", deserialize_with = "at_most::<VCPUS_MAX, _, _>")]
    pub(crate) shadow_stacks: Vec<u64>,
    /// State of the PCI bus and its devices. `None` for virtio-mmio, whose devices are in `devices`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) pci: Option<PciState>,
}

impl MachineState {
    /// Makes the guest's clock continue from its saved value, without adding the elapsed time. After a suspend of days,
    /// a clock jump would trigger the guest's watchdogs. A live migration adds its downtime instead.
    pub fn ignore_elapsed_time(&mut self) {
        self.chips.clock.realtime_ns = None;
    }
}

/// Saved state of one vCPU.
#[derive(Serialize, Deserialize)]
pub struct VcpuState {
    pub(super) mp_state: kvm_mp_state,
    pub(super) regs: kvm_regs,
    pub(super) sregs: kvm_sregs,
    pub(super) xsave: kvm_xsave,
    pub(super) xcrs: kvm_xcrs,
    pub(super) debugregs: kvm_debugregs,
    pub(super) lapic: kvm_lapic_state,
    pub(super) tsc_khz: u32,
    #[serde(deserialize_with = "at_most::<KVM_MAX_CPUID_ENTRIES, _, _>")]
    pub(crate) cpuid: Vec<kvm_cpuid_entry2>,
    #[serde(deserialize_with = "at_most::<KVM_MAX_MSR_ENTRIES, _, _>")]
    pub(super) msrs: Vec<kvm_msr_entry>,
    pub(super) events: kvm_vcpu_events,
}

/// Saved state of the machine's timers and interrupt controllers.
#[derive(Clone, Serialize, Deserialize)]
pub struct ChipState {
    pub(super) pit: kvm_pit_state2,
    pub(super) clock: ClockState,
    #[serde(deserialize_with = "at_most::<IRQCHIPS, _, _>")]
    pub(super) irqchips: Vec<kvm_irqchip>,
}

/// Saved state of the paravirtual clock (kvmclock).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockState {
    pub(super) ns: u64,
    /// Unix time at which the clock was read, in nanoseconds.
    pub(super) realtime_ns: Option<u64>,
}

/// The serial console's registers.
#[derive(Clone, Serialize, Deserialize)]
pub struct SerialRegisters {
    pub baud_divisor_low: u8,
    pub baud_divisor_high: u8,
    pub interrupt_enable: u8,
    pub interrupt_identification: u8,
    pub line_control: u8,
    pub line_status: u8,
    pub modem_control: u8,
    pub modem_status: u8,
    pub scratch: u8,
    pub in_buffer: Vec<u8>,
    /// Console input that is waiting for space in the FIFO.
    pub typed: Vec<u8>,
}

/// Returns whether a field has its default value, so that it can be omitted for older releases.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
