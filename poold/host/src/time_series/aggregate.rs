//! Aggregates metric samples over an interval into mean and peak.

use proto::v1::Figures;

/// Returns the values of a metrics sample as an array, so that they can be aggregated in one loop.
fn fields(figures: &Figures) -> [u64; 8] {
    [
        figures.cpu_permille.into(),
        figures.memory_bytes,
        figures.disk_reads_per_s,
        figures.disk_writes_per_s,
        figures.disk_read_bytes_per_s,
        figures.disk_written_bytes_per_s,
        figures.received_bytes_per_s,
        figures.sent_bytes_per_s,
    ]
}

fn figures([cpu, memory, reads, writes, read, written, received, sent]: [u64; 8]) -> Figures {
    Figures {
        cpu_permille: u32::try_from(cpu).unwrap_or(u32::MAX),
        memory_bytes: memory,
        disk_reads_per_s: reads,
        disk_writes_per_s: writes,
        disk_read_bytes_per_s: read,
        disk_written_bytes_per_s: written,
        received_bytes_per_s: received,
        sent_bytes_per_s: sent,
    }
}

/// Running time-weighted mean and peak of the metrics in an interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Aggregate {
    sums: [u128; 8],
    peaks: [u64; 8],
    /// Time covered by the samples aggregated so far, in milliseconds.
    pub ms: u64,
}

impl Aggregate {
    /// Adds the mean and peak metrics of a sample that spans `ms` milliseconds.
    pub fn add(&mut self, mean: &Figures, peak: &Figures, ms: u64) {
        for (sum, value) in self.sums.iter_mut().zip(fields(mean)) {
            *sum += u128::from(value) * u128::from(ms);
        }
        for (highest, value) in self.peaks.iter_mut().zip(fields(peak)) {
            *highest = value.max(*highest);
        }
        self.ms += ms;
    }

    /// Returns the time-weighted mean of each metric.
    #[must_use]
    pub fn mean(&self) -> Figures {
        figures(self.sums.map(|sum| u64::try_from(sum / u128::from(self.ms.max(1))).unwrap_or(u64::MAX)))
    }

    /// Returns the peak of each metric.
    #[must_use]
    pub fn peak(&self) -> Figures {
        figures(self.peaks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_time_weighs_more_and_a_peak_stays() {
        let of = |cpu_permille, memory_bytes| Figures { cpu_permille, memory_bytes, ..Figures::default() };
        let mut fold = Aggregate::default();
        assert_eq!(fold.mean(), Figures::default());
        fold.add(&of(100, 8), &of(300, 8), 5_000);
        fold.add(&of(400, 4), &of(400, 9), 15_000);
        assert_eq!((fold.mean(), fold.peak(), fold.ms), (of(325, 5), of(400, 9), 20_000));
    }
}
