//! Images of distributors, fetched by a process of their own: it has a folder and a pipe, and this daemon makes its connections, never to
//! a host of the pool.
//!
//! What has come of an image stays in `DATA/downloads/SYSTEM` when a download breaks off; the next one goes on from there. A disk that
//! was handed over whole is removed there. The same process reads what a user has [uploaded](super::uploads), which its owner removes.

use crate::supervisor::{Launch, Privilege};
use crate::transfers::copies::PIECES_AHEAD;
use crate::transfers::uploads::Whole;
use catalogue::confined::{self, Event, Work, read_piece};
use catalogue::proxy::ProxySettings;
use catalogue::{Proof, Resolver, System};
use poold_core::status::detailed;
use proto::v1::{ImportVolumePart, VolumeEnd, VolumePiece, import_volume_part::Part};
use std::fs;
use std::io::{self, BufReader};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// User of all such processes, behind those of VMs.
const UID: u32 = 0x7100_0000;

/// Events that wait for whoever asked.
const EVENTS_AHEAD: usize = 16;

/// The problem of a process that ends without naming one.
const ENDED: &str = "its process has ended; the log of poold says why";

/// The object of errors in an uploaded appliance.
const APPLIANCE: &str = "the uploaded appliance";

/// How images are fetched at this host.
#[derive(Debug, Clone)]
pub struct Downloads {
    /// The program and its rights.
    pub launch: Launch,
    /// Where images are kept until they are volumes.
    pub folder: PathBuf,
}

/// An image that is on its way.
pub struct Download {
    events: mpsc::Receiver<Event>,
    disk: Option<ChildStdout>,
    /// Ends with this.
    _process: Process,
    /// To be removed once the disk was handed over.
    spent: Option<PathBuf>,
    object: String,
}

/// What its process makes a disk of.
enum Subject {
    Fetched {
        system: Box<System>,
        known: Option<String>,
        resolver: Resolver,
    },
    /// A file of its folder.
    Uploaded {
        file: String,
    },
    /// The archive of an appliance in its folder.
    Appliance {
        file: String,
    },
}

impl Subject {
    fn work(&self) -> Work<'_> {
        match self {
            Self::Fetched { system, known, resolver } => {
                Work::Fetch { system, known: known.as_deref(), dial: resolver }
            }
            Self::Uploaded { file } => Work::Read { file },
            Self::Appliance { file } => Work::ReadAppliance { file },
        }
    }
}

/// What is said before the disk comes.
#[derive(Debug)]
pub enum Next {
    /// So much of the image is there.
    Reached { have: u64, of: Option<u64> },
    /// A disk of so many bytes follows.
    Whole { bytes: u64, proof: Proof, checksum: String },
    /// Its published checksum is the known one, and nothing follows.
    Unchanged,
}

/// Ends with whoever waits for its disk.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn failed(object: &str, problem: &str) -> Status {
    let remedy =
        "see what is said of the address; `poolctl template fetch` gets an image by another computer";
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
        _ => "upload a whole disk image, raw or qcow2, also packed with gzip, xz, zstd or bzip2",
    };
    detailed(Code::FailedPrecondition, "IMAGE_UNREADABLE", object, remedy, problem)
}

impl Downloads {
    /// Begins. Nothing is fetched if the published checksum is `known`. `hosts`: addresses of the pool, to which no connection is made.
    ///
    /// # Errors
    /// The process can't be started, or the environment names an unusable proxy.
    pub fn begin(
        &self,
        system: &System,
        known: Option<String>,
        hosts: Vec<IpAddr>,
        proxy: &ProxySettings,
    ) -> Result<Download, Status> {
        let object = format!("the image of {}", system.name);
        let folder = self.folder.join(folder_of(&system.name));
        let proxies = proxy.proxies().map_err(|error| failed(&object, &error.to_string()))?;
        let prepared = fs::create_dir_all(&folder).and_then(|()| Resolver::new(hosts, proxies));
        let begun = prepared.and_then(|resolver| {
            self.spawn(&folder, Subject::Fetched { system: Box::new(system.clone()), known, resolver })
        });
        let (events, mut process) = begun.map_err(|error| failed(&object, &error.to_string()))?;
        let disk = process.0.stdout.take();
        Ok(Download { events, disk, _process: process, spent: Some(folder), object })
    }

    /// Reads an image that a user has uploaded. It stays, whatever becomes of it.
    ///
    /// # Errors
    /// The process can't be started.
    pub fn read(&self, upload: &Whole) -> Result<Download, Status> {
        self.read_upload(upload, "the uploaded image", Subject::Uploaded { file: upload.file().to_owned() })
    }

    /// The same for an appliance. Continue with [`Download::appliance`].
    ///
    /// # Errors
    /// The process can't be started.
    pub fn read_appliance(&self, upload: &Whole) -> Result<Download, Status> {
        self.read_upload(upload, APPLIANCE, Subject::Appliance { file: upload.file().to_owned() })
    }

    fn read_upload(&self, upload: &Whole, object: &str, subject: Subject) -> Result<Download, Status> {
        let (object, begun) = (object.to_owned(), self.spawn(upload.folder(), subject));
        let (events, mut process) = begun.map_err(|error| unreadable(&object, &error.to_string()))?;
        let disk = process.0.stdout.take();
        Ok(Download { events, disk, _process: process, spent: None, object })
    }

    fn spawn(&self, folder: &Path, subject: Subject) -> io::Result<(mpsc::Receiver<Event>, Process)> {
        let (here, there) = UnixStream::pair()?;
        let mut command = Command::new(&self.launch.binary);
        command.arg("--dir").arg(folder).arg("--download");
        if self.launch.privilege == Privilege::Root {
            command.args(["--uid", &UID.to_string()]);
        }
        // Certificates may lie elsewhere; nothing else of the daemon's concerns it.
        let kept = ["SSL_CERT_FILE", "SSL_CERT_DIR", "RUST_LOG"];
        let kept = kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(kept).current_dir("/");
        command.stdin(OwnedFd::from(there)).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let process = Process(command.spawn()?);
        // It holds the other end of the socket.
        drop(command);
        let (sender, events) = mpsc::channel(EVENTS_AHEAD);
        let runtime = Handle::current();
        let answer = move || {
            // Whoever has gone ends the process, and so this.
            let tell = |event| drop(sender.blocking_send(event));
            if let Err(error) = confined::serve(&here, &subject.work(), &runtime, tell) {
                tracing::warn!(%error, "the process of a download ended in a sentence");
            }
        };
        std::thread::Builder::new().name("download".to_owned()).spawn(answer)?;
        Ok((events, process))
    }
}

/// A name of one part, whatever the catalogue says.
fn folder_of(system: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() || letter == '-' { letter } else { '_' };
    system.chars().map(plain).collect()
}

impl Download {
    /// What happens next, until the disk comes.
    ///
    /// # Errors
    /// There is no image.
    pub async fn next(&mut self) -> Result<Next, Status> {
        match self.events.recv().await {
            Some(Event::Reached { have, of }) => Ok(Next::Reached { have, of }),
            Some(Event::Whole { bytes, proof, checksum }) => Ok(Next::Whole { bytes, proof, checksum }),
            Some(Event::Unchanged) => Ok(Next::Unchanged),
            Some(Event::Failed { problem }) => Err(self.failed(&problem)),
            Some(Event::Appliance { .. }) | None => Err(self.failed(ENDED)),
        }
    }

    /// Waits until an appliance is verified. Returns the sizes of its disks, and warnings.
    ///
    /// # Errors
    /// It is incomplete or damaged.
    pub async fn appliance(&mut self) -> Result<(Vec<u64>, Vec<String>), Status> {
        match self.events.recv().await {
            Some(Event::Appliance { disk_bytes, warnings }) => Ok((disk_bytes, warnings)),
            Some(Event::Failed { problem }) => Err(self.failed(&problem)),
            Some(Event::Reached { .. } | Event::Whole { .. } | Event::Unchanged) | None => {
                Err(self.failed(ENDED))
            }
        }
    }

    fn failed(&self, problem: &str) -> Status {
        // What was uploaded is not fetched again.
        if self.spent.is_some() { failed(&self.object, problem) } else { unreadable(&self.object, problem) }
    }

    /// This many disks as the parts of an import. A disk is whole only if its end comes.
    pub fn parts(self, mut disks: usize) -> mpsc::Receiver<Result<ImportVolumePart, Status>> {
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        tokio::task::spawn_blocking(move || {
            // With its process.
            let mut download = self;
            let Some(disk) = download.disk.take() else { return };
            let mut disk = BufReader::new(disk);
            while disks > 0 {
                let part = match read_piece(&mut disk) {
                    Ok(piece) if piece.data.is_empty() => {
                        disks -= 1;
                        Ok(Part::End(VolumeEnd {}))
                    }
                    Ok(piece) => Ok(Part::Piece(VolumePiece {
                        offset: piece.offset,
                        data: piece.data,
                        damaged: false,
                    })),
                    Err(error) => Err(download.why(&error)),
                };
                // Before the last end, so that a finished import has left no download behind.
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

    /// Why the disk is not whole: what the process said, or else what was seen of it.
    fn why(&mut self, seen: &io::Error) -> Status {
        let said = std::iter::from_fn(|| self.events.blocking_recv()).find_map(|event| match event {
            Event::Failed { problem } => Some(problem),
            Event::Reached { .. } | Event::Whole { .. } | Event::Unchanged | Event::Appliance { .. } => None,
        });
        self.failed(&said.unwrap_or_else(|| seen.to_string()))
    }
}

fn remove(folder: &Path) {
    if let Err(error) = fs::remove_dir_all(folder) {
        tracing::warn!(%error, folder = %folder.display(), "a fetched image stays, though it is a volume now");
    }
}
