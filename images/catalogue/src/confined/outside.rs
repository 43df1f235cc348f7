//! The daemon's side of the download protocol.

use super::wire::{DaemonReply, ProcessRequest, PullOrder, UnpackOrder, receive, send};
use crate::entry::System;
use crate::proof::Proof;
use crate::remote_file::RemoteFile;
use crate::signature::{Gpgv, SignatureVerifier as _, SignedText};
use pool_http::{Connection, Dial, DialError};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use tokio::runtime::Handle;
use types::container::ContainerImage;
use url::Url;

/// A status report from the download process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Download progress: `have` bytes out of `of`.
    Reached { have: u64, of: Option<u64> },
    /// The image download is complete; the process sends the disk's contents next.
    Whole { bytes: u64, proof: Proof, checksum: String },
    /// The image has not changed: its published checksum equals that of the image the pool already has.
    Unchanged,
    /// The download job has failed, so no disk contents follow.
    Failed { problem: String },
    /// The pull of a container image has failed because of the registry's rate limit.
    RateLimited { problem: String },
    /// The appliance has been downloaded completely; its disks follow, with the sizes in `disk_bytes`.
    Appliance { disk_bytes: Vec<u64>, warnings: Vec<String> },
    /// A container image has been unpacked; its disk follows.
    Unpacked { bytes: u64, image: Box<ContainerImage> },
}

/// The job that the daemon gives to a download process.
pub enum Work<'a> {
    /// Download the image of the operating system `system`, unless its published checksum equals `known`.
    Fetch { system: &'a System, known: Option<&'a str>, dial: &'a dyn Dial },
    /// Read an image file from the download process's directory. The process gets no network connection.
    Read { file: &'a str },
    /// Read an appliance archive in the sandboxed process's directory. The process gets no network connection.
    ReadAppliance { file: &'a str },
    /// Decompress the start of a file in that directory, also without a network connection.
    DecompressHead { file: &'a str },
    /// Pass on a file from a web server unchanged.
    Stream { file: &'a RemoteFile, dial: &'a dyn Dial },
    /// Download a container image.
    Pull { order: &'a PullOrder, dial: &'a dyn Dial },
    /// Unpack a container image. The process gets no network connection.
    Unpack(&'a UnpackOrder),
}

/// Serves the requests of a download process, blocking until the process closes its socket.
///
/// # Errors
/// Fails on a socket error or a malformed message.
pub fn serve(
    socket: &UnixStream,
    work: &Work<'_>,
    runtime: &Handle,
    mut tell: impl FnMut(Event),
) -> io::Result<()> {
    while let Some((ask, _)) = receive::<ProcessRequest>(socket)? {
        let mut connection = None;
        let reply = match ask {
            ProcessRequest::System => match work {
                Work::Fetch { system, known, .. } => {
                    DaemonReply::System(Box::new((*system).clone()), known.map(str::to_owned))
                }
                Work::Stream { file, .. } => DaemonReply::RemoteFile((*file).clone()),
                Work::Pull { order, .. } => DaemonReply::Pull((*order).clone()),
                Work::Unpack(order) => DaemonReply::Unpack((*order).clone()),
                Work::DecompressHead { file } => DaemonReply::CompressedHead { file: (*file).to_owned() },
                Work::Read { file } => DaemonReply::Uploaded { file: (*file).to_owned() },
                Work::ReadAppliance { file } => DaemonReply::UploadedAppliance { file: (*file).to_owned() },
            },
            ProcessRequest::Dial { url, from } => match runtime.block_on(connected(work, &url, from)) {
                Ok((stream, is_requested)) => {
                    connection = Some(stream);
                    DaemonReply::Connected { is_requested }
                }
                Err(error) => {
                    DaemonReply::NotConnected { may_pass: error.is_transient(), problem: error.to_string() }
                }
            },
            ProcessRequest::Prove { text, detached, key, fingerprint } => {
                match runtime.block_on(Gpgv.prove(SignedText { text, detached, key, fingerprint })) {
                    Ok(text) => DaemonReply::Proved { text },
                    Err(error) => DaemonReply::NotProved { problem: error.to_string() },
                }
            }
            ProcessRequest::Reached { have, of } => {
                tell(Event::Reached { have, of });
                DaemonReply::Done
            }
            ProcessRequest::Whole { bytes, proof, checksum } => {
                tell(Event::Whole { bytes, proof, checksum });
                DaemonReply::Done
            }
            ProcessRequest::Appliance { disk_bytes, warnings } => {
                tell(Event::Appliance { disk_bytes, warnings });
                DaemonReply::Done
            }
            ProcessRequest::Unpacked { bytes, image } => {
                tell(Event::Unpacked { bytes, image });
                DaemonReply::Done
            }
            ProcessRequest::Unchanged => {
                tell(Event::Unchanged);
                DaemonReply::Done
            }
            ProcessRequest::Failed { problem } => {
                tell(Event::Failed { problem });
                DaemonReply::Done
            }
            ProcessRequest::RateLimited { problem } => {
                tell(Event::RateLimited { problem });
                DaemonReply::Done
            }
        };
        send(socket, &reply, connection.as_ref().map(|connection| connection.as_fd()))?;
    }
    Ok(())
}

async fn connected(work: &Work<'_>, url: &Url, from: u64) -> Result<(OwnedFd, bool), DialError> {
    let refused = |problem: String| DialError::Outside { problem, may_pass: false };
    let (Work::Fetch { dial, .. } | Work::Stream { dial, .. } | Work::Pull { dial, .. }) = work else {
        return Err(refused("an image that was uploaded needs no connection".to_owned()));
    };
    let Connection { stream, is_requested } = dial.dial(url, from).await?;
    let stream = stream.into_std().map_err(|error| refused(error.to_string()))?;
    Ok((stream.into(), is_requested))
}
