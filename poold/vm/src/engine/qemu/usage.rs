//! Reads QEMU's use of CPU and memory from the `stat` files of its vCPU threads (proc_pid_stat(5)).

use crate::engine::VcpuStats;
use proto::ByteCount;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

/// Field numbers, as in the manual page.
const STATE: usize = 3;
const MINOR_FAULTS: usize = 10;
const USER_TICKS: usize = 14;
const SYSTEM_TICKS: usize = 15;
const RESIDENT_PAGES: usize = 24;
/// Length of a clock tick on x86-64.
const TICK_MS: u64 = 10;

/// Returns a thread's counters and the resident memory of its process, or `None` if it has exited.
pub(super) fn read(stat: &File) -> Option<(VcpuStats, ByteCount)> {
    let mut buffer = [0; 1024];
    let length = stat.read_at(&mut buffer, 0).ok()?;
    // The thread's name, in parentheses, may contain anything.
    let fields = str::from_utf8(buffer[..length].rsplit(|byte| *byte == b')').next()?).ok()?;
    let field = |number: usize| fields.split_whitespace().nth(number - STATE)?.parse::<u64>().ok();
    let cpu = Duration::from_millis((field(USER_TICKS)? + field(SYSTEM_TICKS)?) * TICK_MS);
    let resident = ByteCount(field(RESIDENT_PAGES)? * migrate::PAGE_BYTES as u64);
    Some((VcpuStats { cpu, faults: field(MINOR_FAULTS)? }, resident))
}
