//! The benchmark volume as a user would set it up: three hosts with their daemons, and a volume process that exports it
//! over NBD.

use super::fio::Target;
use super::servers::{cpu_of, drop_page_cache, written_by};
use crate::bench::Environment;
use ::tests::{Pool, ProcessId};
use anyhow::{Context, Result};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

const VOLUME: &str = "bench";

/// The host that exports the volume.
const SERVED_BY: &str = "h1";

/// Index of the host that the rebuild benchmark takes offline. This host serves no reads, because the exporting host
/// reads from its own replica.
const OFFLINE_HOST: usize = 2;

/// Path of a host's log segments, relative to its data directory.
const SEGMENTS: &str = "store/segments";

const REPLICAS: u32 = 3;

/// Timeout for the resync of a replica that missed a whole volume of writes.
const PATIENCE: Duration = Duration::from_secs(600);

/// A pool with one volume exported over NBD.
pub struct Product {
    pool: Pool,
    target: Target,
}

impl Product {
    /// Starts a pool below `root` and exports a new volume. `root` must be a short path, because it
    /// holds unix sockets.
    pub fn start(environment: &Environment, root: &Path, mib: u64) -> Result<Self> {
        let pool = environment.pool()?.data_root(root).start()?;
        pool.create_volume(VOLUME, &format!("{mib}MiB"), REPLICAS)?;
        let target = Target::of_uri(&pool.serve_nbd(VOLUME, SERVED_BY)?)?;
        Ok(Self { pool, target })
    }

    /// Returns the pool, whose network the reference store shares.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Returns the volume's NBD export as a fio target.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the total CPU time of the pool's daemons and volume processes.
    pub fn cpu(&self) -> Result<Duration> {
        self.processes().map(|process| cpu_of(process.pid)).sum()
    }

    /// Returns the total bytes that the pool's daemons and volume processes have written to disk.
    pub fn written_bytes(&self) -> Result<u64> {
        self.processes().map(|process| written_by(process.pid)).sum()
    }

    fn processes(&self) -> impl Iterator<Item = ProcessId> {
        let hosts = self.pool.hosts().iter();
        hosts.flat_map(|host| host.volume_processes().into_iter().chain(host.daemon()))
    }

    /// Evicts the segments of all replicas from the page cache.
    pub fn drop_page_cache(&self) -> Result<()> {
        self.pool.hosts().iter().try_for_each(|host| drop_page_cache(&host.data_dir().join(SEGMENTS)))
    }

    /// Hard-links the segment files of a replica that has served no reads into `dir`, as a baseline for cold reads.
    /// They have the same type, size and age as the segment files from which the volume is read.
    pub fn link_unread_files(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        let segments = self.pool.host(OFFLINE_HOST).data_dir().join(SEGMENTS);
        for entry in fs::read_dir(&segments).with_context(|| format!("list {}", segments.display()))? {
            let file = entry?;
            // Link only segment files. Other files, such as preallocated spares, hold no data.
            if file.path().extension().is_none_or(|extension| extension != "seg") {
                continue;
            }
            match fs::hard_link(file.path(), dir.join(file.file_name())) {
                // Skip a segment that garbage collection has removed since the directory was listed.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                linked => linked.context("link a segment")?,
            }
        }
        Ok(())
    }

    /// Runs `write` while one replica is offline, then restarts its host. Returns the result of `write` and the time
    /// until the replica is in sync.
    pub fn without_a_replica<T>(&self, write: impl FnOnce(&Target) -> Result<T>) -> Result<(T, Duration)> {
        let away = self.pool.host(OFFLINE_HOST);
        away.kill9_daemon()?;
        let written = write(&self.target)?;
        let begun = Instant::now();
        away.start_daemon().context("restart the offline daemon")?;
        self.pool.wait_in_sync(VOLUME, REPLICAS as usize, PATIENCE)?;
        Ok((written, begun.elapsed()))
    }
}
