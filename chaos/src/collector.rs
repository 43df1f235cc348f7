//! Observes all VM instances independently of the daemons, through `/proc` and each VM process's socket.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use test_clients::machine::Machine;
use tests::guest::probe::{Line, parse_line};
use tests::{Pool, VmProcess};

use crate::observation::{CopyId, GuestLine, Recorder, Seen};

/// Interval between scans of the VM processes. Detecting a split brain (a VM running twice) takes three scans.
const SCAN_EVERY: Duration = Duration::from_millis(200);

/// Maximum length of a buffered console line; the probe guest never prints longer ones.
const LINE_BYTES_MAX: usize = 4096;

/// Observes a pool's VM processes during a chaos run and records what it sees.
#[derive(Debug, Clone, Copy)]
pub struct Collector<'a> {
    pub pool: &'a Pool,
    /// Records the collector's observations in the run's timeline.
    pub recorder: &'a Recorder,
    /// Set at the end of the run to stop the collector.
    pub stop: &'a AtomicBool,
    /// Directory for saving the logs of VM processes, which the daemons delete when a process ends.
    pub logs: &'a Path,
}

impl Collector<'_> {
    /// Scans until the end of the run. Each VM process gets a thread that reads its console and status while it lives.
    ///
    /// `ticks` is only used for timed waits: the campaign holds its sender and never sends.
    pub fn run(self, ticks: &Receiver<()>) {
        let mut numbers = HashMap::new();
        let printed = &Printed::default();
        std::thread::scope(|scope| {
            while !self.stop.load(Ordering::Relaxed) {
                for (host, process) in self.processes() {
                    let next = numbers.len() as u64;
                    let mut is_new = false;
                    let number = *numbers.entry(process.process).or_insert_with(|| {
                        is_new = true;
                        next
                    });
                    let copy = CopyId { vm: process.vm, epoch: process.epoch, host, process: number };
                    self.scan(&copy, &process);
                    if is_new {
                        scope.spawn(move || Tail { collector: self, copy, process, printed }.run());
                    }
                }
                if matches!(ticks.recv_timeout(SCAN_EVERY), Err(RecvTimeoutError::Disconnected)) {
                    return;
                }
            }
        });
    }

    fn processes(self) -> Vec<(String, VmProcess)> {
        let mut by_dir: BTreeMap<&Path, String> = BTreeMap::new();
        for host in self.pool.hosts() {
            by_dir.insert(host.data_dir(), host.name().to_owned());
        }
        let all = tests::process::vm_processes_below(self.pool.dir());
        let host_of = |process: &VmProcess| {
            by_dir.iter().find(|(dir, _)| process.dir.starts_with(dir)).map(|(_, name)| name.clone())
        };
        all.into_iter().filter_map(|process| Some((host_of(&process)?, process))).collect()
    }

    fn scan(self, copy: &CopyId, process: &VmProcess) {
        let from_ms = self.recorder.now_ms();
        // Skip a process that has no vCPU thread yet or has just exited.
        let Ok(used) = process.vcpu_time() else { return };
        let vcpu_ns = u64::try_from(used.as_nanos()).unwrap_or(u64::MAX);
        self.recorder.add(Seen::Copy { copy: copy.clone(), from_ms, vcpu_ns });
    }
}

/// Time within which the child processes of a q35 VM must end after its VM process.
const CHILDREN_END_WITHIN: Duration = Duration::from_secs(5);

/// Follows the console and status of one VM instance until its process exits.
#[derive(Debug)]
struct Tail<'a> {
    collector: Collector<'a>,
    copy: CopyId,
    process: VmProcess,
    printed: &'a Printed,
}

/// The VM, offset and text of each console line so far.
type Printed = Mutex<HashSet<(u64, u64, String)>>;

impl Tail<'_> {
    fn run(self) {
        let (_pace, ticks) = std::sync::mpsc::channel::<()>();
        // Keep the VM process's log file open, so that it stays readable after the daemon has deleted the process's
        // directory.
        let mut log = None;
        let mut machine = None;
        let mut console = Console::default();
        let mut last = HashMap::new();
        let mut was_fenced = None;
        let mut family = BTreeSet::new();
        while self.process.process.alive() && !self.collector.stop.load(Ordering::Relaxed) {
            family.extend(self.process.process.family());
            if log.is_none() {
                log = File::open(self.process.dir.join("log")).ok();
            }
            if machine.is_none() {
                machine = Machine::connect(&self.process.dir).ok();
            }
            if let Some(connected) = machine.as_mut() {
                // Ignore read errors and keep polling while the VM process is alive: it doesn't answer while it is
                // frozen by a fault.
                self.read(connected, &mut console, &mut last, &mut was_fenced).ok();
            }
            ticks.recv_timeout(SCAN_EVERY).ok();
        }
        self.keep_log(log);
        if !self.process.process.alive() {
            // An orphaned QEMU could run the guest, and the scan of VM processes would not see it.
            for orphan in family.into_iter().filter(|child| child.wait_gone(CHILDREN_END_WITHIN).is_err()) {
                let name = format!("pid {} of {}", orphan.pid, self.process.dir.display());
                self.collector.recorder.add(Seen::Leftover { kind: "orphaned process".to_owned(), name });
            }
        }
    }

    fn keep_log(&self, log: Option<File>) {
        let mut text = Vec::new();
        if log.and_then(|mut log| log.read_to_end(&mut text).ok()).is_none() {
            return;
        }
        let program = format!("vm-{}-e{} of {}", self.copy.vm, self.copy.epoch, self.copy.host);
        for line in String::from_utf8_lossy(&text).lines().filter(|line| line.contains("panicked at")) {
            self.collector.recorder.add(Seen::Crash { program: program.clone(), text: line.to_owned() });
        }
        let name =
            format!("{}-vm-{}-e{}-{}.log", self.copy.host, self.copy.vm, self.copy.epoch, self.copy.process);
        // Ignore a failure to save the VM's log: it is only for diagnosis and doesn't affect the result of the chaos
        // run.
        std::fs::write(self.collector.logs.join(name), text).ok();
    }

    fn read(
        &self,
        machine: &mut Machine,
        console: &mut Console,
        last: &mut HashMap<u64, (u64, u64, bool, u64, u64)>,
        was_fenced: &mut Option<bool>,
    ) -> anyhow::Result<()> {
        let piece = machine.console(console.next_offset)?;
        let mut lines = console.feed(piece.offset, &piece.data);
        // A migration carries the console along. Recording it again would leave the guest unobserved for seconds.
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        lines.retain(|(offset, line)| {
            console.has_new_line |= printed.insert((self.copy.vm, *offset, line.clone()));
            console.has_new_line
        });
        drop(printed);
        for (offset, line) in lines {
            if let Some(line) = parse_line(&line).and_then(guest_line) {
                self.collector.recorder.add(Seen::Guest { copy: self.copy.clone(), offset, line });
            }
        }
        let status = machine.status()?;
        let is_fenced = status.state == "fenced";
        if was_fenced.replace(is_fenced) != Some(is_fenced) {
            self.collector.recorder.add(Seen::Lease { copy: self.copy.clone(), is_fenced });
        }
        for volume in status.volumes {
            let active = matches!(volume.state.as_str(), "active" | "stalled");
            let now = (volume.epoch, volume.isr_version, active, volume.acknowledged_seq, volume.durable_seq);
            if last.insert(volume.volume_id, now) == Some(now) {
                continue;
            }
            self.collector.recorder.add(Seen::Owner {
                copy: self.copy.clone(),
                volume: volume.volume_id,
                epoch: volume.epoch,
                isr_version: volume.isr_version,
                active,
                issued: volume.issued_seq,
                acknowledged: volume.acknowledged_seq,
                durable: volume.durable_seq,
            });
        }
        Ok(())
    }
}

/// Converts a console line of the probe guest to an observation about its memory or disk, if it contains one.
pub(crate) fn guest_line(line: Line) -> Option<GuestLine> {
    Some(match line {
        Line::Boot { disk_counter, errors, id, .. } => GuestLine::Boot { disk_counter, errors, id },
        Line::Disk { acked } => GuestLine::Acked { counter: acked, errors: 0 },
        Line::Beat { acked, errors, .. } => GuestLine::Acked { counter: acked, errors },
        Line::Error(text) => GuestLine::Error { text },
        // Ignore the guest's network output, which says nothing about its memory or disk.
        Line::Address(_) | Line::Net { .. } => return None,
    })
}

/// Reassembles chunks of console output into lines.
#[derive(Debug, Default)]
struct Console {
    next_offset: u64,
    partial: Vec<u8>,
    /// Whether the output has gone beyond that of earlier instances.
    has_new_line: bool,
}

impl Console {
    /// Adds a chunk and returns the lines that it completes, each with the offset of its first byte.
    fn feed(&mut self, offset: u64, data: &[u8]) -> Vec<(u64, String)> {
        if offset > self.next_offset {
            // A gap in the offsets means that the console's ring buffer overflowed, so discard the partial line.
            self.partial.clear();
        }
        let skip =
            usize::try_from(self.next_offset.saturating_sub(offset)).unwrap_or(usize::MAX).min(data.len());
        let mut line_start = offset.max(self.next_offset) - self.partial.len() as u64;
        self.partial.extend_from_slice(&data[skip..]);
        self.next_offset = self.next_offset.max(offset + data.len() as u64);
        let mut lines = Vec::new();
        while let Some(end) = self.partial.iter().position(|&byte| byte == b'\n') {
            let line: Vec<u8> = self.partial.drain(..=end).collect();
            lines.push((line_start, String::from_utf8_lossy(&line).into_owned()));
            line_start += line.len() as u64;
        }
        if self.partial.len() > LINE_BYTES_MAX {
            self.partial.clear();
        }
        lines
    }
}

#[cfg(test)]
mod tests_of_console {
    use super::*;

    #[test]
    fn lines_are_whole_and_keep_their_place_over_pieces_overlaps_and_gaps() {
        let mut console = Console::default();
        assert_eq!(console.feed(0, b"ab\ncd"), [(0, "ab\n".to_owned())]);
        // The console server may resend output from before the requested offset.
        assert_eq!(console.feed(3, b"cdef\n"), [(3, "cdef\n".to_owned())]);
        assert_eq!(console.feed(8, b"gh"), []);
        // Feed output at offset 20, so that bytes 10 to 19 are missing. The partial line that began at offset 8 must be
        // discarded.
        assert_eq!(console.feed(20, b"ij\n"), [(20, "ij\n".to_owned())]);
        assert_eq!(console.next_offset, 23);
    }
}
