//! Waits until the disk has nothing to do: what one side still cleans or writes back after its turn would slow the other one.

use anyhow::{Context, Result};
use std::fs;
use std::time::{Duration, Instant};

/// For so long little is read and written.
const CALM: Duration = Duration::from_millis(500);

/// That is so many KiB.
const CALM_KIB: u64 = 2 << 10;

/// A machine that has other work is never calm.
const PATIENCE: Duration = Duration::from_secs(30);

/// Returns when the machine's disks are calm, or after some time with a word.
pub fn wait() -> Result<()> {
    let begun = Instant::now();
    nix::unistd::sync();
    let moved = || moved_kib(&fs::read_to_string("/proc/vmstat").context("read /proc/vmstat")?);
    let mut before = moved()?;
    while begun.elapsed() < PATIENCE {
        std::thread::sleep(CALM);
        let now = moved()?;
        if now.saturating_sub(std::mem::replace(&mut before, now)) < CALM_KIB {
            return Ok(());
        }
    }
    println!("the disk is still busy after {PATIENCE:?}");
    Ok(())
}

/// What all disks have read and written since the boot.
fn moved_kib(counters: &str) -> Result<u64> {
    let of = |name: &str| {
        let number = counters.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        number.with_context(|| format!("the kernel does not count {name}"))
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
