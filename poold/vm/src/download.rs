//! Image download process: fetches an image from a distributor's server and streams its raw disk content to the daemon.
//! Uploaded images are read the same way. A container image takes two processes: one pulls it, and one [unpacks](unpack) it.
//!
//! ```text
//!  server ─▶ image, compared with its published checksum ─┬─▶ disk ─▶ daemon ─▶ volume
//!  user ─▶ daemon ─▶ image in the directory ──────────────┘
//! ```
//! The process is sandboxed like a VM process and has no network access; the daemon makes its connections. A partial
//! download stays in its directory until the daemon removes it, so that the next process can resume.

use crate::confine::{self, ConfineArguments};
use anyhow::Context as _;
use catalogue::checksums::Checksum;
use catalogue::confined::{Inside, Order, PullOrder, write_piece};
use catalogue::{Fetcher, FilePart, RemoteFile, System};
use images::{DiskStream, Extent, Format, ImageError, LocalFolder, Pipe, Source, open_image, runs};
use oci::Progress;
use std::io::Write;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, atomic::Ordering::Relaxed, mpsc};
use std::time::{Duration, Instant};

/// Maximum number of disk bytes sent to the daemon at once.
const PIECE_BYTES: usize = 1 << 20;

/// Interval between progress reports to the daemon.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Time limits for a container image. They end a registry that sends a trickle, and layers that are built to be slow.
const PULL_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const UNPACK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs the download or image read that the daemon requests over the socket on standard input, and writes the resulting
/// disk contents to standard output.
///
/// # Errors
/// The process can't be sandboxed, or the daemon has gone. All other errors are reported to the daemon instead.
pub fn run(directory: &Path, confined: &ConfineArguments) -> anyhow::Result<()> {
    let inside = daemon()?;
    // Create the fetcher now: it loads the host's CA certificates, which are unreachable from the sandbox.
    let fetcher = Fetcher::new(Arc::new(inside.clone())).with_verifier(Arc::new(inside.clone()));
    let views = confine::enter(directory, confined).context("confine this process")?;
    let made = match inside.order().context("receive the daemon's request")? {
        Order::Fetch(system, known) => fetch(&fetcher, &inside, views.own(), &system, known),
        Order::Stream(file) => stream(&fetcher, &inside, &file),
        Order::Pull(order) => pull(&fetcher, &inside, views.own(), &order),
        Order::Read(file) => read(&inside, &views.own().join(file)),
        Order::ReadAppliance(file) => read_appliance(&inside, &views.own().join(file)),
        Order::DecompressHead(file) => decompress_head(&views.own().join(file)),
    };
    if let Err(error) = made {
        inside.failed(format!("{error:#}")).context("report the failure to the daemon")?;
    }
    Ok(())
}

fn daemon() -> anyhow::Result<Inside> {
    let socket = std::io::stdin().as_fd().try_clone_to_owned().context("take the daemon's socket")?;
    Ok(Inside::new(UnixStream::from(socket)))
}

/// Unpacks the container image in `directory`, and writes its disk to standard output.
///
/// # Errors
/// The daemon has gone. All other errors are reported to the daemon instead.
pub fn unpack(directory: &Path, work: &Path) -> anyhow::Result<()> {
    let inside = daemon()?;
    let unpacked = || {
        confine::unpacker::enter(directory, work)?;
        let (input, work) = (Path::new(confine::unpacker::INPUT), Path::new(confine::unpacker::WORK));
        let order = inside.unpack_order()?;
        let (image, disk) =
            reporting(&inside, UNPACK_TIMEOUT, |progress| oci::unpack(&order, input, work, progress))?;
        let source = Source::open(disk, Some(Format::Raw), &LocalFolder::of(work), &mut |_| {})?;
        inside.unpacked(source.size(), image)?;
        write_disk(source)
    };
    unpacked().or_else(|error| inside.failed(error.to_string())).context("report the failure to the daemon")
}

fn pull(fetcher: &Fetcher, inside: &Inside, folder: &Path, order: &PullOrder) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let pull = |progress: &Progress| runtime.block_on(oci::pull(fetcher.http(), order, folder, progress));
    Ok(match reporting(inside, PULL_TIMEOUT, pull) {
        Ok(Some(digest)) => inside.pulled(digest),
        Ok(None) => inside.unchanged(),
        Err(error) if error.is_rate_limited() => inside.rate_limited(error.to_string()),
        Err(error) => inside.failed(error.to_string()),
    }?)
}

/// Runs `work` while a thread reports its progress. That thread ends the process at the timeout, or with the daemon.
fn reporting<T>(inside: &Inside, timeout: Duration, work: impl FnOnce(&Progress) -> T) -> T {
    let (progress, start) = (&Progress::default(), Instant::now());
    std::thread::scope(|scope| {
        let (_running, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(REPORT_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let (done, total) = (progress.done_bytes.load(Relaxed), progress.total_bytes.load(Relaxed));
                if inside.report_progress(done, Some(total)).is_err() || start.elapsed() > timeout {
                    let _ = inside.failed(format!("the image exceeds the time limit of {timeout:?}"));
                    std::process::exit(1);
                }
            }
        });
        work(progress)
    })
}

/// Streams a file from a web server to the daemon. The end marker follows only if the file is complete and verified.
fn stream(fetcher: &Fetcher, inside: &Inside, file: &RemoteFile) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut daemon = std::io::stdout();
    let mut sink = |part: FilePart<'_>| match part {
        FilePart::Size(bytes) => inside.opened(bytes),
        FilePart::Data { offset, data } => {
            let mut pieces = (offset..).step_by(PIECE_BYTES).zip(data.chunks(PIECE_BYTES));
            pieces.try_for_each(|(offset, piece)| write_piece(&mut daemon, offset, piece))
        }
    };
    runtime.block_on(file.stream(fetcher, &mut sink)).map_err(|error| anyhow::anyhow!("{error}"))?;
    write_piece(&mut daemon, 0, &[])?;
    Ok(daemon.flush()?)
}

/// Streams the disk of a local image file to the daemon.
fn read(inside: &Inside, path: &Path) -> anyhow::Result<()> {
    let image = open_image(path)?;
    let source = Source::open(image, None, &LocalFolder::of(path), &mut |_| {})?;
    inside.opened(source.size())?;
    write_disk(source)
}

/// Verifies an appliance and streams the disks of its VMs to the daemon, in the VMs' start order.
fn read_appliance(inside: &Inside, path: &Path) -> anyhow::Result<()> {
    // Drop the source chain of a `PackageError`, because its message already includes the cause.
    let flat = |error: ovf::PackageError| anyhow::anyhow!("{error}");
    let (disks, warnings) = ovf::upload::open_disks(path).map_err(flat)?;
    inside.opened_appliance(disks.iter().map(|disk| disk.size_bytes).collect(), warnings)?;
    disks.into_iter().try_for_each(|disk| write_extents(disk.size_bytes, disk.extents))
}

/// Sends the first decompressed bytes of a file to the daemon.
fn decompress_head(path: &Path) -> anyhow::Result<()> {
    write_piece(&mut std::io::stdout(), 0, Pipe::open(open_image(path)?, None)?.head())?;
    Ok(std::io::stdout().flush()?)
}

fn fetch(
    fetcher: &Fetcher,
    inside: &Inside,
    folder: &Path,
    system: &System,
    known: Option<Checksum>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut reported = Instant::now();
    let mut report = |have, of| {
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            // Ignore a failed progress report: if the daemon is gone, the download fails at its next connection anyway.
            let _ = inside.report_progress(have, of);
        }
    };
    if let Some(known) = known
        && runtime.block_on(fetcher.published(system))?.0 == known
    {
        return Ok(inside.unchanged()?);
    }
    let kept = runtime.block_on(fetcher.fetch(system, folder, &mut report))?.kept;
    let image = open_image(&kept.path)?;
    let source = Source::open(image, None, &LocalFolder::of(&kept.path), &mut |_| {})
        .with_context(|| format!("the image of {}", system.name))?;
    inside.report_complete(source.size(), kept.proof, &kept.checksum)?;
    write_disk(source)
}

/// Writes the disk to the standard output.
fn write_disk(source: Source) -> anyhow::Result<()> {
    write_extents(source.size(), DiskStream::from(source))
}

fn write_extents(size: u64, extents: impl Iterator<Item = Result<Extent, ImageError>>) -> anyhow::Result<()> {
    let mut daemon = std::io::stdout().lock();
    for extent in extents {
        let Extent { offset, data, .. } = extent?;
        for run in runs(&data) {
            write_piece(&mut daemon, offset + run.start as u64, &data[run])?;
        }
    }
    write_piece(&mut daemon, size, &[])?;
    Ok(daemon.flush()?)
}
