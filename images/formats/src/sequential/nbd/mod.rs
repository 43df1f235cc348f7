//! Reads a disk from an NBD server. Holes are skipped, and reads are issued ahead.

mod client;

use crate::{
    DiskStream, Extent, ImageError,
    bytes::big,
    detect::{DetectedFormat, HEAD_BYTES, HeadAndTail, TAIL_BYTES},
    disk::SECTOR_BYTES,
    truncation,
};
use client::{CMD_BLOCK_STATUS, CMD_READ, Client, Socket, violation};
use percent_encoding::percent_decode_str;
use std::{
    collections::VecDeque, io, net::TcpStream, ops::Range, os::unix::net::UnixStream, path::Path,
    time::Duration,
};
use types::limits::{CHUNK_BYTES, pool::VOLUME_BYTES_MAX};
use url::Url;

const PORT: u16 = 10809;
const TIMEOUT: Duration = Duration::from_secs(120);
const READS_AHEAD: usize = 8;

/// Size of the range whose status is requested at once.
const STATUS_BYTES: u64 = 1 << 30;

const ALLOCATION: &str = "base:allocation";
const STATE_ZERO: u64 = 2;

/// Returns whether an argument is an NBD URI instead of a path.
#[must_use]
pub fn is_nbd_uri(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| matches!(scheme.split('+').next(), Some("nbd" | "nbds")))
}

type MetadataContext = (Option<u64>, VecDeque<(u64, u64)>);

/// An open NBD export.
pub struct NbdDisk {
    client: Client,
    /// The contexts for allocation and for the selected ranges, each with the ends and flags of its next extents.
    contexts: [MetadataContext; 2],
    /// The offset up to which reads have been issued.
    at: u64,
}

impl NbdDisk {
    /// Opens `nbd://HOST[:PORT]/EXPORT` or `nbd+unix:///EXPORT?socket=PATH`.
    ///
    /// # Errors
    /// Fails if the URI is invalid or the export can't be opened.
    pub fn connect(uri: &str) -> Result<Self, ImageError> {
        let url =
            Url::parse(uri).map_err(|error| io::Error::other(format!("it is not a valid URI: {error}")))?;
        let export = percent_decode_str(url.path().get(1..).unwrap_or_default()).decode_utf8_lossy();
        let socket = url.query().and_then(|query| query.split('&').find_map(|it| it.strip_prefix("socket=")));
        match (url.scheme(), socket) {
            ("nbd+unix", Some(path)) => {
                Self::at_socket(Path::new(&*percent_decode_str(path).decode_utf8_lossy()), &export, None)
            }
            ("nbd", None) => {
                let stream = TcpStream::connect(&*url.socket_addrs(|| Some(PORT))?)?;
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                Self::open(Box::new(stream), &export, None)
            }
            _ => Err(io::Error::other(
                "write nbd://HOST/EXPORT or nbd+unix:///EXPORT?socket=PATH; TLS is not supported",
            )
            .into()),
        }
    }

    /// Opens an export on a Unix socket. If `selection` names a metadata context, such as a dirty bitmap, only the ranges
    /// that have a flag in it are read.
    ///
    /// # Errors
    /// Fails if the export can't be opened or lacks that context.
    pub fn at_socket(path: &Path, export: &str, selection: Option<&str>) -> Result<Self, ImageError> {
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Self::open(Box::new(stream), export, selection)
    }

    pub(crate) fn open(
        socket: Box<dyn Socket>,
        export: &str,
        selection: Option<&str>,
    ) -> Result<Self, ImageError> {
        let names = [Some(ALLOCATION), selection];
        let client = Client::open(socket, export.as_bytes(), &Vec::from_iter(names.into_iter().flatten()))?;
        let contexts =
            names.map(|name| (name.and_then(|it| client.contexts.get(it).copied()), VecDeque::new()));
        match selection.filter(|_| contexts[1].0.is_none()) {
            Some(name) => Err(io::Error::other(format!("the NBD export has no {name}")).into()),
            None if client.size == 0 => Err(ImageError::Empty),
            None if client.size > VOLUME_BYTES_MAX => {
                Err(io::Error::other("the export exceeds 64 TiB").into())
            }
            None => Ok(Self { client, contexts, at: 0 }),
        }
    }

    /// Checks that the export is a complete raw disk, and no image file.
    ///
    /// # Errors
    /// Fails if it is not, or can't be read.
    pub fn check_is_raw(&mut self) -> Result<(), ImageError> {
        let len = self.client.size;
        let mut read = |range| self.client.request(CMD_READ, range).and_then(|it| self.client.wait(it));
        let head = read(0..len.min(HEAD_BYTES as u64))?.data;
        let mut tail = read(len.saturating_sub(HEAD_BYTES as u64)..len)?.data;
        let ends = HeadAndTail { len, head, tail: tail.split_off(tail.len().saturating_sub(TAIL_BYTES)) };
        if ends.detect() == DetectedFormat::Raw {
            truncation::check(&ends)
        } else {
            Err(ImageError::ExportNotRaw)
        }
    }

    /// Returns the end and the flags of each context's extent at the current offset.
    fn status(&mut self) -> io::Result<[(u64, u64); 2]> {
        let (at, size) = (self.at, self.client.size);
        for (_, extents) in &mut self.contexts {
            while extents.pop_front_if(|(end, _)| *end <= at).is_some() {}
        }
        if self.contexts.iter().any(|(id, extents)| id.is_some() && extents.is_empty()) {
            let cookie = self.client.request(CMD_BLOCK_STATUS, at..size.min(at + STATUS_BYTES))?;
            let reply = self.client.wait(cookie)?;
            for (id, extents) in &mut self.contexts {
                let Some(id) = id else { continue };
                let descriptors =
                    reply.status.get(id).filter(|it| big(it, 0, 4) > 0).ok_or_else(violation)?;
                let mut end = at;
                let extent = |descriptor: &[u8]| {
                    end = size.min(end + big(descriptor, 0, 4));
                    (end, big(descriptor, 4, 4))
                };
                *extents = descriptors.chunks_exact(8).map(extent).collect();
            }
        }
        // Without a context, everything is selected and nothing is known to be zero.
        Ok(self.contexts.each_ref().map(|(_, extents)| extents.front().copied().unwrap_or((size, 1))))
    }

    /// Returns the next selected range, with the cookie of its read unless it has only zeros.
    fn request_next(&mut self) -> io::Result<Option<(Range<u64>, Option<u64>)>> {
        while self.at < self.client.size {
            let (start, [(allocation_end, state), (selection_end, selected)]) = (self.at, self.status()?);
            if selected == 0 {
                self.at = selection_end;
                continue;
            }
            let end = allocation_end.min(selection_end);
            if state & STATE_ZERO != 0 && end - start >= SECTOR_BYTES {
                self.at = end - end % SECTOR_BYTES;
                return Ok(Some((start..self.at, None)));
            }
            let limit = (start + 1).next_multiple_of(CHUNK_BYTES as u64).min(self.client.size);
            self.at = end.next_multiple_of(SECTOR_BYTES).min(limit);
            return Ok(Some((start..self.at, Some(self.client.request(CMD_READ, start..self.at)?))));
        }
        Ok(None)
    }
}

impl From<NbdDisk> for DiskStream {
    fn from(mut disk: NbdDisk) -> Self {
        let mut ahead = VecDeque::new();
        Self::new(Some(disk.client.size), move || {
            while ahead.len() < READS_AHEAD
                && let Some(next) = disk.request_next()?
            {
                ahead.push_back(next);
            }
            Ok(match ahead.pop_front() {
                Some((range, Some(cookie))) => {
                    Some(Extent::with_data(range.start, disk.client.wait(cookie)?.data))
                }
                Some((range, None)) => Some(Extent::zeros(range.start, range.end - range.start)),
                None => None,
            })
        })
    }
}
