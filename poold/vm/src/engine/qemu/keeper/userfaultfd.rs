//! Obtains userfaultfds for QEMU's memory, so that the VM process can serve its page faults during post-copy.
//!
//! A userfaultfd belongs to the address space of the process that creates it, and `exec` replaces that. The keeper therefore
//! traces QEMU up to its first instruction, and has it make the calls there. QEMU keeps neither a userfaultfd nor the device.

use guest_memory::descriptor::opened;
use guest_memory::userfaultfd::{FLAGS, USERFAULTFD_IOC_NEW};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};

/// The instruction `syscall`.
const SYSCALL: usize = 0x050f;

/// Makes a request of ptrace(2) whose `address` and `data` are valid for it.
unsafe fn ptrace(request: libc::c_uint, pid: Pid, address: usize, data: usize) -> nix::Result<()> {
    // SAFETY: the caller vouches for the arguments. Unlike the C library, the kernel returns a word through `data`.
    Errno::result(unsafe { libc::syscall(libc::SYS_ptrace, request, pid.as_raw(), address, data) }).map(drop)
}

/// Prepares the child, between `fork` and `exec`.
pub(super) fn prepare_child() -> nix::Result<()> {
    // Before Linux 6.4, `khugepaged` would fill missing pages with zeros to form a huge page.
    nix::sys::prctl::set_thp_disable(true)?;
    // SAFETY: this request has no arguments.
    unsafe { ptrace(libc::PTRACE_TRACEME, Pid::from_raw(0), 0, 0) }
}

fn wait_for_trap(pid: Pid) -> io::Result<()> {
    match waitpid(pid, None)? {
        WaitStatus::Stopped(_, Signal::SIGTRAP) => Ok(()),
        other => Err(io::Error::other(format!("QEMU did not stop for its tracer: {other:?}"))),
    }
}

/// Has the stopped child make a system call, and leaves its registers and code as they were.
fn call_in(pid: Pid, number: libc::c_long, [rdi, rsi, rdx]: [u64; 3]) -> io::Result<u64> {
    // SAFETY: the registers are integers. Each request reads or writes one of these locals, or the child's memory.
    let result = unsafe {
        let (mut saved, mut code) = (std::mem::zeroed::<libc::user_regs_struct>(), 0_usize);
        ptrace(libc::PTRACE_GETREGS, pid, 0, (&raw mut saved).expose_provenance())?;
        let entry = saved.rip as usize;
        ptrace(libc::PTRACE_PEEKTEXT, pid, entry, (&raw mut code).expose_provenance())?;
        ptrace(libc::PTRACE_POKETEXT, pid, entry, SYSCALL)?;
        let mut registers = libc::user_regs_struct { rax: number.cast_unsigned(), rdi, rsi, rdx, ..saved };
        ptrace(libc::PTRACE_SETREGS, pid, 0, (&raw const registers).expose_provenance())?;
        ptrace(libc::PTRACE_SINGLESTEP, pid, 0, 0)?;
        wait_for_trap(pid)?;
        ptrace(libc::PTRACE_GETREGS, pid, 0, (&raw mut registers).expose_provenance())?;
        ptrace(libc::PTRACE_POKETEXT, pid, entry, code)?;
        ptrace(libc::PTRACE_SETREGS, pid, 0, (&raw const saved).expose_provenance())?;
        registers.rax.cast_signed()
    };
    u64::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result as i32))
}

/// Makes a system call that takes integers and returns a new descriptor.
fn open_by(number: libc::c_long, first: i32, second: u64) -> io::Result<OwnedFd> {
    // SAFETY: the call accesses no memory, and returns a new descriptor.
    unsafe { opened(libc::syscall(number, first, second, 0)) }
}

/// Returns `count` userfaultfds of a child that [`prepare_child`] has prepared, and lets it run. It has inherited
/// `/dev/userfaultfd` as `device`.
pub(super) fn take(pid: Pid, device: RawFd, count: usize) -> io::Result<Vec<OwnedFd>> {
    wait_for_trap(pid)?;
    let (process, device) = (open_by(libc::SYS_pidfd_open, pid.as_raw(), 0)?, device as u64);
    let mut taken = Vec::new();
    for _ in 0..count {
        let theirs = call_in(pid, libc::SYS_ioctl, [device, USERFAULTFD_IOC_NEW, FLAGS as u64])?;
        taken.push(open_by(libc::SYS_pidfd_getfd, process.as_raw_fd(), theirs)?);
        call_in(pid, libc::SYS_close, [theirs, 0, 0])?;
    }
    call_in(pid, libc::SYS_close, [device, 0, 0])?;
    // SAFETY: this request has no arguments.
    unsafe { ptrace(libc::PTRACE_DETACH, pid, 0, 0) }?;
    Ok(taken)
}
