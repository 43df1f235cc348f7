//! Wire format between the daemon and the download process.

use crate::entry::System;
use crate::proof::Proof;
use crate::remote_file::RemoteFile;
use nix::cmsg_space;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use types::{backup::SecretText, container::ContainerImage};
use url::Url;

/// Maximum size of a message. The largest one holds a checksum list, its signature and a key, as text.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the data in one [`Piece`].
pub const PIECE_BYTES_MAX: usize = 1 << 20;

/// A request or report from the download process to the daemon.
#[derive(Debug, Serialize, Deserialize)]
pub enum ProcessRequest {
    /// Asks the daemon for this process's job: an operating system image to download, with its known checksum, or a
    /// file to read.
    System,
    /// Asks the daemon to open a connection over which this process can download `url`, starting at byte `from`.
    Dial { url: Url, from: u64 },
    /// Asks the daemon to verify the signature of `text`. The reply contains the part of `text` that is signed.
    Prove { text: Vec<u8>, detached: Option<Vec<u8>>, key: Vec<u8>, fingerprint: String },
    /// Reports download progress: `have` bytes out of `of`.
    Reached { have: u64, of: Option<u64> },
    /// Reports that the image has been downloaded completely, with its checksum and the size of the disk that it
    /// contains.
    Whole { bytes: u64, proof: Proof, checksum: String },
    /// Reports that the distributor's published checksum matches the image that the pool already has, so nothing is
    /// downloaded.
    Unchanged,
    /// Reports that the download or image processing has failed.
    Failed { problem: String },
    /// Reports that a registry has refused the pull because of its rate limit.
    RateLimited { problem: String },
    /// Reports that the OVF appliance has all its files, and gives the size of each disk whose data is sent next.
    Appliance { disk_bytes: Vec<u64>, warnings: Vec<String> },
    /// Reports that a container image has been unpacked into a disk of size `bytes`, whose data is sent next.
    Unpacked { bytes: u64, image: Box<ContainerImage> },
}

/// The daemon's reply to a request of the download process.
#[derive(Debug, Serialize, Deserialize)]
pub enum DaemonReply {
    Done,
    System(Box<System>, Option<String>),
    /// The requested connection is open; its file descriptor is attached to this message.
    Connected {
        is_requested: bool,
    },
    NotConnected {
        problem: String,
        may_pass: bool,
    },
    Proved {
        text: Vec<u8>,
    },
    NotProved {
        problem: String,
    },
    /// Tells the sandboxed process to read an uploaded image from its directory.
    Uploaded {
        file: String,
    },
    /// Tells the download process to read an uploaded appliance archive from its directory.
    UploadedAppliance {
        file: String,
    },
    /// The start of a compressed file is in the process's directory.
    CompressedHead {
        file: String,
    },
    /// Tells the download process to pass on a file from a web server unchanged.
    RemoteFile(RemoteFile),
    Pull(PullOrder),
    Unpack(UnpackOrder),
}

/// A container image to download, with the settings of its registry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PullOrder {
    pub reference: String,
    /// The digest that the pool already has; empty if it has none.
    pub known_digest: String,
    /// Empty for an anonymous pull.
    pub user: String,
    pub password: SecretText,
    pub plain_http: bool,
    pub ca_pem: String,
}

/// A container image to unpack from the process's directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum UnpackOrder {
    /// The files of a complete pull.
    Pulled,
    /// The output of `docker save` or an OCI archive. `image` selects one of several images.
    Archive { file: String, image: String },
    /// A root archive.
    Root { file: String },
}

/// Sends a message, optionally with a file descriptor attached.
pub fn send(socket: &UnixStream, message: &impl Serialize, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes();
    let files: Vec<RawFd> = file.iter().map(|file| file.as_raw_fd()).collect();
    let rights = [ControlMessage::ScmRights(&files)];
    let rights = if files.is_empty() { &[][..] } else { &rights[..] };
    // Attach the file descriptor to the four-byte length prefix, which `sendmsg` never sends partially.
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&len)], rights, MsgFlags::MSG_NOSIGNAL, None)?;
    (&*socket).write_all(&bytes)
}

/// Waits for a message. Returns `None` if the peer has closed the socket.
pub fn receive<T: DeserializeOwned>(socket: &UnixStream) -> io::Result<Option<(T, Option<OwnedFd>)>> {
    let mut len = [0; 4];
    let mut space = cmsg_space!([RawFd; 1]);
    let mut file = None;
    let read = {
        let mut parts = [IoSliceMut::new(&mut len)];
        let flags = MsgFlags::MSG_WAITALL | MsgFlags::MSG_CMSG_CLOEXEC;
        let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
        for control in message.cmsgs()? {
            if let ControlMessageOwned::ScmRights(files) = control {
                // SAFETY: the kernel has just created these descriptors for this process, so they have no other owner.
                file = files.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }).next_back();
            }
        }
        message.bytes
    };
    match read {
        0 => return Ok(None),
        4 => {}
        _ => return Err(io::ErrorKind::UnexpectedEof.into()),
    }
    let len = u32::from_le_bytes(len) as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::other(format!("a message of {len} bytes exceeds the size limit")));
    }
    let mut bytes = vec![0; len];
    (&*socket).read_exact(&mut bytes)?;
    Ok(Some((postcard::from_bytes(&bytes).map_err(io::Error::other)?, file)))
}

/// A chunk of disk data. Ranges that no chunk covers are zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Byte offset of the chunk in the disk.
    pub offset: u64,
    /// The chunk's data. An empty chunk marks the end of the disk.
    pub data: Vec<u8>,
}

/// The peer has announced a chunk that exceeds the maximum size.
#[derive(Debug, thiserror::Error)]
#[error("a chunk of {len} bytes exceeds the size limit")]
pub struct PieceError {
    len: usize,
}

/// Writes a chunk of disk data. An empty chunk marks the end of the disk.
///
/// # Errors
/// Fails if the reader has closed the pipe.
pub fn write_piece(to: &mut impl Write, offset: u64, data: &[u8]) -> io::Result<()> {
    let len = u32::try_from(data.len()).map_err(io::Error::other)?;
    to.write_all(&offset.to_le_bytes())?;
    to.write_all(&len.to_le_bytes())?;
    to.write_all(data)
}

/// Reads a chunk of disk data.
///
/// # Errors
/// Fails if the writer has closed the pipe or announces an oversized chunk.
pub fn read_piece(from: &mut impl Read) -> io::Result<Piece> {
    let (mut offset, mut len) = ([0; 8], [0; 4]);
    from.read_exact(&mut offset)?;
    from.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > PIECE_BYTES_MAX {
        return Err(io::Error::other(PieceError { len }));
    }
    let mut data = vec![0; len];
    from.read_exact(&mut data)?;
    Ok(Piece { offset: u64::from_le_bytes(offset), data })
}
