//! Time series storage: 5-second samples for an hour, and 5-minute means and peaks for a week.
//!
//! ```text
//!  frames ─┬─▶ 5s-TIME.log  ten minutes each   ─┬─▶ points of any width
//!          └─▶ 5m-TIME.log  a day each, merged ─┘
//! ```
//! Disk usage is bounded, since expired files are deleted whole. 200 VMs take about 35 MB.

use super::aggregate::Aggregate;
use super::log::{self, Writer};
use super::{Frame, INTERVAL};
use proto::VmId;
use proto::v1::Figures;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const MINUTE_MS: u64 = 60_000;

/// One resolution tier of the time series files.
#[derive(Debug, Clone, Copy)]
struct Tier {
    prefix: &'static str,
    /// Time span that one time series file covers. The file is kept for `kept_ms` after that span ends.
    file_ms: u64,
    kept_ms: u64,
}

const SHORT: Tier = Tier { prefix: "5s-", file_ms: 10 * MINUTE_MS, kept_ms: 60 * MINUTE_MS };
const LONG: Tier = Tier { prefix: "5m-", file_ms: 24 * 60 * MINUTE_MS, kept_ms: 7 * 24 * 60 * MINUTE_MS };

/// Sampling interval of the long-term, low-resolution time series.
const COARSE_STEP_MS: u64 = 5 * MINUTE_MS;

/// The on-disk form of a time series frame, which holds the metrics of one interval.
#[derive(Clone, PartialEq, prost::Message)]
struct StoredFrame {
    /// Unix time at which the interval covered by these metrics ended.
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
}

/// One time interval's metrics for a VM or for the host, as stored in the metrics history.
#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    /// The VM's id, or 0 if the entry holds the host's metrics.
    #[prost(uint64, tag = "1")]
    vm_id: u64,
    #[prost(message, optional, tag = "2")]
    mean: Option<Figures>,
    /// Peak values of the metrics in the interval, or `None` if they equal the mean.
    #[prost(message, optional, tag = "3")]
    peak: Option<Figures>,
    /// How many milliseconds of this entry's interval have samples; 0 means the whole interval.
    #[prost(uint64, tag = "4")]
    ms: u64,
}

/// One point of a time series: the metrics of an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// Unix time at which this point's interval starts.
    pub time_ms: u64,
    /// Mean and peak of the samples in the interval.
    pub aggregate: Aggregate,
    /// Unix time of the last sample in the interval.
    pub last_ms: u64,
}

/// Writer of a host's time series files.
pub struct Store {
    folder: PathBuf,
    open: BTreeMap<&'static str, (u64, Writer)>,
    /// Index of the current 5-minute interval, and the samples aggregated in it so far, by VM id.
    pending: (u64, BTreeMap<u64, Aggregate>),
}

/// Returns the metrics of one sample, keyed by VM id. The host's own metrics get id 0, which no VM has.
fn entries(frame: &Frame) -> impl Iterator<Item = (u64, &Figures)> {
    std::iter::once((0, &frame.host)).chain(frame.vms.iter().map(|(vm, figures)| (vm.0, figures)))
}

impl Store {
    /// Creates a store. Its directory is created on the first write.
    #[must_use]
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, open: BTreeMap::new(), pending: (0, BTreeMap::new()) }
    }

    /// Appends a frame, and writes the aggregated frame when a 5-minute interval has ended.
    ///
    /// # Errors
    /// Fails if the frame can't be written. Later frames are still attempted.
    pub fn append(&mut self, frame: &Frame) -> io::Result<()> {
        let stored =
            entries(frame).map(|(vm_id, mean)| Entry { vm_id, mean: Some(*mean), ..Entry::default() });
        let short = StoredFrame { time_ms: frame.time_ms, entries: stored.collect() };
        let span = frame.time_ms / COARSE_STEP_MS;
        let mut due = None;
        if self.pending.0 != span {
            let (before, folds) = std::mem::replace(&mut self.pending, (span, BTreeMap::new()));
            due = (!folds.is_empty()).then_some((before, folds));
        }
        let ms = u64::try_from(INTERVAL.as_millis()).unwrap_or(u64::MAX);
        for (vm_id, figures) in entries(frame) {
            self.pending.1.entry(vm_id).or_default().add(figures, figures, ms);
        }
        if let Some((span, folds)) = due {
            let entry = |(vm_id, fold): (u64, Aggregate)| Entry {
                vm_id,
                mean: Some(fold.mean()),
                peak: Some(fold.peak()),
                ms: fold.ms,
            };
            let long = StoredFrame {
                time_ms: (span + 1) * COARSE_STEP_MS,
                entries: folds.into_iter().map(entry).collect(),
            };
            self.add(LONG, &long)?;
        }
        self.add(SHORT, &short)
    }

    fn add(&mut self, kind: Tier, frame: &StoredFrame) -> io::Result<()> {
        let number = frame.time_ms / kind.file_ms;
        if self.open.get(kind.prefix).is_none_or(|(open, _)| *open != number) {
            fs::create_dir_all(&self.folder)?;
            let writer = Writer::open(&self.folder.join(format!("{}{number}.log", kind.prefix)))?;
            self.open.insert(kind.prefix, (number, writer));
            let oldest = frame.time_ms.saturating_sub(kind.kept_ms) / kind.file_ms;
            for (other, path) in files(&self.folder, kind)? {
                // Delete expired time series files. Also delete files dated in the future, which exist after the clock
                // has gone back and would otherwise never expire.
                if other < oldest || other > number {
                    fs::remove_file(path)?;
                }
            }
        }
        match self.open.get_mut(kind.prefix) {
            Some((_, writer)) => writer.add(frame),
            None => Ok(()),
        }
    }
}

fn files(folder: &Path, kind: Tier) -> io::Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let number = name.strip_prefix(kind.prefix).and_then(|rest| rest.strip_suffix(".log")?.parse().ok());
        files.extend(number.map(|number: u64| (number, path.clone())));
    }
    Ok(files)
}

/// Reads the time series of a VM, or of the host, since `since_ms`, in points that are `step_ms` wide. May run
/// concurrently with a writer.
///
/// # Errors
/// Fails if the time series files can't be read.
pub fn read(folder: &Path, vm: Option<VmId>, since_ms: u64, step_ms: u64) -> io::Result<Vec<Point>> {
    let (wanted, step_ms) = (vm.map_or(0, |vm| vm.0), step_ms.max(1));
    let mut points: BTreeMap<u64, Point> = BTreeMap::new();
    // Read the high-resolution samples first, and use low-resolution samples only for earlier times.
    let mut known_from = u64::MAX;
    for (kind, frame_ms) in
        [(SHORT, u64::try_from(INTERVAL.as_millis()).unwrap_or(0)), (LONG, COARSE_STEP_MS)]
    {
        let files = match files(folder, kind) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?,
        };
        let until_ms = known_from;
        for (number, path) in files {
            if (number + 1).saturating_mul(kind.file_ms) < since_ms {
                continue;
            }
            let frames: Vec<StoredFrame> = match log::read(&path) {
                // Skip a time series file that expired and was deleted after the directory was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                frames => frames?,
            };
            for frame in frames {
                let begins_ms = frame.time_ms.saturating_sub(frame_ms);
                known_from = known_from.min(begins_ms);
                if begins_ms < since_ms || frame.time_ms > until_ms {
                    continue;
                }
                let Some(entry) = frame.entries.iter().find(|entry| entry.vm_id == wanted) else { continue };
                let mean = entry.mean.unwrap_or_default();
                let time_ms = begins_ms - begins_ms % step_ms;
                let point = points.entry(time_ms).or_insert(Point {
                    time_ms,
                    aggregate: Aggregate::default(),
                    last_ms: 0,
                });
                let ms = if entry.ms == 0 { frame_ms } else { entry.ms };
                point.aggregate.add(&mean, &entry.peak.unwrap_or(mean), ms);
                point.last_ms = point.last_ms.max(frame.time_ms);
            }
        }
    }
    Ok(points.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(time_ms: u64, cpu_permille: u32) -> Frame {
        let figures = Figures { cpu_permille, ..Figures::default() };
        Frame { time_ms, host: Figures::default(), vms: BTreeMap::from([(VmId(9), figures)]) }
    }

    #[test]
    fn the_last_hour_is_fine_the_week_before_is_coarse_and_what_is_older_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let day_ms = LONG.file_ms;
        let (start_ms, end_ms) = (100 * day_ms, 110 * day_ms);
        let mut store = Store::new(folder.path().join("figures"));
        // To keep the test short, append one frame a minute for old data, and one every 5 s only for the last hour.
        let coarse = (start_ms..end_ms - SHORT.kept_ms).step_by(60_000);
        let fine = (end_ms - SHORT.kept_ms..=end_ms).step_by(5_000);
        for time_ms in coarse.chain(fine) {
            let is_peak = time_ms % COARSE_STEP_MS == 60_000;
            store.append(&frame(time_ms, if is_peak { 900 } else { 100 })).unwrap();
        }
        let read = |since_ms, step_ms| read(&store.folder, Some(VmId(9)), since_ms, step_ms).unwrap();
        let hour = read(end_ms - 30 * MINUTE_MS, 5_000);
        assert_eq!(hour.len(), 360);
        assert!(hour.windows(2).all(|pair| pair[1].time_ms - pair[0].time_ms == 5_000));
        let all = read(0, 60 * MINUTE_MS);
        let first_ms = all[0].time_ms;
        assert!((end_ms - 9 * day_ms..=end_ms - 7 * day_ms).contains(&first_ms), "{first_ms}");
        assert!(all.iter().all(|point| point.aggregate.peak().cpu_permille == 900), "peaks stay");
        assert!(all.iter().all(|point| point.aggregate.ms <= 60 * MINUTE_MS), "nothing is counted twice");
        assert_eq!(super::read(&store.folder, Some(VmId(8)), 0, 5_000).unwrap(), []);
        assert!(files(&store.folder, SHORT).unwrap().len() <= 8);
    }

    #[test]
    fn a_host_without_files_has_no_past() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(read(&folder.path().join("figures"), None, 0, 5_000).unwrap(), []);
    }
}
