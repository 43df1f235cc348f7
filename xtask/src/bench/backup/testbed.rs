//! The pool, the volume and the targets of the backup benchmark.

use crate::bench::Environment;
use crate::bench::migrate::content::Content;
use ::tests::{Pool, output};
use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

pub const MIB: u64 = 1 << 20;
pub const VOLUME: &str = "data";
pub const TARGET: &str = "folder";

/// Timeout for a command that reads or writes the whole volume.
pub const PATIENCE: Duration = Duration::from_secs(4 * 3600);

/// A pool, and a directory for targets and keys that outlives it.
pub struct Testbed<'a> {
    pub pool: Pool,
    pub dir: &'a Path,
}

impl<'a> Testbed<'a> {
    pub fn start(environment: &Environment, dir: &'a Path, hosts: usize) -> Result<Self> {
        Ok(Self { pool: environment.pool()?.hosts(hosts).start()?, dir })
    }

    pub fn poolctl(&self, arguments: &[&str]) -> Result<()> {
        output::run(&mut self.pool.poolctl_command(arguments), PATIENCE)?.ok().map(drop)
    }

    /// Creates the volume with a replica on each host, and returns its NBD URI. Three quarters of its content are this
    /// machine's system files, and one quarter is random. The files repeat, so each MiB is stamped to make it unique.
    pub fn fill(&self, mib: u64) -> Result<String> {
        self.pool.create_volume(VOLUME, &format!("{mib}MiB"), self.pool.hosts().len() as u32)?;
        let uri = self.pool.serve_nbd(VOLUME, "h1")?;
        let sample = tempfile::NamedTempFile::new_in(self.dir)?;
        Content::Files.write(sample.path())?;
        let files = File::open(&sample)?;
        let files_mib = files.metadata()?.len() / MIB;
        let mut copy = Command::new("nbdcopy").args(["--flush", "-", &uri]).stdin(Stdio::piped()).spawn()?;
        let mut input = copy.stdin.take().context("nbdcopy has no input")?;
        let (mut random, mut data) = (blake3::Hasher::new().finalize_xof(), vec![0; MIB as usize]);
        for index in 0..mib {
            if index % 16 < 12 {
                files.read_exact_at(&mut data, index % files_mib * MIB)?;
                data.chunks_mut(64 << 10).for_each(|block| random.fill(&mut block[..8]));
            } else {
                random.fill(&mut data);
            }
            input.write_all(&data).context("fill the volume")?;
        }
        drop(input);
        ensure!(copy.wait()?.success(), "nbdcopy failed");
        Ok(uri)
    }

    /// Returns the path of a target's key file.
    pub fn key(&self, target: &str) -> String {
        format!("{}/{target}.key", self.dir.display())
    }

    /// Creates a target, or opens the one that an earlier pool has created.
    pub fn add_target(&self, name: &str) -> Result<()> {
        let folder = self.dir.join(name).display().to_string();
        let option = if fs::exists(&folder)? { "--key" } else { "--key-out" };
        fs::create_dir_all(&folder)?;
        self.poolctl(&["backup", "target", "add", name, "--folder", &folder, option, &self.key(name)])?;
        // A new target gets a backup of the pool state, which must not overlap a measurement.
        ::tests::wait::wait_for(PATIENCE, "no backup task runs", || {
            Ok(self.pool.items(&["task", "list", "--state", "running", "--operation", "backup"])?.is_empty())
        })
    }

    pub fn back_up(&self, target: &str) -> Result<()> {
        self.poolctl(&["backup", "run", VOLUME, "--target", target])
    }

    /// Restores the latest backup as a volume with one replica.
    pub fn restore(&self, name: &str) -> Result<()> {
        self.poolctl(&["backup", "restore", &format!("{VOLUME}@latest"), "--name", name, "--replicas", "1"])
    }

    /// Pipes a raw export into `read`. `source` has the arguments that select a volume or snapshot.
    pub fn export<T>(&self, source: &[&str], read: impl FnOnce(ChildStdout) -> Result<T>) -> Result<T> {
        let mut command = self.pool.poolctl_command(&[&["volume", "export"], source, &["-"]].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let result = read(child.stdout.take().context("the export has no output")?);
        let (ended, result) = (child.wait_with_output()?, result?);
        ensure!(ended.status.success(), "the export failed: {}", String::from_utf8_lossy(&ended.stderr));
        Ok(result)
    }

    pub fn hash(&self, source: &[&str]) -> Result<blake3::Hash> {
        self.export(source, |data| Ok(blake3::Hasher::new().update_reader(data)?.finalize()))
    }
}

/// Overwrites 1 % of a volume of `mib` MiB with half-compressible data, in writes of 1 MiB at random places.
pub fn change(uri: &str, mib: u64) -> Result<()> {
    let mut fio = Command::new("fio");
    fio.args(["--name=change", "--ioengine=nbd", "--rw=randwrite", "--bs=1M", "--randrepeat=0"]);
    fio.args(["--refill_buffers", "--buffer_compress_percentage=50"]);
    fio.args([format!("--uri={uri}"), format!("--size={mib}M"), format!("--io_size={}M", mib.div_ceil(100))]);
    output::run(&mut fio, PATIENCE)?.ok().map(drop)
}

/// Returns the seconds that `work` takes, after earlier writes have reached the disk.
pub fn timed(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    nix::unistd::sync();
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}
