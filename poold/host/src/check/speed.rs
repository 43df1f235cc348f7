//! Whether this machine's KVM runs guests on the processor, or interprets them. `xtask` compiles this file too.
//!
//! Some virtual machines offer a KVM that interprets what its guests do. Small guests run there, but no Linux gets through its boot in any
//! useful time. A loop of 20,000 turns tells: a processor takes some microseconds for it, an interpreter ten milliseconds and more.

use kvm_bindings::kvm_userspace_memory_region;
use kvm_ioctls::{Kvm, VcpuExit, VcpuFd};
use std::io;
use std::time::{Duration, Instant};

/// Turns of the loop.
const TURNS: u64 = 20_000;

/// Far above what a processor takes, with the way into the guest and back, and far below what an interpreter does.
const TURNS_TIME_MAX: Duration = Duration::from_millis(2);

/// The first run faults its page in, and other processes may take the processor away: the best of so many counts.
const TRIES: u32 = 8;

/// In real mode: `1: dec ecx; jnz 1b; hlt`.
const LOOP: [u8; 5] = [0x66, 0x49, 0x75, 0xfc, 0xf4];

/// Where Intel's processors keep what real mode needs, beyond the page.
const TSS_ADDRESS: usize = 0xfffb_d000;

const PAGE_BYTES: usize = 4096;

#[repr(C, align(4096))]
struct Page([u8; PAGE_BYTES]);

/// Whether guests are interpreted. Blocks for at most a fraction of a second.
///
/// # Errors
/// KVM can't be opened, or does not run the loop.
pub fn is_interpreted() -> io::Result<bool> {
    Ok(best_time()? > TURNS_TIME_MAX)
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
    // SAFETY: the page outlives the VM, which is dropped first, and nothing else uses it meanwhile.
    unsafe { vm.set_user_memory_region(region) }?;
    let mut vcpu = vm.create_vcpu(0)?;
    let mut sregs = vcpu.get_sregs()?;
    (sregs.cs.base, sregs.cs.selector) = (0, 0);
    vcpu.set_sregs(&sregs)?;
    (0..TRIES).try_fold(Duration::MAX, |best, _| Ok(best.min(run_loop(&mut vcpu)?)))
}

fn run_loop(vcpu: &mut VcpuFd) -> io::Result<Duration> {
    let mut regs = vcpu.get_regs()?;
    (regs.rip, regs.rcx, regs.rflags) = (0, TURNS, 2);
    vcpu.set_regs(&regs)?;
    let began = Instant::now();
    match vcpu.run().map_err(io::Error::from) {
        Ok(VcpuExit::Hlt) => Ok(began.elapsed()),
        Ok(exit) => Err(io::Error::other(format!("the vCPU ended with {exit:?}"))),
        // A signal for this process: the run does not count.
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(Duration::MAX),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loop_ends_and_is_timed() {
        if std::fs::File::options().read(true).write(true).open("/dev/kvm").is_ok() {
            let time = best_time().unwrap();
            assert!(time > Duration::from_micros(1) && time < Duration::MAX, "{time:?}");
        }
    }
}
