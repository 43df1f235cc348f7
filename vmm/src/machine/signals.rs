//! ACPI events sent to the guest by dedicated interrupts: power button, generation ID change, and hot-plug.

use super::Machine;
use crate::boot::generation;
use crate::bus::{GENERATION_IRQ, POWER_BUTTON_IRQ};
use crate::error::{MachineError, kvm, system};
use crate::pci::bus::PLUG_IRQ;
use kvm_bindings::{KVM_IRQCHIP_IOAPIC, kvm_irqchip};

/// The mask bit of an IOAPIC redirection table entry.
const IOAPIC_MASKED: u64 = 1 << 16;

impl Machine {
    /// Presses the ACPI power button. A guest that handles it shuts down.
    ///
    /// # Errors
    /// Writing to the interrupt's eventfd fails.
    pub fn press_power_button(&self) -> Result<(), MachineError> {
        self.power_button.write(1).map_err(system("press the power button"))
    }

    /// Returns whether the guest has unmasked the power button's interrupt. Linux does so once it finds the button in
    /// the ACPI tables; firmware and minimal kernels never do.
    #[must_use]
    pub fn listens_to_power_button(&self) -> bool {
        self.is_irq_unmasked(POWER_BUTTON_IRQ)
    }

    /// Raises the hot-plug interrupt again if the guest has unmasked it and has unread events. An interrupt raised
    /// during boot, before the driver was ready, is lost.
    pub fn resend_hotplug_events(&self) {
        let Some(bus) = self.bus.pci_bus() else { return };
        if bus.has_pending_events() && self.is_irq_unmasked(PLUG_IRQ) {
            bus.renotify();
        }
    }

    pub(super) fn is_irq_unmasked(&self, irq: u32) -> bool {
        let mut chip = kvm_irqchip { chip_id: KVM_IRQCHIP_IOAPIC, ..Default::default() };
        if let Err(error) = self.vm.get_irqchip(&mut chip) {
            tracing::warn!(%error, "the interrupt controller can't be read");
            return false;
        }
        // SAFETY: KVM has filled in the union's IOAPIC variant, which consists of plain integers.
        let entry = unsafe { chip.chip.ioapic.redirtbl[irq as usize].bits };
        entry & IOAPIC_MASKED == 0
    }

    /// Sets the VM generation ID before boot. The ID must differ from the last boot's if the disks have been reverted
    /// since.
    ///
    /// # Errors
    /// Guest memory is too small to hold the ID.
    pub fn set_generation(&self, generation: [u8; 16]) -> Result<(), MachineError> {
        generation::put(&self.memory, generation)?;
        Ok(())
    }

    /// Writes the VM generation ID of a paused guest that is about to resume from saved memory, and returns whether it
    /// changed. It changes if the memory comes from an earlier time or from another VM; a guest that has unmasked the
    /// generation IRQ is then notified.
    ///
    /// # Errors
    /// KVM fails to raise the interrupt.
    pub fn renew_generation(&self, generation: [u8; 16]) -> Result<bool, MachineError> {
        let is_other = generation::put(&self.memory, generation)?;
        // Raise the IRQ only if it is unmasked; otherwise the legacy PIC would deliver it to a guest that doesn't
        // expect it.
        if is_other && self.is_irq_unmasked(GENERATION_IRQ) {
            for active in [true, false] {
                self.vm.set_irq_line(GENERATION_IRQ, active).map_err(kvm("raise an interrupt"))?;
            }
        }
        Ok(is_other)
    }
}
