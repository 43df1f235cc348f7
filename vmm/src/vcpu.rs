//! vCPU threads, which run guest code, stop on request, and never run past the lease deadline.
//!
//! ```text
//!  Paused ──run──▶ Running ──stop, kicked by a signal──▶ Paused      Exited: the guest ended, or the machine is dropped
//! ```
//! A running vCPU can be throttled: it leaves the guest for a while and re-enters by itself. Throttling is not a pause.
//! The vCPU doesn't count as stopped, and a stop request takes effect immediately.
//!
//! A kick is a signal that makes `KVM_RUN` return. It is lost if it arrives just before the thread enters the kernel,
//! so the caller repeats it until the thread acknowledges the stop.

use crate::activity::{Counters, VcpuActivity, cpu_time};
use crate::bus::Bus;
use crate::exit::GuestExit;
use kvm_ioctls::{VcpuExit, VcpuFd};
use nix::time::{ClockId, clock_gettime};
use std::os::unix::thread::JoinHandleExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use vmm_sys_util::signal::{SIGRTMIN, register_signal_handler};

/// Interval at which the signal that kicks a vCPU out of guest mode is repeated.
const KICK_INTERVAL: Duration = Duration::from_millis(1);

/// Interval at which a vCPU that found its lease expired polls for a renewal. The fencing thread normally pauses the
/// vCPU within about this time.
const LEASE_POLL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetState {
    Run,
    Stop,
    Exit,
}

struct Control {
    wanted: TargetState,
    /// Whether the vCPU thread has left guest mode and will not re-enter it until `wanted` is `Run`.
    stopped: bool,
    /// If set, the vCPU is throttled and stays out of the guest until this time.
    throttled_until: Option<Instant>,
}

struct Shared {
    control: Mutex<Control>,
    changed: Condvar,
    fd: Mutex<VcpuFd>,
}

/// A vCPU and its thread.
pub struct Vcpu {
    shared: Arc<Shared>,
    /// KVM's statistics for this vCPU, or `None` if the kernel has none.
    counters: Option<Counters>,
    thread: Option<JoinHandle<()>>,
}

extern "C" fn on_kick(_: libc::c_int, _: *mut libc::siginfo_t, _: *mut libc::c_void) {}

/// Installs a no-op handler for the kick signal. Must be called before any vCPU is created.
///
/// # Errors
/// The signal handler can't be installed.
pub fn install_kick() -> Result<(), vmm_sys_util::errno::Error> {
    register_signal_handler(SIGRTMIN(), on_kick)
}

impl Vcpu {
    /// Starts the thread of a vCPU, initially stopped. `deadline_ns` is the lease deadline on `CLOCK_BOOTTIME`.
    ///
    /// # Errors
    /// The thread can't be created.
    pub fn spawn(
        index: u32,
        fd: VcpuFd,
        bus: Arc<Bus>,
        deadline_ns: Arc<AtomicU64>,
        exits: Sender<GuestExit>,
    ) -> std::io::Result<Self> {
        let counters = Counters::open(&fd);
        if let Err(error) = &counters {
            tracing::debug!(%error, "the kernel has no vCPU statistics");
        }
        let control = Control { wanted: TargetState::Stop, stopped: true, throttled_until: None };
        let shared =
            Arc::new(Shared { control: Mutex::new(control), changed: Condvar::new(), fd: Mutex::new(fd) });
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new()
            .name(format!("vcpu{index}"))
            .spawn(move || of_thread.run(&bus, &deadline_ns, &exits))?;
        Ok(Self { shared, counters: counters.ok(), thread: Some(thread) })
    }

    /// Lets the vCPU run.
    pub fn run(&self) {
        self.shared.control().wanted = TargetState::Run;
        self.shared.changed.notify_all();
    }

    /// Asks the vCPU to stop, without waiting.
    pub fn ask_to_stop(&self) {
        let mut control = self.shared.control();
        if control.wanted == TargetState::Run {
            control.wanted = TargetState::Stop;
        }
        control.throttled_until = None;
        drop(control);
        // Wake the thread in case it is sleeping in a throttle period.
        self.shared.changed.notify_all();
        self.kick();
    }

    /// Keeps a running vCPU out of guest mode until `until`. If the signal that interrupts the vCPU is lost, this
    /// throttle period is skipped; a stop request ends the period early.
    pub fn throttle(&self, until: Instant) {
        let mut control = self.shared.control();
        if control.wanted == TargetState::Run {
            control.throttled_until = Some(until);
            drop(control);
            self.shared.changed.notify_all();
            self.kick();
        }
    }

    /// Returns the vCPU's cumulative page faults and CPU time.
    pub fn activity(&self) -> VcpuActivity {
        let faults = self.counters.as_ref().and_then(|counters| counters.faults().ok()).unwrap_or(0);
        let cpu = self.thread.as_ref().map_or(Duration::ZERO, |thread| cpu_time(thread.as_pthread_t()));
        VcpuActivity { faults, cpu }
    }

    /// Waits until the vCPU has stopped. Returns `false` if the deadline passes first.
    pub fn wait_stopped(&self, deadline: Instant) -> bool {
        let mut control = self.shared.control();
        while !control.stopped {
            if Instant::now() >= deadline {
                return false;
            }
            let waited = self.shared.changed.wait_timeout(control, KICK_INTERVAL);
            control = waited.unwrap_or_else(PoisonError::into_inner).0;
            if !control.stopped {
                self.kick();
            }
        }
        true
    }

    /// Locks the vCPU's descriptor, to access the state of a stopped vCPU.
    pub fn fd(&self) -> MutexGuard<'_, VcpuFd> {
        self.shared.fd()
    }

    fn kick(&self) {
        if let Some(thread) = &self.thread {
            // SAFETY: the thread is joined only by drop, so its id is valid; the signal has a handler.
            unsafe { libc::pthread_kill(thread.as_pthread_t(), SIGRTMIN()) };
        }
    }
}

impl Drop for Vcpu {
    fn drop(&mut self) {
        self.shared.control().wanted = TargetState::Exit;
        self.shared.changed.notify_all();
        while let Some(thread) = &self.thread {
            if thread.is_finished() {
                break;
            }
            self.kick();
            std::thread::park_timeout(KICK_INTERVAL);
        }
    }
}

impl Shared {
    fn control(&self) -> MutexGuard<'_, Control> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, bus: &Bus, deadline_ns: &AtomicU64, exits: &Sender<GuestExit>) {
        // On a guest exit, stop the vCPU and report the exit. Sending may fail because the VM was already dropped,
        // which is harmless.
        let report = |exit: Option<GuestExit>| {
            if let Some(exit) = exit {
                self.stop();
                drop(exits.send(exit));
            }
        };
        let mut half_done = false;
        while self.wait_until_runnable(&mut half_done, || report(self.complete_pending_io(bus))) {
            if !half_done {
                self.notify_guest_of_pause();
            }
            if boottime_ns() >= deadline_ns.load(Ordering::SeqCst) {
                std::thread::park_timeout(LEASE_POLL);
                continue;
            }
            half_done = true;
            report(enter(&mut self.fd(), bus).ended());
        }
    }

    /// Blocks until the vCPU should run, or returns `false` if it should exit. A half-completed instruction is finished
    /// before the vCPU counts as stopped.
    fn wait_until_runnable(&self, half_done: &mut bool, settle: impl Fn()) -> bool {
        let mut control = self.control();
        loop {
            match control.wanted {
                TargetState::Run => {
                    control.stopped = false;
                    let now = Instant::now();
                    let Some(until) = control.throttled_until.filter(|until| *until > now) else {
                        control.throttled_until = None;
                        return true;
                    };
                    let waited = self.changed.wait_timeout(control, until - now);
                    control = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
                TargetState::Exit => {
                    control.stopped = true;
                    self.changed.notify_all();
                    return false;
                }
                TargetState::Stop if *half_done => {
                    drop(control);
                    settle();
                    *half_done = false;
                    control = self.control();
                }
                TargetState::Stop => {
                    control.stopped = true;
                    self.changed.notify_all();
                    control = self.changed.wait(control).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }

    fn stop(&self) {
        let mut control = self.control();
        if control.wanted == TargetState::Run {
            control.wanted = TargetState::Stop;
        }
    }

    fn fd(&self) -> MutexGuard<'_, VcpuFd> {
        self.fd.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells a guest that uses kvmclock that it was paused, so that its watchdog doesn't report a soft lockup.
    fn notify_guest_of_pause(&self) {
        if let Err(error) = self.fd().kvmclock_ctrl() {
            // A failure is harmless: KVM rejects `KVM_KVMCLOCK_CTRL` until the guest has set up kvmclock.
            tracing::trace!(%error, "kvmclock_ctrl");
        }
    }

    /// Lets KVM complete the I/O access that caused the last VM exit, without running further instructions. Otherwise
    /// the saved registers would predate the access, and the migration target would repeat it. Loops because a string
    /// I/O instruction can exit up to a thousand times before KVM checks `immediate_exit`.
    fn complete_pending_io(&self, bus: &Bus) -> Option<GuestExit> {
        let mut fd = self.fd();
        fd.set_kvm_immediate_exit(1);
        let exit = loop {
            match enter(&mut fd, bus) {
                RunOutcome::Exit(None) => {}
                RunOutcome::Exit(exit) => break exit,
                RunOutcome::Interrupted => break None,
            }
        };
        fd.set_kvm_immediate_exit(0);
        exit
    }
}

/// The outcome of one `KVM_RUN` call.
enum RunOutcome {
    /// The guest caused a VM exit, which the VMM has handled. `Some` means that the guest has terminated.
    Exit(Option<GuestExit>),
    /// The VMM interrupted `KVM_RUN`, and no guest instruction is half completed.
    Interrupted,
}

impl RunOutcome {
    fn ended(self) -> Option<GuestExit> {
        match self {
            Self::Exit(exit) => exit,
            Self::Interrupted => None,
        }
    }
}

/// Enters the guest once and handles the resulting exit.
fn enter(fd: &mut VcpuFd, bus: &Bus) -> RunOutcome {
    RunOutcome::Exit(match fd.run() {
        Ok(VcpuExit::IoIn(port, data)) => {
            bus.port_read(port, data);
            None
        }
        Ok(VcpuExit::IoOut(port, data)) => bus.port_write(port, data),
        Ok(VcpuExit::MmioRead(address, data)) => {
            bus.mmio_read(address, data);
            None
        }
        Ok(VcpuExit::MmioWrite(address, data)) => {
            bus.mmio_write(address, data);
            None
        }
        Ok(VcpuExit::Hlt | VcpuExit::IrqWindowOpen) => None,
        Ok(VcpuExit::Shutdown) => {
            Some(GuestExit::Crash { cause: format!("triple fault {}", describe_registers(fd)) })
        }
        Ok(VcpuExit::Intr) => return RunOutcome::Interrupted,
        Ok(other) => Some(GuestExit::Crash { cause: format!("{other:?}") }),
        Err(error) if matches!(error.errno(), libc::EINTR | libc::EAGAIN) => return RunOutcome::Interrupted,
        Err(error) => Some(GuestExit::Crash { cause: format!("KVM_RUN: {error}") }),
    })
}

/// Formats a vCPU's instruction pointer and key registers, for diagnosing a crash or hang.
pub(crate) fn describe_registers(fd: &VcpuFd) -> String {
    match (fd.get_regs(), fd.get_sregs()) {
        (Ok(regs), Ok(sregs)) => format!(
            "at {:#x}, stack {:#x}, cr2 {:#x}, cr3 {:#x}, APIC base {:#x}",
            regs.rip, regs.rsp, sregs.cr2, sregs.cr3, sregs.apic_base
        ),
        _ => "at an unknown address".to_owned(),
    }
}

fn boottime_ns() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has had CLOCK_BOOTTIME since 2.6.39");
    u64::try_from(Duration::from(now).as_nanos()).expect("584 years of uptime")
}
