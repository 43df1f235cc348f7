//! Slows the lab machine's clock down, so that its CPU appears faster.
//!
//! The emulated CPU is dozens of times slower than a real one, and all hosts of a pool share it. In real time their
//! timers take most of it, and leases expire under load. qemu's own remedy, `-icount`, all but stops a nested guest
//! with two vCPUs.

use anyhow::Result;
use nix::libc;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// Real seconds per second of a slowed lab machine.
pub const SLOWDOWN: u32 = 4;

/// qemu's timers read the monotonic clock and wait in `ppoll`. The TSC keeps its rate, which Linux calibrates.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <poll.h>
#include <signal.h>
#include <time.h>

#define NEXT(name) ({ static typeof(name) *next; next ?: (next = dlsym(RTLD_NEXT, #name)); })

static struct timespec scaled(const struct timespec *time, long factor, long divisor) {
    __int128 ns = ((__int128)time->tv_sec * 1000000000 + time->tv_nsec) * factor / divisor;
    return (struct timespec){ns / 1000000000, ns % 1000000000};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = NEXT(clock_gettime)(clock, time);
    if (result == 0 && clock == CLOCK_MONOTONIC)
        *time = scaled(time, 1, SLOWDOWN);
    return result;
}

int ppoll(struct pollfd *fds, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
    struct timespec longer = timeout ? scaled(timeout, SLOWDOWN, 1) : (struct timespec){0};
    return NEXT(ppoll)(fds, count, timeout ? &longer : NULL, mask);
}
"#;

/// Nice value of qemu and of its session. The clock also runs while qemu waits for a CPU.
const NICE: i32 = -15;

/// Gives the machine of a qemu command the slow clock, and as root a whole CPU. The clock's library is built in `dir`.
pub fn slow_down(qemu: &mut Command, dir: &Path) -> Result<()> {
    let code = format!("#define SLOWDOWN {SLOWDOWN}{LIBRARY}");
    let library = tests::preload::compile(&format!("clock-{SLOWDOWN}"), &code, dir)?;
    qemu.env("LD_PRELOAD", library).args(["-rtc", "clock=vm"]);
    let nice = NICE.to_string();
    // SAFETY: between fork and exec, the closure only makes system calls and does not allocate.
    unsafe {
        qemu.pre_exec(move || {
            nix::unistd::setsid()?;
            // Both fail without root. Autogroup scheduling compares sessions, and ignores the first.
            libc::setpriority(libc::PRIO_PROCESS, 0, NICE);
            drop(std::fs::write("/proc/self/autogroup", &nice));
            Ok(())
        })
    };
    Ok(())
}
