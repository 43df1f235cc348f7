//! Reads the kernel's statistics for this machine and for tap devices.

use super::rates::Counters;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// Indices of the idle and iowait fields in the first line of `/proc/stat`.
const IDLE: [usize; 2] = [3, 4];

/// Number of `/proc/stat` fields to sum. The guest time fields after them are already included in user and nice.
const FIELDS: usize = 8;

/// Reads the machine's CPU and memory counters. `at` is the current time of a monotonic clock.
#[must_use]
pub fn host(at: Duration) -> Counters {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let (busy, cpus) = busy(&read("/proc/stat"));
    Counters { at, busy, cpus, memory_bytes: memory_in_use(&read("/proc/meminfo")), ..Counters::default() }
}

/// Returns the total busy CPU time since boot and the number of CPUs.
fn busy(stat: &str) -> (Duration, u32) {
    let cpus = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count();
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks = all.split_whitespace().take(FIELDS).enumerate().filter(|(field, _)| !IDLE.contains(field));
    let ticks: u64 = ticks.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum();
    // `/proc/stat` counts in hundredths of a second (`USER_HZ`), whatever the kernel's tick rate.
    (Duration::from_millis(ticks.saturating_mul(10)), u32::try_from(cpus).unwrap_or(u32::MAX))
}

fn memory_in_use(meminfo: &str) -> u64 {
    meminfo_bytes(meminfo, "MemTotal").saturating_sub(meminfo_bytes(meminfo, "MemAvailable"))
}

/// Returns a field of `/proc/meminfo`, or 0 if it is missing.
pub(crate) fn meminfo_bytes(meminfo: &str, name: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok())
        .unwrap_or(0)
        .saturating_mul(1024)
}

/// Traffic counters of a tap device, from the guest's point of view.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes received by the guest.
    pub received_bytes: u64,
    pub received_packets: u64,
    /// Bytes sent by the guest.
    pub sent_bytes: u64,
    pub sent_packets: u64,
}

/// Returns the traffic of a tap since its creation, or `None` if the tap does not exist.
#[must_use]
pub fn traffic(tap: &str) -> Option<Traffic> {
    traffic_in(&Path::new("/sys/class/net").join(tap).join("statistics"))
}

fn traffic_in(folder: &Path) -> Option<Traffic> {
    let read = |name: &str| fs::read_to_string(folder.join(name)).ok()?.trim().parse().ok();
    // The tap's transmit counters are the guest's receive counters.
    Some(Traffic {
        received_bytes: read("tx_bytes")?,
        received_packets: read("tx_packets")?,
        sent_bytes: read("rx_bytes")?,
        sent_packets: read("rx_packets")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_no_work_and_memory_that_can_be_freed_is_not_in_use() {
        let stat = "cpu  100 0 50 9000 700 0 0 50 30 0\ncpu0 50 0 25 4500 350 0 0 25 15 0\ncpu1 50 0 25 4500 350 0 0 25 15 0\nintr 1\n";
        assert_eq!(busy(stat), (Duration::from_secs(2), 2));
        assert_eq!(memory_in_use("MemTotal:  1000 kB\nMemFree: 10 kB\nMemAvailable: 400 kB\n"), 600 << 10);
        assert_eq!((busy(""), memory_in_use("")), ((Duration::ZERO, 0), 0));
    }

    #[test]
    fn a_guest_receives_what_its_tap_is_sent() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(traffic_in(folder.path()), None);
        for (name, value) in
            [("tx_bytes", "10\n"), ("tx_packets", "1\n"), ("rx_bytes", "20\n"), ("rx_packets", "2\n")]
        {
            fs::write(folder.path().join(name), value).unwrap();
        }
        let traffic = traffic_in(folder.path()).unwrap();
        assert_eq!((traffic.received_bytes, traffic.sent_packets), (10, 2));
    }
}
