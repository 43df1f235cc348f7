//! The lifecycle of the container's first process.
//!
//! ```text
//!  Booting ──folders, addresses──▶ Alive: being set up, then running ──▶ Ended
//!                                    ▲              │ restart policy
//!                                    └── Backoff ◀──┘
//! ```
//! Each run has its own PID and mount namespaces, so the end of the first process ends all others.

use crate::child::{self, Place, SETUP_FAILED};
use crate::folder::Gate;
use crate::health::Checker;
use crate::inside::names::{self, Names};
use crate::inside::{command, start};
use crate::machine::{self, network::Network};
use crate::streams::log::Log;
use crate::sys;
use crate::wait::Wait;
use anyhow::Result;
use guest_protocol::{ProcessState, Settings, Status};
use nix::sys::reboot::RebootMode;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::{Duration, Instant};
use types::container::{ContainerKind, RestartPolicy};

/// As in Docker, the pause before a restart doubles, and a run of ten seconds resets it.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const STABLE_RUN: Duration = Duration::from_secs(10);

const STOP_TIMEOUT_MS: u64 = 10_000;

/// The pause before the agent's login prompt appears, or appears again.
const GETTY_DELAY: Duration = Duration::from_secs(1);

/// The pause after a failure to write the name files, as on a full disk.
const REWRITE_DELAY: Duration = Duration::from_secs(10);

pub struct Supervisor<'a> {
    settings: &'a Settings,
    phase: Phase<'a>,
    backoff: Duration,
    /// The restarts and the result of the last run.
    history: Status,
    gate: Gate,
}

enum Phase<'a> {
    Booting,
    Alive(Box<Run<'a>>),
    Backoff(Instant),
    Ended(RebootMode),
}

struct Run<'a> {
    pid: Pid,
    started: Instant,
    is_systemd: bool,
    /// The report pipe, until the process executes the command or fails.
    setup: Option<File>,
    report: String,
    /// The names that the container's files reflect.
    names: Names,
    /// The child that writes newer names. There is only one, so that the newest are written last.
    writer: Option<(Pid, Names)>,
    rewrite_at: Option<Instant>,
    checker: Option<Checker<'a>>,
    getty: Option<Pid>,
    getty_at: Option<Instant>,
    /// The kernel's count of kills for lack of memory, at the start.
    oom_kills: u64,
    is_stopping: bool,
    /// The `poweroff` command, unless it has failed. A second one would make SysV init skip the rest of its shutdown.
    power_off: Option<Pid>,
    kill_at: Option<Instant>,
}

impl<'a> Supervisor<'a> {
    pub fn new(settings: &'a Settings) -> Self {
        Self {
            settings,
            phase: Phase::Booting,
            backoff: BACKOFF_MIN,
            history: Status::default(),
            gate: Gate::default(),
        }
    }

    /// Returns the container's first process while it runs its command.
    pub fn init(&self) -> Option<Pid> {
        match &self.phase {
            Phase::Alive(run) if run.is_running() => Some(run.pid),
            _ => None,
        }
    }

    /// Returns how the VM ends, once the process has ended for good.
    pub fn outcome(&self) -> Option<RebootMode> {
        if let Phase::Ended(mode) = self.phase { Some(mode) } else { None }
    }

    pub fn status(&self) -> Status {
        let mut status = self.history.clone();
        status.process = match &self.phase {
            Phase::Alive(run) if run.is_running() => {
                status.health = run.checker.as_ref().map(Checker::health);
                let warning = || run.report.trim().trim_start_matches(start::WARNING).to_owned();
                status.problem = run.checker.as_ref().and_then(Checker::problem).unwrap_or_else(warning);
                ProcessState::Running
            }
            Phase::Booting | Phase::Alive(_) if status.restarts == 0 => ProcessState::Starting,
            Phase::Ended(RebootMode::RB_POWER_OFF) => ProcessState::Exited,
            _ => ProcessState::Restarting,
        };
        if let (Phase::Booting, Some(problem)) = (&self.phase, self.gate.problem()) {
            status.problem = problem;
        }
        status
    }

    /// Gives a client that is copying a folder more time before the process starts.
    pub fn await_copy(&mut self, now: Instant) {
        self.gate.extend(now);
    }

    pub fn watch<'w>(&'w self, wait: &mut Wait<'w>) {
        match &self.phase {
            Phase::Alive(run) => {
                run.setup.iter().for_each(|pipe| wait.readable(pipe));
                wait.until(run.kill_at);
                if run.is_running() && !run.is_stopping {
                    run.checker.iter().for_each(|checker| checker.watch(wait));
                    wait.until(run.getty_at.into_iter().chain(run.rewrite_at));
                }
            }
            Phase::Backoff(deadline) => wait.until([*deadline]),
            Phase::Booting => wait.until(self.gate.deadline()),
            Phase::Ended(_) => {}
        }
    }

    pub fn advance(&mut self, now: Instant, network: &Network, hosts: &Rc<String>, log: &mut Log) {
        let names = Names { leases: network.leases(), hosts: hosts.clone() };
        match &mut self.phase {
            Phase::Booting if self.gate.advance(now, self.settings) && !network.is_pending() => {
                machine::drop_caches()
            }
            Phase::Backoff(deadline) if now >= *deadline => self.history.restarts += 1,
            Phase::Alive(run) => return run.advance(now, self.settings, names),
            _ => return,
        }
        match Run::start(now, self.settings, names, log) {
            Ok(run) => self.phase = Phase::Alive(Box::new(run)),
            Err(error) => self.fail(now, SETUP_FAILED, format!("{error:#}"), log),
        }
    }

    /// Records that the command could not start. As in Docker, a command that has never started is not retried.
    pub fn fail(&mut self, now: Instant, code: u32, problem: String, log: &mut Log) {
        log.note(&problem);
        (self.history.exit_code, self.history.problem) = (Some(code), problem);
        self.phase = if self.history.restarts == 0 {
            Phase::Ended(RebootMode::RB_POWER_OFF)
        } else {
            self.back_off(now)
        };
    }

    fn back_off(&mut self, now: Instant) -> Phase<'a> {
        let pause = self.backoff;
        self.backoff = BACKOFF_MAX.min(pause * 2);
        Phase::Backoff(now + pause)
    }

    pub fn reaped(&mut self, now: Instant, pid: Pid, status: ExitStatus, log: &mut Log) {
        let Phase::Alive(run) = &mut self.phase else { return };
        let code = child::exit_code(status);
        if pid != run.pid {
            run.checker.iter_mut().for_each(|checker| checker.reaped(now, pid, code));
            run.power_off.take_if(|command| *command == pid && code != 0);
            match run.writer.take_if(|(writer, _)| *writer == pid) {
                Some((_, names)) if code == 0 => run.names = names,
                Some(_) => run.rewrite_at = Some(now + REWRITE_DELAY),
                None => {}
            }
            if run.getty.take_if(|getty| *getty == pid).is_some() {
                run.getty_at = Some(now + GETTY_DELAY);
            }
            return;
        }
        run.read_report();
        if let Some(problem) = run.failure().filter(|_| !run.is_stopping).map(str::to_owned) {
            return self.fail(now, code, problem, log);
        }
        if now >= run.started + STABLE_RUN {
            self.backoff = BACKOFF_MIN;
        }
        // The kernel reports `reboot` and `poweroff` in a PID namespace as these signals (reboot(2)).
        let requested = match status.signal() {
            Some(libc::SIGHUP) => Some(RebootMode::RB_AUTOBOOT),
            Some(libc::SIGINT) => Some(RebootMode::RB_POWER_OFF),
            _ => None,
        };
        let code = if requested.is_some() { 0 } else { code };
        self.history.exit_code = Some(code);
        self.history.out_of_memory = code != 0 && !run.is_stopping && oom_kills() > run.oom_kills;
        self.history.problem.clear();
        self.phase = match (requested, self.settings.restart, code) {
            _ if run.is_stopping => Phase::Ended(RebootMode::RB_POWER_OFF),
            (Some(mode), ..) => Phase::Ended(mode),
            (None, RestartPolicy::Always, _) | (None, RestartPolicy::OnFailure, 1..) => self.back_off(now),
            (None, ..) => Phase::Ended(RebootMode::RB_POWER_OFF),
        };
    }

    /// Stops the container. The host repeats its request until the VM is off.
    pub fn stop(&mut self, now: Instant) {
        match &mut self.phase {
            Phase::Alive(run) => run.stop(now, self.settings),
            _ => self.phase = Phase::Ended(RebootMode::RB_POWER_OFF),
        }
    }
}

impl<'a> Run<'a> {
    fn start(now: Instant, settings: &'a Settings, names: Names, log: &Log) -> Result<Self> {
        let (setup, report) = sys::output_pipe()?;
        let is_systemd = start::runs_systemd(settings);
        let has_getty = || sys::root_text("/etc/inittab").is_some_and(|text| command::serves_console(&text));
        let needs_getty = settings.kind == ContainerKind::System && !is_systemd && !has_getty();
        Ok(Self {
            oom_kills: oom_kills(),
            pid: child::spawn(Place::NewContainer, log.stdio(), Some(&report), |report| {
                start::run(settings, &names, report)
            })?,
            started: now,
            is_systemd,
            setup: Some(setup),
            report: String::new(),
            names,
            writer: None,
            rewrite_at: None,
            checker: Checker::new(now, &settings.process),
            getty: None,
            getty_at: needs_getty.then(|| now + GETTY_DELAY),
            is_stopping: false,
            power_off: None,
            kill_at: None,
        })
    }

    fn read_report(&mut self) {
        self.setup.take_if(|pipe| child::read_report(pipe, &mut self.report));
    }

    fn failure(&self) -> Option<&str> {
        self.report.lines().find(|line| !line.starts_with(start::WARNING))
    }

    fn is_running(&self) -> bool {
        self.setup.is_none() && self.failure().is_none()
    }

    fn advance(&mut self, now: Instant, settings: &Settings, names: Names) {
        self.read_report();
        if self.kill_at.take_if(|deadline| now >= *deadline).is_some() {
            child::signal(self.pid, libc::SIGKILL);
        }
        if !self.is_running() || self.is_stopping {
            return;
        }
        self.checker.iter_mut().for_each(|checker| checker.advance(now, self.pid));
        if self.getty_at.take_if(|deadline| now >= *deadline).is_some() {
            self.getty = self.spawn(command::getty);
        }
        self.rewrite_at.take_if(|deadline| now >= *deadline);
        if names != self.names && self.writer.is_none() && self.rewrite_at.is_none() {
            // A change of other VMs must not undo an application's own `resolv.conf`.
            let write = if names.leases == self.names.leases { names::write_hosts } else { names::write };
            self.writer = self.spawn(|| write(settings, &names)).map(|pid| (pid, names));
        }
    }

    fn spawn(&self, body: impl FnOnce() -> Result<()>) -> Option<Pid> {
        sys::tolerate(child::spawn(Place::Container(self.pid), [None; 3], None, |_| body()))
    }

    fn stop(&mut self, now: Instant, settings: &Settings) {
        self.read_report();
        let is_init = settings.kind == ContainerKind::System || self.is_systemd;
        let is_first = !std::mem::replace(&mut self.is_stopping, true);
        if is_first {
            let timeout_ms = settings.stop_timeout_ms.or((!is_init).then_some(STOP_TIMEOUT_MS));
            self.kill_at = timeout_ms.map(|ms| now + Duration::from_millis(ms));
        }
        // An init misses requests early in its boot, whereas many applications take a second signal as an order to abort.
        match settings.process.stop_signal.as_deref().and_then(parse_signal) {
            _ if !self.is_running() => child::signal(self.pid, libc::SIGKILL),
            _ if !is_first && !is_init => {}
            Some(number) => child::signal(self.pid, number),
            None if self.is_systemd => child::signal(self.pid, libc::SIGRTMIN() + 4),
            None if is_init => self.power_off = self.power_off.or_else(|| self.spawn(command::power_off)),
            None => child::signal(self.pid, libc::SIGTERM),
        }
    }
}

fn oom_kills() -> u64 {
    sys::text("/proc/vmstat")
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
        .unwrap_or(0)
}

fn parse_signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    let offset = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<i8>().ok().map(i32::from) };
    let number = match name.split_at_checked(5) {
        Some(("RTMIN", rest)) => libc::SIGRTMIN() + offset(rest)?,
        Some(("RTMAX", rest)) => libc::SIGRTMAX() + offset(rest)?,
        _ => name.parse().ok().or_else(|| Some(format!("SIG{name}").parse::<Signal>().ok()? as i32))?,
    };
    (1..=libc::SIGRTMAX()).contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_named_as_in_a_dockerfile() {
        let parsed = ["SIGQUIT", "int", "28", "SIGRTMIN+3", "RTMAX-1", "RTMIN"].map(parse_signal);
        assert_eq!(parsed, [3, 2, 28, 37, 63, 34].map(Some));
        assert_eq!(["", "0", "-9", "65", "RTMAX+1", "SIGNAL"].map(parse_signal), [None; 6]);
    }
}
