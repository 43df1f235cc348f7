//! How busy this host and its VMs are: looked at every few seconds, for graphs and for everybody who watches.
//!
//! ```text
//!  /proc ───────────┐
//!  VM processes ────┼─▶ sums ──▶ rates since the last look ──▶ frame ─┬─▶ whoever asks
//!  taps ────────────┘                                                 └─▶ files, for a week
//! ```
//! Nothing here is in the pool's state: figures of a host that is lost are missing, and nothing else is.

mod fold;
mod log;
mod rates;
mod store;
mod system;

pub use fold::Fold;
pub use store::Point;
pub use system::{Traffic, traffic};

use crate::network::tap_name;
use crate::supervisor::Supervisor;
use futures::StreamExt as _;
use pool_state::limits::VM_NICS_MAX;
use poold_core::clock::pool_ms;
use poold_core::looks::Looks;
use proto::v1::Figures;
use proto::{ProcessKey, ProcessState, VmId};
use rates::{Sums, of_host};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::Store;
use tokio_util::sync::CancellationToken;

/// Between two looks.
pub const INTERVAL: Duration = Duration::from_secs(5);

/// Folder of the past, in the data folder.
const FOLDER: &str = "figures";

/// VM processes that are asked at a time: each has a thread that answers.
const ASKED_MAX: usize = 16;

/// What was seen at one time.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Frame {
    /// Unix time; 0: nothing was seen yet.
    pub time_ms: u64,
    /// Of the host.
    pub host: Figures,
    /// Of its VMs.
    pub vms: BTreeMap<VmId, Figures>,
}

/// Sees how busy this host is; clones share it.
#[derive(Clone)]
pub struct Meter {
    supervisor: Supervisor,
    last: Arc<Mutex<Arc<Frame>>>,
    /// Where the past is.
    folder: PathBuf,
}

impl Meter {
    /// A meter that has not looked yet.
    #[must_use]
    pub fn new(supervisor: Supervisor, data_dir: &Path) -> Self {
        Self { supervisor, last: Arc::default(), folder: data_dir.join(FOLDER) }
    }

    /// Figures of a VM, or of this host, since a time, as points that are `step_ms` wide; none where nothing is known.
    ///
    /// # Errors
    /// The files can't be read.
    pub async fn past(&self, vm: Option<VmId>, since_ms: u64, step_ms: u64) -> io::Result<Vec<Point>> {
        let folder = self.folder.clone();
        let read = tokio::task::spawn_blocking(move || store::read(&folder, vm, since_ms, step_ms));
        read.await.map_err(io::Error::other)?
    }

    /// What was seen last.
    #[must_use]
    pub fn last(&self) -> Arc<Frame> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Looks until the daemon shuts down.
    pub async fn run(self, shutdown: CancellationToken) {
        let start = Instant::now();
        let mut looks = Looks::every(INTERVAL);
        let (mut host, mut vms) = (system::host(start.elapsed()), BTreeMap::new());
        let store = Arc::new(Mutex::new(Store::new(self.folder.clone())));
        let mut has_failed = false;
        loop {
            tokio::select! {
                () = looks.next() => {}
                () = shutdown.cancelled() => return,
            }
            let now = (system::host(start.elapsed()), self.look().await);
            let rates: BTreeMap<VmId, Figures> = now
                .1
                .iter()
                .filter_map(|(key, sums)| Some((key.subject.vm()?, sums.since(vms.get(key)?)?)))
                .collect();
            // The first tick comes at once.
            if let Some(of_machine) = now.0.since(&host) {
                let host = of_host(of_machine, rates.values().copied());
                let frame = Arc::new(Frame { time_ms: pool_ms(), host, vms: rates });
                *self.last.lock().unwrap_or_else(PoisonError::into_inner) = frame.clone();
                let store = store.clone();
                let keep = move || store.lock().unwrap_or_else(PoisonError::into_inner).keep(&frame);
                let kept = tokio::task::spawn_blocking(keep)
                    .await
                    .unwrap_or_else(|error| Err(io::Error::other(error)));
                // Once, and not every five seconds.
                if let Err(error) = &kept
                    && !has_failed
                {
                    tracing::warn!(%error, "figures can't be kept: graphs will have a gap");
                }
                has_failed = kept.is_err();
            }
            (host, vms) = now;
        }
    }

    /// What each VM's machine here has done so far. One that is still coming from another host is left to that.
    async fn look(&self) -> BTreeMap<ProcessKey, Sums> {
        let processes = self.supervisor.processes().into_iter();
        let runs = processes.filter(|process| {
            let state = process.status.as_ref().map(|status| status.state);
            process.key.subject.vm().is_some()
                && matches!(state, Some(ProcessState::Running | ProcessState::Paused))
        });
        let asked = runs.filter_map(|process| {
            let machine = self.supervisor.machine(process.key)?;
            Some(async move {
                let mut sums = Sums::of_machine(&machine.stats().await.ok()?);
                for traffic in traffic_of(process.key) {
                    sums.received_bytes += traffic.received_bytes;
                    sums.sent_bytes += traffic.sent_bytes;
                }
                Some((process.key, sums))
            })
        });
        futures::stream::iter(asked.collect::<Vec<_>>())
            .buffer_unordered(ASKED_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }
}

/// Traffic of each network interface of a VM's process, by the numbers of their taps; nothing where one is missing.
#[must_use]
pub fn traffic_of(key: ProcessKey) -> Vec<Traffic> {
    let taps = (0..VM_NICS_MAX).map_while(|nic| tap_name(key, nic).ok());
    let mut seen: Vec<Option<Traffic>> = taps.map(|tap| traffic(&tap)).collect();
    let last = seen.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
    seen.truncate(last);
    seen.into_iter().map(Option::unwrap_or_default).collect()
}
