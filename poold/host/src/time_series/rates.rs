//! Cumulative counters, and the rates between two samples of them.

use proto::v1::{Figures, MachineStats, VcpuStats};
use std::time::Duration;

/// Cumulative counters of a VM since its process started, or of a host since boot. Times are from a monotonic clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Time at which the counters were read.
    pub at: Duration,
    /// Total busy time of all `cpus` CPUs.
    pub busy: Duration,
    pub cpus: u32,
    /// Memory currently in use; a gauge, not a counter.
    pub memory_bytes: u64,
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

impl Counters {
    /// Extracts a VM's counters from its statistics, except for network traffic.
    #[must_use]
    pub fn of_machine(stats: &MachineStats) -> Self {
        let busy_us = stats.vcpus.iter().map(|VcpuStats { cpu_us, .. }| *cpu_us).sum();
        let mut sums = Self {
            at: Duration::from_micros(stats.read_at_us),
            busy: Duration::from_micros(busy_us),
            cpus: u32::try_from(stats.vcpus.len()).unwrap_or(u32::MAX),
            memory_bytes: stats.memory_resident_bytes,
            ..Self::default()
        };
        for io in
            stats.status.iter().flat_map(|status| &status.volumes).filter_map(|volume| volume.io.as_ref())
        {
            let (reads, writes) =
                (io.reads.clone().unwrap_or_default(), io.writes.clone().unwrap_or_default());
            sums.reads += reads.operations;
            sums.writes += writes.operations;
            sums.read_bytes += reads.bytes;
            sums.written_bytes += writes.bytes;
        }
        sums
    }

    /// Returns the rates since an earlier sample, or `None` if no time has passed.
    #[must_use]
    pub fn since(&self, before: &Self) -> Option<Figures> {
        let time = self.at.checked_sub(before.at).filter(|time| !time.is_zero())?;
        // A counter that has decreased was reset, so take its whole value as the increase.
        let rate = |now: u64, before: u64| {
            let more = u128::from(now.checked_sub(before).unwrap_or(now));
            u64::try_from(more * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX)
        };
        let busy = self.busy.checked_sub(before.busy).unwrap_or(self.busy);
        let all = time.as_micros().saturating_mul(self.cpus.max(1).into()).max(1);
        Some(Figures {
            cpu_permille: u32::try_from((busy.as_micros() * 1000 / all).min(1000)).unwrap_or(1000),
            memory_bytes: self.memory_bytes,
            disk_reads_per_s: rate(self.reads, before.reads),
            disk_writes_per_s: rate(self.writes, before.writes),
            disk_read_bytes_per_s: rate(self.read_bytes, before.read_bytes),
            disk_written_bytes_per_s: rate(self.written_bytes, before.written_bytes),
            received_bytes_per_s: rate(self.received_bytes, before.received_bytes),
            sent_bytes_per_s: rate(self.sent_bytes, before.sent_bytes),
            ..Figures::default()
        })
    }
}

/// Adds the disk and network rates of the VMs to the host's metrics. CPU and memory remain the host's own.
#[must_use]
pub fn of_host(host: Figures, vms: impl Iterator<Item = Figures>) -> Figures {
    vms.fold(host, |all, vm| Figures {
        disk_reads_per_s: all.disk_reads_per_s + vm.disk_reads_per_s,
        disk_writes_per_s: all.disk_writes_per_s + vm.disk_writes_per_s,
        disk_read_bytes_per_s: all.disk_read_bytes_per_s + vm.disk_read_bytes_per_s,
        disk_written_bytes_per_s: all.disk_written_bytes_per_s + vm.disk_written_bytes_per_s,
        received_bytes_per_s: all.received_bytes_per_s + vm.received_bytes_per_s,
        sent_bytes_per_s: all.sent_bytes_per_s + vm.sent_bytes_per_s,
        ..all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_what_was_done_in_a_second_and_a_sum_that_began_anew_counts_from_nothing() {
        let before = Counters {
            at: Duration::from_secs(10),
            reads: 100,
            received_bytes: 9_000,
            cpus: 4,
            ..Counters::default()
        };
        let now = Counters {
            at: Duration::from_secs(15),
            busy: Duration::from_secs(10),
            reads: 150,
            received_bytes: 500,
            memory_bytes: 7,
            ..before
        };
        let figures = now.since(&before).unwrap();
        assert_eq!((figures.cpu_permille, figures.memory_bytes), (500, 7));
        assert_eq!((figures.disk_reads_per_s, figures.received_bytes_per_s), (10, 100));
        assert_eq!(now.since(&now), None);
        let host =
            of_host(Figures { cpu_permille: 90, ..Figures::default() }, [figures, figures].into_iter());
        assert_eq!((host.cpu_permille, host.disk_reads_per_s, host.memory_bytes), (90, 20, 0));
    }
}
