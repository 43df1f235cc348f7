//! The event loop. Each turn advances all parts without blocking, and an idle agent wakes only to sample its disks.

use crate::calls::Calls;
use crate::child::{self, Place, SETUP_FAILED};
use crate::machine::Machine;
use crate::machine::clock::Clock;
use crate::machine::devices::DeviceEvent;
use crate::machine::usage::Usage;
use crate::qemu_agent::QemuAgent;
use crate::streams::log::Log;
use crate::streams::port::Port;
use crate::supervisor::Supervisor;
use crate::sys;
use crate::wait::Wait;
use anyhow::Result;
use guest_protocol::{DATA_BYTES_MAX, Frame, ProcessState, Settings};
use nix::sys::reboot::RebootMode;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use std::fs::File;
use std::time::{Duration, Instant};

/// After the process has ended, the agent waits for its last output to be fetched: this long for each further request,
/// and this long in all.
const LINGER_IDLE: Duration = Duration::from_secs(5);
const LINGER_MAX: Duration = Duration::from_secs(20);

pub struct Agent<'a> {
    machine: Machine,
    port: Port,
    supervisor: Supervisor<'a>,
    calls: Calls<'a>,
    usage: Usage<'a>,
    qemu_agent: QemuAgent,
    child_signals: SignalFd,
    last_request: Instant,
    /// The child that grows the file systems, and whether a disk has grown since it started.
    grower: Option<Pid>,
    must_grow: bool,
}

impl<'a> Agent<'a> {
    pub fn new(machine: Machine, settings: &'a Settings, port: File) -> Result<Self> {
        let signals = SigSet::from(Signal::SIGCHLD);
        signals.thread_block()?;
        let (mut supervisor, mut log) = (Supervisor::new(settings), Log::new()?);
        if let Err(error) = &machine.mounted {
            supervisor.fail(Instant::now(), SETUP_FAILED, format!("{error:#}"), &mut log);
        }
        let clock = Clock::new(machine.corrector);
        Ok(Self {
            machine,
            port: Port::new(port),
            supervisor,
            calls: Calls::new(settings, log, clock),
            usage: Usage::new(settings),
            qemu_agent: QemuAgent::default(),
            child_signals: SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            last_request: Instant::now(),
            grower: None,
            must_grow: false,
        })
    }

    /// Runs the container to its end, unmounts its disks, and returns how the VM ends.
    pub fn run(mut self) -> RebootMode {
        let mut ended = None;
        loop {
            let now = Instant::now();
            self.reap(now);
            self.handle_frames(now);
            self.handle_devices(now);
            self.advance(now);
            let mut wait = Wait::default();
            if let Some(mode) = self.supervisor.outcome() {
                let ended = *ended.get_or_insert(now);
                let deadline = (ended.max(self.last_request) + LINGER_IDLE).min(ended + LINGER_MAX);
                if now >= deadline || self.calls.is_delivered() && self.port.is_flushed() {
                    return mode;
                }
                wait.until([deadline]);
            }
            wait.until(self.usage.deadline);
            wait.readable(&self.child_signals);
            self.machine.devices.watch(&mut wait);
            self.machine.network.watch(&mut wait);
            self.supervisor.watch(&mut wait);
            self.calls.watch(&mut wait, &self.port);
            self.port.watch(&mut wait);
            wait.block();
        }
    }

    fn reap(&mut self, now: Instant) {
        // The signal only ends the wait.
        let _ = self.child_signals.read_signal();
        while let Some((pid, status)) = child::reap() {
            let code = child::exit_code(status);
            self.supervisor.reaped(now, pid, status, &mut self.calls.log);
            self.calls.reaped(now, pid, code);
            self.machine.network.reaped(pid);
            self.grower.take_if(|grower| *grower == pid);
            if let Some(reply) = self.qemu_agent.reaped(pid, code) {
                self.port.send(&Frame::Agent(reply));
            }
        }
    }

    fn handle_devices(&mut self, now: Instant) {
        while let Some(event) = self.machine.devices.poll() {
            match event {
                DeviceEvent::PowerButton => self.supervisor.stop(now),
                DeviceEvent::NicsChanged => self.machine.network.scan(),
                DeviceEvent::DiskResized => self.must_grow = true,
            }
        }
        // A freeze can make the child fail.
        self.must_grow |= self.grower.is_some() && self.machine.disks.is_frozen();
        if self.grower.is_none() && !self.machine.disks.is_frozen() && std::mem::take(&mut self.must_grow) {
            let [.., stderr] = self.calls.log.stdio();
            self.grower =
                sys::tolerate(child::spawn(Place::Agent, [None; 3], stderr, |_| self.machine.disks.grow()));
        }
    }

    fn handle_frames(&mut self, now: Instant) {
        for frame in self.port.advance() {
            match frame {
                Frame::Agent(bytes) => {
                    let replies =
                        self.qemu_agent.handle(&bytes, &mut self.machine.disks, &mut self.supervisor);
                    replies
                        .chunks(DATA_BYTES_MAX)
                        .for_each(|part| self.port.send(&Frame::Agent(part.to_vec())));
                }
                Frame::Request { id, request, data } => {
                    self.last_request = now;
                    self.calls.accept(now, id, request, data);
                }
                Frame::Response { .. } => {}
            }
        }
    }

    fn advance(&mut self, now: Instant) {
        self.machine.network.advance(now);
        if self.calls.has_sessions() {
            self.supervisor.await_copy(now);
        }
        self.supervisor.advance(now, &self.machine.network, &self.calls.hosts, &mut self.calls.log);
        let mut status = self.supervisor.status();
        status.mounted = self.machine.mounted.is_ok();
        if status.mounted {
            self.usage.advance(now);
            status.used_percent.clone_from(&self.usage.percent);
        }
        if status.problem.is_empty() {
            status.problem = self.machine.network.problem().unwrap_or_default();
        }
        let exit_code = (status.process == ProcessState::Exited).then(|| status.exit_code.unwrap_or(0));
        self.calls.log.advance(now, exit_code);
        self.calls.publish(now, status, self.supervisor.init());
        self.calls.advance(now, &mut self.port);
    }
}
