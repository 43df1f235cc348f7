//! The run gate: the only place that starts and stops the vCPUs.
//!
//! Several components may need the vCPUs paused, independently of each other. The gate keeps the set of their reasons
//! (holds), and the vCPUs run exactly while this set is empty and a VM is installed. A renewed lease therefore can't
//! resume a VM that a migration has paused, and vice versa.

use guest_net::LinkState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A reason for keeping the vCPUs paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// The VM has not booted yet.
    Boot,
    /// The operator paused the VM.
    Operator,
    /// The VM has no valid lease.
    Lease,
    /// The VM is paused for an outgoing migration, from stop-and-copy onwards.
    Outgoing,
    /// The VM is arriving by migration, and its volumes are not active yet.
    Incoming,
    /// Incoming post-copy migration: pages are missing and the link to the source is down.
    Starved,
    /// The VM has been restored from saved memory, but the pool has not yet marked that saved memory as used.
    Stored,
    /// The guest is paused because the storage has no space for its writes.
    Space,
    /// Another process, with a newer epoch, has taken over the VM's disks.
    Superseded,
    /// The VM is being shut down.
    Shutdown,
}

impl Hold {
    /// Returns whether a pause for this reason is complete only once every vCPU has stopped.
    fn is_strict(self) -> bool {
        // Don't wait in the `Starved` case: a vCPU blocked on a missing page can't be stopped until the page arrives,
        // and executes nothing meanwhile.
        self != Self::Starved
    }

    /// Returns whether a pause for this reason also takes the NICs' links down, because another instance of the VM may
    /// be using the same addresses.
    fn takes_link_down(self) -> bool {
        match self {
            Self::Boot | Self::Lease | Self::Incoming | Self::Stored | Self::Superseded | Self::Shutdown => {
                true
            }
            Self::Operator | Self::Outgoing | Self::Starved | Self::Space => false,
        }
    }
}

/// vCPUs that can be paused and resumed: a VM's engine, a volume's I/O gate, or a recorder in tests.
pub trait Vcpus {
    /// Error from pausing or resuming the vCPUs.
    type Error;
    /// Pauses the vCPUs and returns once none executes guest code.
    fn pause(&self) -> Result<(), Self::Error>;
    /// Asks all vCPUs to stop, without waiting for them.
    fn ask_to_pause(&self);
    /// Resumes all vCPUs.
    fn resume(&self) -> Result<(), Self::Error>;
    /// Sets the link state of all of the VM's NICs.
    fn set_link(&self, state: LinkState);
}

/// State into which the run gate has put the vCPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VcpuState {
    Running,
    /// The vCPUs were asked to stop, but some may still be running.
    Stopping,
    Stopped,
}

/// Run gate of one VM: runs the vCPUs exactly while there is no hold.
#[derive(Debug)]
pub struct RunGate<M: ?Sized> {
    machine: Option<Arc<M>>,
    holds: BTreeSet<Hold>,
    vcpus: VcpuState,
    link: LinkState,
}

impl<M: Vcpus + ?Sized> RunGate<M> {
    /// Creates a run gate without a VM, held closed by `holds`.
    pub fn new(holds: impl IntoIterator<Item = Hold>) -> Self {
        Self {
            machine: None,
            holds: holds.into_iter().collect(),
            vcpus: VcpuState::Stopped,
            link: LinkState::Down,
        }
    }

    /// Puts a paused VM under this gate's control. The VM starts running at once, unless a `Hold` keeps it paused.
    pub fn install(&mut self, machine: Arc<M>) -> Result<(), M::Error> {
        self.machine = Some(machine);
        self.vcpus = VcpuState::Stopped;
        self.link = LinkState::Down;
        self.settle()
    }

    /// Pauses the VM for `reason`. On `Ok`, all vCPUs have stopped, except with [`Hold::Starved`], which doesn't wait
    /// for them to stop.
    pub fn hold(&mut self, reason: Hold) -> Result<(), M::Error> {
        self.holds.insert(reason);
        self.settle()
    }

    /// Removes one reason for keeping the vCPUs paused, and resumes them if no other reason remains.
    pub fn release(&mut self, reason: Hold) -> Result<(), M::Error> {
        self.holds.remove(&reason);
        self.settle()
    }

    /// Returns the current reasons for keeping the vCPUs paused.
    pub fn holds(&self) -> &BTreeSet<Hold> {
        &self.holds
    }

    /// Returns whether the vCPUs are running.
    #[cfg(test)]
    pub fn is_running(&self) -> bool {
        self.vcpus == VcpuState::Running
    }

    fn settle(&mut self) -> Result<(), M::Error> {
        let Some(machine) = &self.machine else { return Ok(()) };
        let link = if self.holds.iter().any(|hold| hold.takes_link_down()) {
            LinkState::Down
        } else {
            LinkState::Up
        };
        let machine = machine.clone();
        // Set the NICs' link state before touching the vCPUs. Links must be up before the vCPUs resume, so that no
        // frame is lost. They go down before the vCPUs pause, because a vCPU may fail to stop.
        if self.link != link {
            machine.set_link(link);
            self.link = link;
        }
        // Update `vcpus` only after a successful pause or resume, so that a failed pause is retried when the next hold
        // is added.
        if self.holds.is_empty() {
            if self.vcpus != VcpuState::Running {
                machine.resume()?;
                self.vcpus = VcpuState::Running;
            }
        } else if self.holds.iter().any(|hold| hold.is_strict()) {
            if self.vcpus != VcpuState::Stopped {
                machine.pause()?;
                self.vcpus = VcpuState::Stopped;
            }
        } else if self.vcpus == VcpuState::Running {
            machine.ask_to_pause();
            self.vcpus = VcpuState::Stopping;
        }
        Ok(())
    }

    /// Returns the link state of the VM's NICs.
    pub fn link(&self) -> LinkState {
        self.link
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[derive(Default)]
    struct Recorder {
        calls: Mutex<Vec<&'static str>>,
        links: Mutex<Vec<LinkState>>,
        stuck: AtomicBool,
    }

    impl Vcpus for Recorder {
        type Error = &'static str;

        fn pause(&self) -> Result<(), Self::Error> {
            if self.stuck.load(Ordering::SeqCst) {
                return Err("stuck");
            }
            self.calls.lock().unwrap().push("pause");
            Ok(())
        }

        fn ask_to_pause(&self) {
            self.calls.lock().unwrap().push("ask");
        }

        fn resume(&self) -> Result<(), Self::Error> {
            self.calls.lock().unwrap().push("resume");
            Ok(())
        }

        fn set_link(&self, state: LinkState) {
            self.links.lock().unwrap().push(state);
        }
    }

    #[test]
    fn vcpus_run_only_when_no_reason_is_left() {
        let machine = Arc::new(Recorder::default());
        let mut gate = RunGate::new([Hold::Boot, Hold::Lease]);
        gate.install(machine.clone()).unwrap();
        gate.release(Hold::Boot).unwrap();
        assert!(!gate.is_running());
        gate.release(Hold::Lease).unwrap();
        gate.hold(Hold::Outgoing).unwrap();
        gate.hold(Hold::Lease).unwrap();
        gate.release(Hold::Lease).unwrap();
        assert!(!gate.is_running(), "the lease must not undo the migration's pause");
        gate.release(Hold::Outgoing).unwrap();
        assert_eq!(*machine.calls.lock().unwrap(), ["resume", "pause", "resume"]);
    }

    #[test]
    fn the_cable_is_out_while_another_copy_may_have_the_place() {
        let machine = Arc::new(Recorder::default());
        let mut gate = RunGate::new([Hold::Boot, Hold::Lease]);
        gate.install(machine.clone()).unwrap();
        gate.release(Hold::Boot).unwrap();
        assert_eq!(gate.link(), LinkState::Down);
        gate.release(Hold::Lease).unwrap();
        for (hold, link) in [
            (Hold::Operator, LinkState::Up),
            (Hold::Outgoing, LinkState::Up),
            (Hold::Starved, LinkState::Up),
            (Hold::Lease, LinkState::Down),
            (Hold::Incoming, LinkState::Down),
            (Hold::Shutdown, LinkState::Down),
        ] {
            gate.hold(hold).unwrap();
            assert_eq!(gate.link(), link, "{hold:?}");
            gate.release(hold).unwrap();
            assert_eq!(gate.link(), LinkState::Up, "after {hold:?}");
        }
        let changes = machine.links.lock().unwrap().len();
        assert_eq!(changes, 7, "told once of each change");
        // The guest's network link goes down on loss of the lease even if a vCPU fails to stop.
        machine.stuck.store(true, Ordering::SeqCst);
        assert!(gate.hold(Hold::Lease).is_err());
        assert_eq!(gate.link(), LinkState::Down);
    }

    #[test]
    fn who_waits_for_a_page_is_asked_to_stop_and_not_waited_for() {
        let machine = Arc::new(Recorder::default());
        let mut gate = RunGate::new([]);
        gate.install(machine.clone()).unwrap();
        machine.stuck.store(true, Ordering::SeqCst);
        gate.hold(Hold::Starved).unwrap();
        assert!(!gate.is_running());
        assert!(gate.hold(Hold::Lease).is_err(), "the lease wants to know");
        machine.stuck.store(false, Ordering::SeqCst);
        gate.hold(Hold::Lease).unwrap();
        gate.release(Hold::Lease).unwrap();
        gate.release(Hold::Starved).unwrap();
        gate.hold(Hold::Starved).unwrap();
        gate.release(Hold::Starved).unwrap();
        assert_eq!(*machine.calls.lock().unwrap(), ["resume", "ask", "pause", "resume", "ask", "resume"]);
    }

    #[test]
    fn a_failed_pause_is_tried_again() {
        let machine = Arc::new(Recorder::default());
        let mut gate = RunGate::new([]);
        gate.install(machine.clone()).unwrap();
        machine.stuck.store(true, Ordering::SeqCst);
        assert!(gate.hold(Hold::Lease).is_err());
        assert!(gate.is_running());
        machine.stuck.store(false, Ordering::SeqCst);
        gate.hold(Hold::Lease).unwrap();
        assert!(!gate.is_running());
    }
}
