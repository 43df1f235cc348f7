//! Downloads distributors' images in a sandboxed process. It has only a directory and a pipe; this daemon opens its
//! connections, and never to a host of the pool.
//!
//! A partial download stays in `DATA/downloads/SYSTEM`, and the next attempt resumes it. The image is deleted once its
//! disk has been imported. The same process parses [uploaded](super::uploads) images, which the upload's holder
//! deletes.

use crate::supervisor::{Launch, Privilege};
use crate::transfers::exports::CHUNK_QUEUE_LEN;
use crate::transfers::uploads::CompleteUpload;
use catalogue::confined::{self, Event, PullOrder, UnpackOrder, Work, read_piece};
use catalogue::{Proof, RemoteFile, System};
use pool_http::Resolver;
use poold_core::context::NodeContext;
use poold_core::status::detailed;
use proto::v1::{ImportVolumePart, VolumeEnd, VolumePiece, import_volume_part::Part};
use std::fs;
use std::io::{self, BufReader};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// User id of all download processes, just above the range for VMs.
const UID: u32 = 0x7100_0000;

/// Capacity of the queue of events from a download process.
const EVENT_QUEUE_LEN: usize = 16;

/// Error message for a download process that exits without reporting a cause.
pub(super) const ENDED: &str = "its process exited; see the poold log for the cause";

/// The phrase that names an uploaded appliance in error messages.
const APPLIANCE: &str = "the uploaded appliance";

/// The phrase that names a file at a user's URL in error messages.
const REMOTE_FILE: &str = "the file at the URL";

/// Starts download processes on this host.
#[derive(Debug, Clone)]
pub struct Downloads {
    /// How to start a download process: the program to run, and the daemon's privileges.
    pub launch: Launch,
    /// Directory that holds downloaded images until they are imported into volumes.
    pub folder: PathBuf,
}

/// A running download, or the parsing of an uploaded file.
pub struct Download {
    pub(super) events: mpsc::Receiver<Event>,
    disk: Option<ChildStdout>,
    /// The download process, which is killed when this is dropped.
    _process: Process,
    /// The download directory to delete once the disk has been imported; `None` for an upload or a stream.
    spent: Option<PathBuf>,
    object: String,
}

/// The input from which a download process produces disks: a catalogue image to fetch, or an uploaded file.
pub(super) enum Subject {
    Fetched {
        system: Box<System>,
        known: Option<String>,
        resolver: Resolver,
    },
    /// A file at a user's URL.
    Remote {
        file: RemoteFile,
        resolver: Resolver,
    },
    /// An uploaded disk image in the download process's directory.
    Uploaded {
        file: String,
    },
    /// An uploaded appliance archive in the process's directory.
    Appliance {
        file: String,
    },
    /// The start of a compressed appliance in the process's directory.
    CompressedHead {
        file: String,
    },
    /// A container image in a registry.
    Pull {
        order: PullOrder,
        resolver: Resolver,
    },
    /// A container image in the process's directory, which is unpacked in `work`.
    Unpack {
        order: UnpackOrder,
        work: PathBuf,
    },
}

impl Subject {
    fn work(&self) -> Work<'_> {
        match self {
            Self::Fetched { system, known, resolver } => {
                Work::Fetch { system, known: known.as_deref(), dial: resolver }
            }
            Self::Remote { file, resolver } => Work::Stream { file, dial: resolver },
            Self::Uploaded { file } => Work::Read { file },
            Self::Appliance { file } => Work::ReadAppliance { file },
            Self::CompressedHead { file } => Work::DecompressHead { file },
            Self::Pull { order, resolver } => Work::Pull { order, dial: resolver },
            Self::Unpack { order, .. } => Work::Unpack(order),
        }
    }
}

/// A status report from an image download, sent before the disk's data.
#[derive(Debug)]
pub enum DownloadEvent {
    /// Download progress: `have` bytes out of `of`.
    Reached { have: u64, of: Option<u64> },
    /// The download is complete; the data of a disk of `bytes` bytes follows.
    Whole { bytes: u64, proof: Proof, checksum: String },
    /// The image is unchanged (its published checksum equals the known one), so no data follows.
    Unchanged,
}

/// A download process that is killed and reaped on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors: the download process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn failed(object: &str, problem: &str) -> Status {
    let remedy = match object {
        REMOTE_FILE => "check the URL, or download the file yourself and import it",
        _ => "check the URL in the error; `poolctl template fetch` downloads an image on another computer",
    };
    detailed(
        Code::FailedPrecondition,
        "IMAGE_NOT_FETCHED",
        object,
        remedy,
        &format!("not fetched: {problem}"),
    )
}

fn unreadable(object: &str, problem: &str) -> Status {
    let remedy = match object {
        APPLIANCE => "download the appliance again; `poolctl vm import` gives further advice",
        _ => "upload a complete disk image, raw or qcow2, optionally compressed with gzip, xz, zstd or bzip2",
    };
    detailed(Code::FailedPrecondition, "IMAGE_UNREADABLE", object, remedy, problem)
}

impl Downloads {
    /// Starts downloading a system's image, unless its published checksum is `known`.
    ///
    /// # Errors
    /// Fails if the process can't be started or the environment has an invalid proxy.
    pub fn begin(
        &self,
        context: &NodeContext,
        system: &System,
        known: Option<String>,
    ) -> Result<Download, Status> {
        let subject = |resolver| Subject::Fetched { system: Box::new(system.clone()), known, resolver };
        self.download(context, format!("the image of {}", system.name), folder_of(&system.name), subject)
    }

    /// Starts streaming a file from a web server. Its bytes arrive in order, as the parts of one disk.
    ///
    /// # Errors
    /// Fails like [`Self::begin`].
    pub fn stream(&self, context: &NodeContext, file: RemoteFile) -> Result<Download, Status> {
        // The process stores nothing, so all such processes share one empty directory, which stays.
        let subject = |resolver| Subject::Remote { file, resolver };
        Ok(Download { spent: None, ..self.download(context, REMOTE_FILE.to_owned(), ".streams", subject)? })
    }

    pub(super) fn download(
        &self,
        context: &NodeContext,
        object: String,
        folder: impl AsRef<Path>,
        subject: impl FnOnce(Resolver) -> Subject,
    ) -> Result<Download, Status> {
        let (state, folder) = (context.consensus.local(), self.folder.join(folder));
        let hosts =
            state.hosts.values().filter_map(|host| Some(host.address.parse::<SocketAddr>().ok()?.ip()));
        let proxies = context.proxy.proxies().map_err(|error| failed(&object, &error.to_string()))?;
        let prepared = fs::create_dir_all(&folder).and_then(|()| Resolver::new(hosts.collect(), proxies));
        let begun = prepared.and_then(|resolver| self.spawn(&folder, subject(resolver)));
        let (events, mut process) = begun.map_err(|error| failed(&object, &error.to_string()))?;
        let disk = process.0.stdout.take();
        Ok(Download { events, disk, _process: process, spent: Some(folder), object })
    }

    /// Starts parsing an uploaded image. The upload is not deleted, whatever the outcome.
    ///
    /// # Errors
    /// Fails if the process can't be started.
    pub fn read(&self, upload: &CompleteUpload) -> Result<Download, Status> {
        self.read_folder(
            upload.folder(),
            "the uploaded image",
            Subject::Uploaded { file: upload.file().to_owned() },
        )
    }

    /// Starts parsing an uploaded appliance. Continue with [`Download::appliance`].
    ///
    /// # Errors
    /// Fails if the process can't be started.
    pub fn read_appliance(&self, upload: &CompleteUpload) -> Result<Download, Status> {
        self.read_folder(upload.folder(), APPLIANCE, Subject::Appliance { file: upload.file().to_owned() })
    }

    /// Returns the first decompressed bytes of an upload. Blocks.
    ///
    /// # Errors
    /// Fails if they are damaged.
    pub fn decompress_head(&self, upload: &CompleteUpload) -> Result<Vec<u8>, Status> {
        let subject = Subject::CompressedHead { file: upload.file().to_owned() };
        let mut reader = self.read_folder(upload.folder(), APPLIANCE, subject)?;
        let mut output = reader.disk.take().ok_or_else(|| reader.failed(ENDED))?;
        read_piece(&mut output).map(|piece| piece.data).map_err(|error| reader.why(&error))
    }

    pub(super) fn read_folder(
        &self,
        folder: &Path,
        object: &str,
        subject: Subject,
    ) -> Result<Download, Status> {
        let (object, begun) = (object.to_owned(), self.spawn(folder, subject));
        let (events, mut process) = begun.map_err(|error| unreadable(&object, &error.to_string()))?;
        let disk = process.0.stdout.take();
        Ok(Download { events, disk, _process: process, spent: None, object })
    }

    fn spawn(&self, folder: &Path, subject: Subject) -> io::Result<(mpsc::Receiver<Event>, Process)> {
        let (here, there) = UnixStream::pair()?;
        let mut command = Command::new(&self.launch.binary);
        command.arg("--dir").arg(folder).arg("--download");
        if let Subject::Unpack { work, .. } = &subject {
            command.arg("--unpack").arg(work);
        }
        if self.launch.privilege == Privilege::Root {
            command.args(["--uid", &UID.to_string()]);
        }
        // Pass on only the certificate locations and the log level from the daemon's environment.
        let kept = ["SSL_CERT_FILE", "SSL_CERT_DIR", "RUST_LOG"];
        let kept = kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(kept).current_dir("/");
        command.stdin(OwnedFd::from(there)).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let process = Process(command.spawn()?);
        // Drop the `Command` to close this process's copy of the child's end of the socket.
        drop(command);
        let (sender, events) = mpsc::channel(EVENT_QUEUE_LEN);
        let runtime = Handle::current();
        let answer = move || {
            // Ignore a closed channel: dropping the download kills the process, which ends this thread.
            let tell = |event| drop(sender.blocking_send(event));
            // A process is killed after its last report, often before it has read the reply.
            if let Err(error) = confined::serve(&here, &subject.work(), &runtime, tell)
                && !matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
            {
                tracing::warn!(%error, "communication with a download process failed");
            }
        };
        std::thread::Builder::new().name("download".to_owned()).spawn(answer)?;
        Ok((events, process))
    }
}

/// Turns an operating system's catalogue name into a safe name for its download directory.
fn folder_of(system: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() || letter == '-' { letter } else { '_' };
    system.chars().map(plain).collect()
}

impl Download {
    /// Returns the download's next status event. The last one reports that the image is complete or unchanged.
    ///
    /// # Errors
    /// Fails if the image can't be downloaded or parsed.
    pub async fn next(&mut self) -> Result<DownloadEvent, Status> {
        match self.events.recv().await {
            Some(Event::Reached { have, of }) => Ok(DownloadEvent::Reached { have, of }),
            Some(Event::Whole { bytes, proof, checksum }) => {
                Ok(DownloadEvent::Whole { bytes, proof, checksum })
            }
            Some(Event::Unchanged) => Ok(DownloadEvent::Unchanged),
            Some(Event::Failed { problem } | Event::RateLimited { problem }) => Err(self.failed(&problem)),
            Some(Event::Appliance { .. } | Event::Unpacked { .. }) | None => Err(self.failed(ENDED)),
        }
    }

    /// Waits until an appliance is verified. Returns the sizes of its disks, and warnings.
    ///
    /// # Errors
    /// Fails if the appliance is incomplete or damaged.
    pub async fn appliance(&mut self) -> Result<(Vec<u64>, Vec<String>), Status> {
        match self.events.recv().await {
            Some(Event::Appliance { disk_bytes, warnings }) => Ok((disk_bytes, warnings)),
            Some(Event::Failed { problem }) => Err(self.failed(&problem)),
            _ => Err(self.failed(ENDED)),
        }
    }

    fn failed(&self, problem: &str) -> Status {
        // Report an uploaded file's failure as an unreadable file, not as a failed download.
        let is_download = self.spent.is_some() || self.object == REMOTE_FILE;
        if is_download { failed(&self.object, problem) } else { unreadable(&self.object, problem) }
    }

    /// Streams the contents of the next `disks` downloaded disks as import messages. A disk is complete only if it ends
    /// with an end marker.
    pub fn parts(self, mut disks: usize) -> mpsc::Receiver<Result<ImportVolumePart, Status>> {
        let (sender, pieces) = mpsc::channel(CHUNK_QUEUE_LEN);
        tokio::task::spawn_blocking(move || {
            // Move the whole `Download` into the closure, not just the fields used, because dropping it kills the
            // download process.
            let mut download = self;
            let Some(disk) = download.disk.take() else { return };
            let mut disk = BufReader::new(disk);
            while disks > 0 {
                let part = match read_piece(&mut disk) {
                    Ok(piece) if piece.data.is_empty() => {
                        disks -= 1;
                        Ok(Part::End(VolumeEnd::default()))
                    }
                    Ok(piece) => Ok(Part::Piece(VolumePiece {
                        offset: piece.offset,
                        data: piece.data.into(),
                        damaged: false,
                        ..Default::default()
                    })),
                    Err(error) => Err(download.why(&error)),
                };
                // After the last disk, delete the downloaded files before sending its end marker, so that a finished
                // import leaves nothing behind.
                if let (0, Some(folder)) = (disks, &download.spent) {
                    remove(folder);
                }
                let is_over = part.is_err();
                if sender.blocking_send(part.map(|part| ImportVolumePart { part: Some(part) })).is_err()
                    || is_over
                {
                    return;
                }
            }
        });
        pieces
    }

    /// Returns the error for an incompletely downloaded disk: the failure that the download process reported, or else
    /// the read error `seen`.
    fn why(&mut self, seen: &io::Error) -> Status {
        let said = std::iter::from_fn(|| self.events.blocking_recv()).find_map(|event| match event {
            Event::Failed { problem } => Some(problem),
            _ => None,
        });
        self.failed(&said.unwrap_or_else(|| seen.to_string()))
    }
}

fn remove(folder: &Path) {
    if let Err(error) = fs::remove_dir_all(folder) {
        tracing::warn!(%error, folder = %folder.display(), "can't delete a downloaded image after its import");
    }
}
