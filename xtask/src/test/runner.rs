//! Runs each step of `cargo xtask test` in its own process, so that it has the build settings, its own priority and a
//! measurable CPU time.
//!
//! The steps of each lane run one after the other. A failure ends the run, unless the step is a long one.

use super::record::{self, Outcome, Records};
use super::step::{Step, Tier};
use ::tests::turn::{LOCK_VARIABLE, POOLS, POOLS_VARIABLE, TIMES_VARIABLE};
use anyhow::{Context, Result};
use nix::libc;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{getpgrp, setsid};
use skip::Skipped;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Instant;

/// Name of the hidden xtask subcommand that runs one test step.
pub const STEP_COMMAND: &str = "test-step";

/// The step that needs [`SETTINGS`]. All steps of its run use them, so that they share one build.
pub const LINTS: &str = "lints";

/// The build settings, as lines of `NAME=VALUE`.
const SETTINGS: &str = include_str!("../../../.ci/env");

/// Nice values, idle and normal, for the process session of a test step that runs in the background.
const NICE_IDLE: i8 = 19;
const NICE_NORMAL: i8 = 0;

/// The results of a test run.
#[derive(Debug)]
pub struct Run {
    /// Name and outcome of each finished step, in order of completion.
    pub outcomes: Vec<(&'static str, Outcome)>,
    pub wall_seconds: f64,
    /// The duration of each test, as lines of `SECONDS NAME`.
    pub test_times: String,
}

/// Runs the given test steps, each in a child process, and stores their outcomes in `records`.
pub fn run(steps: &[&'static Step], records: &Records) -> Result<Run> {
    // Look up this executable's path before running any step, because a build step may replace the file.
    let program = std::env::current_exe().context("find the running program")?;
    let times = tempfile::NamedTempFile::new().context("create a file for the times of tests")?;
    let command = |step: &Step| {
        let mut command = Command::new(&program);
        command.args([STEP_COMMAND, step.name]).env(TIMES_VARIABLE, times.path());
        if steps.iter().any(|step| step.name == LINTS) {
            command.envs(settings());
        }
        command
    };
    let start = Instant::now();
    let outcomes = Runner::new(&command, record::directory()).run(steps, |name, it| records.put(name, it))?;
    let test_times = fs::read_to_string(&times).context("read the times of tests")?;
    Ok(Run { outcomes, wall_seconds: start.elapsed().as_secs_f64(), test_times })
}

fn settings() -> impl Iterator<Item = (&'static str, &'static str)> {
    SETTINGS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='))
}

/// Makes a background step kill its process group when the runner closes its standard input or dies. The step has its
/// own session, so Ctrl-C does not reach it.
pub fn exit_with_parent() {
    thread::spawn(|| {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        let _ = killpg(getpgrp(), Signal::SIGKILL);
    });
}

/// A test step that is running in the background. Dropping this cancels it.
struct Background {
    step: &'static Step,
    pid: u32,
    _stdin: Option<ChildStdin>,
}

impl Background {
    /// Sets the nice value of the process's autogroup, because autogroup scheduling shares CPU time between sessions
    /// regardless of thread priority. Without autogroups the write fails, but the threads' idle policy is then enough.
    fn set_session_nice(&self, nice: i8) {
        drop(fs::write(format!("/proc/{}/autogroup", self.pid), nice.to_string()));
    }
}

type Ended = (&'static Step, io::Result<Outcome>);

struct Runner<'a> {
    command: &'a dyn Fn(&Step) -> Command,
    /// The directory for the output of background steps.
    logs: PathBuf,
    is_foreground_busy: bool,
    background: Vec<Background>,
    /// Background test steps that wait for another background step to end.
    queued: VecDeque<&'static Step>,
    /// Finished background test steps whose logs are still to be printed, once no foreground step is running.
    unprinted: Vec<&'static Step>,
    ended: (Sender<Ended>, Receiver<Ended>),
}

impl<'a> Runner<'a> {
    fn new(command: &'a dyn Fn(&Step) -> Command, logs: PathBuf) -> Self {
        let (queued, unprinted, ended) = (VecDeque::new(), Vec::new(), mpsc::channel());
        Self { command, logs, is_foreground_busy: false, background: Vec::new(), queued, unprinted, ended }
    }

    fn run(
        mut self,
        steps: &[&'static Step],
        record: impl Fn(&str, Outcome) -> Result<()>,
    ) -> Result<Vec<(&'static str, Outcome)>> {
        let mut waiting: VecDeque<_> = steps.iter().copied().collect();
        let mut outcomes = Vec::new();
        loop {
            self.start_ready(&mut waiting)?;
            if !self.is_foreground_busy && self.background.is_empty() {
                return Ok(outcomes);
            }
            let (step, outcome) = self.ended.1.recv().context("wait for a step")?;
            let outcome = outcome.with_context(|| format!("wait for the step {}", step.name))?;
            if !step.is_background() {
                self.is_foreground_busy = false;
            } else if let Some(index) = self.background.iter().position(|it| it.step.name == step.name) {
                self.background.remove(index);
                self.unprinted.push(step);
            } else {
                // This background step was cancelled, so record no outcome for it.
                continue;
            }
            record(step.name, outcome)?;
            outcomes.push((step.name, outcome));
            if !outcome.passed && step.tier != Tier::Long {
                // If a step that is not a long one fails, cancel all other steps. A running foreground step is left to
                // finish, so that it can clean up.
                waiting.clear();
                self.queued.clear();
                self.background.clear();
            }
        }
    }

    /// Starts the waiting test steps that are ready to run.
    fn start_ready(&mut self, waiting: &mut VecDeque<&'static Step>) -> Result<()> {
        if !self.is_foreground_busy {
            self.print_logs()?;
            while let Some(step) = waiting.pop_front_if(|step| step.is_background()) {
                self.queued.push_back(step);
            }
        }
        for step in std::mem::take(&mut self.queued) {
            if self.is_blocked(step) {
                self.queued.push_back(step);
            } else {
                self.start_background(step)?;
            }
        }
        let next = waiting.pop_front_if(|step| !self.is_foreground_busy && !self.is_blocked(step));
        for background in self.background.iter().filter(|it| it.step.is_idle()) {
            let is_alone = !self.is_foreground_busy && next.is_none();
            background.set_session_nice(if is_alone { NICE_NORMAL } else { NICE_IDLE });
        }
        if let Some(step) = next {
            println!("── {}", step.name);
            let mut command = (self.command)(step);
            // A long step in the background does not yield its CPU.
            if self.background.iter().any(|it| !it.step.is_idle()) {
                let pools = reduced_pools(*POOLS, std::env::var_os(POOLS_VARIABLE).is_some());
                command.env(POOLS_VARIABLE, pools.to_string());
            }
            self.spawn(step, &mut command)?;
            self.is_foreground_busy = true;
        }
        Ok(())
    }

    /// Returns whether `step` must wait for an unfinished background step.
    fn is_blocked(&self, step: &Step) -> bool {
        let mut unfinished = self.background.iter().map(|it| it.step).chain(self.queued.iter().copied());
        unfinished.any(|other| step.waits_for(other))
    }

    fn start_background(&mut self, step: &'static Step) -> Result<()> {
        let path = self.log(step);
        let log = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        if !self.is_foreground_busy {
            println!("── {}: started in the background, output in {}", step.name, path.display());
        }
        let mut command = (self.command)(step);
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        command.env(LOCK_VARIABLE, path.with_extension("lock"));
        let policy = if step.is_idle() { libc::SCHED_IDLE } else { libc::SCHED_OTHER };
        // SAFETY: between fork and exec, `enter_session` only makes two system calls and does not allocate.
        unsafe { command.pre_exec(move || enter_session(policy)) };
        let (pid, stdin) = self.spawn(step, &mut command)?;
        self.background.push(Background { step, pid, _stdin: stdin });
        Ok(())
    }

    /// Starts a test step's process, and a thread that reports when the process exits.
    fn spawn(&self, step: &'static Step, command: &mut Command) -> Result<(u32, Option<ChildStdin>)> {
        let start = Instant::now();
        let skips = record::skips_file(&self.logs, step.name);
        File::create(&skips).with_context(|| format!("create {}", skips.display()))?;
        command.env(skip::RECORDS_VARIABLE, &skips);
        let mut child = command.spawn().with_context(|| format!("start the step {}", step.name))?;
        let (pid, ended) = (child.id(), self.ended.0.clone());
        thread::spawn(move || ended.send((step, wait(pid, start, &skips))).is_ok());
        Ok((pid, child.stdin.take()))
    }

    fn print_logs(&mut self) -> Result<()> {
        for step in std::mem::take(&mut self.unprinted) {
            println!("── {} (ran in the background)", step.name);
            io::stdout().write_all(&fs::read(self.log(step))?)?;
        }
        Ok(())
    }

    fn log(&self, step: &Step) -> PathBuf {
        self.logs.join(format!("{}.log", step.name))
    }
}

/// Returns the number of concurrent pools while one CPU is taken. A number that the user has chosen is kept.
fn reduced_pools(pools: usize, is_chosen: bool) -> usize {
    if is_chosen { pools } else { (pools - 1).max(2) }
}

/// Gives the calling process its own session and a scheduling policy, which its children inherit.
fn enter_session(policy: libc::c_int) -> io::Result<()> {
    setsid()?;
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: `parameters` is a valid `sched_param` that outlives the call.
    nix::Error::result(unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) })?;
    Ok(())
}

/// Waits for a child process. Unlike `Child::wait`, this also gets its CPU time.
fn wait(pid: u32, start: Instant, skips: &Path) -> io::Result<Outcome> {
    let mut status = 0;
    // SAFETY: `rusage` consists of integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid for writes during the call.
    nix::Error::result(unsafe { libc::wait4(pid.cast_signed(), &raw mut status, 0, &raw mut usage) })?;
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    Ok(Outcome {
        passed: status == 0,
        skipped: Skipped::read(skips)?.len(),
        wall_seconds: start.elapsed().as_secs_f64(),
        cpu_seconds: seconds(usage.ru_utime) + seconds(usage.ru_stime),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::step::Lane;

    /// Creates a test step whose description holds the shell script to run.
    const fn script(name: &'static str, script: &'static str) -> Step {
        Step::new(name, script, || Ok(()))
    }

    /// Runs `steps` and returns the sorted names of those that finished; `!` marks a failed step.
    fn results(steps: &'static [Step]) -> String {
        let dir = tempfile::tempdir().unwrap();
        let command = |step: &Step| {
            let mut command = Command::new("timeout");
            command.args(["60", "sh", "-c", step.about]).current_dir(&dir).env_remove(POOLS_VARIABLE);
            command
        };
        let runner = Runner::new(&command, dir.path().to_owned());
        let outcomes = runner.run(&steps.iter().collect::<Vec<_>>(), |_, _| Ok(())).unwrap();
        let mut shown: Vec<_> =
            outcomes.iter().map(|(name, it)| format!("{name}{}", if it.passed { "" } else { "!" })).collect();
        shown.sort();
        shown.join(" ")
    }

    #[test]
    fn background_steps_run_beside_later_steps_except_those_that_must_wait() {
        static STEPS: [Step; 5] = [
            script("a", "until [ -e c ]; do sleep 0.01; done; touch a").background(),
            script("b", "[ -e a ] && until [ -e d ]; do sleep 0.01; done && touch b").background(),
            script("c", "touch c"),
            script("d", "[ -e a ] && touch d").needs(&["a"]),
            script("e", "[ -e b ]").exclusive(),
        ];
        assert_eq!(results(&STEPS), "a b c d e");
    }

    #[test]
    fn background_lanes_run_concurrently_and_respect_dependencies() {
        static STEPS: [Step; 6] = [
            script("a", "until [ -e c ]; do sleep 0.01; done; sleep 0.1; touch a").background(),
            script("b", "[ -e a ] && sleep 0.1 && touch b").background(),
            script("c", "touch c").lane(Lane::Campaigns),
            script("d", "[ -e b ] && touch d").lane(Lane::Campaigns).needs(&["b"]),
            script("e", "[ -e d ] && sleep 0.1 && touch e").lane(Lane::Campaigns),
            script("f", "[ -e e ]").exclusive(),
        ];
        assert_eq!(results(&STEPS), "a b c d e f");
    }

    #[test]
    fn a_failure_ends_the_run_and_cancels_the_background() {
        static FOREGROUND: [Step; 3] =
            [script("a", "cat").background(), script("b", "exit 1"), script("c", "true")];
        assert_eq!(results(&FOREGROUND), "b!");
        static BACKGROUND: [Step; 3] = [
            script("a", "kill -9 $$").background(),
            script("b", "true").background(),
            script("c", "true").needs(&["a"]),
        ];
        assert_eq!(results(&BACKGROUND), "a!");
    }

    #[test]
    fn the_run_continues_after_a_long_step_has_failed() {
        static STEPS: [Step; 2] = [script("a", "exit 1").long(), script("b", "true").long()];
        assert_eq!(results(&STEPS), "a! b");
    }

    #[test]
    fn a_long_step_runs_in_the_background_without_idle_priority() {
        static STEPS: [Step; 3] = [
            script("a", "chrt -p $$ | grep IDLE").background(),
            script("b", "until [ -e c ]; do sleep 0.01; done; chrt -p $$ | grep OTHER").background().long(),
            script("c", "touch c").long(),
        ];
        assert_eq!(results(&STEPS), "a b c");
    }

    #[test]
    fn the_number_of_pools_is_limited_only_beside_a_long_step() {
        static STEPS: [Step; 3] = [
            script("a", "until [ -e b ]; do sleep 0.01; done").background().long(),
            script("b", "touch b; [ $POOL_TESTS_POOLS -ge 2 ]").long(),
            script("c", "! printenv POOL_TESTS_POOLS").long().exclusive(),
        ];
        assert_eq!(results(&STEPS), "a b c");
    }

    #[test]
    fn only_the_default_number_of_pools_is_reduced() {
        assert_eq!([2, 3, 8].map(|pools| reduced_pools(pools, false)), [2, 2, 7]);
        assert_eq!(reduced_pools(3, true), 3);
    }

    #[test]
    fn the_settings_deny_the_warnings_of_clippy() {
        let settings: Vec<_> = settings().collect();
        assert!(settings.contains(&("RUSTC_WORKSPACE_WRAPPER", "clippy-driver")));
        assert!(settings.contains(&("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings")));
    }
}
