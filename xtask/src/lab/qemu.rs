//! Runs the lab machine in qemu and reads its reports.
//!
//! ```text
//!  init ──"booted"──▶ scenario 1 ──report──▶ scenario 2 ──report──▶ … ──"done"──▶ switched off
//! ```
//! Invariants: the lab machine never outlives the process that started it, and the time between two reports is limited
//! to the scenario's timeout plus a margin.

use super::clock;
use super::scenarios::{Need, Scenario};
use crate::build;
use ::tests::Running;
use anyhow::{Context, Result};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use serde_json::Value;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// CPU model of the lab machine: all emulated features except XSAVE and those that depend on it. A guest kernel uses
/// every advertised feature, and AVX without XSAVE is an invalid opcode.
const CPU: &str = "max,xsave=off,avx=off,avx2=off,fma=off,f16c=off,vaes=off,vpclmulqdq=off";

/// Number of CPUs of the lab machine. With a second CPU thread, a guest or the lab machine crashes in one of fifteen
/// boots, because qemu's SVM emulation changes the pending-interrupt word without the lock that other threads take. A
/// second CPU would gain little.
const PROCESSORS: &str = "1";

/// Character (XON) sent periodically to the lab machine's console, which consumes it without an echo. qemu's SVM
/// emulation occasionally loses an interrupt; after a lost timer interrupt, the machine stalls until another one
/// arrives.
const KICK: &[u8] = b"\x11";

/// Kernel command line of the lab machine.
const CMDLINE: &str = "console=ttyS0 quiet panic=-1 mitigations=off";

/// Memory size of the lab machine.
const MEMORY_MIB: u32 = 4096;

/// Interval for polling the lab machine's reports and sending it `KICK`.
const POLL: Duration = Duration::from_millis(100);

/// Time allowed for the lab machine to boot, report or shut down on a busy host.
const OVERHEAD: Duration = Duration::from_secs(90);

/// Destination of the lab machine's console output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Console {
    /// The console output is only written to a log file.
    Logged,
    /// The console output is written to the log file and printed.
    Shown,
}

/// The timeout policy of a lab run.
#[derive(Debug, Clone, Copy)]
pub enum TimeLimit {
    /// The lab run has no overall deadline; it is aborted only when a scenario exceeds its own timeout.
    PerScenario,
    /// The lab run is aborted at the given instant, or earlier if a scenario exceeds its own timeout.
    At(Instant),
}

impl TimeLimit {
    /// Returns the instant `most` from now, or the lab run's overall deadline if that is earlier.
    fn after(self, most: Duration) -> Instant {
        let own = Instant::now() + most;
        match self {
            Self::PerScenario => own,
            Self::At(end) => own.min(end),
        }
    }
}

/// Configuration of the QEMU machine in which the lab scenarios run.
pub struct LabMachine<'a> {
    pub kernel: &'a Path,
    pub initrd: &'a Path,
    /// Disks that appear in the lab machine as /dev/lab/NAME. They include `scratch`, an empty file system for large
    /// files. Writes are discarded after the run.
    pub disks: &'a [(&'static str, PathBuf)],
    /// Directory for the lab machine's console log and reports.
    pub dir: &'a Path,
    pub console: Console,
    pub bound: TimeLimit,
}

/// The way in which a run of the lab machine ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The lab machine ran all scenarios and powered off.
    Done,
    /// The lab machine exited before it had run all scenarios.
    Died { how: String },
    /// The lab machine sent no report within the timeout.
    Hung { scenario: Option<&'static str> },
}

impl LabMachine<'_> {
    /// Runs `scenarios` in the lab machine until it exits or times out, and passes each report to `report` as it
    /// arrives.
    pub fn run(&self, scenarios: &[&'static Scenario], mut report: impl FnMut(&Value)) -> Result<Ending> {
        let (console, reports) = (self.dir.join("console.log"), self.dir.join("reports.jsonl"));
        File::create(&reports).with_context(|| format!("create {}", reports.display()))?;
        let log = File::create(&console).with_context(|| format!("create {}", console.display()))?;
        let mut command = self.command(scenarios, &reports, log)?;
        // Skip what the log holds so far: qemu's command line, which is kept only for debugging.
        let mut shown = fs::metadata(&console)?.len().try_into()?;
        let child = command.spawn().context("start qemu-system-x86_64")?;
        let mut running = Running(child);
        let mut keyboard = running.stdin.take().context("qemu has no stdin")?;
        fcntl(&keyboard, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).context("make qemu's stdin non-blocking")?;
        let slowdown = if has_slow_clock(scenarios) { clock::SLOWDOWN } else { 1 };
        let mut seen = 0;
        let mut left = scenarios.iter();
        let mut now = None;
        let mut deadline = self.bound.after(OVERHEAD * slowdown);
        loop {
            let ended = running.try_wait().context("wait for qemu")?;
            if self.console == Console::Shown {
                shown = show(&console, shown)?;
            }
            let lines = complete_lines(&reports)?;
            for line in &lines[seen..] {
                let value = serde_json::from_str(line.trim()).with_context(|| {
                    format!("the lab's report {line:?} is not valid JSON; see {}", console.display())
                })?;
                report(&value);
                now = left.next();
                let bound = now.map_or(0, |scenario| scenario.seconds * slowdown);
                deadline = self.bound.after(Duration::from_secs(bound.into()) + OVERHEAD);
            }
            seen = lines.len();
            if let Some(status) = ended {
                let done = lines.last().is_some_and(|line| line.contains("\"done\""));
                return Ok(if done { Ending::Done } else { Ending::Died { how: status.to_string() } });
            }
            if Instant::now() >= deadline {
                return Ok(Ending::Hung { scenario: now.map(|scenario| scenario.name) });
            }
            // Send `KICK` to QEMU's input to wake the lab VM if it has stalled. A failed write is harmless, because the
            // next poll sends it again.
            drop(keyboard.write(KICK));
            std::thread::park_timeout(POLL);
        }
    }

    fn command(&self, scenarios: &[&'static Scenario], reports: &Path, console: File) -> Result<Command> {
        let entries: Vec<_> = scenarios.iter().map(|s| format!("{}:{}", s.name, s.seconds)).collect();
        let mut cmdline = format!("{CMDLINE} lab.scenarios={}", entries.join(","));
        let mut command = Command::new("qemu-system-x86_64");
        if has_slow_clock(scenarios) {
            clock::slow_down(&mut command, self.dir)?;
            // With random addresses, qemu 7.2 translates `poolctl` again for each of its processes.
            cmdline += " norandmaps";
        }
        command.args(["-accel", "tcg", "-cpu", CPU, "-smp", PROCESSORS, "-m"]).arg(MEMORY_MIB.to_string());
        command.args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]);
        // Log the CPU state when a triple fault causes a reset.
        command.args(["-d", "cpu_reset,guest_errors", "-D"]).arg(self.dir.join("qemu.log"));
        command.arg("-kernel").arg(self.kernel).arg("-initrd").arg(self.initrd).arg("-append").arg(&cmdline);
        command.args(["-serial", "stdio", "-serial"]).arg(format!("file:{}", reports.display()));
        for (name, disk) in self.disks {
            let drive =
                format!("if=none,id={name},format=raw,snapshot=on,cache=unsafe,file={}", disk.display());
            let device = format!("virtio-blk-pci,drive={name},serial={name}");
            command.args(["-drive", &drive, "-device", &device]);
        }
        let mut errors = console.try_clone().context("share the console's log")?;
        writeln!(errors, "{command:?}").context("write the console's log")?;
        command.stdin(Stdio::piped()).stdout(console).stderr(errors);
        build::end_with_us(&mut command);
        Ok(command)
    }
}

fn has_slow_clock(scenarios: &[&Scenario]) -> bool {
    !scenarios.iter().any(|it| it.needs(Need::RealTime))
}

/// Returns the lines of a file, omitting a last line that has no line feed yet.
fn complete_lines(path: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let complete = &text[..text.rfind('\n').map_or(0, |at| at + 1)];
    Ok(complete.lines().map(str::to_owned).collect())
}

/// Prints the console log from byte offset `from` and returns the log's length.
fn show(console: &Path, from: usize) -> Result<usize> {
    let bytes = fs::read(console).with_context(|| format!("read {}", console.display()))?;
    io::stdout().write_all(&bytes[from.min(bytes.len())..])?;
    Ok(bytes.len())
}

/// Returns the last lines of the console log, followed by its path.
pub fn tail(console: &Path) -> String {
    const LINES: usize = 60;
    let text = String::from_utf8_lossy(&fs::read(console).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(LINES);
    format!("{}\n(full log: {})", lines[from..].join("\n"), console.display())
}
