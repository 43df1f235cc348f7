//! Saves vCPU and chip state from KVM, and restores it.
//!
//! The order follows the dependencies between the parts (api.rst). Saving reads `mp_state` first, because that may
//! process pending events, then the MSRs before the LAPIC, and `vcpu_events` last. Restoring writes the MSRs, then the
//! LAPIC, then the TSC deadline MSR, which needs the TSC and a LAPIC in deadline mode.
//!
//! KVM may turn an expired TSC deadline into an interrupt while a vCPU is paused. A source that reads the LAPIC before
//! that and the deadline after it, as 0.1 does, saves neither, and the guest would wait for its timer forever. An
//! enabled timer without a deadline is therefore made to expire immediately; a spurious interrupt is harmless.
//!
//! If both kernels support it (5.16), the paravirtual clock advances by the wall-clock time between save and restore,
//! so the guest's time doesn't fall behind by the downtime. The clock never goes backwards.

use super::parts::{ChipState, ClockState, IRQCHIPS, VcpuState};
use crate::msr_access::{list_of, read_msrs};
use crate::msrs::{MSR_TSC, MSR_TSC_DEADLINE, MsrPolicy, migrated_msrs, msr_policy};
use crate::state_error::{StateError, put, save};
use kvm_bindings::{
    CpuId, KVM_CLOCK_REALTIME, kvm_clock_data, kvm_cpuid_entry2, kvm_irqchip, kvm_lapic_state, kvm_msr_entry,
};
use kvm_ioctls::{Cap, VcpuFd, VmFd};
use std::time::{SystemTime, UNIX_EPOCH};

/// LAPIC register offsets: timer entry, interrupt request register and in-service register (Intel SDM 3, 11.4).
const LAPIC_TIMER: usize = 0x320;
const LAPIC_REQUESTED: usize = 0x200;
const LAPIC_IN_SERVICE: usize = 0x100;

/// Bits of the LAPIC timer entry: the mask bit, the mode field, and the TSC deadline mode.
const TIMER_MASKED: u32 = 1 << 16;
const TIMER_MODE: u32 = 3 << 17;
const TIMER_MODE_DEADLINE: u32 = 2 << 17;

/// Maximum gap between save and restore that is added to the guest's clock, far above any downtime. A larger gap means
/// that the hosts' clocks differ, and the guest's clock must not jump into the future.
const CLOCK_LEAP_NS_MAX: u64 = 600 * 1_000_000_000;

impl ClockState {
    fn of(clock: &kvm_clock_data) -> Self {
        let realtime = (clock.flags & KVM_CLOCK_REALTIME != 0).then_some(clock.realtime);
        Self { ns: clock.clock, realtime_ns: realtime }
    }

    /// Builds the argument of `KVM_SET_CLOCK` at wall-clock time `now_ns`, for a kernel that supports `flags`.
    fn to_set(self, now_ns: u64, flags: u32) -> kvm_clock_data {
        let plain = kvm_clock_data { clock: self.ns, ..Default::default() };
        match self.realtime_ns {
            Some(realtime)
                if flags & KVM_CLOCK_REALTIME != 0
                    && now_ns.saturating_sub(realtime) <= CLOCK_LEAP_NS_MAX =>
            {
                kvm_clock_data { realtime, flags: KVM_CLOCK_REALTIME, ..plain }
            }
            _ => plain,
        }
    }
}

/// The MSRs that this host's KVM can save and restore, and their initial values.
pub(crate) struct HostMsrs {
    /// Indices of the MSRs that this host's KVM can save.
    pub(crate) indices: Vec<u32>,
    /// Initial MSR values of a vCPU that hasn't run.
    pub(crate) fresh: Vec<kvm_msr_entry>,
}

/// Saves the state of a paused vCPU. `cpuid` is the CPUID that the guest booted with.
pub(crate) fn save_vcpu(
    fd: &VcpuFd,
    host: &HostMsrs,
    cpuid: &[kvm_cpuid_entry2],
) -> Result<VcpuState, StateError> {
    Ok(VcpuState {
        mp_state: save("mp_state", fd.get_mp_state())?,
        regs: save("registers", fd.get_regs())?,
        sregs: save("system registers", fd.get_sregs())?,
        xsave: save("xsave", fd.get_xsave())?,
        xcrs: save("xcrs", fd.get_xcrs())?,
        debugregs: save("debug registers", fd.get_debug_regs())?,
        msrs: migrated_msrs(read_msrs(fd, &host.indices)?, cpuid, &host.fresh),
        lapic: save("lapic", fd.get_lapic())?,
        // Some kernels can't report the TSC rate. Zero means "use the host's rate".
        tsc_khz: fd.get_tsc_khz().unwrap_or(0),
        cpuid: cpuid.to_vec(),
        events: save("pending events", fd.get_vcpu_events())?,
    })
}

/// Restores a saved state into a new vCPU.
pub(crate) fn restore_vcpu(fd: &VcpuFd, host: &HostMsrs, state: &VcpuState) -> Result<(), StateError> {
    if state.tsc_khz != 0 && fd.get_tsc_khz().is_ok_and(|here| here != state.tsc_khz) {
        put("TSC frequency", fd.set_tsc_khz(state.tsc_khz))?;
    }
    let cpuid = CpuId::from_entries(&state.cpuid)
        .map_err(|error| StateError::Decode { cause: format!("CPUID: {error:?}") })?;
    put("CPUID", fd.set_cpuid2(&cpuid))?;
    put("mp_state", fd.set_mp_state(state.mp_state))?;
    put("registers", fd.set_regs(&state.regs))?;
    put("system registers", fd.set_sregs(&state.sregs))?;
    // SAFETY: the structure has the 4 KiB that KVM reads when no feature was enabled by arch_prctl, which this process never does.
    put("xsave", unsafe { fd.set_xsave(&state.xsave) })?;
    // A CPU without XSAVE has no XCRs, and KVM then rejects even an empty list.
    if state.xcrs.nr_xcrs != 0 {
        put("xcrs", fd.set_xcrs(&state.xcrs))?;
    }
    put("debug registers", fd.set_debug_regs(&state.debugregs))?;
    let msrs = migrated_msrs(state.msrs.clone(), &state.cpuid, &host.fresh);
    let (deadline, mut msrs): (Vec<_>, Vec<_>) =
        msrs.into_iter().partition(|msr| msr.index == MSR_TSC_DEADLINE);
    // Write the TSC first, because other MSRs are relative to it.
    msrs.sort_by_key(|msr| msr.index != MSR_TSC);
    write_msrs(fd, &msrs, &state.cpuid)?;
    put("lapic", fd.set_lapic(&state.lapic))?;
    let tsc = msrs.first().filter(|msr| msr.index == MSR_TSC).map_or(0, |msr| msr.data);
    let deadline = deadline.into_iter().map(|msr| repair_deadline(msr, tsc, &state.lapic));
    write_msrs(fd, &deadline.collect::<Vec<_>>(), &state.cpuid)?;
    put("pending events", fd.set_vcpu_events(&state.events))
}

/// Repairs a TSC deadline that was lost from a vCPU's saved state. If the APIC timer is enabled but has neither a
/// deadline nor a pending interrupt, sets the deadline to `tsc`.
fn repair_deadline(deadline: kvm_msr_entry, tsc: u64, lapic: &kvm_lapic_state) -> kvm_msr_entry {
    let word = |at: usize| {
        let bytes = [0, 1, 2, 3].map(|byte| lapic.regs[at + byte].cast_unsigned());
        u32::from_le_bytes(bytes)
    };
    let timer = word(LAPIC_TIMER);
    let waits = timer & (TIMER_MODE | TIMER_MASKED) == TIMER_MODE_DEADLINE;
    // Locate the timer vector's bit in the local APIC's IRR and ISR. Each consists of eight 32-bit registers, 16 bytes
    // apart.
    let (register, bit) = ((timer as usize & 0xff) / 32 * 16, timer & 31);
    let has_come = [LAPIC_REQUESTED, LAPIC_IN_SERVICE].iter().any(|set| word(set + register) >> bit & 1 == 1);
    if deadline.data == 0 && waits && !has_come { kvm_msr_entry { data: tsc, ..deadline } } else { deadline }
}

/// Writes saved MSRs to a vCPU. An MSR that this host's KVM rejects is skipped if its value is zero and it is not
/// required, because a migration's source may have sent every MSR that its own KVM supports.
fn write_msrs(fd: &VcpuFd, msrs: &[kvm_msr_entry], cpuid: &[kvm_cpuid_entry2]) -> Result<(), StateError> {
    let mut rest = msrs;
    while !rest.is_empty() {
        let written = put("MSRs", fd.set_msrs(&list_of(rest)?))?;
        let Some(refused) = rest.get(written) else { return Ok(()) };
        if refused.data != 0 || msr_policy(refused.index, cpuid) == MsrPolicy::Migrate {
            return Err(StateError::Msr { msr: refused.index });
        }
        rest = &rest[written + 1..];
    }
    Ok(())
}

/// Saves the timer, clock and interrupt controllers. All vCPUs must be paused.
pub(crate) fn save_chips(vm: &VmFd) -> Result<ChipState, StateError> {
    let pit = save("timer", vm.get_pit2())?;
    let clock = ClockState::of(&save("clock", vm.get_clock())?);
    let chips = (0..IRQCHIPS as u32).map(|chip_id| {
        let mut chip = kvm_irqchip { chip_id, ..Default::default() };
        save("interrupt controller", vm.get_irqchip(&mut chip)).map(|()| chip)
    });
    Ok(ChipState { pit, clock, irqchips: chips.collect::<Result<_, _>>()? })
}

/// Restores the timer, clock and interrupt controllers into a new machine, after its vCPUs.
pub(crate) fn restore_chips(vm: &VmFd, state: &ChipState) -> Result<(), StateError> {
    put("timer", vm.set_pit2(&state.pit))?;
    // `KVM_CAP_ADJUST_CLOCK` returns the clock flags that KVM can both report and accept. Older kernels return none.
    let flags = u32::try_from(vm.check_extension_int(Cap::AdjustClock)).unwrap_or(0);
    put("clock", vm.set_clock(&state.clock.to_set(realtime_ns(), flags)))?;
    for chip in &state.irqchips {
        put("interrupt controller", vm.set_irqchip(chip))?;
    }
    Ok(())
}

fn realtime_ns() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_that_has_lost_its_deadline_expires_at_once() {
        let vector = 0xec_u32;
        let lapic = |timer: u32, requested: bool| {
            let mut lapic = kvm_lapic_state::default();
            let mut put = |at: usize, word: u32| {
                for (byte, value) in word.to_le_bytes().into_iter().enumerate() {
                    lapic.regs[at + byte] = value.cast_signed();
                }
            };
            put(LAPIC_TIMER, timer);
            put(LAPIC_REQUESTED + 0x70, u32::from(requested) << (vector % 32));
            lapic
        };
        let msr = |data| kvm_msr_entry { index: MSR_TSC_DEADLINE, data, ..Default::default() };
        let deadline = |data, timer, requested| repair_deadline(msr(data), 99, &lapic(timer, requested)).data;
        assert_eq!(deadline(0, vector | TIMER_MODE_DEADLINE, false), 99);
        assert_eq!(deadline(0, vector | TIMER_MODE_DEADLINE, true), 0, "its interrupt is there");
        assert_eq!(deadline(0, vector | TIMER_MODE_DEADLINE | TIMER_MASKED, false), 0, "it is off");
        assert_eq!(deadline(0, vector, false), 0, "it counts by itself");
        assert_eq!(deadline(500, vector | TIMER_MODE_DEADLINE, false), 500);
    }

    #[test]
    fn the_clock_goes_on_by_the_time_that_has_passed_unless_the_hosts_clocks_differ() {
        let read =
            kvm_clock_data { clock: 7, realtime: 1_000, flags: KVM_CLOCK_REALTIME, ..Default::default() };
        let state = ClockState::of(&read);
        assert_eq!(state.to_set(1_050, KVM_CLOCK_REALTIME), kvm_clock_data { clock: 7, ..read });
        let plain = kvm_clock_data { clock: 7, ..Default::default() };
        assert_eq!(state.to_set(1_050, 0), plain);
        assert_eq!(state.to_set(1_001 + CLOCK_LEAP_NS_MAX, KVM_CLOCK_REALTIME), plain);
        // A saved wall-clock time that lies in the future is passed to KVM unchanged, because KVM ignores such a time.
        assert_eq!(state.to_set(10, KVM_CLOCK_REALTIME).realtime, 1_000);
        let old = ClockState::of(&kvm_clock_data { flags: 0, ..read });
        assert_eq!(old.to_set(1_050, KVM_CLOCK_REALTIME), plain);
    }
}
