//! Load metrics of this host and its VMs, sampled every few seconds for graphs and live views.
//!
//! ```text
//!  /proc ───────────┐
//!  VM processes ────┼─▶ counters ─▶ rates since last sample ─▶ frame ─┬─▶ API clients
//!  taps ────────────┘                                                 └─▶ files, for a week
//! ```
//! Metrics are not part of the pool state: when a host is down, only that host's time series are unavailable.

mod aggregate;
mod devices;
mod log;
mod rates;
mod store;
mod system;

pub use aggregate::Aggregate;
pub use store::Point;
pub(crate) use system::meminfo_bytes;
pub use system::{Traffic, traffic};

use crate::network::tap_name;
use crate::supervisor::Supervisor;
use devices::Devices;
use futures::StreamExt as _;
use pool_state::limits::VM_NICS_MAX;
use poold_core::clock::pool_ms;
use poold_core::consensus::Consensus;
use poold_core::polling::PollTimer;
use proto::v1::Figures;
use proto::{ProcessKey, ProcessState, VmId};
use rates::{Counters, of_host};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::Store;
use tokio_util::sync::CancellationToken;

/// Interval at which the metrics of the host and its VMs are sampled.
pub const INTERVAL: Duration = Duration::from_secs(5);

/// Subdirectory of the data directory that holds the time series.
const FOLDER: &str = "figures";

const SYSFS: &str = "/sys";

/// Maximum number of VM processes queried concurrently; each answers on a thread of its own.
const CONCURRENT_QUERIES_MAX: usize = 16;

/// One sample of the metrics of the host and its VMs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Frame {
    /// Unix time of the sample, or 0 if no sample has been taken yet.
    pub time_ms: u64,
    /// Metrics of the host as a whole.
    pub host: Figures,
    /// Metrics of each VM on the host.
    pub vms: BTreeMap<VmId, Figures>,
}

/// Samples the load of this host and its VMs. Clones share their state.
#[derive(Clone)]
pub struct Meter {
    supervisor: Supervisor,
    last: Arc<Mutex<Arc<Frame>>>,
    /// Directory of the time series files.
    folder: PathBuf,
    time_off: Duration,
    filters: Arc<Mutex<FilterStats>>,
}

/// The counters of each NIC, by VM and MAC address.
pub type FilterStats = BTreeMap<VmId, std::collections::HashMap<String, proto::v1::NicFilterStats>>;

impl Meter {
    /// Returns the latest sample of the frames that NICs have dropped.
    #[must_use]
    pub fn filters(&self) -> FilterStats {
        self.filters.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Creates a meter that has no samples yet.
    #[must_use]
    pub fn new(supervisor: Supervisor, data_dir: &Path) -> Self {
        let folder = data_dir.join(FOLDER);
        let files = std::fs::read_dir(&folder).into_iter().flatten().flatten();
        let newest = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        let time_off =
            newest.and_then(|at| at.elapsed().ok()).unwrap_or_default().saturating_sub(INTERVAL / 2);
        Self { supervisor, last: Arc::default(), filters: Arc::default(), folder, time_off }
    }

    /// Returns about how long no daemon ran before this one, judged by the last stored sample.
    #[must_use]
    pub fn time_off(&self) -> Duration {
        self.time_off
    }

    /// Returns the time series of a VM, or of this host, since `since_ms`, in points that are `step_ms` wide. Intervals
    /// without data have no point.
    ///
    /// # Errors
    /// Fails if the time series files can't be read.
    pub async fn history(&self, vm: Option<VmId>, since_ms: u64, step_ms: u64) -> io::Result<Vec<Point>> {
        let folder = self.folder.clone();
        let read = tokio::task::spawn_blocking(move || store::read(&folder, vm, since_ms, step_ms));
        read.await.map_err(io::Error::other)?
    }

    /// Returns the latest metrics sample of the host and its VMs.
    #[must_use]
    pub fn last(&self) -> Arc<Frame> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Periodically samples and stores the metrics of this host and its VMs, until the daemon shuts down.
    pub async fn run(self, consensus: Consensus, shutdown: CancellationToken) {
        let start = Instant::now();
        let mut ticks = PollTimer::every(INTERVAL);
        let (mut host, mut vms) = (system::host(start.elapsed()), BTreeMap::new());
        let store = Arc::new(Mutex::new(Store::new(self.folder.clone())));
        let mut has_failed = false;
        let mut devices = Devices::read(Path::new(SYSFS));
        loop {
            tokio::select! {
                () = ticks.next() => {}
                () = shutdown.cancelled() => return,
            }
            let now = (system::host(start.elapsed()), self.sample_vms().await);
            let rates: BTreeMap<VmId, Figures> = now
                .1
                .iter()
                .filter_map(|(key, sums)| Some((key.subject.vm()?, sums.since(vms.get(key)?)?)))
                .collect();
            // Skip the sample if no time has passed since the previous one, as on the first tick, which fires
            // immediately.
            if let Some(of_machine) = now.0.since(&host) {
                let time = now.0.at - host.at;
                let mut host = of_host(of_machine, rates.values().copied());
                let before = std::mem::replace(&mut devices, Devices::read(Path::new(SYSFS)));
                devices.add_rates(&before, time, &mut host);
                host.raft_sync_us = consensus.take_slowest_sync().as_micros().try_into().unwrap_or(u64::MAX);
                host.raft_lag_entries = consensus.lag_entries();
                let frame = Arc::new(Frame { time_ms: pool_ms(), host, vms: rates });
                *self.last.lock().unwrap_or_else(PoisonError::into_inner) = frame.clone();
                let store = store.clone();
                let keep = move || store.lock().unwrap_or_else(PoisonError::into_inner).append(&frame);
                let kept = tokio::task::spawn_blocking(keep)
                    .await
                    .unwrap_or_else(|error| Err(io::Error::other(error)));
                // Log a persistent failure once, not at every sample.
                if let Err(error) = &kept
                    && !has_failed
                {
                    tracing::warn!(%error, "metrics can't be stored: graphs will have a gap");
                }
                has_failed = kept.is_err();
            }
            (host, vms) = now;
        }
    }

    /// Reads the counters of each running or paused VM. An incoming migration is still counted by its source host.
    async fn sample_vms(&self) -> BTreeMap<ProcessKey, Counters> {
        let processes = self.supervisor.processes().into_iter();
        self.filters
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|vm, _| processes.as_slice().iter().any(|it| it.key.subject.vm() == Some(*vm)));
        let runs = processes.filter(|process| {
            let state = process.status.as_ref().map(|status| status.state);
            process.key.subject.vm().is_some()
                && matches!(state, Some(ProcessState::Running | ProcessState::Paused))
        });
        let asked = runs.filter_map(|process| {
            let machine = self.supervisor.machine(process.key)?;
            Some(async move {
                let stats = machine.stats().await.ok()?;
                let mut sums = Counters::of_machine(&stats);
                self.filters
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(process.key.subject.vm()?, stats.filters);
                for traffic in traffic_of(process.key) {
                    sums.received_bytes += traffic.received_bytes;
                    sums.sent_bytes += traffic.sent_bytes;
                }
                Some((process.key, sums))
            })
        });
        futures::stream::iter(asked.collect::<Vec<_>>())
            .buffer_unordered(CONCURRENT_QUERIES_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }
}

/// Returns the traffic of each NIC of a VM process, indexed by tap number. A missing tap counts as zero.
#[must_use]
pub fn traffic_of(key: ProcessKey) -> Vec<Traffic> {
    let taps = (0..VM_NICS_MAX).map_while(|nic| tap_name(key, nic).ok());
    let mut seen: Vec<Option<Traffic>> = taps.map(|tap| traffic(&tap)).collect();
    let last = seen.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
    seen.truncate(last);
    seen.into_iter().map(Option::unwrap_or_default).collect()
}
