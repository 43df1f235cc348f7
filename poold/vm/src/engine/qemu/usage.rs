//! Reads QEMU's use of CPU from the `stat` files of its vCPU threads (proc_pid_stat(5)).

use crate::engine::VcpuStats;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

/// Field numbers, as in the manual page.
const STATE: usize = 3;
const MINOR_FAULTS: usize = 10;
const USER_TICKS: usize = 14;
const SYSTEM_TICKS: usize = 15;
/// Length of a clock tick on x86-64.
const TICK_MS: u64 = 10;

/// Returns a thread's counters, or `None` if it has exited.
pub(super) fn read(stat: &File) -> Option<VcpuStats> {
    let mut buffer = [0; 1024];
    let length = stat.read_at(&mut buffer, 0).ok()?;
    // The thread's name, in parentheses, may contain anything.
    let fields = str::from_utf8(buffer[..length].rsplit(|byte| *byte == b')').next()?).ok()?;
    let field = |number: usize| fields.split_whitespace().nth(number - STATE)?.parse::<u64>().ok();
    let cpu = Duration::from_millis((field(USER_TICKS)? + field(SYSTEM_TICKS)?) * TICK_MS);
    Some(VcpuStats { cpu, faults: field(MINOR_FAULTS)? })
}
