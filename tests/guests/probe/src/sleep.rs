//! Idle waiting: the vCPU halts until its local APIC timer fires. A busy-waiting guest would take a whole CPU away from
//! the daemons on the same machine.
//!
//! Interrupts are enabled only during the halt, so the rest of the guest can ignore them. If the timer does not fire,
//! the guest falls back to busy-waiting.

use crate::serial::say;
use core::arch::asm;
use core::arch::x86_64::_rdtsc;
use core::ptr;

/// Base address and register offsets of the local APIC.
const APIC: u64 = 0xfee0_0000;
const SPURIOUS: u64 = 0xf0;
const LVT_TIMER: u64 = 0x320;
const INITIAL_COUNT: u64 = 0x380;
const CURRENT_COUNT: u64 = 0x390;
const DIVIDE: u64 = 0x3e0;
/// APIC software enable bit of the spurious interrupt register.
const ENABLED: u32 = 1 << 8;
/// Periodic mode: the timer reloads when it expires.
const PERIODIC: u32 = 1 << 17;
/// Value of the APIC timer's divide register that makes the timer count at the bus frequency.
const BY_ONE: u32 = 0b1011;
/// Interrupt mask ports of the two legacy PICs.
const PIC_MASKS: [u16; 2] = [0x21, 0xa1];
/// Interrupt vectors of the APIC timer and of spurious interrupts.
const TIMER_VECTOR: usize = 0x20;
const SPURIOUS_VECTOR: usize = 0x2f;
/// Duration of the APIC timer's calibration, and timeout for its first interrupt, both in TSC ticks.
const SAMPLE_TICKS: u64 = 500_000;
const TRIAL_TICKS_MAX: u64 = 500_000_000;
/// The timer rate is measured in counts per `1 << SPEED_SHIFT` TSC ticks.
const SPEED_SHIFT: u32 = 20;
/// Time to sleep between two polls of a device, in APIC timer counts.
const MOMENT: u32 = 50_000;
/// Maximum time between two polls of a slow device, as a multiple of `MOMENT`.
const BACK_OFF_MAX: u32 = 40;
/// Minimum wait, in timer counts, for which the CPU halts; shorter waits spin.
const COUNTS_MIN: u64 = 20_000;

/// An interrupt gate for long mode.
#[derive(Clone, Copy)]
#[repr(C)]
struct Gate([u64; 2]);

static mut GATES: [Gate; SPURIOUS_VECTOR + 1] = [Gate([0; 2]); SPURIOUS_VECTOR + 1];
/// Number of timer interrupts so far, incremented by the handler.
#[unsafe(no_mangle)]
static mut TIMER_INTERRUPTS: u64 = 0;
/// Calibrated timer rate, or 0 if the timer does not deliver interrupts.
static mut SPEED: u64 = 0;
/// Percentage of each wait for which the vCPU spins.
static mut SPIN_PERCENT: u64 = 0;

unsafe extern "C" {
    fn timer_interrupt();
    fn spurious_interrupt();
}

fn write(register: u64, value: u32) {
    // SAFETY: the APIC page is mapped, and no other guest code uses it.
    unsafe { ptr::write_volatile((APIC + register) as *mut u32, value) };
}

fn read(register: u64) -> u32 {
    // SAFETY: the APIC page is mapped, and no other guest code uses it.
    unsafe { ptr::read_volatile((APIC + register) as *const u32) }
}

/// Reads the TSC.
pub fn ticks() -> u64 {
    // SAFETY: rdtsc exists on every x86-64.
    unsafe { _rdtsc() }
}

fn interrupts() -> u64 {
    // SAFETY: only the interrupt handler writes the counter, and always as a whole word.
    unsafe { ptr::read_volatile(&raw const TIMER_INTERRUPTS) }
}

/// Builds a present interrupt gate, which runs `handler` with interrupts disabled.
fn gate(handler: unsafe extern "C" fn()) -> Gate {
    let address = handler as usize as u64;
    let low = address & 0xffff | 8 << 16 | 0x8e00 << 32 | (address >> 16 & 0xffff) << 48;
    Gate([low, address >> 32])
}

/// Sets up the IDT and the APIC timer, calibrates the timer and checks that it fires.
pub fn prepare(spin_percent: u64) {
    // SAFETY: interrupts are disabled, and no IDT is loaded yet.
    unsafe {
        ptr::write_volatile(&raw mut GATES[TIMER_VECTOR], gate(timer_interrupt));
        ptr::write_volatile(&raw mut GATES[SPURIOUS_VECTOR], gate(spurious_interrupt));
    }
    let address = (&raw const GATES) as u64;
    let size = (size_of::<[Gate; SPURIOUS_VECTOR + 1]>() - 1) as u64;
    let pointer = [size << 48, address];
    // SAFETY: the operand holds the limit and address of the IDT, which is static. The operand starts at the last two
    // bytes of the first word.
    unsafe { asm!("lidt [{}]", in(reg) (&raw const pointer).byte_add(6), options(readonly, nostack)) };
    for port in PIC_MASKS {
        crate::serial::out(port, 0xff);
    }
    write(SPURIOUS, ENABLED | SPURIOUS_VECTOR as u32);
    write(DIVIDE, BY_ONE);
    write(LVT_TIMER, TIMER_VECTOR as u32 | PERIODIC);
    write(INITIAL_COUNT, u32::MAX);
    let (started, counts) = (ticks(), read(CURRENT_COUNT));
    while ticks().wrapping_sub(started) < SAMPLE_TICKS {
        core::hint::spin_loop();
    }
    let counts = u64::from(counts.saturating_sub(read(CURRENT_COUNT)));
    let speed = (counts << SPEED_SHIFT) / ticks().wrapping_sub(started);
    let (started, before) = (ticks(), interrupts());
    write(INITIAL_COUNT, MOMENT);
    while interrupts() == before {
        if ticks().wrapping_sub(started) > TRIAL_TICKS_MAX {
            say!("PROBE note its timer does not interrupt: it waits in a loop");
            return;
        }
        // SAFETY: the handlers are installed and preserve all state. An interrupt uses the stack, so `nostack` is
        // omitted, and it can only arrive one instruction after `sti`.
        unsafe { asm!("sti", "nop", "cli") };
    }
    write(INITIAL_COUNT, 0);
    // SAFETY: this is the only write to `SPEED` and `SPIN_PERCENT`.
    unsafe { (SPEED, SPIN_PERCENT) = (speed, spin_percent) };
}

/// Waits for at most `counts` timer counts, and halts the vCPU for all but `SPIN_PERCENT` of them.
fn halt(counts: u32) {
    // SAFETY: both are written only once, at boot.
    let (speed, spun) = unsafe { (SPEED, u64::from(counts) * SPIN_PERCENT / 100) };
    if spun > 0 {
        let started = ticks();
        while ticks().wrapping_sub(started) < (spun << SPEED_SHIFT) / speed.max(1) {}
    }
    write(INITIAL_COUNT, counts - spun as u32);
    // SAFETY: the handlers are installed and preserve all state. `sti` blocks interrupts until `hlt` has begun. An
    // emulated CPU may not honour that; the timer's next period then wakes it.
    unsafe { asm!("sti", "hlt", "cli") };
    write(INITIAL_COUNT, 0);
}

/// Waits until `due` TSC ticks have passed since `started`. Also returns if a migration has set the TSC back to before
/// `started`.
pub fn until(started: u64, due: u64) {
    loop {
        let passed = ticks().wrapping_sub(started);
        if passed >= due {
            return;
        }
        // SAFETY: `SPEED` is written only once, at boot.
        let counts = (due - passed) * unsafe { SPEED } >> SPEED_SHIFT;
        if counts >= COUNTS_MIN {
            halt(counts.min(u64::from(u32::MAX)) as u32);
        } else {
            core::hint::spin_loop();
        }
    }
}

/// Waits after `polls` unsuccessful polls of a device. The wait grows, so that a slow device costs little CPU time.
pub fn back_off(polls: u32) {
    // SAFETY: `SPEED` is written only once, at boot.
    if unsafe { SPEED } == 0 {
        core::hint::spin_loop();
    } else {
        halt(MOMENT * (1 + polls).min(BACK_OFF_MAX));
    }
}
