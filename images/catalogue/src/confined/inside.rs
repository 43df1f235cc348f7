//! The sandboxed process's side of the download protocol.

use super::wire::{DaemonReply, ProcessRequest, PullOrder, UnpackOrder, receive, send};
use crate::checksums::Checksum;
use crate::entry::System;
use crate::proof::Proof;
use crate::remote_file::RemoteFile;
use crate::signature::{SignatureError, SignatureVerifier, SignedText, VerifyFuture};
use pool_http::{Connection, Dial, DialError, Dialing};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::net::TcpStream;
use types::container::ContainerImage;
use url::Url;

/// Client through which the sandboxed process asks the daemon for connections and signature checks, and reports
/// progress.
#[derive(Clone)]
pub struct Inside(Arc<Mutex<UnixStream>>);

/// The job of a download process: download an OS image, or read a local image or appliance file.
#[derive(Debug)]
pub enum Order {
    /// Download an operating system's image, unless its published checksum equals the given one.
    Fetch(Box<System>, Option<Checksum>),
    /// Read the image file with this name in the download process's directory.
    Read(String),
    /// Read all disks of the appliance file with this name, which is in the sandboxed process's directory.
    ReadAppliance(String),
    /// Decompress the start of the file with this name, and send it as one piece.
    DecompressHead(String),
    /// Pass on a file from a web server unchanged.
    Stream(RemoteFile),
    /// Download a container image.
    Pull(PullOrder),
}

fn unexpected(reply: &DaemonReply) -> io::Error {
    io::Error::other(format!("unexpected reply from the daemon: {reply:?}"))
}

impl Inside {
    /// Creates a client on a socket that is connected to the daemon.
    #[must_use]
    pub fn new(socket: UnixStream) -> Self {
        Self(Arc::new(Mutex::new(socket)))
    }

    fn ask(&self, ask: &ProcessRequest) -> io::Result<(DaemonReply, Option<OwnedFd>)> {
        let socket = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        send(&socket, ask, None)?;
        receive(&socket)?.ok_or_else(|| io::ErrorKind::ConnectionReset.into())
    }

    async fn ask_async(&self, ask: ProcessRequest) -> io::Result<(DaemonReply, Option<OwnedFd>)> {
        let inside = self.clone();
        tokio::task::spawn_blocking(move || inside.ask(&ask)).await.map_err(io::Error::other)?
    }

    fn tell(&self, ask: &ProcessRequest) -> io::Result<()> {
        match self.ask(ask)?.0 {
            DaemonReply::Done => Ok(()),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Asks the daemon for this process's job.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn order(&self) -> io::Result<Order> {
        match self.ask(&ProcessRequest::System)?.0 {
            DaemonReply::System(system, known) => {
                Ok(Order::Fetch(system, known.and_then(|known| Checksum::parse(&known))))
            }
            DaemonReply::Uploaded { file } => Ok(Order::Read(file)),
            DaemonReply::UploadedAppliance { file } => Ok(Order::ReadAppliance(file)),
            DaemonReply::CompressedHead { file } => Ok(Order::DecompressHead(file)),
            DaemonReply::RemoteFile(file) => Ok(Order::Stream(file)),
            DaemonReply::Pull(order) => Ok(Order::Pull(order)),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Asks the daemon for the job of a process that unpacks a container image.
    pub fn unpack_order(&self) -> io::Result<UnpackOrder> {
        match self.ask(&ProcessRequest::System)?.0 {
            DaemonReply::Unpack(order) => Ok(order),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Reports that the container image with this digest is complete. No disk follows.
    pub fn pulled(&self, digest: String) -> io::Result<()> {
        self.tell(&ProcessRequest::Whole { bytes: 0, proof: Proof::Unproved, checksum: digest })
    }

    /// Reports that a container image's disk of size `bytes` follows.
    pub fn unpacked(&self, bytes: u64, image: ContainerImage) -> io::Result<()> {
        self.tell(&ProcessRequest::Unpacked { bytes, image: Box::new(image) })
    }

    /// Reports download progress: `have` bytes out of `of`.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn report_progress(&self, have: u64, of: Option<u64>) -> io::Result<()> {
        self.tell(&ProcessRequest::Reached { have, of })
    }

    /// Tells the daemon that the image's published checksum has not changed, so the download is skipped.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn unchanged(&self) -> io::Result<()> {
        self.tell(&ProcessRequest::Unchanged)
    }

    /// Reports that the image is complete and verified, and contains a disk of size `bytes`.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn report_complete(&self, bytes: u64, proof: Proof, checksum: &Checksum) -> io::Result<()> {
        self.tell(&ProcessRequest::Whole { bytes, proof, checksum: checksum.to_string() })
    }

    /// Reports that the uploaded image contains a disk of size `bytes`. An upload has no published checksum, so it is
    /// unverified.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn opened(&self, bytes: u64) -> io::Result<()> {
        self.tell(&ProcessRequest::Whole { bytes, proof: Proof::Unproved, checksum: String::new() })
    }

    /// Tells the daemon that the uploaded appliance has been opened, and that disks with the sizes in `disk_bytes`
    /// follow.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn opened_appliance(&self, disk_bytes: Vec<u64>, warnings: Vec<String>) -> io::Result<()> {
        self.tell(&ProcessRequest::Appliance { disk_bytes, warnings })
    }

    /// Reports that the job has failed, with the reason.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn failed(&self, problem: String) -> io::Result<()> {
        self.tell(&ProcessRequest::Failed { problem })
    }

    /// Reports that the pull has failed because of the registry's rate limit.
    ///
    /// # Errors
    /// Fails if the daemon has closed the socket.
    pub fn rate_limited(&self, problem: String) -> io::Result<()> {
        self.tell(&ProcessRequest::RateLimited { problem })
    }

    async fn connect(&self, url: &Url, from: u64) -> Result<Connection, DialError> {
        let outside = |problem: String, may_pass| DialError::Outside { problem, may_pass };
        let broken = |error: io::Error| outside(error.to_string(), false);
        match self.ask_async(ProcessRequest::Dial { url: url.clone(), from }).await.map_err(broken)? {
            (DaemonReply::Connected { is_requested }, Some(connection)) => {
                let stream = std::net::TcpStream::from(connection);
                stream.set_nonblocking(true).map_err(broken)?;
                Ok(Connection { stream: TcpStream::from_std(stream).map_err(broken)?, is_requested })
            }
            (DaemonReply::NotConnected { problem, may_pass }, _) => Err(outside(problem, may_pass)),
            (reply, _) => Err(broken(unexpected(&reply))),
        }
    }
}

impl Dial for Inside {
    fn dial<'a>(&'a self, url: &'a Url, from: u64) -> Dialing<'a> {
        Box::pin(self.connect(url, from))
    }
}

impl SignatureVerifier for Inside {
    fn prove(&self, signed: SignedText) -> VerifyFuture<'_> {
        Box::pin(async move {
            let SignedText { text, detached, key, fingerprint } = signed;
            match self.ask_async(ProcessRequest::Prove { text, detached, key, fingerprint }).await?.0 {
                DaemonReply::Proved { text } => Ok(text),
                DaemonReply::NotProved { problem } => Err(SignatureError::Outside { problem }),
                reply => Err(unexpected(&reply).into()),
            }
        })
    }
}
