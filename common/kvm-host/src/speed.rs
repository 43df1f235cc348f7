//! Detects whether this machine's KVM runs guests natively or interprets them.
//!
//! Some virtual machines offer a KVM that interprets guest instructions. Small guests run on it, but Linux doesn't boot
//! in any useful time. A loop of 20,000 iterations shows the difference: it takes a few microseconds natively, and ten
//! milliseconds or more when interpreted.

use kvm_bindings::kvm_userspace_memory_region;
use kvm_ioctls::{Kvm, VcpuExit, VcpuFd};
use std::io;
use std::time::{Duration, Instant};

/// Number of iterations of the timed loop.
const ITERATIONS: u64 = 20_000;

/// If the timed guest loop takes longer than this, KVM is taken to interpret instructions. The limit is far above the
/// native time, including VM entry and exit, and far below an interpreter's.
const NATIVE_TIME_MAX: Duration = Duration::from_millis(2);

/// Number of times that the timing loop is run. The fastest run counts, because the first one takes a page fault and
/// any may be preempted.
const TRIES: u32 = 8;

/// Real-mode machine code of the loop: `1: dec ecx; jnz 1b; hlt`.
const LOOP: [u8; 5] = [0x66, 0x49, 0x75, 0xfc, 0xf4];

/// Guest address of the TSS that Intel CPUs need for real mode, outside the code page.
const TSS_ADDRESS: usize = 0xfffb_d000;

const PAGE_BYTES: usize = 4096;

#[repr(C, align(4096))]
struct Page([u8; PAGE_BYTES]);

/// Returns whether KVM interprets guest instructions. Blocks for at most a fraction of a second.
///
/// # Errors
/// Fails if KVM can't be opened or can't run the loop.
pub fn is_interpreted() -> io::Result<bool> {
    Ok(best_time()? > NATIVE_TIME_MAX)
}

fn best_time() -> io::Result<Duration> {
    let mut page = Box::new(Page([0; PAGE_BYTES]));
    page.0[..LOOP.len()].copy_from_slice(&LOOP);
    let vm = Kvm::new()?.create_vm()?;
    let region = kvm_userspace_memory_region {
        slot: 0,
        flags: 0,
        guest_phys_addr: 0,
        memory_size: PAGE_BYTES as u64,
        userspace_addr: page.0.as_mut_ptr() as u64,
    };
    vm.set_tss_address(TSS_ADDRESS)?;
    // SAFETY: `page` outlives the KVM VM, which is dropped first, and nothing else uses that memory meanwhile.
    unsafe { vm.set_user_memory_region(region) }?;
    let mut vcpu = vm.create_vcpu(0)?;
    let mut sregs = vcpu.get_sregs()?;
    (sregs.cs.base, sregs.cs.selector) = (0, 0);
    vcpu.set_sregs(&sregs)?;
    (0..TRIES).try_fold(Duration::MAX, |best, _| Ok(best.min(run_loop(&mut vcpu)?)))
}

fn run_loop(vcpu: &mut VcpuFd) -> io::Result<Duration> {
    let mut regs = vcpu.get_regs()?;
    (regs.rip, regs.rcx, regs.rflags) = (0, ITERATIONS, 2);
    vcpu.set_regs(&regs)?;
    let began = Instant::now();
    match vcpu.run().map_err(io::Error::from) {
        Ok(VcpuExit::Hlt) => Ok(began.elapsed()),
        Ok(exit) => Err(io::Error::other(format!("the vCPU exited with {exit:?}"))),
        // If a signal interrupted the vCPU, return `Duration::MAX`, so that the caller, which takes the fastest run,
        // ignores this one.
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(Duration::MAX),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loop_ends_and_is_timed() {
        skip::require(skip::Need::Kvm);
        let time = best_time().unwrap();
        assert!(time > Duration::from_micros(1) && time < Duration::MAX, "{time:?}");
    }
}
