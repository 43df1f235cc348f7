//! Self-fencing: a dedicated thread that drives the lease guard and stops the vCPUs when the lease expires.
//!
//! The fence is a plain thread rather than a task, because a blocked async runtime must not keep a VM running past its
//! lease. The thread owns the guard; other threads send it deadlines and read its published state. If the gate stays
//! locked or a vCPU does not stop in time, the process exits.

use super::clock::{boot_time, until};
use super::gate::{Hold, RunGate, Vcpus};
use super::lease::{BootTime, Fencing, LeaseCommand, LeaseEvent, LeaseGuard, LeaseState, Placement};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time that the fence thread sleeps before checking the lease deadline again. Its sleep uses CLOCK_MONOTONIC,
/// which stops while the host is suspended, whereas the lease keeps expiring.
const TICK_MAX: Duration = Duration::from_millis(250);

/// Delay between attempts to lock the vCPU run gate while another thread holds it.
const GATE_RETRY: Duration = Duration::from_millis(5);

/// Exit code of a process that fenced itself because a vCPU did not stop when the lease expired.
pub const EXIT_FENCED: i32 = 70;

/// The gate that pauses and resumes the vCPUs, shared by the control service, the migration and the fence thread.
pub type SharedGate<M> = Arc<Mutex<RunGate<M>>>;

/// Locks the run gate, ignoring mutex poisoning, because the gate's set of holds stays valid after a panic.
pub fn lock<M: ?Sized>(gate: &SharedGate<M>) -> MutexGuard<'_, RunGate<M>> {
    gate.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the reasons for which the vCPUs are held paused, or `None` while another thread has the run gate locked.
pub fn holds_of<M: Vcpus + ?Sized>(gate: &SharedGate<M>) -> Option<BTreeSet<Hold>> {
    match gate.try_lock() {
        Ok(gate) => Some(gate.holds().clone()),
        Err(TryLockError::Poisoned(gate)) => Some(gate.into_inner().holds().clone()),
        Err(TryLockError::WouldBlock) => None,
    }
}

struct Extension {
    deadline: BootTime,
    lease_ms: u64,
    placement: Placement,
    fencing: Fencing,
}

/// Handle to the fence thread.
#[derive(Clone)]
pub struct Fence {
    /// Length of a whole lease, or 0 while no daemon has named it.
    lease_ms: Arc<AtomicU64>,
    offered_ns: Arc<AtomicU64>,
    extensions: Sender<Extension>,
    state: watch::Receiver<LeaseState>,
    deadline_ns: Arc<AtomicU64>,
    fenced_revision: Arc<AtomicU64>,
}

impl Fence {
    /// Starts the thread that fences the workload when its lease expires. `gate` must already have [`Hold::Lease`],
    /// unless the workload needs no lease.
    pub fn spawn<M>(guard: LeaseGuard, gate: SharedGate<M>) -> io::Result<Self>
    where
        M: Vcpus + ?Sized + Send + Sync + 'static,
        M::Error: Display,
    {
        let exempt = guard.state() == LeaseState::Exempt;
        let deadline_ns = Arc::new(AtomicU64::new(if exempt { u64::MAX } else { 0 }));
        let (extensions, inbox) = mpsc::channel();
        let (publish, state) = watch::channel(guard.state());
        let fenced_revision = Arc::new(AtomicU64::new(0));
        let thread = FenceThread {
            guard,
            gate,
            publish,
            deadline_ns: deadline_ns.clone(),
            fenced_revision: fenced_revision.clone(),
        };
        thread::Builder::new().name("fence".to_owned()).spawn(move || thread.run(&inbox))?;
        Ok(Self {
            extensions,
            lease_ms: Arc::default(),
            offered_ns: Arc::default(),
            state,
            deadline_ns,
            fenced_revision,
        })
    }

    /// Returns the shared lease deadline in nanoseconds of CLOCK_BOOTTIME, which the vCPU loops check before entering
    /// the guest.
    pub fn deadline(&self) -> Arc<AtomicU64> {
        self.deadline_ns.clone()
    }

    /// Returns the current lease state.
    pub fn state(&self) -> LeaseState {
        *self.state.borrow()
    }

    /// Returns the revision of the latest order to depend on the host's lease, or 0 while fencing is off.
    pub fn fenced_revision(&self) -> u64 {
        self.fenced_revision.load(Ordering::SeqCst)
    }

    /// Returns a watch channel with the lease state.
    pub fn watch(&self) -> watch::Receiver<LeaseState> {
        self.state.clone()
    }

    /// Returns whether the lease should have been extended long ago: after three tenths of it, but at least after 3 s or
    /// half of it.
    pub fn is_overdue(&self, now: BootTime) -> bool {
        let (LeaseState::Held { deadline } | LeaseState::Fenced { deadline }) = self.state() else {
            return false;
        };
        let lease_ms = self.lease_ms.load(Ordering::Relaxed);
        let patience_ms = (lease_ms / 2).min(3_000).max(lease_ms / 10 * 3);
        deadline.0.saturating_sub(now.0) / 1_000_000 < lease_ms - patience_ms
    }

    /// Returns the latest deadline that was offered, even if the workload needs no lease.
    pub fn offered(&self) -> BootTime {
        BootTime(self.offered_ns.load(Ordering::Relaxed))
    }

    /// Forwards a lease deadline to the fence thread.
    pub fn extend(&self, deadline: BootTime, lease_ms: u64, placement: Placement, fencing: Fencing) {
        self.offered_ns.fetch_max(deadline.0, Ordering::Relaxed);
        self.lease_ms.store(lease_ms, Ordering::Relaxed);
        // Ignore the result: the receiving fence thread lives as long as the process, so the send can't fail before
        // exit.
        let _ = self.extensions.send(Extension { deadline, lease_ms, placement, fencing });
    }
}

struct FenceThread<M: ?Sized> {
    guard: LeaseGuard,
    gate: SharedGate<M>,
    publish: watch::Sender<LeaseState>,
    deadline_ns: Arc<AtomicU64>,
    fenced_revision: Arc<AtomicU64>,
}

impl<M: Vcpus + ?Sized> FenceThread<M>
where
    M::Error: Display,
{
    fn run(mut self, inbox: &Receiver<Extension>) {
        loop {
            let wait = match self.guard.next_wakeup() {
                Some(at) => until(boot_time(), at).min(TICK_MAX),
                None => TICK_MAX,
            };
            let event = match inbox.recv_timeout(wait) {
                Ok(Extension { deadline, lease_ms, placement, fencing }) => {
                    if lease_ms > 0 && deadline > boot_time() {
                        self.guard.set_length(lease_ms);
                    }
                    let Fencing { revision, is_off } = self.guard.set_fencing(fencing);
                    self.fenced_revision.store(if is_off { 0 } else { revision }, Ordering::SeqCst);
                    LeaseEvent::Extended { deadline, placement }
                }
                Err(RecvTimeoutError::Timeout) => LeaseEvent::Tick,
                // All senders have been dropped, which means that the process is exiting.
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.step(event);
        }
    }

    fn step(&mut self, event: LeaseEvent) {
        let command = self.guard.handle(boot_time(), event);
        // Publish the lease state before resuming the vCPUs, so that their run loops see the new deadline.
        self.publish_state();
        match command {
            None => {}
            Some(LeaseCommand::HoldVcpus) => self.stop_vcpus(),
            Some(LeaseCommand::ReleaseVcpus) => {
                if let Err(error) = lock(&self.gate).release(Hold::Lease) {
                    tracing::error!(%error, "can't resume the vCPUs after the lease was renewed");
                }
            }
            Some(LeaseCommand::ExitProcess) => exit_fenced("a vCPU did not stop in time"),
        }
    }

    fn publish_state(&self) {
        let state = self.guard.state();
        if let LeaseState::Held { deadline } = state {
            self.deadline_ns.store(deadline.0, Ordering::SeqCst);
        }
        self.publish.send_replace(state);
    }

    /// Pauses the vCPUs with [`Hold::Lease`], or exits the process if that does not succeed by `exit_by`.
    fn stop_vcpus(&mut self) {
        tracing::warn!("the lease has expired: stopping the vCPUs");
        while let LeaseState::Stopping { exit_by, .. } = self.guard.state() {
            if boot_time() >= exit_by {
                exit_fenced("the VM could not be stopped in time");
            }
            let held = match self.gate.try_lock() {
                Ok(mut gate) => gate.hold(Hold::Lease),
                Err(TryLockError::Poisoned(gate)) => gate.into_inner().hold(Hold::Lease),
                Err(TryLockError::WouldBlock) => {
                    thread::park_timeout(GATE_RETRY);
                    continue;
                }
            };
            match held {
                Ok(()) => {
                    self.guard.handle(boot_time(), LeaseEvent::VcpusStopped);
                    self.publish_state();
                }
                Err(error) => tracing::error!(%error, "can't stop a vCPU"),
            }
        }
    }
}

fn exit_fenced(why: &str) -> ! {
    tracing::error!(why, "lease expired: self-fencing by exiting");
    // Exit immediately: no exit handler may delay the end of a VM that another host may already have started.
    //
    // SAFETY: `_exit` only terminates the process.
    unsafe { libc::_exit(EXIT_FENCED) }
}
