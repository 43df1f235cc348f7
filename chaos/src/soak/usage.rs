//! Samples the resources that the pool uses.

use crate::observation::{Recorder, Resource, Seen};
use anyhow::Result;
use pool_state::{features::NEWEST, form};
use poold_core::consensus::backup;
use proto::limits::pool::MIGRATIONS_MAX;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};
use std::{collections::BTreeSet, fs, path::Path};
use tests::{Host, Pool, ProcessId, process::processes_below};

pub const INTERVAL: Duration = Duration::from_secs(15);
const POOL: &str = "the pool";

pub struct Sampler<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    /// The time of the last sample, and the size of the daemons' output then.
    logged: Option<(Instant, u64)>,
}

/// Returns the used bytes and the capacity of all disks.
pub fn disk_bytes(pool: &Pool) -> Result<[u64; 2]> {
    let disks = pool.items(&["disk", "list"])?;
    Ok(["used_bytes", "capacity_bytes"]
        .map(|field| disks.iter().filter_map(|disk| disk[field].as_u64()).sum()))
}

/// Returns the space that the files below `dir` occupy, without those in `except`.
fn allocated_kib(dir: &Path, except: Option<&Path>) -> u64 {
    let entries =
        fs::read_dir(dir).into_iter().flatten().flatten().filter(|entry| Some(&*entry.path()) != except);
    let size = |entry: fs::DirEntry| match entry.metadata() {
        // The directory of a VM has hard links to its images.
        Ok(file) if !file.is_dir() => file.blocks() / 2 / file.nlink().max(1),
        _ => allocated_kib(&entry.path(), None),
    };
    entries.map(size).sum()
}

impl<'a> Sampler<'a> {
    pub fn new(pool: &'a Pool, recorder: &'a Recorder) -> Self {
        Self { pool, recorder, logged: None }
    }

    pub fn sample(&mut self) {
        let hosts = self.pool.hosts();
        hosts.iter().for_each(|host| self.sample_daemon(host));
        let processes =
            BTreeSet::from_iter(processes_below(self.pool.dir()).into_iter().flat_map(ProcessId::family));
        self.record(Resource::Processes, POOL, processes.len() as u64);

        let logged: u64 = hosts.iter().flat_map(|host| host.log_path().metadata()).map(|log| log.len()).sum();
        if let Some((time, before)) = self.logged.replace((Instant::now(), logged)) {
            self.record(
                Resource::LogBytesPerSecond,
                POOL,
                (logged - before) / time.elapsed().as_secs().max(1),
            );
        }
        // Replicas move between hosts, so only the sum of the stores is constant.
        let mut stores = 0;
        for host in hosts.iter().filter(|host| host.daemon().is_some()) {
            let store = host.data_dir().join("store");
            stores += allocated_kib(&store, None);
            self.record(Resource::OtherFilesKib, host.name(), allocated_kib(host.data_dir(), Some(&store)));
        }
        self.record(Resource::StoreKib, POOL, stores);
        if let Err(error) = self.sample_state() {
            self.recorder.add(Seen::Note { text: format!("the pool state was not sampled: {error:#}") });
        }
    }

    fn sample_daemon(&self, host: &Host) {
        let Some(daemon) = host.daemon() else { return };
        // A restarted daemon warms up again, so it begins a new series.
        let user = format!("{} (pid {})", host.name(), daemon.pid);
        if let (Ok(bytes), Ok(descriptors)) =
            (daemon.anonymous_bytes(), fs::read_dir(format!("/proc/{}/fd", daemon.pid)))
        {
            self.record(Resource::MemoryKib, &user, bytes >> 10);
            self.record(Resource::Descriptors, &user, descriptors.count() as u64);
            self.record(Resource::Threads, &user, daemon.threads().len() as u64);
        }
    }

    fn sample_state(&self) -> Result<()> {
        self.record(Resource::LiveDataKib, POOL, disk_bytes(self.pool)?[0] >> 10);
        let file = self.pool.dir().join("state.backup");
        fs::remove_file(&file).ok();
        self.pool.poolctl(&["--timeout", "10s", "pool", "backup", &file.to_string_lossy()])?.ok()?;
        let bytes = fs::read(file)?;
        let state = backup::decode(&bytes, NEWEST)?;
        // The histories are most of the state, and would hide a leak in the rest.
        let histories =
            form::write(&(&state.tasks, &state.events, &state.audit, &state.requests), NEWEST, "")?.len();
        let migrations = form::write(&state.migrations, NEWEST, "")?.len();
        for (part, size) in [
            ("the objects", bytes.len() - histories - migrations),
            ("the histories", histories),
            (
                "a full history of migrations",
                migrations * MIGRATIONS_MAX / state.migrations.len().clamp(1, MIGRATIONS_MAX),
            ),
        ] {
            self.record(Resource::StateKib, part, size as u64 >> 10);
        }
        Ok(())
    }

    fn record(&self, resource: Resource, user: &str, amount: u64) {
        self.recorder.add(Seen::Usage { resource, user: user.to_owned(), amount });
    }
}
