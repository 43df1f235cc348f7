//! Aggregates metric samples over an interval into mean and peak.

use proto::v1::Figures;

const FIELDS: usize = 15;

/// Returns all fields but `cpu_permille`, which has another type.
fn wide_fields(figures: &mut Figures) -> [&mut u64; FIELDS - 1] {
    [
        &mut figures.memory_bytes,
        &mut figures.disk_reads_per_s,
        &mut figures.disk_writes_per_s,
        &mut figures.disk_read_bytes_per_s,
        &mut figures.disk_written_bytes_per_s,
        &mut figures.received_bytes_per_s,
        &mut figures.sent_bytes_per_s,
        &mut figures.device_read_bytes_per_s,
        &mut figures.device_written_bytes_per_s,
        &mut figures.device_latency_us,
        &mut figures.link_received_bytes_per_s,
        &mut figures.link_sent_bytes_per_s,
        &mut figures.raft_sync_us,
        &mut figures.raft_lag_entries,
    ]
}

/// Returns the values of a metrics sample, so that they can be aggregated in one loop.
fn fields(mut figures: Figures) -> impl Iterator<Item = u64> {
    std::iter::once(figures.cpu_permille.into()).chain(wide_fields(&mut figures).map(|field| *field))
}

fn figures([cpu, rest @ ..]: [u64; FIELDS]) -> Figures {
    let mut figures = Figures { cpu_permille: u32::try_from(cpu).unwrap_or(u32::MAX), ..Figures::default() };
    wide_fields(&mut figures).into_iter().zip(rest).for_each(|(field, value)| *field = value);
    figures
}

/// Running time-weighted mean and peak of the metrics in an interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Aggregate {
    sums: [u128; FIELDS],
    peaks: [u64; FIELDS],
    /// Time covered by the samples aggregated so far, in milliseconds.
    pub ms: u64,
}

impl Aggregate {
    /// Adds the mean and peak metrics of a sample that spans `ms` milliseconds.
    pub fn add(&mut self, mean: &Figures, peak: &Figures, ms: u64) {
        for (sum, value) in self.sums.iter_mut().zip(fields(*mean)) {
            *sum += u128::from(value) * u128::from(ms);
        }
        for (highest, value) in self.peaks.iter_mut().zip(fields(*peak)) {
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
