//! Records a trace of the pages that a guest dirties over time. Usage: `dirty_trace KERNEL MIB STEPS STEP_MS CMDLINE`.
//! The test traces of the convergence controller (`migrate/src/converge/traces`) were recorded with this program from
//! the probe guest.
//!
//! Each output line is one step: its duration in microseconds, then `first+count` for each run of pages dirtied during
//! the step.

use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use vmm::{BootConfig, Machine, MachineConfig};

/// Warm-up time, after which the guest has written its whole working set once.
const WARM: Duration = Duration::from_secs(10);

/// Converts a dirty bitmap into runs of (first page, count).
fn runs(words: &[u64]) -> Vec<(usize, usize)> {
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for page in (0..words.len() * 64).filter(|page| words[page / 64] & (1 << (page % 64)) != 0) {
        match runs.last_mut() {
            Some((first, count)) if *first + *count == page => *count += 1,
            _ => runs.push((page, 1)),
        }
    }
    runs
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let kernel = PathBuf::from(arguments.next().context("which kernel?")?);
    let mib: u64 = arguments.next().context("how many MiB?")?.parse()?;
    let steps: u32 = arguments.next().context("how many steps?")?.parse()?;
    let step = Duration::from_millis(arguments.next().context("how many ms is a step?")?.parse()?);
    let cmdline = arguments.next().context("which command line?")?;
    let (exits, _ended) = mpsc::channel();
    let machine = Machine::new(MachineConfig::bare(types::ByteCount(mib << 20), exits))?;
    machine.boot(&BootConfig { kernel, initrd: None, cmdline: cmdline.clone() })?;
    machine.resume();
    // Let the guest warm up. A fixed sleep suffices, because the trace doesn't have to start at any particular event.
    std::thread::sleep(WARM);
    machine.start_dirty_log()?;
    let mut out = std::io::stdout().lock();
    writeln!(out, "# {mib} MiB, `{cmdline}`, vCPU {:?}", machine.activity())?;
    let mut words = Vec::new();
    for number in 0..=steps {
        let begun = Instant::now();
        words.clear();
        machine.fetch_dirty(|_, of_slot| words.extend_from_slice(of_slot))?;
        machine.clear_dirty(types::PageIndex(0), &words)?;
        std::thread::sleep(step.saturating_sub(begun.elapsed()));
        // Don't print the first sample, because all pages are marked dirty when dirty logging starts.
        if number > 0 {
            write!(out, "{}", begun.elapsed().as_micros())?;
            runs(&words).iter().try_for_each(|(first, count)| write!(out, " {first}+{count}"))?;
            writeln!(out)?;
        }
    }
    writeln!(out, "# vCPU {:?}", machine.activity())?;
    Ok(())
}
