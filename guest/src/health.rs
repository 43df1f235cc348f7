//! The health checks of one run of the container's process.

use crate::child::{self, Place};
use crate::inside::command;
use crate::sys;
use crate::wait::Wait;
use anyhow::Result;
use guest_protocol::Health;
use nix::unistd::Pid;
use std::fs::File;
use std::io::Read as _;
use std::time::{Duration, Instant};
use types::container::{HealthCheck, Process};

/// Until the first result, checks run at least this often. The additional ones can only succeed.
const START_INTERVAL: Duration = Duration::from_secs(2);

/// The end of a check's output that fits in the status.
const OUTPUT_BYTES_MAX: usize = 200;

/// The size of a pipe. Reading no more in one turn keeps endless output from stalling the agent.
const READ_BYTES_MAX: u64 = 64 << 10;

pub struct Checker<'a> {
    process: &'a Process,
    check: &'a HealthCheck,
    health: Health,
    failures: u32,
    /// The failure that made the container unhealthy.
    problem: Option<String>,
    /// While the container is starting, failures before this time don't count.
    counts_from: Instant,
    running: Option<Pid>,
    /// Both output streams of the running check, and their last bytes.
    pipe: Option<File>,
    output: Vec<u8>,
    /// The timeout of the running check, or the start of the next one.
    deadline: Instant,
}

impl<'a> Checker<'a> {
    /// Returns `None` if the process has no health check.
    pub fn new(now: Instant, process: &'a Process) -> Option<Self> {
        let check = process.health.as_ref().filter(|check| !check.command.is_empty())?;
        Some(Self {
            process,
            check,
            health: Health::Starting,
            failures: 0,
            problem: None,
            counts_from: now + Duration::from_millis(check.start_period_ms.max(check.interval_ms)),
            running: None,
            pipe: None,
            output: Vec::new(),
            deadline: now + START_INTERVAL.min(Duration::from_millis(check.interval_ms)),
        })
    }

    pub fn health(&self) -> Health {
        self.health
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.clone()
    }

    pub fn watch<'w>(&'w self, wait: &mut Wait<'w>) {
        self.pipe.iter().for_each(|pipe| wait.readable(pipe));
        wait.until([self.deadline]);
    }

    pub fn advance(&mut self, now: Instant, init: Pid) {
        self.read_output();
        if now < self.deadline {
            return;
        }
        if let Some(pid) = self.running.take() {
            child::kill_group(pid);
            return self.record(now, Some(format!("took longer than {} ms", self.check.timeout_ms)));
        }
        self.deadline = now + Duration::from_millis(self.check.timeout_ms);
        match self.spawn(init) {
            Ok(pid) => self.running = Some(pid),
            Err(error) => self.record(now, Some(format!("did not start: {error:#}"))),
        }
    }

    fn spawn(&mut self, init: Pid) -> Result<Pid> {
        let (pipe, writer) = sys::output_pipe()?;
        self.pipe = Some(pipe);
        let output = Some(&writer);
        child::spawn(Place::Container(init), [None, output, output], output, |_| {
            command::run(self.process, &self.check.command)
        })
    }

    fn read_output(&mut self) {
        self.pipe.take_if(|pipe| matches!(pipe.take(READ_BYTES_MAX).read_to_end(&mut self.output), Ok(0)));
        self.output.drain(..self.output.len().saturating_sub(OUTPUT_BYTES_MAX));
    }

    /// Closes the pipe, and returns the end of the output as one line.
    fn take_output(&mut self) -> String {
        self.read_output();
        self.pipe = None;
        String::from_utf8_lossy(&std::mem::take(&mut self.output))
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    }

    pub fn reaped(&mut self, now: Instant, pid: Pid, code: u32) {
        if self.running.take_if(|running| *running == pid).is_some() {
            self.record(now, (code != 0).then(|| format!("exited with code {code}")));
        }
    }

    fn record(&mut self, now: Instant, failure: Option<String>) {
        let interval = Duration::from_millis(self.check.interval_ms);
        let output = self.take_output();
        match failure {
            None => (self.health, self.failures, self.problem) = (Health::Healthy, 0, None),
            Some(_) if self.health == Health::Starting && now < self.counts_from => {}
            Some(cause) => {
                (self.failures, self.counts_from) = (self.failures.saturating_add(1), now + interval);
                if self.failures >= self.check.retries {
                    self.health = Health::Unhealthy;
                    let colon = if output.is_empty() { "" } else { ": " };
                    self.problem.get_or_insert(format!("the health check {cause}{colon}{output}"));
                }
            }
        }
        self.deadline =
            now + if self.health == Health::Starting { interval.min(START_INTERVAL) } else { interval };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_after_the_start_period_and_once_for_each_interval() {
        let check = HealthCheck {
            command: vec!["false".to_owned()],
            start_period_ms: 100_000,
            ..HealthCheck::default()
        };
        let (start, process) = (Instant::now(), Process { health: Some(check), ..Process::default() });
        let mut checker = Checker::new(start, &process).unwrap();
        let fail_until_unhealthy = |checker: &mut Checker| loop {
            let now = checker.deadline;
            checker.record(now, Some("failed".to_owned()));
            if checker.health() == Health::Unhealthy {
                return (now - start).as_secs();
            }
        };
        assert_eq!(fail_until_unhealthy(&mut checker), 160);
        checker.record(checker.deadline, None);
        assert_eq!((checker.health(), checker.problem()), (Health::Healthy, None));
        assert_eq!(fail_until_unhealthy(&mut checker), 280);
    }
}
