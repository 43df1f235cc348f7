//! Waits for the disks to become idle between benchmark runs. Otherwise the garbage collection or writeback of one
//! compared system would slow down the next.

use anyhow::{Context, Result};
use std::fs;
use std::time::{Duration, Instant};

/// Length of the window in which disk traffic is sampled.
const IDLE_WINDOW: Duration = Duration::from_millis(500);

/// The machine's disks count as idle if they transfer fewer KiB than this within one `IDLE_WINDOW`.
const IDLE_THRESHOLD_KIB: u64 = 2 << 10;

/// Maximum wait for the disks to become idle, which may never happen on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Waits until the machine's disks are idle. On timeout, prints a warning and returns `Ok`.
pub fn wait() -> Result<()> {
    let begun = Instant::now();
    nix::unistd::sync();
    let moved = || moved_kib(&fs::read_to_string("/proc/vmstat").context("read /proc/vmstat")?);
    let mut before = moved()?;
    while begun.elapsed() < PATIENCE {
        std::thread::sleep(IDLE_WINDOW);
        let now = moved()?;
        if now.saturating_sub(std::mem::replace(&mut before, now)) < IDLE_THRESHOLD_KIB {
            return Ok(());
        }
    }
    println!("the disk is still busy after {PATIENCE:?}");
    Ok(())
}

/// Parses the KiB read and written by all disks since boot from the text of `/proc/vmstat`.
fn moved_kib(counters: &str) -> Result<u64> {
    let of = |name: &str| {
        let number = counters.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        number.with_context(|| format!("the kernel has no counter for {name}"))
    };
    Ok(of("pgpgin")? + of("pgpgout")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_count() {
        assert_eq!(moved_kib("nr_dirty 5\npgpgin 30\npgpgout 12\n").unwrap(), 42);
        assert!(moved_kib("pgpgin 30\n").is_err());
    }
}
